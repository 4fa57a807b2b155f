//! Applies archived log entries to an unpacked full backup.

use std::fmt;
use std::time::Duration;

use crate::change_reader::ChangeReader;
use crate::clocks::{Clocks, Reading, Side, Taken, Upload, Window};
use crate::error::Error;
use crate::limits::Budget;
use api::moment;
use state::{Limits, Request, View, is_stamped_after};
use store::{Db, Entry, StoreError};

const BATCH: usize = 256;
/// A step of [`store::Txn::work`] modifies at most about this many bytes of pages.
const DIRTY_BYTES_PER_STEP: u64 = 256;

/// The point to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Latest,
    /// The state after the log entry with this index.
    Revision(u64),
    /// The state before the first change that was written after this Unix time in milliseconds.
    Time(u64),
}

impl Target {
    #[must_use]
    pub fn new(revision: Option<u64>, time_ms: Option<u64>) -> Self {
        revision.map(Self::Revision).or(time_ms.map(Self::Time)).unwrap_or(Self::Latest)
    }
}

/// The point that a restore reached.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    /// The last applied entry. As a [`Target::Revision`] it yields the identical state.
    pub index: u64,
    pub time_ms: u64,
}

impl Point {
    #[must_use]
    pub fn age(&self) -> Duration {
        Duration::from_millis(replica::node::wall_ms().saturating_sub(self.time_ms))
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.index, moment::local(self.time_ms))
    }
}

/// Only applying an entry shows whether it changes a key. So before an entry that may be later than
/// the target time, the replay writes a checkpoint and continues tentatively, in memory. If the
/// next change is later too, or there is none, that checkpoint is the result.
pub(crate) struct Replay<'a> {
    db: Db,
    reader: Option<ChangeReader<'a>>,
    target: Target,
    budget: Budget,
    clocks: Clocks,
    pub(crate) reached: Point,
    /// The chain hash of the reached entry.
    pub(crate) reached_chain: u64,
    is_tentative: bool,
    /// The last applied entry is after the target.
    is_past: bool,
    pub(crate) is_done: bool,
    /// Describes the first entry that was on the other side of the target time than its stamp.
    pub(crate) wrong_clock: Option<String>,
    /// Describes the change at which the replay ended, if it may have been before the target time.
    pub(crate) undecided: Option<String>,
}

impl<'a> Replay<'a> {
    /// `db` has the full backup with the times `taken`.
    pub(crate) fn new(db: Db, taken: Taken, target: Target, budget: Budget) -> Result<Self, Error> {
        let state = db.state();
        check_rules(state.rules)?;
        let reached = Point { index: state.applied.index.0, time_ms: taken.time_ms() };
        Ok(Self {
            target,
            budget,
            clocks: Clocks::after(taken, state.time_ms),
            reached,
            reached_chain: state.chain,
            is_tentative: false,
            is_past: false,
            is_done: target == Target::Revision(reached.index),
            wrong_clock: None,
            undecided: None,
            reader: None,
            db,
        })
    }

    /// Passes the changes of all further entries to `reader`.
    pub(crate) fn with_reader(self, reader: ChangeReader<'a>) -> Self {
        Self { reader: Some(reader), ..self }
    }

    /// The index and chain hash that the next entry must follow.
    pub(crate) fn position(&self) -> (u64, u64) {
        (self.db.state().applied.index.0, self.db.state().chain)
    }

    /// Whether the target is reached, even if no more entries can be read.
    pub(crate) fn is_reached(&self) -> bool {
        self.is_done || self.is_past || self.target == Target::Time(self.reached.time_ms)
    }

