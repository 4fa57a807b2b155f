//! `GET /v1/watch`: changes as Server-Sent Events, one message for each revision.
//!
//! The body is a stream that the connection polls when it has room. It takes the next changes from
//! the node and turns them into messages. The message of a large revision is made in pieces, and
//! its long values are read again, piece by piece. Both come from a snapshot that is pinned
//! meanwhile. A slow client falls behind. Once the history no longer has its next change, it gets a
//! `lagged` event. A client that reads nothing at all is cut off by the connection (see
//! [`WriteStall`]).
//!
//! The text of a change is rendered once for all watches.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, header};
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use serde::Serialize;
use tokio::time::{Instant, Sleep};

use super::keys::envelope::{content_type, optional_lease};
use crate::declared::{Declared, routes};
use api::answers::{
    WatchChange, WatchDenied, WatchDraining, WatchEvent, WatchKind, WatchLagged, WatchPrev,
    WatchProgress, WatchReason,
};
use api::encoding::{Encoding, encode, id_text};
use mmapd_http::connection::{InFlightPermit, WriteStall};
use mmapd_http::request::extract;
use mmapd_http::request::parameters::{parameters, query};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::schemas;
use mmapd_http::response::event_source::{RETRY_MS, try_again};
use mmapd_http::response::pieces::{LONG, LongValue, Pieces};
use replica::node::watch::{CachedChange, OmittedValue, PastError, Piece, Revision, Selector};
use service::admission::Charge;
use service::watches::{Cursor, CursorError, CutOff};
use service::{ApiError, Reader, RequestContext, admission, log_late, watches};
use state::{Change, ChangePosition, Gone, KEY_MAX, KeyRange, Kind, OwnedRecord, Reason, View};
use telemetry::metrics;

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::data(routes!(watch))]
}

/// About how many bytes are turned into messages at once.
const PIECE: usize = 64 << 10;
/// Rendered changes of at least this length are shared with other watches. Shorter ones are copied.
const SHARED: usize = 8 << 10;
/// Keys and prefixes that one watch may select.
const SELECTORS_MAX: usize = 1000;
/// Longer values of a revision that is larger than [`PIECE`] are written in pieces.
const LONG_OF_MANY: usize = 1 << 10;
/// The end of a message with changes.
const MESSAGE_END: &[u8] = b"]}\n\n";

/// Which parts of a change the client wants.
#[derive(Clone, Copy, Debug)]
struct EventFields {
    values: bool,
    prev: bool,
    /// Longer values are left empty, and written later.
    longest: usize,
}

impl EventFields {
    /// Describes the value of a record if it is written later.
    fn long(self, record: &OwnedRecord, omitted: Option<OmittedValue>) -> Option<OmittedValue> {
        omitted.or_else(|| {
            (record.value.len() > self.longest).then(|| OmittedValue::of(&record.value))
        })
    }
}

fn event_json<'a>(cached: &'a CachedChange, fields: EventFields) -> WatchEvent<'a> {
    let CachedChange { change, omitted: [omitted, omitted_prev], .. } = cached;
    let value = |record: &'a OwnedRecord, omitted| {
        let text = || match fields.long(record, omitted) {
            None => encode(&record.value),
            Some(OmittedValue { is_text: true, .. }) => (Cow::Borrowed(""), Encoding::Utf8),
            Some(_) => (Cow::Borrowed(""), Encoding::Base64),
        };
        fields.values.then(text).unzip()
    };
    let content_type = |record: &'a OwnedRecord| content_type(&record.as_record()).into();
    let (key, key_b64) = match encode(&change.key) {
        (text, Encoding::Utf8) => (Some(text), None),
        (text, Encoding::Base64) => (None, Some(text.into_owned())),
    };
    let record = change.record.as_ref();
    let (text, encoding) = record.map(|it| value(it, *omitted)).unwrap_or_default();
    let prev = change.prev.as_ref().filter(|_| fields.prev).map(|record| {
        let (text, encoding) = value(record, *omitted_prev);
        WatchPrev {
            value: text,
            encoding,
            content_type: content_type(record),
            size: omitted_prev.map_or(record.value.len(), |it| it.len) as u64,
            create_revision: record.create_revision,
            mod_revision: record.mod_revision,
            version: record.version,
            lease: optional_lease(record.lease),
            lease_text: id_text(record.lease),
        }
    });
    WatchEvent {
        kind: match change.kind {
            Kind::Put => WatchKind::Put,
            Kind::Delete => WatchKind::Delete,
        },
        key,
        key_b64,
        value: text,
        encoding,
        content_type: record.map(content_type),
        create_revision: record.map(|record| record.create_revision),
        mod_revision: change.revision,
        version: record.map(|record| record.version),
        lease: optional_lease(change.lease()),
        lease_text: id_text(change.lease()),
        prev,
        reason: match change.reason {
            Reason::Request => WatchReason::Request,
            Reason::Ttl => WatchReason::Ttl,
            Reason::Lease => WatchReason::Lease,
        },
        by: change.by.as_deref().map(Into::into),
    }
}

