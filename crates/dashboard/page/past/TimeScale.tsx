// Relates the time machine's revisions to wall-clock time.

import type { VNode } from "preact";
import { useRef } from "preact/hooks";
import { type Api, explain, url } from "../api/http";
import { useQuery } from "../api/query";
import { granted, read } from "../api/session";
import type { Bytes } from "../bytes";
import { clock } from "../format";
import { announce, Button } from "../parts/controls";
import { go, href } from "../route";

/** The time of the first readable change from a revision on. */
function Tick({ prefix, revision }: { prefix: Bytes; revision: number }): VNode {
  const { data } = useQuery<Api["RevisionPage"]>(
    url("/v1/history", { prefix, limit: 1, after: revision - 1 }),
    "still",
  );
  return <time>{clock(data?.items[0]?.at)}</time>;
}

export function TimeScale({ prefix, oldest, newest }: { prefix: Bytes; oldest: number; newest: number }): VNode {
  const scope = granted("read").prefixes.find((one) => prefix.startsWith(one)) ?? prefix;
  // Rounding keeps the ticks in place while the store is written, so they are rarely read again.
  const step = 2 ** Math.max(0, Math.floor(Math.log2(Math.max(1, newest - oldest))) - 5);
  const tick = (part: number): number => step * Math.ceil((oldest + 1 + part * (newest - oldest - 1)) / step);
  return (
    <div class="time-scale muted small">
      {newest > oldest && [0, 0.5].map((part) => <Tick key={part} prefix={scope} revision={tick(part)} />)}
      <span>now</span>
    </div>
  );
}

export function GoToTime({ prefix }: { prefix: Bytes }): VNode {
  const field = useRef<HTMLInputElement>(null);
  const jump = async (): Promise<void> => {
    if (!field.current?.reportValidity()) return;
    try {
      const at = new Date(field.current.value).toISOString();
      const page = await read<Api["Page"]>(url("/v1/keys", { prefix, at, limit: 1, keys_only: true }));
      go(href({ revision: page.revision }));
    } catch (error) {
      announce(explain(error));
    }
  };
  return (
    <div class="row">
      <input
        ref={field}
        type="datetime-local"
        step={1}
        required
        aria-label="Local time"
        onKeyDown={(event) => event.key === "Enter" && jump()}
      />
      <Button onClick={jump}>Go to time</Button>
    </div>
  );
}
