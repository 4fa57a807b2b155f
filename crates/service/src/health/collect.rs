//! Collects the facts that the checks need. Nothing here needs a quorum.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::timeout;

use super::checks::{
    self, BroadBinding, Facts, FailedFetch, ListedNode, RecoveryFacts, Report, StoredFacts, Token,
};
use super::observe::{millis, observations};
use crate::accounts::{self, AuthActivity};
use crate::outage::outage_hint;
use crate::peer_requests::{
    ClusterRequest, Failure, ObservationsRequest, StatusRequest, ask_within,
};
use crate::{ApiError, RequestContext, cluster, member_names};
use api::answers::{ClusterBody, Role};
use api::health::Health;
use credentials::auth::{Expiring, ExpiringKind, LastUses, Permission, RestoredAccess, Verb};
use replica::node::{NodeId, wall_ms};
use settings::cluster::{decode, is_usable};
use state::events::{RECOVER_SETTING, RESTORED_ACCESS};
use state::{Table, View};
use telemetry::metrics;

/// How long a member has to respond.
const DEADLINE: Duration = Duration::from_secs(2);
/// The time for repeating a slow request, and how often it is repeated at most.
const PROBE_TIME: Duration = Duration::from_secs(1);
const PROBES: usize = 4;

/// Runs all checks. The caller must have `observe`.
pub async fn report(context: &RequestContext) -> Health {
    let began = Instant::now();
    let facts = facts(context).await;
    if let Ok(stored) = &facts.stored {
        let expiring = stored.tokens.iter().filter(|it| it.needs_alert(facts.now_ms)).count();
        let expiring = expiring + facts.due_sas_tokens().len();
        metrics::install().expiring_tokens.set(metrics::lossy(expiring as u64));
        metrics::install().failing_issuers.set(metrics::lossy(stored.failed_fetches.len() as u64));
    }
    let health = checks::judge(&facts);
    context.health.record(began, &health);
    health
}

async fn facts(context: &RequestContext) -> Facts {
    let local = cluster::local(context);
    let others = local.members.iter().map(|it| it.id).filter(|id| *id != local.node);
    let others = join_all(others.map(|id| async move { (id, ask_member(context, id).await) }));
    let (observed, others, listed, activity) = tokio::join!(
        observations(context),
        others,
        listed_nodes(context, &local),
        auth_activity(context)
    );
    let own = Report {
        status: cluster::own_status(context),
        cluster: Some(local.clone()),
        observed: Some(observed),
        round_trip_ms: None,
        clock_ahead_ms: 0..=0,
        client_url: member_names::client_url(context, local.node),
    };
    let mut reports = BTreeMap::from([(local.node, own)]);
    let mut failures = BTreeMap::new();
    let errors: BTreeMap<_, _> = context.handle.peer_errors().into_iter().collect();
    for (id, result) in others {
        match result {
            Ok(report) => drop(reports.insert(id, report)),
            Err(failure) => {
                let error = errors.get(&id).map(|error| format!(" ({error})")).unwrap_or_default();
                failures.insert(id, format!("{failure}{error}"));
            }
        }
    }
    let stored = stored_facts(context, activity).map_err(|error| error.detail());
    let outage_hint = outage_hint(context);
    let joint = context.handle.status().joint.clone();
    Facts { local, joint, reports, failures, listed, outage_hint, stored, now_ms: wall_ms() }
}

/// Asks the members only if a check needs their response.
async fn auth_activity(context: &RequestContext) -> AuthActivity {
    let access = context.access.current();
    let soon_ms = wall_ms() + checks::TOKEN_WARNING_MS;
    let is_needed = !access.accounts().issuers.is_empty()
        || access.expiring_tokens(&LastUses::default()).any(|it| it.expires_ms <= soon_ms);
    if is_needed { accounts::activity(context).await } else { AuthActivity::default() }
}

async fn listed_nodes(context: &RequestContext, local: &ClusterBody) -> Vec<ListedNode> {
    let cluster = &context.config.cluster;
    if !cluster.automatic {
        return Vec::new();
    }
    let outside =
        cluster.peers.iter().filter(|peer| local.members.iter().all(|it| it.id != peer.id));
    join_all(outside.map(|peer| async move {
        let responds = context.handle.is_listening(&peer.url).await;
        let view = context.handle.local_view();
        let is_removed = view.is_ok_and(|it| it.is_removed(NodeId(peer.id)).unwrap_or(false));
        ListedNode { id: peer.id, url: peer.url.clone(), is_removed, responds }
    }))
    .await
}

