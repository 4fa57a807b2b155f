//! Opens watches. Both APIs then read changes through a [`Cursor`].

use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::time::Instant;

use super::admission;
use super::context::RequestContext;
use super::error::ApiError;
use super::pinned_view::PinnedView;
use super::reads::{ReadOptions, Reader, check_changes_after, long_read};
use super::release::Releasing;
use credentials::auth::{Permission, Verb};
use replica::node::Consistency;
use replica::node::watch::{PastError, Piece, Revision, Selector, Watch, WatchPermit};
use state::{ChangePosition, KeyRange, View};

/// Why this node ends a watch that could go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutOff {
    /// The caller may not watch these keys any more.
    Denied,
    /// This node gets no more changes, or is shutting down.
    Unavailable,
}

/// The permissions that a watch needs for as long as it is open.
pub fn permissions(selectors: &[Selector]) -> Vec<Permission> {
    selectors.iter().map(|selector| Permission::new(Verb::Read, selector.range())).collect()
}

/// The revision after which a watch starts: `after` if the history still has it, or by default the
/// newest acknowledged one.
pub async fn start_position(
    context: &RequestContext,
    reader: &Reader,
    after: Option<u64>,
    timeout: Duration,
) -> Result<u64, ApiError> {
    if context.handle.is_draining() {
        return Err(ApiError::shutting_down());
    }
    admission::check_available(context)?;
    let consistency = if after.is_some() { Consistency::Stale } else { Consistency::Linearizable };
    let view = reader.view(context, ReadOptions::new(consistency, timeout)).await?;
    let Some(revision) = after else { return Ok(view.revision()) };
    check_changes_after(&view, revision)?;
    // The watch is not limited to this view, and will deliver what the node has acknowledged.
    context.origin.viewed.set(context.handle.known_revision());
    Ok(revision)
}

/// Completes when the node must end a watch, even if there are no changes.
pub fn cut_off(
    context: &RequestContext,
    reader: &Reader,
) -> impl Future<Output = CutOff> + Send + use<> {
    let revoked = reader.until_revoked(context);
    let mut availability = context.handle.availability();
    let released = context.released(Releasing::Streams);
    async move {
        tokio::select! {
            _ = revoked => CutOff::Denied,
            Ok(_) = availability.wait_for(Option::is_some) => CutOff::Unavailable,
            () = released => CutOff::Unavailable,
        }
    }
}

/// Why a cursor returns no changes.
#[derive(Debug)]
pub enum CursorError {
    Denied(ApiError),
    History(PastError),
}

/// What [`Cursor::poll_whole`] has read.
#[derive(Debug)]
pub struct Revisions {
    /// They may also have changes of other keys.
    pub revisions: Vec<Arc<Revision>>,
    /// The revision up to which the cursor has read.
    pub last: u64,
    /// `false`: that revision continues in the next call.
    pub is_complete: bool,
}

/// The position of a watch. It checks the caller's permissions after it has read changes, and keeps
/// the view from which a large revision is continued.
#[derive(Debug)]
pub struct Cursor {
    watch: Watch,
    reader: Reader,
    /// For [`Self::poll_whole`].
    view: Option<View>,
    /// For [`Self::poll_piece`], whose caller waits for its client in between.
    pin: Option<PinnedView>,
    /// [`Self::poll_piece`] has returned some changes of the revision that the watch is within.
    has_begun_revision: bool,
}

impl Deref for Cursor {
    type Target = Watch;

    #[inline]
    fn deref(&self) -> &Watch {
        &self.watch
    }
}

impl Cursor {
    /// Begins after revision `position`. `reader` must cover the selectors: see [`permissions`].
    pub fn new(
        permit: WatchPermit,
        reader: Reader,
        selectors: Vec<Selector>,
        position: u64,
    ) -> Self {
        let watch = permit.watch(selectors, position);
        Self { watch, reader, view: None, pin: None, has_begun_revision: false }
    }

    /// See [`Watch::omit_values_over`].
    pub fn omitting_values_over(mut self, longest: usize) -> Self {
        self.watch.omit_values_over(longest);
        self
    }

