//! Decides whether a node's disk is full, and which writes then get 507.
//!
//! A reserve file sets space aside. The first writer that finds the disk full releases it, so that
//! deletions still work. Writes that need more space are then rejected until the reserve is back.
//!
//! | shortage | a leader rejects |
//! |---|---|
//! | the leader's snapshot | nothing; only followers have it |
//! | the reserve | writes that grow the database, unless its file has free pages |
//! | the next log segment | writes that grow the database |
//! | a checkpoint, or the core's own writes | all writes but lease renewals without an idempotency key or a fence |
//!
//! While another voter may still take over, such writes wait instead, at most until their deadline: see
//! `core/leadership`. [`state::Command::grows`] says which writes grow the database.

use std::sync::atomic::{AtomicU8, Ordering};

use crate::{Core, PendingWrite};

/// A database file that cannot grow still accepts new keys while 1/`FREE_PART` of its pages are free.
const FREE_PART: u64 = 4;
/// The bit for a leader that stays although its disk is full, because no voter has taken over.
const MUST_LEAD: u8 = 1 << 7;

/// What has found no disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Shortage {
    Checkpoint = 1,
    /// The log continues in the open segment, and then in the space of the reserve.
    SpareSegment = 1 << 1,
    /// One that the leader has sent.
    Snapshot = 1 << 2,
    /// Usually those of the log: see `core/full_disk.rs`.
    CoreWrites = 1 << 3,
    /// It was released, or could not be allocated.
    Reserve = 1 << 4,
}

impl Shortage {
    /// The messages for its beginning and its end.
    fn messages(self) -> (&'static str, &'static str) {
        match self {
            Self::Checkpoint => (
                "the disk is full: the checkpoint waits for space",
                "disk space is available again: resuming the checkpoint",
            ),
            Self::SpareSegment => (
                "the disk is full: no space for the next log segment",
                "disk space for the log is available again",
            ),
            Self::Snapshot => (
                "the disk is full: no space for the leader's snapshot",
                "no longer waiting for disk space for the leader's snapshot",
            ),
            Self::CoreWrites => (
                "the disk is full: writes wait for space",
                "disk space is available again: resuming writes",
            ),
            Self::Reserve => ("the disk is nearly full", "disk space is available again"),
        }
    }
}

/// How much space a write needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demand {
    /// A rejection would end the lease, so it is attempted in any case.
    Renewal,
    /// Only its log entry, and the pages that it changes.
    Entry,
    Growth,
}

/// What a leader does with a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Propose,
    /// The next leader may have space. The write must not use up what remains here.
    Wait,
    Reject,
}

/// The total and the used bytes of the database file.
#[derive(Clone, Copy, Debug)]
pub struct DbBytes {
    pub size: u64,
    pub live: u64,
}

/// A node's shortages at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space(u8);

impl Space {
    #[must_use]
    pub fn has(self, shortage: Shortage) -> bool {
        self.0 & shortage as u8 != 0
    }

    #[inline]
    #[must_use]
    pub fn is_full(self) -> bool {
        self.0 & !MUST_LEAD != 0
    }

    /// Whether a writer is blocked. It then gets the reserve, and not even a deletion can be made durable.
    #[must_use]
    pub fn is_exhausted(self) -> bool {
        self.has(Shortage::Checkpoint) || self.has(Shortage::CoreWrites)
    }

    /// Only a leader asks. A follower forwards the write to a leader that may have space.
    #[must_use]
    pub fn admits(self, write: &PendingWrite, db: DbBytes) -> Admission {
        let demand = match (write.renewal(), write.grows()) {
            (Some(_), _) => Demand::Renewal,
            (None, false) => Demand::Entry,
            (None, true) => Demand::Growth,
        };
        self.admits_demand(demand, db)
    }

