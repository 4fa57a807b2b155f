//! Decides what a node does with a client's write after each attempt: forward it, wait and retry,
//! or respond. The caller proposes, sends and waits.
//!
//! A command is proposed again only if the previous attempt certainly had no effect, or if it only
//! renews leases. A retry has every field of the first attempt.

use bytes::Bytes;

use crate::renewals::{PlainRenewal, RenewalBatch};
use crate::write::{WriteError, WriteReceipt, WriteResult};
use raft::types::{NodeId, Rules};
use state::{Applied, Command, Request, View};

/// The result of one attempt, and the state that the leader had after it.
pub type Attempt = WriteResult<(Applied, WriteReceipt)>;

/// Checks a request against the current accounts and updates it. Returns whether it is allowed.
pub type Reauthorize<'a> = &'a (dyn Fn(&mut Request) -> bool + Sync);

/// The feature version for a request that needs `wanted`, if the local state proves it. A lower
/// local version proves nothing, because that state may be empty or outdated: the caller then
/// needs a linearizable view.
#[inline]
#[must_use]
pub fn proven_rules(local: &View, wanted: Rules) -> Option<Rules> {
    (local.rules() >= wanted).then_some(wanted)
}

/// What to do after an attempt.
#[derive(Debug, PartialEq, Eq)]
pub enum WriteStep {
    /// Send the payload to this node, and pass the result to [`PendingWrite::after_forward`].
    Forward(NodeId),
    /// Propose again once the leader has changed, or after a short pause.
    AwaitLeader,
    /// Propose again once this node has finished the deletions up to its revision. On timeout,
    /// respond with [`Applied::Postponed`].
    AwaitDeletions(WriteReceipt),
    /// Call [`PendingWrite::reauthorized`] once this node has the accounts of `version`. On
    /// timeout or denial, respond with [`Applied::AccountsChanged`].
    AwaitAccounts {
        version: u64,
        receipt: WriteReceipt,
    },
    Respond(Attempt),
}

/// A write that has no response yet.
#[derive(Clone, Debug)]
pub struct PendingWrite {
    payload: Bytes,
    renewal: Option<PlainRenewal>,
    grows: bool,
    is_urgent: bool,
    /// An earlier attempt may have succeeded.
    is_uncertain: bool,
}

impl PendingWrite {
    /// Encodes the fields that a cluster with `rules` can decode. Consumes the request, so that a
    /// large value is in memory only once during replication.
    #[must_use]
    pub fn new(mut request: Box<Request>, rules: Rules) -> Self {
        request.restrict_to(rules);
        Self::of(&request, request.encode())
    }

    /// A write that a follower has forwarded. `None` if this version cannot decode it.
    #[must_use]
    pub fn forwarded(payload: Bytes) -> Option<Self> {
        Some(Self::of(&Request::decode(&payload)?, payload))
    }

    /// This renewal for the leases of a batch, whose requests must have the same authority.
    #[must_use]
    pub fn renewing(&self, batch: &RenewalBatch) -> Self {
        let own = Request::decode(&self.payload).expect("a payload that this node has encoded");
        let request = Request { command: batch.command(), ..own };
        Self::of(&request, request.encode())
    }

    fn of(request: &Request, payload: Bytes) -> Self {
        let renewal = PlainRenewal::of(request);
        let is_urgent = matches!(
            request.command,
            Command::KeepAlive { .. }
                | Command::Unlock { .. }
                | Command::LeaveLine { .. }
                | Command::Revoke { .. }
        );
        Self { payload, renewal, grows: request.command.grows(), is_urgent, is_uncertain: false }
    }

    #[inline]
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    #[inline]
    pub fn renewal(&self) -> Option<&PlainRenewal> {
        self.renewal.as_ref()
    }

    /// Whether the command can make the database larger.
    #[inline]
    pub fn grows(&self) -> bool {
        self.grows
    }

    /// Whether it renews or releases a lease or lock, and so must not wait behind other writes.
    #[inline]
    pub fn is_urgent(&self) -> bool {
        self.is_urgent
    }

    /// The step after node `us` has proposed the write to itself.
    #[inline]
    pub fn after_proposal(&mut self, us: NodeId, attempt: Attempt) -> WriteStep {
        match attempt {
            Err(WriteError::NotLeader(Some(leader))) if leader != us => WriteStep::Forward(leader),
            attempt => self.after(attempt),
        }
    }

    /// The step after the write was forwarded. It is never [`WriteStep::Forward`].
    pub fn after_forward(&mut self, attempt: Attempt) -> WriteStep {
        match attempt {
            Err(WriteError::Unknown(_)) if self.renewal.is_some() => {
                self.after(Err(WriteError::LEADER_CHANGED))
            }
            attempt => self.after(attempt),
        }
    }

    #[inline]
    fn after(&mut self, attempt: Attempt) -> WriteStep {
        match attempt {
            Ok((Applied::Postponed, receipt)) => WriteStep::AwaitDeletions(receipt),
            Ok((Applied::AccountsChanged { version }, receipt)) => {
                WriteStep::AwaitAccounts { version, receipt }
            }
            Err(WriteError::NotLeader(_)) => WriteStep::AwaitLeader,
            Err(WriteError::LEADER_CHANGED) if self.renewal.is_some() => {
                self.is_uncertain = true;
                WriteStep::AwaitLeader
            }
            attempt => WriteStep::Respond(attempt),
        }
    }

