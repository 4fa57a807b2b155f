//! Forwards commands from a follower to the leader, and returns the leader's reply.
//!
//! A forwarded command is never forwarded again, so there are no loops. A node that is not the
//! leader rejects it, and the forwarding node decides whether to retry.

use std::borrow::Cow;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use reqwest::RequestBuilder;
use serde::Deserialize;

use super::Dialer;
use engine::{LeaderPosition, WriteError, WriteResult};
use raft::types::NodeId;
use state::Applied;
use telemetry::logs::Trace;
use wire::Address;

/// The size of the header: cluster id, receiver, and the time that the sender will wait in
/// milliseconds.
const HEADER: usize = 16 + 8 + 8;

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

pub(super) async fn forward(
    client: &Dialer,
    us: Address,
    leader: NodeId,
    url: &str,
    command: Bytes,
    timeout: Duration,
    trace: Option<&Trace>,
) -> WriteResult<(Applied, LeaderPosition)> {
    let body = addressed(us, leader, timeout, &command);
    let url = format!("{url}/v1/raft/propose");
    let request = client.post(url).timeout(timeout).body(body);
    let response = client.send(leader, with_trace(request, trace)).await;
    let response = response.map_err(RelayError::from)?;
    let is_refusal = !response.status().is_success();
    let answer = response.bytes().await.map_err(|_| RelayError::Lost)?;
    match is_refusal {
        true if says_not_applied(&answer) => Err(RelayError::NotSent.into()),
        true => Err(RelayError::Lost.into()),
        false => decode_reply(answer).ok_or(RelayError::Lost)?,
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
pub fn encode_reply(reply: &WriteResult<(Applied, LeaderPosition)>) -> Bytes {
    let mut out = BytesMut::new();
    match reply {
        Ok((applied, seen)) => {
            out.put_u8(0);
            out.put_u64_le(seen.revision);
            out.put_u64_le(seen.time_ms);
            out.extend_from_slice(&applied.encode());
        }
        Err(
            WriteError::NotLeader(_)
            | WriteError::NoLeader
            | WriteError::Draining
            | WriteError::Unavailable(_),
        ) => out.put_u8(1),
        Err(WriteError::Overloaded) => out.put_u8(2),
        Err(WriteError::Full { limit, actual }) => {
            out.put_u8(3);
            out.put_u64_le(*limit);
            out.put_u64_le(*actual);
        }
        // Encoded as an unused quota of 0, for which version 0.1.0 also responds with 507.
        Err(WriteError::NoSpace) => {
            out.put_u8(3);
            out.put_bytes(0, 16);
        }
        Err(WriteError::Unknown(_)) => out.put_u8(4),
    }
    out.freeze()
}

fn decode_reply(mut bytes: Bytes) -> Option<WriteResult<(Applied, LeaderPosition)>> {
    Some(match bytes.try_get_u8().ok()? {
        0 => {
            let (revision, time_ms) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
            Ok((Applied::decode(&bytes)?, LeaderPosition { revision, time_ms }))
        }
        1 => Err(WriteError::NotLeader(None)),
        2 => Err(WriteError::Overloaded),
        3 => match (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?) {
            (0, 0) => Err(WriteError::NoSpace),
            (limit, actual) => Err(WriteError::Full { limit, actual }),
        },
        4 => Err(WriteError::Unknown("the leader could not confirm it")),
        _ => return None,
    })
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
    fn replies_keep_their_released_encoding() {
        let pair = |tag, a: u64, b: u64| [&[tag][..], &a.to_le_bytes(), &b.to_le_bytes()].concat();
        let applied = Applied::ConditionFailed { current: Some(4) };
        let encoded = [pair(0, 5, 6), applied.encode().to_vec()].concat();
        for (reply, bytes) in [
            (Ok((applied, LeaderPosition { revision: 5, time_ms: 6 })), encoded),
            (Err(WriteError::NotLeader(None)), vec![1]),
            (Err(WriteError::Overloaded), vec![2]),
            (Err(WriteError::Full { limit: 9, actual: 10 }), pair(3, 9, 10)),
            (Err(WriteError::NoSpace), pair(3, 0, 0)),
            (Err(WriteError::Unknown("the leader could not confirm it")), vec![4]),
        ] {
            assert_eq!(encode_reply(&reply), bytes);
            assert_eq!(decode_reply(bytes.into()), Some(reply));
        }
        assert_eq!(encode_reply(&Err(WriteError::Draining)), vec![1]);
        assert_eq!(decode_reply(Bytes::new()), None);
    }
}
