//! A node returns with an empty folder, and late packets arrive that were for the node before it.

use raft::types::NodeId;
use raft::types::Rules;
use state::RULES;
use testing::Survival;

use super::scripted::{Files, Lab};

/// What the leader says there does not mean that this folder has lost anything.
#[test]
fn heartbeats_for_the_folder_before_are_no_sign_of_lost_entries() {
    let rules = |id| if id == 1 { Rules::FIRST } else { RULES };
    let mut lab = Lab::of_programs(3, |_| Files::Lazy, rules);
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

/// A leader of version 0.1.0 does not say that a follower lacks what it had acknowledged. Its
/// heartbeats show it.
#[test]
fn a_follower_that_was_set_back_learns_it_from_any_leader() {
    for leader in [Rules::FIRST, RULES] {
        let rules = |id| if id == 1 { leader } else { RULES };
        let mut lab = Lab::of_programs(3, |_| Files::Lazy, rules);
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
        assert!(has_noticed, "under a leader with {leader:?}");
        lab.go_on(&[1, 2, 3], 100);
        assert!(!lab.raft(3).is_amnesiac(), "it has everything again");
    }
}
