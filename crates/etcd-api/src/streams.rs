//! The bodies of calls. The handler of a stream runs within the body of its response, so it only
//! works while the connection has room. A client that reads nothing holds three messages at most.

use std::convert::Infallible;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::{Buf as _, Bytes};
use hyper::body::Frame;
use tokio::sync::mpsc;

use super::call::Call;
use super::error::{Error, JSON, Result};
use etcd_proto::{Codec, Malformed, Message};
use mmapd_http::connection::{InFlightPermit, WriteStall};
use mmapd_http::grpc::{self, GRPC};
use service::admission::{ByteShare, Charge, Purpose};
use service::{ApiError, Releasing, admission, audit};
use telemetry::metrics;

/// The most bytes of a request without values: two of the longest keys in base64, and some more.
pub(super) const SHORT_REQUEST: usize = 16 << 10;

/// The messages that a client sends.
pub(super) struct Requests<Q> {
    codec: Codec,
    /// `None`: it has ended.
    body: Option<Body>,
    unread: Bytes,
    /// The memory of `unread`.
    charge: Charge,
    /// Bytes have arrived since the last attempt to decode a message.
    is_fresh: bool,
    message: PhantomData<Q>,
}

impl<Q: Message + Default> Requests<Q> {
    pub(super) fn new(call: &Call, body: Body) -> Self {
        Self {
            codec: call.codec,
            body: Some(body),
            unread: Bytes::new(),
            charge: admission::empty_charge(call),
            is_fresh: false,
            message: PhantomData,
        }
    }

    /// The next message; `None`: the client sends no more. Nothing is lost if this is cancelled.
    pub(super) async fn next(&mut self) -> Result<Option<Q>> {
        poll_fn(|context| self.poll(context)).await
    }

    /// The next message, if it has arrived.
    pub(super) fn arrived(&mut self) -> Result<Option<Q>> {
        let Poll::Ready(next) = self.poll(&mut Context::from_waker(Waker::noop())) else {
            return Ok(None);
        };
        next
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Q>>> {
        let broken = |why: String| Error::malformed(Malformed::Invalid(why));
        loop {
            if self.is_fresh
                && let Some(message) = self.take()?
            {
                if self.unread.is_empty() {
                    self.unread = Bytes::new();
                    self.charge.resize(0);
                }
                return Poll::Ready(Ok(Some(message)));
            }
            self.is_fresh = false;
            let Some(body) = &mut self.body else {
                let is_whole = self.codec.is_blank(&self.unread);
                let cut = || broken("the last message is truncated".into());
                return Poll::Ready(is_whole.then_some(None).ok_or_else(cut));
            };
            match ready!(Pin::new(body).poll_frame(context)) {
                Some(frame) => {
                    let data = frame.map_err(|error| broken(error.to_string()))?.into_data();
                    self.unread = [&self.unread[..], &data.unwrap_or_default()].concat().into();
                    self.is_fresh = true;
                    if self.unread.len() > ByteShare::SMALL {
                        self.charge.try_resize(self.unread.len() as u64, Purpose::Essential)?;
                    }
                }
                None => self.body = None,
            }
        }
    }

    fn take(&mut self) -> Result<Option<Q>> {
        let len = self.unread.len().min(SHORT_REQUEST);
        let (mut first, mut message) = (self.unread.slice(..len), Q::default());
        if let Some((plain, packed)) =
            self.codec.decompress_first(&first, SHORT_REQUEST).map_err(Error::malformed)?
        {
            self.codec.decode(plain, SHORT_REQUEST, &mut message).map_err(Error::malformed)?;
            self.unread.advance(packed);
            return Ok(Some(message));
        }
        if self.codec.take(&mut first, len, &mut message).map_err(Error::malformed)? {
            self.unread.advance(len - first.len());
            return Ok(Some(message));
        }
        if len == SHORT_REQUEST {
            return Err(ApiError::TooLarge { limit: len as u64, actual: None }.into());
        }
        Ok(None)
    }
}

/// Where the handler of a stream puts its messages.
pub(super) struct Replies<A> {
    codec: Codec,
    sender: mpsc::Sender<Bytes>,
    message: PhantomData<A>,
}

impl<A: Message> Replies<A> {
    /// Waits until the connection has taken the previous message.
    pub(super) async fn send(&self, message: &A) {
        self.send_held(message, None).await;
    }

    /// Waits until the connection has taken the previous message, so that the next is not built early.
    /// Call it before waiting for memory: a handler that is not polled would hold up its queue.
    pub(super) async fn ready(&self) {
        drop(self.sender.reserve().await);
    }

    /// Lets the gateway send its status, for a call whose first message may take arbitrarily long.
    pub(super) async fn accept(&self) {
        if self.codec == Codec::Json {
            drop(self.sender.send(Bytes::new()).await);
        }
    }

