//! Passes the request of an HTTP/2 stream to its route, and sends the response with flow control.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, UNIX_EPOCH};

use axum::body::{Body, HttpBody};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, Request, Response, header};
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Frame;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::arrival::{Arrival, Client};
use super::buffered::Buffered;
use super::deadlines::{DisconnectSignal, WriteStall, read_by};
use super::framing::CutHead;
use super::stall::StallTimer;
use super::{Routes, Streams, forbid_embedding, unread_body};
use crate::grpc::{self, GRPC};
use replica::node::wall_ms;
use service::admission::{ByteShare, Charge};
use settings::Config;
use telemetry::logs::REQUEST_ID;

/// Bytes of one response that may wait for the socket.
pub(super) const SEND_BUFFER: usize = 256 << 10;

/// What a new stream holds of `limits.memory`; see the same fields of [`StreamRequest`].
pub(super) struct StreamCharge {
    pub(super) memory: Charge,
    pub(super) overdraft: Option<OwnedSemaphorePermit>,
}

/// A request with the stream for its response.
pub(super) struct StreamRequest {
    pub(super) head: Parts,
    pub(super) body: RequestBody,
    pub(super) respond: SendResponse<Bytes>,
    pub(super) memory: Charge,
    /// Set if `memory` exceeds the share of the connection's latest caller.
    pub(super) overdraft: Option<OwnedSemaphorePermit>,
}

impl StreamRequest {
    /// Boxed, because its future would otherwise have room for it until it ends.
    pub(super) fn new(
        request: Request<RequestBody>,
        respond: SendResponse<Bytes>,
        StreamCharge { memory, overdraft }: StreamCharge,
    ) -> Box<Self> {
        let (head, body) = request.into_parts();
        Box::new(Self { head, body, respond, memory, overdraft })
    }
}

/// Answers the requests of one connection.
pub(super) struct Responder {
    pub(super) routes: Routes,
    pub(super) client: Client,
    pub(super) config: Arc<Config>,
    pub(super) streams: Arc<Streams>,
}

impl Responder {
    pub(super) fn cut(&self, head: &Parts) -> Option<CutHead> {
        (head.headers.len() > self.config.limits.headers as usize).then_some(CutHead::Lines)
    }

    pub(super) async fn answer(&self, mut request: Box<StreamRequest>) {
        let Self { routes, client, config, streams } = self;
        let disconnect = DisconnectSignal::default();
        let permit = Arrival::new(client, self.cut(&request.head), disconnect.clone())
            .attach(&mut request.head.extensions);
        tokio::select! {
            biased;
            slot = streams.slot() => permit.hold_slot(slot),
            _ = poll_fn(|context| request.respond.poll_reset(context)) => return,
        }
        let is_post = request.head.method == Method::POST;
        let (mut handler, mut respond) = {
            let StreamRequest { head, body, respond, memory, overdraft } = *{ request };
            permit.hold_memory(memory, overdraft);
            (unread_body::call(routes, streams, Request::from_parts(head, body)), respond)
        };
        let mut abandoned = None;
        let head_sent = poll_fn(|context| {
            if let Poll::Ready(Ok(response)) = handler.as_mut().poll(context) {
                if abandoned.is_some() {
                    return Poll::Ready(None);
                }
                return Poll::Ready(send_head(response, is_post, config, &mut respond));
            }
            if abandoned.is_none() && respond.poll_reset(context).is_ready() {
                disconnect.raise();
                abandoned = Some(streams.abandon());
            }
            Poll::Pending
        });
        let Some(body) = head_sent.await else { return };
        drop(handler);
        if let Some(memory) = permit.take_memory() {
            send_body(body, memory, self).await;
        }
    }
}

/// Marks the response to a request that has had no effect. On HTTP/2, `REFUSED_STREAM` replaces it.
#[derive(Clone, Copy, Debug)]
pub struct RefusedStream;

/// The rest of a response whose head is sent.
pub(super) struct UnsentBody {
    body: Body,
    stream: SendStream<Bytes>,
    stall: WriteStall,
    /// It is a watch or another stream of events.
    is_endless: bool,
}

/// Returns `None` if there is no body or the stream was reset.
fn send_head(
    response: Response<Body>,
    is_post: bool,
    config: &Config,
    respond: &mut SendResponse<Bytes>,
) -> Option<UnsentBody> {
    let (mut head, body) = response.into_parts();
    if head.extensions.get::<RefusedStream>().is_some() {
        respond.send_reset(Reason::REFUSED_STREAM);
        return None;
    }
    let own_stall = head.extensions.remove::<WriteStall>();
    let is_endless = own_stall.is_some();
    let stall = own_stall.unwrap_or_else(|| default_stall(config));
    head.headers.remove(header::CONNECTION);
    // The request id is unique, so keep it out of the HPACK table, where it would evict headers
    // that repeat.
    if let Some(id) = head.headers.get_mut(const { HeaderName::from_static(REQUEST_ID) }) {
        id.set_sensitive(true);
    }
    // gRPC responses never reach a browser or a cache. The content type alone is not enough to
    // recognize them, because a stored value may have it too.
    if !is_post || head.headers.get(header::CONTENT_TYPE).is_none_or(|kind| kind != GRPC) {
        forbid_embedding(&mut head.headers);
        let now = UNIX_EPOCH + Duration::from_millis(wall_ms());
        if let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(now)) {
            head.headers.append(header::DATE, date);
        }
    }
    let is_empty = body.is_end_stream();
    let stream = respond.send_response(Response::from_parts(head, ()), is_empty).ok()?;
    if is_empty {
        return None;
    }
    Some(UnsentBody { body, stream, stall, is_endless })
}

