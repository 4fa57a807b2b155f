//! `/v1/history`: the changes of a key or of a range of keys, as far as the history has them.

use std::borrow::Cow;

use axum::Json;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use super::keys::envelope::{content_type, optional_lease};
use super::moment::Moment;
use super::pages::{page_limit, read_page};
use super::redirect::leader_redirect;
use super::write::write_options;
use crate::declared::{Declared, routes};
use crate::routes::keys::KeyInPath;
use crate::routes::write::WriteHeaders;
use api::answers::{ChangeKind, HistoryKept, Past, PastChange, PastRevision, Reason, RevisionPage};
use api::encoding::{encode, encode_key, id_text};
use api::moment::format_time;
use credentials::auth::{Permission, Verb};
use mmapd_http::request::extract;
use mmapd_http::request::parameters::{Forwarding, Reading, parameters, query};
use mmapd_http::request::problem::HttpError;
use replica::node::Consistency;
use service::admission::ByteShare;
use service::reads::{ReadOptions, Reader, check_changes_after};
use service::{ApiError, HistoryStart, RequestContext, maintenance};
use state::{Change, KeyRange, Kind, RevisionSummary, View};

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::data(routes!(history)), Declared::data(routes!(revisions, forget))]
}

const PREFIX: &str = "/v1/history/";
/// The default size of a page.
const LIMIT: u64 = 100;
/// Most bytes of the changes in one page. The first change may be larger. A value counts twice, as
/// the new value of one change and as the previous value of the next, so a page has about 1 MiB of
/// values.
const PAGE_BYTES: usize = 2 << 20;

/// The reason for a change, as the API names it.
#[must_use]
pub fn reason_json(reason: state::Reason) -> Reason {
    match reason {
        state::Reason::Request => Reason::Request,
        state::Reason::Ttl => Reason::Ttl,
        state::Reason::Lease => Reason::Lease,
    }
}

fn to_json(change: &Change) -> PastChange {
    let record = change.record.as_ref();
    let (value, encoding) = record.map(|record| encode(&record.value)).unzip();
    PastChange {
        kind: match change.kind {
            Kind::Put => ChangeKind::Put,
            Kind::Delete => ChangeKind::Delete,
        },
        revision: change.revision,
        reason: reason_json(change.reason),
        by: change.by.clone(),
        at: format_time(change.wall_ms),
        lease: optional_lease(change.lease()),
        lease_text: id_text(change.lease()),
        value: value.map(Cow::into_owned),
        encoding,
        content_type: record.map(|record| content_type(&record.as_record()).to_owned()),
        size: record.map(|record| record.value.len() as u64),
        create_revision: record.map(|record| record.create_revision),
        version: record.map(|record| record.version),
        prev_revision: change.prev.as_ref().map(|prev| prev.mod_revision),
    }
}

parameters! {
    HistoryParameters {
        /// the size of a page; 100 by default, at most `limits.list_items`
        #[param(minimum = 1)]
        limit: Option<u64>,
        /// only changes before this revision: `next_before` of the previous page
        #[param(minimum = 1)]
        before: Option<u64>,
        /// only changes up to this time: RFC 3339, Unix seconds, or an age such as `10m`
        #[param(value_type = Option<String>)]
        at: Option<Moment>,
    }
}

impl HistoryParameters {
    fn page_size(&self, context: &RequestContext) -> Result<usize, ApiError> {
        if self.limit == Some(0) || self.before == Some(0) {
            return Err(ApiError::BadRequest("limit and before must be at least 1".into()));
        }
        page_limit(context, self.limit.or(Some(LIMIT)))
    }

    /// The exclusive upper bound that `before` and `at` put on revisions.
    async fn end(
        &self,
        context: &RequestContext,
        reader: &Reader,
        reading: &Reading,
    ) -> Result<Option<u64>, ApiError> {
        let Some(at) = self.at else { return Ok(self.before) };
        let end = at.resolve(context, reader, reading).await? + 1;
        Ok(Some(self.before.map_or(end, |before| before.min(end))))
    }
}

/// Read a key's history
///
/// Returns the writes and deletes of a key, newest first, including deletes by a TTL or a lease.
/// Every node returns the same. `storage.history` and `storage.history_bytes` decide how much is
/// kept. A new TTL (PATCH) is not a change.
#[utoipa::path(
    get, path = "/v1/history/{key}", operation_id = "getHistory", tag = "keys",
    params(
        KeyInPath,
        HistoryParameters,
        Reading,
    ),
    responses(
        (status = 200, body = Past, description = "a page; empty if the last change is older than the history"),
        (status = 404, description = "`not-found`: the key does not exist, and has no change after `oldest_revision`"),
        (status = 410, description = "`compacted`: the history before `before` is gone; it begins after `oldest_revision`"),
        (status = 422, description = "`unprocessable`"),
    ),
)]
pub(crate) async fn history(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let uri = request.uri();
    let key = extract::key(uri, PREFIX)?;
    let (paging, reading) = query::<(HistoryParameters, Reading)>(uri)?;
    let limit = paging.page_size(&context)?;
    let reader = Reader::of_keys(&context, KeyRange::key(&key))?;
    let before = paging.end(&context, &reader, &reading).await?;
    read_page(&context, &reader, uri, &reading, move |view, share| {
        page(view, &key, before, limit, share)
    })
    .await
    .map_err(HttpError)
}

