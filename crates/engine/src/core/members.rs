//! Membership changes, and the incarnations of members.
//!
//! A data directory has an *incarnation*, a random number drawn when the directory was made. Every
//! packet carries the incarnation of its sender. When the leader first receives packets from a
//! member, it records the member's incarnation in the configuration. From then on, responses from
//! any other incarnation are ignored, because a wiped node has forgotten its votes and its
//! acknowledgements. Its requests are still answered, and whether it may lead is decided by the
//! logs of the others.

use std::collections::{BTreeMap, BTreeSet};

use super::Core;
use super::protocol::AppendContent;
use crate::bootstrap::{Applicant, LeaderKnowledge};
use crate::membership::{MemberChange, MembershipError};
use crate::messages::Actions;
use raft::message::{Input, Message};
use raft::types::{Index, LogId, Membership, NodeId};
use state::View;
use store::{StoreError, unless_full};
use wire::{Maintenance, Packet};

/// Ticks between two attempts to record the known incarnations while others are still unknown.
const RECORD_TICKS: u64 = 200;
/// Ticks after which a node that gets no entries may be notified again.
const NOTIFY_TICKS: u64 = 40;
/// How long the alarm lasts after a packet from an unknown incarnation.
const ALARM_TICKS: u64 = 5 * NOTIFY_TICKS;

/// Which incarnations of the members sent packets.
#[derive(Debug, Default)]
pub(super) struct Incarnations {
    /// The incarnation in the last packet of each member.
    latest: BTreeMap<NodeId, u64>,
    /// The tick of the last packet from the recorded incarnation of each member.
    known_at: BTreeMap<NodeId, u64>,
    /// Members whose packets came from another incarnation than the recorded one: the incarnation
    /// that was recorded then, and the tick of the last such packet.
    foreign: BTreeMap<NodeId, (u64, u64)>,
    /// Nodes that were recently told why they receive no entries.
    pub(super) notified: BTreeSet<NodeId>,
    /// A member reported that this node does not belong to the cluster, and no leader has sent
    /// anything since.
    is_disowned: bool,
    /// The tick since which the leader's own change waits for evidence: see [`Core::record_members`].
    recording_since: Option<u64>,
}

impl<W> Core<W> {
    /// All members except this node.
    pub(super) fn others(&self) -> Vec<NodeId> {
        let mut members = self.raft.membership().members();
        members.retain(|id| *id != self.us.node);
        members
    }

    /// The configuration that a change asks for, with the incarnations and addresses known by now.
    pub(super) fn target_of(
        &mut self,
        change: &MemberChange,
    ) -> Result<Membership, MembershipError> {
        if let MemberChange::Add { id, incarnation: None, .. } = change {
            self.incarnations.latest.remove(id); // the next incarnation that answers is the new one
        }
        let mut current = self.located();
        for (id, latest) in &self.incarnations.latest {
            if current.members().contains(id) {
                current.incarnations.entry(*id).or_insert(*latest);
            }
        }
        // A node that bootstrapped alone has not stored its incarnation yet. Store it now, so that
        // no other node can take its id.
        if current.members().contains(&self.us.node) {
            current.incarnations.entry(self.us.node).or_insert(self.us.incarnation);
        }
        if let MemberChange::Admit(applicant) = change {
            self.judge(applicant, &current)?;
        }
        if matches!(change, MemberChange::SetWitness(Some(_)))
            && self.raft.is_leader()
            && self.db.state().rules < state::rules::WITNESS
        {
            return Err(MembershipError::Refused(format!(
                "a witness needs feature version {}: complete the upgrade first, for which `mmapctl \
                 cluster upgrade` shows what is missing",
                state::rules::WITNESS
            )));
        }
        change.target(&current, |id| self.raft.is_heard(id))
    }

    /// Succeeds if the membership should change for this applicant.
    fn judge(&self, applicant: &Applicant, current: &Membership) -> Result<(), MembershipError> {
        if !self.raft.is_leader() {
            return Err(MembershipError::NotLeader(self.raft.leader()));
        }
        let state = self.db.state();
        // The database must show every removal.
        let is_settled = !self.is_rebuilding()
            && !self.is_below_floor()
            && state.applied.term == self.raft.term()
            && self.raft.membership() == self.raft.membership_at(self.applied)
            && !current.is_joint();
        if !is_settled {
            return Err(MembershipError::Busy("another change is in progress"));
        }
        let id = NodeId(applicant.id);
        let view = View::new(self.published().snapshot());
        let unreadable = |error: StoreError| MembershipError::Refused(error.to_string());
        let is_removed = view.is_removed(id).map_err(unreadable)?;
        let leader = LeaderKnowledge {
            cluster: self.us.cluster,
            ancestors: &view.ancestors().map_err(unreadable)?,
            membership: current,
            commit: self.raft.commit().0,
            chain: applicant.data.as_ref().and_then(|data| self.log.chain_at(Index(data.commit))),
            responds: self.raft.is_heard(id),
            is_removed,
        };
        if applicant.judge(&leader)? { Ok(()) } else { Err(MembershipError::Unchanged) }
    }

