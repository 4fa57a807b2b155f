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

use std::cell::RefCell;
use std::pin::Pin;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, watch};

use crate::tasks;
use engine::{AccountsMirror, Backlog, Core};
use hub::{Audience, Hub};
use state::{Change, ChangeBudget, ChangeLimit, ChangePosition, Gone, KeyRange, View};
use store::{Published, StoreError};
use telemetry::metrics::WatchMetrics;

/// Events that one read of the history examines, and bytes of changes that it returns. A watch that
/// reads the history by itself may get a part of a revision.
const PIECE: ChangeLimit = ChangeLimit { events: 4096, bytes: 256 << 10 };
/// The largest revision that all watches share. Of a larger one only the keys are matched once, and
/// the watches that it concerns read it by themselves. So a deletion of many keys costs little
/// memory.
const SHARED_MAX: ChangeLimit = ChangeLimit { events: 16 * PIECE.events, bytes: 4 * PIECE.bytes };
/// Watches that may read the history at the same time. Others wait.
pub const HISTORY_READERS: usize = 2;
/// Polling interval while the database is corrupt or being rebuilt. No event signals its recovery.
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
    fn from(range: KeyRange) -> Self {
        match range.only_key() {
            Some(key) => Self::Key(key.clone()),
            None if range == KeyRange::prefix(&range.start) => Self::Prefix(range.start),
            None => Self::Range(range),
        }
    }
}

impl Selector {
    /// The common prefix of all selected keys.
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
            Self::Range(range) => range.contains(key),
        }
    }

    /// The range of keys that contains all selected keys.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        match self {
            Self::Key(key) => KeyRange::key(key),
            Self::Prefix(prefix) => KeyRange::prefix(prefix),
            Self::Range(range) => range.clone(),
        }
    }
}

/// One change with its rendered text, which all watches share.
#[derive(Debug)]
pub struct CachedChange {
    pub change: Change,
    /// Set if the new or the previous value was left out: see [`Watch::omit_values_over`].
    pub omitted: [Option<OmittedValue>; 2],
    texts: [OnceLock<Bytes>; 2],
}

/// What is known of a value that was left out.
#[derive(Clone, Copy, Debug)]
pub struct OmittedValue {
    pub len: usize,
    /// Whether it is UTF-8.
    pub is_text: bool,
}

impl OmittedValue {
    #[must_use]
    pub fn of(value: &[u8]) -> Self {
        Self { len: value.len(), is_text: std::str::from_utf8(value).is_ok() }
    }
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
    pub revision: u64,
    /// At least one change, in the order in which they were made.
    pub changes: Vec<CachedChange>,
    /// Roughly how much memory the revision takes, including the texts of its changes.
    weight: usize,
    /// Replaces `changes` if there are too many. Such a revision is never delivered to a watch.
    audience: Option<Audience>,
}

impl Revision {
    fn large(revision: u64, audience: Audience) -> Arc<Self> {
        let weight = audience.weight();
        Arc::new(Self { revision, changes: Vec::new(), weight, audience: Some(audience) })
    }
}

