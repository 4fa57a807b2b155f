//! Discards the rest of an HTTP/2 request's body before a response that did not need it, such as 401.
//!
//! `h2` would otherwise reset the stream after the response. RFC 9113, 8.1 allows that, but curl 7.88
//! then drops the response and reports a framing error.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, Request, header};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{ResponseFuture, Routes, Streams};
use crate::request::extract::content_length;

/// The limits on the discarded body, and on the response's delay.
const LENGTH_MAX: u64 = 16 << 20;
const WAIT: Duration = Duration::from_secs(1);

/// Passes a request to its route.
pub(super) fn call<B>(
    routes: &Routes,
    streams: &Arc<Streams>,
    request: Request<B>,
) -> ResponseFuture
where
    B: HttpBody<Data = Bytes, Error = h2::Error> + Send + Unpin + 'static,
{
    if !has_short_body(request.headers()) {
        return routes.call(request.map(Body::new));
    }
    let (sender, mut returned) = oneshot::channel();
    let handler = routes.call(request.map(|body| Body::new(ReturnOnDrop(Some((body, sender))))));
    let streams = Arc::clone(streams);
    Box::pin(async move {
        let response = handler.await;
        if let Ok(body) = returned.try_recv()
            && let Some(_permit) = streams.try_discard()
        {
            // Boxed, so that other requests do not pay for its size.
            let _ = Box::pin(timeout(WAIT, discard(body))).await;
        }
        response
    })
}

/// With `Expect`, the client holds the body back. gRPC requests have no length.
fn has_short_body(headers: &HeaderMap) -> bool {
    content_length(headers).is_some_and(|it| it <= LENGTH_MAX)
        && !headers.contains_key(header::EXPECT)
}

async fn discard(mut body: impl HttpBody + Unpin) {
    while body.frame().await.is_some_and(|frame| frame.is_ok()) {}
}

/// A body that is sent to a channel if it is dropped before its end.
struct ReturnOnDrop<B: HttpBody>(Option<(B, oneshot::Sender<B>)>);

impl<B: HttpBody> Drop for ReturnOnDrop<B> {
    fn drop(&mut self) {
        if let Some((body, sender)) = self.0.take_if(|(body, _)| !body.is_end_stream()) {
            let _ = sender.send(body);
        }
    }
}

impl<B: HttpBody + Unpin> HttpBody for ReturnOnDrop<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        self.0.as_mut().map_or(Poll::Ready(None), |(body, _)| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }
}
