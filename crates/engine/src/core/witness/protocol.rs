//! Decides what a node asks of one witness, and what follows from each response.
//!
//! | stage | requests | a success |
//! |---|---|---|
//! | waiting | reads; one at once when it wants the vote | a record that grants the vote makes it a candidate |
//! | voting | appends a solo record, once its own vote and log are synced | elects it |
//! | solo | uploads its entries | commits them, and lets it confirm reads alone for a while |
//! | pairing | once its partner has caught up: reads, checks, and appends a paired record | pairs it |
//! | paired | the same, periodically, if the log has grown | |
//!
//! Two nodes need no witness, so a leader pairs without a record if the witness is lost or does not
//! respond. It then replaces a lost witness by one with a new ID.
//!
//! A node has one request at a time, and ignores its result if the stage has changed meanwhile.

use super::access::{Access, Operation};
use super::checks::{Objection, grants_vote, objection};
use super::facts::Facts;
use super::uploads::Uploads;
use crate::witness::{Holder, Last, Loss, NamedProcess, Outcome, READ_VALIDITY, Record, Request};
use raft::types::Term;
use raft::{Standing, WitnessInput};

const SECOND_US: u64 = 1_000_000;
const READ_INTERVAL_US: u64 = 10 * SECOND_US;
/// The interval while a node that does not lead finds the witness lost, or not yet begun.
const LOST_INTERVAL_US: u64 = SECOND_US;
/// A takeover needs write access too, so a node checks it as often as it reads.
const PERMISSION_INTERVAL_US: u64 = READ_INTERVAL_US;
/// The longest interval between two new objects. A permission check may not reveal an exhausted quota.
const WRITE_INTERVAL_US: u64 = 3600 * SECOND_US;
/// For how long a node waits for a witness that fails or is silent, before it does without.
const PATIENCE_US: u64 = 2 * SECOND_US;
/// A job that is pending for this long counts as a failure. On a slow store that works, each of its
/// three requests can take up to 2 s.
const SILENCE_US: u64 = 3 * PATIENCE_US;
const SILENT: &str = "the store does not respond";

#[derive(Debug)]
pub(super) enum Step {
    Tell(WitnessInput),
    Send(Request),
}

#[derive(Debug)]
enum Stage {
    Waiting,
    Voting,
    Solo(Uploads),
    /// The time is that at which the partner had caught up.
    Pairing(Option<u64>),
    Paired,
}

/// The request whose result counts.
#[derive(Clone, Copy, Debug)]
struct Pending {
    ticket: u64,
    operation: Operation,
    since_us: u64,
    since_mono_us: u64,
}

#[derive(Debug)]
pub(super) struct Protocol {
    id: u64,
    stage: Stage,
    /// The term of a stage other than `Waiting`.
    term: Term,
    pending: Option<Pending>,
    access: Access,
    /// The highest number that this process has read or appended.
    seen: u64,
    /// The newest record or the witness's loss.
    newest: Option<Result<Record, Loss>>,
    /// The process that a paired record has named together with this one.
    named_partner: Option<NamedProcess>,
    /// A record's last entry, without which this node must not lead.
    missing: Option<Last>,
    /// The term in which this leader chose the ID, until it creates the marker. No other leader may create it.
    begins_in: Option<Term>,
    /// The newest read round when a record named neither process. If the partner confirms a later one,
    /// both still run, so a copy of the cluster has written that record.
    suspects_copy_since: Option<u64>,
    /// A read was scheduled since this node began to want the vote.
    has_asked: bool,
    read_at_us: u64,
    permission_at_us: u64,
    test_at_us: u64,
    append_at_us: u64,
}

impl Protocol {
    /// Call in the step in which the log has got a configuration with this ID.
    pub(super) fn new(id: u64, facts: &Facts<'_>) -> Self {
        let has_chosen_id = facts.raft.standing() == Some(Standing::Paired);
        Self {
            id,
            stage: Stage::Waiting,
            term: Term(0),
            pending: None,
            access: Access::default(),
            seen: 0,
            newest: None,
            named_partner: None,
            missing: None,
            begins_in: has_chosen_id.then(|| facts.raft.term()),
            suspects_copy_since: None,
            has_asked: false,
            read_at_us: 0,
            permission_at_us: 0,
            test_at_us: 0,
            append_at_us: 0,
        }
    }

