//! NDJSON listings of any length, in bounded memory.
//!
//! Each piece is read when the connection has room for it, also within a long value. All pieces come
//! from one snapshot, so later changes cost the listing nothing. A slow client may keep only a
//! limited number of changed pages in memory. Beyond that, the listing continues with the newest
//! snapshot and undoes the changes since its revision. If the history no longer has the revision by
//! then, the last line says so.

use std::io;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use tokio::time::Instant;

use super::envelope::entry_json_with_placeholder;
use super::list::{envelope, weight};
use super::listing::{CHANGED_BYTES, ListEntry, Listing};
use api::answers::ListLine;
use api::encoding::encode_key;
use credentials::auth::{Permission, Verb};
use mmapd_http::request::lazy_body::Step;
use mmapd_http::request::problem::ToProblem;
use mmapd_http::request::{accept, lazy_body};
use mmapd_http::response::pieces::{LONG, LongValue, Pieces};
use service::admission::{Charge, SLICE, read_in_turn};
use service::reads::check_changes_after;
use service::{ApiError, PinnedView, Reader, RequestContext, log_late};
use state::{ChangedKeys, Item, View};

/// The content type of lines of JSON.
pub(crate) const NDJSON: &str = "application/x-ndjson";
/// Most bytes of the items that are read at once. Of longer values, only a part is in memory.
const PIECE_BYTES: usize = 128 << 10;
/// Most items of one piece.
const PIECE_ITEMS: u64 = 1000;
/// The charge for a response.
pub(crate) const MEMORY: u64 = (CHANGED_BYTES + PIECE_BYTES) as u64;

/// Appends one line of JSON.
pub(crate) fn write_line(out: &mut Vec<u8>, line: &impl Serialize) {
    serde_json::to_writer(&mut *out, line).expect("memory takes all, and names are text");
    out.push(b'\n');
}

/// Whether the client wants lines rather than a page.
pub(crate) fn wanted(headers: &HeaderMap) -> bool {
    accept::prefers(headers, NDJSON, "application/json")
}

/// The response with all lines, as of `revision`, which `view` has. With `count_only`, that is the
/// number `count`.
pub(crate) fn response(
    context: RequestContext,
    reader: Reader,
    view: View,
    wanted: Listing,
    revision: u64,
    count: u64,
    charge: Charge,
) -> Response {
    let pinned = PinnedView::new(view, Some(revision), &context);
    let (rest, changed) = (Pieces::default(), ChangedKeys::with_capacity(CHANGED_BYTES));
    let lines = Lines {
        context,
        reader,
        wanted,
        revision,
        count,
        done: false,
        rest,
        pinned,
        changed,
        _charge: charge,
    };
    ([(header::CONTENT_TYPE, NDJSON)], lazy_body::body(lines, step)).into_response()
}

struct Lines {
    context: RequestContext,
    reader: Reader,
    /// What was not sent yet.
    wanted: Listing,
    revision: u64,
    /// Lines so far.
    count: u64,
    done: bool,
    /// What was read and not sent yet.
    rest: Pieces,
    pinned: PinnedView,
    /// The next keys that have changed since the revision.
    changed: ChangedKeys,
    /// The memory that `rest` and `changed` may take.
    _charge: Charge,
}

fn step(mut lines: Lines) -> Step<Lines> {
    Box::pin(async move {
        if lines.done && lines.rest.is_empty() {
            return Ok(None);
        }
        let view = lines.view();
        let context = lines.context.clone();
        let made = read_in_turn(&context, move |_| {
            let piece = match view.and_then(|view| lines.piece(&view)) {
                Ok(piece) => piece,
                Err(error) if lines.rest.is_empty() => lines.failed(&error).into(),
                Err(error) => return Err(error),
            };
            Ok((piece, lines))
        });
        made.await.map(Some).map_err(|error| io::Error::other(format!("a listing: {error:?}")))
    })
}

