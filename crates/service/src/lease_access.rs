//! Who owns a lease, and who may use it.
//!
//! | creator | owner of its leases |
//! |---|---|
//! | a caller with an owner, also an operator | that owner |
//! | a user from etcd's API | [`ETCD_USERS`] |
//! | another operator | [`OPERATORS`] |
//! | another entry of the tokens file | the entry's name, from [`state::rules::DEFAULT_OWNERS`] on |
//! | anyone else, and everyone while authentication is disabled | none, so every caller may use them |
//!
//! The state machine hides a lease from other owners. etcd's users share one owner, and are kept
//! apart by etcd's rule instead: using a lease needs permission on everything attached to it.
//!
//! People with different permissions share an owner through their JWTs' primary binding. So a JWT's
//! caller needs `lock` on a lease's locks to end it.
//!
//! These checks precede the write. Keys that are attached in between are not checked: their writer
//! accepted that the lease deletes them.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::auth::forbidden;
use super::context::RequestContext;
use super::error::ApiError;
use super::reads::long_read;
use credentials::auth::{Caller, Permission, Right, Verb};
use replica::node::{Consistency, wall_ms};
use state::{Command, ETCD_USERS, KeyRange, OWNER_MAX, Request, View};
use store::StoreError;

/// No configured owner has a control character, so none equals this.
const OPERATORS: Bytes = Bytes::from_static(b"\x01operators");

/// The owner of the leases that the caller creates.
fn owner(context: &RequestContext) -> Bytes {
    let access = context.access.current();
    let caller = &context.origin.caller;
    let declared = access.declared_owner(caller);
    if !declared.is_empty() || !access.is_enabled() {
        return Bytes::copy_from_slice(declared.as_bytes());
    }
    if let Caller::Account { name, is_user: true, .. } = caller
        && access.accounts().users.get(&**name).is_some_and(|user| user.from_etcd)
    {
        return ETCD_USERS;
    }
    if context.has(&Permission::all(Verb::Operate)) {
        return OPERATORS;
    }
    if let Caller::Token { name, .. } | Caller::Certificate { name, .. } = caller {
        return Bytes::copy_from_slice(&name.as_bytes()[..name.len().min(OWNER_MAX)]);
    }
    Bytes::new()
}

/// The value of [`Request::effective_owner`], for a request that already has its `owner`.
pub(super) fn owner_for(context: &RequestContext, request: &Request) -> Option<Bytes> {
    let is_needed = match &request.owner {
        Some(declared) if !declared.is_empty() => false,
        Some(_) => {
            request.idempotency.is_some()
                || request.command.creates_lease()
                || !request.command.named_leases().is_empty()
        }
        None => request.command.creates_lease() || request.idempotency.is_some(),
    };
    is_needed.then(|| owner(context)).filter(|owner| !owner.is_empty())
}

/// The owner whose leases the caller may use. `None`: all leases.
pub(super) fn scope(context: &RequestContext) -> Option<Bytes> {
    context.owner().map(|_| owner(context))
}

/// Whether the caller's current accounts require [`check_write`] for this request.
pub(super) fn needs_check(context: &RequestContext, request: &Request) -> bool {
    if matches!(request.command, Command::Revoke { .. } | Command::Unlock { .. })
        && (!context.has(&Permission::all(Verb::Write)) || is_limited_by_locks(context))
    {
        return true;
    }
    request.lease_scope().is_some_and(|scope| *scope == ETCD_USERS)
        && !request.command.named_leases().is_empty()
}

/// Whether a lease's locks can keep the caller from ending it.
fn is_limited_by_locks(context: &RequestContext) -> bool {
    matches!(context.origin.caller, Caller::Jwt(_))
        && ![Verb::Operate, Verb::Lock].into_iter().any(|verb| context.has(&Permission::all(verb)))
}

/// Checks on a linearizable view that the caller may remove the keys and locks of a lease that the write
/// ends, and applies etcd's rule to the leases that it names. Subtracts its time from `timeout`.
pub(super) async fn check_write(
    context: &RequestContext,
    command: &Command,
    timeout: &mut Duration,
) -> Result<(), ApiError> {
    let until = Instant::now() + *timeout;
    let view = context.handle.view(Consistency::Linearizable, *timeout).await?;
    let ended = ended_lease(context, &view, command)?;
    let mut named = command.named_leases();
    named.sort_unstable();
    named.dedup();
    check_in(context, view, until, move |attached| {
        if let Some(id) = ended {
            attached.check(id, Verb::Write)?;
            if is_limited_by_locks(attached.context) {
                attached.check(id, Verb::Lock)?;
            }
        }
        named.into_iter().try_for_each(|id| attached.check_etcd_rule(id, Verb::Write))
    })
    .await?;
    *timeout = until.saturating_duration_since(Instant::now());
    Ok(())
}

