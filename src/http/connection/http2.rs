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
//! further ones wait here.
//!
//! `h2` limits header lists, and frames that carry nothing. It reads no further frame while it
//! cannot send the response to a `PING` or to `SETTINGS`.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, UNIX_EPOCH};

use axum::body::{Body, HttpBody};
use axum::http::{HeaderName, HeaderValue, Method, Request, Response, header};
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use hyper::body::Frame;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::arrival::{Arrival, Client};
use super::cork::{Corked, Flusher, cork};
use super::deadlines::{AHEAD_MAX, DisconnectSignal, LINGER, WriteStall, read_by};
use super::framing::CutHead;
use super::limits::ConnectionPermit;
use super::stream::Stream;
use super::streams::{Streams, WINDOWS};
use super::{Routes, forbid_embedding};
use crate::config::Config;
use crate::logs::REQUEST_ID;
use crate::node::wall_ms;
use crate::repoll::repolled;

/// How the preface of a client begins (RFC 9113, 3.4). No method of HTTP/1.1 does.
pub(super) const PREFACE: &[u8] = b"PRI";
/// The limits of an unauthenticated connection: concurrent requests, and requests in total. It gets
/// a GOAWAY after a quarter of those.
const UNAUTHENTICATED: (usize, usize) = (32, 512);
/// Memory that `h2` may use to buffer small frames. Lease renewals can fill a stream's window.
const SMALL_FRAMES: usize = 4 << 20;
/// Bytes of one response that may wait for the socket.
const SEND_BUFFER: usize = 256 << 10;
/// Responses are flushed in groups of this size, so the client processes one group while the node
/// produces the next.
const ANSWERS: usize = 16;

/// Serves requests until the client goes, the connection has been idle for too long, or `stopped`
/// resolves and all requests are answered.
pub(super) async fn serve(
    mut stream: Stream,
    routes: Routes,
    client: Client,
    config: Arc<Config>,
    permit: ConnectionPermit,
    stopped: impl Future<Output = ()> + Send,
) -> Result<(), h2::Error> {
    // Limits the wait for unsent responses when the socket accepts nothing.
    stream.limit_silence(Some(config.http.write_timeout + AHEAD_MAX));
    stream.repair_authority();
    let (stream, flusher) = cork(stream);
    let requests = pin!(take_requests(stream, &flusher, routes, client, config, permit, stopped));
    flusher.run(repolled(requests)).await
}

