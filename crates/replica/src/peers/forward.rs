//! Forwards commands from a follower to the leader, and returns the leader's reply.
//!
//! A forwarded command is never forwarded again, so there are no loops. A node that is not the
//! leader rejects it, and the forwarding node decides whether to retry.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use reqwest::RequestBuilder;
use serde::Deserialize;

use super::Dialer;
use raft::types::NodeId;
use state::Applied;
use telemetry::logs::Trace;
use wire::Address;

/// The size of the header: cluster id, receiver, and the time that the sender will wait in
/// milliseconds.
const HEADER: usize = 16 + 8 + 8;

/// The leader's state after it applied a command. The state of the follower may be older.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub revision: u64,
    /// The replicated clock in milliseconds.
    pub time_ms: u64,
}

/// The leader's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The leader applied the command.
    Applied(Applied, Seen),
    /// The node does not lead. Nothing was changed.
    NotLeader,
    /// The leader is overloaded. Nothing was changed.
    Overloaded,
    /// The leader's database is full: the limit and the size in bytes. Nothing was changed.
    Full(u64, u64),
    /// The outcome of the command is unknown.
    Unknown,
}

/// Why there is no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// The command never left this node.
    #[error("the leader cannot be reached")]
    Unreachable,
    /// The command may have arrived.
    #[error("the leader did not answer")]
    Lost,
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

impl IntoResponse for Relayed {
    fn into_response(self) -> Response {
        let mut response = Response::new(self.body.into());
        *response.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        if let Ok(kind) = HeaderValue::from_str(&self.content_type) {
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
        }
        response
    }
}

pub(super) async fn forward(
    client: &Dialer,
    us: Address,
    leader: NodeId,
    url: &str,
    command: Bytes,
    timeout: Duration,
    trace: Option<&Trace>,
) -> Result<Reply, ForwardError> {
    let body = addressed(us, leader, timeout, &command);
    let url = format!("{url}/v1/raft/propose");
    let request = client.post(url).timeout(timeout).body(body);
    let response = client.send(leader, with_trace(request, trace)).await;
    let response = response.map_err(|error| {
        if error.is_connect() { ForwardError::Unreachable } else { ForwardError::Lost }
    })?;
    let is_refusal = !response.status().is_success();
    let answer = response.bytes().await.map_err(|_| ForwardError::Lost)?;
    match is_refusal {
        true if says_not_applied(&answer) => Err(ForwardError::Unreachable),
        true => Err(ForwardError::Lost),
        false => decode_reply(answer).ok_or(ForwardError::Lost),
    }
}

/// Puts the header before `content`.
pub(super) fn addressed(us: Address, to: NodeId, timeout: Duration, content: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(HEADER + content.len());
    body.put_u128_le(us.cluster);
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
    let (cluster, to, timeout) = (body.get_u128_le(), body.get_u64_le(), body.get_u64_le());
    (cluster == us.cluster && to == us.node.0).then(|| (body, Duration::from_millis(timeout)))
}

/// Encodes the reply to a forwarded command.
#[must_use]
pub fn encode_reply(reply: &Reply) -> Bytes {
    let mut out = BytesMut::new();
    match reply {
        Reply::Applied(applied, seen) => {
            out.put_u8(0);
            out.put_u64_le(seen.revision);
            out.put_u64_le(seen.time_ms);
            out.extend_from_slice(&applied.encode());
        }
        Reply::NotLeader => out.put_u8(1),
        Reply::Overloaded => out.put_u8(2),
        Reply::Full(limit, actual) => {
            out.put_u8(3);
            out.put_u64_le(*limit);
            out.put_u64_le(*actual);
        }
        Reply::Unknown => out.put_u8(4),
    }
    out.freeze()
}

fn decode_reply(mut bytes: Bytes) -> Option<Reply> {
    match bytes.try_get_u8().ok()? {
        0 => {
            let (revision, time_ms) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
            Some(Reply::Applied(Applied::decode(&bytes)?, Seen { revision, time_ms }))
        }
        1 => Some(Reply::NotLeader),
        2 => Some(Reply::Overloaded),
        3 => Some(Reply::Full(bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?)),
        4 => Some(Reply::Unknown),
        _ => None,
    }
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

    #[test]
    fn replies_survive_their_encoding() {
        for reply in [
            Reply::Applied(
                Applied::ConditionFailed { current: Some(4) },
                Seen { revision: 5, time_ms: 6 },
            ),
            Reply::NotLeader,
            Reply::Overloaded,
            Reply::Full(9, 10),
            Reply::Unknown,
        ] {
            assert_eq!(decode_reply(encode_reply(&reply)), Some(reply));
        }
        assert_eq!(decode_reply(Bytes::new()), None);
    }
}
