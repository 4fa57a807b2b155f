//! A client that sends the commands which span several keys, and checks results and nodes against
//! the model. Its deletions exceed the small limits, so nodes crash while they are deferred.

use std::collections::BTreeSet;

use state::{
    Compare, Increment, Order, Query, Relation, Stopped, Subject, TTL_MAX_MS, Usage, View,
};

use super::model::{PREFIX, Version};
use super::*;

/// The keys are in this many groups of eight, which share a prefix.
const GROUPS: u64 = 3;
/// The id of a lease is this plus the number of its command, so no id is used twice.
const FIRST_LEASE: u64 = 2_000_000;

/// Draws requests that suit the current state.
struct Draw<'a> {
    rng: &'a mut Rng,
    state: &'a Version,
    can_increment: bool,
}

impl Draw<'_> {
    fn one_in(&mut self, many: u64) -> bool {
        self.rng.below(many) == 0
    }

    fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        all[pick(self.rng, all.len() as u64)].clone()
    }

    fn key(&mut self) -> Bytes {
        format!("{PREFIX}{}{}", self.rng.below(GROUPS), self.rng.below(8)).into()
    }

    fn range(&mut self) -> KeyRange {
        let key = self.key();
        match self.rng.below(5) {
            0 => KeyRange::key(&key),
            1 => KeyRange::prefix(PREFIX.as_bytes()),
            2 => KeyRange { start: key, end: Some(self.key()) },
            _ => KeyRange::prefix(&key[..key.len() - 1]),
        }
    }

    /// Mostly a lease that exists.
    fn lease(&mut self) -> u64 {
        let leases: Vec<u64> = self.state.leases.iter().copied().collect();
        if leases.is_empty() || self.one_in(20) { FIRST_LEASE - 1 } else { self.one_of(&leases) }
    }

    /// A few values are long enough to reach the limit of bytes before the limit of keys.
    fn content(&mut self) -> Content {
        let len = if self.one_in(60) { 2_500 } else { pick(self.rng, 4) };
        let value = vec![self.one_of(b"a19"); len].into();
        let is_leased = !self.state.leases.is_empty() && self.one_in(2);
        let lifetime = if is_leased { Lifetime::Lease(self.lease()) } else { Lifetime::Endless };
        Content { value, content_type: String::new(), lifetime }
    }

    fn batch(&mut self) -> Vec<Write> {
        let keys: BTreeSet<Bytes> = (0..self.rng.below(24)).map(|_| self.key()).collect();
        let write = |key| {
            let if_match = self.one_in(12).then_some(Tags::Any);
            let if_none_match = self.one_in(12).then_some(Tags::Any);
            let put = (!self.one_in(10)).then(|| self.content());
            Write { key, put, conditions: Conditions { if_match, if_none_match } }
        };
        keys.into_iter().map(write).collect()
    }

    fn recent_revision(&mut self) -> u64 {
        self.state.revision.saturating_sub(self.rng.below(20))
    }

    fn query(&mut self) -> Query {
        let mut revisions = || match self.rng.below(6) {
            0 => self.recent_revision()..=u64::MAX,
            1 => 0..=self.recent_revision(),
            _ => 0..=u64::MAX,
        };
        let orders =
            [Order::Key, Order::Version, Order::CreateRevision, Order::ModRevision, Order::Value];
        Query {
            created: revisions(),
            modified: revisions(),
            range: self.range(),
            limit: self.one_of(&[0, 1, 3, u64::MAX]),
            order: self.one_of(&orders),
            descending: self.one_in(2),
            keys_only: self.one_in(3),
        }
    }

    fn compare(&mut self) -> Compare {
        let relation = self.one_of(&[Relation::Eq, Relation::Ne, Relation::Lt, Relation::Gt]);
        let what = match self.rng.below(6) {
            0 => Subject::Exists(self.one_in(2)),
            1 => Subject::Value(relation, self.content().value),
            2 => Subject::Version(relation, self.rng.below(3)),
            3 => Subject::CreateRevision(relation, self.recent_revision()),
            4 => Subject::ModRevision(relation, self.recent_revision()),
            _ => Subject::Lease(relation, self.lease()),
        };
        let range = if self.one_in(2) { self.range() } else { KeyRange::key(&self.key()) };
        Compare { range, what }
    }

    fn op(&mut self, depth: u32) -> Op {
        match self.rng.below(8) {
            0 | 1 if depth < 3 => Op::Txn(self.txn(depth + 1)),
            2 => Op::Query(Box::new(self.query())),
            3 => Op::Get { range: self.range(), limit: self.rng.below(6) },
            4 => Op::Delete { range: self.range(), prev: self.one_in(2) },
            5 if self.can_increment && self.one_in(2) => {
                let [min, max] = [-2, 12].map(|bound| self.one_in(2).then_some(bound));
                let by = self.one_of(&[-3, -1, 1, 5]);
                Op::Increment(Increment { key: self.key(), by, min, max, ttl_ms: None })
            }
            _ => {
                let keep = Keep { value: self.one_in(12), lifetime: self.one_in(12) };
                Op::Put { key: self.key(), content: self.content(), keep, prev: self.one_in(2) }
            }
        }
    }

    fn txn(&mut self, depth: u32) -> Txn {
        loop {
            let compares = (0..self.rng.below(3)).map(|_| self.compare()).collect();
            let mut ops = || (0..self.rng.below(4)).map(|_| self.op(depth)).collect();
            let txn = Txn { compares, then: ops(), otherwise: ops(), whole: self.one_in(3) };
            if txn.check().is_ok() {
                return txn;
            }
        }
    }

    /// A quota for all keys or for a group. Only that of a group rejects writes.
    fn quota(&mut self) -> Command {
        let is_group = self.one_in(2);
        let prefix = self.key().slice(..PREFIX.len() + usize::from(is_group));
        let keys = if is_group && self.one_in(2) { 0 } else { u64::MAX };
        Command::Quota {
            prefix,
            limit: (!self.one_in(3)).then_some(Usage { keys, ..Usage::UNLIMITED }),
        }
    }

    fn command(&mut self, nth: usize) -> Command {
        match self.rng.below(22) {
            0..7 => Command::Batch(self.batch()),
            7..10 => Command::DeleteRange { range: self.range() },
            10..12 if self.state.leases.len() < 2 => {
                Command::Grant { id: FIRST_LEASE + nth as u64, ttl_ms: TTL_MAX_MS }
            }
            10..12 => Command::Revoke { id: self.lease() },
            12 => Command::Compact { revision: self.recent_revision() },
            13 => Command::Alarm { member: self.rng.below(2), raised: self.one_in(2) },
            14..16 => self.quota(),
            _ => Command::Txn(self.txn(1)),
        }
    }
}

