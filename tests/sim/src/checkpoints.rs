//! When the database is written, and what happens if that takes long.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use engine::CoreOptions;

use super::scripted::{Files, Lab};

/// Changed bytes that make a checkpoint due.
const DUE: u64 = 1 << 20;
/// Ticks after which one is due.
const TICKS: u64 = 160;
/// What one write changes at most.
const WRITE: u64 = 40 << 10;
const KEYS: usize = 2000;

/// A node alone with a few thousand keys, all of them durable.
fn filled() -> Lab {
    let mut lab = Lab::alone_with(Files::Lazy, |options| {
        options.checkpoint_dirty_bytes = DUE;
        options.checkpoint_ticks = TICKS;
    });
    for number in 0..KEYS {
        put(&mut lab, number, 900);
    }
    lab.tick(1, 2 * TICKS);
    put(&mut lab, 0, 900); // it is time for a checkpoint, and the next one counts from here
    assert_eq!(dirty(&lab), 0);
    let node = lab.nodes.get_mut(&1).unwrap();
    let last = node.core.applied().0;
    assert_eq!((node.count.written, node.count.applied), (last, last), "each is counted once");
    let last = node.core.db().durable().index;
    assert!(node.core.pin_for_backup(last).is_some(), "it has all that is needed");
    lab
}

/// Writes a key that is far from the one before, so that it changes pages of its own.
fn put(lab: &mut Lab, number: usize, len: usize) -> u64 {
    lab.put(1, &format!("key{:04}", number * 997 % KEYS), &"x".repeat(len))
}

fn dirty(lab: &Lab) -> u64 {
    lab.nodes[&1].core.db().dirty_bytes()
}

/// Writes until there is a checkpoint, and returns how many bytes had changed before.
fn dirty_before_checkpoint(lab: &mut Lab, len: usize) -> u64 {
    let before = lab.nodes[&1].core.db().durable();
    for number in 0..KEYS {
        let dirty = dirty(lab);
        put(lab, number, len);
        if lab.nodes[&1].core.db().durable() != before {
            return dirty;
        }
        if number % 10 == 0 {
            lab.tick(1, 1);
        }
    }
    panic!("no checkpoint at {} bytes", dirty(lab));
}

#[test]
fn a_checkpoint_is_due_when_much_has_changed() {
    let mut lab = filled();
    let changed = dirty_before_checkpoint(&mut lab, 10);
    assert!((DUE - WRITE..DUE).contains(&changed), "{changed}");
    // If the log has grown as much, it is cheap to write that early.
    let changed = dirty_before_checkpoint(&mut lab, 8000);
    assert!((DUE / 4 - WRITE..DUE / 4).contains(&changed), "{changed}");
}

#[test]
fn a_checkpoint_waits_while_writes_return_to_changed_pages() {
    let (usual, late) = (DUE / 4..DUE + WRITE, 3 * DUE..3 * DUE + WRITE);
    for (times, room, want) in
        [(2, 100 * DUE, &late), (2, 20 * DUE, &usual), (8, 100 * DUE, &usual)]
    {
        let mut lab = filled();
        lab.nodes[&1].disk.limit(Some(room));
        // The node looks for room once for each checkpoint.
        dirty_before_checkpoint(&mut lab, 3000);
        lab.holds_checkpoints = true;
        write_until_it_waits(&mut lab, (0..4 * KEYS).map(|nth| nth / times));
        let writing = lab.nodes[&1].core.db().writing_bytes();
        assert!(want.contains(&writing), "{writing} bytes, each key {times} times");
        assert!(dirty(&lab) > writing / 8, "writes go on beside it");
        assert!(writing + dirty(&lab) < want.end * 5 / 3, "but not without a limit");
    }
}

#[test]
fn a_checkpoint_follows_the_end_of_a_load() {
    for (least, waits) in [(DUE / 16, TICKS / 16), (1, TICKS)] {
        let mut lab = filled();
        let mut number = 0;
        while dirty(&lab) < least {
            put(&mut lab, number, 10);
            number += 1;
        }
        let mut ticks = 0;
        while dirty(&lab) > 0 {
            lab.tick(1, 1);
            ticks += 1;
        }
        // A mark in the log counts as a write, and the last checkpoint may be older.
        assert!((waits / 2..=waits + 4).contains(&ticks), "{ticks} ticks at {least} bytes");
    }
}

