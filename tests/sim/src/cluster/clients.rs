//! Clients with one operation each. They retry idempotent writes through any node.

use state::{ChangeBudget, ChangeLimit, ChangePosition, View};

use super::accounts::{ACCOUNT_TOKEN, FILE_TOKEN, OPERATOR_TOKEN};
use super::requests::{Consistency, Operation, Origin, Response};
use super::*;

impl Sim {
    pub(super) fn client(&mut self, client: usize) -> Result<(), Violation> {
        if self.quiet || self.clients[client].op.is_some() {
            return Ok(());
        }
        let key = format!("k{}", self.rng.below(KEYS)).into_bytes();
        self.clients[client].serial += 1;
        let value = format!("{client}.{}", self.clients[client].serial).into_bytes();
        let mut value = value;
        // Batches of several pages, so that a crash tears them.
        let (every, most) = if self.plan.long_downs { (2, 9_000) } else { (8, 3_000) };
        if self.rng.below(every) == 0 {
            let mut len = 200 + pick(&mut self.rng, most);
            if len.is_multiple_of(3) {
                // The record, with or without a time, is near a threshold of the store's layout.
                let header = [48, 56][len % 2];
                len = testing::threshold_len(&mut Rng::new(len as u64), key.len(), 9_000) - header;
            }
            value.extend((b'a'..=b'w').cycle().take(len - value.len()));
        }
        let action = match self.rng.below(10) {
            0..=4 => Action::put(value),
            5 => Action::put_if(value, Expect::Absent),
            6 => match self.clients[client].seen.get(&key) {
                Some((_, seen)) => Action::put_if(value, Expect::Value(seen.clone())),
                None => Action::put(value),
            },
            7 => Action::delete(),
            _ => Action::Get,
        };
        let command = self.command(client, &key, &action);
        let idempotency = self.plan.named.then(|| Idempotency {
            key: format!("{client}/{}", self.clients[client].serial).into(),
            fingerprint: 1,
        });
        let operation = match action {
            Action::Get if self.plan.lease => Operation::Read(Consistency::Lease),
            Action::Get => Operation::Read(Consistency::Linearizable),
            _ => Operation::Write(Box::new(Request { idempotency, ..command.into() })),
        };
        let token = self.token();
        let id = self.history.begin(client as u64, &key, action.clone(), self.now);
        let op = Pending { id, action, key, operation, token, tries: 0, open: false };
        self.clients[client].op = Some(op);
        if self.plan.named && self.rng.below(4) == 0 {
            self.aside()?;
        }
        self.again(client)
    }