impl Sim {
    pub(super) fn send_command(&mut self) -> Result<(), Violation> {
        if self.quiet {
            return Ok(());
        }
        // Most commands come in bursts, so that they meet the deletions before them.
        let longest = if self.rng.below(4) == 0 { 600_000 } else { 3_000 };
        let pause = self.rng.below(longest);
        self.later(pause, Happening::Command);
        let node = self.leader().unwrap_or_else(|| self.someone());
        let has_contenders = self.model.rules >= state::rules::CONTENDERS;
        if self.is_running(node) && has_contenders && self.rng.below(3) == 0 {
            self.contend(node)?;
        }
        if self.is_running(node)
            && self.model.rules >= state::rules::LOCK_ANY
            && self.rng.below(2) == 0
        {
            let prefixes = ["", "0", "00", "1", "17"].map(|rest| format!("{PREFIX}{rest}").into());
            let command = self.model.at(u64::MAX).draw_for_worker(&mut self.rng, &prefixes);
            self.send_modelled(node, command)?;
        }
        if !self.is_running(node) {
            return Ok(());
        }
        let nth = self.sent.len();
        let can_increment = self.model.rules >= state::rules::INCREMENTS;
        let command =
            Draw { rng: &mut self.rng, state: self.model.at(u64::MAX), can_increment }.command(nth);
        self.send_modelled(node, command)
    }

    fn send_modelled(&mut self, node: usize, command: Command) -> Result<(), Violation> {
        let nth = self.sent.len();
        let mut request = Request::from(command.clone());
        request.name_caller(["", "ann", "bob", "deploy"][nth % 4]);
        let payload = request.encode();
        self.model.expect(&command);
        self.sent.push(command);
        self.event(node, Event::Propose(vec![(Wait::Command(nth), payload)]))
    }

