//! Tracks which rules each member supports, and activates new rules.
//!
//! Entries change the state by versioned rules, and all nodes have to apply an entry by the same
//! ones. So the leader begins new rules with an entry, once every member has said that it knows
//! them. Every packet says which rules its sender knows. Only the last packet counts, because a
//! member may have been downgraded. The leader does not wait for a member that has never run: that
//! member has no data to roll back to, and would keep a new cluster at the first rules.
//!
//! After that entry, a node whose binary is too old gets no more entries: its state would differ.
//! The leader withholds entries that are too new for a follower. If the leader does not know yet
//! that a member was downgraded, the member rejects the packet, which names the rules that it
//! needs. Before a node writes the entry to its log, its database records that older binaries must
//! not open it.
//!
//! The rules of the previous release are the *floor*. A node replays entries under older rules, but
//! serves nothing under them, so that no handler has to know them. A leader below the floor begins it
//! with its first entry. It cannot wait for absent members, because a cluster that has lost one could
//! then neither serve nor remove it. Instead, a node drops the packets of binaries that do not know
//! the floor, so the majority that has elected it does.
//!
//! A node that *holds* an upgrade announces the floor, so no newer rules begin.
//! To finalize the upgrade, an operator has all members announce what they really know, for a short
//! time. So a failed attempt leaves the hold in place, and a successful one needs no other record
//! than the entry that begins the rules.

use std::collections::BTreeMap;

use super::Core;
use super::cluster_events::UpgradeRequest;
use crate::messages::{Actions, Answer};
use crate::open::refuse_newer;
use raft::message::Replicate;
use raft::types::{EntryKind, Index, NodeId, Rules};
use state::PREVIOUS_RULES;
use store::StoreError;
use wire::{Maintenance, Packet};

/// The newest rules that each member knows, from its last packet.
pub(super) type MemberRules = BTreeMap<NodeId, Rules>;

/// For how many ticks a held node announces the newest rules after a request to finalize.
const FINALIZE_TICKS: u64 = 40;

/// What to do about members or data below the floor.
pub const WAYS_TO_UPGRADE: &str = "first complete the upgrade to 0.8.0, for which `mmapctl cluster \
    upgrade` shows what is missing; or take a backup, stop all members, and start them with this \
    release, without cluster.hold_upgrade";

/// An upgrade that this node holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    /// Until this tick, the node announces the newest rules it supports instead.
    lifted_until: u64,
}

impl<W> Core<W> {
    /// The oldest rules under which this node serves. The older binaries of the simulator have none.
    pub(super) fn floor(&self) -> Rules {
        if self.program_rules > PREVIOUS_RULES { PREVIOUS_RULES } else { Rules::FIRST }
    }

    pub(super) fn is_below_floor(&self) -> bool {
        self.db.state().rules < self.floor()
    }

    /// The answer to a read whose index is applied. A leader of the previous release can confirm
    /// reads under any rules.
    pub(super) fn confirmed_read(&self) -> Answer {
        if self.is_below_floor() { Answer::NotReadable(None) } else { Answer::Readable }
    }

    /// Holds the upgrade until an operator finalizes it, unless rules after the floor have begun.
    pub fn hold_upgrade(&mut self) {
        self.hold = Some(Hold { lifted_until: 0 });
        self.announce_rules();
    }

    #[must_use]
    pub fn holds_upgrade(&self) -> bool {
        self.hold.is_some()
    }

    /// Lifts the hold for a short time.
    pub(super) fn lift_hold(&mut self) {
        if let Some(hold) = &mut self.hold {
            hold.lifted_until = self.ticks + FINALIZE_TICKS;
        }
        self.announce_rules();
    }

    /// Lifts the holds of all members. The caller has checked that all know the message.
    pub(super) fn finalize_upgrade(&mut self, author: String, actions: &mut Actions<W>) {
        self.upgrade_request = UpgradeRequest::new(author, self.ticks + FINALIZE_TICKS);
        self.lift_hold();
        for to in self.others() {
            actions.packets.push(self.maintenance_packet(to, Maintenance::Finalize, Vec::new()));
        }
    }

    /// Handles the notice that the cluster has begun rules that this node has not announced.
    pub(super) fn adopt_rules(&mut self, rules: Rules) -> Result<(), StoreError> {
        refuse_newer(rules, self.program_rules, "the cluster")?;
        self.end_hold_after(rules);
        self.announce_rules();
        Ok(())
    }

    fn end_hold_after(&mut self, begun: Rules) {
        if begun > PREVIOUS_RULES {
            self.hold = None;
        }
    }

