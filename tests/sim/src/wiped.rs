//! A node returns with an empty folder, and late packets arrive that were for the node before it.

use raft::types::NodeId;
use testing::Survival;

use super::scripted::{Files, Lab};

/// What the leader says there does not mean that this folder has lost anything.
#[test]
fn heartbeats_for_the_folder_before_are_no_sign_of_lost_entries() {
    let mut lab = Lab::new(3, |_| Files::Lazy);
    lab.elect(1, &[2, 3]);
    let early = lab.overhear(12, (1, 3));
    assert!(lab.raft(3).membership().incarnations.contains_key(&NodeId(3)));
    let put = lab.put(1, "color", "red");
    let late = lab.overhear(12, (1, 3));
    assert!(lab.is_written(put));

    lab.wipe(3);
    lab.start(3);
    for (_, bytes) in early.iter().chain(late.last()) {
        lab.try_packet(3, bytes).expect("it copes");
    }
    assert!(lab.raft(3).last().index.0 > 0 && lab.raft(3).last() < lab.raft(1).last());
    assert!(!lab.raft(3).is_amnesiac());
}

#[test]
fn a_follower_that_was_set_back_learns_it_from_the_leader() {
    let mut lab = Lab::new(3, |_| Files::Lazy);
    lab.elect(1, &[2, 3]);
    lab.go_on(&[1, 2, 3], 12);
    let old = lab.nodes[&3].disk.image(Survival::None);
    for number in 0..3 {
        lab.put(1, "color", &number.to_string());
        lab.go_on(&[1, 2, 3], 4);
    }
    lab.crash(3);
    lab.down.insert(3, old);
    lab.start(3);
    assert!(!lab.raft(3).is_amnesiac());
    let has_noticed = (0..60).any(|_| {
        lab.tick(1, 1);
        lab.deliver_until(&[1, 2, 3], |lab| lab.raft(3).is_amnesiac());
        lab.raft(3).is_amnesiac()
    });
    assert!(has_noticed);
    lab.go_on(&[1, 2, 3], 100);
    assert!(!lab.raft(3).is_amnesiac(), "it has everything again");
}