    /// Applies the entries of one segment, up to the target.
    pub(crate) fn apply(&mut self, entries: &[Entry], upload: Upload) -> Result<(), Error> {
        let reading = |it: &Entry| Reading { stamp_ms: stamp(it), replicated_ms: it.time_ms };
        let readings: Vec<_> = entries.iter().map(reading).collect();
        let windows = self.clocks.estimate(&readings, upload);
        let sides: Vec<_> = entries.iter().zip(&windows).map(|it| self.side(it)).collect();
        let mut next = 0;
        while !self.is_done && next < entries.len() {
            let most = if self.is_tentative { 1 } else { BATCH };
            let timely = sides[next..].iter().take(most).take_while(|it| **it == Side::Before);
            let offered = next..next + timely.count().max(1);
            let side = sides[next];
            if side != Side::Before && !self.is_tentative {
                self.checkpoint()?;
                self.is_tentative = true;
            }
            let revision = self.db.state().revision;
            let batch = next..next + self.execute(&entries[offered])?;
            if self.db.state().revision > revision {
                self.is_tentative = side != Side::Before;
                self.is_done = self.is_tentative;
                for at in batch.clone() {
                    self.note_clock(&entries[at], windows[at]);
                }
            }
            self.is_past = self.is_tentative && (self.is_past || side == Side::After);
            next = batch.end;
            if !self.is_tentative {
                self.keep(&windows[batch])?;
            }
        }
        Ok(())
    }

    /// Applies the first entries, as many as the memory allows, and returns their number.
    fn execute(&mut self, entries: &[Entry]) -> Result<usize, Error> {
        let steps = self.budget.dirty_bytes / DIRTY_BYTES_PER_STEP;
        // The reader must get the earlier changes before an entry removes them from the history.
        let trimming = || entries.iter().skip(1).position(state::trims_history);
        let end = self.reader.as_ref().and_then(|_| trimming());
        let entries = end.map_or(entries, |last| &entries[..=last]);
        let mut applied = 0;
        let mut txn = self.db.begin();
        let is_enough = |work| work >= steps;
        state::apply_some(
            &mut txn,
            entries,
            &Limits::PRODUCTION,
            |_, _, _| true,
            is_enough,
            |_, _, _| applied += 1,
        )?;
        txn.commit()?;
        check_rules(self.db.state().rules)?;
        Ok(applied)
    }

    fn keep(&mut self, applied: &[Window]) -> Result<(), StoreError> {
        let time_ms = applied.iter().map(|it| it.earliest_ms).fold(self.reached.time_ms, u64::max);
        let (index, chain) = self.position();
        self.reached = Point { index, time_ms };
        self.reached_chain = chain;
        self.is_done = self.target == Target::Revision(index);
        if let Some(reader) = &mut self.reader {
            self.is_done |= reader.read(&View::new(self.db.published().snapshot()))?.is_break();
        }
        if self.db.dirty_bytes() >= self.budget.dirty_bytes { self.checkpoint() } else { Ok(()) }
    }

    fn side(&self, (entry, window): (&Entry, &Window)) -> Side {
        match self.target {
            Target::Revision(index) if entry.id.index.0 > index => Side::After,
            Target::Latest | Target::Revision(_) => Side::Before,
            Target::Time(at) => window.side(at),
        }
    }

    fn note_clock(&mut self, entry: &Entry, window: Window) {
        let Target::Time(at) = self.target else { return };
        let note = match (window.side(at), is_stamped_after(stamp(entry), at)) {
            (Side::Before, false) | (Side::After, true) => return,
            (Side::Before, true) | (Side::After, false) => &mut self.wrong_clock,
            (Side::Unknown, _) => &mut self.undecided,
        };
        note.get_or_insert_with(|| {
            format!(
                "a clock was wrong: revision {} is stamped {}, but was written between {} and {}",
                entry.id.index,
                moment::local(stamp(entry)),
                moment::local(window.earliest_ms),
                moment::local(window.latest_ms),
            )
        });
    }

    fn checkpoint(&mut self) -> Result<(), StoreError> {
        if let Some(job) = self.db.begin_checkpoint()? {
            drop(self.db.finish_checkpoint(job.run()?)?);
        }
        Ok(())
    }

    /// Leaves the database file at the reached point.
    pub(crate) fn finish(mut self) -> Result<Point, StoreError> {
        if !self.is_tentative {
            self.checkpoint()?;
        }
        Ok(self.reached)
    }
}

fn stamp(entry: &Entry) -> u64 {
    Request::stamp(entry.kind, &entry.payload)
}

fn check_rules(rules: raft::types::Rules) -> Result<(), Error> {
    if rules > state::RULES {
        return Err(Error::config(format!(
            "the archive has feature version {rules}: use a newer mmapd"
        )));
    }
    Ok(())
}
