//! Sends changes of this node's state to the clients that watch keys.
//!
//! One background task follows the applied entries and reads each change once, from the history in
//! the database. The newest revisions stay in a ring of limited size that all watches share. A
//! watch registers once which keys it wants. For each revision, the interested watches are found by
//! the changed keys, and no other watch is woken. So a thousand watches of other keys cost nothing.
//! There are no queues per watch: a woken watch takes from the ring what it has not seen yet, and a
//! watch that is behind the ring reads the history.
//!
//! So the position of a watch is a single number, the revision up to which it has seen everything.
//! A client can continue from there on any node.
//!
//! While there are no watches, nothing is read and the ring is empty.

mod hub;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, watch};

use crate::tasks;
use hub::Hub;
use state::{Change, ChangeBudget, ChangePosition, Gone, KeyRange, View};
use store::{Published, StoreError};
use telemetry::metrics::WatchMetrics;

/// Events that one read of the history examines, and bytes of changes that it returns. A watch that
/// reads the history by itself may get a part of a revision.
const PIECE: (usize, usize) = (4096, 256 << 10);
/// The largest revision that all watches share. Each watch reads a larger one by itself, so that a
/// deletion of many keys costs little memory.
const SHARED_MAX: (usize, usize) = (16 * PIECE.0, 4 * PIECE.1);
/// Watches that may read the history at the same time. Others wait.
const READERS: usize = 2;
/// Pause before the next look at a database that is being rebuilt or is damaged. No event signals
/// when it is intact again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The keys that a watch is interested in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    /// Exactly this key.
    Key(Bytes),
    /// All keys with this prefix.
    Prefix(Bytes),
    /// All keys of a range.
    Range(KeyRange),
}

impl From<KeyRange> for Selector {
    fn from(span: KeyRange) -> Self {
        match span.only_key() {
            Some(key) => Self::Key(key.clone()),
            None if span == KeyRange::prefix(&span.start) => Self::Prefix(span.start),
            None => Self::Range(span),
        }
    }
}

impl Selector {
    /// What all selected keys begin with.
    fn prefix(&self) -> Bytes {
        match self {
            Self::Key(prefix) | Self::Prefix(prefix) => prefix.clone(),
            Self::Range(KeyRange { start, end }) => {
                let pairs = start.iter().zip(end.iter().flatten());
                start.slice(..pairs.take_while(|(one, other)| one == other).count())
            }
        }
    }

    /// Does the selector include this key?
    #[must_use]
    pub fn selects(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(one) => key == &one[..],
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Range(span) => span.contains(key),
        }
    }

    /// The range of keys that contains all selected keys.
    #[must_use]
    pub fn span(&self) -> KeyRange {
        match self {
            Self::Key(key) => KeyRange::key(key),
            Self::Prefix(prefix) => KeyRange::prefix(prefix),
            Self::Range(span) => span.clone(),
        }
    }
}

/// One change with its rendered text, which all watches share.
#[derive(Debug)]
pub struct CachedChange {
    /// The change.
    pub change: Change,
    texts: [OnceLock<Bytes>; 2],
}

impl CachedChange {
    /// The text of the change, rendered on first use. There are two variants, with and without the
    /// previous value.
    pub fn text(&self, prev: bool, render: impl FnOnce(&Change) -> Bytes) -> &Bytes {
        self.texts[usize::from(prev)].get_or_init(|| render(&self.change))
    }
}

/// The changes of one entry, or those of them that a watch selected.
#[derive(Debug)]
pub struct Revision {
    /// The number of the revision.
    pub revision: u64,
    /// At least one change, in the order in which they were made.
    pub changes: Vec<CachedChange>,
    /// Roughly how much memory the revision takes, including the texts of its changes.
    weight: usize,
}

/// Groups ordered changes by revision.
fn by_revision(changes: Vec<Change>) -> Vec<Arc<Revision>> {
    let mut revisions: Vec<Revision> = Vec::new();
    for change in changes {
        let (revision, weight) = (change.revision, 3 * change.weight());
        let cached = CachedChange { change, texts: [const { OnceLock::new() }; 2] };
        match revisions.last_mut() {
            Some(last) if last.revision == revision => {
                last.changes.push(cached);
                last.weight += weight;
            }
            Some(_) | None => revisions.push(Revision { revision, changes: vec![cached], weight }),
        }
    }
    revisions.into_iter().map(Arc::new).collect()
}

/// Tells the background task whether there is anything to do.
#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    watches: usize,
    ended: bool,
}

/// The recent changes and the watches that want them.
#[derive(Debug)]
pub(super) struct Changes {
    published: Published,
    applied: watch::Receiver<u64>,
    metrics: &'static WatchMetrics,
    recent_bytes: usize,
    hub: Mutex<Hub>,
    demand: watch::Sender<Demand>,
    /// Permits in use, by running watches and by those that are about to begin.
    permits: AtomicUsize,
    readers: Semaphore,
}

/// What the background task does next.
enum NextStep {
    /// Read on, because there is more.
    Read,
    /// Wait until another entry is applied.
    Wait,
    /// Try again after a pause.
    Retry,
}

