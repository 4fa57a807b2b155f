//! `POST /v1/batch`: many independent writes, executed in order.
//!
//! The body is read while it arrives, and results are written as soon as writes are done, so
//! neither has to fit into memory. The writes that have arrived are packed into one log entry. Only
//! one entry is in progress at a time, which keeps the order through any node. A key occurs once in
//! an entry, so that each write of a key has its own revision.
//!
//! The batch stops when it would be unsafe to continue: at a line that is not a valid write, and at
//! an entry that was rejected as a whole or whose outcome is unknown. The results name those lines,
//! and no later line is executed.

mod line;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};

use super::keys::RawValue;
use super::keys::lines::{NDJSON, write_line};
use crate::declared::{Declared, routes};
use crate::routes::redirect::leader_redirect;
use crate::routes::write::{FenceHeader, IDEMPOTENCY_KEY, fence};
use api::answers::BatchAnswer;
use api::requests::BatchLine;
use credentials::auth::Verb;
use line::{line_refused, line_result, read, weight};
use mmapd_http::connection::{Arrival, InFlightPermit, Streams};
use mmapd_http::request::counted_body::wait_to_receive;
use mmapd_http::request::extract::BODY_RATE;
use mmapd_http::request::lazy_body::Step;
use mmapd_http::request::parameters::{parameters, query};
use mmapd_http::request::problem::HttpError;
use mmapd_http::request::schemas;
use mmapd_http::request::{extract, lazy_body};
use service::admission::ByteShare;
use service::{ApiError, Releasing, RequestContext, WriteOptions, admission, keys};
use state::{Fence, Write};

pub(crate) fn routes() -> Vec<Declared> {
    vec![Declared::data(routes!(batch))]
}

/// Most writes of one entry.
const ENTRY_WRITES: usize = 256;
/// Most bytes of one entry. A single write may be larger.
const ENTRY_BYTES: usize = 1 << 20;
/// Bytes that a line may have beyond twice the largest value.
const LINE_EXTRA: u64 = 64 << 10;
/// How often the connection gets a chance to deliver more of the body before the entry is proposed.
const READ_ATTEMPTS: u32 = 2;
/// How long the rest of the body is read and discarded after the end of a batch. If the connection
/// were closed at once, a client that still sends might not see the results.
const LINGER: Duration = Duration::from_secs(2);

parameters! {
    BatchParameters {
        /// how long the server may take for each 256 writes, such as `5s`
        #[param(inline, value_type = Option<schemas::DurationText>)]
        timeout: Option<Duration>,
        /// redirect to the leader (307) instead of forwarding the request, unless it has a token or an `Origin`
        redirect: Option<bool>,
    }
}

