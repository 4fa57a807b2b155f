//! `/v1/keys/{key}`: writes to a single key. `read.rs` has the reads.

pub(crate) mod after_write;
pub(crate) mod delete_range;
pub(crate) mod envelope;
pub(crate) mod lines;
pub(crate) mod list;
mod listing;
pub(crate) mod read;
mod search;
mod wait;

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use utoipa::openapi::path::{Parameter, ParameterIn};

use crate::declared::{Declared, routes};
use crate::routes::redirect::leader_redirect;
use crate::routes::write::{WriteHeaders, lifetime, ttl_ms, write_options};
use after_write::AfterWrite;
use api::answers::{Deleted, Touched, Written};
use api::encoding::{encode_key, id_text};
use api::requests::Patch;
use credentials::auth::{Permission, Verb};
use envelope::{entry_json, format_ttl, optional_lease, write_json};
use mmapd_http::request::counted_body::{counted_response, read_body};
use mmapd_http::request::parameters::{Forwarding, name_in_path, parameters, query};
use mmapd_http::request::problem::{HttpError, etag};
use mmapd_http::request::schemas;
use mmapd_http::request::{extract, json_body};
use service::keys::{Deletion, Expiry, Put};
use service::{ApiError, Committed, Reader, RequestContext, keys};
use state::{CONTENT_TYPE_MAX, Content, KeyRange};

pub(crate) use envelope::RawValue;

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::data(routes!(read::get, read::head, put, patch, delete))
            .with_shortcuts(&[Method::GET, Method::PUT]),
        Declared::data(routes!(list::list, delete_range::delete_range)),
    ]
}

pub(crate) const KEY_IN_PATH: &str = "1 to 4096 bytes, percent-encoded; `/` needs no encoding";

/// The key at the end of a path.
pub(crate) enum KeyInPath {}

impl utoipa::IntoParams for KeyInPath {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        vec![name_in_path("key", KEY_IN_PATH, "color")]
    }
}

pub(crate) const PREFIX: &str = "/v1/keys/";
/// The content type of a patch (RFC 7396).
const MERGE_PATCH: &str = "application/merge-patch+json";
/// Largest body of `PATCH`.
const PATCH_MAX: u64 = 4096;
/// The usual size of the response to a write, without the key.
const WRITTEN_BYTES: usize = 160;
/// The headers of that response, including those that the outer layer adds.
const WRITTEN_HEADERS: usize = 12;

parameters! {
    PutParameters {
        /// delete the key after this time, such as `30s`; not together with `lease`
        #[param(inline, value_type = Option<schemas::DurationText>)]
        ttl: Option<String>,
        /// attach the key to this lease: it is deleted when the lease ends
        lease: Option<u64>,
        /// return the previous value too
        prev: Option<bool>,
        /// keep the TTL or the lease of the key, which must exist; not together with `ttl` or `lease`
        keep_lifetime: Option<bool>,
    }
}

