//! `/v1/auth/users`, `/v1/auth/tokens` and `/v1/auth/certificates`

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;

use super::{name, read_all, read_change, remove};
use crate::declared::{Declared, routes};
use crate::routes::write::ttl_ms;
use api::accounts::{
    AccountChange, AccountInfo, IssuedCertificate, IssuedToken, NewCertificate, NewToken, NewUser,
    Secret, TokenInfo, TokenList, UserList,
};
use api::moment::format_time;
use credentials::auth::{Account, AccountError, Kind};
use credentials::pki::ClientKey;
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use replica::node::wall_ms;
use service::{ApiError, RequestContext, accounts};

pub(super) fn routes() -> Vec<Declared> {
    vec![
        Declared::accounts(routes!(list_tokens, create_token)),
        Declared::accounts(routes!(change_token, revoke_token)),
        Declared::accounts(routes!(create_certificate)),
        Declared::accounts(routes!(list_users, create_user)),
        Declared::accounts(routes!(change_user, delete_user)),
    ]
}

/// Create a token
///
/// The response is the only place where the token appears. The cluster stores its hash.
#[utoipa::path(
    post, path = "/v1/auth/tokens", operation_id = "createToken", tag = "accounts",
    params(Waiting),
    request_body = NewToken,
    responses(
        (status = 201, body = IssuedToken, description = "the token"),
        (status = 404, description = "`not-found`: there is no such user, role, token or permission"),
        (status = 409, description = "`conflict`: the name is taken"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn create_token(
    context: RequestContext,
    request: Request,
) -> Result<(StatusCode, Json<IssuedToken>), HttpError> {
    let (admin, NewToken { name, roles, owner, ttl }) = read_change(&context, request).await?;
    let ttl_ms = ttl.as_deref().map(ttl_ms).transpose()?;
    admin
        .change("create", describe(Kind::Token, &name, &roles, &[]), |accounts| {
            let token = Secret(accounts.add_token(&name)?);
            let account = accounts.account(Kind::Token, &name)?;
            account.set_lifetime(ttl_ms, wall_ms());
            assign(account, &roles, owner.as_deref())?;
            Ok((StatusCode::CREATED, Json(IssuedToken { token })))
        })
        .await
}

/// Create a token with a client certificate
///
/// The token has no secret: its holder authenticates with the certificate and the private key. It is
/// listed, changed and revoked like any token. Repeating the request with the same key is safe.
#[utoipa::path(
    post, path = "/v1/auth/certificates", operation_id = "createCertificate", tag = "accounts",
    params(Waiting),
    request_body = NewCertificate,
    responses(
        (status = 201, body = IssuedCertificate, description = "the certificate"),
        (status = 404, description = "`not-found`: there is no such role"),
        (status = 409, description = "`conflict`: the name or the key is taken"),
        (status = 422, description = "`unprocessable`: `mmapd init` did not create the cluster"),
    ),
)]
async fn create_certificate(
    context: RequestContext,
    request: Request,
) -> Result<(StatusCode, Json<IssuedCertificate>), HttpError> {
    let (admin, NewCertificate { name, roles, owner, ttl, public_key }) =
        read_change(&context, request).await?;
    let key = ClientKey::parse(&public_key).ok_or_else(|| {
        ApiError::BadRequest(
            "public_key: expected a P-256 public key in PEM, as `openssl pkey -pubout` writes it"
                .into(),
        )
    })?;
    let ttl_ms = ttl.as_deref().map(ttl_ms).transpose()?;
    let expires_ms = ttl_ms.map(|ttl_ms| wall_ms() + ttl_ms);
    let ca = admin.prepare_certificate().await?;
    let object = describe(Kind::Token, &name, &roles, &[]) + ", with a certificate";
    let certificate = admin
        .change("create", object, |accounts| {
            let mut token =
                Account { owner: name.clone(), expires_ms, ttl_ms, ..Account::default() };
            assign(&mut token, &roles, owner.as_deref())?;
            let token = accounts.add_certificate(&name, &key, token)?;
            Ok::<_, ApiError>(key.certify(&name, token.expires_ms)?)
        })
        .await?;
    Ok((StatusCode::CREATED, Json(IssuedCertificate { certificate, ca })))
}

/// List the tokens
#[utoipa::path(
    get, path = "/v1/auth/tokens", operation_id = "listTokens", tag = "accounts",
    params(Waiting),
    responses(
        (status = 200, body = TokenList, description = "the replicated tokens"),
    ),
)]
async fn list_tokens(
    context: RequestContext,
    request: Request,
) -> Result<Json<TokenList>, HttpError> {
    let access = read_all(&context, request).await?;
    let last_uses = accounts::activity(&context).await.last_uses;
    let tokens = access.accounts().tokens.iter().map(|(name, token)| {
        let mut listed = TokenInfo::from(info(name, token));
        listed.last_used_at = last_uses.of_token(token).and_then(format_time);
        listed.overlap_ends_at = token.overlap_end(wall_ms()).and_then(format_time);
        listed
    });
    Ok(Json(TokenList { tokens: tokens.collect() }))
}

