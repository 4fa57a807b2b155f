//! The deadlines of one connection. They depend on what it is doing: a request head must be
//! complete soon after its first byte, an idle connection may stay open for longer, and a request
//! that is being handled has deadlines of its own.
//!
//! hyper has one deadline for both the head and the idle time before it. So [`TimedStream`] times
//! the reads itself, and [`InProgress`] marks when a request is being handled.
//!
//! A client that does not read its response is disconnected too, even if most of the response is
//! not produced yet. Progress is the number of bytes that the kernel accepted, including TLS
//! records. The kernel accepts little more than the client's receive window (see `stream.rs`).
//!
//! A streaming response, such as a watch, may send so little that the socket buffer never fills.
//! For these, the kernel's timeout on unacknowledged data detects a dead client. Other responses do
//! not use that timeout: it includes the time in which a slow client's window is closed, and some
//! kernel versions overcount it.
//!
//! If a head begins in the same packet as the end of the request before it, the connection counts
//! as idle until the next byte of that head arrives.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::{Frame, Incoming, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep_until};

use super::framing::{CutHead, Framing};
use super::half_close::HalfClose;
use super::in_flight::InFlightPermit;
use super::limits::ConnectionPermit;
use super::stall::StallTimer;
use super::stream::Stream;
use super::table::Connection;
use service::Disconnect;
use service::admission::ByteShare;
use settings::Config;

/// Bytes of a head that `limits.header_bytes` does not count: the method, the version, line ends.
const HEAD_EXTRA: u64 = 1 << 10;
/// How long a rejected client may keep sending a body that is discarded.
pub(super) const LINGER: Duration = Duration::from_secs(2);

/// What the buffers of hyper and of TLS may grow by once a client reads slowly.
const STALLED_BYTES: u64 = 128 << 10;

/// The minimum average read rate in bytes per second. A client that reads bursts of several MiB may
/// pause for longer than any timeout.
const STEADY_RATE: u64 = 128 << 10;
/// The most time that a client is credited for data that its kernel has buffered. By default Linux
/// buffers several MiB for a client that reads in bursts.
pub(super) const AHEAD_MAX: Duration = Duration::from_mins(2);

/// When a client that reads at [`STEADY_RATE`] will have consumed `bytes` more.
pub(super) fn read_by(before: Instant, now: Instant, bytes: usize) -> Instant {
    let time = Duration::from_micros((bytes as u64).saturating_mul(1_000_000) / STEADY_RATE);
    (before.max(now) + time).min(now + AHEAD_MAX)
}

/// How long a streaming response may stall because the client is not reading.
#[derive(Clone)]
pub struct WriteStall {
    pub limit: Duration,
    /// Counts the clients that were cut off.
    pub cut_off: ::metrics::Counter,
}

impl std::fmt::Debug for WriteStall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteStall").field("limit", &self.limit).finish_non_exhaustive()
    }
}

/// What the requests of a connection report to the code that times its reads and writes.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    started: AtomicU64,
    finished: AtomicU64,
    /// `None` for a stream of HTTP/2.
    connection: Option<Arc<Connection>>,
    /// A request was rejected while its body may still be arriving.
    unread: AtomicBool,
    /// A handler dropped the body of its request before the end.
    dropped_body: AtomicBool,
    /// All that was sent so far has arrived.
    has_arrived: AtomicBool,
    cut: Mutex<Option<CutRequest>>,
    /// The limit of the response being written, if it has one of its own.
    write_stall: Mutex<Option<WriteStall>>,
    /// The current response is a stream.
    is_endless: AtomicBool,
    /// A waiting request wants to know when its client disconnects.
    awaits_disconnect: AtomicBool,
    disconnected: Notify,
    /// A long read wants to know when its client can no longer receive the response.
    awaits_reset: AtomicBool,
    reset: Notify,
    /// The handler has returned its response.
    is_responding: AtomicBool,
}

