//! An operator's request, and how a follower relays it to the leader.

use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::context::RequestContext;
use super::error::ApiError;
use super::reads::Reader;
use api::answers::{Outcome, Problem};
use credentials::auth::{Caller, Permission, Verb};
use replica::node::{Consistency, NodeId, RelayError};

/// Proof that the caller has the `operate` permission, and that the audit log will record the
/// request. Every function that changes the cluster or a node takes one.
#[derive(Debug)]
pub struct Operation<'a> {
    pub(super) context: &'a RequestContext,
    reader: Reader,
    start: Instant,
    /// The client's timeout. It is passed on to the leader.
    timeout: Option<Duration>,
    /// Another node relayed the request. It is never relayed twice.
    is_relayed: bool,
    /// The name in cluster events. Empty for an anonymous caller or a node.
    author: String,
}

/// A request as it travels to the leader. Nodes of all releases understand these REST routes.
#[derive(Debug)]
pub(super) struct Relay {
    method: &'static str,
    path: String,
    body: Bytes,
    /// How long the leader may work before the operation's timeout begins.
    preparation: Duration,
}

impl Relay {
    pub(super) fn new(
        method: &'static str,
        path: impl Into<String>,
        body: &impl Serialize,
    ) -> Self {
        Self {
            method,
            path: path.into(),
            body: serde_json::to_vec(body).expect("plain data").into(),
            preparation: Duration::ZERO,
        }
    }

    /// For a request whose leader works this long before it calls [`Operation::restart_timeout`].
    pub(super) fn with_preparation(self, preparation: Duration) -> Self {
        Self { preparation, ..self }
    }
}

fn is_node(caller: &Caller) -> bool {
    matches!(caller, Caller::Peer(_) | Caller::CertifiedPeer(_) | Caller::OnPeerPort)
}

impl<'a> Operation<'a> {
    fn new(context: &'a RequestContext, reader: Reader, author: String) -> Self {
        Self { context, reader, start: Instant::now(), timeout: None, is_relayed: false, author }
    }

    pub fn authorize(context: &'a RequestContext) -> Result<Self, ApiError> {
        let reader = Reader::authorize(context, [Permission::all(Verb::Operate)])?;
        let caller = &context.origin.caller;
        let author = caller.known_name().filter(|_| !is_node(caller)).unwrap_or_default();
        Ok(Self::new(context, reader, author.into()))
    }

    /// For another node that asks for its own membership. It polls, so this is not audited.
    pub fn of_peer(context: &'a RequestContext) -> Result<Self, ApiError> {
        context.allow_peer()?;
        let reader = Reader::without_permissions();
        Ok(Self::new(context, reader, String::new()))
    }

    /// For a caller whose join token has been verified.
    pub(super) fn of_join_token(
        context: &'a RequestContext,
        token_id: &str,
    ) -> Result<Self, ApiError> {
        if let Some(audit_record) = &context.origin.audit_record {
            let permissions = [Permission::all(Verb::Operate)];
            audit_record.check(&permissions)?;
            audit_record.allowed(&permissions);
        }
        let reader = Reader::without_permissions();
        Ok(Self::new(context, reader, format!("join token {token_id}")))
    }

    pub fn with_timeout(self, timeout: Option<Duration>) -> Result<Self, ApiError> {
        self.context.timeout(timeout)?;
        Ok(Self { timeout, ..self })
    }

    pub fn relayed(self, is_relayed: bool) -> Self {
        Self { is_relayed, ..self }
    }

    /// Takes the author from a relayed request. Only nodes may speak for someone else.
    pub fn on_behalf_of(mut self, encoded_author: Option<&[u8]>) -> Self {
        if let Some(encoded) = encoded_author.filter(|_| is_node(&self.context.origin.caller)) {
            self.author = percent_decode(encoded).decode_utf8_lossy().into();
        }
        self
    }

    pub(super) fn author(&self) -> &str {
        &self.author
    }

    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Checks the permission again, with every acknowledged change to the accounts.
    pub(super) async fn confirm(&self) -> Result<(), ApiError> {
        let context = self.context;
        if context.may_be_revoked(&context.access.current(), &context.origin.caller) {
            context.handle.view(Consistency::Linearizable, self.time_left()).await?;
            self.reader.check(context)?;
        }
        Ok(())
    }

    pub(super) fn is_relayed(&self) -> bool {
        self.is_relayed
    }

    pub(super) fn restart_timeout(&mut self) {
        self.start = Instant::now();
    }

    pub(super) fn time_left(&self) -> Duration {
        self.timeout
            .unwrap_or(self.context.config.limits.request_timeout)
            .saturating_sub(self.start.elapsed())
    }

    /// Relays the request to `leader`. Returns `None` if nothing was done and the caller should retry,
    /// because another node may lead by now, perhaps this one.
    pub(super) async fn relay<T: DeserializeOwned>(
        &self,
        leader: Option<NodeId>,
        request: &Relay,
    ) -> Result<Option<T>, ApiError> {
        let handle = &self.context.handle;
        if let Some(leader) = leader.filter(|_| !self.is_relayed) {
            let query = self.timeout.map(|timeout| format!("?timeout={}ms", timeout.as_millis()));
            let target = format!("{}{}", request.path, query.unwrap_or_default());
            let author = utf8_percent_encode(&self.author, NON_ALPHANUMERIC).to_string();
            let body = request.body.clone();
            let timeout = request.preparation + self.time_left();
            match handle
                .relay_as(Some(&author), leader, request.method, &target, body, timeout)
                .await
            {
                Ok(response) if !response.is_from_follower() => {
                    return serde_json::from_slice(&response.body)
                        .map(Some)
                        .map_err(|_| leader_error(&response.body));
                }
                Ok(_) | Err(RelayError::NotSent) => {}
                Err(RelayError::Lost) => {
                    return Err(ApiError::OutcomeUnknown("the leader did not respond"));
                }
            }
        }
        if self.is_relayed || self.time_left().is_zero() {
            return Err(ApiError::NoLeader("no leader could be reached in time"));
        }
        handle.wait_for_leader_change(Instant::now() + self.time_left()).await;
        Ok(None)
    }
}

/// Decodes the leader's problem document: the inverse of [`ApiError::code`] for the errors that a
/// relayed request can have.
pub fn leader_error(body: &[u8]) -> ApiError {
    let Ok(Problem { code, detail, outcome: Outcome::NotApplied, retryable, .. }) =
        serde_json::from_slice(body)
    else {
        return ApiError::OutcomeUnknown("the leader could not confirm the change");
    };
    match &*code {
        "bad-request" => ApiError::BadRequest(detail),
        "unauthenticated" => ApiError::Unauthenticated,
        "forbidden" => ApiError::Forbidden(detail),
        "not-found" => ApiError::NotFound(detail),
        "request-timeout" => ApiError::TooSlow,
        "conflict" => ApiError::Conflict(detail),
        "misdirected" => ApiError::Misdirected(detail),
        "overloaded" => ApiError::Overloaded,
        "not-transferred" => ApiError::NotTransferred(detail),
        "out-of-time" => ApiError::NotAdded(detail),
        _ if retryable => ApiError::Draining(detail),
        _ => ApiError::Unprocessable(detail),
    }
}
