//! A node that applies entries later than the cluster commits them says so, until it has caught up.
//! It applies costly or slow entries in several steps.

use engine::{Alarm, Answer, Event, Now, StepTimer};
use state::{Applied, Command, KeyRange, Op, Order, Query, Txn};

use super::scripted::{Files, Lab};

fn lags(lab: &Lab, id: u64) -> bool {
    lab.has_alarm(id, Alarm::ApplyLag)
}

#[test]
fn a_committed_entry_that_waits_is_an_alarm() {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    let second = |lab: &mut Lab| {
        lab.now_us += 1_000_000;
        lab.go_on(&[1, 2, 3], 8);
    };
    // A node applies only what its own disk has.
    lab.nodes.get_mut(&3).unwrap().slow = true;
    let put = lab.put(1, "color", "blue");
    for _ in 0..9 {
        second(&mut lab);
        // It can serve: a read waits for the entry.
        assert!(!lags(&lab, 3) && lab.nodes[&3].core.keeps_up());
    }
    assert!(lab.is_written(put) && !lab.nodes[&3].core.is_caught_up());
    for _ in 0..3 {
        second(&mut lab);
    }
    assert!(lags(&lab, 3) && !lags(&lab, 1) && !lags(&lab, 2));
    assert!(!lab.nodes[&3].core.keeps_up());

    lab.finish_sync(3);
    second(&mut lab);
    assert!(!lags(&lab, 3));
    // Steady work is no lag, however long it lasts.
    for number in 0..15 {
        lab.put(1, &format!("k{number}"), "v");
        second(&mut lab);
        assert!(!lags(&lab, 3));
    }
}

#[test]
fn costly_entries_are_applied_in_separate_steps_with_heartbeats_between() {
    const SCANS: u64 = 20;
    // The 50 keys exceed the budget of a step if they are read twice.
    let mut lab = Lab::settled_with(3, |_| Files::Lazy, 1, |it| it.limits.delete_keys = 1);
    lab.put_many(1, 50);
    lab.go_on(&[1, 2, 3], 8);
    let query = Query { order: Order::CreateRevision, ..Query::all(KeyRange::prefix(b"many")) };
    let then = vec![Op::Query(Box::new(query)); 2];
    let scan = Command::Txn(Txn { then, ..Txn::default() }).encode();
    let waiters = 1000..1000 + SCANS;
    let steps = |lab: &Lab| [1, 2, 3].map(|id| lab.nodes[&id].count.steps);
    let before = steps(&lab);
    lab.event(1, Event::Propose(waiters.clone().map(|waiter| (waiter, scan.clone())).collect()));
    lab.deliver_until(&[1, 2, 3], |lab| lab.is_written(1000));
    assert!(lab.raft(1).has_open_round(), "no tick has passed, but heartbeats are on their way");
    lab.deliver(&[1, 2, 3]);

    for waiter in waiters {
        let answer = &lab.answers[&waiter];
        assert!(
            matches!(answer, Answer::Write { result: Ok(Applied::Txn { .. }), steps: 200.. }),
            "{answer:?}"
        );
    }
    for (id, (before, after)) in (1..).zip(before.into_iter().zip(steps(&lab))) {
        assert_eq!(lab.nodes[&id].core.applied(), lab.raft(1).last().index);
        assert!(after - before >= SCANS, "node {id} took {} steps", after - before);
    }
}

#[test]
fn a_slow_step_ends_between_entries_and_sends_heartbeats() {
    #[derive(Debug)]
    struct Overdue;
    impl StepTimer for Overdue {
        fn is_overdue(&mut self, _: Now) -> bool {
            true
        }
    }
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.nodes.get_mut(&1).unwrap().core.set_step_timer(Box::new(Overdue));
    let (cheap, before) = (Command::Txn(Txn::default()).encode(), lab.nodes[&1].count.steps);
    lab.event(1, Event::Propose((1000..1100).map(|waiter| (waiter, cheap.clone())).collect()));
    lab.deliver_until(&[1, 2, 3], |lab| lab.is_written(1000));
    assert!(lab.raft(1).has_open_round(), "heartbeats are sent without a tick");
    lab.deliver(&[1, 2, 3]);
    assert!((1000..1100).all(|waiter| lab.is_written(waiter)));
    assert!(lab.nodes[&1].count.steps - before >= 100);
    assert_eq!(lab.nodes[&1].core.db().state(), lab.nodes[&2].core.db().state());
}
