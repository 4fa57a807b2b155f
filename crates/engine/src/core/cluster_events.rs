//! Attaches cluster events to the leader's entries for membership changes and upgrades.

use std::collections::BTreeSet;

use super::Core;
use raft::types::{Index, Membership, NodeId, Rules};
use state::{ClusterEvent, EventKind};

/// The last request to finalize an upgrade. The leader names its author in the entry that follows.
#[derive(Debug, Default)]
pub(super) struct UpgradeRequest {
    author: String,
    /// The tick at which it lapses.
    until: u64,
}

impl UpgradeRequest {
    pub(super) fn new(author: String, until: u64) -> Self {
        Self { author, until }
    }
}

impl<W> Core<W> {
    /// The payload of the configuration that the protocol has appended at `index`.
    pub(super) fn config_payload(&self, index: Index, author: &str) -> Vec<u8> {
        let new = self.raft.membership_at(index);
        let detail = describe(self.raft.membership_at(index.prev()), new);
        if detail.is_empty() {
            return wire::encode_membership(new);
        }
        let event = ClusterEvent::new(EventKind::MembersChanged, self.now.wall_ms, author, &detail);
        wire::encode_membership_with_event(new, &event.encode())
    }

    /// The payload of the entry that activates `next`.
    pub(super) fn rules_payload(&self, next: Rules) -> Vec<u8> {
        let mut payload = next.encode().to_vec();
        let active = self.rules_after(self.raft.last().index);
        let is_requested = self.ticks < self.upgrade_request.until;
        // A first leader begins with the floor if it has not heard all members yet.
        let is_first_leader = self.raft.terms().at(Index(1)) == Some(self.raft.term());
        let is_new_cluster = (active == Rules::FIRST && self.db.state().revision == 0)
            || (is_first_leader && !is_requested);
        if !is_new_cluster {
            let author = if is_requested { &self.upgrade_request.author } else { "" };
            let detail = format!("activated feature version {next} (was {active})");
            let event = ClusterEvent::new(EventKind::Upgraded, self.now.wall_ms, author, &detail);
            payload.extend(event.encode());
        }
        payload
    }
}

/// Empty for an entry that only completes a joint change, first records incarnations, or replaces a lost
/// witness.
fn describe(old: &Membership, new: &Membership) -> String {
    let ids: BTreeSet<NodeId> = old.members().into_iter().chain(new.members()).collect();
    let mut changes = Vec::new();
    for id in ids {
        let node = format!("node {}", id.0);
        let url = new.addresses.get(&id).map_or("", String::as_str);
        let is_replaced =
            old.incarnations.get(&id).is_some_and(|it| new.incarnations.get(&id) != Some(it));
        match (role(old, id), role(new, id)) {
            (None, None) => {}
            (Some(_), None) => changes.push(format!("removed {node}")),
            (None, Some(role)) => changes.push(format!("added {node} at {url} as {role}")),
            (Some(_), Some(role)) if is_replaced => {
                changes.push(format!("replaced {node} with a new {role} at {url}"));
            }
            (Some(before), Some(role)) => {
                if before != role {
                    changes.push(format!("made {node} a {role}"));
                }
                if old.addresses.get(&id).is_some_and(|it| !it.is_empty() && it != url) {
                    changes.push(format!("moved {node} to {url}"));
                }
            }
        }
    }
    match (old.witness, new.witness) {
        (None, Some(_)) => changes.push("enabled the witness".to_owned()),
        (Some(_), None) => changes.push("disabled the witness".to_owned()),
        (None, None) | (Some(_), Some(_)) => {}
    }
    changes.join(", ")
}

/// A node's role after any joint change is complete.
fn role(membership: &Membership, id: NodeId) -> Option<&'static str> {
    if membership.voters.contains(&id) {
        return Some("voter");
    }
    let is_learner = membership.learners.contains(&id) || membership.learners_next.contains(&id);
    is_learner.then_some("learner")
}
