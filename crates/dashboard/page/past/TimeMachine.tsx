// The slider that takes the whole view of keys to an earlier revision.

import type { VNode } from "preact";
import { useRef } from "preact/hooks";
import { type Api, explain, type Query, url } from "../api/http";
import { useQuery } from "../api/query";
import { read } from "../api/session";
import type { Bytes } from "../bytes";
import { clock, historyEnd } from "../format";
import { revision } from "../keys/place";
import { announce, Button, Revision } from "../parts/controls";
import { Icon } from "../parts/Icon";
import { go, href, replace } from "../route";
import { GoToTime, TimeScale } from "./TimeScale";

export function TimeMachine({ prefix }: { prefix: Bytes }): VNode {
  const then = revision();
  const path = (query: Query): string => url("/v1/history", { prefix, limit: 1, ...query });
  const { data, isLoading } = useQuery<Api["RevisionPage"]>(path({ before: then !== undefined && then + 1 }));
  // The ends stand still while the user drags, or the revision under the pointer would change by itself.
  const held = useRef<typeof data>(undefined);
  const { oldest_revision: oldest = 0, revision: newest = then ?? 0 } = held.current ?? data ?? {};
  const last = data?.items[0];
  const step = async (query: Query, otherwise: number | null): Promise<void> => {
    try {
      const page = await read<Api["RevisionPage"]>(path(query));
      go(href({ revision: page.items[0]?.revision ?? otherwise }));
    } catch (error) {
      announce(explain(error));
    }
  };
  const slide = (to: number): void => (then === undefined ? go : replace)(href({ revision: to < newest && to }));
  const release = (): void => {
    held.current = undefined;
  };
  const part = newest > oldest ? ((then ?? newest) - oldest) / (newest - oldest) : 1;
  return (
    <section class="card time-machine" aria-label="Time machine">
      <Icon name="past" />
      <p class="moment">
        <strong>
          {then === undefined ? (
            "Now"
          ) : (
            <>
              Revision <Revision of={then} />
            </>
          )}
        </strong>
        <span class="muted small">
          {then === undefined
            ? "Drag to go back in time"
            : then < oldest
              ? "is no longer kept"
              : last
                ? `last change here at ${clock(last.at)}`
                : "no earlier change is kept"}
        </span>
      </p>
      <div class="row nowrap slider">
        <span class="muted small">{oldest}</span>
        <div class="grow track">
          <input
            type="range"
            aria-label="Revision"
            min={oldest}
            max={newest}
            value={then ?? newest}
            disabled={!data}
            style={{ "--part": `${100 * part}%` }}
            onInput={(event) => slide(event.currentTarget.valueAsNumber)}
            onPointerDown={() => {
              held.current = data;
            }}
            onPointerUp={release}
            onPointerCancel={release}
          />
          <TimeScale prefix={prefix} oldest={oldest} newest={data ? newest : oldest} />
        </div>
        <span class="muted small">{newest}</span>
      </div>
      <div class="row nowrap">
        <Button
          label="Previous change"
          disabled={!last || isLoading}
          onClick={() => last && step({ before: last.revision }, last.revision - 1)}
        >
          <Icon name="left" />
        </Button>
        <Button
          label="Next change"
          disabled={then === undefined}
          onClick={() => step({ after: Math.max(then ?? 0, oldest) }, null)}
        >
          <Icon name="right" />
        </Button>
        <Button disabled={then === undefined} onClick={() => go(href({ revision: null, to: null }))}>
          Now
        </Button>
      </div>
      <GoToTime prefix={prefix} />
      {data && then !== undefined && oldest > 0 && <p class="history-end muted small">{historyEnd(data)}</p>}
    </section>
  );
}
