//! When leases and keys expire, also after a change of leader.

use engine::Event;
use state::{Command, View};
use testing::Rng;

use super::scripted::{Files, Lab};

const ALL: [u64; 3] = [1, 2, 3];
const LEASE: u64 = 7;
const TTL_MS: u64 = 1000;
const TICK_MS: u64 = 25;

fn now_ms(lab: &Lab) -> u64 {
    lab.now_us / 1000
}

/// Advances to the next millisecond.
fn advance(lab: &mut Lab, among: &[u64]) {
    lab.now_us = (now_ms(lab) + 1) * 1000;
    if now_ms(lab).is_multiple_of(TICK_MS) {
        lab.go_on(among, 1);
    }
}

fn view(lab: &Lab, id: u64) -> View {
    View::new(lab.nodes[&id].core.published().snapshot())
}

fn write(lab: &mut Lab, command: Command) {
    lab.event(1, Event::Propose(vec![(0, command.encode())]));
    lab.deliver(&ALL);
}

/// A cluster whose clock runs, and whose lease was just renewed.
fn renewed(after_ms: u64) -> Lab {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    (0..3000 + after_ms).for_each(|_| advance(&mut lab, &ALL));
    write(&mut lab, Command::Grant { id: LEASE, ttl_ms: TTL_MS });
    write(&mut lab, Command::KeepAlive { ids: vec![LEASE] });
    lab
}

#[test]
fn a_renewal_lasts_its_whole_ttl_also_after_a_failover() {
    for seed in 0..20 {
        let mut lab = renewed(Rng::new(seed).below(100));
        let acknowledged_ms = now_ms(&lab);
        (0..100).for_each(|_| advance(&mut lab, &ALL));
        let (among, late_ms) =
            if seed % 2 == 0 { (&ALL[..], 4 * TICK_MS) } else { (&ALL[1..], 5000) };
        if among != ALL {
            lab.crash(1);
            lab.elect(2, &[3]);
        }
        while view(&lab, among[0]).lease(LEASE).unwrap().is_some() {
            assert!(now_ms(&lab) <= acknowledged_ms + TTL_MS + late_ms, "seed {seed}: late");
            advance(&mut lab, among);
        }
        assert!(now_ms(&lab) >= acknowledged_ms + TTL_MS, "seed {seed}: early");
    }
}

/// The first leader starts the replicated clock at its wall-clock time, but loses its first entry.
#[test]
fn a_ttl_survives_the_return_of_a_first_leader_whose_clock_is_ahead() {
    for needs_snapshot in [false, true] {
        let mut lab = Lab::new(3, |_| Files::Tiny);
        lab.ahead_ms.insert(1, 3_600_000);
        lab.elect(1, &[2, 3]);
        lab.elect(2, &[3]);
        lab.go_on(&[2, 3], 12);
        if needs_snapshot {
            lab.write_much(2, &[2, 3]);
        }
        lab.net.clear();
        lab.go_on(&ALL, 40);
        lab.put_for(2, "key", "value", 60_000);
        lab.go_on(&ALL, 4);
        lab.crash(2);
        lab.elect(1, &[3]);
        (0..4000).for_each(|_| advance(&mut lab, &[1, 3]));
        assert_eq!(lab.get(1, "key").as_deref(), Some("value"), "snapshot: {needs_snapshot}");
    }
}
