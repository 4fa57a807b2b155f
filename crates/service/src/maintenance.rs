//! Maintenance of the history, of one node, and of upgrades.

use std::time::Duration;

use super::audit;
use super::context::RequestContext;
use super::error::ApiError;
use super::operation::{Operation, Relay};
use super::peer_requests::{StatusRequest, ask_others};
use super::writes::{Committed, WriteOptions, propose, typed};
use api::answers::ClusterBody;
use replica::node::{DefragError, DefragRequestError, Defragmented, NodeId, ScrubError, Scrubbed};
use replica::tasks;
use state::{Applied, Command, PREVIOUS_RULES, RULES, View};
use telemetry::logs::Filter;

/// Drops the changes up to and including `revision`. The state at that revision stays readable.
pub async fn compact_history(
    context: &RequestContext,
    options: WriteOptions,
    revision: u64,
) -> Result<Committed<()>, ApiError> {
    let committed = propose(context, options, Command::Compact { revision }).await?;
    typed!(committed, Applied::Swept { .. } => ())
}

/// Like [`compact_history`], but a watch can still start with the changes of `revision`, as in etcd.
pub async fn compact_history_before(
    context: &RequestContext,
    options: WriteOptions,
    revision: u64,
) -> Result<Committed<()>, ApiError> {
    let committed = propose(context, options, Command::CompactBefore { revision }).await?;
    typed!(committed, Applied::Swept { .. } => ())
}

/// Waits until this node has applied [`compact_history_before`], and with `physical` until it has
/// also removed the changes. Returns `false` on timeout.
pub async fn until_compacted(
    context: &RequestContext,
    revision: u64,
    physical: bool,
    timeout: Duration,
) -> bool {
    let last = revision.saturating_sub(1);
    let is_done = |view: &View| {
        let is_applied = view.oldest_revision().is_ok_and(|oldest| oldest.max(1) >= revision);
        is_applied && (!physical || view.is_swept(last).unwrap_or(false))
    };
    context.handle.until(timeout, is_done).await
}

/// Raises or clears an operator's alarm, which stops writes. Returns whether that changed anything.
pub async fn set_alarm(
    context: &RequestContext,
    options: WriteOptions,
    member: u64,
    raised: bool,
) -> Result<Committed<bool>, ApiError> {
    let committed = propose(context, options, Command::Alarm { member, raised }).await?;
    typed!(committed, Applied::Alarmed { changed } => changed)
}

/// Rewrites this node's database file without gaps.
pub async fn defragment(
    Operation { context, .. }: &Operation<'_>,
) -> Result<Defragmented, ApiError> {
    audit::describe(context, "defragment", || format!("member {}", context.handle.id()));
    Ok(context.handle.defragment().await?)
}

/// Verifies all checksums on this node's disk.
pub async fn scrub(Operation { context, .. }: &Operation<'_>) -> Result<Scrubbed, ApiError> {
    audit::describe(context, "scrub", || format!("member {}", context.handle.id()));
    Ok(context.handle.scrub().await?)
}

/// Activates the newest rules although `cluster.hold_upgrade` is set.
pub async fn finalize_upgrade(operation: &Operation<'_>) -> Result<(), ApiError> {
    let context = operation.context;
    audit::describe(context, "finalize", || format!("upgrade to feature version {}", RULES.0));
    operation.confirm().await?;
    if context.handle.status().rules < RULES.0 {
        let others = ask_others(context, StatusRequest).await;
        // A member with an older binary may hold its own upgrade.
        let current = |is_held| if is_held { PREVIOUS_RULES.0 } else { RULES.0 };
        let old = others.responses.iter().filter(|it| it.knows_rules < current(it.upgrade_held));
        let old = old.map(|it| format!("node {} runs version {}", it.id, it.version));
        let missing = others.failures.iter().map(|(id, why)| format!("node {id} {why}"));
        let reasons: Vec<String> = old.chain(missing).collect();
        if !reasons.is_empty() {
            return Err(ApiError::Unprocessable(format!(
                "{}: upgrade and start all members, or remove those that are gone",
                reasons.join(", ")
            )));
        }
        // Any node can finalize, but only the leader can name the author in the event.
        let leader = context.handle.status().leader.filter(|id| *id != context.handle.id());
        if leader.is_some() && !operation.author().is_empty() {
            let request = Relay::new("POST", "/v1/cluster/upgrade", &());
            drop(operation.relay::<ClusterBody>(leader.map(NodeId), &request).await);
        }
        if !context.handle.finalize_upgrade(operation.author(), operation.time_left()).await {
            return Err(ApiError::OutcomeUnknown(
                "the new feature version was not activated in time",
            ));
        }
    }
    Ok(())
}

/// Changes this node's log filter, for `duration` or until the configuration is reloaded.
pub fn set_log_filter(
    Operation { context, .. }: &Operation<'_>,
    filter: Filter,
    duration: Option<Duration>,
) {
    audit::describe(context, "set", || format!("log filter {filter}"));
    let switch = context.log_filter.clone();
    // Logged before the change, since the new filter may suppress this line.
    telemetry::log!(INFO, %filter, before = %switch.now().filter, lasts = ?duration, "log filter changed");
    let change = switch.set(filter, duration);
    if let Some(duration) = duration {
        tasks::spawn(async move {
            tokio::time::sleep(duration).await;
            if switch.expire(change) {
                let filter = switch.now().filter;
                telemetry::log!(INFO, %filter, "log filter reset to the configured one");
            }
        });
    }
}

impl From<DefragRequestError> for ApiError {
    fn from(error: DefragRequestError) -> Self {
        match error {
            DefragRequestError::Refused(DefragError::Busy) => {
                Self::Conflict("a defragmentation is already running; it continues even if its client has timed out".into())
            }
            DefragRequestError::Refused(DefragError::Superseded) => {
                Self::Conflict("a snapshot replaced the database during the defragmentation".into())
            }
            DefragRequestError::Refused(DefragError::Displaced) => {
                Self::Conflict(replica::node::Unavailable::FilesDisplaced.to_string())
            }
            DefragRequestError::Refused(DefragError::NoSpace) => {
                Self::NoSpace("the disk has no space for a second database file")
            }
            DefragRequestError::Refused(DefragError::Damaged(why)) => Self::Damaged(why),
            DefragRequestError::Refused(DefragError::Differs) => {
                Self::Damaged("the new file differed from the old one and was discarded".into())
            }
            DefragRequestError::Refused(DefragError::Ended) | DefragRequestError::Stopping => {
                Self::shutting_down()
            }
        }
    }
}

impl From<ScrubError> for ApiError {
    fn from(error: ScrubError) -> Self {
        match error {
            ScrubError::Busy => Self::Conflict("a scrub is already running".into()),
            ScrubError::Failed(why) => Self::Damaged(why),
            ScrubError::Stopping => Self::shutting_down(),
        }
    }
}
