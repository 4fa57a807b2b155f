// How a folder differs between two revisions.

import type { VNode } from "preact";
import { type Api, url } from "../api/http";
import { useQuery } from "../api/query";
import { type Bytes, showKey } from "../bytes";
import { linkTo } from "../keys/place";
import { Empty, More, Pending, SlowButton } from "../parts/controls";
import { href, param, replace } from "../route";
import { Diff } from "./Diff";
import { keyOfDifference, nextPage, restoreFolder } from "./restore";
import { Author, CAUSES } from "./Timeline";

const PAGE = 20;

/** `skipped` counts the empty pages before this one: their keys changed and changed back. */
function Page({
  prefix,
  path,
  isFirst,
  skipped = 0,
}: {
  prefix: Bytes;
  path: string;
  isFirst: boolean;
  skipped?: number;
}): VNode | null {
  const refresh = path.includes("&to=") ? "still" : "live";
  const answer = useQuery<Api["DiffPage"]>(url(path, { limit: Math.min(1000, PAGE * 4 ** skipped) }), refresh);
  const { data } = answer;
  if (!data) return <Pending of={answer} />;
  const next = nextPage(prefix, data);
  if (!data.items.length) {
    if (next) return <Page prefix={prefix} path={next} isFirst={isFirst} skipped={skipped + 1} />;
    return isFirst ? (
      <Empty icon="check">
        No difference between revisions {data.from} and {data.to}.
      </Empty>
    ) : null;
  }
  return (
    <>
      {data.items.map((one) => {
        const key = keyOfDifference(one);
        const [kind, text] = !one.from
          ? ["good", "created"]
          : one.to
            ? ["warn", "changed"]
            : ["bad", CAUSES[one.reason ?? "request"]];
        return (
          <article key={key} class="change" aria-busy={answer.isLoading}>
            <div class="row">
              <a class="grow" href={linkTo({ key, tab: "history" })}>
                <code>{showKey(key)}</code>
              </a>
              <Author name={one.by} />
              <span class={`tag ${kind}`}>{text}</span>
            </div>
            <Diff from={one.from} to={one.to} />
          </article>
        );
      })}
      {next && (
        <More>
          <Page prefix={prefix} path={next} isFirst={false} />
        </More>
      )}
    </>
  );
}

/** With `from`, the user may choose the revision to compare it with. */
export function Comparison({ prefix, path, from }: { prefix: Bytes; path: string; from?: number }): VNode {
  return (
    <>
      {from !== undefined && (
        <label class="row muted">
          From revision {from} to
          <input
            type="text"
            inputMode="numeric"
            size={10}
            placeholder="now"
            value={param("to") ?? ""}
            onInput={(event) => replace(href({ to: event.currentTarget.value.replace(/\D/g, "") || null }))}
          />
        </label>
      )}
      <Page prefix={prefix} path={path} isFirst />
    </>
  );
}

export function RestoreFolder({ prefix, revision }: { prefix: Bytes; revision: number }): VNode {
  return (
    <SlowButton kind="primary" icon="past" busy="Comparing…" onClick={() => restoreFolder(prefix, revision)}>
      Restore this folder
    </SlowButton>
  );
}
