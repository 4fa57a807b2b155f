//! Nodes restart one after another, each as soon as the last one is ready. For a while, some members
//! still resolve a restarted node's name to its old address.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::reachability::{Round, WAIT_MAX};

use super::scripted::{Files, Lab};

const TICKS_PER_SECOND: u64 = 20;
const CACHE_SECONDS: u64 = 30;
const ALL: [u64; 3] = [1, 2, 3];

struct Rollout {
    lab: Lab,
    seconds: u64,
    /// Until when the first node has a wrong address for the second.
    outdated: BTreeMap<(u64, u64), u64>,
}

impl Rollout {
    fn new(leader: u64) -> Self {
        Self {
            lab: Lab::settled(3, |_| Files::Lazy, leader),
            seconds: 0,
            outdated: BTreeMap::new(),
        }
    }

    fn pass_second(&mut self) {
        self.outdated.retain(|_, until| *until > self.seconds);
        self.lab.cut = self.outdated.keys().copied().collect();
        let running: Vec<_> = self.lab.nodes.keys().copied().collect();
        self.lab.go_on(&running, TICKS_PER_SECOND);
        self.seconds += 1;
    }

    fn accepts_writes(&mut self) -> bool {
        (0..10).any(|_| {
            let leader = self.lab.nodes.keys().copied().find(|id| self.lab.leads(*id));
            let write = leader.map(|id| self.lab.put(id, "pulse", "1"));
            self.pass_second();
            write.is_some_and(|it| self.lab.is_written(it))
        })
    }

    fn is_ready(&self, id: u64, uptime: Duration) -> bool {
        let Lab { nodes, cut, .. } = &self.lab;
        let other_voters: BTreeSet<_> = ALL.into_iter().filter(|it| *it != id).collect();
        let confirms = |it: &u64| {
            nodes.contains_key(it) && !cut.contains(&(id, *it)) && !cut.contains(&(*it, id))
        };
        let confirmed = other_voters.iter().copied().filter(confirms).collect();
        let round = Round { uptime, is_leader: self.lab.leads(id), other_voters, confirmed };
        nodes[&id].core.keeps_up() && round.awaited().is_none()
    }

    /// How long it takes until one of these nodes is ready.
    fn start(&mut self, ids: &[u64]) -> Duration {
        ids.iter().for_each(|id| self.lab.start(*id));
        let ready = (1..100).map(Duration::from_secs).find(|uptime| {
            self.pass_second();
            ids.iter().any(|id| self.is_ready(*id, *uptime))
        });
        ready.expect("a node becomes ready")
    }
}

#[test]
fn no_combination_of_outdated_caches_stops_writes() {
    for (leader, caches) in ALL.into_iter().flat_map(|id| (0..16).map(move |it| (id, it))) {
        let mut rollout = Rollout::new(leader);
        for id in [3, 2, 1, 2] {
            rollout.lab.crash(id);
            assert!(rollout.accepts_writes(), "leader {leader}, caches {caches:04b}, without {id}");
            let links = ALL.into_iter().filter(|it| *it != id).flat_map(|it| [(it, id), (id, it)]);
            for (_, link) in links.enumerate().filter(|(bit, _)| caches & (1 << bit) != 0) {
                rollout.outdated.insert(link, rollout.seconds + CACHE_SECONDS);
            }
            let waited = rollout.start(&[id]);
            assert!(caches != 0 || waited.as_secs() < 5, "it waited {waited:?} for nothing");
        }
    }
}

#[test]
fn having_caught_up_is_not_enough() {
    let mut rollout = Rollout::new(2);
    rollout.outdated.insert((1, 3), CACHE_SECONDS);
    rollout.pass_second();
    assert!(rollout.lab.nodes[&3].core.keeps_up() && !rollout.is_ready(3, Duration::ZERO));
    rollout.lab.crash(2);
    assert!(!rollout.accepts_writes());
}

#[test]
fn a_node_that_never_reaches_one_member_becomes_ready() {
    let mut rollout = Rollout::new(2);
    rollout.lab.crash(3);
    rollout.outdated.insert((3, 1), u64::MAX);
    assert_eq!(rollout.start(&[3]), WAIT_MAX);
}

#[test]
fn a_restarted_majority_serves_without_waiting_for_a_lost_member() {
    let mut rollout = Rollout::new(1);
    ALL.into_iter().for_each(|id| rollout.lab.crash(id));
    assert!(rollout.start(&[2, 3]).as_secs() < 10);
}