    /// Proposes a configuration that has been wanted since this tick. The leader's own have no author.
    pub(super) fn reconfigure(
        &mut self,
        target: Membership,
        author: &str,
        since_tick: u64,
        actions: &mut Actions<W>,
    ) -> Result<Result<LogId, MembershipError>, StoreError> {
        if self.is_displaced() && self.raft.is_leader() {
            return Ok(Err(MembershipError::Busy("the leader's data files are displaced")));
        }
        // A joint configuration is at most as large as both configurations together.
        let encoded = |membership| wire::encode_membership(membership).len();
        if encoded(&target) + encoded(self.raft.membership()) > wire::MEMBERSHIP_MAX {
            return Ok(Err(MembershipError::TooMany));
        }
        self.effects().reconfigured = None;
        let waited = u32::try_from(self.ticks - since_tick).unwrap_or(u32::MAX);
        self.step_raft_with(
            Input::Reconfigure { target, waited },
            AppendContent::Author(author),
            actions,
        )?;
        let outcome = self.effects().reconfigured.take().expect("answered in the same step");
        Ok(outcome.map_err(MembershipError::from))
    }

    /// Saves the applied membership with the hard state. If the database is lost, the log may no
    /// longer contain the configuration entry.
    pub(super) fn note_members(&mut self) -> Result<(), StoreError> {
        let state = self.db.state();
        unless_full(self.log.note_members(state.applied, &state.membership)).map(drop)
    }

    /// Records the sender's incarnation and returns whether to process the packet.
    pub(super) fn accepts_sender(&mut self, packet: &Packet, actions: &mut Actions<W>) -> bool {
        let from = packet.from;
        let incarnation = packet.incarnation;
        let membership = self.raft.membership();
        let is_member = membership.members().contains(&from);
        // A node that joins knows no voter yet, so it cannot judge who is a member.
        let is_known = is_member && membership.knows(from, incarnation);
        if is_known {
            self.incarnations.known_at.insert(from, self.ticks);
        }
        // If the recorded incarnation is running as well, the notice would reach that one.
        let is_other_there = self.was_known_within(from, NOTIFY_TICKS);
        let is_stranger = !is_known
            && !is_other_there
            && !membership.voters.is_empty()
            && !self.replays_older_members();
        if is_stranger && self.incarnations.notified.insert(from) {
            actions.packets.push(self.maintenance_packet(
                from,
                Maintenance::NotAMember,
                Vec::new(),
            ));
        }
        let membership = self.raft.membership();
        if !is_member {
            return true; // the protocol handles packets of nodes that are not members
        }
        self.incarnations.latest.insert(from, incarnation);
        if is_known {
            return true;
        }
        if let Some(known) = membership.incarnations.get(&from) {
            self.incarnations.foreign.insert(from, (*known, self.ticks));
        }
        let wire::Content::Protocol(envelope) = &packet.content else { return true };
        self.locate_replacement(incarnation, envelope);
        match envelope.message {
            Message::PreVoteReply { .. }
            | Message::VoteReply { .. }
            | Message::Accepted { .. }
            | Message::Rejected { .. }
            | Message::HeartbeatReply { .. } => false,
            // The sender of a request may know a newer configuration than this node.
            Message::PreVote { .. }
            | Message::Acknowledged { .. }
            | Message::Vote { .. }
            | Message::Append { .. }
            | Message::Heartbeat { .. }
            | Message::ReadIndex { .. }
            | Message::ReadIndexReply { .. }
            | Message::TimeoutNow => true,
        }
    }

    /// May a leader send to this node? What it knows about a member is not true for another
    /// incarnation of it. So it sends nothing if packets came from an unknown incarnation, unless
    /// the recorded one is running as well.
    pub(super) fn may_send_to(&self, to: NodeId) -> bool {
        !self.is_foreign(to, NOTIFY_TICKS) || self.was_known_within(to, NOTIFY_TICKS)
    }

    /// Did a packet come from the recorded incarnation within the last `within` ticks?
    fn was_known_within(&self, id: NodeId, within: u64) -> bool {
        self.incarnations.known_at.get(&id).is_some_and(|tick| self.ticks - tick < within)
    }

