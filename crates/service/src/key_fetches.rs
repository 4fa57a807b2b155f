//! What the leader knows about its fetches of the JWT issuers' keys.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use credentials::auth::jwt::FetchSchedule;
use credentials::auth::{AuthStore, Hash, Issuer, KeySource};
use replica::node::wall_ms;

/// How long a request waits for a fetch.
pub(crate) const FETCH_WAIT: Duration = Duration::from_secs(2);

/// The result of the last fetch.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct FetchReport {
    pub at_ms: u64,
    pub error: Option<String>,
    /// The error is that the issuer publishes only unsupported keys.
    #[serde(default)]
    is_unsupported: bool,
}

impl FetchReport {
    /// Whether the issuer may have usable keys that the cluster does not know.
    pub(crate) fn is_inconclusive(&self) -> bool {
        self.error.is_some() && !self.is_unsupported
    }
}

/// Asks the leader to fetch an issuer's keys.
#[derive(Debug, Deserialize, Serialize)]
pub struct FetchRequest {
    pub(crate) issuer: String,
    /// The hash of a token's unknown `kid`, or of a token that has none. `None`: an administrator has
    /// set the issuer.
    pub(crate) key: Option<Hash>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct FetchResponse {
    /// The result of a fetch that began after the first such request, if one has finished.
    pub(crate) tried: Option<FetchReport>,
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
    pub(crate) requested: Notify,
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

    pub(crate) fn reports(&self) -> BTreeMap<String, FetchReport> {
        let all = self.by_issuer.borrow();
        all.iter().filter_map(|(name, it)| Some((name.clone(), it.report.clone()?))).collect()
    }

    pub(crate) fn time_to_next(&self) -> Duration {
        let due_ms = self.by_issuer.borrow().values().filter_map(|it| it.schedule.due_ms()).min();
        due_ms.map_or(Duration::MAX, |it| Duration::from_millis(it.saturating_sub(self.now_ms())))
    }

    /// Forgets all fetches when the node stops leading.
    pub(crate) fn clear(&self) {
        self.by_issuer.send_modify(BTreeMap::clear);
    }

    /// Returns the names of the issuers whose fetch begins now.
    pub(crate) fn begin(&self, access: &AuthStore) -> Vec<String> {
        let issuers = &access.accounts().issuers;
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

    pub(crate) fn finish(&self, issuer: &str, refreshed: Result<(), RefreshError>) {
        self.by_issuer.send_modify(|all| {
            let Some(fetch) = all.get_mut(issuer) else { return };
            let is_unsupported = matches!(refreshed, Err(RefreshError::Unsupported(_)));
            let error = match refreshed {
                Ok(()) => None,
                Err(RefreshError::Failed(why) | RefreshError::Unsupported(why)) => Some(why),
                Err(RefreshError::Outdated) => return fetch.schedule.restart(),
            };
            let previous = fetch.report.as_ref().and_then(|it| it.error.as_ref());
            if let Some(error) = error.as_ref().filter(|it| Some(*it) != previous) {
                telemetry::log!(WARN, issuer, error, "cannot fetch a JWT issuer's keys");
            }
            fetch.schedule.finish(error.is_none(), self.now_ms());
            fetch.report = Some(FetchReport { at_ms: wall_ms(), error, is_unsupported });
        });
    }

    pub(crate) async fn serve(&self, FetchRequest { issuer, key }: &FetchRequest) -> FetchResponse {
        self.by_issuer.send_if_modified(|all| {
            let schedule = &mut all.entry(issuer.clone()).or_default().schedule;
            match key {
                Some(key) => schedule.want(key, self.now_ms()),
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

pub(crate) enum RefreshError {
    Failed(String),
    /// The stored keys were removed, because the issuer publishes only unsupported ones.
    Unsupported(String),
    Outdated,
}
