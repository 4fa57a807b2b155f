//! The health of a cluster, and the observations from which it is derived.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Whether the cluster is safe, and what to do if it is not.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "verdict": "healthy", "tolerates": 0, "node": 1, "leader": 1,
    "findings": [{
        "name": "single-voter", "severity": "advice", "member": null,
        "observed": "The cluster has one voter, so it stops when that node fails.",
        "command": null, "runbook": "docs/runbook.md#too-few-voters"
    }],
    "members": [{
        "id": 1, "url": "http://127.0.0.1:3001", "voter": true, "responds": true, "version": "0.9.0",
        "disks": [{
            "holds": ["database", "log"], "free_bytes": 900_000_000, "total_bytes": 2_000_000_000,
            "full_in_seconds": null
        }],
        "memory_bytes": 21_000_000, "certificate_expires_at": null
    }]
})))]
pub struct Health {
    /// The summary of the findings.
    pub verdict: Verdict,
    /// How many more voters can fail without losing the quorum. A witness counts as a voter. `null`
    /// without a leader or a quorum, and during a membership change.
    pub tolerates: Option<u64>,
    /// The node that ran the checks. `mmapctl health` prints `null` if no node responded.
    pub node: Option<u64>,
    /// The leader, if it responded.
    pub leader: Option<u64>,
    /// Failures first, then checks that could not run, then advice.
    pub findings: Vec<HealthFinding>,
    /// The members, ordered by ID.
    pub members: Vec<MemberHealth>,
}

/// The summary of all findings. Advice does not affect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// All checks ran, and none failed.
    Healthy,
    /// A check failed.
    Unhealthy,
    /// No check failed, but one could not run.
    Unknown,
}

impl Verdict {
    /// The name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Unknown => "unknown",
        }
    }
}

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something is broken, or about to break.
    Failure,
    /// A check could not run.
    Unknown,
    /// The cluster works, but could be safer.
    Advice,
}

impl Severity {
    /// The name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Unknown => "unknown",
            Self::Advice => "advice",
        }
    }
}

/// One problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct HealthFinding {
    /// A stable name, such as `member-unreachable`. The finding for an alarm has the alarm's name.
    pub name: String,
    /// How serious it is.
    pub severity: Severity,
    /// The affected member. `null` if it concerns the whole cluster.
    pub member: Option<u64>,
    /// What was observed and what to do first, for people. The wording may change.
    pub observed: String,
    /// A command that fixes it, quoted for a POSIX shell.
    pub command: Option<String>,
    /// The section of the manual that explains the remedy, such as `docs/runbook.md#mmapddiskfull`.
    pub runbook: Option<String>,
}

/// One member's resources. They are empty or `null` if the member did not report them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MemberHealth {
    /// The member's ID.
    pub id: u64,
    /// The URL at which the other members reach it.
    pub url: String,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it responded to the node that ran the checks.
    pub responds: bool,
    /// Its mmapd version.
    pub version: Option<String>,
    /// The file systems of its database and its log.
    pub disks: Vec<DiskSpace>,
    /// Its resident memory, including mapped pages that the kernel can reclaim.
    pub memory_bytes: Option<u64>,
    /// When its first certificate expires, in RFC 3339. `null` without TLS.
    pub certificate_expires_at: Option<String>,
}

/// The space on one file system.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DiskSpace {
    /// What the node stores there: `database`, `log`, or both.
    pub holds: Vec<String>,
    /// The space that the node can still use.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
    /// The estimated time until it is full. `null` unless a steady trend fills it within a day.
    pub full_in_seconds: Option<u64>,
}