/// The lease whose keys `command` would delete.
fn ended_lease(
    context: &RequestContext,
    view: &View,
    command: &Command,
) -> Result<Option<u64>, StoreError> {
    if let Command::Revoke { id } = command {
        // A rejection for its keys would reveal that another owner's lease exists.
        return Ok((!view.is_foreign(*id, scope(context).as_ref())).then_some(*id));
    }
    let Command::Unlock { name, ticket } = command else { return Ok(None) };
    let holder = view.lock(name, 0)?.map(|lock| lock.holder);
    let claim = holder.filter(|holder| holder.token == *ticket).or(view.claim(name, *ticket)?);
    // A lease that was created for the lock ends with it.
    Ok(claim.filter(|claim| claim.lease == claim.ticket).map(|claim| claim.lease))
}

/// Runs `check` on this thread if it is certain to be short.
pub(super) async fn check_in(
    context: &RequestContext,
    view: View,
    until: Instant,
    check: impl FnOnce(&Attachments<'_>) -> Result<(), ApiError> + Send + 'static,
) -> Result<(), ApiError> {
    if view.has_finished_deletions(view.revision()) {
        return check(&Attachments::new(context, &view));
    }
    // The check may have to skip any number of deleted keys.
    let caller = context.clone();
    long_read(context, until, move || check(&Attachments::new(&caller, &view))).await
}

/// Compares the keys and locks of leases with the caller's permissions.
pub(super) struct Attachments<'a> {
    context: &'a RequestContext,
    view: &'a View,
    rights: Vec<Right>,
    is_etcd_user: bool,
}

impl<'a> Attachments<'a> {
    pub(super) fn new(context: &'a RequestContext, view: &'a View) -> Self {
        let rights = context.access.current().granted(&context.origin.caller, wall_ms());
        let is_etcd_user = scope(context).is_some_and(|scope| scope == ETCD_USERS);
        Self { context, view, rights, is_etcd_user }
    }

    /// Whether etcd's rule lets the caller use a lease. `verb` is the permission for its keys.
    pub(super) fn meets_etcd_rule(&self, id: u64, verb: Verb) -> Result<bool, StoreError> {
        Ok(!self.is_shared(id)?
            || self.first_denied(id, verb)?.is_none()
                && self.first_denied(id, Verb::Lock)?.is_none())
    }

    /// Like [`Self::meets_etcd_rule`], with an error that is recorded in the audit log.
    pub(super) fn check_etcd_rule(&self, id: u64, verb: Verb) -> Result<(), ApiError> {
        if self.is_shared(id)? {
            self.check(id, verb)?;
            self.check(id, Verb::Lock)?;
        }
        Ok(())
    }

    /// Whether the caller can see this lease only because etcd's users share an owner.
    fn is_shared(&self, id: u64) -> Result<bool, StoreError> {
        Ok(self.is_etcd_user && self.view.lease_owner(id)?.is_some_and(|owner| owner == ETCD_USERS))
    }

    fn check(&self, id: u64, verb: Verb) -> Result<(), ApiError> {
        let Some(name) = self.first_denied(id, verb)? else { return Ok(()) };
        self.context.precheck(&[Permission::new(verb, KeyRange::key(&name))]).map_err(|error| {
            let ApiError::Forbidden(_) = error else { return error };
            // The caller did not name the key, and may have no permission to learn its name.
            let noun = if verb == Verb::Lock { "lock" } else { "key" };
            forbidden(
                &self.context.origin.caller,
                verb,
                &format!("a {noun} attached to lease {id}"),
            )
        })
    }

    /// The first key, or lock for [`Verb::Lock`], on which the caller lacks `verb`. Takes one lookup
    /// for each of the caller's ranges, however many keys the lease has.
    fn first_denied(&self, id: u64, verb: Verb) -> Result<Option<Vec<u8>>, StoreError> {
        let mut from = &[][..];
        while let Some(name) = self.first_attached(id, verb, from)? {
            let covers =
                |right: &&Right| right.verbs.contains(&verb) && right.range.contains(&name);
            let Some(right) = self.rights.iter().find(covers) else { return Ok(Some(name)) };
            let Some(end) = &right.range.end else { break };
            from = end;
        }
        Ok(None)
    }

    fn first_attached(
        &self,
        id: u64,
        verb: Verb,
        from: &[u8],
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let mut first = None;
        let keep = |name: &[u8]| {
            first = Some(name.to_vec());
            false
        };
        if verb == Verb::Lock {
            self.view.lease_locks(id, from, keep)?;
        } else {
            self.view.lease_keys(id, from, keep)?;
        }
        Ok(first)
    }
}