/// The request whose head was cut off.
#[derive(Clone, Copy, Debug)]
struct CutRequest {
    /// The connection's first request has the number 1.
    number: u64,
    head: CutHead,
}

impl Progress {
    pub(crate) fn new(connection: Arc<Connection>) -> Self {
        Self { connection: Some(connection), ..Self::default() }
    }

    fn write_stall(&self) -> MutexGuard<'_, Option<WriteStall>> {
        self.write_stall.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The body of a request. It notes whether its handler read all of it.
pub(crate) struct RequestBody {
    body: Incoming,
    is_over: bool,
    progress: Arc<Progress>,
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_none() {
            self.is_over = true;
        }
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref().filter(|data| data.len() > ByteShare::SMALL)
            && let Some(connection) = &self.progress.connection
        {
            connection.note_received(data.len());
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if !self.is_over && !self.body.is_end_stream() {
            self.progress.dropped_body.store(true, Ordering::Relaxed);
        }
    }
}

/// Reports to a long-waiting request that its client has disconnected.
#[derive(Clone, Debug, Default)]
pub struct DisconnectSignal(Arc<Progress>);

impl Disconnect for Progress {
    fn wait(self: Arc<Self>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        /// Ends the peeking, during which the rest of a body would be read one byte at a time.
        struct ClearOnDrop<'a>(&'a AtomicBool);
        impl Drop for ClearOnDrop<'_> {
            fn drop(&mut self) {
                self.0.store(false, Ordering::Relaxed);
            }
        }
        Box::pin(async move {
            self.awaits_reset.store(true, Ordering::Relaxed);
            let _clear = ClearOnDrop(&self.awaits_reset);
            self.reset.notified().await;
        })
    }
}

impl DisconnectSignal {
    pub(crate) fn for_service(&self) -> Arc<dyn Disconnect> {
        self.0.clone()
    }

    pub(super) fn raise(&self) {
        self.0.disconnected.notify_one();
        self.0.reset.notify_one();
    }

    /// Returns when the client has closed its side of the connection. It never returns if the
    /// client has already sent another request.
    ///
    /// hyper does not check this while a request is handled, because a client that closes only its
    /// sending side still wants the response. For a request that waits in a queue, it is worse to
    /// wait for a client that is gone.
    pub async fn disconnected(&self) {
        self.0.awaits_disconnect.store(true, Ordering::Relaxed);
        self.0.disconnected.notified().await;
    }
}

/// Exists while a request is handled and its response is sent.
#[derive(Debug)]
pub(crate) struct InProgress(Arc<Progress>);

impl InProgress {
    pub(crate) fn begin(progress: &Arc<Progress>) -> Self {
        progress.started.fetch_add(1, Ordering::Relaxed);
        progress.dropped_body.store(false, Ordering::Relaxed);
        progress.is_responding.store(false, Ordering::Relaxed);
        Self(progress.clone())
    }

    /// The body of the request, as its handler gets it.
    pub(crate) fn body(&self, body: Incoming) -> RequestBody {
        RequestBody { body, is_over: false, progress: self.0.clone() }
    }

    /// Whether hyper will close the connection, because the handler left a part of the body that did
    /// not arrive with the head.
    pub(crate) fn ends_connection(&self, is_sized: bool) -> bool {
        let has_arrived = is_sized && self.0.has_arrived.load(Ordering::Relaxed);
        !has_arrived && self.0.dropped_body.load(Ordering::Relaxed)
    }

    /// How the head of the request was cut off, if it was.
    pub(crate) fn cut(&self) -> Option<CutHead> {
        let cut = *self.0.cut.lock().unwrap_or_else(PoisonError::into_inner);
        let own = self.0.started.load(Ordering::Relaxed);
        cut.filter(|cut| cut.number == own).map(|cut| cut.head)
    }

    /// Marks the response as a stream, and sets how long the client may stall.
    pub(crate) fn limit_write_stall(&self, write_stall: WriteStall) {
        *self.0.write_stall() = Some(write_stall);
        self.0.is_endless.store(true, Ordering::Relaxed);
    }

