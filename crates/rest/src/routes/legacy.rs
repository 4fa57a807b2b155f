//! The first routes of mmapd, kept for old clients.

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::Instant;
use utoipa::ToSchema;

use super::write::write_options;
use crate::declared::{Declared, routes};
use credentials::auth::{Permission, Verb};
use mmapd_http::request::counted_body::{counted_response, read_body};
use mmapd_http::request::extract;
use mmapd_http::request::parameters::query;
use mmapd_http::request::policy::Audience;
use mmapd_http::request::problem::HttpError;
use replica::node::{Consistency, RoleName};
use service::admission::ByteShare;
use service::keys::Put;
use service::reads::{ReadOptions, Reader};
use service::{ApiError, Committed, RequestContext, admission, keys};
use state::{Conditions, Content, KeyRange, Lifetime, View};

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::data(routes!(set)),
        Declared::data(routes!(get)),
        Declared::other(routes!(status)).serving(Audience::Observers),
    ]
}

const FORM: &str = "application/x-www-form-urlencoded";

/// Bytes of a form besides the value.
const FORM_EXTRA: u64 = 1024;

/// The form of `POST /set/{key}`.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only described, never built")]
pub(crate) struct SetForm {
    /// The value.
    value: String,
}

fn text(bytes: Bytes) -> Response {
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    let nosniff = HeaderValue::from_static("nosniff");
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::X_CONTENT_TYPE_OPTIONS, nosniff),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    (headers, bytes).into_response()
}

/// Write a key (legacy)
#[utoipa::path(
    post, path = "/set/{key}", operation_id = "legacySet", tag = "legacy",
    params(("key" = String, Path, description = "1 to 4096 bytes, percent-encoded", example = "color")),
    request_body(content = SetForm, content_type = "application/x-www-form-urlencoded"),
    responses(
        (status = 200, body = String, content_type = "text/plain", description = "the value"),
        (status = 412, description = "`precondition-failed`: the lock in `Mmapd-Fence` is not held with that token"),
        (status = 415, description = "`unsupported-media-type`: the form has an unsupported encoding", headers(("Accept-Post" = String, description = "the supported media type"))),
        (status = 422, description = "`unprocessable`: the `Idempotency-Key` was used for another request"),
        (status = 507, description = "`quota-exceeded`, or `no-space`: the disk is full"),
    ),
)]
pub(crate) async fn set(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let key = extract::key(&head.uri, "/set/")?;
    query::<()>(&head.uri)?;
    let kind = head.headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    // The text between multipart boundaries would not be parsed as a field of this form.
    if kind.is_some_and(|kind| kind.to_ascii_lowercase().starts_with("multipart/")) {
        return Err(ApiError::UnsupportedType { wanted: FORM, header: "accept-post" }.into());
    }
    context.precheck(&[Permission::new(Verb::Write, KeyRange::key(&key))])?;
    let limits = &context.config.limits;
    // Percent-encoding takes up to three bytes for each byte of the value.
    let limit = limits.value * 3 + FORM_EXTRA;
    let mut timeout = limits.request_timeout;
    let (form, share) = read_body(&context, &head, body, limit, &mut timeout).await?;
    let value = Bytes::from(extract::form_field(&form, "value")?);
    extract::check_size(value.len(), limits.value)?;
    let content = Content {
        value: value.clone(),
        content_type: "text/plain; charset=utf-8".into(),
        lifetime: Lifetime::Endless,
    };
    let put = Put { key, content, conditions: Conditions::default(), prev: false };
    let options = write_options(&head.headers, timeout)?.with_share(share);
    let Committed { share, .. } = keys::put(&context, options, put).await?;
    Ok(counted_response(share, text(value)))
}

/// Read a key (legacy)
#[utoipa::path(
    get, path = "/get/{key}", operation_id = "legacyGet", tag = "legacy",
    params(("key" = String, Path, description = "1 to 4096 bytes, percent-encoded", example = "color")),
    responses(
        (status = 200, body = String, content_type = "text/plain", description = "the value"),
        (status = 404, description = "`not-found`"),
        (status = 503, description = "`no-leader`, `draining`"),
    ),
)]
pub(crate) async fn get(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let key = extract::key(request.uri(), "/get/")?;
    query::<()>(request.uri())?;
    let options =
        ReadOptions::new(Consistency::Linearizable, context.config.limits.request_timeout);
    let reader = Reader::of_keys(&context, KeyRange::key(&key))?;
    let view = reader.view(&context, options).await?;
    let answer = move |view: &View, share: &mut ByteShare| {
        let record = view.get(&key)?.ok_or(ApiError::NoKey)?;
        share.reserve(record.value.len() as u64)?;
        Ok(counted_response(share.take(), text(Bytes::copy_from_slice(record.value))))
    };
    match answer(&view, &mut admission::share(&context)) {
        Err(ApiError::TooManyBytes { .. }) => {}
        answered => return Ok(answered?),
    }
    let (share, until) = (admission::share(&context), Instant::now() + options.timeout);
    let read = reader
        .charged_read(&context, view, share, until, move |view, share, _| answer(view, share));
    Ok(Box::pin(read).await?)
}

/// Get the status (legacy)
#[utoipa::path(
    get, path = "/status", operation_id = "legacyStatus", tag = "legacy",
    responses((status = 200, body = Object, content_type = "application/json", description = "the fields `id`, `state`, `term`, `voted for`, `commit index`, `last applied`, `next index` and `match index`")),
)]
pub(crate) async fn status(context: RequestContext) -> Result<Json<Value>, HttpError> {
    context.allow(&[Permission::all(Verb::Observe)])?;
    let status = context.node().status();
    let by_id = |number: fn(&replica::node::MemberStatus) -> Option<u64>| {
        let known = status.members.iter().filter(|member| !member.is_self);
        let known =
            known.filter_map(|member| Some((member.id.to_string(), number(member)?.into())));
        Value::Object(known.collect())
    };
    let state = match status.role {
        RoleName::Leader => "leader",
        RoleName::Follower => "follower",
        RoleName::Candidate => "candidate",
        RoleName::Learner => "learner",
    };
    Ok(Json(json!({
        "id": context.node().id(),
        "state": state,
        "term": status.term,
        "voted for": status.voted_for,
        "commit index": status.commit_index,
        "last applied": status.applied_index,
        "next index": by_id(|member| member.next_index),
        "match index": by_id(|member| member.match_index),
    })))
}
