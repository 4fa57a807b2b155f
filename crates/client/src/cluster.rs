//! The members of the cluster, the status of a node, and operations on both.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde::{Deserialize, Serialize};

use super::body::Body;
use super::call::{Call, Kind};
use super::error::Error;
use super::transport::Client;
use api::answers::{
    self, CallerBody, ClusterBody, Compaction, Duplicate, Finding, Leader, LogBody, Replaced, Role,
    ScrubBody, StatusBody, Witness,
};
use api::requests::{
    AdmittedIds, HandoverRequest, LeftOut, LogRequest, MemberPatch, MemberRole, MemberSet,
    NewMember,
};
use api::show_duration;

/// The status of the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "StatusBody")]
#[non_exhaustive]
pub struct Status {
    /// The node's id.
    pub id: u64,
    /// The cluster's id, in hex.
    pub cluster_id: String,
    /// The node's role.
    pub role: Role,
    /// The node's term.
    pub term: u64,
    /// The leader that the node knows.
    pub leader: Option<u64>,
    /// The last entry that the node knows to be committed.
    pub commit_index: u64,
    /// The last entry that the node has applied.
    pub applied_index: u64,
    /// The last revision that the node has applied.
    pub revision: u64,
    /// The last entry of its log.
    pub last_log_index: u64,
    /// The first entry of its log.
    pub first_log_index: u64,
    /// The size of its log in bytes.
    pub log_size_bytes: u64,
    /// The size of its database file in bytes.
    pub db_size_bytes: u64,
    /// The bytes of the file that are in use.
    pub db_live_bytes: u64,
    /// The number of keys.
    pub keys: u64,
    /// The names of active alarms.
    pub alarms: Vec<String>,
    /// The node's mmapd version.
    pub version: String,
    /// The time since the process started.
    pub uptime_seconds: u64,
    /// The feature version under which the node applies entries.
    pub rules: u8,
    /// The newest feature version that the node supports.
    pub knows_rules: u8,
    /// Whether `cluster.hold_upgrade` keeps the node at an older feature version.
    pub upgrade_held: bool,
    /// The entries that caused the alarm `entries-replaced`.
    pub replaced: Vec<Replaced>,
    /// The members that caused the alarm `duplicate-member`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub duplicates: Vec<Duplicate>,
}

/// A member of the cluster, as seen by the responding node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "answers::Member")]
#[non_exhaustive]
pub struct Member {
    /// The member's id.
    pub id: u64,
    /// The URL of the member.
    pub url: String,
    /// Its role.
    pub role: Role,
    /// Whether the member votes.
    pub voter: bool,
    /// The incarnation of its data directory, in hex.
    pub incarnation: Option<String>,
    /// The last entry that it is known to share with the leader. Only the leader knows this.
    pub match_index: Option<u64>,
    /// The next entry to send to it. Only the leader knows this.
    pub next_index: Option<u64>,
    /// How many entries it is behind. Only the leader knows this.
    pub lag: Option<u64>,
    /// The time since its last message.
    pub last_contact_ms: Option<u64>,
    /// Whether the leader can reach the member, if known.
    pub answers: Option<bool>,
    /// The member's mmapd version, if known.
    pub version: Option<String>,
    /// The newest feature version that the member supports, if known.
    pub knows_rules: Option<u8>,
    /// Whether the member is holding back the upgrade. Only set by [`Members::hear`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub upgrade_held: bool,
}

/// All members of the cluster, as seen by one node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "ClusterBody")]
#[non_exhaustive]
pub struct Members {
    /// The cluster's id, in hex.
    pub cluster_id: String,
    /// The responding node.
    pub node: u64,
    /// The node's term.
    pub term: u64,
    /// The leader that the node knows.
    pub leader: Option<u64>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The feature version under which the node applies entries.
    pub rules: u8,
    /// The node that supplied the member details: the leader, or the responding node if it could
    /// not reach the leader.
    pub told_by: u64,
    /// The members, ordered by id.
    pub members: Vec<Member>,
    /// The third voter of two nodes, if they have one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness: Option<Witness>,
}