    /// The message counts in this share until it is sent.
    pub(super) async fn send_held(&self, message: &A, share: Option<ByteShare>) {
        // The receiver owns the handler, so the channel is still open.
        let Ok(place) = self.sender.reserve().await else { return };
        let bytes = self.codec.encode_part(message);
        place.send(match share {
            Some(share) => share.count(bytes),
            None => bytes,
        });
    }
}

type Handler = Pin<Box<dyn Future<Output = Result<()>> + Send>>;

/// The body of a response: its messages, and then how the call ended.
struct Messages {
    codec: Codec,
    first: Option<Bytes>,
    handler: Option<Handler>,
    sent: Option<mpsc::Receiver<Bytes>>,
    /// Set from the end of the handler until the client is told.
    ending: Option<Result<()>>,
}

impl Messages {
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let mut next = || self.first.take().or_else(|| self.sent.as_mut()?.try_recv().ok());
        if let Some(message) = next() {
            return Poll::Ready(Some(message));
        }
        if let Some(Poll::Ready(ending)) = self.handler.as_mut().map(|it| it.as_mut().poll(context))
        {
            (self.handler, self.ending) = (None, Some(ending));
        }
        match next() {
            None if self.handler.is_some() => Poll::Pending,
            message => Poll::Ready(message),
        }
    }
}

impl HttpBody for Messages {
    type Data = Bytes;
    type Error = Infallible;

    /// A lower bound for a unary response. An exact size would add a `Content-Length`.
    fn size_hint(&self) -> hyper::body::SizeHint {
        let mut hint = hyper::body::SizeHint::new();
        if self.sent.is_none() {
            hint.set_lower(self.first.as_ref().map_or(0, |first| first.len() as u64));
        }
        hint
    }

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, Infallible>>> {
        if let Some(message) = ready!(self.poll_message(context)) {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }

        Poll::Ready(match (self.codec, self.ending.take()) {
            (Codec::Grpc, Some(Ok(()))) => Some(Ok(Frame::trailers(grpc::ok_trailers()))),
            (Codec::Grpc, Some(Err(error))) => Some(Ok(Frame::trailers(error.trailers()))),
            (Codec::Json, Some(Err(error))) => Some(Ok(Frame::data(error.last_line()))),
            (Codec::Json, Some(Ok(()))) | (_, None) => None,
        })
    }
}

fn response(codec: Codec, body: Body) -> Response {
    grpc::response(if codec == Codec::Grpc { GRPC } else { JSON }, body)
}

/// The response with one message.
pub(super) fn single(codec: Codec, message: Bytes) -> Response {
    if codec == Codec::Json {
        return response(codec, message.into());
    }
    let (first, ending) = (Some(message), Some(Ok(())));
    response(codec, Body::new(Messages { codec, first, handler: None, sent: None, ending }))
}

/// A streaming response with the handler's messages. Gateway clients detect errors only by the HTTP
/// status, so their headers are delayed until the first message or [`Replies::accept`]. The call
/// fails if that takes longer than `limit`.
pub(super) async fn many<A, F: Future<Output = Result<()>> + Send + 'static>(
    call: &Call,
    limit: Duration,
    handler: impl FnOnce(Replies<A>) -> F,
) -> Result<Response> {
    let (sender, sent) = mpsc::channel(1);
    let replies = Replies { codec: call.codec, sender, message: PhantomData };
    begin(call, limit, Box::pin(handler(replies)), sent).await
}

async fn begin(
    call: &Call,
    limit: Duration,
    handler: Handler,
    sent: mpsc::Receiver<Bytes>,
) -> Result<Response> {
    let permit = admission::stream_permit(call)?;
    call.permit.iter().for_each(InFlightPermit::give_away);
    let (codec, own) = (call.codec, call.clone());
    let handler: Handler = Box::pin(async move {
        let _permit = permit;
        let ending = own.while_served(Releasing::Streams, handler).await;
        audit::flush(&own, ending.as_ref().err().map(|error| &*error.cause));
        ending
    });
    let mut messages =
        Messages { codec, first: None, handler: Some(handler), sent: Some(sent), ending: None };
    if codec == Codec::Json {
        let first = poll_fn(|context| messages.poll_message(context));
        messages.first = tokio::time::timeout(limit, first).await.map_err(|_| ApiError::TooSlow)?;
        if messages.first.is_none() {
            messages.ending.take().transpose()?;
        }
        messages.first.take_if(|first| first.is_empty());
    }
    let mut response = response(codec, Body::new(messages));
    let cut_off = metrics::install().watch.lagged.clone();
    response.extensions_mut().insert(WriteStall { limit: call.config.watch.patience, cut_off });
    Ok(response)
}