/// Write many keys
///
/// Each line is an independent write with its own conditions. The writes are executed in order. As
/// soon as a write is done, the response has a line with the status that a single request would
/// have. Read the response while you send the body: the server stops reading if the client does not
/// read. Empty lines are ignored. The last line is `{"end":true,"lines":N,"applied":M}`. If it is
/// missing, the response was cut off.
///
/// Three things end a batch early, and no later line is executed: a malformed line (400, or 413 if
/// it is too long), a rejection of the entry that the line was packed into (429, 503, 507, or 412
/// for the fence), and an unknown outcome (504, on every line of the entry). To make a batch safe
/// to repeat, put conditions on its writes.
#[utoipa::path(
    post, path = "/v1/batch", operation_id = "batch", tag = "keys",
    params(
        BatchParameters,
        FenceHeader,
    ),
    // The content type is ignored. Generators of clients omit the route unless they know one.
    request_body(description = "one write on each line; a line may have twice `limits.value` and 64 KiB", content(
        (BatchLine = "application/x-ndjson", example = json!("{\"put\":{\"key\":\"color\",\"value\":\"blue\"}}\n{\"delete\":{\"key\":\"shape\"}}\n")),
        (RawValue = "application/octet-stream"),
    )),
    responses(
        (status = 200, body = BatchAnswer, content_type = "application/x-ndjson", description = "one result on each line",
            example = json!("{\"line\":1,\"status\":201,\"revision\":9,\"create_revision\":9,\"version\":1}\n{\"line\":2,\"status\":200,\"deleted\":1,\"revision\":9}\n{\"end\":true,\"lines\":2,\"applied\":2}\n")),
        (status = 408, description = "`request-timeout`: no part of the body arrived in time"),
        (status = 422, description = "`unprocessable`: batches do not support `Idempotency-Key`"),
    ),
)]
pub(crate) async fn batch(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    extract::refuse_conditions(&head.headers)?;
    let BatchParameters { timeout, redirect } = query(&head.uri)?;
    let timeout = context.timeout(timeout)?;
    let fence = fence(&head.headers)?;
    // The keys are in the body. A caller that may write no key need not send it.
    context.precheck_any(&[Verb::Write])?;
    if head.headers.contains_key(IDEMPOTENCY_KEY) {
        return Err(ApiError::Unprocessable(
            "Idempotency-Key is not supported for batches; put conditions on the writes".into(),
        )
        .into());
    }
    if let Some(redirect) = leader_redirect(&context, redirect, &head.uri)? {
        return Ok(redirect);
    }
    let limits = &context.config.limits;
    let line_max = limits.value.saturating_mul(2).saturating_add(LINE_EXTRA);
    let mut input = Input {
        body,
        buffer: BytesMut::new(),
        scanned: 0,
        number: 0,
        over: false,
        since: Instant::now(),
        body_timeout: context.config.http.body_timeout,
        line_max: usize::try_from(line_max).unwrap_or(usize::MAX),
        share: admission::share(&context),
        entry_bytes: 0,
        pending: None,
        streams: head.extensions.get::<Arrival>().and_then(|it| it.client.streams.clone()),
    };
    // The response begins only after a part of the body arrived. So a client that sent `Expect:
    // 100-continue` gets its 100 first.
    input.fill_or_wait(&context, timeout).await?;
    // From here on each entry takes its own permit. A batch may last as long as its client likes,
    // and the body budget counts the bytes it holds.
    InFlightPermit::exchange(&head.extensions, admission::rest_stream_permit(&context)?);
    let carried_over = None;
    let batch =
        Batch { context, fence, timeout, input, carried_over, lines: 0, applied: 0, done: None };
    Ok(([(header::CONTENT_TYPE, NDJSON)], lazy_body::body(batch, step)).into_response())
}

/// The lines of a body.
struct Input {
    body: Body,
    /// Bytes that arrived and are not part of a returned line yet.
    buffer: BytesMut,
    /// The length of the prefix of `buffer` that is known to contain no newline.
    scanned: usize,
    /// The number of lines returned so far.
    number: u64,
    /// The body is complete.
    over: bool,
    /// When the wait for the next line began.
    since: Instant,
    body_timeout: Duration,
    line_max: usize,
    /// The share of the body budget: the buffer and the lines of the current entry.
    share: ByteShare,
    /// Bytes of the lines in the current entry.
    entry_bytes: usize,
    /// Bytes that arrived while the body budget was used up.
    pending: Option<Bytes>,
    /// The streams of its HTTP/2 connection.
    streams: Option<Arc<Streams>>,
}

impl Input {
    /// Waits for more of the body. If the body budget is used up, the bytes are kept for the next
    /// call.
    async fn fill(&mut self) -> Result<(), ApiError> {
        let data = match self.pending.take() {
            Some(pending) => pending,
            None => match self.next().await? {
                Some(data) => data,
                None => return Ok(()),
            },
        };
        let total = self.buffer.len() + self.entry_bytes + data.len();
        if let Err(error) = self.share.receive(total as u64, true) {
            self.pending = Some(data);
            return Err(error);
        }
        self.buffer.extend_from_slice(&data);
        Ok(())
    }

    /// Like [`Self::fill`], but also waits for the body budget.
    async fn fill_or_wait(
        &mut self,
        context: &RequestContext,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        match self.fill().await {
            Err(ApiError::TooManyBytes { .. }) => {}
            filled => return filled,
        }
        let (start, deadline) = (Instant::now(), admission::wait_deadline(timeout));
        wait_to_receive(context, &mut self.share, self.streams.as_deref(), deadline).await?;
        self.since += start.elapsed();
        self.fill().await
    }

