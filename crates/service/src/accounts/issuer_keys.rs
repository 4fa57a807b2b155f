//! The leader keeps the stored keys of the issuers current. Other nodes ask it to fetch them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{jwks, update};
use crate::{ApiError, RequestContext};
use credentials::auth::Hash;
use credentials::auth::jwt::{FetchSchedule, Issuer, KeySource};
use replica::node::{Consistency, NodeId, wall_ms};

const TICK: Duration = Duration::from_secs(1);
/// How long a request waits for a fetch.
const FETCH_WAIT: Duration = Duration::from_secs(2);

/// The result of the last fetch.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct FetchReport {
    pub at_ms: u64,
    pub error: Option<String>,
}

/// Asks the leader to fetch an issuer's keys.
#[derive(Debug, Deserialize, Serialize)]
pub struct FetchRequest {
    pub(super) issuer: String,
    /// The hash of a token's unknown `kid`. `None`: an administrator has set the issuer.
    pub(super) key: Option<Hash>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct FetchResponse {
    /// The result of a fetch that began after the first such request, if one has finished.
    pub(super) tried: Option<FetchReport>,
}

#[derive(Debug, Default)]
struct Fetch {
    /// The `iss` and the source of the last fetch.
    target: (String, KeySource),
    schedule: FetchSchedule,
    report: Option<FetchReport>,
}

/// The state of the fetches by issuer name. It is empty on followers.
#[derive(Debug)]
pub(crate) struct KeyFetches {
    started: Instant,
    by_issuer: watch::Sender<BTreeMap<String, Fetch>>,
    requested: Notify,
}

impl KeyFetches {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            by_issuer: watch::Sender::default(),
            requested: Notify::new(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis().try_into().unwrap_or(u64::MAX)
    }

    pub(super) fn reports(&self) -> BTreeMap<String, FetchReport> {
        let all = self.by_issuer.borrow();
        all.iter().filter_map(|(name, it)| Some((name.clone(), it.report.clone()?))).collect()
    }

    /// Returns the names of the issuers whose fetch begins now.
    fn begin(&self, issuers: &BTreeMap<String, Issuer>) -> Vec<String> {
        let mut due = Vec::new();
        self.by_issuer.send_if_modified(|all| {
            all.retain(|name, _| issuers.get(name).is_some_and(|it| it.source.is_some()));
            for (name, Issuer { iss, source, .. }) in issuers {
                let Some(source) = source else { continue };
                let fetch = all.entry(name.clone()).or_default();
                if (&fetch.target.0, &fetch.target.1) != (iss, source) {
                    fetch.target = (iss.clone(), source.clone());
                    fetch.report = None;
                    fetch.schedule.force();
                }
                due.extend(fetch.schedule.begin(self.now_ms()).then(|| name.clone()));
            }
            false
        });
        due
    }

    fn finish(&self, issuer: &str, refreshed: Result<(), RefreshError>) {
        self.by_issuer.send_modify(|all| {
            let Some(fetch) = all.get_mut(issuer) else { return };
            let error = match refreshed {
                Ok(()) => None,
                Err(RefreshError::Failed(why)) => Some(why),
                Err(RefreshError::IssuerChanged) => return fetch.schedule.restart(),
            };
            let previous = fetch.report.as_ref().and_then(|it| it.error.as_ref());
            if let Some(error) = error.as_ref().filter(|it| Some(*it) != previous) {
                telemetry::log!(WARN, issuer, error, "cannot fetch a JWT issuer's keys");
            }
            fetch.schedule.finish(error.is_none(), self.now_ms());
            fetch.report = Some(FetchReport { at_ms: wall_ms(), error });
        });
    }

    async fn serve(&self, FetchRequest { issuer, key }: &FetchRequest) -> FetchResponse {
        self.by_issuer.send_if_modified(|all| {
            let schedule = &mut all.entry(issuer.clone()).or_default().schedule;
            match key {
                Some(key) => schedule.want(key),
                None => schedule.force(),
            }
            if schedule.is_busy(self.now_ms()) {
                self.requested.notify_one();
            }
            false
        });
        let is_idle = |fetch: &Fetch| !fetch.schedule.is_busy(self.now_ms());
        let mut changes = self.by_issuer.subscribe();
        drop(
            timeout(FETCH_WAIT, changes.wait_for(|all| all.get(issuer).is_none_or(is_idle))).await,
        );
        let has_tried = |fetch: &&Fetch| match key {
            Some(key) => fetch.schedule.has_tried(key),
            None => is_idle(fetch),
        };
        let all = self.by_issuer.borrow();
        FetchResponse { tried: all.get(issuer).filter(has_tried).and_then(|it| it.report.clone()) }
    }
}

/// Fetches the keys whenever they are due, while this node leads.
pub(super) async fn maintain(context: &RequestContext) {
    let fetches = &context.key_fetches;
    let mut running = FuturesUnordered::new();
    loop {
        if context.handle.status().leader == Some(context.handle.id()) {
            for name in fetches.begin(&context.access.current().accounts().issuers) {
                running.push(async move { fetches.finish(&name, refresh(context, &name).await) });
            }
        } else {
            running.clear();
            fetches.by_issuer.send_modify(BTreeMap::clear);
        }
        tokio::select! {
            Some(()) = running.next() => {}
            () = fetches.requested.notified() => {}
            () = sleep(TICK) => {}
        }
    }
}

enum RefreshError {
    Failed(String),
    IssuerChanged,
}

impl From<ApiError> for RefreshError {
    fn from(error: ApiError) -> Self {
        Self::Failed(format!("the keys cannot be stored: {}", error.detail()))
    }
}

async fn refresh(context: &RequestContext, name: &str) -> Result<(), RefreshError> {
    let timeout = context.config.limits.request_timeout;
    // A new leader may not have applied its predecessor's keys yet.
    context.handle.view(Consistency::Linearizable, timeout).await.map_err(ApiError::from)?;
    let issuer = context.access.current().accounts().issuers.get(name).cloned();
    let Some(issuer @ Issuer { iss, source: Some(source), .. }) = &issuer else {
        return Err(RefreshError::IssuerChanged);
    };
    let keys =
        jwks::fetch(&context.config.auth, iss, source).await.map_err(RefreshError::Failed)?;
    if keys != issuer.keys {
        if !update(&context.handle, timeout, |all| Ok(all.store_keys(name, issuer, &keys))).await? {
            return Err(RefreshError::IssuerChanged);
        }
        telemetry::log!(INFO, issuer = name, keys = keys.len(), "stored a JWT issuer's keys");
    }
    Ok(())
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
