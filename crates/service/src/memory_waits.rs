//! Waits for memory on behalf of a request.
//!
//! A request is charged before it takes memory. If the charge does not fit, the request first drops
//! its view, its turn and what it has built, and then waits here. At its [`wait_deadline`] it tries
//! once more, regardless of its place, and is otherwise rejected. Nothing was applied by then.
//!
//! The futures are boxed, so that requests that do not wait do not pay for their size.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::admission::{ByteShare, Charge, Purpose, empty_charge, within};
use super::context::RequestContext;
use super::error::ApiError;
use super::timings::Phase;

/// When a request with this much time left stops waiting. It needs the rest for its work.
pub fn wait_deadline(timeout: Duration) -> Instant {
    Instant::now() + timeout * 3 / 4
}

/// Waits until `share` has grown to the size that it was last refused.
pub fn wait_for_share<'a>(
    context: &'a RequestContext,
    share: &'a mut ByteShare,
    deadline: Instant,
) -> BoxFuture<'a, Result<(), ApiError>> {
    Box::pin(async move {
        wait(context, deadline, share.until_granted()).await?;
        share.end_wait()
    })
}

/// Charges `bytes` to `limits.memory`. Any time that it waits is deducted from `timeout`.
pub fn charge<'a>(
    context: &'a RequestContext,
    bytes: u64,
    timeout: &'a mut Duration,
) -> BoxFuture<'a, Result<Charge, ApiError>> {
    Box::pin(async move {
        let mut charge = empty_charge(context);
        if charge.resize_if_free(bytes, Purpose::Bulk).is_err() {
            let start = Instant::now();
            Box::pin(wait(context, wait_deadline(*timeout), charge.until_resized(bytes))).await?;
            *timeout = timeout.saturating_sub(start.elapsed());
            charge.try_resize(bytes, Purpose::Bulk)?;
        }
        Ok(charge)
    })
}

/// Also returns at the deadline, and when the client has gone. Fails if this node stops serving.
async fn wait(
    context: &RequestContext,
    deadline: Instant,
    granted: impl Future<Output = ()>,
) -> Result<(), ApiError> {
    let _timer = context.origin.timings.start(Phase::Queue);
    let _counted = context.budgets.memory.count_waiter();
    let granted = async {
        granted.await;
        Ok(())
    };
    match within(context, deadline.saturating_duration_since(Instant::now()), granted).await {
        Err(ApiError::Overloaded) => Ok(()),
        waited => waited,
    }
}
