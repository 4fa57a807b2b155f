//! The audit log's record of a request: what the caller was allowed to do, and the outcome.
//!
//! The node that received the request from the client writes the lines, because only that node
//! knows the caller. The leader writes nothing for a relayed request.

use std::sync::{Mutex, MutexGuard, PoisonError};

use super::auth::required_by_txn;
use super::context::RequestContext;
use super::error::ApiError;
use api::answers::Outcome;
use api::jwt::unverified_claims;
use credentials::auth::jwt::{JwtError, subject};
use credentials::auth::{Caller, Kind, NAME_MAX, Permission, Verb};
use state::{Applied, Command, KeyRange, Op, OpResult, Txn};
use telemetry::logs::{Audit, Line};

const LOGIN: &str = "login";

/// The outcome of an allowed action, with the reason if it was not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Done,
    NotDone(&'static str),
    Unknown(&'static str),
}

impl Ending {
    #[inline]
    pub fn of(error: Option<&ApiError>) -> Self {
        error.map_or(Self::Done, |error| match error.outcome() {
            Outcome::NotApplied => Self::NotDone(error.code()),
            Outcome::Unknown => Self::Unknown(error.code()),
        })
    }
}

/// What an API knows about a request before it is parsed.
#[derive(Debug)]
pub struct AuditedRequest {
    /// The fields that all lines of the request share.
    pub line: Line,
    pub path: String,
    pub is_read_only: bool,
    /// Another node relayed the request, and writes the lines.
    pub is_relayed: bool,
}

/// Collects the allowed actions of one request, and writes each once its outcome is known.
#[derive(Debug)]
pub struct AuditRecord {
    audit: Audit,
    request: AuditedRequest,
    /// `log.audit_reads`
    reads: bool,
    /// `log.audit_required`
    is_required: bool,
    pending: Mutex<Vec<Pending>>,
}

#[derive(Debug)]
struct Pending {
    permission: Permission,
    /// The action and its object, where the permission names no keys.
    change: Option<(&'static str, String)>,
    grants: Grants,
}

/// The permissions that a role gains and loses, or the roles that a user or token does.
#[derive(Debug, Default)]
pub(super) struct Grants {
    pub(super) granted: Vec<String>,
    pub(super) revoked: Vec<String>,
}

impl AuditRecord {
    pub fn new(context: &RequestContext, request: AuditedRequest) -> Self {
        Self {
            audit: context.audit.clone(),
            request,
            reads: context.config.log.audit_reads,
            is_required: context.config.log.audit_required,
            pending: Mutex::default(),
        }
    }

    fn is_written(&self, permission: &Permission) -> bool {
        match permission.verb {
            Verb::Write | Verb::Lease | Verb::Lock | Verb::Operate | Verb::Backup => {
                !self.request.is_relayed
            }
            Verb::Read => self.reads && !self.request.is_relayed,
            Verb::Observe | Verb::Discover | Verb::Peer | Verb::Probe => false,
        }
    }

    /// Rejects changes while a required audit log cannot be written.
    pub(super) fn check(&self, permissions: &[Permission]) -> Result<(), ApiError> {
        let is_change =
            |permission: &Permission| permission.verb != Verb::Read && self.is_written(permission);
        if !self.is_required || self.request.is_read_only || !permissions.iter().any(is_change) {
            return Ok(());
        }
        self.audit.problem().map_or(Ok(()), |why| Err(ApiError::NotAudited(why)))
    }

    /// Remembers allowed actions until their outcome is known.
    pub(super) fn allowed(&self, permissions: &[Permission]) {
        let written = permissions.iter().filter(|permission| self.is_written(permission)).cloned();
        self.pending().extend(written.map(|permission| Pending {
            permission,
            change: None,
            grants: Grants::default(),
        }));
    }

    pub(super) fn refused(&self, permission: &Permission) {
        self.audit.refuse(self.line_of(permission));
    }

    /// Writes a line for each pending action.
    pub fn end(&self, replayed: bool, mut ending: impl FnMut(&Permission) -> Ending) {
        let ended = std::mem::take(&mut *self.pending());
        for Pending { permission, change, grants } in ended {
            let (outcome, why) = match ending(&permission) {
                Ending::Done => ("done", None),
                Ending::NotDone(why) => ("not_done", Some(why.into())),
                Ending::Unknown(why) => ("unknown", Some(why.into())),
            };
            let (action, object) = change.unzip();
            self.audit.write(&Line {
                allowed: true,
                outcome: Some(outcome),
                why,
                replayed,
                action,
                object,
                granted: grants.granted,
                revoked: grants.revoked,
                ..self.line_of(&permission)
            });
        }
    }

    fn line_of(&self, permission: &Permission) -> Line {
        let KeyRange { start, end } = &permission.range;
        Line {
            path: (!permission.verb.has_keys()).then(|| self.request.path.clone()),
            verb: Some(permission.verb.as_str()),
            start: Some(start.escape_ascii().to_string()),
            end: end.as_ref().map(|end| end.escape_ascii().to_string()),
            ..self.request.line.clone()
        }
    }

    fn unknown_credentials(&self) -> Line {
        Line { why: Some("unknown credentials".into()), ..self.request.line.clone() }
    }

    fn pending(&self) -> MutexGuard<'_, Vec<Pending>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request is dropped when its client disconnects. A write that it proposed may still be applied.
impl Drop for AuditRecord {
    fn drop(&mut self) {
        self.end(false, |_| Ending::Unknown("the client disconnected"));
    }
}

/// Names the action and the object of the change that was just allowed.
pub(super) fn describe(
    context: &RequestContext,
    action: &'static str,
    object: impl Fn() -> String,
) {
    let Some(audit_record) = &context.origin.audit_record else { return };
    for pending in audit_record.pending().iter_mut().filter(|it| !it.permission.verb.has_keys()) {
        pending.change = Some((action, object()));
    }
}

/// Adds what the change to the accounts that was just allowed grants and revokes.
pub(super) fn describe_grants(context: &RequestContext, grants: impl Fn() -> Grants) {
    let Some(audit_record) = &context.origin.audit_record else { return };
    for pending in audit_record.pending().iter_mut() {
        pending.grants = grants();
    }
}

/// Names the object of a command whose permissions name no keys. Returns the command's
/// transaction if [`applied`] will need it.
pub(super) fn proposing(context: &RequestContext, command: &Command) -> Option<Box<Txn>> {
    context.origin.audit_record.as_ref()?;
    match command {
        Command::Grant { id: 0, .. } => describe(context, "grant", || "lease".into()),
        Command::Grant { id, .. } => describe(context, "grant", || lease_names(&[*id])),
        Command::KeepAlive { ids } => describe(context, "renew", || lease_names(ids)),
        Command::Revoke { id } => describe(context, "revoke", || lease_names(&[*id])),
        Command::Compact { revision } | Command::CompactBefore { revision } => {
            describe(context, "compact", || format!("history before revision {revision}"));
        }
        Command::Alarm { member, raised } => {
            let action = if *raised { "raise" } else { "clear" };
            describe(context, action, || format!("alarm NOSPACE of member {member}"));
        }
        Command::Quota { prefix, limit } => {
            super::quotas::audit_storage(context, prefix, limit.is_some())
        }
        Command::Txn(txn) => return Some(Box::new(txn.clone())),
        Command::Put { .. }
        | Command::Delete { .. }
        | Command::DeleteRange { .. }
        | Command::Touch { .. }
        | Command::Lock { .. }
        | Command::Unlock { .. }
        | Command::LockAny { .. }
        | Command::ServeLine { .. }
        | Command::LeaveLine { .. }
        | Command::Batch(_)
        | Command::Catalog { .. }
        | Command::Sweep(_) => {}
    }
    None
}

/// Adds what only the result reveals: the executed branches of `txn`, and the ids of new leases.
pub(super) fn applied(context: &RequestContext, txn: Option<Box<Txn>>, applied: &Applied) {
    let Some(audit_record) = &context.origin.audit_record else { return };
    let mut granted = Vec::new();
    if let Applied::Granted(lease) = applied {
        granted.push(lease.id);
    } else if let (Some(mut txn), Applied::Txn { succeeded, results, .. }) = (txn, applied) {
        keep_executed(&mut txn, *succeeded, results, &mut granted);
        audit_record.pending().clear();
        audit_record.allowed(&required_by_txn(&txn));
    }
    if !granted.is_empty() {
        describe(context, "grant", || lease_names(&granted));
    }
}

fn keep_executed(txn: &mut Txn, succeeded: bool, results: &[OpResult], granted: &mut Vec<u64>) {
    if succeeded { &mut txn.otherwise } else { &mut txn.then }.clear();
    for step in txn.then.iter_mut().chain(&mut txn.otherwise).zip(results) {
        if let (Op::Txn(inner), OpResult::Txn { succeeded, results }) = step {
            keep_executed(inner, *succeeded, results, granted);
        } else if let OpResult::Granted(lease) = step.1 {
            granted.push(lease.id);
        }
    }
}

fn lease_names(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    format!("lease {}", ids.join(", "))
}

/// Writes the pending lines of a request that continues, such as a stream.
pub fn flush(context: &RequestContext, error: Option<&ApiError>) {
    if let Some(audit_record) = &context.origin.audit_record {
        audit_record.end(false, |_| Ending::of(error));
    }
}

/// Writes the pending lines of a batch, each with the outcome of its own write.
pub(super) fn flush_batch<T>(context: &RequestContext, results: &[Result<T, ApiError>]) {
    let Some(audit_record) = &context.origin.audit_record else { return };
    // The write permissions are pending in the order of the writes.
    let mut endings = results.iter().map(|result| Ending::of(result.as_ref().err()));
    audit_record.end(false, |permission| {
        if permission.verb != Verb::Write {
            return Ending::Done;
        }
        endings.next().unwrap_or(Ending::Unknown("outcome-unknown"))
    });
}

/// Records the rejection of credentials that were in the request body.
pub(crate) fn unknown_credentials(context: &RequestContext) {
    if let Some(audit_record) = &context.origin.audit_record {
        audit_record.audit.refuse(audit_record.unknown_credentials());
    }
}

/// Records a login with valid credentials. `error` is why it got no token nevertheless.
pub(super) fn logged_in(
    context: &RequestContext,
    kind: Kind,
    name: &str,
    error: Option<&ApiError>,
) {
    let Some(audit_record) = &context.origin.audit_record else { return };
    audit_record.audit.write(&Line {
        action: Some(LOGIN),
        object: Some(kind.describe(name)),
        user: (kind == Kind::User).then(|| name.into()),
        allowed: true,
        outcome: Some(if error.is_some() { "not_done" } else { "done" }),
        why: error.map(|error| error.code().into()),
        ..audit_record.request.line.clone()
    });
}

/// Records a login with a JWT as the password, unless it could not be checked.
pub(super) fn jwt_login(
    context: &RequestContext,
    token: &str,
    verified: Result<&Caller, &ApiError>,
) {
    let Some(audit_record) = &context.origin.audit_record else { return };
    let line = Line { action: Some(LOGIN), ..audit_record.request.line.clone() };
    match verified {
        Ok(caller) => audit_record.audit.write(&Line {
            object: Some(Kind::Binding.describe(caller.name())),
            sub: caller.subject().map(Into::into),
            author: caller.author().map(Into::into),
            allowed: true,
            outcome: Some("done"),
            ..line
        }),
        Err(ApiError::InvalidJwt(error)) => {
            audit_record.audit.refuse(jwt_rejection(line, token, *error));
        }
        Err(_) => {}
    }
}

/// Completes the line of a rejected JWT. Anyone can choose the claims of a token with an invalid
/// signature, so only an unbound one is identified.
#[must_use]
pub fn jwt_rejection(mut line: Line, token: &str, error: JwtError) -> Line {
    if error == JwtError::NoBinding
        && let Some(claims) = unverified_claims(token)
    {
        line.iss = claims["iss"].as_str().map(Into::into);
        line.sub = subject(&claims);
    }
    Line { why: Some(error.message().into()), ..line }
}

/// The name that a failed login gave.
#[derive(Clone, Copy, Debug)]
pub(super) enum ClaimedUser<'a> {
    Known(&'a str),
    Unknown(&'a str),
    /// The name may be a token or a password.
    Secret,
}

/// Records a login with a wrong name or password.
pub(super) fn login_failed(context: &RequestContext, claimed: ClaimedUser<'_>) {
    let Some(audit_record) = &context.origin.audit_record else { return };
    let (user, object) = match claimed {
        ClaimedUser::Known(name) => (name.into(), Some(Kind::User.describe(name))),
        ClaimedUser::Unknown(name) if name.len() > NAME_MAX => {
            (format!("{}...", &name[..name.floor_char_boundary(NAME_MAX)]), None)
        }
        ClaimedUser::Unknown(name) => (name.into(), None),
        ClaimedUser::Secret => ("(a secret)".into(), None),
    };
    let line = audit_record.unknown_credentials();
    audit_record.audit.refuse(Line { action: Some(LOGIN), object, user: Some(user), ..line });
}