    #[inline]
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Returns about `bytes` of changes, which may end within a revision. Call [`Self::pin`] before
    /// the next piece. `None`: the watch has seen all changes.
    pub fn poll_piece(
        &mut self,
        context: &RequestContext,
        bytes: usize,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Piece>, CursorError>> {
        loop {
            let view = || self.pin.as_ref().and_then(PinnedView::last_view);
            match ready!(self.watch.poll_next(bytes, cx.waker(), cx, view)) {
                Ok(None) => return Poll::Ready(Ok(None)),
                Ok(Some(piece)) => {
                    self.authorize(context, &piece)?;
                    let position = self.watch.position();
                    self.has_begun_revision &= position == piece.after;
                    self.has_begun_revision |=
                        piece.revisions.last().is_some_and(|last| last.revision > position);
                    return Poll::Ready(Ok(Some(piece)));
                }
                Err(PastError::Released) if !self.has_begun_revision => {
                    self.watch.restart_revision()
                }
                Err(error) => return Poll::Ready(Err(CursorError::History(error))),
            }
        }
    }

    /// Pins the view of the last piece if the rest of a revision needs it, or if the caller will read
    /// the long values that the keys had at revision `values`.
    pub fn pin(
        &mut self,
        context: &RequestContext,
        view: Option<View>,
        values: Option<u64>,
        reached: Option<&ChangePosition>,
    ) {
        let rest = reached.filter(|reached| reached.is_within_revision());
        let Some(view) = view.filter(|_| values.is_some() || rest.is_some()) else {
            self.pin = None;
            return;
        };
        let revision = match rest {
            Some(rest) if rest.needs_its_view() => None,
            Some(rest) => values.or(Some(rest.revision())),
            None => values,
        };
        if !self.pin.as_ref().is_some_and(|pin| pin.keep(&view, revision)) {
            self.pin = Some(PinnedView::new(view, revision, context));
        }
    }

    pub fn pinned_view(&self) -> Option<View> {
        self.pin.as_ref().and_then(PinnedView::last_view)
    }

    /// The caller has read all long values.
    pub fn release_values(&mut self) {
        if !self.watch.is_within_revision() {
            self.pin = None;
        }
    }

    /// Like [`Self::poll_piece`], for a caller that collects whole revisions, up to `end`. `changed`
    /// is woken when there are new changes.
    pub fn poll_whole(
        &mut self,
        context: &RequestContext,
        bytes: usize,
        end: u64,
        changed: &Waker,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Revisions>, CursorError>> {
        let polled = ready!(self.watch.poll_next(bytes, changed, cx, || self.view.take()));
        let Some(piece) = polled.map_err(CursorError::History)? else {
            return Poll::Ready(Ok(None));
        };
        self.authorize(context, &piece)?;
        let position = self.watch.position();
        let goes_on = piece.after == position && position < end;
        self.view = piece.history.map(|(view, _)| view).filter(|_| goes_on);
        let is_complete = self.view.is_none();
        if is_complete {
            // An incomplete last revision, and those after `end`, are read again later.
            self.watch.restart_revision();
            self.watch.rewind(end);
        }
        let last = self.watch.position() + u64::from(!is_complete);
        let mut revisions = piece.revisions;
        revisions.retain(|it| it.revision <= last);
        Poll::Ready(Ok(Some(Revisions { revisions, last, is_complete })))
    }

    /// Makes [`Self::poll_whole`] return the changes from `revision` on again, and releases its view.
    pub fn return_to(&mut self, revision: u64) {
        self.view = None;
        self.watch.restart_revision();
        self.watch.rewind(revision - 1);
    }

    /// For a watch of `ranges` whose position has left the history. Moves it into the history if it has
    /// missed nothing, and returns whether it did.
    pub async fn skip_unchanged(
        &mut self,
        context: &RequestContext,
        ranges: &[KeyRange],
    ) -> Result<bool, ApiError> {
        let position = self.watch.position();
        let view = self.reader.newest_view(context)?;
        let ranges = ranges.to_vec();
        let prove = move || {
            let ends = ranges.iter().map(|range| view.unchanged_until(range, position));
            // `None` is less than any revision.
            Ok(ends.collect::<Result<Vec<_>, _>>()?.into_iter().min().flatten())
        };
        let until = Instant::now() + context.config.limits.request_timeout;
        let end = long_read(context, until, prove).await?;
        let Some(revision) = end.filter(|end| *end > position) else { return Ok(false) };
        self.view = None;
        self.watch.skip_to(revision);
        Ok(true)
    }

    /// The accounts are at least as new as the piece. If they deny it, the watch has not seen it.
    fn authorize(&mut self, context: &RequestContext, piece: &Piece) -> Result<(), CursorError> {
        self.reader.check(context).map_err(|error| {
            self.watch.rewind(piece.after);
            CursorError::Denied(error)
        })
    }
}
