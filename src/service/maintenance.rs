//! Maintenance of the history, of one node, and of upgrades.

use std::time::Duration;

use super::context::RequestContext;
use super::error::ApiError;
use super::operation::Operation;
use super::writes::{Committed, WriteOptions, propose, typed};
use super::{audit, cluster};
use crate::logs::Filter;
use crate::node::{DefragError, DefragRequestError, Defragmented, ScrubError, Scrubbed};
use crate::tasks;
use state::{Applied, Command, RULES};

/// Drops the changes up to and including `revision`. The state at that revision stays readable.
pub(crate) async fn compact_history(
    context: &RequestContext,
    options: WriteOptions,
    revision: u64,
) -> Result<Committed<()>, ApiError> {
    let committed = propose(context, options, Command::Compact { revision }).await?;
    typed!(committed, Applied::Swept { .. } => ())
}

/// Like [`compact_history`], but a watch can still start with the changes of `revision`, as in etcd.
pub(crate) async fn compact_history_before(
    context: &RequestContext,
    options: WriteOptions,
    revision: u64,
) -> Result<Committed<()>, ApiError> {
    let mut command = Command::CompactBefore { revision };
    if context.handle.stale_view().rules() < command.rules() {
        command = Command::Compact { revision: revision.saturating_sub(1) };
    }
    let committed = propose(context, options, command).await?;
    typed!(committed, Applied::Swept { .. } => ())
}

/// Raises or clears an operator's alarm, which stops writes. Returns whether that changed anything.
pub(crate) async fn set_alarm(
    context: &RequestContext,
    options: WriteOptions,
    member: u64,
    raised: bool,
) -> Result<Committed<bool>, ApiError> {
    let committed = propose(context, options, Command::Alarm { member, raised }).await?;
    typed!(committed, Applied::Alarmed { changed } => changed)
}

/// Rewrites this node's database file without gaps.
pub(crate) async fn defragment(
    Operation { context, .. }: &Operation<'_>,
) -> Result<Defragmented, ApiError> {
    audit::describe(context, "defragment", || format!("member {}", context.handle.id()));
    Ok(context.handle.defragment().await?)
}

/// Verifies all checksums on this node's disk.
pub(crate) async fn scrub(Operation { context, .. }: &Operation<'_>) -> Result<Scrubbed, ApiError> {
    audit::describe(context, "scrub", || format!("member {}", context.handle.id()));
    Ok(context.handle.scrub().await?)
}

/// Activates the newest rules although `cluster.hold_upgrade` is set.
pub(crate) async fn finalize_upgrade(operation: &Operation<'_>) -> Result<(), ApiError> {
    let (context, timeout) = (operation.context, operation.time_left());
    audit::describe(context, "finalize", || format!("upgrade to feature version {}", RULES.0));
    if context.handle.status().rules < RULES.0 {
        let (others, missing) = cluster::statuses_of_others(context).await;
        let old = others.iter().filter(|it| !it.upgrade_held && it.knows_rules < RULES.0);
        let old = old.map(|it| format!("node {} runs version {}", it.id, it.version));
        let missing = missing.iter().map(|id| format!("node {id} is unreachable"));
        let reasons: Vec<String> = old.chain(missing).collect();
        if !reasons.is_empty() {
            return Err(ApiError::Unprocessable(format!(
                "{}: upgrade and start all members, or remove those that are gone",
                reasons.join(", ")
            )));
        }
        if !context.handle.finalize_upgrade(timeout).await {
            return Err(ApiError::OutcomeUnknown(
                "the new feature version was not activated in time",
            ));
        }
    }
    Ok(())
}

/// Changes this node's log filter, for `duration` or until the configuration is reloaded.
pub(crate) fn set_log_filter(
    Operation { context, .. }: &Operation<'_>,
    filter: Filter,
    duration: Option<Duration>,
) {
    audit::describe(context, "set", || format!("log filter {filter}"));
    let switch = context.log_filter.clone();
    // Logged before the change, since the new filter may suppress this line.
    tracing::info!(%filter, before = %switch.now().filter, lasts = ?duration, "log filter changed");
    let change = switch.set(filter, duration);
    if let Some(duration) = duration {
        tasks::spawn(async move {
            tokio::time::sleep(duration).await;
            if switch.expire(change) {
                let filter = switch.now().filter;
                tracing::info!(%filter, "log filter reset to the configured one");
            }
        });
    }
}

impl From<DefragRequestError> for ApiError {
    fn from(error: DefragRequestError) -> Self {
        match error {
            DefragRequestError::Refused(DefragError::Busy) => {
                Self::Conflict("a compaction is already running".into())
            }
            DefragRequestError::Refused(DefragError::Superseded) => {
                Self::Conflict("a snapshot replaced the database during the compaction".into())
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
