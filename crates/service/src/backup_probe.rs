//! Tests new backup settings from every voter, before the cluster stores them, and a destination from
//! two nodes, before it gets a witness.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::context::RequestContext;
use super::error::ApiError;
use super::operation::leader_error;
use api::settings::{BackupProbe, RaceResult, SettingChanges};
use archive::{Fault, Probe, Race};
use replica::node::NodeId;
use replica::tasks;
use settings::cluster::Stored;

/// How long each node has for its test.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a race, which has a hundred requests. Each of them has a short timeout of its own.
const RACE_TIMEOUT: Duration = Duration::from_secs(40);
/// Added for a request to another node, so that its own explanation arrives first.
const RELAY_MARGIN: Duration = Duration::from_secs(2);

/// The longest time that [`check_witness`] takes.
pub(crate) const WITNESS_TIMEOUT: Duration = TIMEOUT.saturating_mul(7).saturating_add(RACE_TIMEOUT);
/// Why a node with automatic membership takes no witness.
pub(crate) const AUTOMATIC: &str =
    "cluster.automatic replaces members by its own rules, which ignore a witness; use three nodes";

/// A test that this node asks another one to run.
struct PeerTest {
    path: &'static str,
    timeout: Duration,
}

const PROBE: PeerTest = PeerTest { path: "/v1/raft/backup-probe", timeout: TIMEOUT };
const RACE: PeerTest = PeerTest { path: "/v1/raft/witness-probe", timeout: RACE_TIMEOUT };

/// Rejects the settings `next` unless they are valid, and all voters can use a changed destination.
pub(crate) async fn check_change(
    context: &RequestContext,
    changes: &SettingChanges,
    next: &Stored,
) -> Result<(), ApiError> {
    let is_moved = changes.keys().any(|name| archive::is_location(name));
    // A node without credentials can still change an interval.
    if !is_moved && !changes.contains_key("backup.encrypt_to") {
        return Ok(());
    }
    let own = context.handle.id();
    let failed = |problems: String| {
        ApiError::Unprocessable(format!("the backup settings were not changed: {problems}"))
    };
    let failed_here = |why: String| failed(format!("node {own}: {why}"));
    let Some(probe) = open(context, next).await.map_err(failed_here)? else { return Ok(()) };
    if !is_moved {
        return run(&probe, Probe::check_encryption).await.map_err(failed_here);
    }
    let first = run(&probe, Probe::begin).await.map_err(failed_here)?;
    let request = BackupProbe { settings: next.clone(), node: own, object: first.clone() };
    let result = match run(&probe, Probe::check_encryption).await {
        Ok(()) => ask_voters(context, &request).await.map_err(failed),
        Err(why) => Err(failed_here(why)),
    };
    end(&probe, first).await;
    result
}

async fn end(probe: &Arc<Probe>, first: String) {
    let ended = run(probe, |probe| {
        probe.end(first);
        Ok(())
    });
    drop(ended.await);
}

/// Tests whether this node and `partner` share the destination of `settings`, and whether it can hold a
/// witness.
pub(crate) async fn check_witness(
    context: &RequestContext,
    settings: &Stored,
    partner: u64,
) -> Result<(), String> {
    let own = context.handle.id();
    let here = |why: String| format!("node {own}: {why}");
    let probe = open_enabled(context, settings).await.map_err(here)?;
    let first = run(&probe, Probe::begin_in_archive).await.map_err(here)?;
    let request = BackupProbe { settings: settings.clone(), node: own, object: first.clone() };
    let tested = async {
        ask(context, partner, PROBE, &request).await?;
        let object = first.clone();
        let race = Arc::new(run(&probe, move |probe| probe.race(&object)).await.map_err(here)?);
        let result = run_race(context, &race, partner, &request).await;
        let ended = run(&race, |race| {
            race.end();
            Ok(())
        });
        drop(ended.await);
        result
    };
    let result = tested.await;
    end(&probe, first).await;
    result
}