    /// Enters the stage that Raft's state calls for. Call it before each other method that takes facts.
    pub(super) fn follow_raft(&mut self, facts: &Facts<'_>) {
        let raft = facts.raft;
        self.missing.take_if(|last| facts.contains(*last));
        let is_same_term = self.term == raft.term();
        let stage = match (raft.standing(), raft.awaits_witness(), &self.stage) {
            (None, false, Stage::Waiting) => return,
            (None, true, Stage::Voting)
            | (Some(Standing::Solo), _, Stage::Solo(_))
            | (Some(Standing::Pairing), _, Stage::Pairing(_))
            | (Some(Standing::Paired), _, Stage::Paired)
                if is_same_term =>
            {
                return;
            }
            (None, false, _) => Stage::Waiting,
            (None, true, _) => Stage::Voting,
            (Some(Standing::Solo), ..) => {
                let vote = self.record().expect("a record has elected it");
                Stage::Solo(Uploads::new(vote, raft.commit()))
            }
            (Some(Standing::Pairing), ..) => Stage::Pairing(None),
            (Some(Standing::Paired), ..) => Stage::Paired,
        };
        self.term = raft.term();
        self.enter(stage);
    }

    fn enter(&mut self, stage: Stage) {
        if matches!(stage, Stage::Waiting | Stage::Pairing(_)) {
            self.read_at_us = 0;
            // An outdated loss must not cost a witness that exists by now.
            self.newest.take_if(|found| found.is_err());
        }
        self.stage = stage;
        self.pending = None;
        self.suspects_copy_since = None;
    }

    /// Ignores the requests that were meant for the partner's previous process.
    pub(super) fn partner_restarted(&mut self) {
        if matches!(self.stage, Stage::Pairing(_) | Stage::Paired) {
            self.enter(Stage::Pairing(None));
        }
    }

    /// The next step, if one is due. After a `Send`, the caller must call [`Self::sent`].
    pub(super) fn advance(&mut self, facts: &Facts<'_>) -> Option<Step> {
        if let (Some(round), Some((_, confirmed))) =
            (self.suspects_copy_since, facts.raft.partner_rounds())
            && confirmed > round
        {
            self.suspects_copy_since = None;
            self.note_loss(Loss::Copied, facts);
        }
        if facts.wants_vote && !self.has_asked {
            self.read_at_us = 0;
        }
        self.has_asked = facts.wants_vote;
        if let Stage::Solo(uploads) = &mut self.stage {
            uploads.prepare(facts, facts.now_us >= self.append_at_us);
        }
        if self.pairs_without_record(facts) {
            return Some(Step::Tell(WitnessInput::Paired));
        }
        if self.pending.is_some() || !self.access.may_send(facts.now_us) {
            return None;
        }
        self.next_request(facts).map(Step::Send)
    }

    fn pairs_without_record(&mut self, facts: &Facts<'_>) -> bool {
        let Stage::Pairing(caught_up_us) = &mut self.stage else { return false };
        if facts.raft.paired_index().is_none() {
            return false;
        }
        if caught_up_us.is_none() {
            self.read_at_us = 0;
        }
        let caught_up_us = *caught_up_us.get_or_insert(facts.now_us);
        let failing_us = self.access.failing_since_us(Operation::Read).unwrap_or(u64::MAX);
        if facts.now_us - caught_up_us.min(failing_us) >= PATIENCE_US {
            // The pending request is abandoned, and so will never report its failure.
            if self.access.error().is_none() {
                self.access.failed(Operation::Read, SILENT.into(), caught_up_us, facts.now_us);
            }
            self.read_at_us = 0;
            return true;
        }
        self.loss().is_some()
    }

