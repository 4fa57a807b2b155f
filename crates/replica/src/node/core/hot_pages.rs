//! Puts a checkpoint off while the load returns to pages that it has changed. Each such put saves
//! the write of a page. The price is memory, and more entries to apply after a crash.

use store::Db;
use store::disk::map::PAGE;

/// Puts for each changed page that make waiting worth it. With fewer, most pages are changed once.
/// With more, the checkpoint costs little already.
const PUTS: std::ops::Range<u64> = 1..4;
/// How many times the usual bytes may change.
const TIMES: u64 = 3;
/// The disk must have room for so many such checkpoints, because its reserve is too small for one.
const ROOM_FOR: u64 = 8;

#[derive(Debug)]
pub(super) struct HotPages {
    /// Up to so many changed bytes the next checkpoint may wait.
    limit: u64,
    /// For so many the last one has waited. 0: it has not.
    pub(super) waited_for: u64,
    /// The next checkpoint is being put off.
    is_waiting: bool,
}

impl HotPages {
    /// `usual` changed bytes make a checkpoint due in a small store.
    pub(super) fn new(db: &Db, usual: u64) -> Self {
        let limit = TIMES * usual;
        let has_room = db.free_bytes().is_none_or(|free| free / ROOM_FOR >= limit);
        Self { limit: if has_room { limit } else { 0 }, waited_for: 0, is_waiting: false }
    }

    pub(super) fn are_worth_waiting(&self, db: &Db) -> bool {
        let puts = db.dirty_puts().checked_div(db.dirty_bytes() / PAGE as u64);
        db.dirty_bytes() < self.limit && puts.is_some_and(|puts| PUTS.contains(&puts))
    }

    /// Records that no checkpoint begins now, although one would if not for hot pages.
    pub(super) fn wait(&mut self) {
        self.is_waiting = true;
    }

    /// Call this right before a checkpoint begins.
    pub(super) fn end_wait(&mut self, db: &Db, usual: u64) {
        let waited_for = if self.is_waiting { db.dirty_bytes().min(self.limit) } else { 0 };
        *self = Self { waited_for, ..Self::new(db, usual) };
    }
}
