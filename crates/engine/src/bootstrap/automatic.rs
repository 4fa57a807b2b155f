//! What an empty node with automatic membership does next.
//!
//! | the other listed nodes | step |
//! |---|---|
//! | one has bootstrapped a cluster with this directory | start |
//! | one belongs to a cluster | ask it for admission (`auto_join.rs`) |
//! | all respond, none belongs to a cluster, and no unlisted node claims this one | prepare the data, then bootstrap (`agree.rs`) |
//! | anything else | wait |
//!
//! Responses may be old. But a bootstrap needs every pair of members to have seen each other without
//! a cluster, so there was a moment at which no listed node had one.
//!
//! A node reports the others' incarnations only once it has prepared its data for exactly those. So
//! nobody completes a bootstrap with a node that has not looked for an archive. A restore draws a new
//! incarnation, which makes the others look again, and so all end up with the same point.

use std::collections::{BTreeMap, BTreeSet};

use super::agree::{BootstrapReply, Decision};
use super::initial_member::InitialMember;

/// What an empty node knows besides the responses of the listed nodes.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// The nodes that have addressed this one as a member of their cluster.
    pub claimants: BTreeSet<u64>,
    /// Such nodes have had enough time to connect.
    pub has_listened: bool,
    /// A survivor has polled this node since the last step. It may create a successor because
    /// of that response, so the older responses of this round must not start a cluster.
    pub survivor_polled: bool,
    /// The content of the last [`Step::Prepare`] that succeeded.
    pub prepared_for: Option<BTreeMap<u64, u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Bootstrap is complete and includes this node.
    Start,
    /// Ask these nodes for admission to their cluster.
    Join(Vec<u64>),
    /// All nodes are empty. Look for an archive, and restore it. Contains the others' incarnations.
    Prepare(BTreeMap<u64, u64>),
    /// Poll again. Contains the reasons.
    Wait(Vec<String>),
}

impl InitialMember {
    /// Whether another node would begin the cluster with other data than this one.
    #[must_use]
    pub fn restored_differs(&self, all: &BTreeMap<u64, BootstrapReply>) -> bool {
        let backup = |it: &Self| it.restored.as_ref().map(|source| source.backup.clone());
        all.values().any(|reply| {
            matches!(reply, BootstrapReply::InitialMember(other) if backup(other) != backup(self))
        })
    }

    /// Merges the responses of the other listed nodes and decides the next step.
    pub fn next_step(&mut self, all: &BTreeMap<u64, BootstrapReply>, seen: &Observations) -> Step {
        if self.adopt(all) {
            return Step::Start;
        }
        let members: Vec<u64> =
            all.iter().filter(|(_, reply)| reply.has_cluster()).map(|(id, _)| *id).collect();
        if !members.is_empty() {
            return Step::Join(members);
        }
        // A listed claimant may have lost its data since, which its response shows.
        if let Some(id) = seen.claimants.iter().find(|id| !self.members.contains_key(id)) {
            return Step::Wait(vec![format!(
                "node {id} expects this node as a member of its cluster: mount this node's volume, \
                 or add node {id} to cluster.peers. If node {id} is obsolete, stop it and restart \
                 this node"
            )]);
        }
        self.note_exclusions(all);
        let mut empty = BTreeMap::new();
        let mut missing = Vec::new();
        for (id, _) in self.others() {
            match all.get(&id) {
                Some(BootstrapReply::InitialMember(other)) if other.id == id => {
                    empty.insert(id, other.incarnation);
                }
                reply => missing.extend(self.misses(id, reply)),
            }
        }
        if !missing.is_empty() {
            return Step::Wait(missing);
        }
        if seen.survivor_polled {
            return Step::Wait(vec!["a node with data is carrying out cluster.recover".into()]);
        }
        // The cluster may have outgrown the list.
        if !seen.has_listened {
            return Step::Wait(vec!["unlisted nodes may expect it as a member".into()]);
        }
        if seen.prepared_for.as_ref() != Some(&empty) {
            return Step::Prepare(empty);
        }
        match self.decide(all) {
            Decision::Bootstrapped => Step::Start,
            Decision::Wait(reasons) => Step::Wait(reasons),
            Decision::Join | Decision::Elsewhere(_) => Step::Join(members),
        }
    }
}
