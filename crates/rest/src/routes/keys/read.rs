//! `GET` and `HEAD /v1/keys/{key}`: the current value, an earlier one, or the next one (long poll).

use std::ops::Range;

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, Uri, header, request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio::time::Instant;

use super::envelope::{BYTES, RawValue, content_type, entry_json, format_remaining};
use super::wait::{self, Wait};
use super::{KeyInPath, PREFIX};
use crate::routes::moment::{self, Moment};
use crate::routes::pages::percent_encode;
use crate::routes::redirect::leader_redirect;
use api::answers::Envelope;
use mmapd_http::request::byte_range;
use mmapd_http::request::counted_body::counted_response;
use mmapd_http::request::layer::Waited;
use mmapd_http::request::parameters::{Reading, parameters, query};
use mmapd_http::request::problem::{Advice, HttpError, etag};
use mmapd_http::request::{accept, extract};
use mmapd_http::response::value;
use service::admission::{ByteShare, Slice};
use service::reads::{check_kept, pages_of};
use service::{ApiError, Reader, RequestContext, admission};
use state::{Conditions, KeyRange, Record, Tags, View};

/// The most headers that a response with a value has.
const HEADERS: usize = 16;
/// The remaining TTL of a raw value.
const TTL: HeaderName = HeaderName::from_static("mmapd-ttl");

parameters! {
    GetParameters {
        /// read the key as of this revision
        revision: Option<u64>,
        /// read the key as of this time: RFC 3339, Unix seconds, or an age such as `10m`
        #[param(value_type = Option<String>)]
        at: Option<Moment>,
        /// return the stored bytes, whatever `Accept` says
        raw: Option<bool>,
    }
}

/// `GET /v1/keys/` is most likely meant as a listing.
fn with_listing_hint(error: ApiError, uri: &Uri) -> ApiError {
    if extract::name(uri, PREFIX).is_ok_and(|name| name.is_empty()) {
        return ApiError::BadRequest(
            "the key must not be empty; to list keys, use GET /v1/keys".into(),
        );
    }
    error
}

/// Read a key
///
/// Returns the value as it was written, with its content type. With `Accept: application/json` it
/// returns an envelope with the metadata too, unless `raw=true`. The read is linearizable unless
/// `consistency=stale`.
///
/// With `If-None-Match` and `Prefer: wait=30` this is a long poll: the response comes as soon as
/// the key changes. The wait is limited by `limits.max_timeout`, and by `timeout` if that is given;
/// `Preference-Applied` says how long it is. A node that shuts down answers 503.
/// `If-None-Match: "absent"` waits for a missing key to be created, and gets 404 if it is not.
#[utoipa::path(
    get, path = "/v1/keys/{key}", operation_id = "getKey", tag = "keys",
    params(
        KeyInPath,
        GetParameters,
        Reading,
        ("If-Match" = Option<String>, Header, description = "`*`, or revisions in double quotes such as `\"42\"`"),
        ("If-None-Match" = Option<String>, Header, description = "`*`, or revisions in double quotes such as `\"42\"`: 304 if one matches"),
        ("Prefer" = Option<String>, Header, description = "`wait=30` with `If-None-Match`: respond as soon as the key was changed or deleted, or 304 after this many seconds (RFC 7240)"),
        ("Range" = Option<String>, Header, description = "`bytes=0-99`: a part of the raw value; several ranges are ignored"),
        ("If-Range" = Option<String>, Header, description = "an `ETag`: return the range only if the value still has it, else the whole value"),
    ),
    // Generators of clients take the first content type that they know, and do not know `*/*`.
    responses(
        (status = 200, description = "the value", content((RawValue = "application/octet-stream"), (RawValue = "*/*"), (Envelope = "application/json")), headers(("ETag" = String, description = "the revision of the key"), ("Mmapd-TTL" = String, description = "the remaining TTL, such as `29500ms`, if the key has one and the value is raw"))),
        (status = 206, description = "a part of the value", content((RawValue = "application/octet-stream"), (RawValue = "*/*")), headers(("ETag" = String, description = "the revision of the key"), ("Content-Range" = String, description = "the returned part and the size of the value"))),
        (status = 304, description = "not changed", headers(("Preference-Applied" = String, description = "the longest wait that was granted"))),
        (status = 404, description = "`not-found`", headers(("ETag" = String, description = "`\"absent\"`, if the request has `Prefer: wait`"))),
        (status = 410, description = "`compacted`: `revision` is too old; `oldest_revision` is the oldest that can be read"),
        (status = 412, description = "`precondition-failed`"),
        (status = 416, description = "`range-not-satisfiable`", headers(("Content-Range" = String, description = "the size of the value"))),
        (status = 422, description = "`unprocessable`, also if `revision` is newer than the store"),
    ),
)]
pub(crate) async fn get(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let start = Instant::now();
    let (head, _) = request.into_parts();
    let key =
        extract::key(&head.uri, PREFIX).map_err(|error| with_listing_hint(error, &head.uri))?;
    let (GetParameters { mut revision, at, raw }, reading) = query::<(_, Reading)>(&head.uri)?;
    let conditions = extract::conditions(&head.headers)?;
    let wait = match &conditions.if_none_match {
        Some(known) if revision.is_none() && at.is_none() => {
            Wait::requested(&context, &head.headers, reading.timeout, known, start)?
        }
        Some(_) | None => None,
    };
    let reader = Reader::of_keys(&context, KeyRange::key(&key))?;
    if let Some(redirect) = leader_redirect(&context, reading.redirect, &head.uri)? {
        return Ok(redirect);
    }
    if let Some(time) = at {
        moment::exclude(at, "revision", revision)?;
        revision = Some(Box::pin(time.resolve(&context, &reader, &reading)).await?);
    }
    let options = reading.options(&context)?;
    let timeout = options.timeout;
    let view = reader.view(&context, options).await?;
    if let Some(read) = pages_of(&context, &view, &[&key], timeout) {
        read.await?;
    }
    let lookup = KeyLookup { context, reader, head, key, conditions, is_raw: raw == Some(true) };
    let Some(wait) = wait else {
        return lookup.answer_in_turn(view, revision, start + timeout).await.map_err(HttpError);
    };
    // A failed `If-Match` is rejected at once, without a wait.
    lookup.check_if_match(view.get(&lookup.key)?.as_ref())?;
    let waiting = Instant::now();
    let KeyLookup { context, reader, head, key, .. } = &lookup;
    let view = Box::pin(wait.until_changed(context, reader, head, key, view)).await;
    let waited = Waited(waiting.elapsed());
    let response = match view {
        Ok(view) => lookup.answer_in_turn(view, None, Instant::now() + timeout).await,
        Err(error) => Err(error),
    };
    let mut response = response.unwrap_or_else(|error| HttpError(error).into_response());
    wait.mark(&mut response, waited);
    Ok(response)
}

