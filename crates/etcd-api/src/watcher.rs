//! The changes of some keys, in whole revisions. A client of etcd resumes after the revision of its
//! last event, so it must never get a part of one.

use std::future::poll_fn;
use std::task::{Poll, Waker, ready};

use super::call::{Call, SHORT};
use super::error::{Code, Error, Result};
use etcd_proto::Message as _;
use etcd_proto::messages::Event;
use replica::node::ReadError;
use replica::node::watch::PastError;
use service::admission::ByteShare;
use service::watches::{Cursor, CursorError, Revisions};
use service::{ApiError, Reader, admission};
use state::{Change, Gone, KeyRange};

pub(super) struct Watcher {
    cursor: Cursor,
    /// The start revision was compacted, even if this node still has those changes in memory.
    gone: Option<Gone>,
    ranges: Vec<KeyRange>,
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
    /// Starts after `position`. `reader` must cover these keys.
    pub(super) async fn new(
        call: &Call,
        reader: &Reader,
        ranges: Vec<KeyRange>,
        position: u64,
    ) -> Result<Self> {
        let selectors: Vec<_> = ranges.iter().cloned().map(Into::into).collect();
        let mut timeout = call.timeout;
        let permit = admission::watch_permit(call, &selectors, &mut timeout).await?;
        Ok(Self {
            cursor: Cursor::new(permit, reader.clone(), selectors, position),
            gone: reader.newest_view(call).ok().and_then(|view| view.kept(position).err()),
            ranges,
        })
    }

    /// All changes up to this revision were returned.
    pub(super) fn position(&self) -> u64 {
        self.cursor.position()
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
        if let Err(error) = self.cursor.reader().check(call) {
            return Ok(Next::Denied(error));
        }
        if let Some(gone) = self.gone {
            if !self.skip_unchanged(call).await? {
                return Ok(Next::Gone(gone.oldest));
            }
            self.gone = None;
        }
        let (mut events, mut bytes, mut share) = (Vec::new(), 0, call.answer_share());
        loop {
            let upto = end.unwrap_or(u64::MAX);
            let read = poll_fn(|cx| self.cursor.poll_whole(call, SHORT, upto, waker, cx));
            let Revisions { revisions, last, is_complete } = match (read.await, end) {
                (Ok(Some(revisions)), _) => revisions,
                (Ok(None), Some(end)) if self.position() < end => {
                    self.cursor.wait_for(end).await;
                    continue;
                }
                (Ok(None), _) => return Ok(Next::Nothing),
                (Err(CursorError::Denied(error)), _) => return Ok(Next::Denied(error)),
                (Err(CursorError::History(PastError::Gone(_))), _)
                    if self.skip_unchanged(call).await? =>
                {
                    continue;
                }
                (Err(CursorError::History(error)), _) => return oldest(error).map(Next::Gone),
            };
            let changes = revisions.iter().flat_map(|it| &it.changes).map(|cached| &cached.change);
            for event in changes.filter(|change| self.cursor.wants(&change.key)).filter_map(&show) {
                bytes += size_of::<Event>() + event.size();
                events.push(event);
            }
            if call.check_size(bytes).is_err() {
                return Ok(Next::Gone(last));
            }
            if call.reserve(&mut share, bytes).is_err() {
                // The changes are read again after the wait.
                self.cursor.return_to(events[0].kv.mod_revision.cast_unsigned());
                drop(revisions);
                (events, bytes) = (Vec::new(), 0);
                share.shrink_to(0);
                let deadline = admission::wait_deadline(call.local_timeout);
                let waited = admission::wait_for_share(call, &mut share, deadline).await;
                // This code makes the client reconnect and resume.
                waited.map_err(|error| Error::from(error).with_code(Code::Unavailable))?;
            } else if is_complete {
                share.leave_queue();
                self.cursor.sent(events.len() as u64);
                return Ok(Next::Events(events, share));
            }
        }
    }

    /// etcd keeps its history until a client compacts it, so its clients do not expect a quiet watch to be
    /// cancelled. Some of them then miss a change.
    async fn skip_unchanged(&mut self, call: &Call) -> Result<bool> {
        let skipped = self.cursor.skip_unchanged(call, &self.ranges).await;
        // This code makes the client reconnect and resume.
        skipped.map_err(|error| Error::from(error).with_code(Code::Unavailable))
    }

    /// Waits for the next revision that changes one of the keys. If the history has lost some, it
    /// returns the oldest that is left.
    pub(super) async fn changed(mut self, call: &Call) -> Result<u64> {
        loop {
            let read = poll_fn(|cx| {
                let polled = self.cursor.poll_whole(call, 1, u64::MAX, cx.waker(), cx);
                ready!(polled).transpose().map_or(Poll::Pending, Poll::Ready)
            });
            match read.await {
                Ok(Revisions { revisions, .. }) => {
                    if let Some(first) = revisions.first() {
                        return Ok(first.revision);
                    }
                }
                Err(CursorError::Denied(error)) => return Err(error.into()),
                Err(CursorError::History(error)) => return oldest(error),
            }
        }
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
