//! A connection that speaks HTTP/2, with the limits and deadlines of HTTP/1.1.
//!
//! It uses `h2` without hyper. hyper has no deadline for a stream whose client opens no window, and
//! it drops the handler of a stream that is reset. Here the handler runs to its end and counts until
//! then, so a client cannot start more work by resetting streams.
//!
//! Handlers run in the connection's task, so calls that arrive together share one log batch, and
//! their responses share few writes. The cost is that a connection uses one core at a time.
//!
//! A gRPC client silently queues calls beyond the advertised stream limit, so that limit is higher
//! than any limit on watches and streams. `limits.streams` counts only non-streaming requests, and
//! further ones wait here. Each stream is charged to `limits.memory`, and refused if it does not fit.
//!
//! `h2` limits header lists, and frames that carry nothing. It reads no further frame while it
//! cannot send the response to a `PING` or to `SETTINGS`.

use std::future::{pending, poll_fn};
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::Routes;
use super::arrival::{Client, head_bytes};
use super::batch::{Batcher, Job};
use super::buffered::Metered;
use super::cork::{Corked, Flusher, cork};
use super::deadlines::{AHEAD_MAX, LINGER};
use super::guard::ConnectionGuard;
use super::limits::ConnectionPermit;
use super::responder::{RequestBody, Responder, SEND_BUFFER, StreamCharge, StreamRequest};
use super::stream::Stream;
use super::streams::{CONNECTION_WINDOW, STREAM_WINDOW, Streams};
use super::table::Connection;
use replica::repoll::{flushed_later, when_woken};
use service::admission::Purpose;
use settings::Config;

/// How the preface of a client begins (RFC 9113, 3.4). No method of HTTP/1.1 does.
pub(super) const PREFACE: &[u8] = b"PRI";
/// The most concurrent requests on an unauthenticated connection.
const UNAUTHENTICATED_CONCURRENT: usize = 32;
/// The most requests on an unauthenticated connection. It gets a GOAWAY after a quarter of them.
const UNAUTHENTICATED_TOTAL: usize = 512;
/// Memory that `h2` may use to buffer small frames. Lease renewals can fill a stream's window.
const SMALL_FRAMES: usize = 4 << 20;
/// The memory of a stream with a small request and response.
const STREAM_BYTES: u64 = 10 << 10;
/// The memory of a header, without its text.
const HEADER_BYTES: u64 = 128;

/// Responses are flushed in groups of this size, so the client processes one group while the node
/// produces the next.
const ANSWERS: usize = 16;

/// Serves requests until the client goes, the connection has been idle for too long, or `stopped`
/// resolves and all requests are answered. `invalid` also limits the time for those answers.
pub(super) async fn serve(
    mut stream: Stream,
    routes: Routes,
    client: Client,
    config: Arc<Config>,
    permit: ConnectionPermit,
    stopped: impl Future<Output = ()> + Send,
    invalid: impl Future<Output = Duration> + Send,
) -> Result<(), h2::Error> {
    // Limits the wait for unsent responses when the socket accepts nothing.
    stream.limit_silence(Some(config.http.write_timeout + AHEAD_MAX));
    stream.repair_authority();
    let (stream, flusher) = cork(stream);
    let is_stopped = AtomicBool::new(false);
    let stop = async {
        stopped.await;
        is_stopped.store(true, Ordering::Relaxed);
        pending().await
    };
    let cut_off = pin!(async {
        let grace = tokio::select! {
            never = stop => never,
            grace = invalid => grace,
        };
        is_stopped.store(true, Ordering::Relaxed);
        if !grace.is_zero() {
            sleep(grace).await;
        }
    });
    let requests =
        pin!(take_requests(stream, &flusher, routes, client, config, permit, &is_stopped));
    let served = pin!(async {
        tokio::select! {
            biased;
            () = when_woken(cut_off) => Ok(()),
            ending = requests => ending,
        }
    });
    flushed_later(served, || flusher.has_output(), |context| flusher.flush(context)).await
}

async fn take_requests(
    stream: Corked<Stream>,
    flusher: &Flusher<Stream>,
    routes: Routes,
    mut client: Client,
    config: Arc<Config>,
    permit: ConnectionPermit,
    is_stopped: &AtomicBool,
) -> Result<(), h2::Error> {
    let streams = Arc::new(Streams::new(config.limits.streams));
    client.streams = Some(Arc::clone(&streams));
    let stream = Metered::new(stream, Arc::clone(&streams.buffered));
    let handshake = timeout(config.http.header_timeout, builder(&config).handshake(stream));
    let Ok(connection) = handshake.await else { return Ok(()) };
    let responder = &Responder { routes, client, config, streams };
    let Responder { config, streams, .. } = responder;
    let mut session = Session {
        incoming: Incoming {
            connection: connection?,
            streams,
            guard: ConnectionGuard::new(&permit.connection, streams, config.limits.streams),
            window: CONNECTION_WINDOW,
        },
        handlers: Handlers {
            responder,
            start: |job: Job| job.run(responder),
            running: FuturesUnordered::new(),
            batcher: Batcher::default(),
        },
        connection: &permit.connection,
        streams,
        config,
        // gRPC clients connect long before their first call.
        idle_timer: pin!(sleep(config.http.idle_timeout)),
        is_closing: false,
        must_flush: false,
        unauthenticated_requests: 0,
    };
    let ending = session.run(flusher, is_stopped).await;
    // Notify the handlers. The connection keeps its permit until they finish.
    drop(session.incoming);
    session.handlers.running.count().await;
    ending
}

