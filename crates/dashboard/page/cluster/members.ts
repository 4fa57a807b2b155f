// How the members of a cluster are drawn.

import type { Api } from "../api/http";

type State = "leader" | "up" | "unreachable" | "unknown";

export function stateOf(member: Api["Member"], cluster: Api["ClusterBody"]): State {
  if (member.answers == null) return "unknown";
  if (!member.answers) return "unreachable";
  return member.id === cluster.leader ? "leader" : "up";
}