/// Groups ordered changes by revision. Values that are longer than `longest` are left out.
fn by_revision(changes: Vec<Change>, longest: usize) -> Vec<Arc<Revision>> {
    let mut revisions: Vec<Revision> = Vec::new();
    for mut change in changes {
        let omitted = [&mut change.record, &mut change.prev].map(|record| {
            let long = record.as_mut().filter(|record| record.value.len() > longest)?;
            Some(OmittedValue::of(&std::mem::take(&mut long.value)))
        });
        let (revision, weight) = (change.revision, 3 * change.weight());
        let cached = CachedChange { change, omitted, texts: [const { OnceLock::new() }; 2] };
        match revisions.last_mut() {
            Some(last) if last.revision == revision => {
                last.changes.push(cached);
                last.weight += weight;
            }
            Some(_) | None => {
                revisions.push(Revision { revision, changes: vec![cached], weight, audience: None })
            }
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
    accounts: Arc<AccountsMirror>,
    backlog: Arc<Backlog>,
    applied: watch::Receiver<u64>,
    /// Signals that the hub has newer revisions, or has ended.
    advanced: watch::Sender<()>,
    metrics: &'static WatchMetrics,
    recent_bytes: usize,
    hub: Mutex<Hub>,
    demand: watch::Sender<Demand>,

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
    pub(super) fn new<W>(
        core: &Core<W>,
        accounts: Arc<AccountsMirror>,
        applied: watch::Receiver<u64>,
        metrics: &'static WatchMetrics,
        recent_bytes: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            published: core.published(),
            accounts,
            backlog: core.backlog(),
            applied,
            advanced: watch::Sender::default(),
            metrics,
            recent_bytes: usize::try_from(recent_bytes).unwrap_or(usize::MAX),
            hub: Mutex::default(),
            demand: watch::Sender::default(),

            readers: Semaphore::new(HISTORY_READERS),
        })
    }

    fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn permit(self: &Arc<Self>, admission: Arc<dyn WatchAdmission>) -> WatchPermit {
        self.metrics.streams.increment(1.0);
        WatchPermit(Arc::clone(self), admission)
    }

    pub(super) fn has_watches(&self) -> bool {
        self.demand.borrow().watches > 0
    }

    /// Ends all watches, including later ones.
    pub(super) fn end(&self) {
        let wakers = self.hub().end();
        self.demand.send_modify(|demand| demand.ended = true);
        self.advanced.send_replace(());
        wakers.into_iter().for_each(Waker::wake);
    }

    /// The background task: follows the applied entries while there are watches.
    pub(super) async fn run(self: Arc<Self>) {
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
                        telemetry::log!(ERROR, %error, "cannot read changes for watches");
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
        let Some(view) = self.accounts.guarded_view()? else { return Ok(NextStep::Retry) };
        let view = match view.kept(from).map_err(|gone| (gone, self.backlog.state_after(from))) {
            Ok(()) => view,
            Err((_, Some(older))) => older,
            // Each watch finds out by itself that it has missed changes.
            Err((Gone { oldest }, None)) => return Ok(self.advance(|hub| hub.skip(from, oldest))),
        };
        let budget = ChangeBudget { between: PIECE, within: SHARED_MAX };
        let (mut changes, next) =
            view.changes_of(&ChangePosition::after(from), |_| true, budget)?;
        let mut reached = next.revision();
        changes.retain(|change| change.revision <= reached);
        let mut revisions = by_revision(changes, usize::MAX);
        if reached == from {
            if !next.is_within_revision() {
                self.advance(|_| Vec::new());
                return Ok(NextStep::Wait);
            }
            reached += 1;
            revisions.push(Revision::large(reached, self.audience(&view, reached)?));
        }
        Ok(self.advance(|hub| hub.add(from, revisions, reached, self.recent_bytes)))
    }

    /// Updates the hub and wakes the affected watches.
    fn advance(&self, change: impl FnOnce(&mut Hub) -> Vec<Waker>) -> NextStep {
        let mut hub = self.hub();
        let wakers = change(&mut hub);
        self.backlog.set_position((!hub.is_empty()).then(|| hub.newest()));
        drop(hub);
        wakers.into_iter().for_each(Waker::wake);
        self.advanced.send_replace(());
        NextStep::Read
    }

    /// Matches the keys of a revision against all watches, without reading values.
    fn audience(&self, view: &View, revision: u64) -> Result<Audience, StoreError> {
        let (mut audience, mut at) = (self.hub().audience(), ChangePosition::after(revision - 1));
        while at.revision() < revision {
            let keys = RefCell::new(Vec::new());
            let collect = |key: &[u8]| {
                keys.borrow_mut().push(Bytes::copy_from_slice(key));
                false
            };
            let one_revision =
                ChangeBudget { between: ChangeLimit { events: 0, bytes: 0 }, within: PIECE };
            at = view.changes_of(&at, collect, one_revision)?.1;
            self.hub().match_keys(&keys.into_inner(), &mut audience);
        }
        Ok(audience)
    }
}

/// What admission control grants a watch. The watch holds it until it ends.
pub trait WatchAdmission: std::fmt::Debug + Send + Sync {
    /// Waits until the watch may read the history. It holds the result while it reads.
    fn turn(&self) -> Pin<Box<dyn Future<Output = Box<dyn Send>> + Send + '_>>;

    /// Whether its caller has too many unsent events. The watch then needs a turn for any changes.
    fn is_congested(&self) -> bool;
}