async fn run_race(
    context: &RequestContext,
    race: &Arc<Race>,
    partner: u64,
    request: &BackupProbe,
) -> Result<(), String> {
    let (own, other) =
        tokio::join!(create_objects(Arc::clone(race)), ask(context, partner, RACE, request));
    let (own, other) = (own?, other?);
    let other = serde_json::from_slice(&other).map_err(|why| format!("node {partner}: {why}"))?;
    run(race, move |race| race.check(&own, &other)).await
}

/// Asks the other voters to join the test. The error lists their problems.
async fn ask_voters(context: &RequestContext, request: &BackupProbe) -> Result<(), String> {
    let status = context.handle.status();
    let others = status.members.iter().filter(|member| member.voter && !member.is_self);
    let results = join_all(others.map(|member| ask(context, member.id, PROBE, request))).await;
    let problems: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}

/// Returns the body of a successful response.
async fn ask(
    context: &RequestContext,
    id: u64,
    PeerTest { path, timeout }: PeerTest,
    request: &BackupProbe,
) -> Result<Bytes, String> {
    let body = serde_json::to_vec(request).expect("plain data").into();
    let response = context.handle.relay(NodeId(id), "POST", path, body, timeout + RELAY_MARGIN);
    let response = response.await.map_err(|_| format!("node {id} is unreachable"))?;
    if matches!(response.status, 200 | 204) {
        return Ok(response.body);
    }
    Err(format!("node {id}: {}", leader_error(&response.body).detail()))
}

/// This node's part of a test that another node has begun.
pub async fn join(context: &RequestContext, request: BackupProbe) -> Result<(), ApiError> {
    let BackupProbe { settings, node, object } = request;
    let probe = open_enabled(context, &settings).await.map_err(ApiError::Unprocessable)?;
    let found = run(&probe, move |probe| probe.join(&object)).await;
    found.map_err(ApiError::Unprocessable)?.ok_or_else(|| {
        ApiError::Unprocessable(format!(
            "it does not find the object that node {node} wrote, so they do not share the destination"
        ))
    })
}

/// This node's part of the race in [`check_witness`].
pub async fn join_race(
    context: &RequestContext,
    request: BackupProbe,
) -> Result<RaceResult, ApiError> {
    let joined = async {
        if context.config.cluster.automatic {
            return Err(AUTOMATIC.to_owned());
        }
        let probe = open_enabled(context, &request.settings).await?;
        let race = run(&probe, move |probe| probe.race(&request.object)).await?;
        create_objects(Arc::new(race)).await
    };
    joined.await.map_err(ApiError::Unprocessable)
}

async fn create_objects(race: Arc<Race>) -> Result<RaceResult, String> {
    blocking(RACE_TIMEOUT, move || Ok(race.run())).await
}

async fn open_enabled(context: &RequestContext, settings: &Stored) -> Result<Arc<Probe>, String> {
    open(context, settings).await?.ok_or_else(|| "it has no backup.url".into())
}

async fn open(context: &RequestContext, settings: &Stored) -> Result<Option<Arc<Probe>>, String> {
    let backup_threads = context.backup_threads.clone();
    let settings = settings.clone();
    Ok(blocking(TIMEOUT, move || backup_threads.probe(&settings)).await?.map(Arc::new))
}

async fn run<P: Send + Sync + 'static, T: Send + 'static>(
    probe: &Arc<P>,
    step: impl FnOnce(&P) -> Result<T, Fault> + Send + 'static,
) -> Result<T, String> {
    let probe = Arc::clone(probe);
    blocking(TIMEOUT, move || step(&probe)).await
}

async fn blocking<T: Send + 'static>(
    timeout: Duration,
    step: impl FnOnce() -> Result<T, Fault> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::time::timeout(timeout, tasks::spawn_blocking(step)).await;
    let done = done.map_err(|_| format!("the destination did not respond in {timeout:?}"))?;
    done.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