/// The values of a change that are left empty in its text, and `None` for those that are empty
/// anyway.
fn long_values(cached: &CachedChange, fields: EventFields) -> Vec<Option<LongValue>> {
    let change = &cached.change;
    let records = [
        (change.revision, change.record.as_ref()),
        (change.revision.saturating_sub(1), change.prev.as_ref().filter(|_| fields.prev)),
    ];
    let empty = |((revision, record), omitted): ((u64, Option<&OwnedRecord>), _)| {
        let record = record.filter(|_| fields.values)?;
        let long = fields.long(record, omitted).map(|it| LongValue::of(&change.key, revision, it));
        (long.is_some() || record.value.is_empty()).then_some(long)
    };
    records.into_iter().zip(cached.omitted).filter_map(empty).collect()
}

fn json(data: &impl Serialize) -> Bytes {
    serde_json::to_vec(data).expect("text and numbers always are JSON").into()
}

parameters! {
    WatchParameters {
        /// watch all keys with this prefix; may be repeated
        #[param(value_type = Option<Vec<String>>)]
        prefix: Vec<Bytes>,
        /// watch this key; may be repeated, and combined with `prefix`
        #[param(value_type = Option<Vec<String>>)]
        key: Vec<Bytes>,
        /// watch the keys from this one on; may be combined with `prefix` and `key`
        #[param(value_type = Option<String>)]
        start: Option<Bytes>,
        /// the end of that range, which is not part of it
        #[param(value_type = Option<String>)]
        end: Option<Bytes>,
        /// start with the changes of this revision, in the past or the future
        from_revision: Option<u64>,
        /// send the previous value too
        prev: Option<bool>,
        /// leave out the values
        keys_only: Option<bool>,
        /// how long to wait for a leader to confirm the first revision, such as `5s`
        #[param(inline, value_type = Option<schemas::DurationText>)]
        timeout: Option<Duration>,
    }
}

/// Watch keys
///
/// Sends every change of the keys selected by `prefix`, `key`, `start` and `end`, or of all keys, as
/// Server-Sent Events: one message for each revision, in order, without gaps or duplicates. The `id` of a
/// message is its revision. A client whose connection ended sends it as `Last-Event-ID` to any
/// node, and the watch continues after it. Without that and without `from_revision`, the watch
/// starts with the next change.
///
/// Messages are `change` (`WatchChange`) and `progress` (`WatchProgress`). The last message is
/// `draining` (`WatchDraining`: reconnect to another node), `lagged` (`WatchLagged`: the client is
/// too slow) or `denied` (`WatchDenied`: the credentials are no longer valid).
///
/// A browser's `EventSource` stops after an error. For transient errors such as `no-leader` it
/// therefore gets an empty stream, and reconnects.
#[utoipa::path(
    get, path = "/v1/watch", operation_id = "watch", tag = "keys",
    params(
        WatchParameters,
        ("Last-Event-ID" = Option<u64>, Header, description = "continue after this revision; takes precedence over `from_revision`"),
    ),
    responses(
        (status = 200, body = WatchChange, content_type = "text/event-stream", description = "messages, until one side closes the connection"),
        (status = 410, description = "`compacted`: the history begins later; a watch can continue after `oldest_revision`"),
        (status = 414, description = "`too-large`: a key or prefix"),
        (status = 429, description = "`overloaded`: too many watches"),
        (status = 503, description = "`no-leader`, `draining`, `rebuilding`"),
    ),
)]
pub(crate) async fn watch(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, _) = request.into_parts();
    let given: WatchParameters = query(&head.uri)?;
    let after = after(&head.headers, given.from_revision)?;
    // A browser that has to reconnect must not miss the changes until then.
    let node = context.node();
    let resume =
        after.unwrap_or_else(|| if node.is_readable() { node.known_revision() } else { 0 });
    let started = start(context, &head, given, after).await;
    started.or_else(|error| try_again(&head.headers, resume, error)).map_err(HttpError)
}

