//! What a leader writes without a client: the end of keys, and the beginning of new rules.

use std::sync::atomic::Ordering;

use engine::CoreOptions;
use raft::types::Rules;
use state::{RULES, View};
use store::Tree;

use super::scripted::{Files, Lab};

const ALL: [u64; 3] = [1, 2, 3];

#[test]
fn a_key_is_removed_on_all_nodes_when_its_time_is_over() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    let keys =
        |lab: &Lab| ALL.map(|id| lab.nodes[&id].core.published().snapshot().entries(Tree::Kv));
    lab.put_for(1, "short", "1", 1_000);
    lab.put_for(1, "later", "1", 2_000);
    lab.put(1, "long", "1");
    lab.go_on(&ALL, 4);
    assert_eq!(keys(&lab), [3; 3]);
    let time = lab.nodes[&2].core.time_ms();
    let before = time.load(Ordering::Relaxed);
    for _ in 0..50 {
        lab.now_us += 100_000;
        lab.go_on(&ALL, 4);
    }
    assert_eq!(keys(&lab), [1; 3]);
    let passed = time.load(Ordering::Relaxed) - before;
    assert!((2_000..=5_100).contains(&passed), "{passed} ms of five seconds");
    // People want to know when that was.
    let view = View::new(lab.nodes[&2].core.published().snapshot());
    let (changes, _) = view.history(b"later", u64::MAX, 1, 1000).expect("it is known");
    assert!(changes[0].wall_ms > 1_700_000_000_000, "{changes:?}");
}

/// Until it is committed, a leader does not ask for the same again.
#[test]
fn expired_keys_are_removed_by_one_entry() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.put_for(1, "short", "1", 1_000);
    lab.go_on(&ALL, 4);
    [2, 3].iter().for_each(|id| lab.nodes.get_mut(id).expect("it runs").slow = true);
    let last = lab.raft(1).last().index.0;
    for _ in 0..40 {
        lab.now_us += 100_000;
        lab.go_on(&ALL, 4);
    }
    assert_eq!(lab.raft(1).last().index.0, last + 1);
}

/// Its old pages could become free.
#[test]
fn a_full_disk_keeps_less_history() {
    let history = |options: &mut CoreOptions| options.sweep.history_bytes = 32 << 10;
    let mut lab = Lab::alone_with(Files::Lazy, history);
    for number in 0..20 {
        lab.put(1, "color", &format!("{number:01000}"));
    }
    lab.tick(1, 50);
    let view = |lab: &Lab| View::new(lab.nodes[&1].core.published().snapshot());
    assert_eq!(view(&lab).compact_revision(), 0, "it fits");
    lab.set_full(1, true);
    lab.tick(1, 50);
    let left = view(&lab).revision() - view(&lab).compact_revision();
    assert!((1..=3).contains(&left), "{left} changes of 1000 bytes in 2 KiB");
}

/// The last member gets the new program while the leader stays the same.
#[test]
fn new_rules_begin_when_all_members_know_them() {
    let rules = |id| if id == 3 { RULES.prev() } else { RULES };
    let mut lab = Lab::of_programs(3, |_| Files::Lazy, rules);
    lab.elect(1, &[2, 3]);
    lab.go_on(&ALL, 100);
    let now = |lab: &Lab| ALL.map(|id| lab.nodes[&id].core.db().state().rules);
    assert_eq!(now(&lab), [RULES.prev(); 3]);
    lab.crash(3);
    lab.rules.insert(3, RULES);
    lab.start(3);
    lab.go_on(&ALL, 100);
    assert!(lab.leads(1) && RULES > Rules::FIRST);
    assert_eq!(now(&lab), [RULES; 3]);
}

#[test]
fn new_rules_wait_for_an_absent_member_only_if_it_has_run() {
    let active = |lab: &Lab| lab.nodes[&1].core.db().state().rules;
    let mut lab = Lab::new(3, |_| Files::Lazy);
    lab.crash(3);
    lab.elect(1, &[2]);
    lab.go_on(&[1, 2], 100);
    assert_eq!(active(&lab), RULES);

    let mut lab = Lab::of_programs(3, |_| Files::Lazy, |_| RULES.prev());
    lab.elect(1, &[2, 3]);
    lab.go_on(&ALL, 100);
    for id in ALL {
        lab.crash(id);
        lab.rules.insert(id, RULES);
    }
    lab.start(1);
    lab.start(2);
    lab.tick(2, 20);
    lab.elect(1, &[2]);
    lab.go_on(&[1, 2], 100);
    assert!(lab.leads(1));
    assert_eq!(active(&lab), RULES.prev());
}
