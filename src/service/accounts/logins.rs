//! Exchanges a password for a token that every node accepts.
//!
//! The token is random, and [`Table::Logins`] holds its hash for `auth.login_ttl`. A node that sees
//! the token in that time keeps it in memory for as long as it is in use, as etcd does. Signed
//! tokens would need no write, but anyone with a backup would have the key.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::auth::{
    AccountError, Caller, Hash, PasswordHash, Permission, Verb, is_account_token, new_account_token,
};
use crate::node::{Consistency, wall_ms};
use crate::service::catalog::{self, Rows};
use crate::service::{ApiError, RequestContext, audit};
use state::{Table, View};

/// Beyond this, the oldest logins work only on the nodes that have seen them.
const LOGINS_MAX: usize = 10_000;

/// A row. Its name is the token's hash in hexadecimal.
#[derive(Deserialize, Serialize)]
struct Login {
    /// [`PasswordHash::id`]
    user: Hash,
    expires_ms: u64,
}

/// Returns the token, or `None` if authentication is disabled. A token is a valid password for any
/// name, and is returned unchanged.
pub(crate) async fn log_in(
    context: &RequestContext,
    name: &str,
    password: String,
    timeout: Duration,
) -> Result<Option<String>, ApiError> {
    context.allow(&[Permission::all(Verb::Probe)])?;
    let token = password.trim().to_owned();
    let is_token = || {
        let access = context.access.current();
        let caller = access.identify(Some(&format!("Bearer {token}")), None, wall_ms());
        access.is_enabled()
            && matches!(caller, Ok(Caller::Token { .. } | Caller::Account { is_user: false, .. }))
    };
    if !is_token() {
        // Without accounts, a node needs no quorum to respond.
        let needs_quorum =
            is_account_token(&token) || context.access.current().accounts_version() > 0;
        if needs_quorum || context.handle.status().leader.is_some() {
            catch_up(context, timeout).await?;
        }
    }
    let access = context.access.current();
    if !access.is_enabled() || is_token() {
        return Ok(access.is_enabled().then_some(token));
    }
    let (users, mut user) = (&access.accounts().users, None);
    if !users.is_empty() {
        let hash = users.get(name).and_then(|user| user.password.clone());
        let verify = move || PasswordHash::verify(hash.as_ref(), &password).then_some(hash?.id());
        user = context.hashing.run(context.origin.tenant.to_string(), timeout, verify).await?;
    }
    let Some(user) = user else {
        audit::unknown_credentials(context);
        return Err(ApiError::Unauthenticated);
    };
    issue(context, user, timeout).await.map(Some)
}

async fn issue(
    context: &RequestContext,
    user: Hash,
    timeout: Duration,
) -> Result<String, ApiError> {
    let token = new_account_token().map_err(AccountError::from)?;
    let hash = Hash::of(token.as_bytes());
    catalog::update(&context.handle, Table::Logins, timeout, |rows| {
        prune(rows, wall_ms());
        let login =
            Login { user: user.clone(), expires_ms: wall_ms().saturating_add(ttl_ms(context)) };
        rows.insert(
            hash.to_string().into(),
            serde_json::to_vec(&login).expect("plain data").into(),
        );
        Ok(())
    })
    .await?;
    context.access.current().add_login(hash, user, ttl_ms(context), wall_ms());
    Ok(token)
}

fn prune(rows: &mut Rows, now_ms: u64) {
    let expiry = |row: &[u8]| serde_json::from_slice(row).map_or(0, |it: Login| it.expires_ms);
    rows.retain(|_, row| now_ms < expiry(row));
    if rows.len() >= LOGINS_MAX
        && let Some((oldest, _)) = rows.iter().min_by_key(|(_, row)| expiry(row))
    {
        rows.remove(&oldest.clone());
    }
}

/// Makes this node know a token that another node may just have issued. If the node still does not
/// know it afterwards, the token is invalid.
pub(crate) async fn look_up(context: &RequestContext, token: &Hash) -> Result<(), ApiError> {
    if !adopt(context, &context.handle.stale_view(), token)? {
        adopt(context, &catch_up(context, context.config.limits.request_timeout).await?, token)?;
    }
    Ok(())
}

/// Returns whether `view` has a valid login with this token.
fn adopt(context: &RequestContext, view: &View, token: &Hash) -> Result<bool, ApiError> {
    let row = view.catalog_row(Table::Logins, token.to_string().as_bytes())?;
    let (login, now_ms) =
        (row.and_then(|row| serde_json::from_slice::<Login>(row).ok()), wall_ms());
    let Some(login) = login.filter(|it| now_ms < it.expires_ms) else { return Ok(false) };
    let access = context.access.current();
    access.add_login(token.clone(), login.user, ttl_ms(context), now_ms);
    Ok(access.account_of(token, now_ms).is_some())
}

async fn catch_up(context: &RequestContext, timeout: Duration) -> Result<View, ApiError> {
    let view = context.handle.view(Consistency::Linearizable, timeout).await;
    let view = view.map_err(|_| ApiError::ACCOUNTS_BEHIND)?;
    context.handle.accounts().reach(view.applied().0)?;
    Ok(view)
}

fn ttl_ms(context: &RequestContext) -> u64 {
    u64::try_from(context.config.auth.login_ttl.as_millis()).unwrap_or(u64::MAX)
}