async fn start(
    context: RequestContext,
    head: &Parts,
    given: WatchParameters,
    after: Option<u64>,
) -> Result<Response, ApiError> {
    let selectors = selectors(&given)?;
    let reader = Reader::authorize(&context, watches::permissions(&selectors))?;
    let cut_off = Box::pin(watches::cut_off(&context, &reader));
    let (values, prev) = (given.keys_only != Some(true), given.prev == Some(true));
    let fields = EventFields { values, prev, longest: LONG };
    let mut timeout = context.timeout(given.timeout)?;
    let permit = admission::watch_permit(&context, &selectors, &mut timeout).await?;
    let position = watches::start_position(&context, &reader, after, timeout).await?;
    let settings = &context.config.watch;
    let watch = Cursor::new(permit, reader, selectors, position).omitting_values_over(LONG);
    let stream = Stream::new(watch, fields, settings.progress, cut_off, context.clone());
    InFlightPermit::free(&head.extensions);
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-cache"),
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    let mut response = (headers, Body::from_stream(stream)).into_response();
    let cut_off = metrics::install().watch.lagged.clone();
    response.extensions_mut().insert(WriteStall { limit: settings.patience, cut_off });
    Ok(response)
}

fn selectors(given: &WatchParameters) -> Result<Vec<Selector>, ApiError> {
    let WatchParameters { prefix: prefixes, key: keys, start, end, .. } = given;
    keys.iter().try_for_each(|key| extract::check_key(key))?;
    if let Some(prefix) =
        prefixes.iter().chain(start).chain(end).find(|prefix| prefix.len() > KEY_MAX)
    {
        let (limit, actual) = (KEY_MAX as u64, prefix.len() as u64);
        return Err(ApiError::KeyTooLarge { limit, actual });
    }
    let keys = keys.iter().cloned().map(Selector::Key);
    let mut selectors: Vec<Selector> =
        keys.chain(prefixes.iter().cloned().map(Selector::Prefix)).collect();
    if selectors.len() > SELECTORS_MAX {
        return Err(ApiError::BadRequest(format!(
            "a watch can select at most {SELECTORS_MAX} keys and prefixes, got {}",
            selectors.len()
        )));
    }
    if start.is_some() || end.is_some() {
        selectors
            .push(KeyRange { start: start.clone().unwrap_or_default(), end: end.clone() }.into());
    }
    if selectors.is_empty() {
        selectors.push(Selector::Prefix(Bytes::new()));
    }
    Ok(selectors)
}

/// The revision after which to start. `None`: now.
fn after(headers: &HeaderMap, from: Option<u64>) -> Result<Option<u64>, ApiError> {
    let Some(id) = headers.get("last-event-id") else {
        return Ok(from.map(|revision| revision.saturating_sub(1)));
    };
    let number = id.to_str().ok().and_then(|text| text.parse().ok());
    number.map(Some).ok_or_else(|| {
        ApiError::BadRequest("header last-event-id: expected the id of a message".into())
    })
}

type ValueRead = Pin<Box<dyn Future<Output = Result<(Bytes, Pieces), ApiError>> + Send>>;

/// The messages of one watch.
struct Stream {
    watch: Cursor,
    fields: EventFields,
    context: RequestContext,
    /// Messages that are ready to be sent.
    out: Pieces,
    /// The memory of `out`. The connection charges the piece that it has taken.
    charge: Charge,
    /// The revision whose message has begun and is not complete.
    open: Option<u64>,
    /// Set while a part of a long value is read. It has the rest of `out`.
    value_read: Option<ValueRead>,
    cut_off: Pin<Box<dyn Future<Output = CutOff> + Send>>,
    ended: bool,
    progress_interval: Duration,
    /// When the next progress message is due. The timer may fire earlier; then it is set again.
    due: Instant,
    timer: Pin<Box<Sleep>>,
}

