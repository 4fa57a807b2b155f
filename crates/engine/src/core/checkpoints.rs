//! Starts checkpoints, decides when applying has to wait for the running one, and lends the last one to backups.

use super::Core;
use crate::archive_log::ArchiveLog;
use crate::messages::Actions;
use raft::types::Index;
use store::disk::map::PAGE;
use store::{Db, Frozen, PinnedCheckpoint, StoreError};

/// A checkpoint starts early at 1/`CHEAP_PART` of [`Triggers::dirty_bytes`], if it writes at most
/// `CHEAP_TIMES` times the bytes appended to the log since the last one.
const CHEAP_PART: u64 = 4;
const CHEAP_TIMES: u64 = 2;

/// A checkpoint starts early at 1/`CALM_PART` of [`Triggers::dirty_bytes`], if the log has been
/// idle for 1/`CALM_PART` of [`Triggers::ticks`].
const CALM_PART: u64 = 16;

/// In a large store, nearly every entry changes pages of its own. The more entries a checkpoint
/// covers, the more of them share one write of a page in the upper levels. So 1/`LARGE_PART` of the
/// store may change before a checkpoint is due, but at most `LARGE_TIMES` times as much as in a
/// small store.
const LARGE_PART: u64 = 32;
const LARGE_TIMES: u64 = 5;

/// Pages are hot if they average this many puts. A checkpoint is then deferred, because each
/// further put to a dirty page saves a page write. That costs memory and recovery time. With fewer
/// puts, most pages change only once. With more, the checkpoint is already cheap.
const HOT_PUTS: std::ops::Range<u64> = 1..4;

/// Writes are scattered if there is a put for at most this many dirty pages. They defer a checkpoint
/// up to [`Triggers::ample_bytes`]. Patches do not count as puts, because they would gain little.
const SCATTERED_PAGES: u64 = 4;

/// Hot pages defer a checkpoint up to this multiple of [`Triggers::ample_bytes`], or with less disk
/// space, of [`Triggers::dirty_bytes`].
const HOT_TIMES: u64 = 3;

/// Deferring needs free space for this many deferred checkpoints, because the disk's reserve is too
/// small for one.
const HOT_HEADROOM: u64 = 8;

/// Memory limits while a checkpoint is being written, in thirds of the dirty-byte threshold.
#[derive(Clone, Copy)]
struct Thirds {
    changed: u64,
    /// What replaced pages that readers still pin may add to that.
    pinned: u64,
}

/// At this limit, applying pauses.
const AHEAD: Thirds = Thirds { changed: 5, pinned: 10 };

/// Before a checkpoint has made any progress, clients may change 1/`HEADROOM_PART` of
/// [`Triggers::dirty_bytes`].
const HEADROOM_PART: u64 = 6;

/// A checkpoint computes all its checksums before it writes a page. Meanwhile, clients may change one page
/// for this many checksums.
const SUMS_PER_PAGE: u64 = 8;

/// The most bytes of modified pages while a deferred checkpoint is written.
#[must_use]
pub fn peak_dirty_bytes(dirty_bytes: u64, ample_bytes: u64) -> u64 {
    let start_bytes = HOT_TIMES * ample_bytes / 3 * AHEAD.changed;
    start_bytes + start_bytes / SUMS_PER_PAGE + dirty_bytes / HEADROOM_PART
}

/// At this limit, the checkpoint is late and is no longer throttled.
const LATE: Thirds = Thirds { changed: 4, pinned: 8 };

/// Each of these amounts since the last checkpoint makes the next one due.
#[derive(Clone, Copy, Debug)]
pub(super) struct Triggers {
    pub(super) dirty_bytes: u64,
    /// A higher threshold for scattered writes. It does not delay early checkpoints.
    pub(super) ample_bytes: u64,
    pub(super) log_bytes: u64,
    pub(super) ticks: u64,
}

