//! Keeps a view for a long response, within a memory limit.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::JoinHandle;

use super::context::RequestContext;
use replica::node::Handle;
use replica::tasks;
use state::View;

/// How often the limit is checked.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a client may still read the rest of a value after its view was given up.
const GRACE: Duration = Duration::from_secs(20);

/// A view that has the state after some revision. As long as it is in use, changed pages stay in
/// memory. Once these are more than `limits.pinned_bytes`, it moves on to the newest snapshot, even
/// if its client reads nothing meanwhile. If the history no longer has the revision by then, the
/// view is given up.
///
/// The oldest snapshot in use decides how much stays in memory. So the limit holds for all clients
/// together.
#[derive(Debug)]
pub struct PinnedView {
    pinned: Arc<Mutex<Pinned>>,
    timer: JoinHandle<()>,
}

#[derive(Debug)]
struct Pinned {
    view: Option<View>,
    /// The revision that is read, or `None` if this view cannot be replaced by a newer one.
    revision: Option<u64>,
    handle: Handle,
    /// The value of `written_bytes` from which on the view is too old.
    end: u64,
    limit: u64,
    is_given_up: bool,
    /// The client has received part of a value that a newer view may no longer have.
    is_within_value: bool,
}

impl Pinned {
    /// Enforces the limit, and returns whether the view is still usable.
    fn renew(&mut self) -> bool {
        let written = self.handle.written_bytes();
        if written > self.end && !self.is_given_up {
            let newest = self.handle.stale_view();
            let has = |revision| newest.revision() >= revision && newest.kept(revision).is_ok();
            if self.revision.is_some_and(has) {
                self.end = written.saturating_add(self.limit);
                self.view = Some(newest);
            } else {
                self.is_given_up = true;
            }
        }
        !self.is_given_up
    }
}

impl PinnedView {
    /// Pins `view` for reading the state at `revision`. With `None`, no newer view can replace it.
    pub fn new(view: View, revision: Option<u64>, context: &RequestContext) -> Self {
        let (handle, limit) = (context.handle.clone(), context.config.limits.pinned_bytes);
        let (view, end) = (Some(view), handle.written_bytes().saturating_add(limit));
        let mut applied = handle.applied();
        let (is_given_up, is_within_value) = (false, true);
        let pinned = Pinned { view, revision, handle, end, limit, is_given_up, is_within_value };
        let pinned = Arc::new(Mutex::new(pinned));
        let kept = pinned.clone();
        let timer = tasks::spawn(async move {
            // Only entries write pages.
            while applied.changed().await.is_ok() && lock(&kept).renew() {
                tokio::time::sleep(PAUSE).await;
            }
            if lock(&kept).is_within_value {
                tokio::time::sleep(GRACE).await;
            }
            lock(&kept).view = None;
        });
        Self { pinned, timer }
    }

    /// Records whether the client has received only part of a value. Initially true.
    pub fn set_within_value(&self, is_within_value: bool) {
        lock(&self.pinned).is_within_value = is_within_value;
    }

    /// Keeps `view` for another revision. `false`: another view is pinned by now, or none.
    pub(crate) fn keep(&self, view: &View, revision: Option<u64>) -> bool {
        let mut pinned = lock(&self.pinned);
        let is_same = |pinned: &View| pinned.applied() == view.applied();
        let is_kept = !pinned.is_given_up && pinned.view.as_ref().is_some_and(is_same);
        if is_kept {
            pinned.revision = revision;
        }
        is_kept
    }

    /// The view, unless it was given up.
    pub fn view(&self) -> Option<View> {
        let mut pinned = lock(&self.pinned);
        if !pinned.renew() {
            pinned.view = None;
        }
        pinned.view.clone()
    }

    /// The view, also for a while after it was given up.
    #[inline]
    pub fn last_view(&self) -> Option<View> {
        lock(&self.pinned).view.clone()
    }
}

fn lock(pinned: &Mutex<Pinned>) -> MutexGuard<'_, Pinned> {
    pinned.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for PinnedView {
    fn drop(&mut self) {
        self.timer.abort();
        // The timer may keep its reference for a moment.
        lock(&self.pinned).view = None;
    }
}
