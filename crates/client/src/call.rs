//! A request before it is sent, and its successful response.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::body::Body;
use super::error::Error;
use super::origin::{ClusterId, Origin, Use};
use super::path::escape;
use super::random::idempotency_key;
use super::task::locked;

/// Whether a request is safe to retry when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Safe to retry, because it changes nothing.
    Read,
    /// Safe to retry, because it is idempotent.
    Repeatable,
    /// A write that is safe to retry if it has an idempotency key.
    Write,
    /// A write that accepts no idempotency key.
    SendOnce,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    /// The path and the query, without `timeout`.
    pub(super) path: String,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: Bytes,
    pub(super) kind: Kind,
    /// How long the server may wait before responding, as in a long poll.
    pub(super) wait: Duration,
    /// A per-attempt timeout below [`crate::Builder::timeout`], for requests whose response is useless if
    /// late. It leaves time to try the next node.
    pub(super) attempt: Option<Duration>,
    /// Does the route accept `timeout`?
    pub(super) timed: bool,
    /// Does the route accept `Mmapd-Fence`?
    pub(super) fenced: bool,
    /// Whether the request bypasses the queue, because a lease or lock depends on it.
    pub(super) urgent: bool,
    pub(super) origin: Option<Origin>,
    /// Whether [`Answer::failed_bound`] is a result instead of an error.
    pub(super) accepts_failed_bound: bool,
    /// Set for a lock request that has an idempotency key.
    pub(super) queue_key: Option<QueueKey>,
}

/// The idempotency key under which a lock request is queued, if that is not its first one.
///
/// A stopping node removes its waiters from the queue. The old key would only find the removed place again,
/// so the retry needs a new one. The request that cancels the wait shares this value.
#[derive(Clone, Debug, Default)]
pub(super) struct QueueKey(Arc<Mutex<Option<String>>>);

impl Call {
    pub(super) fn new(method: Method, path: impl Into<String>, kind: Kind) -> Self {
        Self {
            method,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            kind,
            wait: Duration::ZERO,
            attempt: None,
            timed: true,
            fenced: kind != Kind::Read,
            urgent: false,
            accepts_failed_bound: false,
            origin: None,
            queue_key: None,
        }
    }

    /// A request about a node or the cluster. It writes no keys, so it takes neither a timeout nor
    /// a fence.
    pub(super) fn of_node(method: Method, path: impl Into<String>, kind: Kind) -> Self {
        Self { timed: false, fenced: false, ..Self::new(method, path, kind) }
    }

    pub(super) fn urgent(self) -> Self {
        Self { urgent: true, ..self }
    }

    /// Names the cluster that issued a number in this request, if that is known.
    pub(super) fn origin(mut self, used_as: Use, cluster: Option<ClusterId>) -> Self {
        if let Some(cluster) = cluster
            && self.origin.as_ref().is_none_or(|it| it.used_as <= used_as)
        {
            self.origin = Some(Origin { cluster, used_as });
        }
        self
    }

    pub(super) fn has_header(&self, name: &str) -> bool {
        self.headers.iter().any(|(given, _)| *given == name)
    }

    pub(super) fn has_query(&self, name: &str) -> bool {
        self.path
            .split(['?', '&'])
            .filter_map(|pair| pair.split_once('='))
            .any(|(given, _)| given == name)
    }

    /// Whether the request may be retried when its outcome is unknown.
    pub(super) fn is_safe_to_retry(&self) -> bool {
        matches!(self.kind, Kind::Read | Kind::Repeatable) || self.has_header("idempotency-key")
    }

    pub(super) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.retain(|(given, _)| *given != name);
        self.headers.push((name, value.into()));
        self
    }

    /// Makes a lock request take a new place in the queue. Other requests stay as they are.
    pub(super) fn requeued(self) -> Self {
        let Some(QueueKey(shared)) = &self.queue_key else { return self };
        let key = locked(shared).insert(idempotency_key()).clone();
        self.header("idempotency-key", key)
    }

    /// Makes the request refer to the latest place of the lock request whose [`QueueKey`] it shares.
    pub(super) fn for_latest_place(mut self) -> Self {
        match self.queue_key.take().and_then(|QueueKey(shared)| locked(&shared).clone()) {
            Some(key) => self.header("idempotency-key", key),
            None => self,
        }
    }

    pub(super) fn json(self, body: &impl Serialize) -> Self {
        self.json_as("application/json", body)
    }

    pub(super) fn json_as(self, content_type: &str, body: &impl Serialize) -> Self {
        let body = serde_json::to_vec(body).expect("plain data");
        Self { body: body.into(), ..self }.header("content-type", content_type)
    }

    pub(super) fn query(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.path.push(if self.path.contains('?') { '&' } else { '?' });
        self.path.push_str(name);
        self.path.push('=');
        self.path.push_str(&escape(value.as_ref(), false));
        self
    }

    pub(super) fn number(self, name: &str, value: u64) -> Self {
        self.query(name, value.to_string())
    }
}

/// A successful response.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    /// The whole body; empty if it is streamed.
    pub(super) body: Bytes,
    pub(super) rest: Option<Body>,
    /// The node that sent it; see [`crate::endpoints`].
    pub(super) node: usize,
    pub(super) cluster: Option<ClusterId>,
    /// When the request was sent, by [`crate::clock::now`].
    pub(super) asked: Duration,
}

impl Answer {
    pub(super) fn text(&self, header: &str) -> Option<&str> {
        self.headers.get(header)?.to_str().ok()
    }

    /// The counter's value and TTL, if an increment would have passed its bound.
    pub(super) fn failed_bound(&self) -> Option<(i64, Option<String>)> {
        if self.status != StatusCode::PRECONDITION_FAILED {
            return None;
        }
        let api::answers::Problem { reason, value, ttl, .. } = self.read().ok()?;
        (reason? == api::answers::Problem::BOUND).then_some((value?, ttl))
    }

    pub(super) fn read<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.body).map_err(|error| {
            let body = String::from_utf8_lossy(&self.body);
            let start: String = body.chars().take(200).collect();
            Error::Unexpected(format!("{error}: {start}"))
        })
    }
}
