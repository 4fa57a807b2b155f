//! Proposes commands: checks quota and disk space, and carries out the forwarding and the retries
//! that [`PendingWrite`] decides on.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::{Handle, LEADER_POLL, PeerError, wait_for_leader};
use crate::node::clock::wall_ms;
use crate::node::runtime::status::RoleName;
use crate::peers;
use engine::{
    Admission, Attempt, DbBytes, PendingWrite, Reauthorize, Unavailable, WriteError, WriteReceipt,
    WriteResult, WriteStep, encode_reply,
};
use state::{Applied, Request};

/// Largest body of `POST /v1/raft/propose`: a command with the longest key and value.
pub const FORWARDED_MAX: u64 = wire::FRAMES_MAX as u64;

impl Handle {
    /// Replicates a command and returns its result, once a majority has it on disk and the leader
    /// has applied it. A follower forwards it to the leader, once. While no node leads, the command
    /// waits here, not yet proposed, until `timeout`.
    ///
    /// # Errors
    /// See [`WriteError`]; all but `Unknown` mean that nothing was changed.
    pub async fn propose(
        &self,
        request: impl Into<Request>,
        timeout: Duration,
    ) -> Result<Applied, WriteError> {
        self.propose_with_position(request, timeout).await.map(|(applied, _)| applied)
    }

    /// Like [`Handle::propose`], and also returns the revision and time of the state where the
    /// command was applied.
    ///
    /// # Errors
    /// As [`Handle::propose`].
    pub async fn propose_with_position(
        &self,
        request: impl Into<Request>,
        timeout: Duration,
    ) -> Result<(Applied, WriteReceipt), WriteError> {
        self.propose_authorized(Box::new(request.into()), 0, timeout, &|_| false).await
    }

    /// Like [`Handle::propose_with_position`]. If the accounts have changed since the request was
    /// authorized, waits for them, and retries if `reauthorize` allows it. The request is boxed, because
    /// each nested future would otherwise have room for a copy. On a follower, the writes of different
    /// values of `caller` take turns.
    ///
    /// # Errors
    /// As [`Handle::propose`].
    pub async fn propose_authorized(
        &self,
        mut request: Box<Request>,
        caller: u64,
        timeout: Duration,
        reauthorize: Reauthorize<'_>,
    ) -> Attempt {
        if request.command.grows() {
            self.within_quota()?;
        }
        let deadline = Instant::now() + timeout;
        request.wall_ms = wall_ms();
        let rules = self.rules_for(request.metadata_rules(), timeout).await?;
        let mut write = PendingWrite::new(request, rules);
        let outcome = self.propose_until(&mut write, caller, reauthorize, deadline).await;
        outcome.map_err(|error| write.failure(error))
    }

    async fn propose_until(
        &self,
        write: &mut PendingWrite,
        caller: u64,
        reauthorize: Reauthorize<'_>,
        deadline: Instant,
    ) -> Attempt {
        let mut leader_changes = self.shared.leader.clone();
        let mut postponed_steps = 0;
        loop {
            leader_changes.mark_unchanged();
            self.wait_for_space(write, deadline).await?;
            let proposed = self.propose_or_renew(write, deadline).await;
            let attempt = proposed.map(|(applied, steps)| (applied, self.seen(steps)));
            // The rare steps are boxed, so that writes on the leader do not pay for their size.
            let mut step = write.after_proposal(self.shared.us.node, attempt);
            if let WriteStep::Forward(leader) = step {
                let attempt = Box::pin(self.forward(leader, write, caller, deadline)).await;
                step = write.after_forward(attempt);
            }
            match step {
                WriteStep::Respond(mut attempt) => {
                    if let Ok((_, receipt)) = &mut attempt {
                        receipt.steps += postponed_steps;
                    }
                    return attempt;
                }
                WriteStep::AwaitDeletions(mut receipt) => {
                    postponed_steps += receipt.steps;
                    receipt.steps = postponed_steps;
                    if !self.wait_for_deletions(receipt, deadline).await {
                        return Ok((Applied::Postponed, receipt));
                    }
                }
                WriteStep::AwaitAccounts { version, receipt } => {
                    if !Box::pin(self.reauthorize(write, version, reauthorize, deadline)).await? {
                        return Ok((Applied::AccountsChanged { version }, receipt));
                    }
                }
                WriteStep::AwaitLeader | WriteStep::Forward(_) => {
                    if let Some(why @ Unavailable::Removed) = self.unavailable() {
                        return Err(WriteError::Unavailable(why));
                    }
                    if self.shared.batches.isolated.initialized() {
                        return Err(WriteError::Draining);
                    }
                    if !wait_for_leader(&mut leader_changes, deadline).await {
                        return Err(WriteError::NoLeader);
                    }
                }
            }
        }
    }

