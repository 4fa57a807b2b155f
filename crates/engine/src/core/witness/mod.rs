//! Two nodes with a witness: connects Raft, the timers of `leadership/takeover.rs` and the records.
//!
//! Every commit and every election has two of three voters, so Raft's proof applies. A disk that was
//! rolled back is outside that proof. So a record names processes, which cannot be rolled back, and a
//! leader pairs again whenever its partner's process changes.
//!
//! | file | answers |
//! |---|---|
//! | `protocol` | what does this node ask of the witness, and what follows from the response? |
//! | `checks` | does the newest record grant the vote, or object to the leader? |
//! | `uploads` | what does a solo leader upload next? |
//! | `access` | can this node reach the witness? |
//! | `facts` | what do these need to know about the node? |

mod access;
mod checks;
mod facts;
mod protocol;
mod uploads;

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Core;
use super::leadership::{Takeover, TakeoverCause};
use crate::membership::MembershipError;
use crate::messages::Actions;
use crate::witness::{Done, Holder, Job, Loss, NamedProcess};
use facts::Facts;
use protocol::{Protocol, Step};
use raft::message::{Input, Message};
use raft::types::{Membership, NodeId};
use raft::{Standing, WitnessInput};
use store::StoreError;
use wire::Packet;

/// The shortest time between two new IDs. A store that can be read but not written loses each of them.
const NEW_ID_INTERVAL_US: u64 = 10_000_000;

/// What a node knows about its cluster's witness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessStatus {
    pub id: u64,
    /// Set on the leader.
    pub standing: Option<Standing>,
    /// This node votes and could lead, and it has last read and written the witness with success.
    pub is_ready: bool,
    /// Set on a paired leader if the newest record names both running processes. The cluster tolerates
    /// a failure if, besides, both nodes are ready.
    pub names_both: bool,
    /// Whom the newest record names. A node that does not lead reads it only every 10 s.
    pub holder: Option<Holder>,
    /// Whether the newest record would let this node lead alone.
    pub grants_vote: bool,
    /// This node's log lacks the newest record's last entry. That is normal while it catches up.
    pub lacks_last: bool,
    pub loss: Option<Loss>,
    /// Why this node's requests have been failing for at least 2 s.
    pub failure: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Witness {
    /// The process that has last sent as each member. It is tracked without a witness too, because the
    /// first packet after a new one would otherwise look like a restart.
    processes: BTreeMap<NodeId, u64>,
    /// Set while the membership has a witness. Boxed, because most clusters have none.
    active: Option<Box<Active>>,
    last_ticket: u64,
    /// The ticking time before which this leader replaces no witness.
    new_id_at_us: u64,
    /// The tick at which the change to a new ID began to wait for evidence that the voters store entries.
    new_id_since: Option<u64>,
}

#[derive(Debug)]
struct Active {
    protocol: Protocol,
    takeover: Takeover,
}

impl<W> Core<W> {
    /// Records the process of a packet's sender. Call it before Raft gets the packet, so that nothing
    /// that an earlier process has acknowledged counts together with it.
    pub(super) fn note_process(
        &mut self,
        packet: &Packet,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let Some(process) = packet.process else { return Ok(()) };
        let membership = self.raft.membership();
        let is_new = self.witness.processes.get(&packet.from) != Some(&process);
        if is_new {
            if !membership.knows(packet.from, packet.incarnation) {
                return Ok(());
            }
            self.witness.processes.retain(|id, _| membership.addresses.contains_key(id));
            self.witness.processes.insert(packet.from, process);
        }
        if self.raft.partner() != Some(packet.from) {
            return Ok(());
        }
        let now_us = self.ticking_us();
        if let Some(active) = &mut self.witness.active {
            let is_leader = matches!(&packet.content, wire::Content::Protocol(envelope)
                if envelope.term >= self.raft.term()
                    && matches!(envelope.message, Message::Heartbeat { .. } | Message::Append { .. }));
            active.takeover.heard(is_leader, now_us);
            if is_new {
                active.takeover.partner_restarted();
                active.protocol.partner_restarted();
            }
        }
        if is_new {
            self.step_raft(Input::Witness(WitnessInput::PartnerRestarted), actions)?;
        }
        Ok(())
    }

