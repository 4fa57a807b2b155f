//! `DELETE /v1/keys`: deletes a range of keys.
//!
//! A script with empty variables must not empty the store. So an open range is deleted only with
//! `all=true`.

use axum::Json;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use crate::routes::redirect::leader_redirect;
use crate::routes::write::{WriteHeaders, write_options};
use api::answers::Erased;
use credentials::auth::{Permission, Verb};
use mmapd_http::request::extract;
use mmapd_http::request::parameters::{Forwarding, parameters, query};
use mmapd_http::request::problem::HttpError;
use service::keys::Deletion;
use service::{ApiError, RequestContext, keys};
use state::KeyRange;

parameters! {
    DeleteRangeParameters {
        /// the prefix of the keys
        #[param(value_type = Option<String>)]
        prefix: Option<Bytes>,
        /// the first key of the range; not together with `prefix`
        #[param(value_type = Option<String>)]
        start: Option<Bytes>,
        /// the end of the range, which is not part of it; not together with `prefix`
        #[param(value_type = Option<String>)]
        end: Option<Bytes>,
        /// alone: delete all keys; with `start` or `end`: delete all keys from there on, or up to there
        all: Option<bool>,
    }
}

/// Delete a range of keys
///
/// Deletes all keys of the range at one revision. A range needs `prefix`, or both `start` and
/// `end`. An open range, or the whole store, needs `all=true`.
#[utoipa::path(
    delete, path = "/v1/keys", operation_id = "deleteKeys", tag = "keys",
    params(
        DeleteRangeParameters,
        Forwarding,
        WriteHeaders,
    ),
    responses(
        (status = 200, body = Erased, description = "the keys were deleted"),
        (status = 400, description = "`bad-request`, also if no range is given"),
        (status = 422, description = "`unprocessable`: the request has a condition for one key"),
    ),
)]
pub(crate) async fn delete_range(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let (own, Forwarding { timeout, redirect }) = query(&head.uri)?;
    let (range, timeout) = (selected(own)?, context.timeout(timeout)?);
    context.precheck(&[Permission::new(Verb::Write, range.clone())])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let options = write_options(&head.headers, timeout)?;
    let Deletion { deleted, revision, .. } =
        keys::delete_range(&context, options, range).await?.result;
    Ok(Json(Erased { deleted, revision }).into_response())
}

/// The range that the parameters select. An empty parameter counts as absent.
fn selected(given: DeleteRangeParameters) -> Result<KeyRange, ApiError> {
    let DeleteRangeParameters { prefix, start, end, all } = given;
    let [prefix, start, end] =
        [prefix, start, end].map(|given| given.filter(|bytes| !bytes.is_empty()));
    let all = all == Some(true);
    let refused = |why: &str| Err(ApiError::BadRequest(why.into()));
    match (prefix, start, end) {
        (Some(_), Some(_), _) | (Some(_), _, Some(_)) => {
            refused("prefix cannot be combined with start or end")
        }
        (Some(_), None, None) | (None, Some(_), Some(_)) if all => {
            refused("all=true cannot be combined with a range that has an end")
        }
        (Some(prefix), None, None) => Ok(KeyRange::prefix(&prefix)),
        (None, Some(start), Some(end)) => Ok(KeyRange { start, end: Some(end) }),
        (None, start, end) if all => Ok(KeyRange { start: start.unwrap_or_default(), end }),
        (None, None, None) => refused("specify prefix, start and end, or all=true"),
        (None, _, _) => {
            refused("start and end are required together; all=true is for a range without end")
        }
    }
}
