//! The path of every write: authorize, reserve memory, propose, audit.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::admission::ByteShare;
use super::auth::required_by;
use super::context::{Replay, RequestContext};
use super::error::ApiError;
use super::response_size::{Estimate, ResponseSize};
use super::timings::Phase;
use super::{admission, audit, lease_access, reads};
use raft::types::Rules;
use replica::node::{Handle, WriteError, WriteReceipt};
use state::{Applied, Command, Fence, Idempotency, PREVIOUS_RULES, Request};

/// What a write has beside its command.
#[derive(Debug)]
pub struct WriteOptions {
    pub timeout: Duration,
    pub fence: Option<Fence>,
    pub idempotency_key: Option<Bytes>,
    /// Counts the request body. The response is added to it.
    pub share: Option<ByteShare>,
}

impl WriteOptions {
    #[inline]
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, fence: None, idempotency_key: None, share: None }
    }

    #[inline]
    pub fn with_share(self, share: ByteShare) -> Self {
        Self { share: Some(share), ..self }
    }
}

/// The result of a write that succeeded.
#[derive(Debug)]
pub struct Committed<T> {
    pub result: T,
    /// The leader's revision and clock when it applied the write. This node may be behind.
    pub receipt: WriteReceipt,
    /// Memory reserved for the response.
    pub share: ByteShare,
}

/// Converts a `Committed<Applied>` to the result that its command has on success. Every other
/// result becomes an error.
macro_rules! typed {
    ($committed:expr, $($success:pat => $result:expr),+) => {{
        let $crate::writes::Committed { result, receipt, share } = $committed;
        match result {
            $($success => Ok($crate::writes::Committed { result: $result, receipt, share }),)+
            failure => Err($crate::error::ApiError::of(failure)),
        }
    }};
}
pub(super) use typed;

/// Replicates `command` on behalf of the caller. Memory for the response is reserved first, because
/// an applied write can no longer be rejected.
pub(super) fn propose(
    context: &RequestContext,
    options: WriteOptions,
    command: Command,
) -> impl Future<Output = Result<Committed<Applied>, ApiError>> {
    let WriteOptions { timeout, fence, idempotency_key, share } = options;
    let mut request = Box::new(Request { fence, ..command.into() });
    // The fingerprint detects the reuse of a key for a different request.
    request.idempotency = idempotency_key.map(|key| Idempotency {
        key,
        fingerprint: xxhash_rust::xxh3::xxh3_128(&request.encode()),
    });
    replicate(context, request, timeout, share)
}

/// Separate from [`propose`] to keep the future small, because it is copied for every request.
async fn replicate(
    context: &RequestContext,
    mut request: Box<Request>,
    mut timeout: Duration,
    share: Option<ByteShare>,
) -> Result<Committed<Applied>, ApiError> {
    request.accounts_version = context.accounts_version();
    super::rates::admit_write(context, &request.command, || context.allow(&required_by(&request)))?;
    let txn = audit::proposing(context, &request.command);
    context.name_owners(&mut request);
    if request.idempotency.is_some() {
        admission::admit_outcome(context, &request)?;
    }
    let checks_leases = lease_access::needs_check(context, &request);
    if checks_leases {
        // Boxed, so that other writes do not pay for its size.
        Box::pin(lease_access::check_write(context, &request.command, &mut timeout)).await?;
    }
    let mut share = share.unwrap_or_else(|| admission::share(context));
    let body_bytes = share.bytes();
    let mut has_read = false;
    let mut turn = loop {
        let turn = match admission::write_turn(context, &request.command) {
            Ok(turn) => turn,
            // Boxed, so that other writes do not pay for its size.
            Err(later) => {
                Box::pin(admission::wait_for_turn(context, &request.command, later, &mut timeout))
                    .await?
            }
        };
        let response =
            match ResponseSize::of(&request.command, context.handle.stale_view(), has_read)? {
                Estimate::Bytes(bytes) => bytes,
                Estimate::Uncached(keys) => {
                    drop(turn);
                    let start = Instant::now();
                    reads::read_pages(context, context.handle.stale_view(), keys, timeout).await?;
                    (timeout, has_read) = (timeout.saturating_sub(start.elapsed()), true);
                    continue;
                }
            };
        if share.reserve_total(body_bytes + response).is_ok() {
            break turn;
        }
        drop(turn);
        share.shrink_to(body_bytes);
        let start = Instant::now();
        admission::wait_for_share(context, &mut share, admission::wait_deadline(timeout)).await?;
        share.leave_queue();
        timeout = timeout.saturating_sub(start.elapsed());
    };
    let _timer = context.origin.timings.start(Phase::Raft);
    wait_for_rules(&context.handle, request.rules(), timeout).await?;
    turn.begin();
    let proposed = context.propose_authorized(request, checks_leases, timeout).await;
    let (mut result, receipt) = proposed.inspect_err(|error| turn.fail(error))?;
    turn.charge(receipt.steps);
    if let Applied::Replayed(first) = result {
        let replay;
        (result, replay) = if let Applied::WithoutValues(rest) = *first {
            (*rest, Replay::WithoutValues)
        } else {
            (*first, Replay::Complete)
        };
        context.origin.replay.get_or_init(|| replay);
    }
    audit::applied(context, txn, &result);
    Ok(Committed { result, receipt, share })
}

/// Waits for `rules`, which a cluster activates shortly after its last member supports them.
async fn wait_for_rules(handle: &Handle, rules: Rules, timeout: Duration) -> Result<(), ApiError> {
    // `Handle` waits for these.
    if rules <= PREVIOUS_RULES {
        return Ok(());
    }
    let deadline = Instant::now() + timeout;
    let left = || deadline.saturating_duration_since(Instant::now());
    if handle.rules_for(rules, timeout).await? == rules
        || handle.until(left(), |view| view.rules() >= rules).await
    {
        return Ok(());
    }
    let status = handle.status();
    if status.leader.is_none() {
        return Err(WriteError::NoLeader.into());
    }
    let remedy = if status.upgrade_held {
        "the upgrade is held until `mmapctl cluster upgrade --finalize`"
    } else {
        "upgrade and start all members first"
    };
    Err(ApiError::Unprocessable(format!(
        "this request needs feature version {}: {remedy}",
        rules.0
    )))
}