    fn next_request(&mut self, facts: &Facts<'_>) -> Option<Request> {
        let number = self.seen + 1;
        match &self.stage {
            Stage::Voting if !facts.raft.is_synced() => return None,
            Stage::Voting => return Some(Request::Append { number, record: facts.vote_record()? }),
            Stage::Solo(uploads) if uploads.waiting_since_us().is_some() => {
                return uploads.request(number);
            }
            // Both nodes have the entry with this ID once there is a paired record to append.
            Stage::Paired if self.must_begin() => {
                let record = facts.paired_record()?;
                self.begins_in = None;
                self.newest = None;
                return Some(Request::Begin { record });
            }
            Stage::Waiting | Stage::Solo(_) | Stage::Pairing(_) | Stage::Paired => {}
        }
        if facts.now_us >= self.read_at_us {
            return Some(Request::Read { seen: self.seen });
        }
        if facts.now_us >= self.test_at_us || self.cannot_write() {
            return Some(Request::Test { process: facts.own.number });
        }
        let is_check_due = facts.now_us >= self.permission_at_us;
        is_check_due.then_some(Request::CheckPermission { node: facts.own.node })
    }

    fn must_begin(&self) -> bool {
        self.begins_in == Some(self.term)
    }

    pub(super) fn sent(&mut self, ticket: u64, request: &Request, facts: &Facts<'_>) {
        let is_read = matches!(request, Request::Read { .. });
        let operation = if is_read { Operation::Read } else { Operation::Write };
        let (since_us, since_mono_us) = (facts.now_us, facts.mono_us);
        self.pending = Some(Pending { ticket, operation, since_us, since_mono_us });
    }

    pub(super) fn receive(
        &mut self,
        ticket: u64,
        outcome: Outcome,
        facts: &Facts<'_>,
    ) -> Option<Step> {
        let pending = self.pending.take_if(|pending| pending.ticket == ticket)?;
        let validity_us = u64::try_from(READ_VALIDITY.as_micros()).expect("a few seconds");
        let until = pending.since_mono_us + validity_us;
        let refused = Step::Tell(WitnessInput::Refused { term: self.term });
        match outcome {
            Outcome::Found { number, record } => {
                self.note_record(number, record, facts);
                self.found(&record, until, facts)
            }
            Outcome::Appended { number, record, has_marker } => {
                self.note_write(facts);
                self.note_record(number, record, facts);
                if !has_marker {
                    self.note_loss(Loss::Deleted, facts);
                }
                self.appended(&record, until, facts).map(Step::Tell)
            }
            Outcome::Lost { loss, newest } => {
                self.access.succeeded(Operation::Read);
                self.note_loss(loss, facts);
                match &self.stage {
                    Stage::Solo(uploads) if newest <= self.seen => {
                        Some(Step::Tell(WitnessInput::Stored { index: uploads.stored(), until }))
                    }
                    Stage::Solo(_) | Stage::Voting => Some(refused),
                    Stage::Waiting | Stage::Pairing(_) | Stage::Paired => None,
                }
            }
            Outcome::Superseded => {
                self.read_at_us = 0;
                matches!(self.stage, Stage::Voting | Stage::Solo(_)).then_some(refused)
            }
            Outcome::Tested => {
                self.note_write(facts);
                None
            }
            Outcome::Permitted => {
                self.permission_at_us = facts.now_us + PERMISSION_INTERVAL_US;
                None
            }
            Outcome::Failed(why) => {
                if self.access.error().is_none() {
                    telemetry::log!(WARN, error = why, "a request to the witness failed");
                }
                self.access.failed(pending.operation, why, pending.since_us, facts.now_us);
                self.read_at_us = 0;
                matches!(self.stage, Stage::Voting).then_some(refused)
            }
        }
    }

    fn note_write(&mut self, facts: &Facts<'_>) {
        self.access.succeeded(Operation::Write);
        self.permission_at_us = facts.now_us + PERMISSION_INTERVAL_US;
        self.test_at_us = facts.now_us + WRITE_INTERVAL_US;
    }

    fn note_record(&mut self, number: u64, record: Record, facts: &Facts<'_>) {
        self.access.succeeded(Operation::Read);
        self.seen = number;
        self.newest = Some(Ok(record));
        self.read_at_us = facts.now_us + READ_INTERVAL_US;
        self.suspects_copy_since = None;
        if let Holder::Paired(processes) = record.holder
            && processes.contains(&facts.own)
        {
            self.named_partner = processes.into_iter().find(|it| *it != facts.own);
        }
    }

    fn note_loss(&mut self, loss: Loss, facts: &Facts<'_>) {
        let is_waiting = matches!(self.stage, Stage::Waiting);
        self.newest = Some(Err(loss));
        self.read_at_us =
            facts.now_us + if is_waiting { LOST_INTERVAL_US } else { READ_INTERVAL_US };
    }

