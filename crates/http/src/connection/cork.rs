//! Coalesces what a task writes in one poll into one system call. `h2` itself flushes after each
//! body of 256 bytes or more.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufWriter, ReadBuf};
use tokio::task::coop::unconstrained;

/// The buffer size. Larger writes bypass the buffer.
const BUFFER: usize = 16 << 10;

/// A stream that leaves flushing to its [`Flusher`]. Dropping it closes the stream.
pub(super) struct Corked<S>(Arc<Mutex<BufWriter<S>>>);

/// Flushes a [`Corked`] stream.
pub(super) struct Flusher<S>(Weak<Mutex<BufWriter<S>>>);

pub(super) fn cork<S: AsyncWrite>(stream: S) -> (Corked<S>, Flusher<S>) {
    let stream = Arc::new(Mutex::new(BufWriter::with_capacity(BUFFER, stream)));
    let flusher = Flusher(Arc::downgrade(&stream));
    (Corked(stream), flusher)
}

impl<S: AsyncWrite + Unpin> Flusher<S> {
    pub(super) fn has_output(&self) -> bool {
        self.0.upgrade().is_some_and(|stream| !Corked(stream).lock().buffer().is_empty())
    }

    /// Sends as much as the socket takes now.
    pub(super) async fn flush_now(&self) {
        poll_fn(|context| {
            self.flush(context);
            Poll::Ready(())
        })
        .await;
    }

    /// Call it whenever the future that uses the stream waits.
    pub(super) fn flush(&self, context: &mut Context<'_>) {
        if let Some(stream) = self.0.upgrade().map(Corked) {
            // Flushes even if the future has exhausted tokio's cooperative budget. After an error,
            // its next read or write finds the connection closed.
            drop(pin!(unconstrained(stream.lock().flush())).poll(context));
        }
    }
}

impl<S> Corked<S> {
    fn lock(&self) -> MutexGuard<'_, BufWriter<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Corked<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_shutdown(context)
    }
}
