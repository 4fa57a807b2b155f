//! Authorization: the permissions that a command needs, and the checks against the caller's.

#[cfg(test)]
mod coverage;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::context::RequestContext;
use super::error::ApiError;
use credentials::auth::{AuthStore, Caller, Denied, Permission, Verb};
use replica::node::wall_ms;
use state::{Command, Conditions, KeyRange, Op, Request, Txn, Write};

/// How often the expiry of a token is compared with the clock.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The permissions that a command needs. Revoking a lease also deletes keys that the command does
/// not name, which `lease_access.rs` checks.
pub(crate) fn required_by(request: &Request) -> Vec<Permission> {
    let key = |verb, key: &[u8]| Permission::new(verb, KeyRange::key(key));
    let mut permissions = match &request.command {
        Command::Put { key: name, conditions, prev, .. }
        | Command::Delete { key: name, conditions, prev } => {
            let mut permissions = vec![key(Verb::Write, name)];
            permissions
                .extend((*prev || reveals_revision(conditions)).then(|| key(Verb::Read, name)));
            permissions
        }
        Command::DeleteRange { range } => vec![Permission::new(Verb::Write, range.clone())],
        Command::Touch { key: name, conditions, .. } => {
            let mut permissions = vec![key(Verb::Write, name)];
            permissions.extend(reveals_revision(conditions).then(|| key(Verb::Read, name)));
            permissions
        }
        Command::Grant { .. } | Command::KeepAlive { .. } | Command::Revoke { .. } => {
            vec![Permission::all(Verb::Lease)]
        }
        Command::Lock { name, .. } | Command::Unlock { name, .. } => vec![key(Verb::Lock, name)],
        Command::LockAny { prefix, .. } => required_for_any(prefix),
        Command::Txn(txn) => required_by_txn(txn),
        Command::Batch(writes) => {
            let read = writes.iter().filter(|write| reveals_revision(&write.conditions));
            let mut permissions: Vec<Permission> =
                read.map(|write| key(Verb::Read, &write.key)).collect();
            permissions.extend(writes.iter().map(|write| key(Verb::Write, &write.key)));
            permissions
        }
        Command::Sweep(_)
        | Command::ServeLine { .. }
        | Command::LeaveLine { .. }
        | Command::Compact { .. }
        | Command::CompactBefore { .. }
        | Command::Catalog { .. }
        | Command::Quota { .. }
        | Command::Alarm { .. } => {
            vec![Permission::all(Verb::Operate)]
        }
    };
    permissions.extend(request.fence.as_ref().map(|fence| key(Verb::Lock, &fence.name)));
    permissions
}

/// What a request for any key of a prefix needs. Its response has the key's name and value.
pub(crate) fn required_for_any(prefix: &[u8]) -> Vec<Permission> {
    [Verb::Lock, Verb::Read].map(|verb| Permission::new(verb, KeyRange::prefix(prefix))).into()
}

/// Whether a failed condition would reveal the revision of the key.
fn reveals_revision(conditions: &Conditions) -> bool {
    conditions.if_match.is_some() || conditions.if_none_match.is_some()
}

/// What a transaction needs. Both branches count, since it is not known yet which one will run.
pub fn required_by_txn(txn: &Txn) -> Vec<Permission> {
    let compared = txn.compares.iter().map(|it| Permission::new(Verb::Read, it.range.clone()));
    let mut permissions: Vec<Permission> = compared.collect();
    for op in txn.then.iter().chain(&txn.otherwise) {
        match op {
            Op::Put { key, prev, .. } => {
                permissions.push(Permission::new(Verb::Write, KeyRange::key(key)));
                permissions.extend(prev.then(|| Permission::new(Verb::Read, KeyRange::key(key))));
            }
            Op::Delete { range, prev } => {
                permissions.push(Permission::new(Verb::Write, range.clone()));
                permissions.extend(prev.then(|| Permission::new(Verb::Read, range.clone())));
            }
            Op::Increment(increment) => {
                let verbs = [Verb::Write, Verb::Read].into_iter();
                permissions
                    .extend(verbs.map(|verb| Permission::new(verb, KeyRange::key(&increment.key))));
            }
            Op::Get { range, .. } => permissions.push(Permission::new(Verb::Read, range.clone())),
            Op::Query(query) => permissions.push(Permission::new(Verb::Read, query.range.clone())),
            Op::Txn(inner) => permissions.extend(required_by_txn(inner)),
            Op::Grant { .. } => permissions.push(Permission::all(Verb::Lease)),
        }
    }
    permissions
}

/// The error message of [`RequestContext::denying_all`].
pub const DENIED: &str = "this is denied";

