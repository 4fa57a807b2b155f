//! What the streams of one HTTP/2 connection share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use super::buffered::Buffered;

/// The flow control window of each stream.
pub(super) const STREAM_WINDOW: u32 = 128 << 10;
/// The flow control window of a connection on which no stream waits.
pub(super) const CONNECTION_WINDOW: u32 = 1 << 20;
/// The window of the connection grows for at most this many streams that wait for a slot.
const QUEUED_MAX: u32 = 56;
/// The most streams that wait for a slot while the client does not read its responses.
const QUEUED_UNREAD_MAX: u32 = 8192;
/// The most streams that are accepted although their charge does not fit.
const OVERDRAFTS: usize = 32;

#[derive(Debug)]
pub struct Streams {
    /// One for each of `limits.streams`.
    slots: Arc<Semaphore>,
    overdrafts: Arc<Semaphore>,
    discards: Semaphore,
    /// Streams that wait for a slot.
    queued: AtomicU32,
    /// Streams that wait for memory before they read on.
    paused: AtomicU32,
    /// Streams that the client has reset, and whose handlers still run.
    abandoned: AtomicU32,
    /// Streams whose responses wait for the client to open its window.
    stalled: AtomicU32,
    is_authenticated: AtomicBool,
    /// A watch has sent events that were charged.
    pub(super) has_events: AtomicBool,
    pub(super) buffered: Arc<Buffered>,
}

/// Counts a stream until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted<'a>(&'a AtomicU32);

impl<'a> Counted<'a> {
    /// Yields, so that the task of the connection adjusts the window.
    async fn new(count: &'a AtomicU32) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        let counted = Self(count);
        tokio::task::yield_now().await;
        counted
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Streams {
    pub(super) fn new(slots: u32) -> Self {
        Self {
            slots: Arc::new(Semaphore::new((slots as usize).min(Semaphore::MAX_PERMITS))),
            overdrafts: Arc::new(Semaphore::new(OVERDRAFTS)),
            discards: Semaphore::new(1),
            has_events: AtomicBool::new(false),
            queued: AtomicU32::new(0),
            paused: AtomicU32::new(0),
            abandoned: AtomicU32::new(0),
            stalled: AtomicU32::new(0),
            is_authenticated: AtomicBool::new(false),
            buffered: Arc::default(),
        }
    }

    pub(super) fn try_slot(&self) -> Option<OwnedSemaphorePermit> {
        self.slots.clone().try_acquire_owned().ok()
    }

    pub(super) fn try_overdraft(&self) -> Option<OwnedSemaphorePermit> {
        self.overdrafts.clone().try_acquire_owned().ok()
    }

    /// Only one stream at a time may wait for a body to discard, so rejected requests cannot pile up.
    pub(super) fn try_discard(&self) -> Option<SemaphorePermit<'_>> {
        self.discards.try_acquire().ok()
    }

    /// Waits until fewer than `limits.streams` requests are in progress.
    pub(super) async fn slot(&self) -> Option<OwnedSemaphorePermit> {
        if let Some(slot) = self.try_slot() {
            return Some(slot);
        }
        // Boxed, so that other requests do not pay for its size.
        Box::pin(async {
            let _queued = Counted::new(&self.queued).await;
            self.slots.clone().acquire_owned().await.ok()
        })
        .await
    }

    /// Notes that a stream does not read its body until the result is dropped.
    pub(crate) async fn pause(&self) -> Counted<'_> {
        Counted::new(&self.paused).await
    }

    /// Notes that a handler runs without its client until the result is dropped.
    pub(super) fn abandon(&self) -> Counted<'_> {
        self.abandoned.fetch_add(1, Ordering::Relaxed);
        Counted(&self.abandoned)
    }

    pub(super) fn abandoned(&self) -> u32 {
        self.abandoned.load(Ordering::Relaxed)
    }

    /// Notes that a response waits for its window until the result is dropped.
    pub(super) fn stall(&self) -> Counted<'_> {
        self.stalled.fetch_add(1, Ordering::Relaxed);
        Counted(&self.stalled)
    }

    pub(super) fn has_queue(&self) -> bool {
        self.queued.load(Ordering::Relaxed) > 0
    }

    /// Whether a long queue waits behind unread responses, which hold half of the `slots`.
    pub(super) fn is_jammed(&self, slots: u32) -> bool {
        self.queued.load(Ordering::Relaxed) >= QUEUED_UNREAD_MAX
            && self.stalled.load(Ordering::Relaxed) > slots / 2
    }

    /// The window of the connection. The unread bytes of waiting streams must not use it up, because
    /// those streams wait for the others.
    pub(super) fn window(&self) -> u32 {
        let queued = self.queued.load(Ordering::Relaxed).min(QUEUED_MAX);
        let waiting = queued + self.paused.load(Ordering::Relaxed);
        waiting.saturating_mul(STREAM_WINDOW).saturating_add(CONNECTION_WINDOW).min(1 << 30)
    }

    /// Notes that a caller with some permission uses this connection.
    pub fn authenticate(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::Relaxed)
    }
}
