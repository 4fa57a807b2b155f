import type { VNode } from "preact";
import type { Api } from "../api/http";
import { useQuery } from "../api/query";
import { count } from "../format";
import { CopyCurl, Facts, Revision } from "../parts/controls";
import { Backups } from "./Backups";
import { Events } from "./Events";
import { HealthCard } from "./Health";
import { MemberCard } from "./MemberCard";
import { cluster } from "./pulse";
import { Ring } from "./Ring";
import { Settings } from "./Settings";
import { Storage } from "./Storage";
import { WitnessCard } from "./WitnessCard";

function Overview({ of, status }: { of: Api["ClusterBody"]; status?: Api["StatusBody"] }): VNode {
  const voters = of.members.filter((member) => member.voter);
  return (
    <section class="card stack tight" aria-label="Cluster status">
      <h2>
        Cluster <code class="muted small">{of.cluster_id}</code>
      </h2>
      <Ring cluster={of} />
      <Facts
        of={{
          Leader: of.leader == null ? "none" : `Node ${of.leader}`,
          [of.witness ? "Voting nodes up" : "Voters up"]:
            `${voters.filter((member) => member.answers).length} of ${voters.length}`,
          Term: count(of.term),
          Keys: count(status?.keys),
          Revision: status && <Revision of={status.revision} />,
          "Feature version": of.rules,
        }}
      />
      <div class="row">
        <p class="muted small grow">Reported by node {of.told_by}.</p>
        <CopyCurl of="/v1/cluster" />
      </div>
    </section>
  );
}

export function ClusterView(): VNode {
  const statuses = useQuery<Api["ClusterStatus"]>("/v1/cluster/status", 2000).data?.members ?? [];
  const statusOf = (node: number): Api["StatusBody"] | undefined => statuses.find(({ id }) => id === node);
  const now = cluster.value;
  if (!now) return <p class="loading">Loading…</p>;
  return (
    <div class="stack">
      <div class="overview">
        <HealthCard />
        <Overview of={now} status={statusOf(now.node)} />
      </div>
      <div class="members">
        {now.members.map((member) => (
          <MemberCard key={member.id} member={member} of={now} status={statusOf(member.id)} />
        ))}
        {now.witness && <WitnessCard witness={now.witness} of={now} />}
      </div>
      <Backups />
      <Events />
      <Settings />
      <Storage statuses={statuses} />
    </div>
  );
}