/// A read of one key.
struct KeyLookup {
    context: RequestContext,
    reader: Reader,
    head: request::Parts,
    key: Bytes,
    conditions: Conditions,
    /// `Accept` does not select the envelope.
    is_raw: bool,
}

impl KeyLookup {
    /// The response from `view`, or from the state as of `revision` if that is given. The work for
    /// a past state or for a long value in JSON is done on the threads for long reads, as is a
    /// read that has to wait for memory.
    async fn answer_in_turn(
        self,
        view: View,
        revision: Option<u64>,
        until: Instant,
    ) -> Result<Response, ApiError> {
        if revision.is_none() {
            let record = view.get(&self.key)?;
            let is_long =
                |it: &Record<'_>| it.value.len() > value::COPIED && self.wants_envelope(it);
            if !record.as_ref().is_some_and(is_long) {
                match self.answer(&view, record, &mut admission::share(&self.context)) {
                    Err(ApiError::TooManyBytes { .. }) => {}
                    answered => return answered,
                }
            }
        }
        let (context, reader) = (self.context.clone(), self.reader.clone());
        let read = move |view: &View, share: &mut ByteShare, _: &mut Slice| {
            let Some(revision) = revision else {
                return self.answer(view, view.get(&self.key)?, share);
            };
            check_kept(view, revision)?;
            self.answer(view, view.get_at(&self.key, revision)?, share)
        };
        // Boxed, so that all other reads do not pay for its size.
        Box::pin(async move {
            reader.charged_read(&context, view, admission::share(&context), until, read).await
        })
        .await
    }

    /// The response for a record that was found in `view`.
    fn answer(
        &self,
        view: &View,
        record: Option<Record<'_>>,
        share: &mut ByteShare,
    ) -> Result<Response, ApiError> {
        self.check_if_match(record.as_ref())?;
        let headers = &self.head.headers;
        let Some(record) = record else { return self.missing() };
        let vary = HeaderValue::from_static("Accept");
        let tag = [(header::ETAG, etag(record.mod_revision)), (header::VARY, vary)];
        let unchanged = match &self.conditions.if_none_match {
            None => false,
            Some(Tags::Any) => true,
            Some(Tags::Revisions(known)) => known.contains(&record.mod_revision),
        };
        if unchanged {
            return Ok((StatusCode::NOT_MODIFIED, tag).into_response());
        }
        if self.wants_envelope(&record) {
            share.reserve(record.value.len() as u64)?;
            let envelope = entry_json(&self.key, &record, view.time_ms(), true);
            return Ok(counted_response(share.take(), (tag, Json(envelope)).into_response()));
        }
        // Only GET has ranges (RFC 9110, 14.2).
        let size = record.value.len();
        let part = match self.head.method {
            Method::GET => byte_range::wanted(headers, record.mod_revision, size)?,
            _ => None,
        };
        let mut response = self.raw(view, &record, part, share)?;
        for (name, value) in tag {
            response.headers_mut().insert(name, value);
        }
        Ok(response)
    }

