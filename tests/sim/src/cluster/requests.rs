//! What a node does with a request around its core: authorization, forwarding, retries, batches of
//! renewals and deadlines. The decisions are the product's own, from the crates `engine` and
//! `credentials`. This file replaces the tasks, timers and connections that carry them out.

use std::sync::atomic::Ordering::Relaxed;

use credentials::auth::{AuthStore, Caller, Permission, SharedAuthStore, Verb};
use engine::{
    AccountsMirror, Attempt, PendingWrite, RenewalBatch, RenewalQueue, RenewalStep, Unavailable,
    WriteReceipt, WriteResult, WriteStep, decode_reply, encode_reply, proven_rules,
};
use state::View;

use super::*;

/// How long a node works on a request. Its client waits a little longer.
const DEADLINE_US: u64 = TIMEOUT_US - 100_000;
/// How long a request waits for another leader before it tries again.
const LEADER_POLL_US: u64 = 50_000;
const LOST: WriteError = WriteError::Unknown("the leader did not respond");

/// Names one wait of one call, so that a late answer finds nothing. No ticket is used twice.
pub(super) type Ticket = u64;

/// Who gets the response.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    Client {
        client: usize,
        attempt: u64,
    },
    Keeper {
        keeper: usize,
        sent_us: u64,
    },
    /// The administrator of `accounts.rs`, and the token that its change revokes.
    Administrator {
        revoked: u64,
    },
    /// A client of `accounts.rs` with this token.
    Holder {
        token: u64,
        sent_us: u64,
    },
    Follower {
        node: usize,
        ticket: Ticket,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consistency {
    Linearizable,
    Lease,
    Stale,
}

#[derive(Clone, Debug)]
pub(super) enum Operation {
    Read(Consistency),
    Write(Box<Request>),
}

pub(super) enum Response {
    /// Nothing was read or changed, for lack of permission or of a leader.
    Rejected,
    Read(View, Consistency),
    Write(WriteResult),
}

pub(super) enum CallEvent {
    Answer(Ticket, Answer),
    Forwarded {
        from: usize,
        ticket: Ticket,
        payload: Bytes,
        timeout_us: u64,
    },
    /// The reply to a forwarded write, or how its connection failed.
    Reply(Ticket, WriteResult<Bytes>),
}

/// The state of a process beside its core.
pub(super) struct Frontend {
    access: SharedAuthStore,
    accounts: AccountsMirror,
    waiting: BTreeMap<Ticket, (u64, Waiting)>,
    renewals: RenewalQueue<Ticket>,
}

impl Frontend {
    pub(super) fn new(core: &Core<Wait>) -> Self {
        let access = SharedAuthStore::new(accounts::tokens_file());
        let accounts = AccountsMirror::new(core.published(), access.clone());
        Self { access, accounts, waiting: BTreeMap::new(), renewals: RenewalQueue::default() }
    }
}

struct Call {
    node: usize,
    origin: Origin,
    caller: Caller,
    deadline_us: u64,
    /// The feature version that the cluster had when the call began.
    rules: Rules,
}

/// What follows a linearizable read.
enum AfterRead {
    /// The token was unknown, perhaps because the node was behind.
    Authenticate(Call, String, Operation),
    Respond(Call, Consistency),
    Encode(Call, Box<Request>),
}

struct Batch {
    renewals: Vec<(Vec<u64>, Ticket)>,
    leases: RenewalBatch,
}

/// A write waits for one of these.
enum Until {
    Applied,
    Renewed,
    Reply(NodeId),
    Leader(LeaderWait),
    Deletions(WriteReceipt),
    Accounts(u64, WriteReceipt),
}

/// Ends when the leader is no longer `known`, or at `until_us`.
struct LeaderWait {
    known: Option<NodeId>,
    until_us: u64,
}

enum Waiting {
    /// For the core, or else for a leader.
    Read(AfterRead, Option<LeaderWait>),
    Write(Call, PendingWrite, Until),
    Batch(Batch),
}

/// Checks a write as the service does, and sets the fields that depend on the caller.
fn authorize(access: &AuthStore, caller: &Caller, request: &mut Request) -> bool {
    request.accounts_version = access.accounts_version_for(caller);
    request.owner = access.owner_of(caller, 0).map(|it| Bytes::copy_from_slice(it.as_bytes()));
    request.name_caller(caller.known_name().unwrap_or_default());
    access.allow(caller, &[Permission::all(Verb::Write)], 0).is_ok()
}

impl Sim {
    /// A client sends a request. If the node is down or paused, it gets no response.
    pub(super) fn request(
        &mut self,
        node: usize,
        origin: Origin,
        token: &str,
        operation: Operation,
    ) -> Result<(), Violation> {
        if !self.is_running(node) {
            return Ok(());
        }
        let call = self.call(node, origin, DEADLINE_US);
        if let Some(caller) = accounts::authenticate(&self.frontend(node).access.current(), token) {
            return self.execute(Call { caller, ..call }, operation);
        }
        self.read(node, call.deadline_us, AfterRead::Authenticate(call, token.into(), operation))
    }

    fn call(&self, node: usize, origin: Origin, timeout_us: u64) -> Call {
        let deadline_us = self.now + timeout_us;
        Call { node, origin, caller: Caller::Anonymous, deadline_us, rules: self.model.rules }
    }

    fn frontend(&mut self, node: usize) -> &mut Frontend {
        self.nodes[node].frontend.as_mut().expect("the node runs")
    }

    fn core(&self, node: usize) -> &Core<Wait> {
        self.nodes[node].core.as_ref().expect("the node runs")
    }

    fn stale_view(&self, node: usize) -> View {
        let core = self.core(node);
        View::new(core.published().snapshot()).at(core.time_ms().load(Relaxed))
    }

    /// `None` while the database is corrupt or being rebuilt.
    fn guarded_view(&mut self, node: usize) -> Option<View> {
        self.frontend(node).accounts.guarded_view().ok().flatten()
    }

    fn park(&mut self, node: usize, deadline_us: u64, waiting: Waiting) -> Ticket {
        self.order += 1;
        let ticket = self.order;
        self.frontend(node).waiting.insert(ticket, (deadline_us, waiting));
        ticket
    }

    fn park_write(&mut self, call: Call, write: PendingWrite, until: Until) -> Ticket {
        self.park(call.node, call.deadline_us, Waiting::Write(call, write, until))
    }

    fn leader_wait(&self, node: usize) -> LeaderWait {
        LeaderWait { known: self.core(node).raft().leader(), until_us: self.now + LEADER_POLL_US }
    }

    fn execute(&mut self, call: Call, operation: Operation) -> Result<(), Violation> {
        let Call { node, deadline_us, .. } = call;
        let mut request = match operation {
            Operation::Read(Consistency::Stale) => {
                let view = self.guarded_view(node);
                return self.after_read(node, AfterRead::Respond(call, Consistency::Stale), view);
            }
            Operation::Read(consistency) => {
                return self.read(node, deadline_us, AfterRead::Respond(call, consistency));
            }
            Operation::Write(request) => request,
        };
        if !authorize(&self.frontend(node).access.current(), &call.caller, &mut request) {
            return self.respond(&call, Response::Rejected);
        }
        request.wall_ms = self.now;
        match proven_rules(&self.stale_view(node), request.metadata_rules()) {
            Some(rules) => self.encode(call, request, rules),
            None => self.read(node, deadline_us, AfterRead::Encode(call, request)),
        }
    }

    fn read(&mut self, node: usize, deadline_us: u64, then: AfterRead) -> Result<(), Violation> {
        let trusts_lease = matches!(then, AfterRead::Respond(_, Consistency::Lease));
        let waits = vec![Wait::Call(self.park(node, deadline_us, Waiting::Read(then, None)))];
        self.event(node, if trusts_lease { Event::LeaseRead(waits) } else { Event::Read(waits) })
    }

    /// Without a view, the read has failed.
    fn after_read(
        &mut self,
        node: usize,
        then: AfterRead,
        view: Option<View>,
    ) -> Result<(), Violation> {
        let access = self.frontend(node).access.current();
        match (then, view) {
            (AfterRead::Authenticate(call, token, operation), Some(_))
                if let Some(caller) = accounts::authenticate(&access, &token) =>
            {
                self.execute(Call { caller, ..call }, operation)
            }
            (AfterRead::Respond(call, consistency), Some(view))
                if access.allow(&call.caller, &[Permission::all(Verb::Read)], 0).is_ok() =>
            {
                self.respond(&call, Response::Read(view, consistency))
            }
            (AfterRead::Encode(call, request), Some(view)) => {
                let rules = view.rules().min(request.metadata_rules());
                self.encode(call, request, rules)
            }
            (
                AfterRead::Authenticate(call, ..)
                | AfterRead::Respond(call, _)
                | AfterRead::Encode(call, _),
                _,
            ) => self.respond(&call, Response::Rejected),
        }
    }

    fn encode(&mut self, call: Call, request: Box<Request>, rules: Rules) -> Result<(), Violation> {
        if rules < call.rules.min(request.metadata_rules()) {
            let id = self.nodes[call.node].id;
            let active = call.rules;
            return Err(Violation(format!(
                "{id} writes with {rules:?} in a cluster with {active:?}"
            )));
        }
        self.propose(call, PendingWrite::new(request, rules))
    }

    fn propose(&mut self, call: Call, write: PendingWrite) -> Result<(), Violation> {
        let node = call.node;
        if let Some(error) = self.lack_of_space(node, &write) {
            return self.after_proposal(call, write, Err(error));
        }
        let raft = self.core(node).raft();
        let led_term = raft.is_leader().then(|| raft.term().0);
        let step = write
            .renewal()
            .and_then(|renewal| Some(renewal.next_step(&self.guarded_view(node)?, led_term)));
        match step.unwrap_or(RenewalStep::Propose) {
            RenewalStep::Propose => {
                let payload = write.payload().clone();
                let wait = Wait::Call(self.park_write(call, write, Until::Applied));
                self.event(node, Event::Propose(vec![(wait, payload)]))
            }
            RenewalStep::Respond(applied) => self.after_proposal(call, write, Ok(applied)),
            RenewalStep::Batch(ids) => {
                let ticket = self.park_write(call, write, Until::Renewed);
                let is_first = self.frontend(node).renewals.add(ids, ticket);
                if is_first { self.next_batch(node) } else { Ok(()) }
            }
        }
    }

    fn after_proposal(
        &mut self,
        call: Call,
        mut write: PendingWrite,
        result: WriteResult,
    ) -> Result<(), Violation> {
        let view = self.stale_view(call.node);
        let attempt = result.map(|it| (it, WriteReceipt::of(&view, 0)));
        drop(view);
        if let Origin::Follower { node, ticket } = call.origin {
            let reply = self.travels(call.node, node).then(|| encode_reply(&attempt));
            self.send_call(node, CallEvent::Reply(ticket, reply.ok_or(LOST)));
            return Ok(());
        }
        let step = write.after_proposal(self.nodes[call.node].id, attempt);
        self.take_step(call, write, step)
    }

    fn take_step(
        &mut self,
        call: Call,
        write: PendingWrite,
        step: WriteStep,
    ) -> Result<(), Violation> {
        let until = match step {
            WriteStep::Forward(leader) => {
                self.forward(call, write, leader);
                return Ok(());
            }
            WriteStep::Respond(attempt) => {
                let result = attempt.map(|(applied, _)| applied).map_err(|it| write.failure(it));
                return self.respond(&call, Response::Write(result));
            }
            WriteStep::AwaitLeader => match self.core(call.node).unavailable() {
                Some(why @ Unavailable::Removed) => {
                    return self.end_write(call, write, Err(WriteError::Unavailable(why)));
                }
                _ => Until::Leader(self.leader_wait(call.node)),
            },
            WriteStep::AwaitDeletions(receipt) => Until::Deletions(receipt),
            WriteStep::AwaitAccounts { version, receipt } => Until::Accounts(version, receipt),
        };
        self.park_write(call, write, until);
        Ok(())
    }

    fn end_write(
        &mut self,
        call: Call,
        write: PendingWrite,
        end: Attempt,
    ) -> Result<(), Violation> {
        self.take_step(call, write, WriteStep::Respond(end))
    }

    fn forward(&mut self, call: Call, write: PendingWrite, leader: NodeId) {
        self.report.forwarded += 1;
        let from = call.node;
        let payload = write.payload().clone();
        let timeout_us = call.deadline_us.saturating_sub(self.now);
        let ticket = self.park_write(call, write, Until::Reply(leader));
        match self
            .reached(from, leader, engine::Channel::Bulk)
            .filter(|to| self.nodes[*to].core.is_some())
        {
            Some(to) if self.travels(from, to) => {
                self.send_call(to, CallEvent::Forwarded { from, ticket, payload, timeout_us });
            }
            // The connection is reset, or it hangs until the deadline.
            Some(_) if self.rng.below(4) == 0 => {}
            Some(_) => self.send_call(from, CallEvent::Reply(ticket, Err(LOST))),
            None => {
                let refused = Err(WriteError::NotLeader(None));
                self.send_call(from, CallEvent::Reply(ticket, refused));
            }
        }
    }

    /// Whether a request or a reply between two nodes arrives.
    fn travels(&mut self, from: usize, to: usize) -> bool {
        !(self.cut[from][to] || (self.chaos && self.rng.below(1000) < self.plan.faults.loss))
    }

    fn send_call(&mut self, node: usize, event: CallEvent) {
        let longest = if self.chaos { self.plan.faults.delay_us } else { 500 };
        let delay = 100 + self.rng.below(longest);
        self.later(delay, Happening::Call { node, event });
    }

    fn next_batch(&mut self, node: usize) -> Result<(), Violation> {
        let (renewals, leases) = self.frontend(node).renewals.take();
        if renewals.is_empty() {
            return Ok(());
        }
        let payload = leases.command().encode();
        let batch = Waiting::Batch(Batch { renewals, leases });
        let wait = Wait::Call(self.park(node, self.now + DEADLINE_US, batch));
        self.event(node, Event::Propose(vec![(wait, payload)]))
    }

    fn finish_batch(
        &mut self,
        node: usize,
        batch: Batch,
        outcome: WriteResult,
    ) -> Result<(), Violation> {
        let split = outcome.map(|applied| batch.leases.split(applied));
        for (ids, ticket) in batch.renewals {
            let own = split.as_ref().map(|split| split(&ids)).map_err(WriteError::clone);
            self.answer_call(node, ticket, Answer::Write { result: own, steps: 0 });
        }
        self.next_batch(node)
    }

    /// A task continues a little after its answer, and the node may have moved on by then.
    pub(super) fn answer_call(&mut self, node: usize, ticket: Ticket, answer: Answer) {
        let delay = self.rng.below(300);
        self.later(delay, Happening::Call { node, event: CallEvent::Answer(ticket, answer) });
    }

    fn unpark(&mut self, node: usize, ticket: Ticket) -> Option<(u64, Waiting)> {
        self.nodes[node].frontend.as_mut()?.waiting.remove(&ticket)
    }

    pub(super) fn continue_call(&mut self, node: usize, event: CallEvent) -> Result<(), Violation> {
        match event {
            CallEvent::Forwarded { from, ticket, .. } if self.nodes[node].core.is_none() => {
                self.send_call(from, CallEvent::Reply(ticket, Err(LOST)));
                Ok(())
            }
            CallEvent::Forwarded { from, ticket, payload, timeout_us } => {
                let call = self.call(node, Origin::Follower { node: from, ticket }, timeout_us);
                self.propose(call, PendingWrite::forwarded(payload).expect("we encoded it"))
            }
            CallEvent::Reply(ticket, reply) => {
                let Some((_, Waiting::Write(call, mut write, _))) = self.unpark(node, ticket)
                else {
                    return Ok(());
                };
                let attempt = reply.and_then(|bytes| decode_reply(bytes).expect("we encoded it"));
                let step = write.after_forward(attempt);
                self.take_step(call, write, step)
            }
            CallEvent::Answer(ticket, answer) => match self.unpark(node, ticket) {
                Some((deadline_us, waiting)) => {
                    self.answered_call(node, deadline_us, waiting, answer)
                }
                None => Ok(()),
            },
        }
    }

    fn answered_call(
        &mut self,
        node: usize,
        deadline_us: u64,
        waiting: Waiting,
        answer: Answer,
    ) -> Result<(), Violation> {
        match (waiting, answer) {
            (Waiting::Read(then, _), Answer::Readable) => {
                let view = self.guarded_view(node);
                let SimNode { id, rules, .. } = self.nodes[node];
                if let Some(active) = view.as_ref().map(View::rules)
                    && rules == NEWEST
                    && active < state::PREVIOUS_RULES
                {
                    return Err(Violation(format!("{id} serves under feature version {active}")));
                }
                self.after_read(node, then, view)
            }
            (Waiting::Read(then, _), _) if self.core(node).unavailable().is_some() => {
                self.after_read(node, then, None)
            }
            (Waiting::Read(then, _), Answer::NotReadable(_)) => {
                self.park(node, deadline_us, Waiting::Read(then, Some(self.leader_wait(node))));
                Ok(())
            }
            (Waiting::Write(call, write, Until::Renewed), Answer::Write { result, .. }) => {
                let renewal = write.renewal().expect("it was in a batch");
                let result = result.map(|it| renewal.after_batch(&self.stale_view(node), it));
                self.after_proposal(call, write, result)
            }
            (Waiting::Write(call, write, _), Answer::Write { result, .. }) => {
                self.after_proposal(call, write, result)
            }
            (Waiting::Batch(batch), Answer::Write { result, .. }) => {
                self.finish_batch(node, batch, result)
            }
            (_, answer) => Err(Violation(format!("a request ended in {answer:?}"))),
        }
    }

    /// At each tick: continues the calls whose wait has ended, and copies the accounts. The product
    /// copies them sooner, but also after readers can see the entry.
    pub(super) fn poll_calls(&mut self, node: usize) -> Result<(), Violation> {
        let Some(frontend) = &self.nodes[node].frontend else { return Ok(()) };
        frontend.accounts.follow(self.core(node).applied().0);
        let is_due = |(_, (deadline_us, waiting)): &(&Ticket, &(u64, Waiting))| {
            *deadline_us <= self.now || self.has_waited(node, waiting)
        };
        let due: Vec<Ticket> = frontend.waiting.iter().filter(is_due).map(|it| *it.0).collect();
        for ticket in due {
            match self.unpark(node, ticket) {
                Some((deadline_us, waiting)) if deadline_us <= self.now => {
                    self.time_out(node, waiting)?;
                }
                Some((deadline_us, waiting)) => self.retry(node, deadline_us, waiting)?,
                None => {}
            }
        }
        Ok(())
    }

    fn has_waited(&self, node: usize, waiting: &Waiting) -> bool {
        let leader = self.core(node).raft().leader();
        match waiting {
            Waiting::Read(_, Some(wait)) | Waiting::Write(_, _, Until::Leader(wait)) => {
                wait.known != leader || wait.until_us <= self.now
            }
            Waiting::Write(_, write, Until::Reply(to)) => write.abandons_forward(*to, leader),
            Waiting::Write(_, _, Until::Deletions(receipt)) => {
                self.stale_view(node).has_finished_deletions(receipt.revision)
            }
            Waiting::Write(_, _, Until::Accounts(version, _)) => {
                self.stale_view(node).applied().0 >= *version
            }
            _ => false,
        }
    }

    fn retry(&mut self, node: usize, deadline_us: u64, waiting: Waiting) -> Result<(), Violation> {
        match waiting {
            Waiting::Read(then, _) => self.read(node, deadline_us, then),
            Waiting::Write(call, mut write, Until::Reply(_)) => {
                let step = write.after_forward(Err(WriteError::LEADER_CHANGED));
                self.take_step(call, write, step)
            }
            Waiting::Write(call, mut write, Until::Accounts(version, receipt)) => {
                let access = self.frontend(node).access.current();
                let allows = |request: &mut Request| authorize(&access, &call.caller, request);
                let view = self.stale_view(node);
                let next = write.reauthorized(version, &allows).and_then(|request| {
                    Some((proven_rules(&view, request.metadata_rules())?, request))
                });
                let Some((rules, request)) = next else {
                    let rejection = Applied::AccountsChanged { version };
                    return self.end_write(call, write, Ok((rejection, receipt)));
                };
                self.report.reauthorized += 1;
                self.report.reauthorized_jwts += u64::from(matches!(call.caller, Caller::Jwt(_)));
                write.replace(request, rules);
                self.propose(call, write)
            }
            Waiting::Write(call, write, _) => self.propose(call, write),
            Waiting::Batch(_) => unreachable!("a batch waits only for the core"),
        }
    }

    fn time_out(&mut self, node: usize, waiting: Waiting) -> Result<(), Violation> {
        let late = WriteError::Unknown("not confirmed in time");
        let (call, write, until) = match waiting {
            Waiting::Read(then, _) => return self.after_read(node, then, None),
            Waiting::Batch(batch) => return self.finish_batch(node, batch, Err(late)),
            Waiting::Write(call, write, until) => (call, write, until),
        };
        let end = match until {
            Until::Applied | Until::Renewed => return self.after_proposal(call, write, Err(late)),
            Until::Reply(_) => Err(LOST),
            Until::Leader(_) => Err(WriteError::NoLeader),
            Until::Deletions(receipt) => Ok((Applied::Postponed, receipt)),
            Until::Accounts(version, receipt) => {
                Ok((Applied::AccountsChanged { version }, receipt))
            }
        };
        self.end_write(call, write, end)
    }

    fn respond(&mut self, call: &Call, response: Response) -> Result<(), Violation> {
        match call.origin {
            Origin::Client { client, attempt } => self.client_answered(client, attempt, response),
            Origin::Keeper { keeper, sent_us } => self.kept(keeper, sent_us, response),
            Origin::Administrator { revoked } => self.replaced_token(revoked, &response),
            Origin::Holder { token, sent_us } => self.check_holder(token, sent_us, &response),
            Origin::Follower { .. } => unreachable!("a follower gets an encoded reply"),
        }
        self.wrong.take().map_or(Ok(()), |why| Err(Violation(why)))
    }
}
