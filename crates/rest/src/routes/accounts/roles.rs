//! `/v1/auth/roles`

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;

use super::{name, read_all, read_change, remove, rights};
use crate::declared::{Declared, routes};
use api::accounts::{RoleChange, RoleInfo, RoleList, RoleRights};
use credentials::auth::{Accounts, Kind, ROOT, Role};
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use service::{ApiError, RequestContext};

pub(super) fn routes() -> Vec<Declared> {
    vec![Declared::accounts(routes!(list)), Declared::accounts(routes!(set, change, delete))]
}

/// List the roles
#[utoipa::path(
    get, path = "/v1/auth/roles", operation_id = "listRoles", tag = "accounts",
    params(Waiting),
    responses(
        (status = 200, body = RoleList, description = "the replicated roles"),
    ),
)]
async fn list(context: RequestContext, request: Request) -> Result<Json<RoleList>, HttpError> {
    let access = read_all(&context, request).await?;
    let accounts = access.accounts();
    Ok(Json(RoleList { roles: accounts.roles.keys().map(|name| info(accounts, name)).collect() }))
}

/// Create or replace a role
#[utoipa::path(
    put, path = "/v1/auth/roles/{role}", operation_id = "setRole", tag = "accounts",
    params(("role" = String, Path, description = "the name", example = "app"), Waiting),
    request_body = RoleRights,
    responses(
        (status = 200, body = RoleInfo, description = "the role"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn set(context: RequestContext, request: Request) -> Result<Json<RoleInfo>, HttpError> {
    let name = name(request.uri())?;
    let (admin, rights) = read_change(&context, request).await?;
    let role = parse(&name, rights)?;
    admin
        .change("set", Kind::Role.describe(&name), |accounts| {
            if !accounts.roles.contains_key(&name) {
                accounts.add(Kind::Role, &name)?;
            }
            accounts.role(&name)?.clone_from(&role);
            Ok(Json(info(accounts, &name)))
        })
        .await
}

/// Grant or revoke permissions
#[utoipa::path(
    patch, path = "/v1/auth/roles/{role}", operation_id = "changeRole", tag = "accounts",
    params(("role" = String, Path, description = "the name", example = "app"), Waiting),
    request_body = RoleChange,
    responses(
        (status = 200, body = RoleInfo, description = "the role"),
        (status = 404, description = "`not-found`: there is no such user, role, token or permission"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn change(context: RequestContext, request: Request) -> Result<Json<RoleInfo>, HttpError> {
    let name = name(request.uri())?;
    let (admin, RoleChange { revoke, grant }) = read_change(&context, request).await?;
    check_editable(&name)?;
    let (revoke, grant) = (rights::parse_all(revoke)?, rights::parse_all(grant)?);
    admin
        .change("update", Kind::Role.describe(&name), |accounts| {
            let role = accounts.role(&name)?;
            revoke.iter().try_for_each(|right| role.revoke(right))?;
            grant.iter().for_each(|right| role.grant(right));
            Ok(Json(info(accounts, &name)))
        })
        .await
}

/// Delete a role
///
/// All users and tokens lose the role.
#[utoipa::path(
    delete, path = "/v1/auth/roles/{role}", operation_id = "deleteRole", tag = "accounts",
    params(("role" = String, Path, description = "the name", example = "app"), Waiting),
    responses(
        (status = 204, description = "deleted"),
        (status = 404, description = "`not-found`: there is no such user, role, token or permission"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn delete(context: RequestContext, request: Request) -> Result<StatusCode, HttpError> {
    remove(&context, Kind::Role, request).await.map_err(HttpError)
}

pub(super) fn parse(name: &str, RoleRights { rights }: RoleRights) -> Result<Role, ApiError> {
    check_editable(name)?;
    let mut role = Role::default();
    rights::parse_all(rights)?.iter().for_each(|right| role.grant(right));
    Ok(role)
}

fn check_editable(name: &str) -> Result<(), ApiError> {
    if name == ROOT {
        let why = "role \"root\" always has all permissions; choose another name";
        return Err(ApiError::BadRequest(why.into()));
    }
    Ok(())
}

fn info(accounts: &Accounts, name: &str) -> RoleInfo {
    RoleInfo {
        name: name.into(),
        rights: accounts.rights_of_role(name).iter().map(rights::to_json).collect(),
    }
}
