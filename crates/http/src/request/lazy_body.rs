//! A response body that is produced piece by piece, each when the connection has room for it. A
//! client that stops reading causes no work, and only the position to continue from stays in
//! memory.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;

/// Produces one piece and the state for the next one. `None`: the body is complete. An error closes
/// the connection before the end of the body, so that the client notices.
pub type Step<S> = Pin<Box<dyn Future<Output = io::Result<Option<(Bytes, S)>>> + Send>>;

/// The body that repeated calls of `step` produce, beginning with `state`.
pub fn body<S: Send + 'static>(state: S, step: fn(S) -> Step<S>) -> Body {
    Body::from_stream(PieceStream { pending: Some(step(state)), step })
}

struct PieceStream<S> {
    /// `None`: the body is complete.
    pending: Option<Step<S>>,
    step: fn(S) -> Step<S>,
}

impl<S> futures_util::Stream for PieceStream<S> {
    type Item = io::Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(pending) = &mut self.pending else { return Poll::Ready(None) };
        let made = ready!(pending.as_mut().poll(context));
        self.pending = None;
        Poll::Ready(match made {
            Ok(Some((piece, state))) => {
                self.pending = Some((self.step)(state));
                Some(Ok(piece))
            }
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        })
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    fn down(left: u8) -> Step<u8> {
        Box::pin(async move {
            match left {
                0 => Ok(None),
                9 => Err(io::Error::other("nine")),
                left => Ok(Some((Bytes::copy_from_slice(&[left]), left - 1))),
            }
        })
    }

    #[tokio::test]
    async fn pieces_come_in_order_until_there_are_no_more() {
        let whole = body(3, down).collect().await.expect("no error").to_bytes();
        assert_eq!(&whole[..], [3, 2, 1]);
        let mut broken = body(9, down);
        assert!(broken.frame().await.is_some_and(|frame| frame.is_err()));
        assert!(broken.frame().await.is_none());
    }
}
