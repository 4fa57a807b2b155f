//! Applies archived log entries to an unpacked full backup.

use std::fmt;
use std::time::Duration;

use crate::error::Error;
use api::moment;
use state::{Limits, Request, View, is_stamped_after};
use store::{Db, Entry, StoreError};

const BATCH: usize = 256;
/// Bounds the memory for modified pages.
const DIRTY_BYTES: u64 = 128 << 20;

/// The point to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Latest,
    /// The state after the log entry with this index.
    Revision(u64),
    /// The state before the first change stamped later than this Unix time in milliseconds.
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

/// Only applying an entry shows whether it changes a key. So before an entry that is stamped after
/// the target time, the replay writes a checkpoint and continues tentatively, in memory. If the
/// next change is stamped later too, or there is none, that checkpoint is the result.
pub(crate) struct Replay {
    db: Db,
    target: Target,
    pub(crate) reached: Point,
    pub(crate) is_tentative: bool,
    pub(crate) is_done: bool,
}

impl Replay {
    /// `time_ms` is the time of the full backup in `db`.
    pub(crate) fn new(db: Db, time_ms: u64, target: Target) -> Result<Self, Error> {
        check_rules(db.state().rules)?;
        let reached = Point { index: db.state().applied.index.0, time_ms };
        if let Target::Time(at) = target
            && View::new(db.published().snapshot()).changes_around(at, &mut || true)?.1.is_some()
        {
            return Err(Error::NotCovered(format!(
                "the full backup at {reached} has a change stamped after that time, because a \
                 node's clock was ahead: use a later time, or --revision"
            )));
        }
        let is_done = target == Target::Revision(reached.index);
        Ok(Self { db, target, reached, is_tentative: false, is_done })
    }

    /// The index and chain hash that the next entry must follow.
    pub(crate) fn position(&self) -> (u64, u64) {
        (self.db.state().applied.index.0, self.db.state().chain)
    }

    pub(crate) fn apply(&mut self, mut entries: &[Entry]) -> Result<(), Error> {
        while !self.is_done && !entries.is_empty() {
            let most = if self.is_tentative { 1 } else { BATCH };
            let timely = entries.iter().take(most).take_while(|it| !self.is_beyond(it)).count();
            if timely == 0 && !self.is_tentative {
                self.checkpoint()?;
                self.is_tentative = true;
            }
            let (batch, rest) = entries.split_at(timely.max(1));
            entries = rest;
            let revision = self.db.state().revision;
            let mut txn = self.db.begin();
            state::apply_all(&mut txn, batch, &Limits::PRODUCTION)?;
            txn.commit()?;
            check_rules(self.db.state().rules)?;
            if self.db.state().revision > revision {
                (self.is_done, self.is_tentative) = (timely == 0, timely == 0);
            }
            if !self.is_tentative {
                self.keep(batch)?;
            }
        }
        Ok(())
    }

    fn keep(&mut self, applied: &[Entry]) -> Result<(), StoreError> {
        let time_ms = applied.iter().map(stamp).fold(self.reached.time_ms, u64::max);
        self.reached = Point { index: self.position().0, time_ms };
        self.is_done = self.target == Target::Revision(self.reached.index);
        if self.db.dirty_bytes() >= DIRTY_BYTES { self.checkpoint() } else { Ok(()) }
    }

    fn is_beyond(&self, entry: &Entry) -> bool {
        match self.target {
            Target::Latest => false,
            Target::Revision(index) => entry.id.index.0 > index,
            Target::Time(at) => is_stamped_after(stamp(entry), at),
        }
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
        return Err(Error::Config(format!(
            "the archive has feature version {rules}: use a newer mmapd"
        )));
    }
    Ok(())
}