/// What one node observes about itself. Times are milliseconds since 1970 on its own clock.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "node": 1, "time_ms": 1_798_272_000_000_u64, "disks": [], "memory_bytes": 21_000_000,
    "certificate": null, "sync_ms": 2, "election_timeout_ms": 500, "unavailable": null,
    "silent": [], "unreachable": [], "authenticates": true, "tokens_file": null,
    "cluster_settings": {"storage.quota": "2GiB"}, "raft_settings": {"raft.lease": "false"},
    "backups": null, "writers": {"token:ci": 9100}, "connections": {"open": 42, "limit": 10000}
})))]
pub struct Observations {
    /// The node's ID.
    pub node: u64,
    /// Its wall-clock time.
    pub time_ms: u64,
    /// Empty if the space could not be measured.
    pub disks: Vec<DiskSpace>,
    /// Its resident memory.
    pub memory_bytes: Option<u64>,
    /// The certificate that expires first. `null` without TLS.
    pub certificate: Option<Validity>,
    /// The median duration of the latest log syncs. `null` if the last minute had too few.
    pub sync_ms: Option<u64>,
    /// `raft.election_timeout`.
    pub election_timeout_ms: u64,
    /// Why it sends clients to other nodes, if it does.
    pub unavailable: Option<String>,
    /// The members that cause its alarm `peer-silent`.
    pub silent: Vec<u64>,
    /// The voters that did not respond to it just now.
    pub unreachable: Vec<u64>,
    /// The voters that responded to its small requests, but not to a large one. Absent before
    /// version 0.8.0.
    #[serde(default)]
    pub loses_large_packets: Vec<u64>,
    /// Whether clients must authenticate.
    pub authenticates: bool,
    /// A digest of what its tokens file grants. `null` without a file.
    pub tokens_file: Option<String>,
    /// Its own values of the cluster settings, regardless of stored ones.
    pub cluster_settings: BTreeMap<String, String>,
    /// The settings of Raft that should be equal on all members.
    pub raft_settings: BTreeMap<String, String>,
    /// `null` if continuous backups are disabled.
    pub backups: Option<BackupEvidence>,
    /// The bytes that its busiest callers wrote in the last ten minutes.
    pub writers: BTreeMap<String, u64>,
    /// Its open connections.
    pub connections: Option<ConnectionUsage>,
    /// Set if its own work has made no progress for a second or more.
    pub stalled: Option<crate::answers::Stalled>,
    /// Whether it has a leader, but has not caught up with it.
    #[serde(default)]
    pub is_catching_up: bool,
    /// Set on a leader while another voter would commit much sooner.
    pub slow_leader: Option<SlowLeader>,
    /// `null` if the cluster has no witness.
    pub witness: Option<WitnessEvidence>,
}

/// What a node knows about the witness.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WitnessEvidence {
    /// The witness's ID.
    pub id: String,
    /// Whether the node is fit to lead, and its last read and write of the witness succeeded.
    pub is_ready: bool,
    /// Set on a paired leader if the newest record names both running processes.
    pub names_both: bool,
    /// What the newest record that the node has read means for it. A follower reads one every 10 s.
    pub vote: WitnessVote,
    /// Why its requests to the witness are failing.
    pub failure: Option<String>,
    /// Why the witness gives no vote any more.
    pub loss: Option<String>,
}

/// Whether the witness would let a node lead alone, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum WitnessVote {
    /// It would.
    Granted,
    /// It has voted for the other node, which may have acknowledged writes since.
    OtherNode,
    /// The node has restarted since, so its disk may have been rolled back.
    Restarted,
    /// The node's log lacks the last entry that the witness has recorded.
    LogBehind,
    /// A recovery has withdrawn the vote from both nodes.
    Revoked,
    /// The node has found no valid record.
    NoRecord,
}

/// A leader's comparison of itself with the fastest other voter.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SlowLeader {
    /// The time in which it commits a write.
    pub delay_ms: u64,
    /// The main cause: `disk`, `cpu` or `link`.
    pub bottleneck: String,
    /// The other voter.
    pub faster: u64,
    /// The time in which that voter would commit a write.
    pub faster_delay_ms: u64,
}

/// A node's use of `limits.connections`.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ConnectionUsage {
    /// The connections that count against the limit.
    pub open: u64,
    /// The limit in force, which the limit on open files may have lowered.
    pub limit: u64,
}

impl ConnectionUsage {
    /// Whether at least three quarters of the limit are in use.
    #[inline]
    pub fn is_crowded(self) -> bool {
        self.open >= self.limit - self.limit / 4
    }
}

/// The period in which a certificate is valid.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Validity {
    /// When it was issued.
    pub from_ms: u64,
    /// When it expires.
    pub until_ms: u64,
    /// Whether it belongs to a CA above the node's certificate.
    #[serde(default)]
    pub is_ca: bool,
}

/// What a node knows about the archive. Only the leader checks and verifies it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BackupEvidence {
    /// Why the node raises the `backup` alarm, if it does.
    pub problem: Option<String>,
    /// Whether the last check found a point that can be restored.
    pub restorable: bool,
    /// When the archive was last listed.
    pub checked_ms: Option<u64>,
    /// When the newest backup was last read back intact.
    pub verified_ms: Option<u64>,
    /// `backup.verify_interval`. 0 if verification is disabled.
    pub verify_interval_ms: u64,
    /// When the node's Azure SAS token expires, if it uses one that states its expiry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sas_expires_ms: Option<u64>,
    /// What a restore would do.
    #[serde(default)]
    pub restore: Option<RestoreEvidence>,
}

/// What would happen if all nodes lost their data.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RestoreEvidence {
    /// `backup.restore`
    pub automatic: bool,
    /// Why this node's `backup.identity` would not decrypt the backups.
    pub identity_problem: Option<String>,
    /// This node's data directory, if the archive is inside it and on the same file system.
    pub enclosing_directory: Option<String>,
    /// The archives at the backup URL. Only the leader reports them.
    pub archives: Option<crate::answers::Archives>,
}
