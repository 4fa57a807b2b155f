//! Request and response bodies that count in `limits.in_flight_bytes`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use hyper::body::{Frame, SizeHint};
use tokio::time::Instant;

use super::extract;
use crate::connection::{Arrival, Streams};
use service::admission::{ByteShare, limit_reached};
use service::{ApiError, RequestContext, admission};

/// Reads a body that may be large. Keep the share until the request is answered. Any wait for memory
/// is deducted from `timeout`.
pub fn read_body<'a>(
    context: &'a RequestContext,
    head: &'a Parts,
    body: Body,
    limit: u64,
    timeout: &'a mut Duration,
) -> impl Future<Output = Result<(Bytes, ByteShare), ApiError>> {
    let streams = || head.extensions.get::<Arrival>()?.client.streams.as_deref();
    read_body_of(context, &head.headers, streams, body, limit, timeout)
}

/// Like [`read_body`]. `streams` finds those of the request's HTTP/2 connection.
pub async fn read_body_of<'a>(
    context: &RequestContext,
    headers: &HeaderMap,
    streams: impl Fn() -> Option<&'a Streams>,
    body: Body,
    limit: u64,
    timeout: &mut Duration,
) -> Result<(Bytes, ByteShare), ApiError> {
    let mut reader = extract::BodyReader::new(headers, body, limit, &context.config.http);
    let (mut share, mut waited) = (admission::share(context), Duration::ZERO);
    loop {
        let length = reader.next_length(waited).await.inspect_err(|error| {
            if let ApiError::TooLarge { .. } = error {
                let is_value = limit == context.config.limits.value;
                limit_reached(if is_value { "limits.value" } else { "limits.txn_bytes" });
            }
        })?;
        let is_complete = length.is_none();
        if share.receive(length.unwrap_or(share.bytes()), is_complete).is_err() {
            // Wait for all of it. Partial bodies would fill the budget, and finish only one by one.
            if let Some(whole) =
                reader.announced(headers).filter(|it| !is_complete && Some(*it) > length)
            {
                drop(share.receive(whole, false));
            }
            let (start, deadline) = (Instant::now(), admission::wait_deadline(*timeout) - waited);
            // Boxed, so that other requests do not pay for its size.
            Box::pin(wait_to_receive(context, &mut share, streams(), deadline)).await?;
            waited += start.elapsed();
        }
        if is_complete {
            *timeout = timeout.saturating_sub(waited);
            return Ok((reader.finish(), share));
        }
    }
}

/// Waits after [`ByteShare::receive`] has failed. The connection's other `streams` continue.
pub async fn wait_to_receive(
    context: &RequestContext,
    share: &mut ByteShare,
    streams: Option<&Streams>,
    deadline: Instant,
) -> Result<(), ApiError> {
    let _paused = OptionFuture::from(streams.map(Streams::pause)).await;
    admission::wait_for_share(context, share, deadline).await?;
    share.leave_queue();
    Ok(())
}

/// Counts the response body in `share` until the connection has sent it.
#[inline]
pub fn counted_response(share: ByteShare, response: Response) -> Response {
    if response.body().size_hint().lower() <= ByteShare::SMALL as u64 {
        return response;
    }
    response.map(|body| Body::new(CountedBody { body, share: Some(share) }))
}

/// A single-frame body that moves its share into the frame. The connection drops the body once it
/// has the frame, but drops the frame only after sending it.
struct CountedBody {
    body: Body,
    share: Option<ByteShare>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let Some(share) = self.share.take() else { return Poll::Ready(frame) };
        Poll::Ready(
            frame.map(|frame| frame.map(|frame| frame.map_data(|bytes| share.count(bytes)))),
        )
    }

    #[inline]
    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    #[inline]
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {

    use http_body_util::BodyExt as _;

    use super::*;
    use service::admission::ByteBudget;

    #[tokio::test]
    async fn a_response_counts_until_it_is_sent() {
        let of = ByteBudget::new("test", 100_000);
        let mut share = of.test_share();
        share.reserve(7).expect("room");
        let response = counted_response(share, Response::new(Body::from(vec![b'x'; 50_000])));
        let mut body = response.into_body();
        assert_eq!(body.size_hint().exact(), Some(50_000));
        let frame = body.frame().await.expect("a frame").expect("no error");
        drop(body);
        assert_eq!(of.total(), 50_000, "the connection has yet to send it");
        drop(frame);
        assert_eq!(of.total(), 0);
        let mut share = of.test_share();
        share.reserve(50_000).expect("room");
        let short = counted_response(share, Response::new(Body::from("short")));
        assert_eq!(of.total(), 0, "a short answer is not counted");
        drop(short);
    }
}
