//! While the cluster serves, what is due expires within a bounded time, however much is written.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::sync::atomic::Ordering;

use bytes::Bytes;
use engine::{CoreOptions, Event};
use state::{Command, Conditions, Content, Lifetime, Limits, View, Write};
use store::Tree;

use super::each_seed;
use super::world::{MS, SECOND, World};
use crate::cluster::earliest_expiry;
use crate::scripted::{Files, Lab};

/// What one sweep removes.
const SWEEP_KEYS: usize = 4;
const SWEEP_BYTES: usize = SWEEP_KEYS << 12;
const HISTORY_EVENTS: u64 = 64;

fn options(options: &mut CoreOptions) {
    options.removed_ticks = 40;
    options.page_read_ticks = 400;
    options.checkpoint_dirty_bytes = 1 << 20;
    options.sweep.history_events = HISTORY_EVENTS;
    options.limits = Limits {
        delete_keys: SWEEP_KEYS,
        delete_bytes: SWEEP_BYTES,
        sweep_pairs: SWEEP_KEYS,
        sweep_bytes: 2 * SWEEP_BYTES as u64,
        ..Limits::PRODUCTION
    };
}

fn world(seed: u64, size: u64) -> World {
    let lab = if size == 1 {
        Lab::tuned(1, |_| Files::Lazy, |_| state::RULES, options)
    } else {
        Lab::settled_with(size, |_| Files::Lazy, 1, options)
    };
    let mut world = World::of(seed, lab);
    // A new leader pauses the clock.
    world.wait(SECOND);
    world
}

fn propose(world: &mut World, command: &Command) -> u64 {
    world.lab.waiters += 1;
    let waiter = world.lab.waiters;
    world.event(1, Event::Propose(vec![(waiter, command.encode())]));
    waiter
}

/// Writes new keys in one entry.
fn write_keys(world: &mut World, count: u64, bytes: usize, ttl_ms: u64) -> u64 {
    let (value, lifetime) = (Bytes::from(vec![b'v'; bytes]), Lifetime::Ttl(ttl_ms));
    let write = |nth| Write {
        key: format!("cache/{}/{nth}", world.lab.waiters).into(),
        put: Some(Content { value: value.clone(), content_type: String::new(), lifetime }),
        conditions: Conditions::default(),
    };
    let batch = Command::Batch((0..count).map(write).collect());
    propose(world, &batch)
}

fn lock(world: &mut World, ttl_ms: u64) -> u64 {
    let (name, owner) = ("job".into(), String::new());
    propose(world, &Command::Lock { name, lease: 0, ttl_ms, owner, queue: false, etcd: false })
}

fn is_locked(world: &World) -> bool {
    View::new(world.core(1).published().snapshot()).lock(b"job", 0).unwrap().is_some()
}

/// How late the leader is. Also checks what the metric says.
fn overdue_ms(world: &World) -> u64 {
    let core = world.core(1);
    let (snapshot, now_ms) = (core.published().snapshot(), core.time_ms().load(Ordering::Relaxed));
    let overdue_ms = earliest_expiry(&snapshot).unwrap().map_or(0, |it| now_ms.saturating_sub(it));
    assert_eq!(state::overdue_ms(&snapshot, now_ms).unwrap(), overdue_ms);
    overdue_ms
}

#[test]
fn no_seed_lets_writers_outrun_expiry() {
    each_seed(4, |seed| {
        let mut world = world(seed, if seed.is_multiple_of(3) { 3 } else { 1 });
        let sync = world.pick(&[40 * MS, 70 * MS]);
        world.set_all(sync, MS);
        // Each entry needs many sweeps, for the number of its keys or for their size.
        let (count, bytes) = if seed.is_multiple_of(4) { (4, SWEEP_BYTES) } else { (120, 1) };
        let ttl_ms = world.pick(&[1, 200, 1000]);
        let (end, mut writers) = (world.now() + 6 * SECOND, [None; 2]);
        let (mut written, mut latest) = (0, 0);
        while world.now() < end {
            for writer in &mut writers {
                if writer.is_none_or(|waiter| world.lab.is_written(waiter)) {
                    *writer = Some(write_keys(&mut world, count, bytes, ttl_ms));
                    written += count;
                }
            }
            lock(&mut world, 300);
            world.wait(sync);
            latest = latest.max(overdue_ms(&world));
            assert!(latest < 1500, "an expiry is {latest} ms late after {written} keys");
        }
        assert!(written > 30 * count, "the writers made progress: {written} keys");
        let events = world.core(1).published().snapshot().entries(Tree::History);
        assert!(events < HISTORY_EVENTS + written / 2, "{events} events of {written} keys remain");
        latest
    });
}

#[test]
fn a_lock_expires_and_is_granted_on_time_behind_many_expired_keys() {
    let (mut world, sync) = (world(1, 3), 40 * MS);
    world.set_all(sync, MS);
    write_keys(&mut world, 5000, 1, 100);
    world.wait(SECOND);
    while overdue_ms(&world) > 0 {
        let waiter = lock(&mut world, 200);
        let before = world.core(1).applied().0;
        assert!(world.wait_until(4 * sync, |world| world.lab.is_written(waiter)));
        let ahead = world.core(1).applied().0 - before;
        assert!(ahead < 50, "the lock has waited for {ahead} entries");
        let limit = 200 * MS + 6 * sync;
        assert!(world.wait_until(limit, |world| !is_locked(world)), "the lock waits behind keys");
        assert!(overdue_ms(&world) < 10_000, "more sweeps than one at a time remove the keys");
    }
}