    /// The 404. Its advice depends only on the name, so it needs no lookup and reveals no keys.
    fn missing(&self) -> Result<Response, ApiError> {
        let missing = wait::missing_key(&self.head.headers);
        if !self.key.ends_with(b"/") {
            return missing;
        }
        let prefix = percent_encode(&self.key);
        let mut response = missing.map_err(HttpError).into_response();
        let advice = format!("to list a folder, use GET /v1/keys?prefix={prefix}");
        response.extensions_mut().insert(Advice(advice));
        Ok(response)
    }

    /// The bytes of the value.
    fn raw(
        &self,
        view: &View,
        record: &Record<'_>,
        part: Option<Range<usize>>,
        share: &mut ByteShare,
    ) -> Result<Response, ApiError> {
        let bytes = part.clone().unwrap_or(0..record.value.len());
        let newest = || -> value::Newest {
            let context = self.context.clone();
            let reader = self.reader.clone();
            Box::new(move || reader.newest_view(&context).ok())
        };
        let mut response = value::response(view, &self.key, record, bytes, share, newest)?;
        describe(&mut response, record, part);
        if let Some(ttl) = format_remaining(record.expiry_ms, view.time_ms())
            && let Ok(ttl) = HeaderValue::try_from(ttl)
        {
            response.headers_mut().insert(TTL, ttl);
        }
        Ok(response)
    }

    fn wants_envelope(&self, record: &Record<'_>) -> bool {
        !self.is_raw && accept::wants_envelope(&self.head.headers, content_type(record))
    }

    /// Checks `If-Match`. If the key is missing, the response says that instead (RFC 9110, 13.2.1).
    fn check_if_match(&self, record: Option<&Record<'_>>) -> Result<(), ApiError> {
        let Some(record) = record else { return Ok(()) };
        let current = Some(record.mod_revision);
        let only = Conditions { if_match: self.conditions.if_match.clone(), if_none_match: None };
        if only.hold(current) {
            return Ok(());
        }
        let failed = ApiError::PreconditionFailed { current, has_weak_tag: false };
        Err(extract::explain_weak_tag(failed, &self.head.headers))
    }
}

/// Adds the headers of a value, which keep browsers from running it.
fn describe(response: &mut Response, record: &Record<'_>, part: Option<Range<usize>>) {
    let size = record.value.len();
    if let Some(part) = part {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        // A range has at least one byte.
        let text = format!("bytes {}-{}/{size}", part.start, part.end - 1);
        if let Ok(value) = HeaderValue::try_from(text) {
            response.headers_mut().insert(header::CONTENT_RANGE, value);
        }
    }
    let headers = response.headers_mut();
    let kind = content_type(record);
    // Room for these headers and for those that the outer layer adds.
    headers.reserve(HEADERS);
    let value = match kind {
        BYTES => HeaderValue::from_static(BYTES),
        kind => HeaderValue::try_from(kind).unwrap_or(HeaderValue::from_static(BYTES)),
    };
    headers.insert(header::CONTENT_TYPE, value);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("sandbox; default-src 'none'"),
    );
    if is_run_by_browsers(kind) {
        headers.insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    }
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
}

/// Whether a browser might run content of this type.
fn is_run_by_browsers(kind: &str) -> bool {
    if kind == BYTES {
        return false; // what most values are
    }
    let kind = kind.to_ascii_lowercase();
    let run = ["html", "xml", "svg", "javascript", "ecmascript", "pdf"];
    run.iter().any(|run| kind.contains(run))
}

/// Read a key's metadata
///
/// Like GET, without the body.
#[utoipa::path(
    head, path = "/v1/keys/{key}", operation_id = "headKey", tag = "keys",
    params(
        KeyInPath,
        GetParameters,
        Reading,
    ),
    responses(
        (status = 200, description = "the key exists", headers(("ETag" = String, description = "the revision of the key"), ("Mmapd-TTL" = String, description = "the remaining TTL, such as `29500ms`, if the key has one and the value is raw"))),
        (status = 304, description = "not changed"),
        (status = 404, description = "`not-found`"),
        (status = 410, description = "`compacted`"),
        (status = 412, description = "`precondition-failed`"),
        (status = 414, description = "`too-large`"),
        (status = 422, description = "`unprocessable`, also if `revision` is newer than the store"),
    ),
)]
pub(crate) async fn head(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    get(context, request).await
}