/// The result of checking all files of a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "ScrubBody")]
pub struct Scrub {
    /// How many bytes of the log were read.
    pub log_bytes: u64,
    /// How many bytes of the database were read.
    pub db_bytes: u64,
    /// The corruption that was found.
    pub findings: Vec<Finding>,
    /// How long it took.
    pub duration_ms: u64,
}

/// The log filter of a node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "LogBody")]
pub struct LogFilter {
    /// The current filter.
    pub filter: String,
    /// The filter in the settings.
    pub configured: String,
    /// How long the current filter stays in effect; `None`: until it is changed or the settings are
    /// reloaded.
    pub remaining_ms: Option<u64>,
}

impl From<StatusBody> for Status {
    fn from(answer: StatusBody) -> Self {
        Self {
            id: answer.id,
            cluster_id: answer.cluster_id,
            role: answer.role,
            term: answer.term,
            leader: answer.leader,
            commit_index: answer.commit_index,
            applied_index: answer.applied_index,
            revision: answer.revision,
            last_log_index: answer.last_log_index,
            first_log_index: answer.first_log_index,
            log_size_bytes: answer.log_size_bytes,
            db_size_bytes: answer.db_size_bytes,
            db_live_bytes: answer.db_live_bytes,
            keys: answer.keys,
            alarms: answer.alarms,
            version: answer.version,
            uptime_seconds: answer.uptime_seconds,
            rules: answer.rules,
            knows_rules: answer.knows_rules,
            upgrade_held: answer.upgrade_held,
            replaced: answer.replaced,
            duplicates: answer.duplicates,
        }
    }
}

impl From<answers::Member> for Member {
    fn from(answer: answers::Member) -> Self {
        Self {
            id: answer.id,
            url: answer.url,
            role: answer.role,
            voter: answer.voter,
            incarnation: answer.incarnation,
            match_index: answer.match_index,
            next_index: answer.next_index,
            lag: answer.lag,
            last_contact_ms: answer.last_contact_ms,
            answers: answer.answers,
            version: answer.version,
            knows_rules: answer.knows_rules,
            upgrade_held: false,
        }
    }
}

impl From<ClusterBody> for Members {
    fn from(answer: ClusterBody) -> Self {
        Self {
            cluster_id: answer.cluster_id,
            node: answer.node,
            term: answer.term,
            leader: answer.leader,
            changing: answer.changing,
            rules: answer.rules,
            told_by: answer.told_by,
            members: answer.members.into_iter().map(Member::from).collect(),
            witness: answer.witness,
        }
    }
}

impl From<ScrubBody> for Scrub {
    fn from(answer: ScrubBody) -> Self {
        Self {
            log_bytes: answer.log_bytes,
            db_bytes: answer.db_bytes,
            findings: answer.findings,
            duration_ms: answer.duration_ms,
        }
    }
}

impl From<LogBody> for LogFilter {
    fn from(answer: LogBody) -> Self {
        Self {
            filter: answer.filter,
            configured: answer.configured,
            remaining_ms: answer.remaining_ms,
        }
    }
}

/// The timeout for operations that read or write all of a node's files.
const WHOLE_FILES: Duration = Duration::from_hours(1);

impl Client {
    /// Returns the status of the responding node.
    pub async fn status(&self) -> Result<Status, Error> {
        self.json(Call::of_node(Method::GET, "/v1/status", Kind::Read)).await
    }

    /// Returns the name, expiry and permissions of the client's token.
    pub async fn whoami(&self) -> Result<CallerBody, Error> {
        self.json(Call::of_node(Method::GET, "/v1/whoami", Kind::Read)).await
    }

    /// Returns the members, as seen by the responding node.
    pub async fn members(&self) -> Result<Members, Error> {
        self.json(Call::of_node(Method::GET, "/v1/cluster", Kind::Read)).await
    }

