//! Opens watches. Both APIs then read changes through the same cursor, `Watch::poll_next`.

use std::time::Duration;

use super::admission;
use super::context::RequestContext;
use super::error::ApiError;
use crate::auth::{Permission, Verb};
use crate::node::Consistency;
use crate::node::watch::Selector;

/// Why this node ends a watch that could go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CutOff {
    /// The caller may not watch these keys any more.
    Denied,
    /// This node gets no more changes.
    Unavailable,
}

/// The permissions that a watch needs for as long as it is open.
pub(crate) fn permissions(selectors: &[Selector]) -> Vec<Permission> {
    selectors.iter().map(|selector| Permission::new(Verb::Read, selector.range())).collect()
}

/// The revision after which a watch starts: `after` if the history still has it, or by default the
/// newest acknowledged one.
pub(crate) async fn start_position(
    context: &RequestContext,
    after: Option<u64>,
    timeout: Duration,
) -> Result<u64, ApiError> {
    if context.handle.is_draining() {
        return Err(ApiError::shutting_down());
    }
    admission::check_available(context)?;
    let Some(revision) = after else {
        let view = context.handle.view(Consistency::Linearizable, timeout).await?;
        context.recheck(&view)?;
        return Ok(view.revision());
    };
    context.handle.view(Consistency::Stale, timeout).await?.kept(revision)?;
    Ok(revision)
}

/// Completes when the node must end a watch that needs these permissions.
pub(crate) fn cut_off(
    context: &RequestContext,
    permissions: Vec<Permission>,
) -> impl Future<Output = CutOff> + Send + use<> {
    let (revoked, mut availability) =
        (context.until_revoked(permissions), context.handle.availability());
    async move {
        tokio::select! {
            _ = revoked => CutOff::Denied,
            Ok(_) = availability.wait_for(Option::is_some) => CutOff::Unavailable,
        }
    }
}
