//! The replicated clock never gains on the true time, so nothing expires early.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use super::scripted::{Files, Flight, Lab, TICK_US};

const ALL: [u64; 3] = [1, 2, 3];

/// The time by which a node shows the remaining TTLs.
fn shown_ms(lab: &Lab, id: u64) -> u64 {
    lab.nodes[&id].core.time_ms().load(Ordering::Relaxed)
}

/// Node 3 has counted half a minute that nodes 1 and 2 have forgotten. Node 1 has just been elected.
fn restarted_while_idle() -> Lab {
    let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
    lab.wait_ms(&ALL, 30_000);
    for id in [1, 2] {
        lab.crash(id);
        lab.start(id);
    }
    lab.elect(1, &[2]);
    assert!(shown_ms(&lab, 3) > shown_ms(&lab, 1) + 25_000);
    lab
}

fn assert_lasts_20_seconds(lab: &mut Lab, among: &[u64]) {
    lab.wait_ms(among, 19_000);
    assert!(lab.get(3, "session").is_some(), "it has expired early");
    lab.wait_ms(among, 5_000);
    assert_eq!(lab.get(3, "session"), None);
}

#[test]
fn a_later_leader_does_not_add_the_time_that_the_cluster_has_lost() {
    let mut lab = restarted_while_idle();
    lab.put_for(1, "session", "1", 20_000);
    lab.go_on(&ALL, 8);
    assert!(shown_ms(&lab, 3).abs_diff(shown_ms(&lab, 1)) < 100, "all nodes show the same TTL");
    lab.crash(1);
    lab.elect(3, &[2]);
    assert_lasts_20_seconds(&mut lab, &[2, 3]);
}

/// The time of the newest leader is not enough: it need not fit the entries that the next one commits.
#[test]
fn a_new_leader_continues_the_time_of_its_last_entry() {
    let mut lab = Lab::settled(5, |_| Files::Lazy, 1);
    let all = [1, 2, 3, 4, 5];
    lab.wait_ms(&all, 30_000);
    for id in [1, 2, 3] {
        lab.crash(id);
        lab.start(id);
    }
    // Only node 3 gets the entries of a leader that has forgotten the idle time.
    lab.no_entries.extend([(1, 2), (1, 4), (1, 5)]);
    lab.cut(1, &[4, 5]);
    lab.elect(1, &[2, 3]);
    lab.put_for(1, "session", "1", 20_000);
    lab.go_on(&[1, 2, 3], 4);
    lab.crash(1);
    // Then it gets only the heartbeats of one that has not.
    lab.no_entries.extend([(4, 2), (4, 3), (4, 5)]);
    lab.elect(4, &[2, 5]);
    lab.go_on(&[2, 3, 4, 5], 8);
    assert_eq!(shown_ms(&lab, 3), shown_ms(&lab, 4));
    lab.crash(4);
    lab.elect(3, &[2, 5]);
    assert_lasts_20_seconds(&mut lab, &[2, 3, 5]);
}

/// Three nodes whose packets take a number of ticks.
struct Congested {
    lab: Lab,
    ticks: u64,
    delayed: VecDeque<(u64, Flight)>,
}

impl Congested {
    /// The delay has risen to 0.9 s each way.
    fn new() -> Self {
        let mut lab = Lab::settled(3, |_| Files::Lazy, 1);
        lab.wait_ms(&ALL, 3_000);
        let mut it = Self { lab, ticks: 0, delayed: VecDeque::new() };
        (0..200).for_each(|tick| it.tick((tick / 3).min(36)));
        assert!(it.lab.leads(1));
        it
    }

    fn tick(&mut self, delay: u64) {
        self.ticks += 1;
        self.lab.now_us += TICK_US;
        ALL.into_iter().for_each(|id| self.lab.tick(id, 1));
        loop {
            self.delayed.extend(self.lab.net.drain(..).map(|flight| (self.ticks, flight)));
            let due = self.delayed.pop_front_if(|(sent, _)| *sent + delay <= self.ticks);
            let Some((_, flight)) = due else { return };
            self.lab.arrive(flight);
        }
    }
}

#[test]
fn the_clock_does_not_catch_up_when_congestion_clears() {
    let mut net = Congested::new();
    let began_us = net.lab.now_us;
    net.lab.put_for(1, "lock", "1", 5_000);
    (0..100).for_each(|tick| net.tick(36_u64.saturating_sub(tick / 2)));
    assert!(net.lab.get(1, "lock").is_some());
    while net.lab.get(1, "lock").is_some() && net.ticks < 1_000 {
        net.tick(0);
    }
    let lasted_ms = (net.lab.now_us - began_us) / 1000;
    assert!((4_999..5_200).contains(&lasted_ms), "{lasted_ms} ms");
}

#[test]
fn the_clock_keeps_its_rate_under_a_steady_delay() {
    let mut net = Congested::new();
    let (began_us, began_at_ms) = (net.lab.now_us, shown_ms(&net.lab, 1));
    for _ in 0..400 {
        net.lab.put(1, "busy", "1");
        net.tick(36);
    }
    let (passed_ms, counted_ms) =
        ((net.lab.now_us - began_us) / 1000, shown_ms(&net.lab, 1) - began_at_ms);
    assert!(passed_ms.abs_diff(counted_ms) <= 150, "{counted_ms} ms of {passed_ms}");
}