impl RequestContext {
    /// Authorizes the request and records it in the audit log: a rejection now, and an allowed
    /// action later with its outcome. A read is charged to its owner's rate quota here.
    #[inline]
    pub fn allow(&self, permissions: &[Permission]) -> Result<(), ApiError> {
        if self.denies_all {
            return Err(ApiError::Conflict(DENIED.into()));
        }
        self.precheck(permissions)?;
        if let Some(first) = permissions.iter().find(|it| it.verb.has_keys()) {
            self.origin.range.get_or_init(|| first.range.clone());
        }
        if let Some(audit_record) = &self.origin.audit_record {
            audit_record.allowed(permissions);
        }
        super::rates::admit_read(self, permissions)
    }

    /// An early, partial [`Self::allow`] that rejects a request before its body is read or it is
    /// redirected. Only a rejection is recorded in the audit log.
    pub fn precheck(&self, permissions: &[Permission]) -> Result<(), ApiError> {
        let audit_record = self.origin.audit_record.as_deref();
        let denied = self.check(permissions).err();
        match (denied, audit_record) {
            (None, None) => Ok(()),
            (None, Some(audit_record)) => audit_record.check(permissions),
            (Some(denied), audit_record) => {
                let is_lacking = |permission: &&Permission| !self.has(permission);
                if let Some((audit_record, permission)) =
                    audit_record.zip(permissions.iter().find(is_lacking))
                {
                    audit_record.refused(permission);
                }
                Err(denied)
            }
        }
    }

    /// Like [`Self::precheck`], for one write of a batch.
    #[inline]
    pub fn precheck_write(&self, write: &Write) -> Result<(), ApiError> {
        self.precheck(&required_by(&Command::Batch(vec![write.clone()]).into()))
    }

    /// Checks that the caller may do one of these to at least one key. If not, the body need not be
    /// read.
    pub fn precheck_any(&self, verbs: &[Verb]) -> Result<(), ApiError> {
        if self.access.current().allows_any(&self.origin.caller, verbs, wall_ms()) {
            return Ok(());
        }
        let permissions: Vec<Permission> = verbs.iter().copied().map(Permission::all).collect();
        self.precheck(&permissions)
    }

    /// Completes with the error once the caller's credentials expire, are removed or lose one of
    /// `permissions`. For streams and requests that wait.
    pub fn until_revoked(
        &self,
        permissions: Vec<Permission>,
    ) -> impl Future<Output = ApiError> + Send + use<> {
        let (access, caller) = (self.access.clone(), self.origin.caller.clone());
        async move {
            let mut changes = access.changes();
            loop {
                let auth_store = Arc::clone(&changes.borrow_and_update());
                if let Err(error) = check(&auth_store, &caller, &permissions) {
                    return error;
                }
                auth_store.record_use(&caller, wall_ms());
                // The system clock may be changed meanwhile, so the sleep is short.
                let end = auth_store.expiry_of(&caller);
                let left = end.map(|end| end.saturating_sub(wall_ms()).max(1));
                let expired = async {
                    match left {
                        Some(ms) => {
                            sleep(Duration::from_millis(ms).min(EXPIRY_CHECK_INTERVAL)).await
                        }
                        None => pending().await,
                    }
                };
                tokio::select! {
                    changed = changes.changed() => if changed.is_err() { pending().await },
                    () = expired => {}
                }
            }
        }
    }

    /// See [`AuthStore::is_superseded`].
    pub fn is_superseded(&self) -> bool {
        self.access.current().is_superseded(&self.origin.caller, wall_ms())
    }

    /// The owner of what the caller creates: see [`Request::owner`].
    pub fn owner(&self) -> Option<Bytes> {
        let owner = self.access.current().owner_of(&self.origin.caller, wall_ms());
        owner.map(|owner| Bytes::copy_from_slice(owner.as_bytes()))
    }

    /// Whether the caller has a permission. Unlike [`Self::check`], this formats no error.
    #[inline]
    pub fn has(&self, permission: &Permission) -> bool {
        let permissions = std::slice::from_ref(permission);
        self.access.current().allow(&self.origin.caller, permissions, wall_ms()).is_ok()
    }

    #[inline]
    pub fn check(&self, permissions: &[Permission]) -> Result<(), ApiError> {
        check(&self.access.current(), &self.origin.caller, permissions)
    }
}

/// Checks the caller's current permissions, which a reload may have reduced since the request
/// arrived.
#[inline]
pub fn check(
    auth_store: &AuthStore,
    caller: &Caller,
    permissions: &[Permission],
) -> Result<(), ApiError> {
    let now_ms = wall_ms();
    auth_store.allow(caller, permissions, now_ms).map_err(|denied| match denied {
        Denied::Unauthenticated => ApiError::Unauthenticated,
        Denied::Forbidden => {
            let is_denied = |permission: &&Permission| {
                auth_store.allow(caller, &[(*permission).clone()], now_ms).is_err()
            };
            let Permission { verb, range } =
                permissions.iter().find(is_denied).expect("one of them was denied");
            forbidden(caller, *verb, &describe(*verb, range))
        }
    })
}

