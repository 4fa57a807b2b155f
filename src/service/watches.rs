//! Opens watches. Both APIs then read changes through the same cursor, [`Watch::poll_next`].

use std::time::Duration;

use super::admission;
use super::context::Edge;
use super::error::ApiError;
use crate::auth::{Need, Verb};
use crate::node::Consistency;
use crate::node::watch::{Selector, Watch};

/// Why this node ends a watch that could go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CutOff {
    /// The caller may not watch these keys any more.
    Denied,
    /// This node gets no more changes.
    Unavailable,
}

/// The permissions that a watch needs for as long as it is open.
pub(crate) fn permissions(selectors: &[Selector]) -> Vec<Need> {
    selectors.iter().map(|selector| Need::new(Verb::Read, selector.span())).collect()
}

/// The revision after which a watch starts: `after` if the history still has it, or by default the
/// newest acknowledged one.
pub(crate) async fn start_position(
    edge: &Edge,
    after: Option<u64>,
    timeout: Duration,
) -> Result<u64, ApiError> {
    if edge.handle.is_draining() {
        return Err(ApiError::shutting_down());
    }
    admission::check_available(edge)?;
    let Some(revision) = after else {
        return Ok(edge.handle.view(Consistency::Linearizable, timeout).await?.revision());
    };
    edge.handle.view(Consistency::Stale, timeout).await?.kept(revision)?;
    Ok(revision)
}

/// Opens a cursor after `position`, within `limits.watches`.
pub(crate) fn open(
    edge: &Edge,
    selectors: Vec<Selector>,
    position: u64,
) -> Result<Watch, ApiError> {
    Ok(admission::watch_permit(edge)?.watch(selectors, position))
}

/// Completes when the node must end a watch that needs these permissions.
pub(crate) fn cut_off(
    edge: &Edge,
    needs: Vec<Need>,
) -> impl Future<Output = CutOff> + Send + use<> {
    let (revoked, mut availability) = (edge.until_revoked(needs), edge.handle.availability());
    async move {
        tokio::select! {
            _ = revoked => CutOff::Denied,
            Ok(_) = availability.wait_for(Option::is_some) => CutOff::Unavailable,
        }
    }
}