/// Change a token
#[utoipa::path(
    patch, path = "/v1/auth/tokens/{account}", operation_id = "changeToken", tag = "accounts",
    params(("account" = String, Path, description = "the name", example = "ci"), Waiting),
    request_body = AccountChange,
    responses(
        (status = 200, body = AccountInfo, description = "the token"),
        (status = 404, description = "`not-found`: there is no such user, role, token or permission"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn change_token(
    context: RequestContext,
    request: Request,
) -> Result<Json<AccountInfo>, HttpError> {
    change(&context, Kind::Token, request).await.map_err(HttpError)
}

/// Revoke a token
///
/// No write or linearizable read that begins after the response succeeds, on any node.
#[utoipa::path(
    delete, path = "/v1/auth/tokens/{account}", operation_id = "revokeToken", tag = "accounts",
    params(("account" = String, Path, description = "the name", example = "ci"), Waiting),
    responses(
        (status = 204, description = "revoked"),
        (status = 404, description = "`not-found`: there is no such user, role, token or permission"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn revoke_token(context: RequestContext, request: Request) -> Result<StatusCode, HttpError> {
    remove(&context, Kind::Token, request).await.map_err(HttpError)
}

/// Create a user
#[utoipa::path(
    post, path = "/v1/auth/users", operation_id = "createUser", tag = "accounts",
    params(Waiting),
    request_body = NewUser,
    responses(
        (status = 201, body = AccountInfo, description = "the user"),
        (status = 404, description = "`not-found`: there is no such user, role, token or permission"),
        (status = 409, description = "`conflict`: the name is taken"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn create_user(
    context: RequestContext,
    request: Request,
) -> Result<(StatusCode, Json<AccountInfo>), HttpError> {
    let (admin, NewUser { name, password, roles, owner }) = read_change(&context, request).await?;
    let password = admin.hash(Some(password.0)).await?;
    admin
        .change("create", describe(Kind::User, &name, &roles, &[]), |accounts| {
            accounts.add(Kind::User, &name)?;
            let account = accounts.account(Kind::User, &name)?;
            account.password.clone_from(&password);
            assign(account, &roles, owner.as_deref())?;
            Ok((StatusCode::CREATED, Json(info(&name, account))))
        })
        .await
}

/// List the users
#[utoipa::path(
    get, path = "/v1/auth/users", operation_id = "listUsers", tag = "accounts",
    params(Waiting),
    responses(
        (status = 200, body = UserList, description = "the replicated users"),
    ),
)]
async fn list_users(
    context: RequestContext,
    request: Request,
) -> Result<Json<UserList>, HttpError> {
    let access = read_all(&context, request).await?;
    Ok(Json(UserList {
        users: access.accounts().users.iter().map(|(name, it)| info(name, it)).collect(),
    }))
}

/// Change a user
#[utoipa::path(
    patch, path = "/v1/auth/users/{account}", operation_id = "changeUser", tag = "accounts",
    params(("account" = String, Path, description = "the name", example = "alice"), Waiting),
    request_body = AccountChange,
    responses(
        (status = 200, body = AccountInfo, description = "the user"),
        (status = 404, description = "`not-found`: there is no such user, role, token or permission"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn change_user(
    context: RequestContext,
    request: Request,
) -> Result<Json<AccountInfo>, HttpError> {
    change(&context, Kind::User, request).await.map_err(HttpError)
}

/// Delete a user
///
/// No write or linearizable read that begins after the response succeeds, on any node.
#[utoipa::path(
    delete, path = "/v1/auth/users/{account}", operation_id = "deleteUser", tag = "accounts",
    params(("account" = String, Path, description = "the name", example = "alice"), Waiting),
    responses(
        (status = 204, description = "deleted"),
        (status = 404, description = "`not-found`: there is no such user, role, token or permission"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn delete_user(context: RequestContext, request: Request) -> Result<StatusCode, HttpError> {
    remove(&context, Kind::User, request).await.map_err(HttpError)
}

async fn change(
    context: &RequestContext,
    kind: Kind,
    request: Request,
) -> Result<Json<AccountInfo>, ApiError> {
    let name = name(request.uri())?;
    let (admin, AccountChange { revoke, grant, owner, password }) =
        read_change(context, request).await?;
    if kind == Kind::Token && password.is_some() {
        return Err(ApiError::BadRequest("a token has no password; rotate it instead".into()));
    }
    let password = admin.hash(password.map(|it| it.0)).await?;
    let object =
        describe(kind, &name, &grant, &revoke) + password.as_ref().map_or("", |_| ", new password");
    admin
        .change("update", object, |accounts| {
            let account = accounts.account(kind, &name)?;
            revoke.iter().try_for_each(|role| account.revoke_role(role))?;
            assign(account, &grant, owner.as_deref())?;
            if password.is_some() {
                account.password.clone_from(&password);
            }
            Ok(Json(info(&name, account)))
        })
        .await
}

fn assign(
    account: &mut Account,
    roles: &[String],
    owner: Option<&str>,
) -> Result<(), AccountError> {
    account.roles.extend(roles.iter().cloned());
    owner.map_or(Ok(()), |owner| account.set_owner(owner))
}

/// The object for the audit log.
fn describe(kind: Kind, name: &str, granted: &[String], revoked: &[String]) -> String {
    let granted = granted.iter().map(|role| format!(", with {}", Kind::Role.describe(role)));
    let revoked = revoked.iter().map(|role| format!(", without {}", Kind::Role.describe(role)));
    [kind.describe(name)].into_iter().chain(granted).chain(revoked).collect()
}

pub(super) fn info(name: &str, account: &Account) -> AccountInfo {
    AccountInfo {
        name: name.into(),
        roles: account.roles.iter().cloned().collect(),
        owner: account.owner.clone(),
        expires_at: account.expires_ms.and_then(format_time),
        certificate: account.is_certificate,
    }
}