impl Changes {
    pub(super) fn new(
        published: Published,
        applied: watch::Receiver<u64>,
        metrics: &'static WatchMetrics,
        recent_bytes: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            published,
            applied,
            metrics,
            recent_bytes: usize::try_from(recent_bytes).unwrap_or(usize::MAX),
            hub: Mutex::default(),
            demand: watch::Sender::default(),
            permits: AtomicUsize::new(0),
            readers: Semaphore::new(READERS),
        })
    }

    fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A permit for one more watch, if there are fewer than `limit`.
    pub(super) fn permit(self: &Arc<Self>, limit: u32) -> Option<WatchPermit> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let more = |taken: usize| (taken < limit).then_some(taken + 1);
        self.permits.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        self.metrics.streams.increment(1.0);
        Some(WatchPermit(Arc::clone(self)))
    }

    /// Ends all watches, including later ones.
    pub(super) fn end(&self) {
        let wakers = self.hub().end();
        self.demand.send_modify(|demand| demand.ended = true);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// The background task: follows the applied entries while there are watches.
    pub(super) async fn follow(self: Arc<Self>) {
        let mut demand = self.demand.subscribe();
        let mut applied = self.applied.clone();
        let mut reported = None;
        loop {
            let Ok(now) = demand.wait_for(|it| it.ended || it.watches > 0).await.map(|it| *it)
            else {
                return;
            };
            if now.ended {
                return;
            }
            applied.mark_unchanged();
            // Reading pages may block on the disk, so it happens outside the async threads.
            let changes = Arc::clone(&self);
            let next = match tasks::spawn_blocking(move || changes.step()).await {
                Ok(Ok(next)) => next,
                Ok(Err(error)) => {
                    if reported != Some(error.to_string()) {
                        telemetry::log!(ERROR, %error, "changes cannot be read for those who watch");
                        reported = Some(error.to_string());
                    }
                    NextStep::Retry
                }
                Err(_) => return,
            };
            match next {
                NextStep::Read => {}
                NextStep::Retry => tokio::time::sleep(RETRY_PAUSE).await,
                NextStep::Wait => tokio::select! {
                    changed = applied.changed() => if changed.is_err() { return },
                    _ = demand.wait_for(|it| it.ended || it.watches == 0) => {}
                },
            }
        }
    }

    /// Reads some of the new changes.
    fn step(&self) -> Result<NextStep, StoreError> {
        let from = self.hub().newest();
        let view = View::new(self.published.snapshot());
        if self.published.is_withheld() {
            return Ok(NextStep::Retry);
        }
        // The history was trimmed beyond what was read, or the next revision is large. Each watch
        // finds out by itself what it has missed.
        let skip = |to| {
            let wakers = self.hub().skip(from, to);
            wakers.into_iter().for_each(Waker::wake);
            Ok(NextStep::Read)
        };
        if let Err(Gone { oldest }) = view.kept(from) {
            return skip(oldest);
        }
        let budget = ChangeBudget { between: PIECE, within: SHARED_MAX };
        let (mut changes, next) =
            view.changes_of(&ChangePosition::after(from), |_| true, budget)?;
        let reached = next.revision();
        if next.is_within_revision() {
            if reached == from {
                return skip(from + 1);
            }
            changes.retain(|change| change.revision <= reached);
        }
        let revisions = by_revision(changes);
        if reached == from {
            return Ok(NextStep::Wait);
        }
        let wakers = self.hub().add(from, revisions, reached, self.recent_bytes);
        wakers.into_iter().for_each(Waker::wake);
        Ok(NextStep::Read)
    }
}

/// The right to run one watch.
#[derive(Debug)]
pub struct WatchPermit(Arc<Changes>);

impl Drop for WatchPermit {
    fn drop(&mut self) {
        self.0.permits.fetch_sub(1, Ordering::Relaxed);
        self.0.metrics.streams.decrement(1.0);
    }
}

impl WatchPermit {
    /// Begins to watch the changes after revision `position`.
    #[must_use]
    pub fn watch(self, selectors: Vec<Selector>, position: u64) -> Watch {
        let selectors: Arc<[Selector]> = selectors.into();
        let id = {
            let mut hub = self.0.hub();
            if hub.is_empty() {
                hub.begin(View::new(self.0.published.snapshot()).revision());
            }
            hub.join(&selectors, position)
        };
        self.0.demand.send_modify(|demand| demand.watches += 1);
        Watch { permit: self, id, selectors, position, within: None }
    }
}

/// A watch of some keys that has seen every change up to some revision.
#[derive(Debug)]
pub struct Watch {
    permit: WatchPermit,
    id: u64,
    selectors: Arc<[Selector]>,
    position: u64,
    /// Set while the watch has seen a part of the next revision.
    within: Option<ChangePosition>,
}

/// What [`Watch::take`] finds.
#[derive(Debug)]
pub enum Taken {
    /// Revisions with selected changes. If the list is empty, ask again at once.
    Some(Vec<Arc<Revision>>),
    /// Nothing new. The waker is called when there is.
    Nothing,
    /// The next changes are only in the history, see [`Watch::past`].
    Behind,
    /// The node stops.
    Ended,
}