    /// Whether to stop waiting for the reply of `forwarded_to`, and to continue with
    /// [`WriteError::LEADER_CHANGED`]. A lease must not expire while its renewal waits for a
    /// former leader.
    #[must_use]
    pub fn abandons_forward(&self, forwarded_to: NodeId, leader: Option<NodeId>) -> bool {
        self.renewal.is_some() && leader.is_some_and(|leader| leader != forwarded_to)
    }

    /// The request for [`Self::replace`], if accounts of at least `version` allow it.
    pub fn reauthorized(&self, version: u64, authorize: Reauthorize<'_>) -> Option<Box<Request>> {
        let mut request = Box::new(Request::decode(&self.payload)?);
        let is_allowed = authorize(&mut request);
        (is_allowed && request.accounts_version.is_none_or(|it| it >= version)).then_some(request)
    }

    /// Continues with the result of [`Self::reauthorized`].
    pub fn replace(&mut self, request: Box<Request>, rules: Rules) {
        *self = Self { is_uncertain: self.is_uncertain, ..Self::new(request, rules) };
    }

    /// The error for the client. It must not claim that nothing changed if an earlier attempt may
    /// have succeeded.
    #[must_use]
    pub fn failure(&self, error: WriteError) -> WriteError {
        if self.is_uncertain {
            WriteError::Unknown("an earlier attempt may have succeeded")
        } else {
            error
        }
    }
}

#[cfg(test)]
mod tests {
    use state::{Idempotency, RULES};

    use super::*;

    const US: NodeId = NodeId(1);
    const LEADER: NodeId = NodeId(2);
    const LOST: WriteError = WriteError::Unknown("the leader did not respond");

    fn pending(request: impl Into<Request>) -> PendingWrite {
        PendingWrite::new(Box::new(request.into()), RULES)
    }

    fn revocation() -> Request {
        Command::Revoke { id: 7 }.into()
    }

    fn renewal() -> Request {
        Command::KeepAlive { ids: vec![7] }.into()
    }

    fn named(request: Request) -> Request {
        Request { idempotency: Some(Idempotency { key: "key".into(), fingerprint: 1 }), ..request }
    }

    #[test]
    fn a_write_is_forwarded_once_and_never_to_the_node_itself() {
        let mut write = pending(revocation());
        let not_leader = |leader| Err(WriteError::NotLeader(leader));
        assert_eq!(write.after_proposal(US, not_leader(Some(LEADER))), WriteStep::Forward(LEADER));
        assert_eq!(write.after_forward(not_leader(Some(NodeId(3)))), WriteStep::AwaitLeader);
        assert_eq!(write.after_proposal(US, not_leader(Some(US))), WriteStep::AwaitLeader);
        assert_eq!(write.after_proposal(US, not_leader(None)), WriteStep::AwaitLeader);
        assert_eq!(write.failure(WriteError::NoLeader), WriteError::NoLeader);
    }

    #[test]
    fn only_plain_renewals_are_retried_after_an_unknown_outcome() {
        for request in [revocation(), named(revocation()), named(renewal())] {
            let mut write = pending(request);
            assert_eq!(write.after_forward(Err(LOST)), WriteStep::Respond(Err(LOST)));
            let changed = Err(WriteError::LEADER_CHANGED);
            assert_eq!(write.after_proposal(US, changed.clone()), WriteStep::Respond(changed));
            assert!(!write.abandons_forward(LEADER, Some(US)));
        }
        let mut write = pending(renewal());
        assert_eq!(write.after_forward(Err(LOST)), WriteStep::AwaitLeader);
        assert!(write.abandons_forward(LEADER, Some(US)));
        assert!(!write.abandons_forward(LEADER, Some(LEADER)));
        assert!(!write.abandons_forward(LEADER, None));
    }

    #[test]
    fn merged_renewals_keep_their_authority() {
        let of = |owner: &'static str, version| {
            pending(Request {
                owner: Some(owner.into()),
                accounts_version: Some(version),
                ..renewal()
            })
        };
        let authority = |write: PendingWrite| write.renewal.unwrap().authority;
        let mut batch = RenewalBatch::default();
        batch.add(&[9, 7]);
        let merged = PendingWrite::forwarded(of("a", 3).renewing(&batch).payload).unwrap();
        assert_eq!(merged.renewal().unwrap().ids, [7, 9]);
        let merged = authority(merged);
        assert_eq!(
            [of("a", 3), of("b", 3), of("a", 4)].map(|it| authority(it) == merged),
            [true, false, false]
        );
    }

    #[test]
    fn a_retried_renewal_never_fails_as_not_applied() {
        let mut write = pending(renewal());
        write.after_forward(Err(LOST));
        write.replace(Box::new(renewal()), RULES);
        assert!(matches!(write.failure(WriteError::NoLeader), WriteError::Unknown(_)));
    }

    #[test]
    fn reauthorization_needs_permission_and_the_newer_accounts() {
        let request = Request { accounts_version: Some(3), ..named(revocation()) };
        let write = pending(request.clone());
        let by = |version, is_allowed| {
            write.reauthorized(5, &|request| {
                request.accounts_version = Some(version);
                is_allowed
            })
        };
        assert_eq!(by(5, true), Some(Box::new(Request { accounts_version: Some(5), ..request })));
        assert_eq!(by(4, true), None);
        assert_eq!(by(5, false), None);
    }
}