    pub(crate) fn disconnect_signal(&self) -> DisconnectSignal {
        DisconnectSignal(self.0.clone())
    }

    pub(crate) fn begin_response(&self) {
        self.0.is_responding.store(true, Ordering::Relaxed);
    }

    /// Charges a large part of the response to the caller, until it is sent.
    fn charged(&self, data: Bytes) -> Result<Bytes, axum::Error> {
        let Some(connection) = &self.0.connection else { return Ok(data) };
        let mut charge = connection.charge();
        if self.0.is_endless.load(Ordering::Relaxed) {
            charge = charge.for_events();
        }
        connection
            .hold(charge, data)
            .ok_or_else(|| axum::Error::new("the caller has used its memory"))
    }

    /// Notes that the request was rejected while its body may still be arriving.
    pub(crate) fn leave_body_unread(&self) {
        self.0.unread.store(true, Ordering::Relaxed);
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        *self.0.write_stall() = None;
        self.0.is_endless.store(false, Ordering::Relaxed);
        self.0.awaits_disconnect.store(false, Ordering::Relaxed);
        self.0.awaits_reset.store(false, Ordering::Relaxed);
        self.0.finished.fetch_add(1, Ordering::Relaxed);
    }
}

/// The body of a response. Until it is sent, its request stays in progress and keeps its in-flight
/// permit, if the handler did not release it.
#[derive(Debug)]
pub(crate) struct ResponseBody {
    body: Body,
    request: InProgress,
    _permit: InFlightPermit,
}

