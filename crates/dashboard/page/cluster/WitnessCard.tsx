// The backup bucket as the third voter of two nodes.

import type { VNode } from "preact";
import type { Api } from "../api/http";
import { Prose } from "../parts/controls";
import { report } from "./Health";

type Props = { witness: NonNullable<Api["ClusterBody"]["witness"]>; of: Api["ClusterBody"] };

// Even a paired leader may tolerate no failure, so that is left to the health checks.
const STATES = {
  paired: { tone: "good", text: "Both nodes store each write." },
  pairing: { tone: "warn", text: "Requests wait until both nodes have the same log." },
  solo: { tone: "warn", text: "The leader does not count on its partner, so each write waits for the bucket." },
  unknown: { tone: "unknown", text: "No leader has reported its state." },
} as const;

export function WitnessCard({ witness, of }: Props): VNode {
  const state = witness.state ?? "unknown";
  // `error` is only one node's.
  const isFailing = witness.error != null || report()?.findings.some(({ name }) => name === "witness-failing");
  return (
    <article class="card stack member witness" aria-label="Witness">
      <div>
        <div class="row">
          <h2>Witness</h2>
          <span class={`tag ${STATES[state].tone}`}>{state}</span>
          {isFailing && <span class="tag bad">witness-failing</span>}
        </div>
        <code class="muted small">{witness.id}</code>
      </div>
      <p>The backup bucket has a vote. {STATES[state].text}</p>
      {witness.error && (
        <div class="notice bad">
          <h3>Node {of.told_by} cannot use the witness</h3>
          <Prose text={witness.error} />
        </div>
      )}
    </article>
  );
}
