//! `GET /v1/usage`: the space that each folder takes.

use axum::Json;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use crate::declared::{Declared, routes};
use crate::routes::redirect::leader_redirect;
use api::usage::UsageReport;
use credentials::auth::Verb;
use mmapd_http::request::counted_body::counted_response;
use mmapd_http::request::parameters::{Reading, parameters, query};
use mmapd_http::request::problem::HttpError;
use service::{ApiError, RequestContext, usage};

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::data(routes!(measure))]
}

/// Validates the `limit` of a report.
pub(super) fn row_limit(limit: u64) -> Result<usize, ApiError> {
    usize::try_from(limit).ok().filter(|limit| (1..=1000).contains(limit)).ok_or_else(|| {
        ApiError::BadRequest("query parameter \"limit\" must be between 1 and 1000".into())
    })
}

parameters! {
    UsageParameters {
        /// measure the keys with this prefix
        #[param(value_type = Option<String>)]
        prefix: Option<Bytes>,
        /// the separator between folders; `/` by default
        #[param(value_type = Option<String>)]
        delimiter: Option<Bytes>,
        /// how many folders to return; 100 by default
        #[param(minimum = 1, maximum = 1000)]
        limit: Option<u64>,
    }
}

/// Measure folder sizes
///
/// Returns the bytes and keys below a prefix, in total and for its largest folders. Only keys that
/// the caller may read are counted. Sizes are measured as for storage quotas.
#[utoipa::path(
    get, path = "/v1/usage", operation_id = "getUsage", tag = "keys",
    params(UsageParameters, Reading),
    responses(
        (status = 200, body = UsageReport, description = "the usage at one revision"),
        (status = 500, description = "`damaged`"),
    ),
)]
pub(crate) async fn measure(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    context.precheck_any(&[Verb::Read])?;
    let (UsageParameters { prefix, delimiter, limit }, reading): (_, Reading) =
        query(request.uri())?;
    if let Some(redirect) = leader_redirect(&context, reading.redirect, request.uri())? {
        return Ok(redirect);
    }
    let (prefix, limit) = (prefix.unwrap_or_default(), row_limit(limit.unwrap_or(100))?);
    let delimiter = delimiter.as_deref().filter(|it| !it.is_empty()).unwrap_or(b"/");
    let (report, share) =
        usage::measure(&context, reading.options(&context)?, &prefix, delimiter, limit).await?;
    Ok(counted_response(share, Json(report).into_response()))
}
