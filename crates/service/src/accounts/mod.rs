//! Reads and changes the replicated users, roles, tokens, issuers and bindings.

mod changes;
mod grants;
mod issuer_keys;
mod jwks;
mod jwt;
mod logins;
mod members;
mod preview;
mod requirement;
mod seeds;

use std::sync::Arc;
use std::time::Duration;

pub use crate::key_fetches::{FetchReport, FetchRequest, FetchResponse};
pub use issuer_keys::fetch_for_peer;
pub use jwt::authenticate_jwt;
pub use logins::{log_in, look_up, may_lack_token};
pub use members::{AuthActivity, MemberAuth, activity, member_auth, status};
pub use preview::{cannot_set, preview};
pub use seeds::seed;

use super::catalog::{self, Rows};
use super::context::RequestContext;
use super::error::ApiError;
use super::reads::{ReadOptions, Reader};
use super::{admission, audit, enrollment};
use credentials::auth::{AccountError, Accounts, AuthStore, PasswordHash, Permission, Verb};
use replica::node::{Consistency, Handle, wall_ms};
use state::Table;

/// The accounts with every acknowledged change, for a caller with these permissions.
pub async fn read(
    context: &RequestContext,
    permissions: &[Permission],
    timeout: Duration,
) -> Result<Arc<AuthStore>, ApiError> {
    let reader = Reader::authorize(context, permissions)?;
    audit::describe(context, "read", || "accounts".into());
    reader.view(context, ReadOptions::new(Consistency::Linearizable, timeout)).await?;
    Ok(context.access.current())
}

/// Proof that the caller may change accounts, and that the audit log will record the request.
#[derive(Debug)]
pub struct Administration<'a> {
    context: &'a RequestContext,
    timeout: Duration,
}

impl<'a> Administration<'a> {
    pub fn authorize(context: &'a RequestContext, timeout: Duration) -> Result<Self, ApiError> {
        let operate = [Permission::all(Verb::Operate)];
        context.precheck(&operate)?;
        context.precheck(&Permission::administer()).map_err(|error| {
            let ApiError::Forbidden(why) = error else { return error };
            ApiError::Forbidden(format!("{why}; changing accounts needs all permissions"))
        })?;
        context.allow(&operate)?;
        Ok(Self { context, timeout })
    }

    pub async fn hash(&self, password: Option<String>) -> Result<Option<PasswordHash>, ApiError> {
        let Some(password) = password else { return Ok(None) };
        let hash = move || PasswordHash::new(&password);
        Ok(Some(admission::hash_password(self.context, self.timeout, hash).await??))
    }

    /// The CA certificates that the holder of a token's certificate should trust.
    pub async fn prepare_certificate(&self) -> Result<String, ApiError> {
        let records = enrollment::read(self.context, &Reader::without_permissions()).await?;
        Ok(records.roster.trusted())
    }

    /// Applies `change` atomically, or nothing if it fails. It may run more than once. `action` and
    /// `object` go to the audit log, with the permissions or roles that the object gains and loses.
    pub async fn change<T: Send, E: From<ApiError> + From<AccountError> + Send>(
        &self,
        action: &'static str,
        object: String,
        mut change: impl FnMut(&mut Accounts) -> Result<T, E> + Send,
    ) -> Result<T, E> {
        let mut outcome = None;
        self.commit(action, object, &mut |accounts| {
            let before = accounts.clone();
            let result =
                change(accounts).and_then(|done| self.check(&before, accounts).map(|()| done));
            let after = if result.is_ok() { &*accounts } else { &before };
            audit::describe_grants(self.context, || grants::between(&before, after));
            outcome.insert(result).is_ok()
        })
        .await?;
        outcome.unwrap_or_else(|| Err(ApiError::NOT_UNDERSTOOD.into()))
    }

    /// Commits what `change` did, if it returns `true`. Not generic, so that it is compiled once.
    async fn commit(
        &self,
        action: &'static str,
        object: String,
        change: &mut (dyn FnMut(&mut Accounts) -> bool + Send),
    ) -> Result<(), ApiError> {
        let Self { context, timeout } = *self;
        audit::describe(context, action, || object.clone());
        let author = context.origin.caller.known_name().unwrap_or_default();
        let is_changed = update_rows(&context.handle, author, timeout, |rows| {
            // The update fails if these rows change, so the caller is authorized by exactly them.
            context.check(&Permission::administer())?;
            let mut accounts = decode(rows)?;
            let is_changed = change(&mut accounts);
            if is_changed {
                *rows = accounts.encode();
            }
            Ok(is_changed)
        })
        .await?;
        // A view brings this node's accounts up to date.
        if is_changed && context.handle.local_view().is_ok() {
            members::wait_for_others(context).await;
        }
        Ok(())
    }