/// The error for a caller that lacks `verb` on `target`.
pub(super) fn forbidden(caller: &Caller, verb: Verb, target: &str) -> ApiError {
    let kind = if matches!(caller, Caller::Account { is_user: true, .. }) {
        "user"
    } else if matches!(caller, Caller::Jwt(_)) {
        "binding"
    } else if caller.has_token() {
        "token"
    } else {
        "certificate"
    };
    let (name, verb) = (caller.name(), verb.as_str());
    ApiError::Forbidden(format!("{kind} {name:?} has no {verb} permission on {target}"))
}

/// Names what a permission applies to.
pub fn describe(verb: Verb, range: &KeyRange) -> String {
    let (noun, start) = (if verb == Verb::Lock { "lock" } else { "key" }, quoted(&range.start));
    match &range.end {
        _ if !verb.has_keys() => "this cluster".into(),
        _ if range.only_key().is_some() => format!("{noun} {start}"),
        None if range.start.is_empty() => format!("the full range of {noun}s"),
        _ if *range == KeyRange::prefix(&range.start) => format!("prefix {start}"),
        Some(end) => format!("the {noun}s from {start} to {}", quoted(end)),
        None => format!("the {noun}s from {start}"),
    }
}

/// Quotes a key for a message: escaped, and shortened if it is long.
pub(super) fn quoted(key: &[u8]) -> String {
    const SHOWN: usize = 256;
    let mut text = String::from('"');
    for chunk in key[..key.len().min(SHOWN)].utf8_chunks() {
        text.extend(chunk.valid().escape_debug());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text + if key.len() > SHOWN { "\"..." } else { "\"" }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use state::{Compare, Content, Fence, Lifetime, Subject, Tags, Write};

    #[test]
    fn a_request_needs_all_it_touches() {
        let name = Bytes::from_static(b"a");
        let of = |verb| Permission::new(verb, KeyRange::key(b"a"));
        let delete = |conditions, prev| Command::Delete { key: name.clone(), conditions, prev };
        let plain = delete(Conditions::default(), false);
        assert_eq!(required_by(&plain.into()), [of(Verb::Write)]);
        let tags = Conditions { if_match: Some(Tags::Any), if_none_match: None };
        assert_eq!(required_by(&delete(tags, false).into()), [of(Verb::Write), of(Verb::Read)]);
        let fence = Some(Fence { name: name.clone(), token: 1 });
        let command = delete(Conditions::default(), true);
        let fenced = Request { fence, ..command.into() };
        assert_eq!(required_by(&fenced), [of(Verb::Write), of(Verb::Read), of(Verb::Lock)]);
    }

    #[test]
    fn a_batch_needs_what_its_writes_need() {
        let write = |key: &'static [u8], conditions| Write {
            key: Bytes::from_static(key),
            put: None,
            conditions,
        };
        let tags = Conditions { if_match: Some(Tags::Any), if_none_match: None };
        let batch = Command::Batch(vec![write(b"a", Conditions::default()), write(b"b", tags)]);
        let of = |verb, key| Permission::new(verb, KeyRange::key(key));
        let want = [of(Verb::Read, b"b"), of(Verb::Write, b"a"), of(Verb::Write, b"b")];
        assert_eq!(required_by(&batch.into()), want);
    }

    #[test]
    fn a_transaction_needs_both_its_branches() {
        let name = Bytes::from_static(b"a");
        let content = Content {
            value: Bytes::new(),
            content_type: String::new(),
            lifetime: Lifetime::NewLease,
        };
        let tmp = KeyRange::prefix(b"tmp/");
        let txn = Txn {
            whole: false,
            compares: vec![Compare { range: KeyRange::key(&name), what: Subject::Exists(true) }],
            then: vec![
                Op::Grant { ttl_ms: 1 },
                Op::Put { key: name, content, keep: state::Keep::NOTHING, prev: false },
            ],
            otherwise: vec![
                Op::Delete { range: tmp.clone(), prev: true },
                Op::Get { range: KeyRange::ALL, limit: 1 },
            ],
        };
        let want = [
            Permission::new(Verb::Read, KeyRange::key(b"a")),
            Permission::all(Verb::Lease),
            Permission::new(Verb::Write, KeyRange::key(b"a")),
            Permission::new(Verb::Write, tmp.clone()),
            Permission::new(Verb::Read, tmp),
            Permission::all(Verb::Read),
        ];
        assert_eq!(required_by(&Command::Txn(txn).into()), want);
    }
}
