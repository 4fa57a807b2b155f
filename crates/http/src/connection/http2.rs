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

use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use h2::Reason;
use h2::server::Builder;
use tokio::time::{Instant, sleep, timeout};

use super::Routes;
use super::arrival::Client;
use super::batch::Batcher;
use super::cork::{Corked, Flusher, cork};
use super::deadlines::{AHEAD_MAX, LINGER};
use super::limits::ConnectionPermit;
use super::responder::{Responder, SEND_BUFFER, StreamRequest};
use super::stream::Stream;
use super::streams::{Streams, WINDOWS};
use replica::repoll::repolled;
use settings::Config;

/// How the preface of a client begins (RFC 9113, 3.4). No method of HTTP/1.1 does.
pub(super) const PREFACE: &[u8] = b"PRI";
/// The limits of an unauthenticated connection: concurrent requests, and requests in total. It gets
/// a GOAWAY after a quarter of those.
const UNAUTHENTICATED: (usize, usize) = (32, 512);
/// Memory that `h2` may use to buffer small frames. Lease renewals can fill a stream's window.
const SMALL_FRAMES: usize = 4 << 20;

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
    let responder =
        Responder { routes, client, config: Arc::clone(&config), streams: Arc::clone(&streams) };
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
    let (mut stopped, mut batcher) = (pin!(stopped), Batcher::default());
    let (mut has_answers, mut window, mut unauthenticated) = (false, WINDOWS.1, 0);
    let ending = loop {
        let is_idle = handlers.is_empty() && batcher.is_empty();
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
                        telemetry::log!(DEBUG, "too many requests without credentials on one connection");
                        break Ok(());
                    }
                    let job = batcher.push(&responder, StreamRequest::new(request, respond));
                    handlers.extend(job.map(|job| job.run(&responder)));
                    permit.is_beyond() || unauthenticated > total / 4
                }
                Some(Ok(_)) | None => break Ok(()),
                Some(Err(error)) => break Err(error),
            },
            () = ready(()), if !batcher.is_empty() => {
                handlers.extend(batcher.take().map(|job| job.run(&responder)));
                false
            }
            // `accept` has written the responses.
            () = flusher.flush_now(), if has_answers => {
                has_answers = false;
                false
            }
            () = run_group(&mut handlers), if !is_idle => {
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

/// Runs the handlers until they have sent [`ANSWERS`] responses, or all are finished.
async fn run_group(handlers: &mut FuturesUnordered<impl Future<Output = usize>>) {
    let mut sent = 0;
    while sent < ANSWERS
        && let Some(responses) = handlers.next().await
    {
        sent += responses;
    }
}