    /// Rejects a change that is inconsistent, or locks out the administrators or the members.
    fn check<E: From<ApiError> + From<AccountError>>(
        &self,
        before: &Accounts,
        after: &Accounts,
    ) -> Result<(), E> {
        after.validate()?;
        let (access, now_ms) = (self.context.access.current(), wall_ms());
        let enables = after.enabled && !access.is_enabled();
        if enables
            && self.context.handle.status().members.len() > 1
            && !access.authenticates_all_nodes()
        {
            let why = "the members do not authenticate each other, so any client could act as one; \
                       set auth.peer_secret or tls.ca on all nodes first";
            return Err(ApiError::Unprocessable(why.into()).into());
        }
        // With client certificates, a user needs no password.
        let by_certificate = access.allows_certificate_login();
        let has_administrator = |accounts: &Accounts| {
            accounts.has_administrator(self.context.config.tls.managed, now_ms)
                || by_certificate
                    && accounts.users.values().any(|it| it.roles.contains(credentials::auth::ROOT))
        };
        let is_only_way_in =
            (after.requires_authentication() || access.is_required()) && access.is_empty();
        if is_only_way_in && !has_administrator(after) && (enables || has_administrator(before)) {
            return Err(AccountError::NoAdministrator.into());
        }
        Ok(())
    }

    pub async fn disable(&self) -> Result<(), ApiError> {
        self.change("disable", "authentication".into(), |accounts| {
            if self.context.access.current().is_required() {
                // `auth.optional` does not undo `auth enable`.
                let remedy = if accounts.enabled {
                    "then retry. If your only tokens are in auth.tokens, create a root token first"
                } else {
                    "and set auth.optional on all members instead"
                };
                return Err(ApiError::Unprocessable(format!(
                    "cannot disable authentication: this node has auth.required, auth.tokens, \
                     auth.admin_token or auth.root_password; remove them from all members, {remedy}"
                )));
            }
            accounts.enabled = false;
            accounts.required = false;
            Ok(())
        })
        .await
    }
}

/// Creates or replaces the token `admin` of a new cluster, and returns its secret.
pub async fn create_administrator(handle: &Handle, timeout: Duration) -> Result<String, ApiError> {
    update(handle, timeout, |accounts| {
        accounts.required = true;
        Ok(accounts.add_administrator()?)
    })
    .await
}

/// Runs the background work of authentication. It never returns.
pub async fn maintain(context: RequestContext) {
    tokio::join!(
        members::compare_tokens_files(&context),
        requirement::maintain(&context),
        issuer_keys::maintain(&context),
    );
}

/// Commits a change that the node makes on its own behalf. `change` may run more than once.
async fn update<T>(
    handle: &Handle,
    timeout: Duration,
    mut change: impl FnMut(&mut Accounts) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let updated = update_rows(handle, "", timeout, |rows| {
        let mut accounts = decode(rows)?;
        let result = change(&mut accounts)?;
        *rows = accounts.encode();
        Ok(result)
    });
    let result = updated.await?;
    // A view brings this node's accounts up to date.
    handle.local_view()?;
    Ok(result)
}

/// Commits a change together with its event.
async fn update_rows<T>(
    handle: &Handle,
    author: &str,
    timeout: Duration,
    change: impl FnMut(&mut Rows) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let describe = |before: &Rows, after: &Rows| changes::event(author, before, after);
    catalog::update_with_event(handle, Table::Accounts, timeout, change, describe).await
}

fn decode(rows: &Rows) -> Result<Accounts, ApiError> {
    Accounts::decode(rows).ok_or_else(|| ApiError::Damaged("cannot decode the accounts".into()))
}

impl From<AccountError> for ApiError {
    fn from(error: AccountError) -> Self {
        use AccountError as E;
        let variant = match error {
            E::NotFound(..) | E::RoleNotGranted(_) | E::PermissionNotGranted => Self::NotFound,
            E::Exists(..) | E::KeyInUse(_) | E::Conflict(_) => Self::Conflict,
            E::EmptyName(_) | E::Invalid(_) => Self::BadRequest,
            E::NoAdministrator => Self::Unprocessable,
        };
        variant(error.to_string())
    }
}