    fn admits_demand(self, demand: Demand, db: DbBytes) -> Admission {
        let has_free_pages = db.size.saturating_sub(db.live) >= db.size / FREE_PART;
        let lacks_space = match demand {
            Demand::Renewal => false,
            Demand::Entry => self.is_exhausted(),
            Demand::Growth => {
                self.is_exhausted()
                    || self.has(Shortage::SpareSegment)
                    || (self.has(Shortage::Reserve) && !has_free_pages)
            }
        };
        if !lacks_space {
            Admission::Propose
        } else if self.0 & MUST_LEAD == 0 {
            Admission::Wait
        } else {
            Admission::Reject
        }
    }
}

/// The [`Space`] that a node's threads share.
#[derive(Debug, Default)]
pub struct SharedSpace(AtomicU8);

impl SharedSpace {
    #[inline]
    #[must_use]
    pub fn get(&self) -> Space {
        Space(self.0.load(Ordering::Relaxed))
    }

    /// Records a shortage or its end, and logs a change. Returns whether the shortage has just begun.
    pub fn set(&self, shortage: Shortage, is_short: bool) -> bool {
        let is_changed = self.set_bit(shortage as u8, is_short);
        if is_changed {
            let (beginning, end) = shortage.messages();
            if is_short {
                telemetry::log!(ERROR, "{beginning}");
            } else {
                telemetry::log!(INFO, "{end}");
            }
        }
        is_changed && is_short
    }

    pub fn clear(&self, shortage: Shortage) {
        self.set(shortage, false);
    }

    /// Takes what the core knows, once in each step. Returns whether the core has just begun to wait, and so
    /// needs the reserve.
    pub fn observe<W>(&self, core: &Core<W>) -> bool {
        self.set(Shortage::SpareSegment, core.log().lacks_spare());
        if self.get().has(Shortage::Snapshot) && core.raft().leader().is_some() && core.keeps_up() {
            self.clear(Shortage::Snapshot);
        }
        self.set_bit(MUST_LEAD, core.must_lead_although_full());
        self.set(Shortage::CoreWrites, core.waits_for_space())
    }

    /// Returns whether the bit has changed. It rarely does, and then only a read is needed.
    fn set_bit(&self, bit: u8, is_set: bool) -> bool {
        if (self.get().0 & bit != 0) == is_set {
            false
        } else if is_set {
            self.0.fetch_or(bit, Ordering::Relaxed) & bit == 0
        } else {
            self.0.fetch_and(!bit, Ordering::Relaxed) & bit != 0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With what each shortage alone rejects: a deletion, growth beside free pages, and growth without.
    const REJECTED: [(Shortage, [bool; 3]); 5] = [
        (Shortage::Snapshot, [false, false, false]),
        (Shortage::Reserve, [false, false, true]),
        (Shortage::SpareSegment, [false, true, true]),
        (Shortage::Checkpoint, [true, true, true]),
        (Shortage::CoreWrites, [true, true, true]),
    ];

    #[test]
    fn each_combination_of_shortages_rejects_what_one_of_them_does() {
        let [sparse, dense] = [75, 76].map(|live| DbBytes { size: 100, live });
        let writes = [(Demand::Entry, dense), (Demand::Growth, sparse), (Demand::Growth, dense)];
        let shared = SharedSpace::default();
        for combination in (0..1 << REJECTED.len()).rev() {
            let is_short = |place: usize| combination & 1 << place != 0;
            for (place, (shortage, _)) in REJECTED.into_iter().enumerate() {
                let had = shared.get().has(shortage);
                assert_eq!(shared.set(shortage, is_short(place)), is_short(place) && !had);
            }
            for (must_lead, rejection) in [(false, Admission::Wait), (true, Admission::Reject)] {
                shared.set_bit(MUST_LEAD, must_lead);
                let space = shared.get();
                assert_eq!(space.is_full(), combination != 0);
                assert_eq!(space.admits_demand(Demand::Renewal, dense), Admission::Propose);
                for (column, (demand, db)) in writes.into_iter().enumerate() {
                    let is_rejected =
                        (0..REJECTED.len()).any(|row| is_short(row) && REJECTED[row].1[column]);
                    let expected = if is_rejected { rejection } else { Admission::Propose };
                    assert_eq!(
                        space.admits_demand(demand, db),
                        expected,
                        "{space:?} {demand:?} {db:?}"
                    );
                }
            }
        }
    }
}