fn builder(config: &Config) -> Builder {
    let limits = &config.limits;
    let announced = (limits.streams.saturating_add(limits.watches))
        .saturating_add(config.etcd.streams)
        .min(i32::MAX.cast_unsigned());
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(announced)
        .max_pending_accept_reset_streams(limits.streams as usize)
        // Above the configured limit, so that the request layer can reject the headers with a
        // reason.
        .max_header_list_size(u32::try_from(2 * limits.header_bytes).unwrap_or(u32::MAX))
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .data_frame_budget(SMALL_FRAMES)
        .max_send_buffer_size(SEND_BUFFER);
    builder
}

/// A connection after its handshake.
struct Session<'a, S, F> {
    incoming: Incoming<'a>,
    handlers: Handlers<'a, S, F>,
    connection: &'a Connection,
    streams: &'a Streams,
    config: &'a Config,
    idle_timer: Pin<&'a mut Sleep>,
    /// Whether a GOAWAY was sent.
    is_closing: bool,
    /// Whether a group of responses is complete while other handlers still run.
    must_flush: bool,
    unauthenticated_requests: usize,
}

impl<S: Fn(Job) -> F, F: Future<Output = usize>> Session<'_, S, F> {
    async fn run(
        &mut self,
        flusher: &Flusher<Stream>,
        is_stopped: &AtomicBool,
    ) -> Result<(), h2::Error> {
        let buffered = &self.streams.buffered;
        loop {
            self.connection.note_streams(self.handlers.running.len());
            let is_idle = self.handlers.is_empty();
            tokio::select! {
                biased;
                () = wait_until(|| is_stopped.load(Ordering::Relaxed)), if !self.is_closing => {
                    self.go_away();
                }
                () = &mut self.idle_timer, if is_idle => {
                    if self.is_closing {
                        return Ok(());
                    }
                    self.go_away();
                }
                accepted = poll_fn(|context| self.incoming.poll_accept(context, is_idle)) => {
                    match accepted {
                        Some(Ok((request, respond))) => {
                            if self.on_stream(request, respond).is_break() {
                                return Ok(());
                            }
                        }
                        Some(Err(error)) => return Err(error),
                        None => return Ok(()),
                    }
                }
                // `poll_accept` has written the responses.
                () = flusher.flush_now(), if self.must_flush => self.must_flush = false,
                () = self.handlers.run_group(), if !is_idle => self.on_group_finished(),
                () = wait_until(|| buffered.is_round_over()) => {
                    tokio::task::yield_now().await;
                    buffered.begin_round();
                }
            }
        }
    }

    /// Starts or refuses a new stream. `Break` closes the connection at once.
    fn on_stream(
        &mut self,
        request: Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
    ) -> ControlFlow<()> {
        let streams = self.streams;
        let slots = self.config.limits.streams;
        // A stream that the client has reset may still have its handler.
        if streams.abandoned() / 2 >= slots {
            respond.send_reset(Reason::REFUSED_STREAM);
            self.go_away();
            return ControlFlow::Continue(());
        }
        if !self.connection.end_wait() {
            return ControlFlow::Break(());
        }
        if self.incoming.guard.exceeds_resets(&mut respond) {
            telemetry::log!(DEBUG, "too many streams were reset before they began");
            return ControlFlow::Break(());
        }
        let request = request.map(|body| RequestBody::new(body, &streams.buffered));
        if self.exceeds_unauthenticated_requests() {
            telemetry::log!(DEBUG, "too many requests without credentials on one connection");
            return ControlFlow::Break(());
        }
        let charge = stream_charge(self.connection, streams, &request, self.handlers.is_empty());
        if let Some(charge) = charge
            && !streams.is_jammed(slots)
        {
            self.handlers.push(StreamRequest::new(request, respond, charge));
        } else {
            respond.send_reset(Reason::REFUSED_STREAM);
            streams.buffered.note_responses(1);
        }
        if self.unauthenticated_requests > UNAUTHENTICATED_TOTAL / 4 {
            self.go_away();
        }
        ControlFlow::Continue(())
    }

    /// Counts a new request if the connection is unauthenticated, and returns whether it is one
    /// too many.
    fn exceeds_unauthenticated_requests(&mut self) -> bool {
        if !self.streams.is_authenticated() {
            // The requests so far may have credentials, or may be finished at once.
            self.handlers.run_ready();
        }
        if self.streams.is_authenticated() {
            self.unauthenticated_requests = 0;
            return false;
        }
        self.unauthenticated_requests += 1;
        self.handlers.running.len() >= UNAUTHENTICATED_CONCURRENT
            || self.unauthenticated_requests > UNAUTHENTICATED_TOTAL
    }

    fn on_group_finished(&mut self) {
        self.must_flush = !self.handlers.running.is_empty();
        if !self.must_flush {
            self.connection.begin_wait();
            self.restart_idle_timer();
        }
    }

    /// Begins a graceful shutdown, unless one has begun.
    fn go_away(&mut self) {
        if !self.is_closing {
            self.is_closing = true;
            self.incoming.connection.graceful_shutdown();
            self.restart_idle_timer();
        }
    }

    fn restart_idle_timer(&mut self) {
        let limit = if self.is_closing { LINGER } else { self.config.http.idle_timeout };
        self.idle_timer.as_mut().reset(Instant::now() + limit);
    }
}

