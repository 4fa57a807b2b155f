//! Proposes commands: checks quota and disk space, forwards to the leader, and retries while that
//! is safe.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::accounts::Reauthorize;
use super::renewals::PlainRenewal;
use super::{Handle, LEADER_POLL, PeerError, wait_for_leader};
use crate::node::clock::wall_ms;
use crate::node::runtime::executor::SubmitError;
use crate::node::runtime::status::RoleName;
use crate::node::runtime::task::{Task, Waiter};
use crate::peers::{self, LeaderPosition};
use engine::{Unavailable, WriteError, WriteResult};
use raft::types::NodeId;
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
    ) -> Result<(Applied, LeaderPosition), WriteError> {
        self.propose_authorized(Box::new(request.into()), timeout, &|_| false).await
    }

    /// Like [`Handle::propose_with_position`]. If the accounts have changed since the request was
    /// authorized, waits for them, and retries if `reauthorize` allows it. The request is boxed, because
    /// each nested future would otherwise have room for a copy.
    ///
    /// # Errors
    /// As [`Handle::propose`].
    pub async fn propose_authorized(
        &self,
        request: Box<Request>,
        timeout: Duration,
        reauthorize: Reauthorize<'_>,
    ) -> Result<(Applied, LeaderPosition), WriteError> {
        let mut is_uncertain = false;
        let outcome = self.propose_until(request, timeout, reauthorize, &mut is_uncertain).await;
        let unknown = WriteError::Unknown("an earlier attempt may have succeeded");
        outcome.map_err(|error| if is_uncertain { unknown } else { error })
    }

    /// Sets `is_uncertain` when it retries a renewal whose outcome is unknown.
    async fn propose_until(
        &self,
        mut request: Box<Request>,
        timeout: Duration,
        reauthorize: Reauthorize<'_>,
        is_uncertain: &mut bool,
    ) -> Result<(Applied, LeaderPosition), WriteError> {
        if request.command.grows() {
            self.within_quota()?;
        }
        let deadline = Instant::now() + timeout;
        let grows = request.command.grows();
        request.wall_ms = wall_ms();
        let (mut payload, mut renewed) = self.encode(request, timeout).await?;
        let mut status = self.shared.status.clone();
        loop {
            status.mark_unchanged();
            self.wait_for_space(grows, renewed.is_some(), deadline).await?;
            let proposed = self.propose_or_renew(payload.clone(), renewed.as_ref(), deadline);
            let result = match proposed.await {
                Ok(applied) => Ok((applied, self.seen())),
                Err(WriteError::NotLeader(Some(leader))) if leader != self.shared.us.node => {
                    // Boxed, so that writes on the leader do not pay for its size.
                    Box::pin(self.forward(leader, &payload, renewed.is_some(), deadline)).await
                }
                Err(error) => Err(error),
            };
            match result {
                Ok((Applied::Postponed, seen)) => {
                    if self.wait_for_deletions(seen, deadline).await {
                        continue;
                    }
                    return Ok((Applied::Postponed, seen));
                }
                Ok((Applied::AccountsChanged { version }, seen)) => {
                    let next =
                        Box::pin(self.reauthorized(&payload, version, reauthorize, deadline));
                    let Some(request) = next.await else {
                        return Ok((Applied::AccountsChanged { version }, seen));
                    };
                    let left = deadline.saturating_duration_since(Instant::now());
                    (payload, renewed) = self.encode(request, left).await?;
                    continue;
                }
                // The command was certainly not applied, so the next leader may get it.
                Err(WriteError::NotLeader(_)) => {}
                // Renewals are safe to retry.
                Err(WriteError::LEADER_CHANGED) if renewed.is_some() => *is_uncertain = true,
                result => return result,
            }
            if let Some(why @ Unavailable::Removed) = self.unavailable() {
                return Err(WriteError::Unavailable(why));
            }
            if !wait_for_leader(&mut status, deadline).await {
                return Err(WriteError::NoLeader);
            }
        }
    }

    /// Encodes a request with all fields that the cluster's members can decode. Consumes it, so that
    /// a large value is in memory only once during replication.
    async fn encode(
        &self,
        mut request: Box<Request>,
        timeout: Duration,
    ) -> WriteResult<(Bytes, Option<PlainRenewal>)> {
        let rules = self.rules_for(request.metadata_rules(), timeout).await?;
        request.restrict_to(rules);
        Ok((request.encode(), PlainRenewal::of(&request)))
    }

    async fn forward(
        &self,
        leader: NodeId,
        payload: &Bytes,
        is_renewal: bool,
        deadline: Instant,
    ) -> WriteResult<(Applied, LeaderPosition)> {
        let left = deadline.saturating_duration_since(Instant::now());
        let trace = self.trace.as_deref();
        let forward = pin!(self.shared.peers.forward(leader, payload.clone(), left, trace));
        let result =
            if is_renewal { self.unless_lost(forward, leader).await } else { forward.await };
        if let Ok((_, seen)) = &result {
            self.shared.leader_revision.fetch_max(seen.revision, Ordering::Relaxed);
        }
        result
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
        let request = Request::decode(&payload)
            .ok_or_else(|| PeerError::Malformed("not a command of this version".into()))?;
        let result = async {
            let grows = request.command.grows();
            if grows {
                self.within_quota()?;
            }
            let deadline = Instant::now() + timeout;
            let renewed = PlainRenewal::of(&request);
            self.wait_for_space(grows, renewed.is_some(), deadline).await?;
            Ok((self.propose_or_renew(payload, renewed.as_ref(), deadline).await?, self.seen()))
        };
        Ok(peers::encode_reply(&result.await))
    }

    /// Waits until the deletions that postponed a command are finished. Returns `false` if that
    /// takes until the deadline.
    async fn wait_for_deletions(&self, seen: LeaderPosition, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        Box::pin(self.until(left, |view| view.has_finished_deletions(seen.revision))).await
    }

    /// Revision and time of the state on this node.
    fn seen(&self) -> LeaderPosition {
        let view = self.stale_view();
        LeaderPosition { revision: view.revision(), time_ms: view.time_ms() }
    }

    /// Rejects writes that grow the database, if it has reached its quota. While an operator's
    /// alarm is raised, the quota is 0.
    pub fn within_quota(&self) -> Result<(), WriteError> {
        // The history does not count: it has limits of its own, and a delete must make space at
        // once.
        let view = self.stale_view();
        let actual = self.shared.status.borrow().db_live_bytes.saturating_sub(view.past_bytes());
        let is_stopped = view.alarms().is_ok_and(|raised| !raised.is_empty());
        let limit = if is_stopped { 0 } else { self.shared.quota };
        if actual >= limit { Err(WriteError::Full { limit, actual }) } else { Ok(()) }
    }

    /// Rejects a write if the leader's disk is full. During a leadership transfer the write waits
    /// instead, so that it does not use up the remaining space.
    async fn wait_for_space(
        &self,
        grows: bool,
        only_renews: bool,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        while !self.has_space(grows, only_renews) {
            if self.shared.throttle.must_lead() || Instant::now() >= deadline {
                return Err(WriteError::NoSpace);
            }
            tokio::time::sleep(LEADER_POLL).await;
        }
        Ok(())
    }

    /// Whether there is disk space for a command. Always true on a follower, which forwards the
    /// command to a leader that may have space.
    fn has_space(&self, grows: bool, only_renews: bool) -> bool {
        let throttle = &self.shared.throttle;
        if only_renews || !throttle.no_space() {
            return true;
        }
        let status = self.shared.status.borrow();
        let refuses = if grows {
            throttle.refuses_growth(status.db_size_bytes, status.db_live_bytes)
        } else {
            throttle.is_exhausted()
        };
        !refuses || status.role != RoleName::Leader
    }

    /// Proposes a command locally. On the leader, lease renewals are batched into a shared entry.
    async fn propose_or_renew(
        &self,
        payload: Bytes,
        renewal: Option<&PlainRenewal>,
        deadline: Instant,
    ) -> WriteResult {
        if let Some(renewal) = renewal
            && let Some(result) = Box::pin(self.renew_in_batch(renewal, deadline)).await
        {
            return result;
        }
        self.propose_here(payload, deadline).await
    }

    /// Proposes a command to this node, without forwarding it.
    pub(super) async fn propose_here(&self, payload: Bytes, deadline: Instant) -> WriteResult {
        let (waiter, answer) = Waiter::new(Waiter::Command);
        let task = Task::Propose(waiter, payload);
        self.shared.inbox.submit(task).await.map_err(|error| match error {
            SubmitError::Full => WriteError::Overloaded,
            SubmitError::Stopped => WriteError::Draining,
        })?;
        match timeout_at(deadline, answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(WriteError::Unknown("the node stopped")),
            Err(_) => Err(WriteError::Unknown("not confirmed in time")),
        }
    }
}
