//! Applies entries in batches, and runs the background part of a defragmentation.
//!
//! The job copies the newest snapshot to a new file, then applies to the copy the entries that the
//! node has applied meanwhile. `defrag.rs` starts the job and swaps the files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::page_job::is_cached;
use raft::types::{Index, LogId};
use state::{Limits, Request};
use store::db::defrag::DefragCopy;
use store::db::discard;
use store::disk::throttle::{Background, Throttle};
use store::{Db, Disk, Entry, LogReader, Snapshot, StoreError, is_no_space, unless_full};

/// Entries that one step applies. The limit keeps heartbeats flowing while a restarted node replays
/// its log.
pub(crate) const APPLY_MAX: u64 = 2048;
/// Entries that are applied as one change of the tree.
pub const APPLY_BATCH: u64 = 512;
/// Entries that may be left for the step that replaces the database.
const LEFT_TO_SWAP: u64 = 64;
/// Entries whose pages the job reads together, once the copy has lacked some.
const GROUP: u64 = 32;
/// Maximum number of catch-up batches to get within [`LEFT_TO_SWAP`]. If entries arrive as fast as
/// the job applies them, more batches would not help.
const LAST_BATCHES: u32 = 16;

/// The [work](store::Txn::work) after which a step of the node applies no further entry. In
/// production it is about that of [`APPLY_MAX`] small puts.
pub(crate) fn apply_budget(limits: &Limits) -> u64 {
    160 * limits.delete_keys as u64
}

/// Each entry with the result of its command, and the steps that it took.
type Outcomes = Vec<(LogId, Option<state::Applied>, u64)>;

/// See [`state::apply_some`].
pub(crate) type IsReady<'a> = &'a dyn Fn(&Snapshot, &Entry, &Request) -> bool;

/// Applies the entries after the last applied one as one change, up to `upto` or until `is_enough`
/// holds for their work, or an entry is not ready. Returns `None` if the log does not have them; then
/// nothing has changed.
pub(crate) fn apply_batch(
    db: &mut Db,
    log: &LogReader,
    upto: Index,
    limits: &Limits,
    is_ready: IsReady<'_>,
    is_enough: &mut dyn FnMut(u64) -> bool,
) -> Result<Option<Outcomes>, StoreError> {
    let indexes = db.state().applied.index.0 + 1..=upto.0;
    let entries: Option<Vec<Entry>> = indexes.map(|index| log.entry(Index(index))).collect();
    let Some(entries) = entries else { return Ok(None) };
    let mut txn = db.begin();
    let mut outcomes = Vec::with_capacity(entries.len());
    state::apply_some(&mut txn, &entries, limits, is_ready, is_enough, |entry, outcome, steps| {
        outcomes.push((entry.id, outcome, steps));
    })?;
    if !outcomes.is_empty() {
        txn.commit()?;
    }
    Ok(Some(outcomes))
}

/// The result of a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defragmented {
    /// Size of the old file.
    pub before_bytes: u64,
    /// Size of the new file.
    pub after_bytes: u64,
    /// Bytes of the new file that contain live data.
    pub live_bytes: u64,
    /// The revision at which the new file replaced the old one.
    pub revision: u64,
}

/// Why a defragmentation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefragError {
    /// Another defragmentation is running.
    Busy,
    NoSpace,
    /// The node's files were deleted, replaced or hidden by a mount.
    Displaced,
    /// The copy became useless, for example because a snapshot was installed meanwhile.
    Superseded,
    /// The database is corrupt, with a description.
    Damaged(String),
    /// The new file contained another state. That is a bug, so the file was discarded.
    Differs,
    Ended,
}

/// The part of a defragmentation that runs on a background thread.
#[derive(Debug)]
pub struct DefragJob {
    pub(crate) copying: DefragCopy,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) log: LogReader,
    pub(crate) applied: Arc<AtomicU64>,
    pub(crate) dirty_max: u64,
    pub(crate) limits: Limits,
}

#[derive(Debug)]
pub struct DefragDone {
    pub(crate) copy: Result<Box<Db>, DefragError>,
}