type Accepted = Result<(Request<RecvStream>, SendResponse<Bytes>), h2::Error>;

/// The source of new streams.
struct Incoming<'a> {
    connection: h2::server::Connection<Metered<Corked<Stream>>, Bytes>,
    streams: &'a Streams,
    guard: ConnectionGuard<'a>,
    /// The connection window that `h2` was last given.
    window: u32,
}

impl Incoming<'_> {
    /// Reads and writes frames until a stream arrives. `None`: the connection has ended, or must end.
    fn poll_accept(&mut self, context: &mut Context<'_>, is_idle: bool) -> Poll<Option<Accepted>> {
        if self.streams.window() != self.window {
            self.window = self.streams.window();
            self.connection.set_target_window_size(self.window);
        }
        self.streams.buffered.begin_poll();
        let accepted = self.connection.poll_accept(context);
        if accepted.is_pending() {
            self.streams.buffered.end_poll(!is_idle);
        }
        let must_close = !self.guard.charge_buffers(u64::from(self.window) + SMALL_FRAMES as u64)
            || (accepted.is_pending() && self.guard.blocks_watches(context));
        if must_close { Poll::Ready(None) } else { accepted }
    }
}

/// The requests in progress.
struct Handlers<'a, S, F> {
    responder: &'a Responder,
    /// Calls [`Job::run`], whose future cannot be named without boxing it.
    start: S,
    running: FuturesUnordered<F>,
    batcher: Batcher,
}

impl<S: Fn(Job) -> F, F: Future<Output = usize>> Handlers<'_, S, F> {
    fn is_empty(&self) -> bool {
        self.running.is_empty() && self.batcher.is_empty()
    }

    fn push(&mut self, request: Box<StreamRequest>) {
        if let Some(job) = self.batcher.push(self.responder, request) {
            self.running.push((self.start)(job));
        }
    }

    /// Runs the handlers as far as they get without waiting.
    fn run_ready(&mut self) {
        while let Some(responses) = self.running.next().now_or_never().flatten() {
            self.responder.streams.buffered.note_responses(responses);
        }
    }

    /// Closes the open batch, and runs the handlers until they have sent [`ANSWERS`] responses, or
    /// all are finished.
    async fn run_group(&mut self) {
        if let Some(job) = self.batcher.take() {
            self.running.push((self.start)(job));
        }
        let mut sent = 0;
        while sent < ANSWERS
            && let Some(responses) = self.running.next().await
        {
            sent += responses;
            self.responder.streams.buffered.note_responses(responses);
        }
    }
}

/// Completes once `condition` holds. It registers no waker, so only this task may make it true.
fn wait_until(condition: impl Fn() -> bool) -> impl Future<Output = ()> {
    poll_fn(move |_| if condition() { Poll::Ready(()) } else { Poll::Pending })
}

/// Charges a new stream to the connection's latest caller. A few streams that do not fit get an
/// overdraft, because they may have another caller or be urgent. The request layer checks them again.
fn stream_charge(
    connection: &Connection,
    streams: &Streams,
    request: &Request<RequestBody>,
    is_alone: bool,
) -> Option<StreamCharge> {
    let headers = request.headers().len() as u64;
    let bytes = STREAM_BYTES + headers * HEADER_BYTES + head_bytes(request);
    let purpose = if streams.has_queue() { Purpose::Waiting } else { Purpose::Essential };
    let mut memory = connection.charge();
    if memory.try_resize(bytes, purpose).is_ok() {
        return Some(StreamCharge { memory, overdraft: None });
    }
    if !is_alone && !streams.is_authenticated() {
        return None;
    }
    let overdraft = streams.try_overdraft()?;
    memory.resize(bytes);
    Some(StreamCharge { memory, overdraft: Some(overdraft) })
}