    fn token(&mut self) -> &'static str {
        match self.rng.below(3) {
            0 if self.revocations.has_accounts() => {
                let is_jwt = self.plan.has_jwts() && self.rng.below(2) == 0;
                if is_jwt { issuer::CLIENT_JWT.as_str() } else { ACCOUNT_TOKEN }
            }
            0 | 1 => FILE_TOKEN,
            _ => OPERATOR_TOKEN,
        }
    }

    /// Asks, for the first time or again, wherever it may be.
    pub(super) fn again(&mut self, client: usize) -> Result<(), Violation> {
        let Some(op) = &mut self.clients[client].op else { return Ok(()) };
        self.report.retries += u64::from(op.tries > 0);
        op.tries += 1;
        let (token, operation) = (op.token, op.operation.clone());
        self.clients[client].attempt += 1;
        let attempt = self.clients[client].attempt;
        self.later(TIMEOUT_US, Happening::Timeout { client, attempt });
        let node = self.someone();
        self.clients[client].node = node;
        self.request(node, Origin::Client { client, attempt }, token, operation)
    }

    /// One of the nodes that shall run. The only member of a cluster may be off: then any node,
    /// and the client tries again later.
    pub(super) fn someone(&mut self) -> usize {
        let mut nodes: Vec<usize> =
            (0..self.nodes.len()).filter(|node| self.nodes[*node].present).collect();
        if nodes.is_empty() {
            nodes.extend(0..self.nodes.len());
        }
        nodes[pick(&mut self.rng, nodes.len() as u64)]
    }

    /// A write that no history judges: that all nodes agree about what it does, and when what
    /// it made is over, their digests judge.
    fn aside(&mut self) -> Result<(), Violation> {
        let key = Bytes::from(format!("x{}", self.rng.below(6)));
        let ttl_ms = [20, 500, 5_000][pick(&mut self.rng, 3)];
        let lease = self.lease;
        let lifetime = match self.rng.below(3) {
            0 => Lifetime::Endless,
            1 => Lifetime::Ttl(ttl_ms),
            _ => Lifetime::Lease(lease),
        };
        let content = Content { value: key.clone(), content_type: String::new(), lifetime };
        let conditions = Conditions::default();
        let name = Bytes::from_static(b"lock");
        let command = match self.rng.below(12) {
            0 | 1 => {
                let Content { value, content_type, lifetime } = content;
                Command::Put { key, value, content_type, lifetime, conditions, prev: true }
            }
            2 => Command::Touch { key, ttl_ms: Some(ttl_ms), conditions },
            3 => Command::Grant { id: 0, ttl_ms },
            4 => Command::KeepAlive { ids: vec![lease] },
            5 => Command::Revoke { id: lease },
            6 => Command::Lock {
                name,
                lease,
                ttl_ms,
                owner: String::new(),
                queue: true,
                etcd: false,
            },
            7 => Command::Unlock { name, ticket: lease },
            8 => Command::DeleteRange { range: KeyRange::prefix(b"x") },
            // More keys expire together than one entry deletes.
            9 | 10 => {
                let write = |nth| Write {
                    key: format!("x{nth}").into(),
                    put: Some(content.clone()),
                    conditions: conditions.clone(),
                };
                Command::Batch((0..self.rng.below(24)).map(write).collect())
            }
            _ => {
                let content = Content { lifetime: Lifetime::NewLease, ..content };
                let range = KeyRange::key(b"x9");
                let then = vec![
                    Op::Grant { ttl_ms },
                    Op::Put { keep: Keep::NOTHING, key, content, prev: true },
                    Op::Delete { range, prev: false },
                ];
                Command::Txn(Txn { then, ..Txn::default() })
            }
        };
        let node = self.someone();
        if !self.is_running(node) {
            return Ok(());
        }
        // Small enough for some rejections. The index check verifies the charges.
        let is_charged = command.needs_allowance();
        let allowance = is_charged.then_some(state::Allowance { payer: lease % 2, limit: 1024 });
        let request = Request { allowance, ..command.into() };
        self.event(node, Event::Propose(vec![(Wait::Maintenance, request.encode())]))
    }

    pub(super) fn command(&self, client: usize, key: &[u8], action: &Action) -> Command {
        let key = Bytes::copy_from_slice(key);
        match action {
            Action::Put { value, expect } => {
                let conditions = match expect {
                    None => Conditions::default(),
                    Some(Expect::Absent) => {
                        Conditions { if_none_match: Some(Tags::Any), ..Conditions::default() }
                    }
                    Some(Expect::Present) => {
                        Conditions { if_match: Some(Tags::Any), ..Conditions::default() }
                    }
                    Some(Expect::Value(_)) => {
                        let (revision, _) = self.clients[client].seen[&key[..]];
                        Conditions {
                            if_match: Some(Tags::Revisions(vec![revision])),
                            ..Conditions::default()
                        }
                    }
                };
                let value = Bytes::copy_from_slice(value);
                let (content_type, lifetime) = (String::new(), Lifetime::Endless);
                Command::Put { key, value, content_type, lifetime, conditions, prev: false }
            }
            Action::Delete { .. } | Action::Get => {
                Command::Delete { key, conditions: Conditions::default(), prev: false }
            }
        }
    }

    pub(super) fn answered(&mut self, node: usize, wait: Wait, answer: Answer) {
        match wait {
            Wait::Sender { node: sender, lifetime, to } => {
                let Answer::Installed(installed) = answer else { return };
                self.nodes[node].receiving.retain(|other| *other != (sender, lifetime));
                let sent = Happening::SnapshotSent { node: sender, lifetime, to, installed };
                self.later(1_000, sent);
            }
            Wait::Task(wakeup) => self.task_answered(wakeup, answer),
            Wait::Operator => match answer {
                Answer::Defragmented(Ok(_)) => self.report.compactions += 1,
                Answer::Defragmented(Err(DefragError::Busy | DefragError::Superseded)) => {}
                Answer::Defragmented(Err(DefragError::Damaged(_))) if self.plan.rot => {}
                Answer::Defragmented(Err(DefragError::NoSpace)) if self.plan.io_faults => {}
                other => self.wrong = Some(format!("a compaction ended in {other:?}")),
            },
            Wait::Change { joins } => match answer {
                Answer::Changed(outcome) => self.changed(node, joins, outcome),
                // Another entry took its place.
                Answer::Write { result: Err(WriteError::NotLeader(_)), .. } => {
                    self.report.changes_refused += 1
                }
                Answer::Write { result: Err(WriteError::Unknown(_)), .. } => {
                    self.report.changes_unknown += 1
                }
                other => self.wrong = Some(format!("a change of members ended in {other:?}")),
            },
            Wait::Maintenance => {
                if let Answer::Write { result: Ok(Applied::Granted(granted)), .. } = answer {
                    self.report.leases += 1;
                    self.lease = granted.id;
                }
            }
            Wait::Command(nth) => self.check_result(node, nth, answer),
            Wait::Fresh => self.fresh = matches!(answer, Answer::Write { result: Ok(_), .. }),
            Wait::Call(ticket) => self.answer_call(node, ticket, answer),
        }
    }

    /// Checks the entries that a node is the first to apply. The history shows which of them changed
    /// a key, so this does not depend on any response.
    pub(super) fn check_applied_once(
        &mut self,
        view: &View,
        entries: &[store::Entry],
    ) -> Result<(), Violation> {
        let named = entries.iter().filter(|it| it.kind == EntryKind::Command).filter_map(|entry| {
            let request = Request::decode(&entry.payload)?;
            Some((entry, request.idempotency?.key, request.caller, request.owner))
        });
        for (entry, key, caller, owner) in named {
            let index = entry.id.index.0;
            let budget = ChangeBudget::from(ChangeLimit { events: 1, ..ChangeLimit::NONE });
            // A page may be corrupt.
            let changes = view.changes_of(&ChangePosition::after(index - 1), |_| true, budget);
            let mut changes = changes.into_iter().flat_map(|(all, _)| all);
            let Some(change) = changes.find(|it| it.revision == index) else { continue };
            if change.by.as_deref().map(str::as_bytes) != caller.as_deref() {
                return Err(Violation(format!("{change:?} was requested by {caller:?}")));
            }
            self.report.named_changes += 1;
            self.sweeps.note_result(entry.time_ms, owner, key.clone());
            if let Some(first) = self.executed.insert(key.clone(), index) {
                return Err(Violation(format!(
                    "entries {first} and {index} both apply the write with idempotency key {key:?}"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn client_answered(&mut self, client: usize, attempt: u64, response: Response) {
        let Some(Pending { key, .. }) = &self.clients[client].op else { return };
        if self.clients[client].attempt != attempt {
            return;
        }
        let key = key.clone();
        let answer = match response {
            Response::Write(Ok(Applied::Replayed(first))) => {
                self.report.replays += 1;
                Response::Write(Ok(*first))
            }
            Response::Write(Ok(Applied::OtherRequest)) => {
                self.wrong = Some("a name was given to two requests".into());
                return;
            }
            other => other,
        };
        let outcome = match answer {
            Response::Write(Ok(Applied::Put(Written { revision, version, .. }))) => {
                let Some(Pending { action: Action::Put { value, .. }, .. }) =
                    &self.clients[client].op
                else {
                    return;
                };
                let value = value.clone();
                self.clients[client].seen.insert(key, (revision, value));
                Outcome::Done { revision: Some(revision), existed: Some(version > 1) }
            }
            Response::Write(Ok(Applied::Deleted { deleted, .. })) => {
                Outcome::Done { revision: None, existed: Some(deleted == 1) }
            }
            Response::Write(Ok(Applied::ConditionFailed { .. })) => Outcome::Mismatch,
            Response::Write(Ok(Applied::AccountsChanged { .. } | Applied::Postponed)) => {
                Outcome::Failed
            }
            Response::Write(Ok(_) | Err(WriteError::Unknown(_))) => Outcome::Unknown,
            Response::Write(Err(_)) | Response::Rejected => Outcome::Failed,
            Response::Read(view, _) => {
                let Ok(found) = view.get(&key) else {
                    return self.end(client, Some(Outcome::Failed)); // a damaged page
                };
                let read = found.map(|record| (record.mod_revision, record.value.to_vec()));
                if let Some((revision, value)) = &read {
                    self.clients[client].seen.insert(key, (*revision, value.clone()));
                }
                Outcome::Read {
                    revision: read.as_ref().map(|(revision, _)| *revision),
                    value: read.map(|(_, value)| value),
                }
            }
        };
        self.end(client, Some(outcome));
    }

    /// Ends the operation of a client; without an outcome nobody knows it. A write with a name
    /// that may have happened is asked for again a few times before.
    pub(super) fn end(&mut self, client: usize, outcome: Option<Outcome>) {
        let Some(mut op) = self.clients[client].op.take() else { return };
        self.clients[client].attempt += 1;
        let is_read = op.action == Action::Get;
        let unknown = if is_read { Outcome::Failed } else { Outcome::Unknown };
        let mut outcome = outcome.unwrap_or(unknown);
        op.open |= outcome == Outcome::Unknown && !is_read;
        if op.open && outcome == Outcome::Failed {
            outcome = Outcome::Unknown;
        }
        let is_known = !matches!(outcome, Outcome::Failed | Outcome::Unknown);
        if self.plan.named && op.open && !is_known && !self.quiet && op.tries < TRIES {
            self.clients[client].op = Some(op);
            let attempt = self.clients[client].attempt;
            let pause = 500 + self.rng.below(200_000);
            return self.later(pause, Happening::Again { client, attempt });
        }
        self.history.end(op.id, outcome, self.now);
        // Nearly every write is committed, so shorter pauses would mostly make a seed slower.
        let pause = 500 + self.rng.below(120_000);
        self.later(pause, Happening::Client { client });
    }

    pub(super) fn finish_clients(&mut self) {
        for client in 0..self.clients.len() {
            if let Some(op) = &mut self.clients[client].op {
                op.tries = TRIES;
            }
            self.end(client, None);
        }
    }
}