impl Watch {
    /// The revision up to which the watch has seen every change.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Is the watch interested in this key?
    #[must_use]
    pub fn wants(&self, key: &[u8]) -> bool {
        self.selectors.iter().any(|selector| selector.selects(key))
    }

    /// Takes the next changes, about `bytes` bytes at most but at least one revision. If there are
    /// none, `waker` is woken when there are, or when the node stops.
    pub fn take(&mut self, bytes: usize, waker: &Waker) -> Taken {
        if self.within.is_some() {
            return Taken::Behind;
        }
        let selectors = &self.selectors;
        let wants = |key: &[u8]| selectors.iter().any(|selector| selector.selects(key));
        self.permit.0.hub().take(self.id, &mut self.position, wants, bytes, waker)
    }

    /// Reads the next changes from the history. Pass the view of the last [`Past`] if that ended
    /// within a revision and the view is still there.
    ///
    /// # Errors
    /// See [`PastError`].
    pub fn past(
        &self,
        view: Option<View>,
    ) -> impl Future<Output = Result<Past, PastError>> + Send + 'static {
        let (changes, selectors) = (Arc::clone(&self.permit.0), Arc::clone(&self.selectors));
        let from = self.within.clone().unwrap_or_else(|| ChangePosition::after(self.position));
        changes.past(selectors, from, view)
    }

    /// Notes that the watch has seen every change up to this position.
    pub fn reached(&mut self, position: ChangePosition) {
        self.position = self.position.max(position.revision());
        self.within = position.is_within_revision().then_some(position);
    }

    /// Has the watch seen a part of the next revision?
    #[must_use]
    pub fn is_within_revision(&self) -> bool {
        self.within.is_some()
    }

    /// Begins the next revision again.
    pub fn restart_revision(&mut self) {
        self.within = None;
    }

    /// Forgets that the watch has seen the changes after this revision.
    pub fn rewind(&mut self, revision: u64) {
        if revision < self.position {
            (self.position, self.within) = (revision, None);
            self.permit.0.hub().rewind(self.id, revision);
        }
    }

    /// Counts events that were sent to the client.
    pub fn sent(&self, events: u64) {
        self.permit.0.metrics.events.increment(events);
    }

    /// Counts a watch that ends because its client is too slow.
    pub fn lagged(&self) {
        self.permit.0.metrics.lagged.increment(1);
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.permit.0.hub().leave(self.id, &self.selectors);
        self.permit.0.demand.send_modify(|demand| demand.watches -= 1);
    }
}

/// A part of the history.
#[derive(Debug)]
pub struct Past {
    /// Contains only the selected changes. If `reached` is within a revision, this can be the last
    /// one, and its other changes follow in the next part.
    pub revisions: Vec<Arc<Revision>>,
    /// The position up to which the part is complete.
    pub reached: ChangePosition,
    /// The view that it was read from.
    pub view: View,
}

/// Why the history could not be read.
#[derive(Debug)]
pub enum PastError {
    /// The history does not go back that far.
    Gone(Gone),
    /// The rest of a revision needs a view that is no longer there.
    Released,
    /// A page is damaged.
    Store(StoreError),
    /// The node stops.
    Stopping,
}

impl Changes {
    async fn past(
        self: Arc<Self>,
        selectors: Arc<[Selector]>,
        from: ChangePosition,
        view: Option<View>,
    ) -> Result<Past, PastError> {
        let mut applied = self.applied.clone();
        loop {
            applied.mark_unchanged();
            let read = {
                let _permit = self.readers.acquire().await.map_err(|_| PastError::Stopping)?;
                let (changes, selectors) = (Arc::clone(&self), Arc::clone(&selectors));
                let (from, view) = (from.clone(), view.clone());
                let read = move || changes.read_past(&selectors, &from, view);
                tasks::spawn_blocking(read).await
            };
            match read.map_err(|_| PastError::Stopping)?? {
                Some(past) if past.reached != from => return Ok(past),
                Some(_) => applied.changed().await.map_err(|_| PastError::Stopping)?,
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Reads the history once. Returns `None` while the database is being rebuilt.
    fn read_past(
        &self,
        selectors: &[Selector],
        from: &ChangePosition,
        view: Option<View>,
    ) -> Result<Option<Past>, PastError> {
        let view = view.unwrap_or_else(|| View::new(self.published.snapshot()));
        if self.published.is_withheld() {
            return Ok(None);
        }
        view.kept(from.revision()).map_err(PastError::Gone)?;
        if !view.continues(from) {
            return Err(PastError::Released);
        }
        let wanted = |key: &[u8]| selectors.iter().any(|selector| selector.selects(key));
        let budget = ChangeBudget { between: PIECE, within: PIECE };
        let (changes, reached) = view.changes_of(from, wanted, budget).map_err(PastError::Store)?;
        Ok(Some(Past { revisions: by_revision(changes), reached, view }))
    }
}