    pub(super) fn check_result(&mut self, node: usize, nth: usize, answer: Answer) {
        let Answer::Write { result: Ok(applied), .. } = answer else { return };
        let index = self.nodes[node].core.as_ref().expect("it has responded").raft().commit().0;
        self.model.unchecked.push((index, self.sent[nth].clone(), applied.clone()));
        if let Err(why) = self.model.check_results() {
            self.wrong = Some(why);
        }
        let is_nested = |result: &state::OpResult| matches!(result, state::OpResult::Txn { .. });
        let is_sum =
            |result: &state::OpResult| matches!(result, state::OpResult::Incremented { .. });
        match applied {
            Applied::Txn { results, .. } if results.iter().any(is_sum) => {
                self.report.increments += 1
            }
            Applied::Batch { outcomes } => {
                self.report.batches += 1;
                self.report.over_quota +=
                    outcomes.iter().filter(|it| matches!(it, Applied::OverQuota(_))).count() as u64;
            }
            Applied::Txn { results, .. } if results.iter().any(is_nested) => {
                self.report.nested_txns += 1
            }
            Applied::LockedAny { ticket, lock: Some(lock), .. } => {
                self.report.keys_from_lines += u64::from(lock.token > ticket);
            }
            Applied::Swept { .. } => self.report.history_compactions += 1,
            Applied::Alarmed { .. } => self.report.alarms += 1,
            _ => {}
        }
    }

    /// Returns a change that a watch of a key or a group would miss, if it resumed from before the history.
    fn resume_watches(&mut self, view: &View) -> Result<Option<String>, StoreError> {
        let Some(start) = view.compact_revision().checked_sub(1 + self.rng.below(60)) else {
            return Ok(None);
        };
        let mut ranges = Vec::new();
        for group in (0..GROUPS).map(|group| format!("{PREFIX}{group}")) {
            ranges.push(KeyRange::prefix(group.as_bytes()));
            ranges.extend((0..8).map(|nth| KeyRange::key(format!("{group}{nth}").as_bytes())));
        }
        let resumed = self.model.resume_watches(view, &ranges, start)?;
        self.report.resumed_watches += resumed.as_ref().unwrap_or(&0);
        Ok(resumed.err())
    }

    /// Advances the model to the entry that the node has applied, and compares the two.
    pub(super) fn check_with_model(&mut self, node: usize) -> Result<(), Violation> {
        let core = self.nodes[node].core.as_ref().expect("it is checked");
        let snapshot = core.published().snapshot();
        let (applied, is_deleting) =
            (snapshot.state().applied.index.0, snapshot.state().deletions > 0);
        let reader = core.log().reader();
        // If this node's entry is corrupt, the next node supplies it.
        let mut entries: Vec<_> =
            (self.model.applied + 1..=applied).map_while(|it| reader.entry(Index(it))).collect();
        // A payload points into the node's log, where a later fault would change the model too.
        for entry in &mut entries {
            entry.payload = Bytes::copy_from_slice(&entry.payload);
        }
        for entry in &entries {
            self.model.apply(entry);
            let event = self.model.events.apply(entry).map_err(Violation)?;
            if let Some(loss) = event.filter(|it| it.kind == state::EventKind::RestorePointsLost) {
                self.check_loss_event(&loss.detail)?;
            }
        }
        self.model.check_results().map_err(Violation)?;
        self.record_history(&entries);
        let view = View::new(Arc::clone(&snapshot));
        self.check_applied_once(&view, &entries)?;
        self.check_young_results(&snapshot, &entries)?;
        if self.model.applied < applied {
            return Ok(());
        }
        self.model.events.compare(&view).map_err(Violation)?;
        if self.plan.commands {
            self.check_one_holder(&view)?;
        }
        // A comparison costs more than an event, so most states are left out.
        if !self.plan.commands || self.rng.below(if is_deleting { 3 } else { 16 }) > 0 {
            return Ok(());
        }
        self.report.reads_in_deletions += u64::from(is_deleting);
        let query =
            Draw { rng: &mut self.rng, state: self.model.at(applied), can_increment: false }
                .query();
        let compared = match self.model.compare(&view, &query, self.rng.below(20)) {
            Ok(None) => self.resume_watches(&view).map_err(Stopped::Store),
            other => other,
        };
        let why = match compared {
            Ok(None) => return Ok(()),
            Err(Stopped::Store(StoreError::Corrupt { .. })) if self.plan.rot => return Ok(()),
            Ok(Some(difference)) => difference,
            Err(error) => error.to_string(),
        };
        Err(Violation(format!(
            "{} differs from the model at entry {applied}: {why}",
            self.nodes[node].id
        )))
    }
}
