//! A database is written anew while the node goes on.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::path::Path;
use std::time::Duration;

use engine::{Answer, DefragError, Defragmented, Event};
use store::{Disk, Finding, Throttle, Unthrottled};

use super::scripted::{Files, Lab, db_path};

const ALL: [u64; 3] = [1, 2, 3];

fn compact(lab: &mut Lab, id: u64) -> u64 {
    lab.waiters += 1;
    lab.event(id, Event::Defragment(lab.waiters));
    lab.waiters
}

/// Lets the job of a held compaction run, and returns how it ended.
fn run(lab: &mut Lab, id: u64, throttle: &dyn Throttle) -> Event<u64> {
    let job = lab.nodes.get_mut(&id).unwrap().defrag.take().expect("it was begun");
    Event::Defragmented(job.run(throttle).unwrap())
}

fn outcome(lab: &Lab, waiter: u64) -> Option<&Result<Defragmented, DefragError>> {
    let answer = lab.answers.get(&waiter)?;
    let Answer::Defragmented(outcome) = answer else { panic!("{answer:?}") };
    Some(outcome)
}

fn write(lab: &mut Lab, count: u64) {
    for _ in 0..count.div_ceil(100) {
        lab.put_many(1, 100);
        lab.deliver(&ALL);
    }
}

fn unfinished(lab: &Lab, id: u64) -> bool {
    let names = lab.nodes[&id].disk.list(Path::new("/")).unwrap();
    names.iter().any(|name| name.contains("compact"))
}

#[test]
fn what_is_written_meanwhile_is_in_the_new_file() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.write_much(1, &ALL);
    lab.holds_defrags = true;
    let waiter = compact(&mut lab, 1);
    let second = compact(&mut lab, 1);
    assert_eq!(outcome(&lab, second), Some(&Err(DefragError::Busy)));
    let copied = lab.nodes[&1].core.applied();
    // More than the job leaves to the step that replaces the database.
    write(&mut lab, 5000);
    lab.go_on(&ALL, 10);
    let core = &lab.nodes[&1].core;
    assert!(!core.is_idle() && core.quiet_ticks() == 0, "the job is running");
    assert!(core.log().first() <= copied.next(), "the log keeps what the copy lacks");
    assert!(lab.nodes[&2].core.log().first() > copied.next());

    let done = run(&mut lab, 1, &Unthrottled);
    write(&mut lab, 700);
    assert_eq!(outcome(&lab, waiter), None);
    let steps = lab.nodes[&1].count.steps;
    lab.event(1, done);
    // Clients wait during these steps. The job has left little more than what came after it.
    assert!(lab.nodes[&1].count.steps - steps < 10);
    let Some(Ok(compacted)) = outcome(&lab, waiter) else { panic!("{:?}", lab.answers[&waiter]) };
    assert!(compacted.after_bytes < compacted.before_bytes, "{compacted:?}");
    let revision = compacted.revision;
    lab.go_on(&ALL, 2);
    let core = &lab.nodes[&1].core;
    assert_eq!(revision, core.db().state().revision);
    assert_eq!(core.db().state(), lab.nodes[&2].core.db().state());
    core.db().check().unwrap();
    assert!(core.is_idle() && !unfinished(&lab, 1));
    write(&mut lab, 300);
    lab.go_on(&ALL, 100);
    assert!(lab.nodes[&1].core.log().first() > copied.next(), "nothing needs them any more");
    assert_eq!(lab.get(1, "many49").as_deref(), Some("99"));
}

#[test]
fn a_compaction_that_ends_early_leaves_everything_as_it_was() {
    #[derive(Debug)]
    struct Ending;
    impl Throttle for Ending {
        fn rest(&self, _: Duration) {}
        fn sync_every(&self) -> u64 {
            u64::MAX
        }
        fn is_ending(&self) -> bool {
            true
        }
    }
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.write_much(1, &ALL);
    lab.holds_defrags = true;
    let disk = lab.nodes[&1].disk.clone();
    let throttles: [(&dyn Throttle, Option<u64>, DefragError); 2] =
        [(&Unthrottled, Some(4096), DefragError::NoSpace), (&Ending, None, DefragError::Ended)];
    for (throttle, room, why) in throttles {
        let waiter = compact(&mut lab, 1);
        write(&mut lab, 100);
        disk.limit(room);
        let done = run(&mut lab, 1, throttle);
        disk.limit(None);
        lab.event(1, done);
        assert_eq!(outcome(&lab, waiter), Some(&Err(why)));
        assert!(!unfinished(&lab, 1) && lab.nodes[&1].core.is_idle());
    }
    let waiter = compact(&mut lab, 1);
    let done = run(&mut lab, 1, &Unthrottled);
    lab.event(1, done);
    assert!(matches!(outcome(&lab, waiter), Some(Ok(_))));
}

/// The scrubber finds damage in the file while it is copied, so the copy may have it too.
#[test]
fn a_copy_of_a_damaged_database_is_not_used() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    lab.write_much(1, &ALL);
    lab.holds_defrags = true;
    lab.event(1, Event::ScrubWanted);
    let waiter = compact(&mut lab, 1);
    let file = db_path().display().to_string();
    lab.event(1, Event::Damaged(Finding::Db { file, page: 20, pages: 1 }));
    let done = run(&mut lab, 1, &Unthrottled);
    lab.event(1, done);
    assert_eq!(outcome(&lab, waiter), Some(&Err(DefragError::Superseded)));
    assert!(!unfinished(&lab, 1));
    // The node writes its database again, for the sake of the damage.
    lab.tick(1, 1);
    let generation = lab.nodes[&1].core.db().generation();
    let done = run(&mut lab, 1, &Unthrottled);
    lab.event(1, done);
    assert!(lab.nodes[&1].core.db().generation() > generation);
}

/// The snapshot cannot be installed during the sync, and it makes the copy useless.
#[test]
fn a_snapshot_that_waits_for_a_sync_causes_no_busy_loop() {
    let mut lab = Lab::settled(3, |_| Files::Tiny, 1);
    (lab.holds_defrags, lab.holds_snapshots) = (true, true);
    let waiter = compact(&mut lab, 3);
    lab.nodes.get_mut(&3).unwrap().slow = true;
    write(&mut lab, 1);
    lab.cut(3, &[1, 2]);
    lab.write_much(1, &[1, 2]);
    lab.cut.clear();
    lab.go_on(&ALL, 5);
    let snapshot = lab.late.pop().expect("node 3 needs a snapshot");
    lab.arrive(snapshot);
    let done = run(&mut lab, 3, &Unthrottled);
    lab.event(3, done);
    assert_eq!(outcome(&lab, waiter), None);

    lab.finish_sync(3);
    lab.go_on(&ALL, 10);
    assert_eq!(outcome(&lab, waiter), Some(&Err(DefragError::Superseded)));
    assert_eq!(lab.nodes[&3].core.db().state(), lab.nodes[&1].core.db().state());
}