    /// Did a packet come from another incarnation than the recorded one within the last `within`
    /// ticks? It may have been a late packet, so the node gets messages again after a while.
    fn is_foreign(&self, id: NodeId, within: u64) -> bool {
        let known = self.raft.membership().incarnations.get(&id);
        self.incarnations
            .foreign
            .get(&id)
            .is_some_and(|(then, tick)| Some(then) == known && self.ticks - tick < within)
    }

    /// Sends this node's address to the other members if it has moved and no leader reaches it.
    /// Peers cannot connect to its old address. The address goes out with each new stream, so an
    /// empty message is enough. A learner starts no elections, so it learns from the response to
    /// the same message that it was removed.
    pub(super) fn announce_address(&mut self, actions: &mut Actions<W>) {
        let us = self.us.node;
        let stored = self.raft.membership().addresses.get(&us).map(String::as_str);
        if self.raft.leader().is_some() || !self.ticks.is_multiple_of(NOTIFY_TICKS) {
            return;
        }
        let has_moved = self.address(us) != stored;
        if has_moved || !self.raft.membership().is_voter(us) {
            for to in self.others() {
                actions.packets.push(self.maintenance_packet(to, Maintenance::Here, Vec::new()));
            }
        }
    }

    /// Records a report that this node does not belong to the cluster. It only raises an alarm,
    /// because the reporting member may be behind.
    pub(super) fn disowned(&mut self) {
        self.incarnations.is_disowned = true;
    }

    /// On the leader, proposes any known incarnations and addresses that the configuration lacks.
    /// Runs at every tick.
    pub(super) fn record_members(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.ticks.is_multiple_of(NOTIFY_TICKS) {
            self.incarnations.notified.clear();
        }
        let waiting_since = self.incarnations.recording_since.take();
        self.forget_list_when_stored();
        self.incarnations.is_disowned &= self.raft.leader().is_none();
        let membership = self.raft.membership();
        let members = membership.members();
        // A single node has no peers that need its address.
        if !self.raft.is_leader() || members.len() < 2 {
            return Ok(());
        }
        let is_stored = |id: &NodeId| {
            membership.incarnations.contains_key(id)
                && self.address(*id) == membership.addresses.get(id).map(String::as_str)
        };
        if members.iter().all(is_stored) {
            return Ok(());
        }
        let mut target = self.located();
        let has_moved = target.addresses != membership.addresses;
        self.incarnations.latest.insert(self.us.node, self.us.incarnation);
        for id in &members {
            if let Some(latest) = self.incarnations.latest.get(id) {
                target.incarnations.entry(*id).or_insert(*latest);
            }
        }
        let all_known = members.iter().all(|id| target.incarnations.contains_key(id));
        let is_due = has_moved
            || all_known
            || waiting_since.is_some()
            || self.ticks.is_multiple_of(RECORD_TICKS);
        if (has_moved || target.incarnations != membership.incarnations) && is_due {
            // If the protocol rejects it now, the next tick tries again.
            let since = waiting_since.unwrap_or(self.ticks);
            if let Err(MembershipError::NoEvidence(_)) =
                self.reconfigure(target, "", since, actions)?
            {
                self.incarnations.recording_since = Some(since);
            }
        }
        Ok(())
    }

    /// Whether a node with a member's id but another incarnation has sent packets recently.
    pub(super) fn has_foreign_member(&self) -> bool {
        self.incarnations.foreign.keys().any(|id| self.is_foreign(*id, ALARM_TICKS))
    }

    /// Is this node, with this incarnation, a member of the cluster?
    #[must_use]
    pub fn is_member(&self) -> bool {
        let membership = self.raft.membership();
        !self.incarnations.is_disowned
            && membership.members().contains(&self.us.node)
            && membership.knows(self.us.node, self.us.incarnation)
    }

    /// Whether this is a new member that is still receiving the log from before its admission. The
    /// configurations there do not list it, and name incarnations that were replaced since.
    pub(super) fn replays_older_members(&self) -> bool {
        self.raft.leader().is_some_and(|leader| leader != self.us.node)
            && !self.keeps_up()
            && !self.incarnations.is_disowned
            && !self.is_member()
    }

    /// Whether the database is at least as new as this node's admission to the cluster, and as
    /// everything that the node knows to be committed. A node that restarts while it joins or
    /// replays its log has an older state.
    pub fn has_state_of_member(&self) -> bool {
        let is_admitted = |applied: Membership| {
            applied.incarnations.get(&self.us.node) == Some(&self.us.incarnation)
        };
        // A single node records no incarnation.
        let is_alone = self.applied.0 > 0 && self.raft.membership().members() == [self.us.node];
        self.is_caught_up()
            && (is_alone
                || wire::decode_membership(&self.db.state().membership).is_ok_and(is_admitted))
    }
}
