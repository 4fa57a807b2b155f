import type { VNode } from "preact";
import { findings, stateOf } from "./findings";
import { cluster, silentSince, statuses } from "./pulse";

/** The cluster in a few words, above every view. */
export function Health(): VNode | null {
  const now = cluster.value;
  if (!now) return null;
  const [worst] = silentSince.value ? [{ kind: "", title: "State unknown" }] : findings(now, statuses.value);
  return (
    <a class={`health ${worst?.kind ?? "good"}`} href="#/cluster">
      {now.members.map((member) => (
        <span key={member.id} class={`dot ${silentSince.value ? "unknown" : stateOf(member, now)}`} />
      ))}
      <span role="status">
        {worst?.title ?? (
          <>
            Healthy<span class="wide">, leader: node {now.leader}</span>
          </>
        )}
      </span>
    </a>
  );
}
