//! How a stopping node sends the client of one connection to another node.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::SetOnce;

use super::context::RequestContext;
use replica::node::ReadError;

/// The two steps in which a connection is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Releasing {
    /// The connection takes no further request, and its long polls and lock waits end.
    Requests,
    /// Its watches and other streams end too.
    Streams,
}

/// Shared by a connection and its requests.
#[derive(Debug, Default)]
pub struct Release {
    requests: SetOnce<()>,
    streams: SetOnce<()>,
    /// The requests and streams that may last until their release.
    waiters: AtomicUsize,
    ends_at_next_wait: AtomicBool,
}

/// Counts in [`Release::waiters`] until it is dropped.
struct Waiter<'a>(&'a AtomicUsize);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Release {
    /// Takes this step and the one before it, unless they were taken already.
    pub fn advance_to(&self, step: Releasing) {
        let _ = self.requests.set(());
        if step == Releasing::Streams {
            let _ = self.streams.set(());
        }
    }

    /// Releases the connection as soon as it gets a waiter. A client whose watch has ended may retry on
    /// its other connection to this node, and those watches would all end together.
    pub fn end_at_next_wait(&self) {
        self.ends_at_next_wait.store(true, Ordering::Relaxed);
    }

    /// Whether the client has a watch, a long poll or the like, which it will reopen elsewhere at once.
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        self.waiters.load(Ordering::Relaxed) > 0
    }

    pub async fn reached(&self, step: Releasing) {
        match step {
            Releasing::Requests => self.requests.wait().await,
            Releasing::Streams => self.streams.wait().await,
        };
    }

    /// Like [`Self::reached`], but counts as a waiter meanwhile.
    pub async fn wait(&self, step: Releasing) {
        if self.ends_at_next_wait.load(Ordering::Relaxed) {
            self.advance_to(Releasing::Streams);
        }
        self.waiters.fetch_add(1, Ordering::Relaxed);
        let _waiter = Waiter(&self.waiters);
        self.reached(step).await;
    }
}

impl RequestContext {
    /// Whether a shutdown lets the request's connection begin no further work.
    pub(crate) fn is_released(&self) -> bool {
        self.origin.release.as_ref().is_some_and(|it| it.requests.initialized())
    }

    /// Waits until a shutdown has brought the request's connection to `step`.
    pub fn released(&self, step: Releasing) -> impl Future<Output = ()> + Send + use<> {
        let release: Option<Arc<Release>> = self.origin.release.clone();
        async move {
            match release {
                Some(release) => release.wait(step).await,
                None => pending().await,
            }
        }
    }

    /// Waits until the client has to use another node, because this one shuts down or is unavailable.
    pub async fn leaving(&self, step: Releasing) -> ReadError {
        tokio::select! {
            why = self.handle.leaving() => why,
            () = self.released(step) => ReadError::Draining,
        }
    }
}