async fn take_requests(
    stream: Corked<Stream>,
    flusher: &Flusher<Stream>,
    routes: Routes,
    mut client: Client,
    config: Arc<Config>,
    permit: ConnectionPermit,
    stopped: impl Future<Output = ()> + Send,
) -> Result<(), h2::Error> {
    let (limits, http) = (&config.limits, &config.http);
    let announced = (limits.streams.saturating_add(limits.watches))
        .saturating_add(config.etcd.streams)
        .min(i32::MAX.cast_unsigned());
    let streams = Arc::new(Streams::new(limits.streams));
    client.streams = Some(Arc::clone(&streams));
    let handshake = Builder::new()
        .max_concurrent_streams(announced)
        .max_pending_accept_reset_streams(limits.streams as usize)
        // Above the configured limit, so that the request layer can reject the headers with a
        // reason.
        .max_header_list_size(u32::try_from(2 * limits.header_bytes).unwrap_or(u32::MAX))
        .initial_window_size(WINDOWS.0)
        .initial_connection_window_size(WINDOWS.1)
        .data_frame_budget(SMALL_FRAMES)
        .max_send_buffer_size(SEND_BUFFER)
        .handshake(stream);
    let Ok(connection) = timeout(http.header_timeout, handshake).await else { return Ok(()) };
    let (mut connection, mut handlers) = (connection?, FuturesUnordered::new());
    // Clients of gRPC connect long before their first call.
    let wait = if permit.is_beyond() { http.header_timeout } else { http.idle_timeout };
    let (mut idle, mut is_closing) = (pin!(sleep(wait)), false);
    let mut stopped = pin!(stopped);
    let (mut has_answers, mut window, mut unauthenticated) = (false, WINDOWS.1, 0);
    let ending = loop {
        let is_idle = handlers.is_empty();
        let accept = poll_fn(|context| {
            if streams.window() != window {
                window = streams.window();
                connection.set_target_window_size(window);
            }
            connection.poll_accept(context)
        });
        let closes = tokio::select! {
            biased;
            () = &mut stopped, if !is_closing => true,
            () = &mut idle, if is_idle => if is_closing { break Ok(()) } else { true },
            accepted = accept => match accepted {
                // A stream that the client has reset may still have its handler.
                Some(Ok((_, mut respond))) if streams.abandoned() / 2 >= limits.streams => {
                    respond.send_reset(Reason::REFUSED_STREAM);
                    true
                }
                Some(Ok((request, respond))) if permit.end_wait() => {
                    if !streams.is_authenticated() {
                        // The requests so far may have credentials, or may be finished at once.
                        while handlers.next().now_or_never().flatten().is_some() {}
                    }
                    unauthenticated = if streams.is_authenticated() { 0 } else { unauthenticated + 1 };
                    let (at_once, total) = UNAUTHENTICATED;
                    if unauthenticated > 0 && (handlers.len() >= at_once || unauthenticated > total) {
                        tracing::debug!("too many requests without credentials on one connection");
                        break Ok(());
                    }
                    handlers.push(answer(&routes, &client, &config, Box::new(request), respond));
                    permit.is_beyond() || unauthenticated > total / 4
                }
                Some(Ok(_)) | None => break Ok(()),
                Some(Err(error)) => break Err(error),
            },
            // `accept` has written the responses.
            () = flusher.flush_now(), if has_answers => {
                has_answers = false;
                false
            }
            _ = handlers.by_ref().take(ANSWERS).count(), if !is_idle => {
                has_answers = !handlers.is_empty();
                if !has_answers {
                    permit.begin_wait();
                    idle.as_mut().reset(Instant::now() + if is_closing { LINGER } else { wait });
                }
                false
            }
        };
        if closes && !std::mem::replace(&mut is_closing, true) {
            connection.graceful_shutdown();
            idle.as_mut().reset(Instant::now() + LINGER);
        }
    };
    // Notify the handlers. The connection keeps its permit until they finish.
    drop(connection);
    handlers.count().await;
    ending
}

/// The request is boxed, because the future would otherwise have room for it until it ends.
async fn answer(
    routes: &Routes,
    client: &Client,
    config: &Config,
    mut request: Box<Request<RecvStream>>,
    mut respond: SendResponse<Bytes>,
) {
    let disconnect = DisconnectSignal::default();
    let cut = (request.headers().len() > config.limits.headers as usize).then_some(CutHead::Lines);
    let permit = Arrival::mark(request.extensions_mut(), client, cut, disconnect.clone());
    if let Some(streams) = &client.streams {
        tokio::select! {
            biased;
            slot = streams.slot() => permit.hold_slot(slot),
            _ = poll_fn(|context| respond.poll_reset(context)) => return,
        }
    }
    let is_post = request.method() == Method::POST;
    let mut handler = routes.call({ request }.map(|body| Body::new(RequestBody(body))));
    let mut abandoned = None;
    let head_sent = poll_fn(|context| {
        if let Poll::Ready(Ok(response)) = handler.as_mut().poll(context) {
            let wanted = abandoned.is_none().then_some(response);
            return Poll::Ready(wanted.and_then(|it| send_head(it, is_post, config, &mut respond)));
        }
        if abandoned.is_none() && respond.poll_reset(context).is_ready() {
            disconnect.raise();
            abandoned = client.streams.as_deref().map(Streams::abandon);
        }
        Poll::Pending
    });
    let Some((body, mut stream, stall)) = head_sent.await else { return };
    drop(handler);
    if let Err(error) = send(body, &mut stream, &stall).await {
        stream.send_reset(error.reason().unwrap_or(Reason::INTERNAL_ERROR));
    }
}