impl Stream {
    fn new(
        watch: Cursor,
        fields: EventFields,
        progress_interval: Duration,
        cut_off: Pin<Box<dyn Future<Output = CutOff> + Send>>,
        context: RequestContext,
    ) -> Self {
        let due = Instant::now() + progress_interval;
        let mut stream = Self {
            watch,
            fields,
            charge: admission::empty_charge(&context).for_events(),
            context,
            out: Pieces::default(),
            open: None,
            value_read: None,
            cut_off,
            ended: false,
            progress_interval,
            due,
            timer: Box::pin(tokio::time::sleep_until(due)),
        };
        stream.out.push(format!("retry: {RETRY_MS}\n"));
        stream.progress();
        stream
    }

    fn message(&mut self, event: &str, id: Option<u64>, data: &impl Serialize) {
        let id = id.map_or_else(String::new, |id| format!("id: {id}\n"));
        let data = String::from_utf8_lossy(&json(data)).into_owned();
        self.out.push(format!("{id}event: {event}\ndata: {data}\n\n"));
    }

    fn progress(&mut self) {
        let revision = self.watch.position();
        self.message("progress", Some(revision), &WatchProgress { revision });
    }

    /// Queues the last message, which says why the watch ends.
    fn end(&mut self, why: PastError) -> Result<(), StreamError> {
        self.ended = true;
        if self.open.is_some() {
            // A message is incomplete. The client ignores it, and resumes before it.
            log_late!(
                DEBUG,
                &self.context.origin.trace,
                ?why,
                "a watch lost the rest of a revision"
            );
            return Err(StreamError);
        }
        match why {
            PastError::Released => return Err(StreamError),
            PastError::Gone(Gone { oldest: oldest_revision }) => {
                self.watch.lagged();
                self.message("lagged", None, &WatchLagged { oldest_revision });
            }
            PastError::Stopping => {
                let revision = self.watch.position();
                self.message("draining", Some(revision), &WatchDraining { revision });
            }
            PastError::Store(error) => {
                log_late!(ERROR, &self.context.origin.trace, %error, "a watch cannot read the history");
                return Err(StreamError);
            }
        }
        Ok(())
    }

    /// Ends the stream of a caller that has lost its permission.
    fn deny(&mut self) -> Result<(), StreamError> {
        self.ended = true;
        if self.open.is_some() {
            return Err(StreamError);
        }
        let revision = self.watch.position();
        self.message("denied", Some(revision), &WatchDenied { revision });
        Ok(())
    }

    /// Turns revisions with changes for this watch into messages. They were read from `view`, which
    /// has all changes up to `reached`.
    fn push_changes(
        &mut self,
        revisions: &[Arc<Revision>],
        view: Option<View>,
        reached: Option<&ChangePosition>,
    ) {
        let (mut line, mut events) = (BytesMut::new(), 0);
        let complete = reached.map_or(u64::MAX, ChangePosition::revision);
        let mut pinned = None;
        let next = revisions.first().map(|revision| revision.revision);
        if self.open.is_some() && self.open != next && self.open <= Some(complete) {
            line.extend_from_slice(MESSAGE_END);
            self.open = None;
        }
        for revision in revisions {
            let number = revision.revision;
            let before = number.saturating_sub(1);
            // The history may have been trimmed since the changes were read.
            let has_values = |view: &View| view.revision() >= number && view.kept(before).is_ok();
            let is_readable = view.as_ref().is_some_and(has_values);
            let is_begun = self.open == Some(number);
            if !is_begun {
                let head = format!(
                    "id: {number}\nevent: change\ndata: {{\"revision\":{number},\"events\":["
                );
                line.extend_from_slice(head.as_bytes());
            }
            let weight: usize = revision.changes.iter().map(|cached| cached.change.weight()).sum();
            let longest = match weight {
                _ if !is_readable => usize::MAX,
                0..=PIECE => LONG,
                _ => LONG_OF_MANY,
            };
            let wanted =
                revision.changes.iter().filter(|cached| self.watch.wants(&cached.change.key));
            for (at, cached) in wanted.enumerate() {
                events += 1;
                if at > 0 || is_begun {
                    line.extend_from_slice(b",");
                }
                let fields = EventFields { longest, ..self.fields };
                let long_values = long_values(cached, fields);
                if long_values.iter().any(Option::is_some) {
                    pinned.get_or_insert(before);
                    self.out.push(line.split());
                    let event = event_json(cached, fields);
                    self.out.push_json(json(&event), long_values);
                    continue;
                }
                let render = |_: &Change| json(&event_json(cached, fields));
                if !fields.values {
                    line.extend_from_slice(&render(&cached.change));
                    continue;
                }
                let text = cached.text(fields.prev, render);
                if text.len() < SHARED {
                    line.extend_from_slice(text);
                } else {
                    self.out.push(line.split());
                    self.out.push(text.clone());
                }
            }
            self.open = (number > complete).then_some(number);
            if self.open.is_none() {
                line.extend_from_slice(MESSAGE_END);
            }
        }
        self.watch.sent(events);
        self.out.push(line);
        self.charge.resize(self.out.later_bytes());
        self.watch.pin(&self.context, view, pinned, reached);
    }