    /// What follows from the newest record, which this node has just read.
    fn found(&mut self, record: &Record, until: u64, facts: &Facts<'_>) -> Option<Step> {
        let refused = Step::Tell(WitnessInput::Refused { term: record.term });
        if let Stage::Solo(uploads) = &self.stage {
            let is_own = record.holder == Holder::Solo(facts.own) && record.term == self.term;
            let stored = Step::Tell(WitnessInput::Stored { index: uploads.stored(), until });
            return Some(if is_own { stored } else { refused });
        }
        let has_last = facts.contains(record.last);
        if facts.wants_vote && grants_vote(record, facts.own, has_last) {
            return Some(Step::Tell(WitnessInput::Campaign { term: record.term }));
        }
        if matches!(self.stage, Stage::Waiting) {
            return None;
        }
        let was_named = facts.partner.is_some() && self.named_partner == facts.partner;
        if was_named && facts.named_in(record) == 0 {
            self.suspects_copy_since = facts.raft.partner_rounds().map(|(newest, _)| newest);
            return None;
        }
        if let Some(objection) = objection(record, facts.own, self.term, has_last) {
            if objection == Objection::LacksLast {
                telemetry::log!(ERROR, entry = %record.last.id, "this node cannot lead: its log lacks an entry that the witness has recorded");
                self.missing = Some(record.last);
            }
            return Some(refused);
        }
        let paired = facts.paired_record()?;
        let is_due = matches!(self.stage, Stage::Pairing(_))
            || paired != *record
            || facts.now_us >= self.append_at_us;
        is_due.then_some(Step::Send(Request::Append { number: self.seen + 1, record: paired }))
    }

    fn appended(&mut self, record: &Record, until: u64, facts: &Facts<'_>) -> Option<WitnessInput> {
        // Each read downloads the newest record, so an idle leader follows an upload with an empty one.
        let interval_us =
            if record.entries.is_some() { READ_INTERVAL_US } else { WRITE_INTERVAL_US };
        self.append_at_us = facts.now_us + interval_us;
        // The new record may grant a vote that the last one did not.
        self.has_asked = false;
        match &mut self.stage {
            Stage::Voting => Some(WitnessInput::Granted { until }),
            Stage::Solo(uploads) => {
                uploads.appended(record);
                Some(WitnessInput::Stored { index: uploads.stored(), until })
            }
            Stage::Pairing(_) => Some(WitnessInput::Paired),
            Stage::Waiting | Stage::Paired => None,
        }
    }
}

/// What the rest of the core may know.
impl Protocol {
    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn record(&self) -> Option<&Record> {
        self.newest.as_ref()?.as_ref().ok()
    }

    pub(super) fn loss(&self) -> Option<Loss> {
        self.newest?.err()
    }

    pub(super) fn lacks_last(&self) -> bool {
        self.missing.is_some()
    }

    /// Set if this leader should replace the witness.
    pub(super) fn needs_new_id(&self) -> Option<Loss> {
        if matches!(self.stage, Stage::Paired) && !self.must_begin() { self.loss() } else { None }
    }

    /// A node that cannot write must not begin a term for the witness's vote.
    pub(super) fn cannot_write(&self) -> bool {
        self.access.failing_since_us(Operation::Write).is_some()
    }

    /// Whether the last read and the last write have succeeded.
    pub(super) fn has_access(&self, now_us: u64) -> bool {
        self.access.works() && self.failure(now_us).is_none()
    }

    /// Why the witness has been failing for [`PATIENCE_US`], or silent for [`SILENCE_US`].
    pub(super) fn failure(&self, now_us: u64) -> Option<&str> {
        match self.access.error() {
            Some((why, since_us)) => (now_us - since_us >= PATIENCE_US).then_some(why),
            None => (now_us - self.pending?.since_us >= SILENCE_US).then_some(SILENT),
        }
    }

    pub(super) fn is_upload_overdue(&self, now_us: u64) -> bool {
        let Stage::Solo(uploads) = &self.stage else { return false };
        uploads.waiting_since_us().is_some_and(|since_us| now_us - since_us >= PATIENCE_US)
    }
}
