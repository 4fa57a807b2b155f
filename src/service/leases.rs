//! Granting, renewing, revoking and reading leases.

use std::time::Duration;

use tokio::time::Instant;

use super::auth::forbidden;
use super::context::RequestContext;
use super::error::ApiError;
use super::keys::Deletion;
use super::reads::long_read;
use super::writes::{Committed, WriteOptions, propose, typed};
use crate::auth::{Permission, Verb};
use crate::node::Consistency;
use state::{Applied, Command, Granted, KeyRange, LeaseView, View};
use store::StoreError;

/// With `id` 0 the cluster chooses the id.
pub(crate) async fn grant(
    context: &RequestContext,
    options: WriteOptions,
    id: u64,
    ttl_ms: u64,
) -> Result<Committed<Granted>, ApiError> {
    let committed = propose(context, options, Command::Grant { id, ttl_ms }).await?;
    typed!(committed, Applied::Granted(granted) => granted)
}

/// Returns each lease's TTL in milliseconds, or `None` if it has expired.
pub(crate) async fn renew(
    context: &RequestContext,
    options: WriteOptions,
    ids: Vec<u64>,
) -> Result<Committed<Vec<Option<u64>>>, ApiError> {
    let committed = propose(context, options, Command::KeepAlive { ids }).await?;
    typed!(committed, Applied::KeptAlive { ttls_ms } => ttls_ms)
}

/// Revokes a lease and deletes its keys.
pub(crate) async fn revoke(
    context: &RequestContext,
    options: WriteOptions,
    id: u64,
) -> Result<Committed<Deletion>, ApiError> {
    context.precheck(&[Permission::all(Verb::Lease)])?;
    // A rejection for its keys would reveal that another owner's lease exists.
    let owner = context.owner();
    let visible = move |view: &View| Ok((!view.is_foreign(id, owner.as_ref())).then_some(id));
    check_keys(context, options.timeout, visible).await?;
    let committed = propose(context, options, Command::Revoke { id }).await?;
    typed!(committed, Applied::Revoked { deleted, revision } =>
        Deletion { deleted, revision, prev: None })
}

/// Finds a lease, unless it belongs to another owner.
pub(crate) fn find(
    context: &RequestContext,
    view: &View,
    id: u64,
) -> Result<Option<LeaseView>, StoreError> {
    Ok(view.lease(id)?.filter(|it| it.lease.belongs_to(context.owner().as_ref())))
}

/// Visits the attached keys that the caller may read, until `visit` returns `false`.
pub(crate) fn readable_keys(
    context: &RequestContext,
    view: &View,
    id: u64,
    mut visit: impl FnMut(&[u8]) -> bool,
) -> Result<(), StoreError> {
    let can_read = |key: &[u8]| context.has(&Permission::new(Verb::Read, KeyRange::key(key)));
    view.lease_keys(id, |key| !can_read(key) || visit(key))
}

/// Checks that the caller may delete the keys attached to the lease that `which` finds. Keys
/// that are attached later, before the lease ends, are not checked: their writer accepted that
/// the lease deletes them.
pub(super) async fn check_keys(
    context: &RequestContext,
    timeout: Duration,
    which: impl FnOnce(&View) -> Result<Option<u64>, ApiError> + Send + 'static,
) -> Result<(), ApiError> {
    if context.has(&Permission::all(Verb::Write)) {
        return Ok(());
    }
    let until = Instant::now() + timeout;
    let view = context.handle.view(Consistency::Linearizable, timeout).await?;
    let caller = context.clone();
    let check = move || {
        let Some(id) = which(&view)? else { return Ok(()) };
        let mut allowed = Ok(());
        view.lease_keys(id, |key| {
            allowed = caller.precheck(&[Permission::new(Verb::Write, KeyRange::key(key))]);
            allowed.is_ok()
        })?;
        if let Err(ApiError::Forbidden(_)) = allowed {
            // The caller did not name the key, and may have no permission to learn its name.
            let target = format!("a key attached to lease {id}");
            return Err(forbidden(&caller.origin.caller, Verb::Write, &target));
        }
        allowed
    };
    long_read(context, until, check).await
}
