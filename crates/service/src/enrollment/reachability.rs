//! Checks that the members can connect to a joining machine.
//!
//! The machine has no certificate from the cluster yet. It signs one with the key in its request,
//! so no other server at a mistyped address can pass for it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::ApiError;
use api::answers::Problem;
use api::enrollment::Enrollment;
use client::{Client, ConnectFailure, Error};
use credentials::enrollment::JoinRequest;
use credentials::pki::Roster;
use replica::node::{Handle, NodeId};

/// Allows for one dead name server. The client's limit for connecting is shorter.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const RELAY_TIMEOUT: Duration = Duration::from_secs(10);
/// Released servers report this conflict without a code of its own, so these words must not change.
const CANNOT_REACH: &str = "cannot reach the new node at";

/// If a check of an enrollment failed only because a member cannot connect, returns the reason.
pub fn unreachable_reason(error: &Error) -> Option<&str> {
    let conflict = error.problem().filter(|it| it.status == 409)?;
    conflict.detail.contains(CANNOT_REACH).then_some(conflict.detail.as_str())
}

/// Connects from every member. One that is down does not prevent the join.
pub(super) async fn check_all(
    handle: &Handle,
    roster: &Roster,
    request: &JoinRequest,
    body: &Enrollment,
) -> Result<(), ApiError> {
    check_own(handle, request).await?;
    let body = Bytes::from(serde_json::json!(body).to_string());
    let mut skipped = vec![handle.id()];
    skipped.extend(request.replace.into_iter().chain(roster.id_of(&request.key)));
    skipped.extend(&handle.status().silent);
    let others = roster.members.keys().filter(|id| !skipped.contains(id));
    try_join_all(others.map(|id| check_other(handle, NodeId(*id), body.clone()))).await.map(drop)
}

async fn check_other(handle: &Handle, id: NodeId, body: Bytes) -> Result<(), ApiError> {
    let response = handle.relay(id, "POST", "/v1/cluster/enroll/check", body, RELAY_TIMEOUT).await;
    let conflict = response.ok().filter(|it| it.status == 409);
    match conflict.and_then(|it| serde_json::from_slice::<Problem>(&it.body).ok()) {
        Some(problem) => Err(ApiError::Conflict(problem.detail)),
        None => Ok(()),
    }
}

/// Connects from this member.
pub(super) async fn check_own(handle: &Handle, request: &JoinRequest) -> Result<(), ApiError> {
    let JoinRequest { url, key, .. } = request;
    let client = Client::builder([url])
        .authority_pin(key.pin())
        .deadline(LOOKUP_TIMEOUT)
        .timeout(RESPONSE_TIMEOUT)
        .build()
        .map_err(|error| ApiError::BadRequest(format!("url: {error}")))?;
    let Err(error) = client.get_text("/livez").await else { return Ok(()) };
    let is_other_server = matches!(
        error.connect_failures()[..],
        [(_, ConnectFailure::PinMismatch | ConnectFailure::ServerLacksTls)]
    );
    let why = match error {
        Error::Unreachable(_) if is_other_server => "another server responds there".into(),
        Error::Unreachable(why) | Error::Broken(why) => why,
        other @ (Error::Refused(_) | Error::Unexpected(_) | Error::Invalid(_)) => other.to_string(),
    };
    let why = why.strip_prefix(&format!("{url}: ")).unwrap_or(&why);
    Err(ApiError::Conflict(format!(
        "member {} {CANNOT_REACH} {}: {why}; check --advertise, --listen and the firewall",
        handle.id(),
        url.trim_start_matches("https://")
    )))
}
