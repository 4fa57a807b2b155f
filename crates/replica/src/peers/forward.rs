//! Forwards commands from a follower to the leader, and returns the leader's reply.
//!
//! A forwarded command is never forwarded again, so there are no loops. A node that is not the
//! leader rejects it, and the forwarding node decides whether to retry.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use reqwest::RequestBuilder;
use serde::Deserialize;
use tokio::sync::oneshot;

use super::window::Slot;
use super::{Peer, Peers};
use crate::tasks;
use engine::{Attempt, WriteError, decode_reply};
use raft::types::{ClusterId, NodeId};
use telemetry::logs::Trace;
use wire::Address;

/// The size of the header: cluster id, receiver, and the time that the sender will wait in
/// milliseconds.
const HEADER: usize = 16 + 8 + 8;
/// How long after a command's timeout its connection still waits for the leader's reply.
const REPLY_MARGIN: Duration = Duration::from_secs(1);
/// A longer command ends with its request, which is charged for its memory.
const DETACHED_MAX: usize = 32 << 10;

/// Why there is no response from another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayError {
    /// The request was not sent.
    NotSent,
    /// The request may have arrived.
    Lost,
}

impl From<reqwest::Error> for RelayError {
    fn from(error: reqwest::Error) -> Self {
        if error.is_connect() { Self::NotSent } else { Self::Lost }
    }
}

impl From<RelayError> for WriteError {
    fn from(error: RelayError) -> Self {
        match error {
            RelayError::NotSent => Self::NotLeader(None),
            RelayError::Lost => Self::Unknown("the leader did not respond"),
        }
    }
}

/// The response to a relayed request.
#[derive(Clone, Debug)]
pub struct Relayed {
    pub status: u16,
    pub content_type: String,
    pub body: Bytes,
}

impl Relayed {
    /// Whether the node rejected the request because it is not the leader or is draining. The
    /// request then had no effect.
    #[must_use]
    pub fn is_from_follower(&self) -> bool {
        let kinds = ["urn:mmapd:error:no-leader", "urn:mmapd:error:draining"];
        self.status == 503 && refusal(&self.body).is_some_and(|it| kinds.contains(&&*it.kind))
    }
}

/// Allows one command to be sent to a leader.
#[expect(missing_debug_implementations, reason = "it holds the queues of a peer")]
pub struct ForwardPermit {
    us: Address,
    leader: NodeId,
    peer: Arc<Peer>,
    _slot: Slot,
}

impl Peers {
    /// Waits for the turn of `caller`. `None`: the leader's address is unknown.
    pub async fn forward_permit(
        &self,
        leader: NodeId,
        caller: u64,
        is_urgent: bool,
    ) -> Option<ForwardPermit> {
        let peer = self.peer(leader)?;
        let _slot = peer.link.windows[usize::from(is_urgent)].join(caller).await.ok()?;
        Some(ForwardPermit { us: self.inner.us, leader, peer, _slot })
    }
}

impl ForwardPermit {
    /// Sends the command, and returns its result. A leader that could not be reached counts as
    /// `NotLeader`, because a retry is safe.
    ///
    /// Cancelling an HTTP/1.1 request closes its connection. So the request runs in a task that
    /// outlives this future.
    pub async fn send(self, command: &[u8], timeout: Duration, trace: Option<&Trace>) -> Attempt {
        let request = self.peer.link.requests.post(format!("{}/v1/raft/propose", self.peer.url));
        let body = addressed(self.us, self.leader, timeout, command);
        let request = with_trace(request, trace).body(body);
        if command.len() > DETACHED_MAX {
            return Box::pin(self.exchange(request.timeout(timeout))).await;
        }
        let (sender, reply) = oneshot::channel();
        let request = request.timeout(timeout + REPLY_MARGIN);
        tasks::spawn(async move { drop(sender.send(self.exchange(request).await)) });
        let reply = tokio::time::timeout(timeout, reply).await;
        reply.ok().and_then(Result::ok).ok_or(RelayError::Lost)?
    }

    async fn exchange(self, request: RequestBuilder) -> Attempt {
        let response = self.peer.link.requests.send(self.leader, request).await;
        let response = response.map_err(RelayError::from)?;
        let is_refusal = !response.status().is_success();
        let answer = response.bytes().await.map_err(|_| RelayError::Lost)?;
        match is_refusal {
            true if says_not_applied(&answer) => Err(RelayError::NotSent.into()),
            true => Err(RelayError::Lost.into()),
            false => decode_reply(answer).ok_or(RelayError::Lost)?,
        }
    }
}

/// Puts the header before `content`.
pub(super) fn addressed(us: Address, to: NodeId, timeout: Duration, content: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(HEADER + content.len());
    body.put_u128_le(us.cluster.0);
    body.put_u64_le(to.0);
    body.put_u64_le(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
    body.extend_from_slice(content);
    body.freeze()
}

/// The relevant fields of a node's error response.
#[derive(Deserialize)]
struct Refusal<'a> {
    #[serde(borrow, rename = "type")]
    kind: Cow<'a, str>,
    #[serde(borrow)]
    outcome: Cow<'a, str>,
}

/// Returns `None` if the body is not from a node, for example from a proxy.
fn refusal(body: &[u8]) -> Option<Refusal<'_>> {
    serde_json::from_slice(body).ok()
}

/// Whether a node confirms that the command was not applied. The status is not enough, because a
/// proxy may return 503 after forwarding the command.
fn says_not_applied(body: &[u8]) -> bool {
    refusal(body).is_some_and(|it| it.outcome == "not_applied")
}

/// Adds the headers that link the request to the trace of the client's request.
pub(super) fn with_trace(request: RequestBuilder, trace: Option<&Trace>) -> RequestBuilder {
    let headers = trace.into_iter().flat_map(Trace::headers);
    headers.fold(request, |request, (name, value)| request.header(name, value))
}

/// Splits a forwarded command into its content and its timeout. `None`: it is malformed, or for
/// another node.
#[must_use]
pub fn decode_forwarded(us: Address, mut body: Bytes) -> Option<(Bytes, Duration)> {
    if body.len() < HEADER {
        return None;
    }
    let (cluster, to, timeout) =
        (ClusterId(body.get_u128_le()), body.get_u64_le(), body.get_u64_le());
    (cluster == us.cluster && to == us.node.0).then(|| (body, Duration::from_millis(timeout)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_can_say_that_nothing_was_applied() {
        let refused =
            br#"{"type":"urn:mmapd:error:draining","status":503,"outcome":"not_applied"}"#;
        assert!(says_not_applied(refused));
        assert!(!says_not_applied(br#"{"status":504,"outcome":"unknown"}"#));
        assert!(!says_not_applied(b"<html>503 Service Unavailable</html>"));
        assert!(!says_not_applied(b"upstream connect error or disconnect/reset before headers"));
    }
}
