//! Reports the archive's state to operators, and from the leader to its followers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{Job, Shared, State};
use crate::error::Error;
use api::answers::{BackupVerification, BackupsBody};
use api::moment;
use replica::node::NodeId;

/// The alarm is raised when the lag exceeds `backup.interval` by this much.
const LAG_MAX: Duration = Duration::from_secs(60);
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(shared: Arc<Shared>) {
    shared.state().current_at = Some(Instant::now());
    while shared.pause(shared.settings.interval).await {
        let leads = shared.leadership().is_some();
        shared.record(Job::Follow, if leads { Ok(()) } else { follow(&shared).await });
        let (state, metrics) = (shared.state(), &telemetry::metrics::install().backup);
        let span = state.inventory.spans().pop();
        let seconds = |ms: Option<u64>| Duration::from_millis(ms.filter(|_| leads).unwrap_or(0));
        metrics.lag.set(if leads { lag(&shared, &state) } else { Duration::ZERO });
        metrics.oldest.set(seconds(span.map(|span| span.from_ms)));
        metrics.newest.set(seconds(span.map(|span| span.to_ms)));
        metrics.verified.set(seconds(state.verified.map(|(ms, _)| ms)));
    }
}

/// Learns from the leader which entries are archived.
async fn follow(shared: &Shared) -> Result<(), Error> {
    let now = Instant::now();
    if shared.state().position >= Some(shared.applied()) {
        shared.state().current_at = Some(now);
        return Ok(());
    }
    let Some(leader) = shared.node.status().leader else { return Ok(()) };
    let request =
        shared.node.relay(NodeId(leader), "GET", "/v1/backups", Bytes::new(), LEADER_TIMEOUT);
    let response = request.await.ok().and_then(|it| serde_json::from_slice(&it.body).ok());
    let Some(BackupsBody { url, ranges, lag_ms, .. }) = response else { return Ok(()) };
    if url.is_none() {
        return Err(Error::Config(format!("backup.url is not set on the leader, node {leader}")));
    }
    if let Some(range) = ranges.last() {
        shared.advance(range.to_revision);
    }
    shared.state().current_at =
        now.checked_sub(Duration::from_millis(lag_ms.unwrap_or(0))).or(Some(now));
    Ok(())
}

/// An upper bound on the age of the oldest write that cannot be restored yet.
fn lag(shared: &Shared, state: &State) -> Duration {
    let is_behind = state.restorable() < Some(shared.applied());
    state.current_at.filter(|_| is_behind).map_or(Duration::ZERO, |at| at.elapsed())
}

pub(super) fn problem(shared: &Shared, state: &State) -> Option<String> {
    if shared.leadership().is_none() {
        return state.errors[Job::Follow as usize].clone();
    }
    let limit = LAG_MAX.saturating_add(shared.settings.interval);
    let is_late =
        state.current_at.is_some_and(|at| at.elapsed() > limit) && lag(shared, state) > limit;
    let late = is_late.then(|| "uploads are more than a minute behind".to_owned());
    state.errors.iter().flatten().next().cloned().or(late)
}

pub(super) fn describe(shared: &Shared) -> BackupsBody {
    let state = shared.state();
    let verification = |(ms, hash_only)| BackupVerification { at: moment::utc(ms), hash_only };
    let mut body = BackupsBody {
        lag_ms: lag(shared, &state).as_millis().try_into().ok(),
        verified: state.verified.map(verification),
        error: problem(shared, &state),
        ..state.inventory.describe(&shared.bucket.url)
    };
    // A full backup can overtake the log. That is no gap, and followers must retain those entries.
    let overtook = |from| state.position.is_some_and(|position| from > position);
    while body.ranges.len() > 1 && body.ranges.pop_if(|it| overtook(it.from_revision)).is_some() {}
    body
}
