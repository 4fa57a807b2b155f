//! The leader keeps the stored keys of the issuers current. Other nodes ask it to fetch them.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::{jwks, update};
use crate::key_fetches::{FETCH_WAIT, FetchReport, FetchRequest, FetchResponse, RefreshError};
use crate::{ApiError, RequestContext};
use credentials::auth::Issuer;
use replica::node::{Consistency, NodeId};

const TICK: Duration = Duration::from_secs(1);
const UNSUPPORTED: &str = "found no signing key for RS256 (2048 to 8192 bits) or ES256";

/// Fetches the keys whenever they are due, while this node leads.
pub(super) async fn maintain(context: &RequestContext) {
    let fetches = &context.key_fetches;
    let mut running = FuturesUnordered::new();
    loop {
        if context.handle.status().leader == Some(context.handle.id()) {
            for name in fetches.begin(&context.access.current()) {
                running.push(async move {
                    fetches
                        .finish(&name, refresh(context, &name, refresh_older(context, &name)).await)
                });
            }
        } else {
            running.clear();
            fetches.clear();
        }
        tokio::select! {
            Some(()) = running.next() => {}
            () = fetches.requested.notified() => {}
            () = sleep(fetches.time_to_next().min(TICK)) => {}
        }
    }
}

impl From<ApiError> for RefreshError {
    fn from(error: ApiError) -> Self {
        Self::Failed(format!("the keys cannot be stored: {}", error.detail()))
    }
}

/// Refreshes the older issuers of the same tokens, oldest first. If two reach one provider by different
/// URLs, the newer one would otherwise take over whenever it stored a rotated key first.
async fn refresh_older(context: &RequestContext, name: &str) {
    let access = context.access.current();
    for older in access.accounts().older_issuers(name) {
        // That issuer's own schedule reports failures.
        let _ = refresh(context, older, async {}).await;
    }
}

/// `before_change` runs only if the keys have changed.
async fn refresh(
    context: &RequestContext,
    name: &str,
    before_change: impl Future<Output = ()>,
) -> Result<(), RefreshError> {
    let timeout = context.config.limits.request_timeout;
    let term = context.handle.status().term;
    // A new leader may not have applied its predecessor's keys yet.
    context.handle.view(Consistency::Linearizable, timeout).await.map_err(ApiError::from)?;
    let issuer = context.access.current().accounts().issuers.get(name).cloned();
    let Some(issuer @ Issuer { iss, source: Some(source), .. }) = &issuer else {
        return Err(RefreshError::Outdated);
    };
    let keys =
        jwks::fetch(&context.config.auth, iss, source).await.map_err(RefreshError::Failed)?;
    if keys != issuer.keys {
        before_change.await;
        let is_stored = update(&context.handle, timeout, |all| {
            // A successor may have seen one of these keys come and go, which leaves the row unchanged.
            Ok(context.handle.status().term == term && all.store_keys(name, issuer, &keys))
        });
        if !is_stored.await? {
            return Err(RefreshError::Outdated);
        }
        telemetry::log!(INFO, issuer = name, keys = keys.len(), "stored a JWT issuer's keys");
    }
    if keys.is_empty() { Err(RefreshError::Unsupported(UNSUPPORTED.into())) } else { Ok(()) }
}

/// Answers another member's [`FetchRequest`].
pub async fn fetch_for_peer(
    context: &RequestContext,
    request: &FetchRequest,
) -> Result<FetchResponse, ApiError> {
    context.allow_peer()?;
    Ok(context.key_fetches.serve(request).await)
}

/// Returns [`FetchResponse::tried`], or `None` if the leader does not respond.
pub(super) async fn ask_leader(
    context: &RequestContext,
    request: &FetchRequest,
) -> Option<FetchReport> {
    let leader = context.handle.status().leader?;
    if leader == context.handle.id() {
        return context.key_fetches.serve(request).await.tried;
    }
    let body = serde_json::to_vec(request).expect("plain data").into();
    let timeout = FETCH_WAIT + context.config.raft.election_timeout;
    let sent = context.handle.relay(NodeId(leader), "POST", "/v1/raft/issuer-keys", body, timeout);
    serde_json::from_slice::<FetchResponse>(&sent.await.ok()?.body).ok()?.tried
}
