//! `GET /v1/keys`: lists a range of keys page by page. All pages show the same revision.

use std::sync::Arc;

use axum::Json;
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use tokio::time::Instant;

use super::envelope::entry_json;
use super::lines;
use super::listing::{CHANGED_BYTES, ListEntry, ListParameters, Listing, list_view};
use crate::routes::redirect::leader_redirect;
use api::answers::{Envelope, Group, ListLine, Page};
use api::encoding::encode_key;
use mmapd_http::connection::InFlightPermit;
use mmapd_http::request::counted_body::counted_response;
use mmapd_http::request::parameters::{Reading, query};
use mmapd_http::request::problem::HttpError;
use service::admission::{ByteShare, Slice};
use service::reads::{check_kept, while_wanted};
use service::{ApiError, Reader, RequestContext, admission};
use state::{ChangedKeys, Item, KeyRange, View};

/// Bytes of keys and values in one page. The first item may be larger.
pub(crate) const PAGE_BYTES: usize = 1 << 20;

/// List keys
///
/// The keys come in order, from one consistent snapshot. `next` continues after the page at the
/// same revision, so all pages show one state whatever is written meanwhile. 410 says that this
/// state is no longer known. With `Accept: application/x-ndjson` the whole range comes with one
/// item on each line. The last line begins with `{"end":true`, or has `error` if the listing could
/// not be finished.
#[utoipa::path(
    get, path = "/v1/keys", operation_id = "listKeys", tag = "keys",
    params(
        ListParameters,
        Reading,
        ("Accept" = Option<String>, Header, description = "`application/x-ndjson`: one item on each line instead of a page"),
    ),
    responses(
        (status = 200, content((Page = "application/json"), (ListLine = "application/x-ndjson")), description = "a page, or an NDJSON stream", headers(("Link" = String, description = "the next page, `rel=\"next\"`"))),
        (status = 410, description = "`compacted`: `revision` is too old; `oldest_revision` is the oldest that can be read"),
        (status = 422, description = "`unprocessable`, also if `revision` is newer than the store"),
        (status = 500, description = "`damaged`"),
    ),
)]
pub(crate) async fn list(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let start = Instant::now();
    let (head, _) = request.into_parts();
    let (own, reading) = query::<(ListParameters, Reading)>(&head.uri)?;
    let wanted = Listing::read(own)?;
    if wanted.counts_groups && lines::wanted(&head.headers) {
        return Err(
            ApiError::Unprocessable("counts is not supported for NDJSON streams".into()).into()
        );
    }
    let reader = Reader::of_keys(&context, wanted.range.clone())?;
    if let Some(redirect) = leader_redirect(&context, reading.redirect, &head.uri)? {
        return Ok(redirect);
    }
    let mut timeout = context.timeout(reading.timeout)?;
    let until = start + timeout;
    let lines_charge = if lines::wanted(&head.headers) {
        Some(admission::charge(&context, lines::MEMORY, &mut timeout).await?)
    } else {
        None
    };
    let (view, revision) = list_view(&context, &reader, &reading, &wanted).await?;
    let vary = [(header::VARY, "Accept")];
    let count = if wanted.count_only {
        let counting = count(&context, view.clone(), wanted.clone(), revision);
        while_wanted(&context, until, counting).await?
    } else {
        0
    };
    if let Some(charge) = lines_charge {
        InFlightPermit::exchange(&head.extensions, admission::rest_stream_permit(&context)?);
        return Ok((vary, lines::response(context, reader, view, wanted, revision, count, charge))
            .into_response());
    }
    if wanted.count_only {
        let (items, prefixes) = (Vec::new(), Vec::new());
        let page = Page { revision, items, prefixes, groups: None, count, more: false, next: None };
        return Ok((vary, Json(page)).into_response());
    }
    let most = u64::from(context.config.limits.list_items);
    let limit = wanted.limit.unwrap_or(most).min(most);
    let (origin, is_present) = (Arc::clone(&context.origin), wanted.is_of_present());
    let read_page = move |view: &View, share: &mut ByteShare, _: &mut Slice| {
        // After a wait for memory, the view is a newer one.
        let revision = if is_present { view.revision() } else { revision };
        if !is_present {
            check_kept(view, revision)?;
            origin.viewed.set(revision);
        }
        // Leave half of the time for sending the response.
        let now = Instant::now();
        let until = now + until.saturating_duration_since(now) / 2;
        page(view, &wanted, revision, until, limit, share).map(|page| (page, share.take()))
    };
    let (page, share) =
        reader.charged_read(&context, view, admission::share(&context), until, read_page).await?;
    let link = page.next.as_ref().map(|next| {
        let kept = head.uri.query().unwrap_or_default().split('&');
        let mut kept: Vec<&str> =
            kept.filter(|pair| !pair.is_empty() && !pair.starts_with("cursor=")).collect();
        let cursor = format!("cursor={next}");
        kept.push(&cursor);
        [(header::LINK, format!("</v1/keys?{}>; rel=\"next\"", kept.join("&")))]
    });
    Ok(counted_response(
        share,
        match link {
            Some(link) => (vary, link, Json(page)).into_response(),
            None => (vary, Json(page)).into_response(),
        },
    ))
}

