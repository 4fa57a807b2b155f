// The keys that an undo or an import would write or skip.

import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Bytes, showKey } from "../bytes";
import { count } from "../format";
import { Button, Check } from "../parts/controls";
import { Diff } from "../past/Diff";
import type { Write } from "./writes";

export type Skipped = { key: Bytes; reason: string };

const PAGE = 50;

function WriteRow({ write: { key, now, next }, hasValues }: { write: Write; hasValues: boolean }): VNode {
  const [kind, text] = !now ? ["good", "create"] : next ? ["warn", "overwrite"] : ["bad", "delete"];
  return (
    <li>
      <div class="row">
        <code class="grow">{showKey(key)}</code>
        <span class={`tag ${kind}`}>{text}</span>
      </div>
      {hasValues && <Diff from={now} to={next} />}
    </li>
  );
}

export function Preview({ writes, skipped = [] }: { writes: Write[]; skipped?: Skipped[] }): VNode | null {
  const [hasValues, setValues] = useState(false);
  const [shown, setShown] = useState(PAGE);
  const hidden = Math.max(0, skipped.length - shown) + Math.max(0, writes.length - shown);
  if (writes.length + skipped.length === 0) return null;
  return (
    <div class="stack tight">
      {writes.length > 0 && (
        <Check checked={hasValues} onChange={setValues}>
          Show values
        </Check>
      )}
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard must be able to scroll the list */}
      <ul class="preview" aria-label="Preview" tabIndex={0}>
        {skipped.slice(0, shown).map(({ key, reason }) => (
          <li key={key}>
            <div class="row">
              <code class="grow">{showKey(key)}</code>
              <span class="tag">skip: {reason}</span>
            </div>
          </li>
        ))}
        {writes.slice(0, shown).map((write) => (
          <WriteRow key={write.key} write={write} hasValues={hasValues} />
        ))}
      </ul>
      {hidden > 0 && (
        <Button kind="more" onClick={() => setShown(shown + 4 * PAGE)}>
          Show more ({count(hidden)} left)
        </Button>
      )}
    </div>
  );
}