/// Write a key
///
/// Responds once a quorum has the write on disk and the leader has applied it. Conditions are
/// checked at that moment: `If-None-Match: *` only creates a key, and `If-Match: "<revision>"` only
/// replaces that version. With `ttl` the key is deleted after that time, and with `lease` when the
/// lease expires. A later write without them makes the key permanent, unless it has
/// `keep_lifetime=true`. JSON that is this key's own envelope gets 400.
#[utoipa::path(
    put, path = "/v1/keys/{key}", operation_id = "putKey", tag = "keys",
    params(
        KeyInPath,
        PutParameters,
        Forwarding,
        ("If-Match" = Option<String>, Header, description = "`*`, or revisions in double quotes such as `\"42\"`"),
        ("If-None-Match" = Option<String>, Header, description = "`*`, or revisions in double quotes such as `\"42\"`"),
        WriteHeaders,
    ),
    // Swagger UI preselects the first content type, and offers only a file upload for binary types.
    request_body(description = "the value: any bytes of any content type, which is stored with it", content(
        (Object = "application/json", example = json!({"shade": "blue"})),
        (RawValue = "application/octet-stream"),
        (String = "text/plain", example = json!("blue")),
    )),
    responses(
        (status = 200, body = Written, description = "replaced", headers(("ETag" = String, description = "the new revision"))),
        (status = 201, body = Written, description = "created", headers(("ETag" = String, description = "the new revision"))),
        (status = 404, description = "`not-found`: there is no such lease, or `keep_lifetime` names a missing key"),
        (status = 408, description = "`request-timeout`: the body did not arrive in time"),
        (status = 412, description = "`precondition-failed`: a condition failed, and the current `ETag` is given; or the lock in `Mmapd-Fence` is not held with that token"),
        (status = 413, description = "`too-large`: the value"),
        (status = 507, description = "`quota-exceeded`, or `no-space`: the disk is full"),
    ),
)]
pub(crate) async fn put(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    let key = extract::key(&head.uri, PREFIX)?;
    let (own, Forwarding { timeout, redirect }) = query::<(PutParameters, _)>(&head.uri)?;
    let mut timeout = context.timeout(timeout)?;
    let keeps_lifetime = own.keep_lifetime == Some(true);
    if keeps_lifetime && (own.ttl.is_some() || own.lease.is_some()) {
        let why = "keep_lifetime cannot be combined with ttl or lease";
        return Err(ApiError::BadRequest(why.into()).into());
    }
    let (lifetime, prev) = (lifetime(own.ttl.as_deref(), own.lease)?, own.prev == Some(true));
    let conditions = extract::conditions(&head.headers)?;
    let content_type = given_type(&head.headers)?;
    context.precheck(&[Permission::new(Verb::Write, KeyRange::key(&key))])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let limits = &context.config.limits;
    let (value, share) = read_body(&context, &head, body, limits.value, &mut timeout).await?;
    envelope::reject_as_value(&key, &value, &content_type)?;
    let content = Content { value, content_type, lifetime };
    let put = Put { key: key.clone(), content, conditions, prev };
    let options = write_options(&head.headers, timeout)?.with_share(share);
    let committed = if keeps_lifetime {
        // Boxed, so that other writes do not pay for its size.
        Box::pin(keys::put_keeping_lifetime(&context, options, put)).await
    } else {
        keys::put(&context, options, put).await
    };
    let Committed { result, receipt, share } =
        committed.map_err(|error| extract::explain_weak_tag(error, &head.headers))?;
    Ok(counted_response(share, answer_put(receipt.time_ms, &key, result)))
}

fn answer_put(now_ms: u64, key: &Bytes, written: state::Written) -> Response {
    // `Json` would grow both the body and the header map several times.
    let mut body = Vec::with_capacity(key.len() + WRITTEN_BYTES);
    serde_json::to_writer(&mut body, &write_json(key, &written, now_ms)).expect("plain data");
    let mut response = Response::new(body.into());
    if written.version == 1 {
        *response.status_mut() = StatusCode::CREATED;
    }
    let headers = response.headers_mut();
    headers.reserve(WRITTEN_HEADERS);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::ETAG, etag(written.revision));
    response
}

fn given_type(headers: &HeaderMap) -> Result<String, ApiError> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else { return Ok(String::new()) };
    match value.to_str() {
        Ok(text) if text.len() <= CONTENT_TYPE_MAX => Ok(text.to_owned()),
        _ => Err(ApiError::BadRequest(format!(
            "header content-type: expected at most {CONTENT_TYPE_MAX} bytes of visible ASCII"
        ))),
    }
}

parameters! {
    DeleteParameters {
        /// return the previous value too
        prev: Option<bool>,
    }
}

/// Delete a key
///
/// Deleting a key that does not exist succeeds, with `deleted` 0.
#[utoipa::path(
    delete, path = "/v1/keys/{key}", operation_id = "deleteKey", tag = "keys",
    params(
        KeyInPath,
        DeleteParameters,
        Forwarding,
        ("If-Match" = Option<String>, Header, description = "`*`, or revisions in double quotes such as `\"42\"`"),
        ("If-None-Match" = Option<String>, Header, description = "`*`, or revisions in double quotes such as `\"42\"`"),
        WriteHeaders,
    ),
    responses(
        (status = 200, body = Deleted, description = "the key was deleted, or did not exist"),
        (status = 412, description = "`precondition-failed`: a condition failed, and the current `ETag` is given; or the lock in `Mmapd-Fence` is not held with that token"),
    ),
)]
pub(crate) async fn delete(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = request.into_parts();
    let key = extract::key(&head.uri, PREFIX)?;
    let (own, Forwarding { timeout, redirect }) = query::<(DeleteParameters, _)>(&head.uri)?;
    let (timeout, prev) = (context.timeout(timeout)?, own.prev == Some(true));
    let conditions = extract::conditions(&head.headers)?;
    context.precheck(&[Permission::new(Verb::Write, KeyRange::key(&key))])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let options = write_options(&head.headers, timeout)?;
    let committed = keys::delete(&context, options, key.clone(), conditions, prev)
        .await
        .map_err(|error| extract::explain_weak_tag(error, &head.headers))?;
    let Committed { result: Deletion { deleted, revision, prev }, receipt, share } = committed;
    let prev = prev.map(|prev| entry_json(&key, &prev.as_record(), receipt.time_ms, true));
    Ok(counted_response(share, Json(Deleted { deleted, revision, prev }).into_response()))
}