/// The number of keys as of `revision`. Other reads get their turn in between.
async fn count(
    context: &RequestContext,
    view: View,
    mut wanted: Listing,
    revision: u64,
) -> Result<u64, ApiError> {
    let (mut total, mut changed) = (0, ChangedKeys::with_capacity(CHANGED_BYTES));
    loop {
        let view = view.clone();
        let slice = move || {
            let (count, is_complete) = wanted.count(&view, revision, &mut changed)?;
            Ok(((wanted, changed), count, is_complete))
        };
        let (rest, count, is_complete) = admission::read_in_turn(context, |_| slice()).await?;
        total += count;
        if is_complete {
            return Ok(total);
        }
        (wanted, changed) = rest;
    }
}

/// Reads a page. It ends early if there is no more room for it in memory.
fn page(
    view: &View,
    wanted: &Listing,
    revision: u64,
    until: Instant,
    limit: u64,
    share: &mut ByteShare,
) -> Result<Page, ApiError> {
    let mut refused = None;
    let (mut items, mut prefixes) = (Vec::new(), Vec::new());
    let (mut bytes, mut count, mut ranges) = (0, 0, Vec::new());
    let mut changed = ChangedKeys::with_capacity(usize::MAX);
    let resume = wanted.walk(view, revision, &mut changed, until, |found| {
        if count >= limit || bytes >= PAGE_BYTES {
            return false;
        }
        let weight = weight(&found, wanted.keys_only);
        if let Err(error) = share.reserve(weight as u64) {
            refused = Some(error);
            return false;
        }
        count += 1;
        bytes += weight;
        match found {
            ListEntry::Item(item) => items.push(envelope(view, &item, wanted.keys_only)),
            ListEntry::Group(group) => {
                let (text, base64) = encode_key(group);
                prefixes.push(text.or(base64).unwrap_or_default());
                ranges.extend(wanted.counts_groups.then(|| KeyRange::prefix(group)));
            }
        }
        true
    })?;
    if let Some(error) = refused.filter(|_| count == 0) {
        return Err(error);
    }
    let next = resume.map(|resume| wanted.cursor(resume, view, revision));
    let groups =
        wanted.counts_groups.then(|| groups(view, wanted, &ranges, revision)).transpose()?;
    Ok(Page { revision, items, prefixes, groups, count, more: next.is_some(), next })
}

/// Counts the keys of each group.
fn groups(
    view: &View,
    wanted: &Listing,
    ranges: &[KeyRange],
    revision: u64,
) -> Result<Vec<Group>, ApiError> {
    // The caller may lack permission for keys outside the requested range.
    let within: Vec<KeyRange> = ranges.iter().map(|range| range.common(&wanted.range)).collect();
    let group = |(range, keys): (&KeyRange, u64)| {
        let (prefix, prefix_b64) = encode_key(&range.start);
        Group { prefix, prefix_b64, keys }
    };
    Ok(ranges.iter().zip(view.counts_at(&within, revision)?).map(group).collect())
}

/// The approximate size of an item in the response, in bytes.
pub(crate) fn weight(found: &ListEntry<'_>, keys_only: bool) -> usize {
    match found {
        ListEntry::Item(item) if keys_only => item.key.len(),
        ListEntry::Item(item) => item.key.len() + item.record.value.len(),
        ListEntry::Group(group) => group.len(),
    }
}

/// An item as JSON.
pub(crate) fn envelope(view: &View, item: &Item<'_>, keys_only: bool) -> Envelope {
    entry_json(item.key, &item.record, view.time_ms(), !keys_only)
}
