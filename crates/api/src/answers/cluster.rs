//! Nodes, members and the leader.

use serde::{Deserialize, Serialize};

/// The rules of version 0.1.0, which does not report them.
fn first_rules() -> u8 {
    1
}

/// The state of this node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "id": 1, "cluster_id": "8c1f0e2f7d6a4b0d9f3c2e1d0a9b8c7d", "role": "leader", "term": 2,
    "leader": 1, "commit_index": 42, "applied_index": 42, "revision": 42, "last_log_index": 42,
    "first_log_index": 1, "log_size_bytes": 12288, "db_size_bytes": 16777216,
    "db_live_bytes": 8192, "keys": 3, "alarms": [], "replaced": [], "version": "0.3.0", "rules": 2,
    "knows_rules": 2, "upgrade_held": false, "uptime_seconds": 61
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
    /// The entries behind the alarm `entries-replaced`: they were committed, but a majority lost
    /// them, and the cluster has replaced them.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(required = true))]
    pub replaced: Vec<Replaced>,
    /// The version of the program.
    pub version: String,
    /// The version of the rules for applying entries. It is the same on all nodes.
    #[serde(default = "first_rules")]
    #[cfg_attr(feature = "schema", schema(required = true))]
    pub rules: u8,
    /// The newest version of the rules that this node announces. Its binary knows a newer one while
    /// `upgrade_held` is true.
    #[serde(default = "first_rules")]
    #[cfg_attr(feature = "schema", schema(required = true))]
    pub knows_rules: u8,
    /// Whether `cluster.hold_upgrade` keeps this node at the rules of the previous release.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(required = true))]
    pub upgrade_held: bool,
    /// The time since the program started.
    pub uptime_seconds: u64,
}

/// What each member says of itself.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"members": [], "missing": [3]})))]
pub struct ClusterStatus {
    /// The members that answered, in the order of their ids.
    pub members: Vec<StatusBody>,
    /// The ids of the others.
    pub missing: Vec<u64>,
}

/// Committed entries that one member still has, while the others have replaced them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Replaced {
    /// The member. Its process has ended. Save its entries before you delete its data.
    pub node: u64,
    /// The first replaced entry.
    pub first_index: u64,
    /// The last entry that the member knew to be committed.
    pub last_index: u64,
}

/// The role of a node in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It orders the writes.
    Leader,
    /// It votes, and copies the log of the leader.
    Follower,
    /// It asks for votes to become the leader.
    Candidate,
    /// It copies the log of the leader but has no vote.
    Learner,
}

/// The cluster as this node knows it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "cluster_id": "8c1f0e2f7d6a4b0d9f3c2e1d0a9b8c7d", "node": 1, "term": 2, "leader": 1,
    "changing": false, "rules": 2, "told_by": 1, "members": [{
        "id": 1, "url": "http://127.0.0.1:3001", "role": "leader", "voter": true, "incarnation": "7b1f2c3d4e5f6071",
        "match_index": 42, "next_index": null, "lag": 0, "last_contact_ms": 0, "answers": true, "version": "0.3.0",
        "knows_rules": 2
    }]
})))]
pub struct ClusterBody {
    /// The id of the cluster, in hexadecimal digits.
    pub cluster_id: String,
    /// The node that answers.
    pub node: u64,
    /// The term of the node.
    pub term: u64,
    /// The leader that this node knows.
    pub leader: Option<u64>,
    /// A change of the members is in progress: decisions need majorities of the old and of the new
    /// voters.
    pub changing: bool,
    /// The version of the rules for applying entries. The next version takes effect once all
    /// members know it.
    #[serde(default = "first_rules")]
    #[cfg_attr(feature = "schema", schema(required = true))]
    pub rules: u8,
    /// The node whose knowledge of the members this is: the leader, or the node that answers if it
    /// cannot ask the leader.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(required = true))]
    pub told_by: u64,
    /// The members, in the order of their ids.
    pub members: Vec<Member>,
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
    /// The incarnation of the member's data folder. Messages from another incarnation are ignored.
    /// `null` until the member has sent a message.
    pub incarnation: Option<String>,
    /// The last entry known to be on the member's disk. Only the leader knows it.
    pub match_index: Option<u64>,
    /// The next entry that the leader will send to the member.
    pub next_index: Option<u64>,
    /// How many entries the member is behind the leader.
    pub lag: Option<u64>,
    /// Milliseconds since the leader last heard from the member.
    pub last_contact_ms: Option<u64>,
    /// Whether the member answers. `false` after an election time-out without an answer to the leader.
    /// Without a leader, each node says it of those that it asks for votes. `null` if it is not known.
    pub answers: Option<bool>,
    /// The version of the member's program. `null` if the node that answers has no message from it;
    /// the leader has messages from all members.
    pub version: Option<String>,
    /// The newest rules that the member's program knows, or `null` as for `version`. If they are
    /// older than those of the cluster, the member gets no entries until its program is upgraded.
    pub knows_rules: Option<u8>,
    /// What a learner waits for that is to vote: `log`, or `third-member`, because two voters would
    /// be less available than one. `PATCH` gives it the vote at once. `null` for all others.
    pub waits_for: Option<String>,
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