/// The database counters that the schedule depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    live_bytes: u64,
    dirty_bytes: u64,
    dirty_puts: u64,
    writing_bytes: u64,
    summed_bytes: u64,
    held_bytes: u64,
}

impl From<&Db> for Usage {
    fn from(db: &Db) -> Self {
        Self {
            live_bytes: db.live_bytes(),
            dirty_bytes: db.dirty_bytes(),
            dirty_puts: db.dirty_puts(),
            writing_bytes: db.writing_bytes(),
            summed_bytes: db.summed_bytes(),
            held_bytes: db.held_bytes(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    Running,
    /// The disk was still full at shutdown. No further checkpoint starts.
    Aborted,
}

#[derive(Debug)]
pub(super) struct CheckpointScheduler {
    triggers: Triggers,
    phase: Phase,
    is_requested: bool,
    started_at_tick: u64,
    /// Bytes appended to the log since the last checkpoint started.
    log_bytes: u64,
    /// The next checkpoint may be deferred until this many bytes are dirty.
    defer_limit: u64,
    is_deferred: bool,
    /// The size of the last checkpoint if it was deferred, otherwise 0.
    deferred_bytes: u64,
    /// The dirty bytes when the last checkpoint started.
    start_bytes: u64,
}

impl CheckpointScheduler {
    pub(super) fn new(triggers: Triggers, free_bytes: Option<u64>) -> Self {
        let limits = [triggers.dirty_bytes, triggers.ample_bytes].map(|bytes| HOT_TIMES * bytes);
        let fits = |limit: &u64| free_bytes.is_none_or(|free| free / HOT_HEADROOM >= *limit);
        Self {
            triggers,
            phase: Phase::Idle,
            is_requested: false,
            started_at_tick: 0,
            log_bytes: 0,
            defer_limit: limits.into_iter().filter(fits).max().unwrap_or(0),
            is_deferred: false,
            deferred_bytes: 0,
            start_bytes: 0,
        }
    }

    /// Makes a checkpoint due however little has changed, for example for a backup.
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(super) fn log_written(&mut self, bytes: u64) {
        self.log_bytes += bytes;
    }

    pub(super) fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    /// `idle_ticks` is the time since the last write to the log.
    pub(super) fn is_due(&self, usage: Usage, tick: u64, idle_ticks: u64) -> bool {
        let dirty = usage.dirty_bytes;
        let is_triggered = (dirty >= self.dirty_threshold(usage) && !self.can_defer(usage))
            || self.is_cheap(dirty)
            || self.is_calm(dirty, idle_ticks)
            || self.is_requested
            || self.log_bytes >= self.triggers.log_bytes
            || (dirty > 0 && tick >= self.started_at_tick + self.triggers.ticks);
        is_triggered && self.phase == Phase::Idle
    }

    /// Records a step in which no checkpoint started.
    pub(super) fn skip(&mut self, usage: Usage) {
        if !self.is_running() && usage.dirty_bytes >= self.dirty_threshold(usage) {
            self.is_deferred = true;
        }
    }

    /// Records the start of a checkpoint and resets all triggers.
    pub(super) fn start(&mut self, usage: Usage, tick: u64, free_bytes: Option<u64>) {
        let deferred_bytes =
            if self.is_deferred { usage.dirty_bytes.min(self.defer_limit) } else { 0 };
        let reset = Self::new(self.triggers, free_bytes);
        *self = Self {
            phase: Phase::Running,
            started_at_tick: tick,
            deferred_bytes,
            start_bytes: usage.dirty_bytes,
            ..reset
        };
    }

    pub(super) fn finish(&mut self) {
        self.phase = Phase::Idle;
    }

    pub(super) fn abort(&mut self) {
        self.phase = Phase::Aborted;
    }

    /// Whether applying must wait for the running checkpoint.
    ///
    /// A checkpoint that follows a deferred one can start far above its own limit. Clients may
    /// then change one page for every eight checksums and for every two pages that it writes. So they
    /// slow down but never stop, and the next checkpoint has about five eighths of the size.
    pub(super) fn is_ahead(&self, usage: Usage) -> bool {
        let headroom =
            self.triggers.dirty_bytes / HEADROOM_PART + usage.summed_bytes / SUMS_PER_PAGE;
        self.has_reached(AHEAD, self.start_bytes.midpoint(usage.writing_bytes) + headroom, usage)
    }

    pub(super) fn is_late(&self, usage: Usage) -> bool {
        self.has_reached(LATE, 0, usage)
    }

    /// Whether a checkpoint is running and the pages in memory have reached `limit`. At least
    /// `allowed_bytes` may be changed.
    fn has_reached(&self, limit: Thirds, allowed_bytes: u64, usage: Usage) -> bool {
        if !self.is_running() {
            return false;
        }
        let due = self.dirty_threshold(usage).max(self.deferred_bytes);
        let changed = usage.dirty_bytes + usage.writing_bytes;
        let changed_max = allowed_bytes.max(due * limit.changed / 3);
        let pinned_max = due.min(self.large_threshold()) * limit.pinned / 3;
        changed >= changed_max || changed + usage.held_bytes >= changed_max + pinned_max
    }

    fn dirty_threshold(&self, usage: Usage) -> u64 {
        (usage.live_bytes / LARGE_PART).clamp(self.triggers.dirty_bytes, self.large_threshold())
    }

    fn large_threshold(&self) -> u64 {
        LARGE_TIMES * self.triggers.dirty_bytes
    }

    fn can_defer(&self, usage: Usage) -> bool {
        let pages = usage.dirty_bytes / PAGE as u64;
        match usage.dirty_puts.checked_div(pages) {
            Some(puts) if HOT_PUTS.contains(&puts) => usage.dirty_bytes < self.defer_limit,
            _ => {
                usage.dirty_puts >= pages / SCATTERED_PAGES
                    && usage.dirty_bytes < self.defer_limit / HOT_TIMES
            }
        }
    }

    /// Does a checkpoint now cost little more than a later one? If many entries went into few
    /// pages, most of these pages are full and will not change again. Then an early checkpoint
    /// leaves less to apply after a restart and fewer pages in memory. If each entry changes a page
    /// of its own, it is better to wait, because a later checkpoint writes shared pages only once.
    fn is_cheap(&self, dirty: u64) -> bool {
        dirty >= self.triggers.dirty_bytes / CHEAP_PART
            && dirty <= CHEAP_TIMES.saturating_mul(self.log_bytes)
    }

    /// Whether a burst of writes has ended and left many dirty pages. A checkpoint then disturbs no
    /// client, and leaves nothing to replay at the next start.
    fn is_calm(&self, dirty: u64, idle_ticks: u64) -> bool {
        dirty >= self.triggers.dirty_bytes / CALM_PART
            && idle_ticks > self.triggers.ticks / CALM_PART
    }
}

impl<W> Core<W> {
    /// Would [`Core::checkpoint_when_due`] begin a checkpoint now?
    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.checkpoints.is_due(Usage::from(&self.db), self.ticks, self.ticks - self.wrote_at_tick)
            && !self.is_swapping()
            && self.arrived_snapshot.is_none()
            && self.rebuild.has_usable_database()
    }

    pub(super) fn checkpoint_when_due(
        &mut self,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let usage = Usage::from(&self.db);
        if !self.is_checkpoint_due() {
            self.checkpoints.skip(usage);
            return Ok(());
        }
        self.checkpoints.start(usage, self.ticks, self.db.free_bytes());
        match self.db.begin_checkpoint()? {
            Some(job) => actions.checkpoint = Some(job),
            None => self.checkpoints.finish(),
        }
        Ok(())
    }

    /// Pins the last durable checkpoint if it contains entry `upto`. Otherwise it returns `None`,
    /// and a new checkpoint is made soon.
    pub fn pin_for_backup(&mut self, upto: Index) -> Option<PinnedCheckpoint> {
        if self.db.durable().index < upto || self.is_rebuilding() {
            self.checkpoints.request();
            return None;
        }
        self.db.pin()
    }

    /// The newest state, for a reader that takes long. `None` while the database is being rebuilt.
    pub fn freeze(&mut self) -> Option<Frozen> {
        (!self.is_rebuilding()).then(|| self.db.freeze())
    }

    /// Gives the archiver access to the log.
    pub fn archive_log(&mut self) -> ArchiveLog {
        self.archive_log.get_or_insert_with(|| ArchiveLog::new(self.reader.clone())).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRTY: u64 = 64 * PAGE as u64;
    const TRIGGERS: Triggers =
        Triggers { dirty_bytes: DIRTY, ample_bytes: 0, log_bytes: 1 << 30, ticks: 160 };

    fn dirty(dirty_bytes: u64) -> Usage {
        Usage { dirty_bytes, ..Usage::default() }
    }

    #[test]
    fn dirty_threshold_grows_with_the_store_up_to_a_cap() {
        let scheduler = CheckpointScheduler::new(TRIGGERS, None);
        for (live_bytes, threshold) in [(0, DIRTY), (64 * DIRTY, 2 * DIRTY), (1 << 40, 5 * DIRTY)] {
            let is_due = |bytes| scheduler.is_due(Usage { live_bytes, ..dirty(bytes) }, 0, 0);
            assert!(is_due(threshold) && !is_due(threshold - 1), "{live_bytes}");
        }
    }

    #[test]
    fn the_ample_threshold_applies_to_scattered_writes_if_there_is_disk_space() {
        let triggers = Triggers { ample_bytes: 4 * DIRTY, ..TRIGGERS };
        let scattered = |bytes| Usage { dirty_puts: bytes / PAGE as u64 / 2, ..dirty(bytes) };
        assert!(CheckpointScheduler::new(triggers, Some(96 * DIRTY - 1)).is_due(
            scattered(DIRTY),
            0,
            0
        ));
        let mut scheduler = CheckpointScheduler::new(triggers, Some(96 * DIRTY));
        for (live_bytes, threshold) in [(0, 4 * DIRTY), (1 << 40, 5 * DIRTY)] {
            let is_due = |bytes| scheduler.is_due(Usage { live_bytes, ..scattered(bytes) }, 0, 0);
            assert!(is_due(threshold) && !is_due(threshold - 1), "{live_bytes}");
        }
        assert!(scheduler.is_due(dirty(DIRTY), 0, 0), "patches");
        assert!(scheduler.is_due(dirty(DIRTY / 16), 20, 11), "idle");
        scheduler.log_written(DIRTY / 8);
        assert!(scheduler.is_due(dirty(DIRTY / 4), 0, 0), "cheap");
    }

    #[test]
    fn start_resets_the_interval_and_the_log_trigger() {
        let mut scheduler = CheckpointScheduler::new(TRIGGERS, None);
        scheduler.log_written(TRIGGERS.log_bytes);
        assert!(scheduler.is_due(dirty(0), 0, 0));
        scheduler.start(dirty(0), 100, None);
        scheduler.finish();
        assert!(!scheduler.is_due(dirty(1), 259, 0) && scheduler.is_due(dirty(1), 260, 0));
        assert!(!scheduler.is_due(dirty(0), 260, 0), "nothing to write");
    }

    #[test]
    fn checkpoint_starts_early_when_idle_or_cheap() {
        let (mut scheduler, usage) = (CheckpointScheduler::new(TRIGGERS, None), dirty(DIRTY / 4));
        assert!(!scheduler.is_due(usage, 20, 10) && scheduler.is_due(usage, 20, 11));
        scheduler.log_written(DIRTY / 8);
        assert!(scheduler.is_due(usage, 20, 0));
    }

    #[test]
    fn request_waits_for_the_running_checkpoint_and_is_ignored_after_an_abort() {
        let mut scheduler = CheckpointScheduler::new(TRIGGERS, None);
        scheduler.start(dirty(1), 0, None);
        scheduler.request();
        assert!(scheduler.is_running() && !scheduler.is_due(dirty(0), 0, 0));
        scheduler.finish();
        assert!(scheduler.is_due(dirty(0), 0, 0));
        scheduler.start(dirty(1), 0, None);
        scheduler.abort();
        scheduler.request();
        assert!(!scheduler.is_running() && !scheduler.is_due(dirty(DIRTY), 0, 0));
    }

    /// Runs a checkpoint beside clients that change pages whenever they may. Returns the dirty
    /// bytes at its end.
    fn write_under_load(scheduler: &CheckpointScheduler, start_bytes: u64, peak: u64) -> u64 {
        let page = PAGE as u64;
        let mut usage = Usage { writing_bytes: start_bytes, ..dirty(0) };
        assert!(!scheduler.is_ahead(usage), "it starts at its limit: {scheduler:?}");
        let (mut summed_in_pause, mut written_in_pause) = (0, 0);
        let is_above_limit = scheduler.has_reached(AHEAD, 0, usage);
        while usage.writing_bytes > 0 {
            while !scheduler.is_ahead(usage) {
                usage.dirty_bytes += page;
                (summed_in_pause, written_in_pause) = (0, 0);
            }
            assert!(usage.dirty_bytes + usage.writing_bytes <= peak + page, "{scheduler:?}");
            if usage.summed_bytes < start_bytes {
                usage.summed_bytes += page;
                summed_in_pause += 1;
            } else {
                usage.writing_bytes -= page;
                written_in_pause += 1;
            }
            // Below the limit, clients have had a larger share in advance.
            assert!(
                !is_above_limit || summed_in_pause <= SUMS_PER_PAGE,
                "{usage:?} in {scheduler:?}"
            );
            assert!(written_in_pause <= 2, "{usage:?} in {scheduler:?}");
        }
        usage.dirty_bytes
    }

    #[test]
    fn clients_progress_during_any_sequence_of_checkpoints_and_memory_recovers() {
        let triggers = Triggers { ample_bytes: 4 * DIRTY, ..TRIGGERS };
        let peak = peak_dirty_bytes(DIRTY, triggers.ample_bytes);
        // Each digit in base 6 selects a checkpoint's free space, and whether it is deferred.
        for sequence in 0..6_usize.pow(4) {
            let mut scheduler = CheckpointScheduler::new(triggers, None);
            let mut bytes = DIRTY;
            for digit in (0..12).map(|place| sequence / 6_usize.pow(place) % 6) {
                if digit % 2 == 1 && bytes < scheduler.defer_limit {
                    bytes = scheduler.defer_limit;
                    scheduler.skip(dirty(bytes));
                }
                scheduler.start(dirty(bytes), 0, [None, Some(24 * DIRTY), Some(0)][digit / 2]);
                bytes = write_under_load(&scheduler, bytes, peak);
                scheduler.finish();
            }
            assert!(bytes <= DIRTY * AHEAD.changed / 3, "{bytes} after sequence {sequence}");
        }
    }

    #[test]
    fn hot_pages_defer_a_checkpoint_unless_disk_space_is_low() {
        let hot = |bytes| Usage { dirty_puts: 2 * bytes / PAGE as u64, ..dirty(bytes) };
        let mut scheduler = CheckpointScheduler::new(TRIGGERS, Some(24 * DIRTY));
        assert!(!scheduler.is_due(hot(2 * DIRTY), 0, 0) && scheduler.is_due(hot(3 * DIRTY), 0, 0));
        scheduler.skip(hot(2 * DIRTY));
        scheduler.start(hot(4 * DIRTY), 0, Some(24 * DIRTY - 1));
        assert_eq!(scheduler.deferred_bytes, 3 * DIRTY);
        scheduler.finish();
        assert!(scheduler.is_due(hot(DIRTY), 0, 0));
    }
}