impl Lines {
    /// The view to read the next piece from.
    fn view(&mut self) -> Result<View, ApiError> {
        self.context.precheck(&[Permission::new(Verb::Read, self.wanted.range.clone())])?;
        // Finish a partly sent value, so that the next line can report the error.
        if !self.rest.is_empty()
            && let Some(view) = self.pinned.last_view()
        {
            return Ok(view);
        }
        // A search may go on for long without a line.
        let is_long = self.count > 0 || self.wanted.search.is_some();
        if is_long && self.context.node().is_draining() {
            return Err(ApiError::shutting_down());
        }
        if let Some(view) = self.pinned.view() {
            return Ok(view);
        }
        let view = self.reader.newest_view(&self.context)?;
        if view.revision() < self.revision {
            return Err(ApiError::Rebuilding);
        }
        check_changes_after(&view, self.revision)?;
        self.pinned = PinnedView::new(view.clone(), Some(self.revision), &self.context);
        Ok(view)
    }

    fn piece(&mut self, view: &View) -> Result<Bytes, ApiError> {
        if self.rest.is_empty() {
            self.rest = self.read(view)?;
        }
        let piece = match self.rest.pop_text() {
            Some(text) => text,
            None => self.rest.next(view)?.into(),
        };
        self.pinned.set_within_value(!self.rest.is_empty());
        Ok(piece)
    }

    fn read(&mut self, view: &View) -> Result<Pieces, ApiError> {
        let mut pieces = Pieces::default();
        let (revision, keys_only) = (self.revision, self.wanted.keys_only);
        if self.wanted.count_only {
            pieces.push(self.end(None));
            return Ok(pieces);
        }
        let left = self.wanted.limit.map_or(u64::MAX, |limit| limit - self.count);
        let (mut out, mut count, mut has_long) = (Vec::new(), 0, false);
        let until = Instant::now() + SLICE;
        let changed = &mut self.changed;
        let resume = self.wanted.walk(view, revision, changed, until, |found| {
            let full = has_long
                || (!out.is_empty() && out.len() + weight(&found, keys_only) > PIECE_BYTES);
            if full || count >= left.min(PIECE_ITEMS) {
                return false;
            }
            count += 1;
            let line = match found {
                ListEntry::Item(Item { key, record })
                    if !keys_only && record.value.len() > LONG =>
                {
                    has_long = true;
                    let value = LongValue::new(key, revision, record.value);
                    let now_ms = view.time_ms();
                    let line = entry_json_with_placeholder(key, &record, now_ms, value.is_text());
                    pieces.push(std::mem::take(&mut out));
                    let mut text = Vec::new();
                    write_line(&mut text, &line);
                    pieces.push_json(text, [Some(value)]);
                    return true;
                }
                ListEntry::Item(item) => ListLine::Item(Box::new(envelope(view, &item, keys_only))),
                ListEntry::Group(group) => {
                    let (prefix, prefix_b64) = encode_key(group);
                    ListLine::Group { prefix, prefix_b64 }
                }
            };
            write_line(&mut out, &line);
            true
        })?;
        pieces.push(out);
        self.count += count;
        match resume {
            None => pieces.push(self.end(None)),
            Some(resume) if count == left => {
                let next = self.wanted.cursor(resume, view, revision);
                pieces.push(self.end(Some(next)));
            }
            Some(resume) => self.wanted.resume_at(&resume),
        }
        Ok(pieces)
    }

    fn end(&mut self, next: Option<String>) -> Vec<u8> {
        let (revision, count) = (self.revision, self.count);
        self.last(&ListLine::End { end: true, revision, count, next })
    }

    fn failed(&mut self, error: &ApiError) -> Vec<u8> {
        log_late!(DEBUG, &self.context.origin.trace, ?error, "a listing was not sent completely");
        let error = Box::new(error.problem(self.context.request_id()));
        self.last(&ListLine::Failed { error })
    }

    fn last(&mut self, line: &ListLine) -> Vec<u8> {
        self.done = true;
        let mut out = Vec::new();
        write_line(&mut out, line);
        out
    }
}
