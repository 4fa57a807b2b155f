//! Nodes, members and the leader.

use serde::{Deserialize, Serialize};

/// The state of this node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "id": 1, "cluster_id": "8c1f0e2f7d6a4b0d9f3c2e1d0a9b8c7d", "role": "leader", "term": 2,
    "leader": 1, "commit_index": 42, "applied_index": 42, "revision": 42, "last_log_index": 42,
    "first_log_index": 1, "log_size_bytes": 12288, "db_size_bytes": 16777216,
    "db_live_bytes": 8192, "keys": 3, "alarms": [], "replaced": [], "version": "0.9.0", "rules": 12,
    "knows_rules": 11, "upgrade_held": false, "uptime_seconds": 61
})))]
pub struct StatusBody {
    /// The id of the node.
    pub id: u64,
    /// The id of the cluster, in hexadecimal digits.
    pub cluster_id: String,
    /// The role of the node.
    pub role: Role,
    /// The term of the node.
    pub term: u64,
    /// The leader that this node knows.
    pub leader: Option<u64>,
    /// The last entry known to be committed.
    pub commit_index: u64,
    /// The last applied entry.
    pub applied_index: u64,
    /// The revision of the last applied change.
    pub revision: u64,
    /// The last entry in the log.
    pub last_log_index: u64,
    /// The first entry in the log. Earlier ones are only in the database.
    pub first_log_index: u64,
    /// The size of the log in bytes.
    pub log_size_bytes: u64,
    /// The size of the database file in bytes.
    pub db_size_bytes: u64,
    /// Bytes of the database that hold data.
    pub db_live_bytes: u64,
    /// The number of keys.
    pub keys: u64,
    /// Conditions that need an operator.
    pub alarms: Vec<String>,
    /// The entries that caused the alarm `entries-replaced`: they were committed, but a majority
    /// lost them, and the cluster has replaced them.
    pub replaced: Vec<Replaced>,
    /// The members that caused the alarm `duplicate-member`. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub duplicates: Vec<Duplicate>,
    /// The mmapd version.
    pub version: String,
    /// The feature version under which entries are applied. It is the same on all nodes.
    pub rules: u8,
    /// The newest feature version that this node's binary supports, or the one before it while
    /// `upgrade_held` is true.
    pub knows_rules: u8,
    /// Whether `cluster.hold_upgrade` keeps this node at an older feature version.
    pub upgrade_held: bool,
    /// The time since the process started.
    pub uptime_seconds: u64,
}

/// The status that each member reports.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"members": [], "missing": [3]})))]
pub struct ClusterStatus {
    /// The members that responded, ordered by id.
    pub members: Vec<StatusBody>,
    /// The ids of the members that did not respond.
    pub missing: Vec<u64>,
}

/// Committed entries that one member still has, while the others have replaced them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Replaced {
    /// The member's id. Its process has exited. Save its entries before you delete its data.
    pub node: u64,
    /// The first replaced entry.
    pub first_index: u64,
    /// The last entry that the member knew to be committed.
    pub last_index: u64,
}

/// A second process that was refused because it ran on a copy of a member's data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Duplicate {
    /// The member's id.
    pub node: u64,
    /// Where the member responds.
    pub url: String,
    /// The address that the second process advertised. It equals `url` if the config file was
    /// copied too.
    pub duplicate_url: Option<String>,
    /// The IP address from which the second process connected.
    pub duplicate_ip: Option<String>,
}

impl std::fmt::Display for Duplicate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Node {} runs at {}. A copy of it was refused", self.node, self.url)?;
        if let Some(url) = self.duplicate_url.as_ref().filter(|url| **url != self.url) {
            write!(f, " at {url}")?;
        }
        match &self.duplicate_ip {
            Some(ip) => write!(f, ", connecting from {ip}."),
            None => f.write_str("."),
        }
    }
}

/// The role of a node in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Orders the writes.
    Leader,
    /// Votes, and replicates the leader's log.
    Follower,
    /// Requests votes to become the leader.
    Candidate,
    /// Replicates the leader's log but does not vote.
    Learner,
}