    /// Records that a peer's address refuses connections.
    pub(super) fn note_peer_gone(&mut self, peer: NodeId) {
        let now_us = self.ticking_us();
        if let Some(active) = &mut self.witness.active
            && self.raft.partner() == Some(peer)
        {
            active.takeover.partner_gone(now_us);
        }
    }

    /// Takes the steps that are due. Runs at the start of every step.
    pub(super) fn advance_witness(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.witness.active.is_none() && self.raft.membership().witness.is_none() {
            return Ok(());
        }
        while let Some(step) = self.with_protocol(Protocol::advance).flatten() {
            self.take_step(step, actions)?;
        }
        if self.should_pair() {
            self.take_step(Step::Tell(WitnessInput::Pair), actions)?;
            return self.advance_witness(actions);
        }
        self.replace_lost_witness(actions)
    }

    pub(super) fn witness_responded(
        &mut self,
        done: Done,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        // Report any new damage first, so that a vote cannot elect a node that is no longer able to lead.
        self.report_health(actions)?;
        let receive = |protocol: &mut Protocol, facts: &Facts<'_>| {
            protocol.receive(done.ticket, done.outcome, facts)
        };
        match self.with_protocol(receive).flatten() {
            Some(step) => self.take_step(step, actions),
            None => Ok(()),
        }
    }

    /// Brings the protocol up to date with Raft, and calls it. `None` without a witness.
    fn with_protocol<T>(&mut self, call: impl FnOnce(&mut Protocol, &Facts<'_>) -> T) -> Option<T> {
        let previous = self.witness.active.take();
        let (id, now_us) = (self.raft.membership().witness?, self.ticking_us());
        let mut active = previous.unwrap_or_else(|| {
            let protocol = Protocol::new(id, &self.witness_facts(false));
            let takeover = Takeover::new(self.options.election_timeout_us, now_us);
            Box::new(Active { protocol, takeover })
        });
        if active.protocol.id() != id {
            active.protocol = Protocol::new(id, &self.witness_facts(false));
        }
        active.takeover.observe(&self.raft, now_us);
        let facts = self.witness_facts(self.takeover_cause(&active).is_some());
        active.protocol.follow_raft(&facts);
        let result = call(&mut active.protocol, &facts);
        self.witness.active = Some(active);
        Some(result)
    }

    fn witness_facts(&self, wants_vote: bool) -> Facts<'_> {
        Facts {
            raft: &self.raft,
            log: &self.log,
            own: NamedProcess { node: self.us.node, number: self.process().number },
            partner: self.partner_process(),
            wants_vote,
            now_us: self.ticking_us(),
            mono_us: self.now.mono_us,
            batch_bytes: self.options.batch_bytes,
        }
    }

    fn partner_process(&self) -> Option<NamedProcess> {
        let node = self.raft.partner()?;
        Some(NamedProcess { node, number: *self.witness.processes.get(&node)? })
    }

    fn is_fit_to_take_over(&self) -> bool {
        self.raft.may_ask_witness() && !self.is_stopping()
    }

    fn takeover_cause(&self, active: &Active) -> Option<TakeoverCause> {
        if !self.is_fit_to_take_over() || self.raft.grants_lease() || active.protocol.cannot_write()
        {
            return None;
        }
        active.takeover.cause(&self.raft, self.ticking_us())
    }

    fn take_step(&mut self, step: Step, actions: &mut Actions<W>) -> Result<(), StoreError> {
        match step {
            Step::Tell(input) => {
                self.note_witness_input(input);
                self.step_raft(Input::Witness(input), actions)
            }
            Step::Send(request) => {
                self.witness.last_ticket += 1;
                let ticket = self.witness.last_ticket;
                actions.witness = self.with_protocol(|protocol, facts| {
                    protocol.sent(ticket, &request, facts);
                    let (term, commit) = (facts.raft.term(), facts.raft.commit());
                    Job { ticket, id: protocol.id(), request, term, commit }
                });
                Ok(())
            }
        }
    }

    fn note_witness_input(&mut self, input: WitnessInput) {
        let (now_us, partner) = (self.ticking_us(), self.partner_process());
        let has_record = self.witness_names_both();
        let Some(active) = &mut self.witness.active else { return };
        match input {
            WitnessInput::Campaign { .. } => {
                let why = active.takeover.cause(&self.raft, now_us).map(TakeoverCause::as_str);
                telemetry::log!(WARN, why, "asking the witness for its vote");
            }
            WitnessInput::Granted { .. } => {
                active.takeover.took_over(partner.map(|it| it.number), now_us);
                telemetry::log!(WARN, "leading with the witness; each write waits for an upload");
            }
            WitnessInput::Paired => telemetry::log!(INFO, has_record, "paired with the other node"),
            WitnessInput::Refused { .. }
            | WitnessInput::Stored { .. }
            | WitnessInput::Pair
            | WitnessInput::PartnerRestarted => {}
        }
    }

    /// A solo leader pairs at once if it needs its partner: for a handover, or instead of the witness.
    fn should_pair(&self) -> bool {
        let Some(active) = &self.witness.active else { return false };
        let now_us = self.ticking_us();
        let is_needed = self.raft.transferring_to().is_some()
            || active.protocol.failure(now_us).is_some()
            || active.protocol.is_upload_overdue(now_us);
        self.raft.standing() == Some(Standing::Solo)
            && self.raft.hears_partner()
            && (is_needed || active.takeover.has_passed_probation(now_us))
    }

    /// A lost witness is never refilled, because a delayed request could then pass for its state.
    fn replace_lost_witness(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        let waiting_since = self.witness.new_id_since.take();
        let Some(loss) = self.witness_protocol().and_then(Protocol::needs_new_id) else {
            return Ok(());
        };
        if self.ticking_us() < self.witness.new_id_at_us {
            return Ok(());
        }
        let last = self.raft.last().index;
        let id = xxh3_64_with_seed(&last.0.to_le_bytes(), self.process().number);
        let target = Membership { witness: Some(id), ..self.raft.membership().clone() };
        let since = waiting_since.unwrap_or(self.ticks);
        // If Raft rejects it now, the next step tries again.
        match self.reconfigure(target, "", since, actions)? {
            Ok(_) => {
                telemetry::log!(WARN, why = %loss, "replacing the lost witness");
                self.witness.new_id_at_us = self.ticking_us() + NEW_ID_INTERVAL_US;
                self.advance_witness(actions)?;
            }
            Err(MembershipError::NoEvidence(_)) => self.witness.new_id_since = Some(since),
            Err(_) => {}
        }
        Ok(())
    }
}