    /// Finds the next messages. Ready once there is something to send, or the watch has ended.
    fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        while self.out.is_empty() && !self.ended {
            if let Poll::Ready(why) = self.cut_off.as_mut().poll(cx) {
                match why {
                    CutOff::Unavailable => self.end(PastError::Stopping)?,
                    CutOff::Denied => self.deny()?,
                }
                break;
            }
            match self.watch.poll_piece(&self.context, PIECE, cx) {
                Poll::Pending | Poll::Ready(Ok(None)) => return self.wait(cx),
                Poll::Ready(Ok(Some(Piece { revisions, history, .. }))) => {
                    let (view, reached) = history.unzip();
                    let view = view.or_else(|| self.watch.reader().newest_view(&self.context).ok());
                    self.push_changes(&revisions, view, reached.as_ref());
                }
                Poll::Ready(Err(CursorError::Denied(_))) => self.deny()?,
                Poll::Ready(Err(CursorError::History(why))) => self.end(why)?,
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Ready once a progress message is due.
    fn wait(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StreamError>> {
        if self.open.is_some() {
            // A progress message cannot stand within another one.
            return Poll::Pending;
        }
        while Instant::now() < self.due {
            if self.timer.deadline() != self.due {
                let due = self.due;
                self.timer.as_mut().reset(due);
            }
            if self.timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
        }
        self.progress();
        Poll::Ready(Ok(()))
    }
}

/// Makes hyper close the connection before the end of the body.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the history cannot be read")]
struct StreamError;

impl futures_util::Stream for Stream {
    type Item = Result<Bytes, StreamError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.value_read.is_none() && self.out.is_empty() && !self.ended {
            self.charge.resize(0);
            match self.advance(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(error)) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(Ok(())) => {}
            }
        }
        self.due = Instant::now() + self.progress_interval;
        if let Some(text) = self.out.pop_text() {
            return Poll::Ready(Some(Ok(text)));
        }
        if !self.out.is_empty() {
            let mut out = std::mem::take(&mut self.out);
            let view = self.watch.pinned_view();
            let context = self.context.clone();
            self.value_read = Some(Box::pin(async move {
                let late = || ApiError::Damaged("the client took too long".into());
                let read = move || Ok((out.next(&view.ok_or_else(late)?)?.into(), out));
                admission::read_in_turn(&context, |_| read()).await
            }));
        }
        let Some(value_read) = &mut self.value_read else { return Poll::Ready(None) };
        let read = ready!(value_read.as_mut().poll(cx));
        self.value_read = None;
        Poll::Ready(Some(match read {
            Ok((piece, rest)) => {
                self.out = rest;
                if self.out.is_empty() {
                    self.watch.release_values();
                }
                Ok(piece)
            }
            // A message is incomplete. The client ignores it, and resumes before it.
            Err(error) => {
                log_late!(DEBUG, &self.context.origin.trace, ?error, "a watch lost a long value");
                self.ended = true;
                Err(StreamError)
            }
        }))
    }
}