parameters! {
    PatchParameters {
        /// return the key with its value too, which needs the permission `read`
        prev: Option<bool>,
    }
}

/// Change a key's TTL
///
/// Sets another TTL, from now on, or removes it. The value, the version and the revision stay the
/// same, and watches get no event. A TTL replaces a lease. `null` removes only a TTL, not a lease.
#[utoipa::path(
    patch, path = "/v1/keys/{key}", operation_id = "patchKey", tag = "keys",
    params(
        KeyInPath,
        PatchParameters,
        Forwarding,
        ("If-Match" = Option<String>, Header, description = "`*`, or revisions in double quotes such as `\"42\"`"),
        ("If-None-Match" = Option<String>, Header, description = "`*`, or revisions in double quotes such as `\"42\"`"),
        WriteHeaders,
    ),
    request_body(content = Patch, content_type = "application/merge-patch+json"),
    responses(
        (status = 200, body = Touched, description = "changed", headers(("ETag" = String, description = "the revision of the key, which did not change"))),
        (status = 404, description = "`not-found`"),
        (status = 408, description = "`request-timeout`: the body did not arrive in time"),
        (status = 412, description = "`precondition-failed`: a condition failed, and the current `ETag` is given; or the lock in `Mmapd-Fence` is not held with that token"),
        (status = 413, description = "`too-large`: the body"),
        (status = 415, description = "`unsupported-media-type`", headers(("Accept-Patch" = String, description = "the supported media type"))),
        (status = 422, description = "`unprocessable`: the patch has no `ttl`, or the `Idempotency-Key` was used for another request"),
    ),
)]
pub(crate) async fn patch(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    let key = extract::key(&head.uri, PREFIX)?;
    let (own, Forwarding { timeout, redirect }) = query::<(PatchParameters, _)>(&head.uri)?;
    let timeout = context.timeout(timeout)?;
    let conditions = extract::conditions(&head.headers)?;
    if !is_merge_patch(&head.headers) {
        return Err(
            ApiError::UnsupportedType { wanted: MERGE_PATCH, header: "accept-patch" }.into()
        );
    }
    context.precheck(&[Permission::new(Verb::Write, KeyRange::key(&key))])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let read = || Reader::for_step(&context, [Permission::new(Verb::Read, KeyRange::key(&key))]);
    let reader = (own.prev == Some(true)).then(read).transpose()?;
    let body = extract::body(&head.headers, body, PATCH_MAX, &context.config.http).await?;
    let ttl_ms = read_patch(&body)?;
    let options = write_options(&head.headers, timeout)?;
    let Committed { result, share, .. } =
        keys::set_ttl(&context, options, key.clone(), ttl_ms, conditions)
            .await
            .map_err(|error| extract::explain_weak_tag(error, &head.headers))?;
    let Expiry { mod_revision, lease, ttl_ms } = result;
    let tag = [(header::ETAG, etag(mod_revision))];
    let read = reader.map(|reader| AfterWrite { reader, key: key.clone(), index: None, timeout });
    let (key, key_b64) = encode_key(&key);
    let lease_text = id_text(lease);
    let (lease, ttl) = (optional_lease(lease), ttl_ms.and_then(format_ttl));
    let touched = Touched { key, key_b64, mod_revision, lease, lease_text, ttl, prev: None };
    let Some(read) = read else {
        return Ok(counted_response(share, (tag, Json(touched)).into_response()));
    };
    let response = read.respond(&context, move |prev| Touched { prev, ..touched.clone() }).await?;
    Ok((tag, response).into_response())
}

fn is_merge_patch(headers: &HeaderMap) -> bool {
    let given = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = given.and_then(|kind| kind.split(';').next()).unwrap_or_default();
    kind.trim().eq_ignore_ascii_case(MERGE_PATCH)
}

/// The TTL in milliseconds that a patch sets. `None`: it removes the TTL.
fn read_patch(body: &[u8]) -> Result<Option<u64>, ApiError> {
    let body = json_body::text(body)?;
    // serde would accept a list of the fields in place of an object.
    if !body.trim_ascii_start().starts_with('{') {
        return Err(ApiError::BadRequest("a patch must be a JSON object".into()));
    }
    let patch = Json::<Patch>::from_bytes(body.as_bytes());
    let Json(patch) = patch.map_err(|error| ApiError::BadRequest(error.body_text()))?;
    let ttl = patch.ttl.ok_or_else(|| {
        ApiError::Unprocessable("the patch changes nothing: it has no ttl".into())
    })?;
    ttl.as_deref().map(ttl_ms).transpose()
}
