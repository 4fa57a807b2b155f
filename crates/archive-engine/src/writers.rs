//! Notices that a copy of the cluster writes to the same archive.
//!
//! A copy has the same IDs, so nobody can tell which is the original. Both stop, and a person
//! decides. The exception is a cluster that starts after the archive has continued without it: it
//! has written nothing, so it lets the other one continue.

use crate::inventory::{Full, Inventory};
use crate::layout::Segment;
use crate::record::{Halt, Record};

/// How many of the newest objects of each kind are compared with the log.
const COMPARED: usize = 16;

/// An object's entries, and the chain hash of the last one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) chain: u64,
}

impl Extent {
    fn of_segment(&Segment { first, last, chain, .. }: &Segment) -> Self {
        Self { first, last, chain }
    }

    fn of_full(Full { manifest, .. }: &Full) -> Self {
        Self { first: manifest.index, last: manifest.index, chain: manifest.chain }
    }
}

/// The objects that every check compares with the log: the newest ones, and segments that overlap.
///
/// A copy whose volume is mounted between two checks uploads without a claim. If that copy has fewer
/// entries, its segments are not among the newest.
fn extents_to_compare(inventory: &Inventory) -> Vec<Extent> {
    let newest = inventory.segments.iter().rev();
    let neighbours = newest.clone().zip(newest.clone().skip(1)).skip(COMPARED - 1);
    let overlapping = neighbours.filter(|(later, earlier)| later.first <= earlier.last);
    let segments = newest.take(COMPARED).chain(overlapping.take(COMPARED).flat_map(<[_; 2]>::from));
    let fulls = inventory.fulls.iter().rev().take(COMPARED);
    segments.map(Extent::of_segment).chain(fulls.map(Extent::of_full)).collect()
}

/// The earliest object that the cluster's log contradicts, according to `is_foreign`.
///
/// A few objects show whether another cluster writes here, but not since when: it may have stored any
/// number of them since the last check. So all objects are compared once one is foreign.
pub(crate) async fn first_foreign(
    inventory: &Inventory,
    is_foreign: impl AsyncFn(Extent) -> bool,
) -> Option<Extent> {
    let find = async |extents: Vec<Extent>| {
        for extent in extents {
            if is_foreign(extent).await {
                return Some(extent);
            }
        }
        None
    };
    let found = find(extents_to_compare(inventory)).await?;
    let segments = inventory.segments.iter().map(Extent::of_segment);
    let all = segments.chain(inventory.fulls.iter().map(Extent::of_full));
    let mut earlier: Vec<_> = all.filter(|it| it.first < found.first).collect();
    earlier.sort_by_key(|it| it.first);
    find(earlier).await.or(Some(found))
}

/// Whether the cluster must stop writing.
///
/// `record` comes from a linearizable read that began after the listing, so a deposed leader does not
/// mistake its successor for a copy. `foreign` is the result of [`first_foreign`].
/// `has_written` says whether the cluster has used the archive since this process started.
pub(crate) fn judge(
    inventory: &Inventory,
    record: &Record,
    foreign: Option<Extent>,
    has_written: bool,
) -> Option<Halt> {
    let claims = inventory.claims.values().filter(|claim| record.is_foreign(claim));
    let entries = foreign.map(|extent| extent.first.saturating_sub(1));
    let shared = claims.map(|claim| claim.position).chain(entries).min();
    match (record.halt, inventory.fork, shared) {
        (Some(Halt::Fork(known)), _, Some(shared)) => Some(Halt::Fork(known.min(shared))),
        (Some(halt), ..) => Some(halt),
        (None, Some(noted), _) => Some(Halt::Fork(noted.min(shared.unwrap_or(noted)))),
        (None, None, Some(shared)) if has_written => Some(Halt::Fork(shared)),
        (None, None, Some(_)) => Some(Halt::Outdated),
        (None, None, None) => None,
    }
}

/// The position for the note of an outdated cluster that has applied `applied` entries.
///
/// The other cluster's entries follow a claim of its own if it started from the same disks. Then
/// either may be the copy. Otherwise it kept running while this one was copied, and needs no note.
pub(crate) fn doubtful_from(inventory: &Inventory, record: &Record, applied: u64) -> Option<u64> {
    let claims = inventory.claims.values().filter(|claim| record.is_foreign(claim));
    claims.map(|claim| claim.position).min().filter(|position| *position <= applied)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::inventory::tests::example;
    use crate::layout::{Claim, Note, name};

    fn segment(first: u64, last: u64, chain: u64) -> Segment {
        let stem = format!("log/{first:020}-{last:020}-0-{chain:016x}");
        Segment::parse(&name(&stem, b"", ""), 1).unwrap()
    }

    #[test]
    fn the_fork_precedes_the_first_foreign_segment_however_many_follow() {
        for shared in 0..=80 {
            let chain = |index: u64| if index <= shared { 1 } else { 2 };
            let segments = (1..=80).map(|index| segment(index, index, chain(index))).collect();
            let inventory = Inventory { segments, ..Inventory::default() };
            let search = pin!(first_foreign(&inventory, async |it| it.chain != 1));
            let found = search.poll(&mut Context::from_waker(Waker::noop()));
            let halt = found.map(|foreign| judge(&inventory, &Record::default(), foreign, true));
            assert_eq!(halt, Poll::Ready((shared < 80).then_some(Halt::Fork(shared))));
        }
    }

    #[test]
    fn an_overlapping_segment_is_compared_however_old_it_is() {
        for first in 1..=80 {
            let own = (1..=40).map(|nth| segment(2 * nth - 1, 2 * nth, 1));
            let segments = own.chain([segment(first, first, 2)]).collect();
            let compared = extents_to_compare(&Inventory { segments, ..Inventory::default() });
            assert!(compared.iter().any(|it| it.chain == 2), "entry {first}");
            assert!(compared.len() <= COMPARED + 2);
        }
    }

    #[test]
    fn a_foreign_claim_forks_a_writer_and_outdates_a_cluster_that_has_just_started() {
        let mut record = Record::default();
        let sequence = record.add_claim(7);
        let own = Claim { position: 0, sequence, id: 7 }.encode().0;
        let other = Claim { position: 20, sequence: 1, id: 8 }.encode().0;
        let judged =
            |names: &[String], has_written| judge(&example(&[], names), &record, None, has_written);
        assert_eq!(judged(std::slice::from_ref(&own), true), None);
        assert_eq!(judged(&[own.clone(), other.clone()], true), Some(Halt::Fork(20)));
        assert_eq!(judged(&[own.clone(), other], false), Some(Halt::Outdated));
        assert_eq!(judged(&[own, Note::Fork.encode(10).0], false), Some(Halt::Fork(10)));
    }
}