/// Returns the arguments of [`send`], unless there is no body or the stream was reset.
fn send_head(
    response: Response<Body>,
    is_post: bool,
    config: &Config,
    respond: &mut SendResponse<Bytes>,
) -> Option<(Body, SendStream<Bytes>, WriteStall)> {
    let (mut head, body) = response.into_parts();
    let stall = head.extensions.remove().unwrap_or_else(|| WriteStall {
        limit: config.http.write_timeout,
        cut_off: metrics::Counter::noop(),
    });
    head.headers.remove(header::CONNECTION);
    // The request id is unique, so keep it out of the HPACK table, where it would evict headers
    // that repeat.
    if let Some(id) = head.headers.get_mut(const { HeaderName::from_static(REQUEST_ID) }) {
        id.set_sensitive(true);
    }
    // gRPC responses never reach a browser or a cache. The content type alone is not enough to
    // recognize them, because a stored value may have it too.
    if !is_post
        || head.headers.get(header::CONTENT_TYPE).is_none_or(|kind| kind != "application/grpc")
    {
        forbid_embedding(&mut head.headers);
        let now = UNIX_EPOCH + Duration::from_millis(wall_ms());
        let date = HeaderValue::try_from(httpdate::fmt_http_date(now));
        head.headers.extend(date.map(|date| (header::DATE, date)));
    }
    let is_empty = body.is_end_stream();
    let stream = respond.send_response(Response::from_parts(head, ()), is_empty).ok()?;
    (!is_empty).then_some((body, stream, stall))
}

/// Sends a body as fast as the client opens its window.
async fn send(
    mut body: Body,
    stream: &mut SendStream<Bytes>,
    stall: &WriteStall,
) -> Result<(), h2::Error> {
    let mut due = Instant::now();
    loop {
        let frame = poll_fn(|context| match Pin::new(&mut body).poll_frame(context) {
            Poll::Ready(frame) => {
                Poll::Ready(frame.transpose().map_err(|_| Reason::INTERNAL_ERROR))
            }
            Poll::Pending => stream.poll_reset(context).map(|_| Err(Reason::CANCEL)),
        });
        let mut data = match frame.await?.map(Frame::into_data) {
            Some(Ok(data)) => data,
            Some(Err(frame)) => {
                return stream.send_trailers(frame.into_trailers().unwrap_or_default());
            }
            None => return stream.send_data(Bytes::new(), true),
        };
        while !data.is_empty() {
            stream.reserve_capacity(data.len().min(SEND_BUFFER));
            let mut room = stream.capacity();
            if room == 0 {
                let opened = poll_fn(|context| stream.poll_capacity(context));
                let opened =
                    Box::pin(timeout_at(due.max(Instant::now()) + stall.limit, opened)).await;
                let opened = opened.inspect_err(|_| stall.cut_off.increment(1));
                // After CANCEL, the clients of etcd would not resume their watches.
                room = opened.map_err(|_| Reason::INTERNAL_ERROR)?.ok_or(Reason::CANCEL)??;
            }
            let piece = data.split_to(room.min(data.len()));
            due = read_by(due, Instant::now(), piece.len());
            let is_last = data.is_empty() && body.is_end_stream();
            stream.send_data(piece, is_last)?;
            if is_last {
                return Ok(());
            }
        }
    }
}

/// The body of a request. The client may send more as the handler reads it.
struct RequestBody(RecvStream);

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Some(data) = ready!(self.0.poll_data(context)?) else { return Poll::Ready(None) };
        self.0.flow_control().release_capacity(data.len())?;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}