/// An admitted watch that has not begun yet.
#[derive(Debug)]
pub struct WatchPermit(Arc<Changes>, Arc<dyn WatchAdmission>);

impl Drop for WatchPermit {
    fn drop(&mut self) {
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
                // The core may trim the history at any moment.
                self.0.backlog.set_position(Some(0));
                hub.begin(View::new(self.0.published.snapshot()).revision());
            }
            hub.join(&selectors, position)
        };
        self.0.demand.send_modify(|demand| demand.watches += 1);
        Watch {
            permit: self,
            id,
            selectors,
            position,
            within: None,
            reading: None,
            waiting: None,
            longest: usize::MAX,
        }
    }
}

/// A watch of some keys that has seen every change up to some revision.
pub struct Watch {
    permit: WatchPermit,
    id: u64,
    selectors: Arc<[Selector]>,
    position: u64,
    /// Set while the watch has seen a part of the next revision.
    within: Option<ChangePosition>,
    /// Longer values are left out of what it reads from the history.
    longest: usize,
    /// Set while it reads the history.
    reading: Option<Mutex<PastRead>>,
    /// Set while it waits for a turn because of congestion.
    waiting: Option<Mutex<BoxFuture<'static, ()>>>,
}

type PastRead = Pin<Box<dyn Future<Output = Result<Past, PastError>> + Send>>;

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("position", &self.position).finish_non_exhaustive()
    }
}

/// The next changes of a watch.
#[derive(Debug)]
pub struct Piece {
    /// Revisions with selected changes, and perhaps with others. There may be none.
    pub revisions: Vec<Arc<Revision>>,
    /// The position of the watch before them.
    pub after: u64,
    /// If they were read from the history: from which view, and how far. If that position is within
    /// a revision, the other changes of that revision follow in the next piece.
    pub history: Option<(View, ChangePosition)>,
}

/// What a watch finds in the ring.
#[derive(Debug)]
enum Taken {
    /// Revisions with selected changes. If the list is empty, ask again at once.
    Some(Vec<Arc<Revision>>),
    /// Nothing new. The waker is called when there is.
    Nothing,
    /// The next changes are only in the history.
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

    /// Leaves longer values out of what is read from the history, for a caller that reads them from
    /// the view of the [`Piece`]. They are then freed by the thread that allocated them; the
    /// allocator reuses the large blocks of other threads only much later.
    pub fn omit_values_over(&mut self, longest: usize) {
        self.longest = longest;
    }

    /// Is the watch interested in this key?
    #[must_use]
    pub fn wants(&self, key: &[u8]) -> bool {
        self.selectors.iter().any(|selector| selector.selects(key))
    }

    /// Returns up to about `bytes` of changes, from the ring or else from the history. `None` means
    /// that the watch is caught up; `changed` is woken on new changes or shutdown. `Pending` means
    /// that the history is being read, or that the caller is congested.
    ///
    /// If the last piece ended within a revision, `view` should return that piece's view.
    pub fn poll_next(
        &mut self,
        bytes: usize,
        changed: &Waker,
        context: &mut Context<'_>,
        view: impl FnOnce() -> Option<View>,
    ) -> Poll<Result<Option<Piece>, PastError>> {
        ready!(self.poll_uncongested(context));
        let (changes, selectors) = (&self.permit.0, &self.selectors);
        let mut after = self.position;
        if self.within.is_none() {
            let wants = |key: &[u8]| selectors.iter().any(|selector| selector.selects(key));
            match changes.hub().take(self.id, &mut self.position, wants, bytes, changed) {
                Taken::Some(revisions) => {
                    self.reading = None;
                    return Poll::Ready(Ok(Some(Piece { revisions, after, history: None })));
                }
                Taken::Nothing => return Poll::Ready(Ok(None)),
                Taken::Ended => return Poll::Ready(Err(PastError::Stopping)),
                Taken::Behind => after = self.position,
            }
        }
        let reading = self.reading.get_or_insert_with(|| {
            // The next revision is read from a new view.
            let view = self.within.as_ref().and_then(|_| view());
            let from = self.within.clone().unwrap_or_else(|| ChangePosition::after(self.position));
            Mutex::new(Box::pin(Arc::clone(changes).past(
                Arc::clone(&self.permit.1),
                Arc::clone(selectors),
                self.longest,
                from,
                view,
            )))
        });
        let reading = reading.get_mut().unwrap_or_else(PoisonError::into_inner);
        let read = ready!(reading.as_mut().poll(context));
        self.reading = None;
        let Past { revisions, reached, view } = read?;
        self.position = self.position.max(reached.revision());
        self.within = reached.is_within_revision().then(|| reached.clone());
        Poll::Ready(Ok(Some(Piece { revisions, after, history: Some((view, reached)) })))
    }