    /// The next bytes of the body. `None`: its end, or a frame without data.
    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        let earned = Duration::from_secs(self.buffer.len() as u64 / BODY_RATE);
        let until = self.since + self.body_timeout + earned;
        let frame = timeout_at(until, self.body.frame()).await.map_err(|_| ApiError::TooSlow)?;
        let Some(frame) = frame else {
            self.over = true;
            return Ok(None);
        };
        let frame = frame
            .map_err(|error| ApiError::BadRequest(format!("the body is incomplete: {error}")))?;
        Ok(frame.into_data().ok())
    }

    /// Like [`Self::fill`], but only if bytes arrived already. The connection reads only while its
    /// own task runs, so this function yields to it.
    async fn fill_at_once(&mut self) -> Result<bool, ApiError> {
        for _ in 0..READ_ATTEMPTS {
            tokio::select! {
                biased;
                filled = self.fill() => return filled.map(|()| true),
                () = tokio::task::yield_now() => {}
            }
        }
        Ok(false)
    }

    /// Starts the next entry. `kept` bytes of the previous lines belong to it.
    fn begin_entry(&mut self, kept: usize) {
        self.since = Instant::now();
        self.entry_bytes = kept;
        self.share.restart((self.buffer.len() + kept) as u64);
    }

    /// The next complete line that is not empty, with its number.
    fn line(&mut self) -> Result<Option<(u64, BytesMut)>, ApiError> {
        loop {
            let rest = self.buffer.get(self.scanned..).unwrap_or_default();
            let end = memchr::memchr(b'\n', rest).map(|at| self.scanned + at);
            let (length, past) = match end {
                Some(end) => (end, end + 1),
                None if self.over && !self.buffer.is_empty() => {
                    (self.buffer.len(), self.buffer.len())
                }
                None => (self.buffer.len(), 0),
            };
            if length > self.line_max {
                let actual = (past > 0).then_some(length as u64);
                return Err(ApiError::TooLarge { limit: self.line_max as u64, actual });
            }
            if past == 0 {
                self.scanned = length;
                return Ok(None);
            }
            let mut line = self.buffer.split_to(past);
            line.truncate(length);
            self.scanned = 0;
            self.number += 1;
            self.since = Instant::now();
            // The last line of a joined file may have nothing but a byte-order mark.
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
            if !text.iter().all(u8::is_ascii_whitespace) {
                return Ok(Some((self.number, line)));
            }
        }
    }
}

/// The state of a batch between two pieces of the response.
struct Batch {
    context: RequestContext,
    fence: Option<Fence>,
    timeout: Duration,
    input: Input,
    /// A write that did not fit into the previous entry.
    carried_over: Option<(u64, Write)>,
    /// The number of results so far.
    lines: u64,
    /// The number of writes that were executed.
    applied: u64,
    /// Set once the last line is written: until when the rest of the body is discarded.
    done: Option<Instant>,
}

/// The writes for one entry, and the rejected lines between them.
#[derive(Default)]
struct Pack {
    writes: Vec<Write>,
    /// The line numbers of the writes.
    numbers: Vec<u64>,
    keys: HashSet<Bytes>,
    bytes: usize,
    /// Lines that were rejected on their own.
    refused: Vec<(u64, ApiError)>,
}

impl Pack {
    /// Adds a write, or returns it if it belongs into the next entry.
    fn add(&mut self, number: u64, write: Write) -> Option<(u64, Write)> {
        let bytes = self.bytes + weight(&write);
        let full = self.writes.len() >= ENTRY_WRITES || bytes > ENTRY_BYTES;
        if self.keys.contains(&write.key) || (full && !self.writes.is_empty()) {
            return Some((number, write));
        }
        self.keys.insert(write.key.clone());
        self.bytes = bytes;
        self.numbers.push(number);
        self.writes.push(write);
        None
    }
}

/// Why a batch ends.
enum BatchEnd {
    /// The body is complete.
    End,
    /// The next line is malformed, it did not arrive, or its client is no longer known.
    Failed(ApiError),
}

fn step(mut batch: Batch) -> Step<Batch> {
    Box::pin(async move {
        if let Some(until) = batch.done {
            batch.drain(until).await;
            return Ok(None);
        }
        let mut out = Vec::new();
        // An empty piece would end the response.
        while out.is_empty() {
            let mut pack = Pack::default();
            let over = batch.pack(&mut pack).await;
            let may_continue = batch.execute(pack, &mut out).await;
            match over {
                _ if !may_continue => batch.end(&mut out),
                Some(BatchEnd::Failed(error)) => {
                    let line = batch.input.number + 1;
                    let refused = line_refused(line, &error, batch.context.request_id());
                    batch.answer(&mut out, &refused);
                    batch.end(&mut out);
                }
                Some(BatchEnd::End) => batch.end(&mut out),
                None => {}
            }
        }
        Ok(Some((out.into(), batch)))
    })
}

