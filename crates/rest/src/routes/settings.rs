//! `/v1/settings`: the settings that must agree on all members.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use super::operator::read_operation;
use super::redirect::leader_redirect;
use crate::declared::{Declared, routes};
use api::settings::{SettingChanges, Settings};
use credentials::auth::{Permission, Verb};
use mmapd_http::request::json_body;
use mmapd_http::request::parameters::{Reading, Waiting, query};
use mmapd_http::request::policy::PeerPort;
use mmapd_http::request::problem::HttpError;
use replica::node::RELAYED;
use service::{ApiError, Reader, RequestContext, cluster_settings};

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::other(routes!(list, change)).needing_leader().on_peer_port(PeerPort::Reads)]
}

/// New values by the name of their setting, written as in an environment variable. `null` removes
/// the stored value.
#[derive(utoipa::ToSchema)]
#[expect(dead_code, reason = "it only describes what `changes` accepts")]
struct SettingsPatch(BTreeMap<String, Option<String>>);

/// List the cluster settings
///
/// Returns each value in effect with its source, and the members' own values where they differ.
#[utoipa::path(
    get, path = "/v1/settings", operation_id = "listSettings", tag = "operations",
    params(Reading),
    responses(
        (status = 200, body = Settings, description = "the cluster settings"),
        (status = 429, description = "`overloaded`"),
        (status = 503, description = "`no-leader`, `draining`, `rebuilding`"),
    ),
)]
pub(crate) async fn list(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let reader = Reader::authorize(&context, [Permission::all(Verb::Observe)])?;
    let reading: Reading = query(request.uri())?;
    if request.headers().contains_key(RELAYED) {
        return Ok(Json(cluster_settings::own(&context)).into_response());
    }
    if let Some(redirect) = leader_redirect(&context, reading.redirect, request.uri())? {
        return Ok(redirect);
    }
    let listing = cluster_settings::list(&context, &reader, reading.options(&context)?).await?;
    Ok(Json(listing).into_response())
}

/// Change cluster settings
///
/// Applies all changes or none. A stored value overrides the nodes' own, without a restart. Changing
/// where backups go or who can read them, and shortening their retention, needs all permissions.
#[utoipa::path(
    patch, path = "/v1/settings", operation_id = "changeSettings", tag = "operations",
    params(Waiting),
    request_body(
        content = SettingsPatch, content_type = "application/json",
        example = json!({"storage.history_age": "30m", "storage.quota": null}),
    ),
    responses(
        (status = 200, body = Settings, description = "the cluster settings after the change"),
        (status = 409, description = "`conflict`: another request changed the backup settings meanwhile"),
        (status = 422, description = "`unprocessable`: not a cluster setting, or an invalid value"),
        (status = 429, description = "`overloaded`"),
    ),
)]
pub(crate) async fn change(
    context: RequestContext,
    request: Request,
) -> Result<Json<Settings>, HttpError> {
    let (operation, body) = read_operation(&context, request).await?;
    Ok(Json(cluster_settings::change(&operation, &changes(&body)?).await?))
}

/// Numbers and booleans count as their text. No error quotes the body, which may have a secret.
fn changes(body: &[u8]) -> Result<SettingChanges, ApiError> {
    let invalid = || {
        ApiError::BadRequest(
            "the body must be a JSON object whose values are strings or null".into(),
        )
    };
    let Value::Object(fields) = json_body::json(body)? else { return Err(invalid()) };
    let change = |(name, value)| match value {
        Value::Null => Ok((name, None)),
        Value::String(text) => Ok((name, Some(text))),
        Value::Number(_) | Value::Bool(_) => Ok((name, Some(value.to_string()))),
        Value::Array(_) | Value::Object(_) => Err(invalid()),
    };
    fields.into_iter().map(change).collect()
}