impl ResponseBody {
    pub(crate) fn new(body: Body, request: InProgress, permit: InFlightPermit) -> Self {
        Self { body, request, _permit: permit }
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut()
            && data.len() > ByteShare::SMALL
        {
            *data = self.request.charged(std::mem::take(data))?;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A connection with deadlines. It holds its connection permit until it is closed.
pub(crate) struct TimedStream {
    stream: Stream,
    progress: Arc<Progress>,
    header_timeout: Duration,
    idle_timeout: Duration,
    write_timeout: Duration,
    /// The number of finished requests when the current wait began.
    finished_before: u64,
    /// Complete heads at the last read.
    heads_before: u64,
    /// Requests whose responses were all sent when the connection last began to wait for a head.
    sent_before: u64,
    /// Part of the next head has arrived.
    in_head: bool,
    /// When the current wait ends. The timer may fire earlier; then it is set again.
    deadline: Instant,
    timer: Pin<Box<Sleep>>,
    is_lingering: bool,
    /// Bytes that the kernel had accepted at the last check.
    written_before: u64,
    /// Set while the client is not reading pending data.
    stall: Option<Stall>,
    /// When the client will have read what was written so far, at [`STEADY_RATE`].
    read_by: Instant,
    /// The kernel ends the connection if the client's machine is gone.
    limits_silence: bool,
    framing: Framing,
    half_close: HalfClose,
    permit: ConnectionPermit,
}

struct Stall {
    since: Instant,
    timer: StallTimer,
}

impl TimedStream {
    pub(crate) fn new(
        stream: Stream,
        progress: Arc<Progress>,
        config: &Config,
        permit: ConnectionPermit,
    ) -> Self {
        // A new client is expected to send a request at once, so the first wait has the shorter
        // deadline.
        let Config { http, limits, .. } = config;
        let now = Instant::now();
        let deadline = now + http.header_timeout;
        Self {
            stream,
            progress,
            header_timeout: http.header_timeout,
            idle_timeout: http.idle_timeout,
            write_timeout: http.write_timeout,
            finished_before: 0,
            heads_before: 0,
            sent_before: 0,
            in_head: false,
            deadline,
            timer: Box::pin(sleep_until(deadline)),
            is_lingering: false,
            written_before: 0,
            stall: None,
            read_by: now,
            limits_silence: false,
            framing: Framing::new(limits.header_bytes + HEAD_EXTRA, limits.headers),
            half_close: HalfClose::default(),
            permit,
        }
    }

    /// Ready once the deadline has passed.
    fn expired(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.timer.deadline() > self.deadline {
            self.timer.as_mut().reset(self.deadline);
        }
        loop {
            ready!(self.timer.as_mut().poll(context));
            if Instant::now() >= self.deadline {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(self.deadline);
        }
    }

    /// Updates the deadline after a read. `false`: none applies, since a request is being handled.
    fn after_read(&mut self, got_some: bool) -> bool {
        let finished = self.progress.finished.load(Ordering::Relaxed);
        if self.progress.started.load(Ordering::Relaxed) != finished {
            return false;
        }
        if self.finished_before != finished {
            self.finished_before = finished;
            self.in_head = false;
            self.deadline = Instant::now() + self.idle_timeout;
        }
        if got_some && !self.in_head {
            self.in_head = true;
            self.deadline = Instant::now() + self.header_timeout;
        }
        true
    }
}

impl AsyncRead for TimedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let before = into.filled().len();
        if self.framing.is_lost() {
            // The framing is lost, so no further byte belongs to a request.
            let closing = self.framing.closing_bytes();
            into.put_slice(&closing[..closing.len().min(into.remaining())]);
            return Poll::Ready(Ok(()));
        }
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        let passed = self.framing.check(&mut into.filled_mut()[before..]);
        if self.framing.is_lost() {
            into.set_filled(before + passed);
            let number = self.framing.heads() + 1;
            let cut = self.framing.cut().map(|head| CutRequest { number, head });
            *self.progress.cut.lock().unwrap_or_else(PoisonError::into_inner) = cut;
        }
        self.progress.has_arrived.store(self.framing.is_between(), Ordering::Relaxed);
        let heads = self.framing.heads();
        if heads != self.heads_before {
            self.heads_before = heads;
            if !self.permit.connection.end_wait() {
                return Poll::Ready(Err(std::io::ErrorKind::ConnectionAborted.into()));
            }
        }
        let timed = self.after_read(into.filled().len() > before);
        if read.is_pending() && timed {
            ready!(self.expired(context));
            return Poll::Ready(Err(std::io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for TimedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        if let Some(sent) = self.half_close.take_sent() {
            return Poll::Ready(Ok(sent));
        }
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.after_write(&written);
        self.check_stall(written, context)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        self.check_disconnect(context)?;
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_ready() {
            self.stall = None;
            self.begin_wait();
        }
        self.check_stall(flushed, context)
    }

    /// If the connection were closed while the client still sends, the kernel would reset it, and
    /// the client might never see why it was rejected. So the rest of what it sends is read and
    /// discarded first.
    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        if !self.is_lingering {
            let shut = Pin::new(&mut self.stream).poll_shutdown(context);
            ready!(self.check_stall(shut, context))?;
            // A head that hyper rejected never became a request, so no handler could set `unread`.
            let refused = self.framing.has_more_than(self.progress.started.load(Ordering::Relaxed));
            if !refused && !self.progress.unread.load(Ordering::Relaxed) {
                return Poll::Ready(Ok(()));
            }
            self.is_lingering = true;
            self.deadline = Instant::now() + LINGER;
        }
        let mut scrap = [0; 4096];
        loop {
            let mut into = ReadBuf::new(&mut scrap);
            match Pin::new(&mut self.stream).poll_read(context, &mut into) {
                Poll::Ready(Ok(())) if !into.filled().is_empty() => {
                    if Instant::now() >= self.deadline {
                        return Poll::Ready(Ok(()));
                    }
                }
                Poll::Ready(_) => return Poll::Ready(Ok(())),
                Poll::Pending => return self.expired(context).map(Ok),
            }
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[std::io::IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        if let Some(sent) = self.half_close.take_sent() {
            return Poll::Ready(Ok(sent));
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.after_write(&written);
        self.check_stall(written, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl TimedStream {
    /// Ends a streaming response and notifies a waiting request when the client has disconnected.
    /// Called on flush, because hyper flushes after each poll of the request, and socket events
    /// wake this task.
    fn check_disconnect(&mut self, context: &mut Context<'_>) -> std::io::Result<()> {
        let is_endless = self.progress.is_endless.load(Ordering::Relaxed);
        self.limit_silence(is_endless && self.stall.is_none());
        let progress = &*self.progress;
        let awaits_reset = progress.awaits_reset.load(Ordering::Relaxed)
            && !progress.is_responding.load(Ordering::Relaxed);
        if !is_endless && !awaits_reset && !progress.awaits_disconnect.load(Ordering::Relaxed) {
            return Ok(());
        }
        let Poll::Ready(Ok(0) | Err(_)) = self.stream.poll_peek(context) else { return Ok(()) };
        if is_endless {
            return Err(std::io::ErrorKind::ConnectionReset.into());
        }
        if progress.awaits_disconnect.swap(false, Ordering::Relaxed) {
            progress.disconnected.notify_one();
        }
        if awaits_reset && self.half_close.poll_gone(&mut self.stream, context).is_ready() {
            progress.awaits_reset.store(false, Ordering::Relaxed);
            progress.reset.notify_one();
        }
        Ok(())
    }

    /// Lets the kernel close the connection if the client's machine is gone. While data is pending,
    /// `check_stall` does that instead, because it knows the client's progress and updates the
    /// metric.
    fn limit_silence(&mut self, is_limited: bool) {
        if is_limited == self.limits_silence {
            return;
        }
        self.limits_silence = is_limited;
        let limit = if is_limited {
            self.progress.write_stall().as_ref().map(|own| own.limit)
        } else {
            None
        };
        self.stream.limit_silence(limit);
    }

    /// Makes the connection evictable, if all its responses have left this process.
    fn begin_wait(&mut self) {
        let finished = self.progress.finished.load(Ordering::Relaxed);
        let is_done = finished == self.heads_before && finished != self.sent_before;
        if is_done {
            self.sent_before = finished;
            self.permit.connection.begin_wait();
        }
    }

    /// A client that still reads a response is not idle.
    fn after_write(&mut self, written: &Poll<std::io::Result<usize>>) {
        let Poll::Ready(written) = written else { return };
        let now = Instant::now();
        if !self.in_head {
            self.deadline = self.deadline.max(now + self.idle_timeout);
        }
        self.read_by = read_by(self.read_by, now, *written.as_ref().unwrap_or(&0));
    }

    /// Cuts off a client that reads nothing while there is data for it. The limit is that of the
    /// current response if it has one, else `http.write_timeout`. See also [`StallTimer`].
    fn check_stall<T>(
        &mut self,
        done: Poll<std::io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<T>> {
        let written = self.stream.written();
        if written != self.written_before {
            self.written_before = written;
            self.stall = None;
        }
        if done.is_ready() {
            return done;
        }
        if self.stall.is_none() && !self.permit.connection.resize_buffers(STALLED_BYTES) {
            return Poll::Ready(Err(std::io::ErrorKind::OutOfMemory.into()));
        }
        let own = self.progress.write_stall().clone();
        let limit = own.as_ref().map_or(self.write_timeout, |own| own.limit);
        self.limit_silence(false);
        let Stall { since, timer } = self.stall.get_or_insert_with(|| Stall {
            since: Instant::now(),
            timer: StallTimer::start(limit, own.is_some()),
        });
        let end = self.read_by.max(*since) + limit;
        let is_congested = || own.is_some() && self.permit.connection.is_congested();
        ready!(timer.poll_expired(context, Some(end), is_congested));
        if let Some(own) = own {
            own.cut_off.increment(1);
        }
        Poll::Ready(Err(std::io::ErrorKind::TimedOut.into()))
    }
}
