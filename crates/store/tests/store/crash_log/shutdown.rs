//! A clean shutdown records the commit index, wherever in its segment the last entry ends.

use std::sync::Arc;

use raft::types::Index;
use testing::{SimDisk, Survival};

use super::{Driver, Run, Step, append, dir, open};

/// An entry of this size leaves no room for a mark, so the mark seals the first segment.
pub(super) const NEARLY_FULL: usize = 11_800;

/// When an idle node writes its mark.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Mark {
    Never,
    BeforeCommit,
    AfterCommit,
}

/// A log with one committed entry.
fn committed(disk: &SimDisk, size: usize, mark: Mark) -> Run {
    let mut run = Run::new(Arc::new(disk.clone()), dir(), Driver::Right);
    run.all(&[append(1, 1, &[size])]).unwrap();
    if mark == Mark::BeforeCommit {
        run.step(&Step::Mark).unwrap();
    }
    run.log().set_commit(Index(1));
    if mark == Mark::AfterCommit {
        run.step(&Step::Mark).unwrap();
    }
    run
}

/// The last index and the commit index after a power loss.
fn recovered(disk: &SimDisk) -> (u64, u64) {
    let (_, found) = open(Arc::new(disk.image(Survival::None)), &dir()).unwrap();
    (found.last.index.0, found.commit.0)
}

#[test]
fn the_commit_index_is_recorded_near_the_end_of_a_segment() {
    for size in (10_000..13_000).step_by(32) {
        for mark in [Mark::Never, Mark::BeforeCommit, Mark::AfterCommit] {
            let disk = SimDisk::new(5);
            committed(&disk, size, mark).log().mark_clean().unwrap();
            assert_eq!(recovered(&disk), (1, 1), "{size} bytes, {mark:?}");
        }
    }
}

#[test]
fn a_shutdown_succeeds_if_it_cannot_create_a_segment() {
    let disk = SimDisk::new(5);
    let mut run = committed(&disk, NEARLY_FULL, Mark::BeforeCommit);
    disk.limit(Some(0));
    run.log().mark_clean().unwrap();
    disk.limit(None);
    assert_eq!(recovered(&disk), (1, 0));

    let disk = SimDisk::new(5);
    let mut run = committed(&disk, NEARLY_FULL, Mark::BeforeCommit);
    disk.delete_externally(&dir());
    run.log().mark_clean().unwrap();
}
