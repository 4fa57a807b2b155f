//! Where a node reaches the other members.
//!
//! Each member announces its own address, and no other, at the start of each stream. If the cluster
//! has stored another address, nodes use the announced one, and the leader stores it. An address
//! that an operator stores later applies until the member announces a new one. The leader's
//! announced address always wins, because a lagging follower replays configurations that contain
//! the leader's old addresses.
//!
//! A lagging node may not list the member yet, or may take a replayed address for an operator's. The
//! next announcement corrects that, because streams are short-lived.
//!
//! Another incarnation of a member is believed only once it leads, or campaigns with a newer log. It
//! has then replaced the member while this node was away, and may need this node's vote.
//!
//! A node whose configured member list gives every listed member a new address may run on a copy of
//! a disk, whose stored addresses lead to the original cluster. So the list takes their place until
//! the move is committed. The leader stores the whole list at once, and members that are not on it
//! lose their address. A list that keeps any stored address leads to that cluster anyway.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::Core;
use raft::message::{Envelope, Message};
use raft::types::{Membership, NodeId};

#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The last address that each member announced.
    announced: BTreeMap<NodeId, Announced>,
    /// This node's own address, which it announces before it may be a member.
    own: Option<String>,
    /// The last announcement with each member's ID that came from another incarnation.
    unproven: BTreeMap<NodeId, Announced>,
    /// The configured member list, until a committed configuration has this node's entry.
    listed: BTreeMap<NodeId, String>,
}

/// An address that a member announced.
#[derive(Debug)]
struct Announced {
    url: String,
    incarnation: u64,
    /// The address that was stored at that time.
    instead_of: Option<String>,
}

impl Addresses {
    /// Whether the list gives a member another address than `stored`. A change between http and
    /// https is no move.
    fn moves(&self, id: NodeId, stored: &Membership) -> bool {
        let (Some(listed), Some(stored)) = (self.listed.get(&id), stored.addresses.get(&id)) else {
            return false;
        };
        listed.rsplit("://").next() != stored.rsplit("://").next()
    }
}

impl<W> Core<W> {
    /// Sets the configured member list, before the first event.
    pub fn list_members(&mut self, listed: BTreeMap<NodeId, String>) {
        self.addresses.listed = listed;
        if !self.uses_list() {
            return;
        }
        telemetry::log!(
            INFO,
            "the member list has only new addresses, so this node contacts no others"
        );
        let members = self.raft.membership().members().into_iter();
        for member in members.filter(|id| !self.addresses.listed.contains_key(id)) {
            telemetry::log!(
                WARN,
                %member,
                "the member list lacks a member, which this node will not contact: list it, or \
                 remove the list if only this node has moved"
            );
        }
    }

    /// Whether the configured member list takes the place of the stored addresses.
    #[must_use]
    pub fn uses_list(&self) -> bool {
        let stored = self.raft.membership();
        let listed = &self.addresses.listed;
        // A node that was removed before the move has no stored address, but must keep its list.
        let mut known = listed.keys().filter(|id| stored.addresses.contains_key(id)).peekable();
        listed.contains_key(&self.us.node)
            && known.peek().is_some()
            && known.all(|id| self.addresses.moves(*id, stored))
    }

    /// Drops the list once the cluster has stored this node's entry. Runs at every tick.
    pub(super) fn forget_list_when_stored(&mut self) {
        if self.addresses.listed.is_empty() || self.uses_list() {
            return;
        }
        let committed = self.raft.membership_at(self.raft.commit());
        if committed.addresses.get(&self.us.node) == self.addresses.listed.get(&self.us.node) {
            self.addresses.listed.clear();
        }
    }

    /// Records the address that a member, perhaps this node, announces.
    pub fn locate(&mut self, id: NodeId, incarnation: u64, url: String) {
        if (id, incarnation) == (self.us.node, self.us.incarnation) {
            self.addresses.own = Some(url.clone());
        }
        let membership = self.raft.membership();
        if !membership.members().contains(&id) {
            return;
        }
        let Addresses { announced, unproven, .. } = &mut self.addresses;
        let all = if membership.knows(id, incarnation) { announced } else { unproven };
        let instead_of = membership.addresses.get(&id).cloned();
        all.insert(id, Announced { url, incarnation, instead_of });
    }

    /// Repeats this node's announcement when it begins to lead. It may have replayed an older address of
    /// its own since it started, and no stream tells a leader where it is.
    pub(super) fn locate_self(&mut self) {
        if let Some(url) = self.addresses.own.clone() {
            self.locate(self.us.node, self.us.incarnation, url);
        }
    }

    /// Uses the address that another incarnation of a member has announced, if its message shows that
    /// it is ahead of this node.
    pub(super) fn locate_replacement(&mut self, incarnation: u64, envelope: &Envelope) {
        let is_ahead = match envelope.message {
            Message::PreVote { last } | Message::Vote { last, .. } => last > self.raft.last(),
            Message::Append { .. } | Message::Heartbeat { .. } => envelope.term >= self.raft.term(),
            Message::PreVoteReply { .. }
            | Message::VoteReply { .. }
            | Message::Accepted { .. }
            | Message::Rejected { .. }
            | Message::Acknowledged { .. }
            | Message::HeartbeatReply { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::TimeoutNow => false,
        };
        if let Entry::Occupied(unproven) = self.addresses.unproven.entry(envelope.from)
            && is_ahead
            && unproven.get().incarnation == incarnation
        {
            self.addresses.announced.insert(envelope.from, unproven.remove());
        }
    }

    /// The membership with the addresses that members announce. If two members would then have the
    /// same address, the stored ones are used: members that exchange their addresses do not restart
    /// at the same moment.
    pub(super) fn located(&self) -> Membership {
        let stored = self.raft.membership();
        let mut membership = stored.clone();
        if self.uses_list() {
            membership.addresses.clear();
        }
        for id in membership.members() {
            if let Some(url) = self.address(id) {
                membership.addresses.insert(id, url.to_owned());
            }
        }
        let urls: BTreeSet<&String> = membership.addresses.values().collect();
        if urls.len() == membership.addresses.len() { membership } else { stored.clone() }
    }

    fn announced_address(&self, id: NodeId) -> Option<&str> {
        let announced = self.addresses.announced.get(&id)?;
        let membership = self.raft.membership();
        let leads = id != self.us.node && self.raft.leader() == Some(id);
        let is_current = leads || announced.instead_of.as_ref() == membership.addresses.get(&id);
        // A leader has missed no replacement, and must store only the addresses of members.
        let is_foreign = self.raft.is_leader() && !membership.knows(id, announced.incarnation);
        (is_current && !is_foreign).then_some(&announced.url)
    }

    /// The stored address of a member, or the listed one while the list is in use.
    pub(super) fn recorded_address(&self, id: NodeId) -> Option<&str> {
        let stored = &self.raft.membership().addresses;
        let addresses = if self.uses_list() { &self.addresses.listed } else { stored };
        addresses.get(&id).map(String::as_str)
    }

    /// The address of a member: the one it announces, or else the recorded one.
    #[must_use]
    pub fn address(&self, id: NodeId) -> Option<&str> {
        self.announced_address(id).or_else(|| self.recorded_address(id))
    }

    /// The nodes that packets may go to, and their addresses. Former members that are still in the
    /// configuration belong to them: they have to learn that they were removed, and one of them may
    /// lead until then.
    pub fn addresses(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let known = self.raft.membership().addresses.keys();
        known.filter_map(|id| Some((*id, self.address(*id)?)))
    }
}