/// What the witness means for the rest of the core.
impl<W> Core<W> {
    fn witness_protocol(&self) -> Option<&Protocol> {
        self.witness.active.as_ref().map(|active| &active.protocol)
    }

    /// Whether this node must not lead, because the witness has recorded an entry that it lacks.
    pub(super) fn lacks_witnessed_entry(&self) -> bool {
        self.witness_protocol().is_some_and(Protocol::lacks_last)
    }

    /// Whether this solo leader's upload has been pending for so long that it rejects new writes.
    pub(super) fn is_upload_overdue(&self) -> bool {
        self.witness_protocol().is_some_and(|it| it.is_upload_overdue(self.ticking_us()))
    }

    fn witness_names_both(&self) -> bool {
        let record = self.witness_protocol().and_then(Protocol::record);
        record.is_some_and(|record| {
            record.term == self.raft.term() && self.witness_facts(false).named_in(record) == 2
        })
    }

    fn is_paired_with_record(&self) -> bool {
        self.raft.standing() == Some(Standing::Paired) && self.witness_names_both()
    }

    /// Whether the partner could take over from this leader, as far as the leader can tell.
    pub(super) fn has_witness_for_partner(&self) -> bool {
        self.is_paired_with_record()
            && self.witness_protocol().is_some_and(|it| it.has_access(self.ticking_us()))
    }

    /// `None` if the cluster has no witness.
    #[must_use]
    pub fn witness_status(&self) -> Option<WitnessStatus> {
        let (protocol, facts) = (self.witness_protocol()?, self.witness_facts(false));
        let record = protocol.record();
        let has_last = record.is_some_and(|record| facts.contains(record.last));
        Some(WitnessStatus {
            id: protocol.id(),
            standing: self.raft.standing(),
            is_ready: self.is_fit_to_take_over() && protocol.has_access(facts.now_us),
            names_both: self.is_paired_with_record(),
            holder: record.map(|record| record.holder),
            grants_vote: record.is_some_and(|it| checks::grants_vote(it, facts.own, has_last)),
            lacks_last: record.is_some() && !has_last,
            loss: protocol.loss(),
            failure: protocol.failure(facts.now_us).map(str::to_owned),
        })
    }
}
