// The revisions that changed a folder, newest first.

import type { VNode } from "preact";
import { type Api, url } from "../api/http";
import { useQuery } from "../api/query";
import { type Bytes, keyOf, showKey } from "../bytes";
import { clock, count, historyEnd } from "../format";
import { linkTo } from "../keys/place";
import { Empty, More, Pending, Revision } from "../parts/controls";
import { Undo } from "./Undo";

export const CAUSES = { request: "deleted", ttl: "expired", lease: "lease ended" };

export function ChangeTag({ isPut, reason }: { isPut: boolean; reason: Api["PastReason"] }): VNode {
  return <span class={isPut ? "tag good" : "tag bad"}>{isPut ? "written" : CAUSES[reason]}</span>;
}

/** The caller who made a change. For an expiry or the end of a lease there is none, and the tag gives the cause. */
export function Author({ name }: { name?: string | null }): VNode | null {
  return name ? (
    <span class="author muted small clipped" title={name}>
      by {name}
    </span>
  ) : null;
}

export function Timeline({ prefix, before }: { prefix: Bytes; before?: number }): VNode {
  const answer = useQuery<Api["RevisionPage"]>(url("/v1/history", { prefix, before, limit: 15 }));
  const { data } = answer;
  if (!data) return <Pending of={answer} />;
  const end = historyEnd(data);
  if (!data.items.length)
    return (
      <Empty icon="past">
        {end ? `No changes to these keys are known. ${end}` : "Nothing has been written here yet."}
      </Empty>
    );
  return (
    <div class="lines">
      {data.items.map((item) => (
        <div key={item.revision} class="line">
          <Revision of={item.revision} />
          <a class="grow clipped" href={linkTo({ folder: prefix, revision: item.revision, tab: "step" })}>
            <code>{showKey(keyOf(item))}</code>
            {item.puts + item.deletes > 1 && <span class="muted"> and {count(item.puts + item.deletes - 1)} more</span>}
          </a>
          <Author name={item.by} />
          {item.puts > 0 && <ChangeTag isPut reason={item.reason} />}
          {item.deletes > 0 && <ChangeTag isPut={false} reason={item.reason} />}
          <time>{clock(item.at)}</time>
          <Undo revision={item.revision} name={prefix} />
        </div>
      ))}
      {data.next_before && (
        <More>
          <Timeline prefix={prefix} before={data.next_before} />
        </More>
      )}
      {!data.more && end && <p class="line muted">{end}</p>}
    </div>
  );
}
