//! An idle node may leave out ticks. One with work to do, or with damage, may not.

use engine::{Alarm, Event};

use super::scripted::{Files, Lab};

const ALL: [u64; 3] = [1, 2, 3];

/// May this node leave out a tick now and then?
fn sleeps(lab: &mut Lab, id: u64) -> bool {
    let mut quiet = |_| {
        lab.go_on(&ALL, 1);
        lab.nodes[&id].core.quiet_ticks() > 0
    };
    (0..40).map(&mut quiet).filter(|quiet| *quiet).count() > 10
}

#[test]
fn a_node_with_work_leaves_out_no_tick() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.go_on(&ALL, 100);
    assert!(sleeps(&mut lab, 1) && sleeps(&mut lab, 2));

    lab.nodes.get_mut(&2).unwrap().slow = true;
    lab.put(1, "color", "blue");
    assert!(!sleeps(&mut lab, 2), "it waits for its disk");
    lab.finish_sync(2);
    assert!(sleeps(&mut lab, 2));

    lab.holds_checkpoints = true;
    lab.want_checkpoint(2);
    assert!(!sleeps(&mut lab, 2), "it writes a checkpoint");
    lab.finish_checkpoint(2);
    assert!(sleeps(&mut lab, 2));

    lab.event(2, Event::Scrubbed { clean: false });
    assert!(!sleeps(&mut lab, 2), "its disk is damaged");
    lab.event(2, Event::Scrubbed { clean: true });
    assert!(sleeps(&mut lab, 2));
}

/// The node can do nothing about its clock, so it need not stay awake for that.
#[test]
fn a_follower_with_another_time_of_day_says_so_and_sleeps() {
    for (ahead_ms, differs) in [(4_990, false), (5_010, true), (-4_990, false), (-5_010, true)] {
        let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
        lab.ahead_ms.insert(3, ahead_ms);
        lab.go_on(&ALL, 100);
        let says = |lab: &Lab| ALL.map(|id| lab.has_alarm(id, Alarm::ClockDiffers));
        assert_eq!(says(&lab), [false, false, differs], "{ahead_ms}");
        assert!(sleeps(&mut lab, 3));
        lab.elect(3, &[1, 2]);
        lab.go_on(&ALL, 10);
        assert_eq!(says(&lab), [differs, differs, false], "the others differ from a leader");
    }
}

#[test]
fn an_idle_cluster_stores_its_clock_only_while_something_can_expire() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    let last = |lab: &Lab| lab.raft(1).last().index.0;
    let before = last(&lab);
    lab.wait_ms(&ALL, 180_000);
    assert_eq!(last(&lab), before);

    lab.put_for(1, "key", "value", 300_000);
    lab.wait_ms(&ALL, 270_000);
    assert_eq!(last(&lab), before + 3, "the key, and one entry every two minutes");
    for id in ALL {
        lab.crash(id);
    }
    for id in ALL {
        lab.start(id);
    }
    lab.elect(1, &[2, 3]);
    lab.wait_ms(&ALL, 55_000);
    assert!(lab.get(1, "key").is_some());
    lab.wait_ms(&ALL, 10_000);
    assert_eq!(lab.get(1, "key"), None);
}
