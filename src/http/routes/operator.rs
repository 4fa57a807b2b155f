//! Requests of operators that only the leader executes. Any other node relays them to it, once.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::Uri;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::http::request::parameters::{Waiting, query};
use crate::http::request::{ApiError, Edge, Need, Verb, extract, json_body};
use crate::node::{NodeId, RELAYED, RelayError, Relayed};

/// Largest body: enough for a hundred members.
const BODY_MAX: u64 = 64 << 10;

/// A request with its whole body, so that it can be relayed.
pub(crate) struct OperatorRequest {
    method: String,
    uri: Uri,
    is_relayed: bool,
    deadline: Instant,
    pub(crate) body: Bytes,
}

impl OperatorRequest {
    pub(crate) async fn read(edge: &Edge, request: Request) -> Result<Self, ApiError> {
        edge.allow(&[Need::all(Verb::Operate)])?;
        let Waiting { timeout } = query(request.uri())?;
        let deadline = Instant::now() + edge.timeout(timeout)?;
        let (head, body) = request.into_parts();
        let body = extract::body(&head.headers, body, BODY_MAX, &edge.config.http).await?;
        let is_relayed = head.headers.contains_key(RELAYED);
        Ok(Self { method: head.method.to_string(), uri: head.uri, is_relayed, deadline, body })
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        json_body::json(&self.body)
    }

    /// How much longer the request may take.
    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Relays the request to `leader`, and returns its response. `None`: nothing has been done, and
    /// there may be another leader by now, perhaps this node.
    pub(crate) async fn ask_leader(
        &self,
        edge: &Edge,
        leader: Option<NodeId>,
    ) -> Result<Option<Relayed>, ApiError> {
        if let Some(leader) = leader.filter(|_| !self.is_relayed) {
            let path = self.uri.path_and_query().map_or("/", |path| path.as_str());
            let (body, left) = (self.body.clone(), self.time_left());
            match edge.handle.relay(leader, &self.method, path, body, left).await {
                Ok(response) if !response.is_from_follower() => return Ok(Some(response)),
                Ok(_) | Err(RelayError::NotSent) => {}
                Err(RelayError::Lost) => {
                    return Err(ApiError::OutcomeUnknown("the leader did not answer"));
                }
            }
        }
        if self.is_relayed || self.time_left().is_zero() {
            return Err(ApiError::NoLeader("no leader could be reached in time"));
        }
        edge.handle.news(self.deadline).await;
        Ok(None)
    }
}