fn page(
    view: &View,
    key: &[u8],
    before: Option<u64>,
    most: usize,
    share: &mut ByteShare,
) -> Result<Past, ApiError> {
    let start = HistoryStart::of(view)?;
    if before.is_some_and(|before| before <= view.compact_revision()) {
        return Err(ApiError::Compacted(start));
    }
    let mut reserved = Ok(());
    let admit = |value_len| {
        reserved = share.reserve((size_of::<PastChange>() + key.len() + value_len) as u64);
        reserved.is_ok()
    };
    let (found, more) =
        view.history_while(key, before.unwrap_or(u64::MAX), (most, PAGE_BYTES), admit)?;
    reserved?;
    if found.is_empty() && view.get(key)?.is_none() && !view.history(key, u64::MAX, 0, 0)?.1 {
        return Err(ApiError::NoHistory(start));
    }
    let next_before = found.last().filter(|_| more).map(|change| change.revision);
    let (text, key_b64) = encode_key(key);
    Ok(Past {
        key: text,
        key_b64,
        revision: view.revision(),
        items: found.iter().map(to_json).collect(),
        more,
        next_before,
        oldest_revision: start.revision,
        complete_since: start.complete_since(),
    })
}

parameters! {
    RevisionsParameters {
        /// only keys with this prefix
        #[param(value_type = Option<String>)]
        prefix: Option<Bytes>,
        /// only revisions after this one, and the oldest first; for the next page, the last one of this page
        after: Option<u64>,
    }
}

/// List revisions
///
/// Returns the revisions that changed a key with the prefix, newest first, and who requested each.
/// A transaction or range delete is one item, which counts only the keys with the prefix. The caller
/// must be allowed to read the whole prefix. `/v1/diff` has the keys and values.
#[utoipa::path(
    get, path = "/v1/history", operation_id = "listRevisions", tag = "keys",
    params(RevisionsParameters, HistoryParameters, Reading),
    responses(
        (status = 200, body = RevisionPage, description = "a page; empty if the history has no such revision"),
        (status = 410, description = "`compacted`: `after` is older than `oldest_revision`"),
        (status = 422, description = "`unprocessable`"),
    ),
)]
pub(crate) async fn revisions(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let uri = request.uri();
    let ((RevisionsParameters { prefix, after }, paging), reading) =
        query::<((_, HistoryParameters), Reading)>(uri)?;
    let limit = paging.page_size(&context)?;
    let range = KeyRange::prefix(&prefix.unwrap_or_default());
    let reader = Reader::of_keys(&context, range.clone())?;
    let before = paging.end(&context, &reader, &reading).await?;
    read_page(&context, &reader, uri, &reading, move |view, share| {
        after.map_or(Ok(()), |after| check_changes_after(view, after))?;
        let between = (after.unwrap_or(0), before.unwrap_or(u64::MAX).saturating_sub(1));
        let found = view.revisions(&range, between, after.is_none(), limit + 1)?;
        share.reserve(found.iter().map(|it| (it.first.len() + it.last.len()) as u64).sum())?;
        let more = found.len() > limit;
        let items: Vec<_> = found.into_iter().take(limit).map(revision_json).collect();
        let next_before =
            items.last().filter(|_| more && after.is_none()).map(|last| last.revision);
        let start = HistoryStart::of(view)?;
        Ok(RevisionPage {
            revision: view.revision(),
            items,
            more,
            next_before,
            oldest_revision: start.revision,
            complete_since: start.complete_since(),
        })
    })
    .await
    .map_err(HttpError)
}

parameters! {
    ForgetParameters {
        /// the oldest revision that can still be read afterwards
        #[param(required = true, value_type = u64)]
        before: Option<u64>,
    }
}

/// Compact the history
///
/// All nodes forget the states before a revision, and the values that only these had. No key
/// changes. A watch that has not reached the revision ends with `lagged`.
#[utoipa::path(
    delete, path = "/v1/history", operation_id = "dropRevisions", tag = "operations",
    params(ForgetParameters, Forwarding, WriteHeaders),
    responses(
        (status = 200, body = HistoryKept, description = "the older revisions were compacted"),
        (status = 422, description = "`unprocessable`: the revision is in the future"),
    ),
)]
pub(crate) async fn forget(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let (ForgetParameters { before }, Forwarding { timeout, redirect }) = query(&head.uri)?;
    let missing = || ApiError::BadRequest("query parameter \"before\" is required".into());
    let revision = before.ok_or_else(missing)?;
    let reader = Reader::for_step(&context, [Permission::all(Verb::Operate)])?;
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let timeout = context.timeout(timeout)?;
    let view = reader.view(&context, ReadOptions::new(Consistency::Linearizable, timeout)).await?;
    let (newest, oldest_revision) = (view.revision(), view.oldest_revision()?.max(revision));
    drop(view);
    if revision > newest {
        return Err(ApiError::Unprocessable(format!(
            "revision {revision} is in the future; {newest} is the newest"
        ))
        .into());
    }
    let options = write_options(&head.headers, timeout)?;
    maintenance::compact_history(&context, options, revision).await?;
    Ok(Json(HistoryKept { oldest_revision }).into_response())
}

fn revision_json(summary: RevisionSummary) -> PastRevision {
    let RevisionSummary { revision, wall_ms, puts, deletes, first, last, reason, by } = summary;
    let (key, key_b64) = encode_key(&first);
    let (last_key, last_key_b64) = if last == first { (None, None) } else { encode_key(&last) };
    let at = format_time(wall_ms);
    let reason = reason_json(reason);
    PastRevision { revision, at, puts, deletes, key, key_b64, last_key, last_key_b64, reason, by }
}