    /// Decides which rules the packets of this node announce.
    pub(super) fn announce_rules(&mut self) {
        // A database that is being rebuilt from the log has not promised the log's rules yet.
        let logged = self.log.rules().values().next_back().copied().unwrap_or_default();
        let begun = self.db.promised().max(self.db.state().rules).max(logged);
        self.end_hold_after(begun);
        let is_held = self.hold.is_some_and(|hold| self.ticks >= hold.lifted_until);
        self.us.rules = if is_held { PREVIOUS_RULES } else { self.program_rules };
    }

    /// The newest rules that a member's binary knows; `None` if no packet came from it yet.
    #[must_use]
    pub fn known_rules(&self, id: NodeId) -> Option<Rules> {
        if id == self.us.node { Some(self.us.rules) } else { self.member_rules.get(&id).copied() }
    }

    /// Records which rules the sender of a packet knows. A member that is too old to follow is
    /// notified why it gets no entries. That makes it exit, or lift its hold.
    pub(super) fn note_rules(&mut self, packet: &Packet, actions: &mut Actions<W>) {
        let from = packet.from;
        let rules = packet.rules;
        // Every packet carries them, but they hardly ever change.
        if self.member_rules.get(&from) != Some(&rules) {
            if !self.raft.membership().members().contains(&from) {
                return;
            }
            self.member_rules.insert(from, rules);
            if rules < self.floor() {
                let remedy =
                    if self.is_below_floor() { WAYS_TO_UPGRADE } else { "upgrade that node" };
                telemetry::log!(
                    WARN,
                    "ignoring node {}, which announces feature version {rules}; this release needs \
                     {PREVIOUS_RULES}: {remedy}",
                    from.0
                );
            }
        }
        // Below the floor, the old members may still be the ones that serve.
        let needed = self.db.state().rules;
        if rules < needed && !self.is_below_floor() && self.incarnations.notified.insert(from) {
            actions.packets.push(self.maintenance_packet(
                from,
                Maintenance::Outdated { rules: needed },
                Vec::new(),
            ));
        }
    }

    /// The rules for the entry after this one.
    pub(super) fn rules_after(&self, index: Index) -> Rules {
        let begun = self.log.rules();
        match (begun.range(..=index).next_back(), begun.first_key_value()) {
            (Some((_, rules)), _) => *rules,
            // The rules were at least one version older. The exact version only matters to members
            // that are too old anyway.
            (None, Some((_, first))) => first.prev(),
            (None, None) => self.db.state().rules,
        }
    }

    /// Trims an order to the entries whose rules the follower supports. Returns `None` if none
    /// remain.
    pub(super) fn permitted(&self, order: Replicate) -> Option<Replicate> {
        let known = self.known_rules(order.to).unwrap_or_default();
        let is_question = order.upto == order.prev.index;
        if is_question || self.rules_after(order.upto) <= known {
            return Some(order);
        }
        let begun = self.log.rules().iter().find(|(_, rules)| **rules > known);
        let upto = begun.map_or(Index(0), |(index, _)| index.prev());
        let knows_first = self.rules_after(order.prev.index) <= known;
        (knows_first && upto > order.prev.index).then_some(Replicate { upto, ..order })
    }

    /// The newest rules that this leader can begin now, if there are any.
    pub(super) fn next_rules(&self) -> Option<Rules> {
        let now = self.rules_after(self.raft.last().index);
        // A leader without its database does not know the active rules, and must not repeat them.
        if !self.raft.is_leader() || now >= self.us.rules || self.is_rebuilding() {
            return None;
        }
        let membership = self.raft.membership();
        let known = membership.members().into_iter().filter_map(|id| {
            let has_run = membership.incarnations.contains_key(&id);
            self.known_rules(id).or(has_run.then_some(Rules::FIRST))
        });
        let known_by_all = known.min().unwrap_or_default().min(self.us.rules);
        Some(known_by_all.max(self.floor())).filter(|next| *next > now)
    }

    /// Begins the next rules when all members know them.
    pub(super) fn begin_rules_when_due(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        self.announce_rules();
        if let Some(rules) = self.next_rules() {
            // If the protocol rejects it now, the next tick tries again.
            self.propose_own(EntryKind::Rules, self.rules_payload(rules).into(), actions)?;
        }
        Ok(())
    }

    /// Records in the database which rules the staged entries need, so that older binaries do not
    /// open it. Runs before each write to the log.
    pub(super) fn promise_rules(&mut self) -> Result<(), StoreError> {
        let Some((_, &newest)) = self.log.rules().last_key_value() else { return Ok(()) };
        refuse_newer(newest, self.program_rules, "the cluster")?;
        self.db.promise(newest)
    }
}