    /// Bootstraps the cluster without these absent initial members, which join when they start.
    /// Returns all nodes that are left out.
    ///
    /// # Errors
    /// See [`Error`]; `conflict` if the cluster exists already, or if the remaining nodes could not
    /// elect a leader.
    pub async fn found_without(&self, ids: &[u64]) -> Result<Vec<u64>, Error> {
        let call = Call::of_node(Method::POST, "/v1/cluster/found", Kind::Repeatable);
        let late = LeftOut { without: ids.to_vec() };
        let left: LeftOut = self.json(call.json(&late)).await?;
        Ok(left.without)
    }

    /// Returns the current leader.
    ///
    /// # Errors
    /// See [`Error`]; `no-leader` if there is none until the deadline.
    pub async fn leader(&self) -> Result<Leader, Error> {
        self.json(Call::of_node(Method::GET, "/v1/cluster/leader", Kind::Read)).await
    }

    /// Moves leadership to a node or, with `None`, to the voter with the most entries.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<Leader, Error> {
        let body = HandoverRequest { to };
        // Without a target, a retry would move leadership again.
        let kind = if to.is_some() { Kind::Repeatable } else { Kind::SendOnce };
        self.json(Call::of_node(Method::POST, "/v1/cluster/leader", kind).json(&body)).await
    }

    /// Adds a node as a learner. It becomes a voter once it has caught up.
    pub async fn add_member(&self, id: u64, url: &str) -> Result<Members, Error> {
        let role = Some(MemberRole::Voter);
        let body = NewMember { id, url: url.to_owned(), role, incarnation: None };
        let call = Call::of_node(Method::POST, "/v1/cluster/members", Kind::SendOnce);
        self.json(call.json(&body)).await
    }

    /// Makes a member a voter or a learner.
    pub async fn set_voter(&self, id: u64, voter: bool) -> Result<Members, Error> {
        let role = Some(if voter { MemberRole::Voter } else { MemberRole::Learner });
        self.patch(id, &MemberPatch { role, ..MemberPatch::default() }).await
    }

    /// Changes the URL of a member.
    ///
    /// # Errors
    /// See [`Error`]; `unprocessable` if the member is a voter and is not reachable at the URL.
    pub async fn set_url(&self, id: u64, url: &str) -> Result<Members, Error> {
        let url = Some(url.to_owned());
        self.patch(id, &MemberPatch { url, ..MemberPatch::default() }).await
    }

    /// Changes a member's URL without checking that the member is reachable there.
    pub async fn force_url(&self, id: u64, url: &str) -> Result<Members, Error> {
        self.patch(id, &MemberPatch { role: None, url: Some(url.to_owned()), force: true }).await
    }

    async fn patch(&self, id: u64, body: &MemberPatch) -> Result<Members, Error> {
        let path = format!("/v1/cluster/members/{id}");
        self.json(Call::of_node(Method::PATCH, path, Kind::Repeatable).json(body)).await
    }

    /// Removes a member.
    ///
    /// # Errors
    /// See [`Error`]; `not-found` if there is no such member.
    pub async fn remove_member(&self, id: u64) -> Result<Members, Error> {
        let path = format!("/v1/cluster/members/{id}");
        self.json(Call::of_node(Method::DELETE, path, Kind::SendOnce)).await
    }

    /// Lets nodes with these IDs join automatically, even if they were removed. With `only`, also
    /// removes all other members.
    pub async fn admit_members(&self, ids: &[u64], only: bool) -> Result<Members, Error> {
        let call = Call::of_node(Method::POST, "/v1/cluster/admitted", Kind::Repeatable);
        self.json(call.json(&AdmittedIds { ids: ids.to_vec(), only })).await
    }

    /// Replaces the voters by exactly these nodes, given by id and URL, in one step.
    pub async fn set_members(&self, members: &[(u64, &str)]) -> Result<Members, Error> {
        let one = |&(id, url): &(u64, &str)| NewMember {
            id,
            url: url.to_owned(),
            ..NewMember::default()
        };
        let body = MemberSet { members: members.iter().map(one).collect(), force: false };
        let call = Call::of_node(Method::PUT, "/v1/cluster/members", Kind::Repeatable);
        self.json(call.json(&body)).await
    }

    /// Defragments the database file of the responding node.
    ///
    /// # Errors
    /// See [`Error`]; `conflict` if a defragmentation is running.
    pub async fn compact(&self) -> Result<Compaction, Error> {
        let call = Call::of_node(Method::POST, "/v1/admin/compact", Kind::SendOnce);
        self.json(Call { wait: WHOLE_FILES, ..call }).await
    }

    /// Checks all files of the responding node, and repairs corruption.
    ///
    /// # Errors
    /// See [`Error`]; `conflict` if a check is running.
    pub async fn scrub(&self) -> Result<Scrub, Error> {
        let call = Call::of_node(Method::POST, "/v1/admin/scrub", Kind::SendOnce);
        self.json(Call { wait: WHOLE_FILES, ..call }).await
    }

    /// Returns the log filter of the responding node.
    pub async fn log_filter(&self) -> Result<LogFilter, Error> {
        self.json(Call::of_node(Method::GET, "/v1/admin/log", Kind::Read)).await
    }

    /// Changes the log filter of the responding node, for example to
    /// `mmapd=debug,mmapd::raft=trace`. The change lasts for the given time, or until the settings
    /// are reloaded.
    ///
    /// # Errors
    /// See [`Error`]; `bad-request` if the filter is invalid.
    pub async fn set_log_filter(
        &self,
        filter: &str,
        lasts: Option<Duration>,
    ) -> Result<LogFilter, Error> {
        let body = LogRequest { filter: filter.to_owned(), duration: lasts.map(show_duration) };
        let call = Call::of_node(Method::PUT, "/v1/admin/log", Kind::Repeatable);
        self.json(call.json(&body)).await
    }

    /// Streams the whole store at one revision, in the format that `mmapd restore` reads.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use tokio::io::AsyncWriteExt;
    /// let mut out = Vec::new();
    /// let mut backup = client.backup().await?;
    /// while let Some(bytes) = backup.next().await? {
    ///     out.write_all(&bytes).await?;
    /// }
    /// println!("revision {}", backup.revision);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn backup(&self) -> Result<Backup, Error> {
        self.backup_with(crate::Consistency::Linearizable).await
    }

    /// Like [`Client::backup`], with a choice of consistency. A stale backup needs no quorum, but
    /// may lack the latest writes.
    pub async fn backup_with(&self, consistency: crate::Consistency) -> Result<Backup, Error> {
        let call = || {
            let call = Call::new(Method::GET, "/v1/backup", Kind::Read);
            let is_default = consistency == crate::Consistency::Linearizable;
            if is_default { call } else { call.query("consistency", consistency.as_str()) }
        };
        let mut answer = self.stream(call()).await;
        // Corruption is local to a node, so another one may be able to serve the backup.
        for _ in 1..self.endpoints().count() {
            if matches!(&answer, Err(Error::Refused(problem)) if problem.code == "damaged") {
                self.endpoints().switch_from(self.endpoints().current());
                answer = self.stream(call()).await;
            }
        }
        let answer = answer?;
        let revision = answer.text("mmapd-revision").and_then(|text| text.parse().ok());
        let lacks = || Error::Unexpected("a backup without its revision".into());
        Ok(Backup {
            revision: revision.ok_or_else(lacks)?,
            digest: answer.text("mmapd-digest").unwrap_or_default().to_owned(),
            endpoint: crate::url_without_user(self.endpoints().url(answer.node)),
            body: answer.rest,
        })
    }
}

/// A backup that is read as a stream.
#[derive(Debug)]
pub struct Backup {
    /// The revision of the backup.
    pub revision: u64,
    /// The digest of the state, in hex.
    pub digest: String,
    /// The URL of the node that sends it.
    pub endpoint: String,
    body: Option<Body>,
}

impl Backup {
    /// Returns the next bytes, or `None` at the end.
    ///
    /// # Errors
    /// [`Error::Broken`] if the stream ended early. The backup is then incomplete.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(body) = &mut self.body else { return Ok(None) };
        body.next().await
    }
}