    /// Updates a write that outdated accounts had authorized. Returns `false` if this node does not
    /// get the accounts of `version` in time, or if they deny it.
    async fn reauthorize(
        &self,
        write: &mut PendingWrite,
        version: u64,
        reauthorize: Reauthorize<'_>,
        deadline: Instant,
    ) -> WriteResult<bool> {
        let Some(left) = deadline.checked_duration_since(Instant::now()) else { return Ok(false) };
        if !self.reached(version, left).await || self.shared.accounts.reach(version).is_err() {
            return Ok(false);
        }
        let Some(request) = write.reauthorized(version, reauthorize) else { return Ok(false) };
        let left = deadline.saturating_duration_since(Instant::now());
        let rules = self.rules_for(request.metadata_rules(), left).await?;
        write.replace(request, rules);
        Ok(true)
    }

    /// Handles `POST /v1/raft/propose`, a command that a follower forwarded, and returns the
    /// encoded reply. It is never forwarded again.
    pub async fn peer_propose(&self, body: Bytes) -> Result<Bytes, PeerError> {
        let (payload, timeout) =
            peers::decode_forwarded(self.shared.us, body).ok_or_else(|| {
                PeerError::Misdirected(
                    "not a command forwarded to this node of this cluster".into(),
                )
            })?;
        let write = PendingWrite::forwarded(payload)
            .ok_or_else(|| PeerError::Malformed("not a command of this version".into()))?;
        let result = async {
            if write.grows() {
                self.within_quota()?;
            }
            let deadline = Instant::now() + timeout;
            self.wait_for_space(&write, deadline).await?;
            let (applied, steps) = self.propose_or_renew(&write, deadline).await?;
            Ok((applied, self.seen(steps)))
        };
        Ok(encode_reply(&result.await))
    }

    /// Waits until the deletions that postponed a command are finished. Returns `false` if that
    /// takes until the deadline.
    async fn wait_for_deletions(&self, seen: WriteReceipt, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        Box::pin(self.until(left, |view| view.has_finished_deletions(seen.revision))).await
    }

    /// Revision and time of the state on this node, after a command that took `steps`.
    fn seen(&self, steps: u64) -> WriteReceipt {
        WriteReceipt::of(&self.stale_view(), steps)
    }

    /// `storage.quota`, which may be stored in the cluster.
    #[must_use]
    pub fn quota(&self) -> u64 {
        self.shared.settings.quota()
    }

    /// The bytes that one caller's leases and locks may take: `storage.lease_bytes`.
    #[must_use]
    pub fn lease_allowance(&self) -> u64 {
        self.shared.settings.lease_allowance()
    }

    /// Rejects writes that grow the database, if it has reached its quota. While an operator's
    /// alarm is raised, the quota is 0.
    pub fn within_quota(&self) -> Result<(), WriteError> {
        // The history does not count: it has limits of its own, and a delete must make space at
        // once.
        let view = self.stale_view();
        let actual = self.shared.status.borrow().db_live_bytes.saturating_sub(view.past_bytes());
        let is_stopped = view.alarms().is_ok_and(|raised| !raised.is_empty());
        let settings = &self.shared.settings;
        if actual >= settings.quota() {
            // The quota may have been raised since the last tick.
            settings.refresh();
        }
        let limit = if is_stopped { 0 } else { settings.quota() };
        if actual >= limit { Err(WriteError::QuotaExceeded { limit, actual }) } else { Ok(()) }
    }

    /// Rejects a write if the leader's disk is full. During a leadership transfer the write waits
    /// instead, so that it does not use up the remaining space.
    async fn wait_for_space(&self, write: &PendingWrite, deadline: Instant) -> WriteResult<()> {
        loop {
            match self.admission(write) {
                Admission::Propose => return Ok(()),
                Admission::Wait if Instant::now() < deadline => {
                    tokio::time::sleep(LEADER_POLL).await
                }
                Admission::Wait | Admission::Reject => return Err(WriteError::NoSpace),
            }
        }
    }

    fn admission(&self, write: &PendingWrite) -> Admission {
        let space = self.shared.space.get();
        if !space.is_full() {
            return Admission::Propose;
        }
        let status = self.shared.status.borrow();
        if status.role != RoleName::Leader {
            return Admission::Propose;
        }
        space.admits(write, DbBytes { size: status.db_size_bytes, live: status.db_live_bytes })
    }

    /// Proposes a command locally. On the leader, lease renewals are batched into a shared entry.
    async fn propose_or_renew(
        &self,
        write: &PendingWrite,
        deadline: Instant,
    ) -> WriteResult<(Applied, u64)> {
        if self.is_blocked() {
            return Err(WriteError::Unavailable(Unavailable::Blocked));
        }
        if let Some(renewal) = write.renewal()
            && let Some(result) = Box::pin(self.renew_in_batch(renewal, deadline)).await
        {
            return result.map(|applied| (applied, 0));
        }
        self.propose_here(write.payload().clone(), deadline).await
    }

    /// Proposes a command to this node, without forwarding it. Returns its result and its steps.
    pub(super) async fn propose_here(
        &self,
        payload: Bytes,
        deadline: Instant,
    ) -> WriteResult<(Applied, u64)> {
        let result = timeout_at(deadline, self.shared.batches.propose(payload)).await;
        result.unwrap_or(Err(WriteError::Unknown("not confirmed in time")))
    }
}
