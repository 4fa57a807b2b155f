// What is wrong with a cluster, and what to do about it. The advice is the short form of the runbook.

import type { Api } from "../api/http";
import { count } from "../format";

export type Finding = { kind: "bad" | "warn"; title: string; advice: string };
export type State = "leader" | "up" | "down" | "unknown";

/** Under load a healthy follower is some thousand entries behind. */
const LAG_MAX = 10_000;
const REPAIRS =
  "The node repairs that from the others. If the alarm stays, check that they answer. A single node needs a backup.";

/** Commands and settings stand between backticks. */
const ALARMS: Record<string, string> = {
  quota:
    "The database has reached its quota, and writes are refused. Delete keys, or raise `storage.quota` on all nodes.",
  audit: "The audit log cannot be written. The node's log says why. Correct that, and the node goes on by itself.",
  "no-space": "Its disk is full. Free room or make the volume larger. In the data folder remove only `quarantine/`.",
  "log-damaged": `Entries of its log are damaged. ${REPAIRS}`,
  "log-lost": `It has lost entries, or its disk was set back. ${REPAIRS}`,
  "database-damaged": "No other node can replace its database. Stop it, and save what can be read with `mmapd dump`.",
  "database-rebuilding": "It rebuilds its database and answers no reads. Wait, and then check its disk.",
  "disk-damage": "Run `mmapctl scrub` on it. If that finds more damage, replace the disk.",
  "digest-mismatch":
    "Its state differs from that of the majority. Run `mmapctl backup` on the leader now, and test this machine's memory.",
  "entries-replaced":
    "Acknowledged writes are gone from the cluster. `mmapctl status` names the node that still has them: keep its data folder.",
  "not-a-member":
    "The cluster has removed it, or knows it with another data folder. Save its folder, and then replace the node.",
  "foreign-member": "A member runs with another data folder than the cluster knows. Mount its volume, or replace it.",
  "other-cluster":
    "Nodes of another cluster answer where members should be. `mmapctl status` with all endpoints shows which. Keep clients away from them.",
  "peer-silent": "A member has not answered it for five seconds. Check the network between them.",
  "snapshot-refused": "A member cannot take the snapshot that it needs. Its alarms and its log say why.",
  "apply-lag": "Committed entries wait to be applied. Check whether its disk is slow or full.",
  "tokens-differ": "Another member has a different tokens file, or none. Copy one file to all nodes and reload them.",
  "clock-differs":
    "Its clock differs from the leader's, which matters for tokens and certificates. Check NTP on both machines.",
  backup:
    "Continuous backups are failing or late, so recent writes cannot be restored. `mmapctl backups` shows the cause.",
  "history-short":
    "Changes younger than storage.history_age were dropped for their size. Raise storage.history_bytes, or free disk space.",
};

export function stateOf(member: Api["Member"], cluster: Api["ClusterBody"]): State {
  if (member.answers == null) return "unknown";
  if (!member.answers) return "down";
  return member.id === cluster.leader ? "leader" : "up";
}

/** How many voters answer, and how many must. */
export function quorum({ members }: Api["ClusterBody"]): { voters: number; up: number; needed: number } {
  const voters = members.filter((member) => member.voter);
  return {
    voters: voters.length,
    up: voters.filter((member) => member.answers).length,
    needed: Math.floor(voters.length / 2) + 1,
  };
}

/** The worst comes first. */
export function findings(cluster: Api["ClusterBody"], statuses: Api["StatusBody"][]): Finding[] {
  const found: Finding[] = [];
  const add = (kind: Finding["kind"], title: string, advice: string): unknown => found.push({ kind, title, advice });
  const { up, needed } = quorum(cluster);
  if (cluster.leader == null) {
    const advice =
      up < needed
        ? "Bring machines back, or mend the network to this one. Each keeps what it has acknowledged."
        : "If this lasts, check the addresses, firewalls and certificates between the nodes.";
    add("bad", "No leader", `No client can write here. ${advice}`);
  } else if (cluster.told_by !== cluster.leader) {
    add(
      "warn",
      "The leader does not answer",
      "If it is down, the others elect a new one. If this lasts, check the network to it.",
    );
  }
  const down = cluster.members.filter((member) => member.answers === false);
  for (const { id, voter } of down) {
    const risk = voter && up === needed ? "The cluster serves, but one more failure would stop it. " : "";
    add(
      "bad",
      `Node ${id} is down`,
      `${risk}Look at \`systemctl status mmapd\` on its machine, and at the network. If the machine is lost, replace the member.`,
    );
  }
  for (const { id, alarms } of statuses) {
    for (const alarm of alarms.filter((alarm) => alarm !== "peer-silent" || !down.length)) {
      add("bad", `Node ${id}: ${alarm}`, ALARMS[alarm] ?? "The node's log says more.");
    }
  }
  for (const { id, lag, knows_rules, waits_for } of cluster.members.filter((member) => member.answers)) {
    if ((knows_rules ?? cluster.rules) < cluster.rules)
      add("bad", `Node ${id} is too old`, "It gets no entries until you upgrade its program.");
    else if ((lag ?? 0) > LAG_MAX)
      add(
        "warn",
        `Node ${id} lags`,
        `It lacks ${count(lag)} entries. If that does not shrink, check its disk and its network. Restart no other node meanwhile.`,
      );
    if (waits_for === "third-member")
      add("warn", `Node ${id} has no vote yet`, "Add a third member: two voters would be less available than one.");
  }
  const versions = new Set(cluster.members.flatMap((member) => member.version ?? []));
  if (versions.size > 1)
    add(
      "warn",
      "Versions differ",
      "Finish the upgrade, the leader last. `mmapctl cluster upgrade` shows what is left.",
    );
  if (cluster.changing)
    add("warn", "Members are changing", "Keep the old and the new members running until the change is complete.");
  return found.sort((a, b) => a.kind.localeCompare(b.kind));
}