async fn ask_member(context: &RequestContext, id: u64) -> Result<Report, Failure> {
    let status = async {
        let sent = Instant::now();
        let status = ask_within(context, id, &StatusRequest, DEADLINE).await?;
        let first = sent.elapsed();
        let leads = status.role == Role::Leader;
        let (round_trip, cluster) =
            tokio::join!(round_trip(context, id, first), leaders_view(context, id, leads));
        Ok::<_, Failure>((status, round_trip, cluster))
    };
    let observed = async {
        let sent = Instant::now();
        let observed = ask_within(context, id, &ObservationsRequest, DEADLINE).await.ok()?;
        // The member read its clock at some moment between the request and the response.
        let least = observed.time_ms.cast_signed().saturating_sub(wall_ms().cast_signed());
        let most = least.saturating_add(millis(sent.elapsed()).cast_signed());
        Some((observed, least..=most))
    };
    let (status, observed) = tokio::join!(status, observed);
    let (status, round_trip, cluster) = status?;
    let (observed, clock_ahead_ms) = observed.unzip();
    Ok(Report {
        status,
        cluster,
        observed,
        round_trip_ms: Some(millis(round_trip)),
        clock_ahead_ms: clock_ahead_ms.unwrap_or(0..=0),
        client_url: member_names::client_url(context, id),
    })
}

async fn leaders_view(context: &RequestContext, id: u64, leads: bool) -> Option<ClusterBody> {
    if leads { ask_within(context, id, &ClusterRequest, PROBE_TIME).await.ok() } else { None }
}

/// The fastest of several requests, because one may have waited for a handshake or for a CPU.
async fn round_trip(context: &RequestContext, id: u64, first: Duration) -> Duration {
    let limit = checks::round_trip_limit_ms(millis(context.config.raft.election_timeout));
    let mut fastest = first;
    let probes = async {
        for _ in 0..PROBES {
            if millis(fastest) < limit {
                break;
            }
            let sent = Instant::now();
            if ask_within(context, id, &StatusRequest, DEADLINE).await.is_ok() {
                fastest = fastest.min(sent.elapsed());
            }
        }
    };
    timeout(PROBE_TIME, probes).await.unwrap_or_default();
    fastest
}

/// The local state may be outdated, but then the checks of the members report that.
fn stored_facts(context: &RequestContext, activity: AuthActivity) -> Result<StoredFacts, ApiError> {
    if !context.handle.is_initialized() {
        return Err(ApiError::Rebuilding);
    }
    let view = context.handle.local_view()?;
    let mut settings = decode(&view.catalog(Table::Settings)?.rows);
    settings.retain(|name, text| is_usable(name, text));
    let storage = context.config.with_stored(&settings).storage;
    let access = context.access.current();
    // Listing tokens needs this permission.
    let may_name = context.has(&Permission::all(Verb::Operate));
    let token = |Expiring { name, kind, expires_ms, used_ms }: Expiring| Token {
        name: may_name.then(|| name.to_owned()),
        kind,
        expires_ms,
        used_ms,
        lifetime_ms: match kind {
            ExpiringKind::Secret { .. } | ExpiringKind::Certificate => {
                access.accounts().tokens.get(name).and_then(|it| it.ttl_ms)
            }
            ExpiringKind::InFile | ExpiringKind::PreviousSecret => None,
        },
        observed_since_ms: activity.since_ms,
    };
    let broad_bindings = access.accounts().bindings.iter().filter_map(|(name, binding)| {
        let missing_claim = access.accounts().missing_tenant_claim(binding)?;
        Some(BroadBinding { name: may_name.then(|| name.clone()), missing_claim })
    });
    let failed_fetches = activity.fetches.into_iter().filter_map(|(issuer, report)| {
        let stored = access.accounts().issuers.get(&issuer).filter(|it| it.source.is_some())?;
        let has_keys = !stored.keys.is_empty();
        Some(FailedFetch { issuer, error: report.error?, at_ms: report.at_ms, has_keys })
    });
    let needs_account =
        access.is_enabled() && access.is_empty() && !access.allows_certificate_login();
    let soon_ms = wall_ms() + checks::TOKEN_WARNING_MS;
    let is_locked_out_soon = needs_account
        && access.accounts().has_administrator(context.config.tls.managed, wall_ms())
        && !access.accounts().has_administrator(context.config.tls.managed, soon_ms);
    Ok(StoredFacts {
        setting_names: settings.into_keys().collect(),
        used_bytes: context.handle.status().db_live_bytes.saturating_sub(view.past_bytes()),
        quota_bytes: storage.quota.min(storage.map_max),
        map_max: storage.map_max,
        history_bytes: storage.history_bytes,
        history_age: storage.history_age,
        quotas: view.quotas()?,
        open_incidents: view.open_incidents(wall_ms())?,
        recovery: recovery_facts(context, &view, may_name)?,
        tokens: access.expiring_tokens(&activity.last_uses).map(token).collect(),
        failed_fetches: failed_fetches.collect(),
        broad_bindings: broad_bindings.collect(),
        is_locked_out_soon,
    })
}

fn recovery_facts(
    context: &RequestContext,
    view: &View,
    may_name: bool,
) -> Result<RecoveryFacts, ApiError> {
    let carried_out = view.catalog_row(Table::Events, RECOVER_SETTING)?.unwrap_or_default();
    Ok(RecoveryFacts {
        access: RestoredAccess::decode(view.catalog_row(Table::Events, RESTORED_ACCESS)?),
        may_name,
        // The checks of the backups report an unreadable record.
        record: archive::Record::of(view).unwrap_or_default(),
        ancestors: view.ancestors()?,
        requested: context.config.cluster.recovery(),
        carried_out: String::from_utf8_lossy(carried_out).into_owned(),
    })
}