impl Batch {
    /// Fills an entry with the lines that have arrived. It waits only while the entry is empty.
    async fn pack(&mut self, pack: &mut Pack) -> Option<BatchEnd> {
        self.input.begin_entry(self.carried_over.as_ref().map_or(0, |(_, write)| weight(write)));
        if let Some((number, write)) = self.carried_over.take() {
            self.carried_over = pack.add(number, write);
        }
        while self.carried_over.is_none() && pack.refused.len() < ENTRY_WRITES {
            let line = match self.input.line() {
                Ok(Some(line)) => line,
                Ok(None) if self.input.over => return Some(BatchEnd::End),
                Ok(None) => match self.more(pack).await {
                    Ok(true) => continue,
                    Ok(false) => return None,
                    Err(error) => return Some(BatchEnd::Failed(error)),
                },
                Err(error) => return Some(BatchEnd::Failed(error)),
            };
            let (number, line) = line;
            match read(&line, self.context.config.limits.value) {
                Ok(write) => match self.context.precheck_write(&write) {
                    Ok(()) => {
                        self.input.entry_bytes += line.len();
                        self.carried_over = pack.add(number, write);
                    }
                    Err(_) if let Err(error) = self.context.check(&[]) => {
                        self.input.number = number - 1;
                        return Some(BatchEnd::Failed(error));
                    }
                    Err(error) => pack.refused.push((number, error)),
                },
                Err(error @ ApiError::BadRequest(_)) => {
                    // Step back, so that `step` reports the number of the malformed line.
                    self.input.number = number - 1;
                    return Some(BatchEnd::Failed(error));
                }
                Err(error) => pack.refused.push((number, error)),
            }
        }
        None
    }

    /// Reads more of the body. `false`: execute the entry first.
    async fn more(&mut self, pack: &Pack) -> Result<bool, ApiError> {
        if !pack.writes.is_empty() || !pack.refused.is_empty() {
            return match self.input.fill_at_once().await {
                // Executing the entry frees a part of the budget.
                Err(ApiError::TooManyBytes { .. }) => Ok(false),
                filled => filled,
            };
        }
        tokio::select! {
            filled = self.input.fill_or_wait(&self.context, self.timeout) => filled.map(|()| true),
            () = self.context.released(Releasing::Requests) => Err(ApiError::shutting_down()),
            () = self.context.node().stopped() => Err(ApiError::shutting_down()),
            error = self.context.until_revoked(Vec::new()) => Err(error),
        }
    }

    /// Proposes the entry and writes the results in the order of the lines. `false`: the batch must
    /// stop.
    async fn execute(&mut self, pack: Pack, out: &mut Vec<u8>) -> bool {
        let Pack { writes, numbers, refused, .. } = pack;
        let options = WriteOptions { fence: self.fence.clone(), ..WriteOptions::new(self.timeout) };
        let outcomes = if writes.is_empty() {
            Ok(Vec::new())
        } else {
            keys::batch(&self.context, options, writes).await
        };
        let id = self.context.request_id().to_owned();
        let refusal = |(line, error)| line_refused(line, &error, &id);
        let mut refused = refused.into_iter().peekable();
        let may_continue = outcomes.is_ok();
        let mut outcomes = outcomes.map(Vec::into_iter);
        for line in numbers {
            while let Some(earlier) = refused.next_if(|(other, _)| *other < line) {
                self.answer(out, &refusal(earlier));
            }
            let answer = match &mut outcomes {
                Ok(outcomes) => {
                    let outcome = outcomes.next().unwrap_or(Err(ApiError::NOT_UNDERSTOOD));
                    line_result(line, outcome, &id)
                }
                Err(error) => line_refused(line, error, &id),
            };
            self.answer(out, &answer);
        }
        for later in refused {
            self.answer(out, &refusal(later));
        }
        may_continue
    }

    fn answer(&mut self, out: &mut Vec<u8>, answer: &BatchAnswer) {
        self.lines += 1;
        match answer {
            BatchAnswer::Put { .. } | BatchAnswer::Deleted { .. } => self.applied += 1,
            BatchAnswer::Refused(_) | BatchAnswer::End { .. } => {}
        }
        write_line(out, answer);
    }

    fn end(&mut self, out: &mut Vec<u8>) {
        let (lines, applied) = (self.lines, self.applied);
        write_line(out, &BatchAnswer::End { end: true, lines, applied });
        self.done = Some(Instant::now() + LINGER);
    }

    /// Reads and discards what the client sends after the end.
    async fn drain(&mut self, until: Instant) {
        (self.input.buffer, self.input.pending) = (BytesMut::new(), None);
        self.input.begin_entry(0);
        while !self.input.over
            && let Ok(Some(Ok(_))) = timeout_at(until, self.input.body.frame()).await
        {}
    }
}