/// Writes until a write is not applied any more, and returns it. `numbers` are those of the keys.
fn write_until_it_waits(lab: &mut Lab, numbers: impl Iterator<Item = usize>) -> u64 {
    for number in numbers {
        let waiter = put(lab, number, 10);
        if !lab.is_written(waiter) {
            return waiter;
        }
    }
    panic!("{} bytes have changed, and all is applied", dirty(lab));
}

#[test]
fn entries_wait_while_a_checkpoint_takes_too_long() {
    let mut lab = filled();
    lab.holds_checkpoints = true;
    let waits = write_until_it_waits(&mut lab, 0..2 * KEYS);
    let db = lab.nodes[&1].core.db();
    let changed = db.dirty_bytes() + db.writing_bytes();
    assert!((DUE * 5 / 3..DUE * 5 / 3 + WRITE).contains(&changed), "{changed}");
    assert!(!lab.nodes[&1].core.is_idle() && !lab.nodes[&1].core.is_caught_up());
    lab.finish_checkpoint(1);
    assert!(lab.is_written(waits) && lab.nodes[&1].core.is_caught_up());
}

/// A late checkpoint does not rest, so it may still end before entries have to wait.
#[test]
fn a_checkpoint_is_late_before_entries_wait_for_it() {
    let mut lab = filled();
    lab.holds_checkpoints = true;
    for number in 0..2 * KEYS {
        put(&mut lab, number, 10);
        if lab.nodes[&1].core.is_checkpoint_late() {
            break;
        }
    }
    let db = lab.nodes[&1].core.db();
    let changed = db.dirty_bytes() + db.writing_bytes();
    assert!((DUE * 4 / 3..DUE * 4 / 3 + WRITE).contains(&changed), "{changed}");
    assert!(lab.nodes[&1].core.is_caught_up());
    lab.finish_checkpoint(1);
    assert!(!lab.nodes[&1].core.is_checkpoint_late());
}

/// Old pages that a slow reader uses take memory as well.
#[test]
fn pages_that_a_reader_pins_count_too() {
    let mut lab = filled();
    lab.holds_checkpoints = true;
    for number in 0.. {
        put(&mut lab, number, 10);
        if lab.nodes[&1].checkpoint.is_some() {
            break;
        }
    }
    let reader = lab.nodes[&1].core.published().snapshot();
    // Always the same key: the pages that change now are few.
    let waits = write_until_it_waits(&mut lab, std::iter::repeat_n(0, 2 * KEYS));
    let db = lab.nodes[&1].core.db();
    let changed = db.dirty_bytes() + db.writing_bytes();
    let all = changed + db.held_bytes();
    assert!(changed < DUE * 5 / 3 && (5 * DUE..5 * DUE + WRITE).contains(&all), "{all}");
    assert!(lab.nodes[&1].core.is_checkpoint_late());
    drop(reader);
    lab.finish_checkpoint(1);
    assert!(lab.is_written(waits));
}

/// In a large store more may change, but not without a limit.
#[test]
fn a_large_store_writes_checkpoints_less_often() {
    type Case = (fn(&mut CoreOptions), fn(u64) -> u64);
    let cases: [Case; 2] = [
        (|options| options.checkpoint_dirty_bytes = 100 << 10, |live| live / 32),
        (|options| options.checkpoint_dirty_bytes = 40 << 10, |_| 200 << 10),
    ];
    for (tune, want) in cases {
        let mut lab = Lab::alone_with(Files::Lazy, tune);
        let put = |lab: &mut Lab, number: usize, len: usize| {
            lab.put(1, &format!("key{:05}", number * 997 % 10_000), &"x".repeat(len));
        };
        (0..10_000).for_each(|number| put(&mut lab, number, 900));
        let want = want(lab.nodes[&1].core.db().live_bytes());
        let mut changed = Vec::new();
        for number in 0..400 {
            let (before, dirty) = (lab.nodes[&1].core.db().durable(), dirty(&lab));
            put(&mut lab, number, 10);
            if lab.nodes[&1].core.db().durable() != before {
                changed.push(dirty);
            }
        }
        assert!(changed.len() > 1);
        // What was replaced stays in the history, so the store still grows.
        let near = want - want / 5..want + want / 10;
        assert!(changed[1..].iter().all(|it| near.contains(it)), "{changed:?}, not {want}");
    }
}