fn default_stall(config: &Config) -> WriteStall {
    WriteStall { limit: config.http.write_timeout, cut_off: metrics::Counter::noop() }
}

/// Sends a successful gRPC response without the cost of a [`Body`]. Returns one only if the
/// stream's window is too small, or the message is large enough for a charge.
pub(super) fn send_unary(
    mut id: HeaderValue,
    message: Bytes,
    config: &Config,
    respond: &mut SendResponse<Bytes>,
) -> Option<UnsentBody> {
    let mut head = grpc::response(GRPC, ());
    id.set_sensitive(true);
    head.headers_mut().insert(const { HeaderName::from_static(REQUEST_ID) }, id);
    let mut stream = respond.send_response(head, false).ok()?;
    stream.reserve_capacity(message.len());
    if stream.capacity() < message.len() || message.len() > ByteShare::SMALL {
        let body = Full::new(message).with_trailers(async { Some(Ok(grpc::ok_trailers())) });
        let stall = default_stall(config);
        return Some(UnsentBody { body: Body::new(body), stream, stall, is_endless: false });
    }
    stream.send_data(message, false).ok()?;
    stream.send_trailers(grpc::ok_trailers()).ok()?;
    None
}

/// Sends a body as fast as the client opens its window. `memory` is the charge for the stream.
pub(super) async fn send_body(mut unsent: UnsentBody, memory: Charge, responder: &Responder) {
    if let Err(error) = send_frames(&mut unsent, &memory, responder).await {
        unsent.stream.send_reset(error.reason().unwrap_or(Reason::INTERNAL_ERROR));
    }
}

async fn send_frames(
    UnsentBody { body, stream, stall, is_endless }: &mut UnsentBody,
    memory: &Charge,
    Responder { client, streams, .. }: &Responder,
) -> Result<(), h2::Error> {
    let mut due = Instant::now();
    loop {
        let frame = poll_fn(|context| match Pin::new(&mut *body).poll_frame(context) {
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
        if data.len() > ByteShare::SMALL || streams.buffered.is_blocked() {
            let charge = if *is_endless { memory.for_events() } else { memory.another() };
            streams.has_events.fetch_or(*is_endless, Ordering::Relaxed);
            data = client.connection.hold(charge, data).ok_or(Reason::INTERNAL_ERROR)?;
        }
        while !data.is_empty() {
            stream.reserve_capacity(data.len().min(SEND_BUFFER));
            let mut room = stream.capacity();
            if room == 0 {
                let _stalled = streams.stall();
                let end = due.max(Instant::now()) + stall.limit;
                let mut timer = StallTimer::start(stall.limit, *is_endless);
                let opened = poll_fn(|context| {
                    if let Poll::Ready(opened) = stream.poll_capacity(context) {
                        return Poll::Ready(opened.unwrap_or_else(|| Err(Reason::CANCEL.into())));
                    }
                    let is_congested = || *is_endless && memory.is_congested();
                    ready!(timer.poll_expired(context, Some(end), is_congested));
                    stall.cut_off.increment(1);
                    // After CANCEL, the clients of etcd would not resume their watches.
                    Poll::Ready(Err(Reason::INTERNAL_ERROR.into()))
                });
                room = opened.await?;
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
pub(super) struct RequestBody {
    stream: RecvStream,
    peeked: Option<Result<Frame<Bytes>, h2::Error>>,
    buffered: Arc<Buffered>,
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let context = &mut Context::from_waker(Waker::noop());
        loop {
            match self.stream.poll_data(context) {
                Poll::Ready(Some(Ok(data))) => {
                    self.buffered.note_consumed(data.len());
                    drop(self.stream.flow_control().release_capacity(data.len()));
                }
                Poll::Ready(None) => return,
                Poll::Ready(Some(Err(_))) | Poll::Pending => {
                    return self.buffered.note_dropped(self.stream.stream_id().as_u32());
                }
            }
        }
    }
}

impl RequestBody {
    pub(super) fn new(stream: RecvStream, buffered: &Arc<Buffered>) -> Self {
        Self { stream, peeked: None, buffered: Arc::clone(buffered) }
    }

    /// The body, if all of it has arrived in one frame. It can still be read afterwards.
    pub(super) fn peek_complete(&mut self) -> Option<&Bytes> {
        if let Poll::Ready(frame) =
            Pin::new(&mut *self).poll_frame(&mut Context::from_waker(Waker::noop()))
        {
            self.peeked = frame;
        }
        let Some(Ok(frame)) = &self.peeked else { return None };
        if self.stream.is_end_stream() { frame.data_ref() } else { None }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(frame) = self.peeked.take() {
            return Poll::Ready(Some(frame));
        }
        let Some(data) = ready!(self.stream.poll_data(context)?) else { return Poll::Ready(None) };
        self.buffered.note_consumed(data.len());
        self.stream.flow_control().release_capacity(data.len())?;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.peeked.is_none() && self.stream.is_end_stream()
    }
}
