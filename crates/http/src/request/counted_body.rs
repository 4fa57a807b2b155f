//! Request and response bodies that count in `limits.in_flight_bytes`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use hyper::body::{Frame, SizeHint};

use super::extract;
use crate::connection::Streams;
use service::admission::{ByteShare, limit_reached};
use service::{ApiError, RequestContext, admission};

/// What happens to a request body when the budget cannot take its next bytes.
#[derive(Clone, Copy, Debug)]
pub enum WhenFull<'a> {
    Reject,
    /// Wait for at most this long in total, as one of these HTTP/2 streams.
    Wait(Duration, Option<&'a Streams>),
}

/// Reads a body that may be large. Keep the share until the request is answered.
pub async fn read_body(
    context: &RequestContext,
    headers: &HeaderMap,
    body: Body,
    limit: u64,
) -> Result<(Bytes, ByteShare), ApiError> {
    let mut share = admission::share(context);
    let bytes = read_body_into(context, &mut share, headers, body, limit, WhenFull::Reject).await?;
    Ok((bytes, share))
}

/// Like [`read_body`], counting the body in an existing `share`.
pub async fn read_body_into(
    context: &RequestContext,
    share: &mut ByteShare,
    headers: &HeaderMap,
    body: Body,
    limit: u64,
    when_full: WhenFull<'_>,
) -> Result<Bytes, ApiError> {
    let mut reader = extract::BodyReader::new(headers, body, limit, &context.config.http);
    let mut waited = Duration::ZERO;
    let read = async {
        while let Some(bytes) = reader.next_length(waited).await? {
            match (share.try_grow_to(bytes), when_full) {
                (Ok(()), _) => {}
                (Err(_), WhenFull::Reject) => share.grow_to(bytes)?,
                (Err(_), WhenFull::Wait(timeout, streams)) => {
                    let start = Instant::now();
                    let pause = OptionFuture::from(streams.map(Streams::pause));
                    Box::pin(share.wait_to_grow(bytes, pause, timeout.saturating_sub(waited)))
                        .await?;
                    waited += start.elapsed();
                }
            }
        }
        Ok(())
    };
    read.await.inspect_err(|error| {
        if let ApiError::TooLarge { .. } = error {
            let is_value = limit == context.config.limits.value;
            limit_reached(if is_value { "limits.value" } else { "limits.txn_bytes" });
        }
    })?;
    Ok(reader.finish())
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
