//! Granting, renewing, revoking and reading leases.

use std::time::Duration;

use tokio::time::Instant;

use super::context::RequestContext;
use super::error::ApiError;
use super::keys::Deletion;
use super::lease_access::{self, Attachments};
use super::pacing::pace;
use super::reads::Reader;
use super::writes::{Committed, WriteOptions, propose, typed};
use credentials::auth::{Permission, Verb};
use state::{Applied, Command, Granted, KeyRange, LeaseView, Reason, View};
use store::StoreError;

/// How long [`key_state`] may delay a renewal's response while this replica catches up.
const CATCH_UP: Duration = Duration::from_millis(100);

/// What became of a key that was written with a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    Attached,
    /// It exists with another lease, or with none.
    Replaced,
    /// A lease's end or a TTL removed it.
    Expired,
    /// A request deleted it.
    Deleted,
    /// It does not exist, and the history has no cause.
    Missing,
}

/// With `id` 0 the cluster chooses the id.
pub async fn grant(
    context: &RequestContext,
    options: WriteOptions,
    id: u64,
    ttl_ms: u64,
) -> Result<Committed<Granted>, ApiError> {
    let committed = propose(context, options, Command::Grant { id, ttl_ms }).await?;
    typed!(committed, Applied::Granted(granted) => granted)
}

/// Returns each lease's TTL in milliseconds, or `None` if it has expired.
pub async fn renew(
    context: &RequestContext,
    mut options: WriteOptions,
    ids: Vec<u64>,
) -> Result<Committed<Vec<Option<u64>>>, ApiError> {
    pace(context, &ids, &mut options.timeout).await;
    let committed = propose(context, options, Command::KeepAlive { ids }).await?;
    typed!(committed, Applied::KeptAlive { ttls_ms } => ttls_ms)
}

/// The state of `key` after lease `id` was renewed at `revision`. `None`: the caller may neither
/// write nor read the key, or this replica is behind. Neither may fail the renewal.
///
/// Write permission is enough, because a write also reveals whether the key existed.
pub async fn key_state(
    context: &RequestContext,
    id: u64,
    key: &[u8],
    revision: u64,
) -> Option<KeyState> {
    if !context.handle.reached(revision, CATCH_UP).await {
        return None;
    }
    let view = context.handle.local_view().ok()?;
    // The accounts are now at least as new as the view.
    let may = |verb| context.has(&Permission::new(verb, KeyRange::key(key)));
    if !may(Verb::Write) && !may(Verb::Read) {
        return None;
    }
    Some(match view.get(key).ok()? {
        Some(record) if record.lease == id => KeyState::Attached,
        Some(_) => KeyState::Replaced,
        None => match view.last_cause(key, view.revision()).ok()? {
            Some((Reason::Lease | Reason::Ttl, _)) => KeyState::Expired,
            Some((Reason::Request, _)) => KeyState::Deleted,
            None => KeyState::Missing,
        },
    })
}

/// Revokes a lease and deletes its keys.
pub async fn revoke(
    context: &RequestContext,
    options: WriteOptions,
    id: u64,
) -> Result<Committed<Deletion>, ApiError> {
    let committed = propose(context, options, Command::Revoke { id }).await?;
    typed!(committed, Applied::Revoked { deleted, revision } =>
        Deletion { deleted, revision, prev: None })
}

/// Authorizes a read of leases.
pub fn reader(context: &RequestContext) -> Result<Reader, ApiError> {
    Reader::authorize(context, [Permission::all(Verb::Lease)])
}

/// Finds a lease, unless it belongs to another owner.
pub fn find(
    context: &RequestContext,
    view: &View,
    id: u64,
) -> Result<Option<LeaseView>, StoreError> {
    if view.is_foreign(id, lease_access::scope(context).as_ref()) {
        Ok(None)
    } else {
        view.lease(id)
    }
}

/// Up to `most` leases that the caller may see, with ids above `after`, in the order of their ids.
pub fn list(
    context: &RequestContext,
    view: &View,
    mut after: u64,
    most: usize,
) -> Result<Vec<LeaseView>, StoreError> {
    let scope = lease_access::scope(context);
    let attached = Attachments::new(context, view);
    let mut found = Vec::new();
    while found.len() < most {
        let page = view.leases(after, most - found.len(), scope.as_ref())?;
        let Some(last) = page.last() else { break };
        after = last.id;
        for lease in page {
            if attached.meets_etcd_rule(lease.id, Verb::Read)? {
                found.push(lease);
            }
        }
    }
    Ok(found)
}

/// Applies etcd's rule to a request for the keys of a lease: its users must be allowed to read all
/// of them.
pub async fn check_readable(
    context: &RequestContext,
    view: &View,
    id: u64,
    timeout: Duration,
) -> Result<(), ApiError> {
    let until = Instant::now() + timeout;
    let check = move |attached: &Attachments<'_>| attached.check_etcd_rule(id, Verb::Read);
    lease_access::check_in(context, view.clone(), until, check).await
}

/// Visits the attached keys that the caller may read, until `visit` returns `false`.
pub fn readable_keys(
    context: &RequestContext,
    view: &View,
    id: u64,
    mut visit: impl FnMut(&[u8]) -> bool,
) -> Result<(), StoreError> {
    let can_read = |key: &[u8]| context.has(&Permission::new(Verb::Read, KeyRange::key(key)));
    view.lease_keys(id, b"", |key| !can_read(key) || visit(key))
}
