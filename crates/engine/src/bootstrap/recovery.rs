//! `cluster.recover`: how the survivors of a cluster with automatic membership create its successor.
//!
//! Each survivor polls all listed nodes. Empty nodes only respond, and join the successor as they join
//! any cluster.
//!
//! 1. Once all nodes respond with the same value, each survivor durably stops acknowledging.
//! 2. Once all survivors have stopped, the one with the newest log writes a draft of the successor.
//! 3. It polls again, and replaces its data with the draft if nothing has changed.
//! 4. The other survivors see the successor, move their data to quarantine, and join.
//!
//! A volume can return at any time, and change who is newest or give the old cluster its quorum back.
//! So a node announces that it will create the successor or resume the old cluster, and acts only
//! after another poll. Of two nodes with conflicting intentions, at least one sees the other's.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use raft::types::{ClusterId, LogId, Membership, NodeId};

/// The meaning of a value of `cluster.recover`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryOrder {
    pub value: String,
    pub cluster: ClusterId,
    /// A commit in a later term voids the order. `None` for a recovery to an earlier point, which
    /// also replaces a cluster that works.
    pub last_term: Option<u64>,
}

/// What a node tells the survivors about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct RecoveryReport {
    pub id: u64,
    /// Its `cluster.recover`.
    pub value: String,
    /// `None` if its directory is empty.
    pub data: Option<ReportedData>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct ReportedData {
    #[serde(with = "super::cluster_number")]
    pub cluster: ClusterId,
    /// The clusters from which it was restored.
    #[serde(with = "super::cluster_number::list")]
    pub ancestors: Vec<ClusterId>,
    /// The last restored entry of each ancestor.
    #[serde(default)]
    pub ancestor_entries: Vec<u64>,
    /// `None` if the node cannot start with these files.
    pub incarnation: Option<u64>,
    /// The term and index of its last entry. A running node may report an earlier one.
    pub last: (u64, u64),
    /// The term of the last entry that it knows to be committed.
    pub committed_term: u64,
    /// The voters with their incarnations, for each half of the configuration.
    pub voters: Vec<BTreeMap<u64, Option<u64>>>,
    pub phase: RecoveryPhase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecoveryPhase {
    /// It may vote and acknowledge entries. All other phases need `Marker::Frozen`.
    #[default]
    Running,
    Frozen,
    /// It has a complete draft of the successor.
    Creating,
    /// It is about to run again.
    Resuming,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryStep {
    /// Poll again. Contains the reason.
    Wait(String),
    /// Report this phase, and poll again.
    Enter(RecoveryPhase),
    /// Replace the data with the draft.
    Create,
    /// Move the data to quarantine, and join the successor.
    Join,
}

impl ReportedData {
    #[must_use]
    pub fn new(cluster: ClusterId, last: LogId, committed: LogId, members: &Membership) -> Self {
        let voter = |id: &NodeId| (id.0, members.incarnations.get(id).copied());
        let halves = [&members.voters, &members.outgoing].into_iter().filter(|it| !it.is_empty());
        Self {
            cluster,
            last: (last.term.0, last.index.0),
            committed_term: committed.term.0,
            voters: halves.map(|half| half.iter().map(voter).collect()).collect(),
            ..Self::default()
        }
    }

    /// Whether the voters that `counts` accepts, by ID and incarnation, are a quorum.
    fn has_quorum(&self, counts: impl Fn(u64, Option<u64>) -> bool) -> bool {
        let is_majority = |half: &BTreeMap<u64, Option<u64>>| {
            half.iter().filter(|(id, incarnation)| counts(**id, **incarnation)).count()
                > half.len() / 2
        };
        !self.voters.is_empty() && self.voters.iter().all(is_majority)
    }
}

impl RecoveryOrder {
    /// Whether this order asks the node with this data to recover.
    #[must_use]
    pub fn applies_to(&self, data: &ReportedData) -> bool {
        data.cluster == self.cluster && self.last_term.is_none_or(|it| data.committed_term <= it)
    }

    /// The next step of survivor `id`. `others` has an entry for every other listed node, from a poll
    /// that began after `own` was published.
    #[must_use]
    pub fn next_step(
        &self,
        id: u64,
        own: &ReportedData,
        others: &BTreeMap<u64, Option<RecoveryReport>>,
    ) -> RecoveryStep {
        use RecoveryPhase::{Creating, Frozen, Resuming, Running};
        use RecoveryStep::{Enter, Wait};

        let mut all: BTreeMap<u64, &ReportedData> =
            others.iter().filter_map(|(id, it)| Some((*id, it.as_ref()?.data.as_ref()?))).collect();
        let find = |wanted: &dyn Fn(&ReportedData) -> bool| {
            all.iter().find(|(_, data)| wanted(data)).map(|(id, _)| *id)
        };
        if self.applies_to(own) && find(&|it| it.ancestors.contains(&self.cluster)).is_some() {
            return RecoveryStep::Join;
        }
        if let Some(creator) = find(&|it| it.phase == Creating) {
            let waits = own.phase == Frozen || (own.phase == Running && !self.applies_to(own));
            let why = format!("node {creator} is creating the new cluster");
            return if waits { Wait(why) } else { Enter(Frozen) };
        }
        if let Some((silent, _)) = others.iter().find(|(_, report)| report.is_none()) {
            return Wait(format!("node {silent} is unreachable"));
        }
        if let Some(other) = find(&|it| it.cluster != self.cluster) {
            return Wait(format!("node {other} has the data of another cluster"));
        }
        let active = find(&|it| it.phase != Frozen);
        all.insert(id, own);
        let newest = all.iter().max_by_key(|(id, data)| (data.last, Reverse(**id)));
        let newest = newest.map_or(id, |(id, _)| *id);
        match (self.objection(&all, all[&newest], others), own.phase, active) {
            (Some(why), Running, _) => Wait(why),
            (Some(_), Frozen | Creating, _) => Enter(Resuming),
            (Some(_), Resuming, _) => Enter(Running),
            (None, Frozen, Some(active)) => Wait(format!("node {active} has not stopped yet")),
            (None, Frozen, None) if newest == id => Enter(Creating),
            (None, Frozen, None) => {
                Wait(format!("node {newest} has the newest data; see its /readyz"))
            }
            (None, Creating, None) if newest == id => RecoveryStep::Create,
            (None, Running | Resuming | Creating, _) => Enter(Frozen),
        }
    }

    /// Why the old cluster should keep running.
    fn objection(
        &self,
        survivors: &BTreeMap<u64, &ReportedData>,
        newest: &ReportedData,
        others: &BTreeMap<u64, Option<RecoveryReport>>,
    ) -> Option<String> {
        if let Some(report) = others.values().flatten().find(|it| it.value != self.value) {
            return Some(format!("node {} does not have the same cluster.recover", report.id));
        }
        if let Some((id, _)) = survivors.iter().find(|(_, data)| !self.applies_to(data)) {
            return Some(format!("node {id} has a commit from a later term; see its /readyz"));
        }
        let is_unlisted = |id| !survivors.contains_key(&id) && !others.contains_key(&id);
        if newest.has_quorum(|id, _| is_unlisted(id)) {
            return Some("a quorum of the voters is missing from cluster.peers".into());
        }
        let survives = |id, known: Option<u64>| {
            let found = survivors.get(&id).and_then(|data| data.incarnation);
            found.is_some_and(|found| known.is_none_or(|known| known == found))
        };
        let has_quorum = newest.has_quorum(|id, known| is_unlisted(id) || survives(id, known));
        (has_quorum && self.last_term.is_some())
            .then(|| "a quorum of the voters has its data, or is missing from cluster.peers".into())
    }
}
