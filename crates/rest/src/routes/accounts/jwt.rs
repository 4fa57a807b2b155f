//! `/v1/auth/issuers` and `/v1/auth/bindings`

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;

use super::{name, read_all, read_change, remove};
use crate::declared::{Declared, routes};
use api::jwt::{BindingInfo, BindingList, BindingSpec, IssuerInfo, IssuerList, IssuerSpec};
use api::moment::format_time;
use credentials::auth::{Binding, Issuer, Kind};
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use service::RequestContext;
use service::accounts::{self, FetchReport};

pub(super) fn routes() -> Vec<Declared> {
    vec![
        Declared::accounts(routes!(list_issuers)),
        Declared::accounts(routes!(set_issuer, delete_issuer)),
        Declared::accounts(routes!(list_bindings)),
        Declared::accounts(routes!(set_binding, delete_binding)),
    ]
}

/// List the JWT issuers
#[utoipa::path(
    get, path = "/v1/auth/issuers", operation_id = "listIssuers", tag = "accounts",
    params(Waiting),
    responses(
        (status = 200, body = IssuerList, description = "the issuers"),
    ),
)]
async fn list_issuers(
    context: RequestContext,
    request: Request,
) -> Result<Json<IssuerList>, HttpError> {
    let access = read_all(&context, request).await?;
    let mut fetches = accounts::activity(&context).await.fetches;
    let issuers = access.accounts().issuers.iter();
    let issuers = issuers.map(|(name, it)| issuer_info(name, it.clone(), fetches.remove(name)));
    Ok(Json(IssuerList { issuers: issuers.collect() }))
}

/// Create or replace a JWT issuer
///
/// Unless the keys are fixed, the leader fetches them now, and the response waits up to two seconds
/// for that. The issuer is stored even if it is unreachable: see `error` and `key_ids`.
#[utoipa::path(
    put, path = "/v1/auth/issuers/{issuer}", operation_id = "setIssuer", tag = "accounts",
    params(("issuer" = String, Path, description = "the name", example = "ci"), Waiting),
    request_body = IssuerSpec,
    responses(
        (status = 200, body = IssuerInfo, description = "the issuer"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn set_issuer(
    context: RequestContext,
    request: Request,
) -> Result<Json<IssuerInfo>, HttpError> {
    let name = name(request.uri())?;
    let (admin, spec) = read_change(&context, request).await?;
    let (issuer, fetch) = admin.set_issuer(&name, spec).await?;
    Ok(Json(issuer_info(&name, issuer, fetch)))
}

/// Delete a JWT issuer
#[utoipa::path(
    delete, path = "/v1/auth/issuers/{issuer}", operation_id = "deleteIssuer", tag = "accounts",
    params(("issuer" = String, Path, description = "the name", example = "ci"), Waiting),
    responses(
        (status = 204, description = "deleted"),
        (status = 404, description = "`not-found`: there is no such issuer"),
        (status = 409, description = "`conflict`: a binding uses the issuer"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn delete_issuer(context: RequestContext, request: Request) -> Result<StatusCode, HttpError> {
    remove(&context, Kind::Issuer, request).await.map_err(HttpError)
}

/// List the JWT bindings
#[utoipa::path(
    get, path = "/v1/auth/bindings", operation_id = "listBindings", tag = "accounts",
    params(Waiting),
    responses(
        (status = 200, body = BindingList, description = "the bindings"),
    ),
)]
async fn list_bindings(
    context: RequestContext,
    request: Request,
) -> Result<Json<BindingList>, HttpError> {
    let access = read_all(&context, request).await?;
    let last_uses = accounts::activity(&context).await.last_uses;
    let bindings = access.accounts().bindings.iter().map(|(name, binding)| {
        binding_info(name, binding.clone(), last_uses.of_binding(&access, name))
    });
    Ok(Json(BindingList { bindings: bindings.collect() }))
}

/// Create or replace a JWT binding
///
/// A JWT of the issuer that has all the claims can then be sent as a bearer token. It has the roles
/// of all bindings that it matches, and the name and owner of the oldest.
#[utoipa::path(
    put, path = "/v1/auth/bindings/{binding}", operation_id = "setBinding", tag = "accounts",
    params(("binding" = String, Path, description = "the name", example = "deploy"), Waiting),
    request_body = BindingSpec,
    responses(
        (status = 200, body = BindingInfo, description = "the binding, without its last use"),
        (status = 404, description = "`not-found`: there is no such issuer or role"),
        (status = 409, description = "`conflict`: a user or token has the name"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn set_binding(
    context: RequestContext,
    request: Request,
) -> Result<Json<BindingInfo>, HttpError> {
    let name = name(request.uri())?;
    let (admin, spec) = read_change(&context, request).await?;
    let (binding, warnings) = admin.set_binding(&name, spec).await?;
    let mut info = binding_info(&name, binding, None);
    info.warnings = warnings;
    Ok(Json(info))
}

/// Delete a JWT binding
///
/// No write or linearizable read that begins after the response succeeds, on any node.
#[utoipa::path(
    delete, path = "/v1/auth/bindings/{binding}", operation_id = "deleteBinding", tag = "accounts",
    params(("binding" = String, Path, description = "the name", example = "deploy"), Waiting),
    responses(
        (status = 204, description = "deleted"),
        (status = 404, description = "`not-found`: there is no such binding"),
        (status = 422, description = "`unprocessable`: no administrator would remain"),
    ),
)]
async fn delete_binding(
    context: RequestContext,
    request: Request,
) -> Result<StatusCode, HttpError> {
    remove(&context, Kind::Binding, request).await.map_err(HttpError)
}

fn issuer_info(name: &str, issuer: Issuer, fetch: Option<FetchReport>) -> IssuerInfo {
    let mut info = IssuerInfo::default();
    info.name = name.into();
    info.iss = issuer.iss;
    info.audience = issuer.audience;
    info.key_ids = issuer.keys.into_iter().map(|key| key.kid.unwrap_or_default()).collect();
    info.fixed_keys = issuer.source.is_none();
    if let Some(source) = issuer.source {
        info.keys_url = source.url;
        info.ca = source.ca;
        info.checked_at = fetch.as_ref().and_then(|it| format_time(it.at_ms));
        info.error = fetch.and_then(|it| it.error);
    }
    info
}

fn binding_info(name: &str, binding: Binding, used_ms: Option<u64>) -> BindingInfo {
    let mut info = BindingInfo::default();
    info.name = name.into();
    info.issuer = binding.issuer;
    info.claims = binding.claims;
    info.roles = binding.roles.into_iter().collect();
    info.owner = binding.owner;
    info.author_claim = binding.author_claim;
    info.last_used_at = used_ms.and_then(format_time);
    info
}