impl DefragJob {
    /// Writes the new file, and applies entries to it until few are missing.
    ///
    /// # Errors
    /// Fatal errors of the store. A full disk is not fatal.
    pub fn run(self, throttle: &dyn Throttle) -> Result<DefragDone, StoreError> {
        let disk = Arc::clone(&self.disk);
        let path = self.copying.path().to_owned();
        let copy = match self.copy(&Background(throttle)).map_err(StoreError::of_draft) {
            Ok(Some(copy)) => Ok(Box::new(copy)),
            Ok(None) => Err(DefragError::Superseded),
            Err(StoreError::Ended) => Err(DefragError::Ended),
            // The copy is given up, so even a failed sync does no harm.
            Err(_) if disk.displaced().is_some() => Err(DefragError::Displaced),
            Err(error) if is_no_space(&error) => Err(DefragError::NoSpace),
            Err(StoreError::Full { .. }) => Err(DefragError::NoSpace),
            Err(error @ StoreError::Corrupt { .. }) => Err(DefragError::Damaged(error.to_string())),
            Err(error) => return Err(error),
        };
        if copy.is_err() {
            unless_full(discard(&*disk, &path))?;
        }
        Ok(DefragDone { copy })
    }

    /// Returns `None` if the log no longer has the entries.
    fn copy(self, throttle: &dyn Throttle) -> Result<Option<Db>, StoreError> {
        let Self { copying, log, applied, dirty_max, limits, disk: _ } = self;
        let mut copy = copying.run(throttle)?;
        let missing = |copy: &Db| {
            applied.load(Ordering::Acquire).saturating_sub(copy.state().applied.index.0)
        };
        loop {
            let left = missing(&copy);
            if left <= APPLY_MAX {
                break;
            }
            if !catch_up(&mut copy, &log, left, &limits, dirty_max, throttle)? {
                return Ok(None);
            }
        }
        // Clients wait during the step that replaces the database, so that step should have to
        // apply only a few entries. Entries that arrive during this checkpoint stay in memory.
        checkpoint(&mut copy, throttle)?;
        for _ in 0..LAST_BATCHES {
            let left = missing(&copy);
            if left <= LEFT_TO_SWAP {
                break;
            }
            if !catch_up(&mut copy, &log, left, &limits, dirty_max, throttle)? {
                return Ok(None);
            }
        }
        Ok(Some(copy))
    }
}

/// The throttle of a copy that is a whole checkpoint behind. If it rested, it would never catch up with
/// clients that use more of the disk than its share. Its pieces stay short, and so do the log's waits.
#[derive(Debug)]
struct WithoutRests<'a>(&'a dyn Throttle);

impl Throttle for WithoutRests<'_> {
    fn rest(&self, _: Duration) {}

    fn sync_every(&self) -> u64 {
        self.0.sync_every()
    }

    fn use_reserve(&self) -> bool {
        self.0.use_reserve()
    }

    fn is_ending(&self) -> bool {
        self.0.is_ending()
    }
}

/// Applies the next batch of the missing entries. Returns `false` if the log no longer has them.
fn catch_up(
    copy: &mut Db,
    log: &LogReader,
    missing: u64,
    limits: &Limits,
    dirty_max: u64,
    throttle: &dyn Throttle,
) -> Result<bool, StoreError> {
    let last = copy.state().applied.index.0 + missing.min(APPLY_BATCH);
    // This entry's pages were read, so it is applied whatever the page cache has.
    let mut read_for = None;
    while copy.state().applied.index.0 < last {
        if throttle.is_ending() {
            return Err(StoreError::Ended);
        }
        let first = copy.state().applied.index.next();
        let group = first.0..=last.min(first.0 + GROUP - 1);
        let upto = Index(if read_for.is_none() { last } else { *group.end() });
        let is_ready: IsReady<'_> = &|base, entry, request| {
            Some(entry.id.index) == read_for || is_cached(base, entry, request, limits)
        };
        let is_enough = &mut |work| work >= apply_budget(limits);
        let Some(outcomes) = apply_batch(copy, log, upto, limits, is_ready, is_enough)? else {
            return Ok(false);
        };
        if outcomes.is_empty() {
            read_pages(copy, group.map_while(|index| log.entry(Index(index))), limits);
            read_for = Some(first);
        }
        if copy.dirty_bytes() >= dirty_max {
            checkpoint(copy, &WithoutRests(throttle))?;
        }
    }
    Ok(true)
}

/// With one page fault at a time, the copy would be slower than the database, and never catch up.
fn read_pages(copy: &Db, entries: impl Iterator<Item = Entry>, limits: &Limits) {
    let requests: Vec<_> =
        entries.filter_map(|it| Some((state::request_of(&it)?, it.time_ms))).collect();
    store::read_pages(&|| copy.published().snapshot(), &|probe| {
        requests.iter().for_each(|(request, time_ms)| request.probe(probe, *time_ms, limits));
    });
}

fn checkpoint(copy: &mut Db, throttle: &dyn Throttle) -> Result<(), StoreError> {
    if let Some(job) = copy.begin_checkpoint()? {
        drop(copy.finish_checkpoint(job.run_at(throttle)?)?);
    }
    Ok(())
}