/// The cluster as this node knows it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "cluster_id": "8c1f0e2f7d6a4b0d9f3c2e1d0a9b8c7d", "node": 1, "term": 2, "leader": 1,
    "changing": false, "rules": 12, "told_by": 1, "members": [{
        "id": 1, "url": "http://127.0.0.1:3001", "role": "leader", "voter": true, "incarnation": "7b1f2c3d4e5f6071",
        "match_index": 42, "next_index": null, "lag": 0, "last_contact_ms": 0, "answers": true, "version": "0.9.0",
        "knows_rules": 11
    }], "witness": null
})))]
pub struct ClusterBody {
    /// The id of the cluster, in hexadecimal digits.
    pub cluster_id: String,
    /// The id of the responding node.
    pub node: u64,
    /// The term of the node.
    pub term: u64,
    /// The leader that this node knows.
    pub leader: Option<u64>,
    /// Whether a membership change is in progress. Decisions then need a quorum of both the old and
    /// the new voters.
    pub changing: bool,
    /// The cluster's feature version. The next version takes effect once all members support it.
    pub rules: u8,
    /// The node that supplied the member details: the leader, or the responding node if it cannot
    /// reach the leader.
    pub told_by: u64,
    /// The members, in the order of their ids.
    pub members: Vec<Member>,
    /// `null` unless two nodes use their backup destination as a third voter.
    pub witness: Option<Witness>,
}

/// The third voter of two nodes, which is stored in their archive.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Witness {
    /// A random ID in hexadecimal digits. It changes when the nodes replace a lost witness.
    pub id: String,
    /// `null` unless the leader supplied the details.
    pub state: Option<WitnessState>,
    /// Why the node that supplied the details cannot use the witness.
    pub error: Option<String>,
}

/// Where the leader of two nodes stores the second copy of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum WitnessState {
    /// On the other node.
    Paired,
    /// On the other node, once that has caught up. Requests wait until then.
    Pairing,
    /// In the witness.
    Solo,
}

/// One member of the cluster.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Member {
    /// The id of the node.
    pub id: u64,
    /// The address of the node.
    pub url: String,
    /// The role of the node.
    pub role: Role,
    /// Whether the member votes. If not, it only receives the log.
    pub voter: bool,
    /// The incarnation of the member's data directory. Messages from another incarnation are
    /// ignored. `null` until the member has sent a message.
    pub incarnation: Option<String>,
    /// The last entry known to be on the member's disk. Only the leader knows it.
    pub match_index: Option<u64>,
    /// The next entry that the leader will send to the member.
    pub next_index: Option<u64>,
    /// How many entries the member is behind the leader.
    pub lag: Option<u64>,
    /// Milliseconds since the leader last heard from the member.
    pub last_contact_ms: Option<u64>,
    /// Whether the member is reachable. `false` if it has not responded to the leader within an
    /// election timeout. Without a leader, a node reports this for the members whose votes it
    /// requests. `null` if unknown.
    pub answers: Option<bool>,
    /// The member's mmapd version. `null` if the responding node has received no message from it;
    /// the leader hears from all members.
    pub version: Option<String>,
    /// The newest feature version that the member supports, or `null` as for `version`. If it is
    /// older than the cluster's, the member receives no entries until it is upgraded.
    pub knows_rules: Option<u8>,
    /// Why a learner's promotion is pending: `log` while it catches up, or `third-member` because
    /// two voters would be less available than one. `PATCH` promotes it without waiting. `null` for
    /// all other members.
    pub waits_for: Option<String>,
    /// The fastest of the member's recent log syncs, in microseconds. Only the leader knows it for
    /// other members.
    pub sync_us: Option<u64>,
    /// The fastest recent round trip between the leader and the member, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Set if the member has work, but has made no progress for a second or more. Only the leader
    /// knows it for other members.
    pub stalled: Option<Stalled>,
}

/// A member that does not store or apply its entries.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Stalled {
    /// Milliseconds since its last progress.
    pub ms: u64,
    /// What it waits for: the disk of its `log` or `database`, or the `link` from the leader. `null`
    /// if it sends the leader no reports.
    pub resource: Option<String>,
}

/// The leader and its address.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = LeaderBody, example = json!({"id": 1, "url": "http://127.0.0.1:3001", "term": 2})))]
pub struct Leader {
    /// The id of the node.
    pub id: u64,
    /// The address of the node.
    pub url: String,
    /// The term of the node.
    pub term: u64,
}
