//! Nodes compare the digests of their states. Here node 3 hears wrong ones.

use engine::Alarm;
use raft::types::Index;
use wire::Maintenance;

use super::scripted::{Files, Lab, maintenance, packet};

const ALL: [u64; 3] = [1, 2, 3];
const EVERY: u64 = 10;

/// Writes until the nodes have compared another digest, and returns its index.
fn compare(lab: &mut Lab) -> u64 {
    let next = lab.raft(3).last().index.0 / EVERY * EVERY + EVERY;
    while lab.nodes[&3].core.applied().0 < next {
        lab.put(1, "color", "blue");
        lab.go_on(&ALL, 1);
    }
    lab.go_on(&ALL, 3);
    next
}

/// Node 3 hears that another one had this digest.
fn hear(lab: &mut Lab, from: u64, index: u64, digest: u128) {
    let packet = packet(lab, (from, 3), Maintenance::Digest { index: Index(index), digest });
    lab.try_packet(3, &packet).expect("it copes");
}

fn comparing() -> Lab {
    Lab::settled_with(
        3,
        |_| Files::Lazy,
        1,
        |options| {
            options.digest_entries = EVERY;
        },
    )
}

/// A node that applies many entries at once compares in between all the same.
#[test]
fn digests_are_compared_at_regular_entries() {
    let mut lab = comparing();
    let first = lab.raft(1).last().index.0 + 1;
    lab.put_many(1, 35);
    let heard = lab.overhear(6, (1, 3));
    let at = heard.iter().filter_map(|(_, bytes)| match maintenance(3, bytes) {
        Some(Maintenance::Digest { index, .. }) => Some(index.0),
        Some(_) | None => None,
    });
    let want: Vec<u64> = (first..first + 35).filter(|index| index.is_multiple_of(EVERY)).collect();
    assert_eq!((at.collect::<Vec<_>>(), want.len() > 2), (want, true));
}

#[test]
fn a_majority_with_another_state_is_believed() {
    let mut lab = comparing();
    let index = compare(&mut lab);
    assert!(!lab.has_alarm(3, Alarm::DigestMismatch));
    hear(&mut lab, 1, index + 1, 5);
    assert!(!lab.has_alarm(3, Alarm::DigestMismatch), "nobody compares there");
    hear(&mut lab, 1, index, 5);
    assert!(lab.has_alarm(3, Alarm::DigestMismatch), "one against one");
    assert_eq!(lab.nodes[&3].count.digest_mismatches, 1);
    compare(&mut lab);
    assert!(!lab.has_alarm(3, Alarm::DigestMismatch), "all agree again");

    let index = compare(&mut lab);
    let databases = |lab: &Lab| lab.nodes[&3].count.lost_databases;
    hear(&mut lab, 1, index, 5);
    assert_eq!(databases(&lab), 0);
    hear(&mut lab, 2, index, 5);
    assert_eq!(lab.nodes[&3].count.digest_mismatches, 3);
    assert_eq!(databases(&lab), 1, "two against one");
    compare(&mut lab);
    assert!(!lab.nodes[&3].core.is_rebuilding() && !lab.has_alarm(3, Alarm::DigestMismatch));
    assert_eq!(lab.get(3, "color").as_deref(), Some("blue"));
}
