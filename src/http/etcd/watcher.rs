//! The changes of some keys, in whole revisions. A client of etcd resumes after the revision of its
//! last event, so it must never get a part of one.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker, ready};

use super::call::{Call, SHORT};
use super::error::{Code, Result};
use crate::auth::Permission;
use crate::node::ReadError;
use crate::node::watch::{PastError, Piece, Revision, Watch};
use crate::service::admission::ByteShare;
use crate::service::{ApiError, admission, watches};
use etcd::Message as _;
use etcd::messages::Event;
use state::{Change, Gone, KeyRange, View};

pub(super) struct Watcher {
    watch: Watch,
    permissions: Vec<Permission>,
    /// The start revision was compacted, even if this node still has those changes in memory.
    gone: Option<Gone>,
    /// The view with the rest of a partly read revision. It is never held while waiting for the
    /// client.
    view: Option<View>,
}

/// What [`Watcher::next`] finds.
pub(super) enum Next {
    /// The events up to the new position, perhaps none. There may be more.
    Events(Vec<Event>, ByteShare),
    /// No changes yet. The waker is notified when there are some.
    Nothing,
    /// The changes up to this revision cannot be delivered.
    Gone(u64),
    /// The caller may not read the keys any more.
    Denied(ApiError),
}

impl Watcher {
    /// Starts after `position`. The caller must already be authorized to read these keys.
    pub(super) fn new(call: &Call, ranges: Vec<KeyRange>, position: u64) -> Result<Self> {
        let selectors: Vec<_> = ranges.into_iter().map(Into::into).collect();
        Ok(Self {
            permissions: watches::permissions(&selectors),
            watch: admission::watch_permit(call, &selectors)?.watch(selectors, position),
            view: None,
            gone: call.handle.stale_view().kept(position).err(),
        })
    }

    /// All changes up to this revision were returned.
    pub(super) fn position(&self) -> u64 {
        self.watch.position()
    }

    /// The next changes, converted by `show`. If `end` is an applied revision ahead of the watcher,
    /// each call makes progress towards it and returns nothing after it.
    pub(super) async fn next(
        &mut self,
        call: &Call,
        end: Option<u64>,
        waker: &Waker,
        show: impl Fn(&Change) -> Option<Event>,
    ) -> Result<Next> {
        if let Err(error) = call.check(&self.permissions) {
            return Ok(Next::Denied(error));
        }
        if let Some(gone) = self.gone {
            return Ok(Next::Gone(gone.oldest));
        }
        let (mut events, mut bytes, mut share) = (Vec::new(), 0, call.answer_share());
        loop {
            let piece =
                poll_fn(|context| self.watch.poll_next(SHORT, waker, context, || self.view.take()));
            let revisions = match (piece.await, end) {
                (Ok(Some(piece)), _) => self.whole(piece, end),
                (Ok(None), Some(end)) if self.position() < end => {
                    self.watch.wait_for(end).await;
                    continue;
                }
                (Ok(None), _) => return Ok(Next::Nothing),
                (Err(error), _) => return oldest(error).map(Next::Gone),
            };
            let last = if self.view.is_some() {
                self.position() + 1
            } else {
                self.position().min(end.unwrap_or(u64::MAX))
            };
            for event in self.changes(&revisions, last).filter_map(&show) {
                bytes += size_of::<Event>() + event.size();
                events.push(event);
            }
            if call.never_fits(bytes) {
                return Ok(Next::Gone(last));
            }
            // This code makes the client reconnect and resume.
            call.reserve(&mut share, bytes).map_err(|error| error.with_code(Code::Unavailable))?;
            if self.view.is_none() {
                self.watch.rewind(last);
                self.watch.sent(events.len() as u64);
                return Ok(Next::Events(events, share));
            }
        }
    }

    fn changes<'a>(
        &self,
        revisions: &'a [Arc<Revision>],
        last: u64,
    ) -> impl Iterator<Item = &'a Change> {
        let all = revisions.iter().filter(move |it| it.revision <= last).flat_map(|it| &it.changes);
        all.map(|cached| &cached.change).filter(|change| self.watch.wants(&change.key))
    }

    /// Waits for the next revision that changes one of the keys. If the history has lost some, it
    /// returns the oldest that is left.
    pub(super) async fn changed(mut self) -> Result<u64> {
        loop {
            let piece = poll_fn(|context| {
                let polled = self.watch.poll_next(1, context.waker(), context, || self.view.take());
                ready!(polled).transpose().map_or(Poll::Pending, Poll::Ready)
            });
            match piece.await {
                Ok(piece) => {
                    if let Some(first) = self.whole(piece, None).first() {
                        return Ok(first.revision);
                    }
                }
                Err(error) => return oldest(error),
            }
        }
    }

    /// The revisions of a piece. If it completes none, its view is kept for the rest. Otherwise an
    /// incomplete last one is read again later.
    fn whole(&mut self, piece: Piece, end: Option<u64>) -> Vec<Arc<Revision>> {
        let goes_on = piece.after == self.position() && end.is_none_or(|end| piece.after < end);
        self.view = piece.history.map(|(view, _)| view).filter(|_| goes_on);
        if self.view.is_none() {
            self.watch.restart_revision();
        }
        piece.revisions
    }
}

/// The oldest revision that is left, if the history has lost the next changes.
fn oldest(error: PastError) -> Result<u64> {
    match error {
        PastError::Gone(gone) => Ok(gone.oldest),
        PastError::Store(error) => Err(error.into()),
        PastError::Released | PastError::Stopping => Err(ReadError::Draining.into()),
    }
}
