// The versions of one key, and the difference between any two of them.

import type { VNode } from "preact";
import { type Api, named, Problem, statusOf } from "../api/http";
import { useQuery } from "../api/query";
import { may } from "../api/session";
import type { Bytes } from "../bytes";
import { clock, historyEnd } from "../format";
import { Button, Empty, More, Pending, Revision } from "../parts/controls";
import { href, numberParam, replace } from "../route";
import { preview } from "../values";
import { Diff } from "./Diff";
import { restoreKey } from "./restore";
import { Author, ChangeTag } from "./Timeline";
import { Undo } from "./Undo";

type Pair = { from: number; to: number };

const PAGE = 20;

function Between({ name, from, to }: Pair & { name: Bytes }): VNode {
  const before = useQuery<Api["Envelope"]>(named("keys", name, { revision: from }), "still");
  const after = useQuery<Api["Envelope"]>(named("keys", name, { revision: to }), "still");
  const missing = [before, after].find((side) => !side.data && statusOf(side.error) !== 404);
  return (
    <div class="change" aria-busy={before.isLoading || after.isLoading}>
      <div class="row">
        <span class="tag bad">− revision {from}</span>
        <span class="tag good">+ revision {to}</span>
      </div>
      {missing ? <Pending of={missing} /> : <Diff from={before.data} to={after.data} />}
    </div>
  );
}

function Lines({ name, page, pair }: { name: Bytes; page: Api["Past"]; pair: Pair }): VNode {
  return (
    <>
      {page.items.map((item) => (
        <div key={item.revision} class="line">
          {(["from", "to"] as const).map((side) => (
            <input
              key={side}
              type="radio"
              name={side}
              class={side}
              aria-label={`Compare ${side} revision ${item.revision}`}
              checked={pair[side] === item.revision}
              onChange={() => replace(href({ ...pair, [side]: item.revision }))}
            />
          ))}
          <Revision of={item.revision} />
          <code class="grow clipped">{preview(item)}</code>
          <Author name={item.by} />
          <ChangeTag isPut={item.type === "put"} reason={item.reason} />
          <time>{clock(item.at)}</time>
          {may("write", name) && (
            <Button
              kind="quiet"
              label={`Restore revision ${item.revision}`}
              disabled={item.type !== "put"}
              onClick={() => restoreKey(name, item, item.revision)}
            >
              Restore
            </Button>
          )}
          <Undo revision={item.revision} name={name} isKey />
        </div>
      ))}
      {page.next_before && (
        <More>
          <Older name={name} before={page.next_before} pair={pair} />
        </More>
      )}
      {!page.more && page.oldest_revision > 0 && <p class="line muted">{historyEnd(page)}</p>}
    </>
  );
}

function Older({ name, before, pair }: { name: Bytes; before: number; pair: Pair }): VNode {
  const answer = useQuery<Api["Past"]>(named("history", name, { before, limit: PAGE }), "still");
  return answer.data ? <Lines name={name} page={answer.data} pair={pair} /> : <Pending of={answer} />;
}

/** `latest` changes when the key does. */
export function Versions({ name, latest }: { name: Bytes; latest?: number }): VNode {
  const answer = useQuery<Api["Past"]>(named("history", name, { limit: PAGE }), "still", latest);
  if (answer.error instanceof Problem && answer.error.status === 404) {
    const end = historyEnd(answer.error.body);
    return (
      <Empty icon="past">{end ? `No changes to this key are known. ${end}` : "This key has never existed."}</Empty>
    );
  }
  if (!answer.data) return <Pending of={answer} />;
  const [last, previous] = answer.data.items;
  if (!last)
    return <Empty icon="past">The last change of this key is older than the history. {historyEnd(answer.data)}</Empty>;
  const pair = {
    from: numberParam("from") ?? previous?.revision ?? last.revision - 1,
    to: numberParam("to") ?? last.revision,
  };
  return (
    <>
      <Between name={name} {...pair} />
      <div class="lines">
        <p class="line muted small">Choose any two versions to compare.</p>
        <Lines name={name} page={answer.data} pair={pair} />
      </div>
    </>
  );
}