    /// A read of the history is never suspended, because other watches wait for its end.
    fn poll_uncongested(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.waiting.is_none() && self.reading.is_none() && self.permit.1.is_congested() {
            let admission = Arc::clone(&self.permit.1);
            self.waiting = Some(Mutex::new(Box::pin(async move { drop(admission.turn().await) })));
        }
        if let Some(waiting) = &mut self.waiting {
            let waiting = waiting.get_mut().unwrap_or_else(PoisonError::into_inner);
            ready!(waiting.as_mut().poll(context));
            self.waiting = None;
        }
        Poll::Ready(())
    }

    /// Waits until the changes up to a revision that this node has applied can be taken.
    pub async fn wait_for(&self, revision: u64) {
        let changes = &self.permit.0;
        let mut advanced = changes.advanced.subscribe();
        let is_behind = || changes.hub().newest() < revision && !changes.demand.borrow().ended;
        while is_behind() {
            // The sender lives as long as this watch.
            let _ = advanced.changed().await;
        }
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

    /// Moves ahead to a revision up to which the caller knows that the watch has no changes.
    pub fn skip_to(&mut self, revision: u64) {
        self.position = self.position.max(revision);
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
        let mut hub = self.permit.0.hub();
        hub.leave(self.id, &self.selectors);
        if hub.is_empty() {
            self.permit.0.backlog.set_position(None);
        }
        drop(hub);
        self.permit.0.demand.send_modify(|demand| demand.watches -= 1);
    }
}

/// A part of the history.
#[derive(Debug)]
struct Past {
    /// Contains only the selected changes. If `reached` is within a revision, this can be the last
    /// one, and its other changes follow in the next part.
    revisions: Vec<Arc<Revision>>,
    /// The position up to which the part is complete.
    reached: ChangePosition,
    /// The view that it was read from.
    view: View,
}

/// Why the history could not be read.
#[derive(Debug)]
pub enum PastError {
    /// The history does not go back that far.
    Gone(Gone),
    /// The rest of a revision needs a view that is no longer there.
    Released,
    /// A page is corrupt.
    Store(StoreError),
    /// The node stops.
    Stopping,
}

impl Changes {
    async fn past(
        self: Arc<Self>,
        admission: Arc<dyn WatchAdmission>,
        selectors: Arc<[Selector]>,
        longest: usize,
        from: ChangePosition,
        view: Option<View>,
    ) -> Result<Past, PastError> {
        let mut applied = self.applied.clone();
        loop {
            applied.mark_unchanged();
            let read = {
                let _turn = admission.turn().await;
                let _permit = self.readers.acquire().await.map_err(|_| PastError::Stopping)?;
                let (changes, selectors) = (Arc::clone(&self), Arc::clone(&selectors));
                let (from, view) = (from.clone(), view.clone());
                let read = move || changes.read_past(&selectors, longest, &from, view);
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
        longest: usize,
        from: &ChangePosition,
        view: Option<View>,
    ) -> Result<Option<Past>, PastError> {
        let Some(newest) = self.accounts.guarded_view().map_err(PastError::Store)? else {
            return Ok(None);
        };
        let view = view.unwrap_or(newest);
        view.kept(from.revision()).map_err(PastError::Gone)?;
        if !view.continues(from) {
            return Err(PastError::Released);
        }
        let wanted = |key: &[u8]| selectors.iter().any(|selector| selector.selects(key));
        let budget = ChangeBudget::from(PIECE);
        let (changes, reached) = view.changes_of(from, wanted, budget).map_err(PastError::Store)?;
        Ok(Some(Past { revisions: by_revision(changes, longest), reached, view }))
    }
}
