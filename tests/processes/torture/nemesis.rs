//! Does harm to a cluster under load, one fault after the other, and repairs it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::volume::Volume;
use super::{insist, without};
use crate::harness::load::Load;
use crate::harness::net::Net;
use crate::support::process::{Cluster, Node, wait, wait_for_more};

/// Operations between the end of one fault and the next.
const OPS_BETWEEN: u64 = 500;
/// Longest fault that does not wait for a new leader.
const HOLD_MAX: u64 = 2_500;

/// What can happen to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// `kill -9`.
    Kill(Whom),
    /// SIGSTOP, and SIGCONT later.
    Pause(Whom),
    /// A machine is lost for good. While another one takes its place, a third one fails.
    Replace(Whom),
    /// A machine without power: it is silent, and nobody is told that its connections have ended.
    PowerOff(Whom),
    /// One node hears nobody and is heard by nobody.
    CutOff(Whom),
    /// The others do not hear the leader, which hears them.
    LeaderMute,
    /// The leader hears nobody, and all hear it.
    LeaderDeaf,
    /// Two sides that do not hear each other, and one node that hears both.
    Bridge,
    /// Another program fills the volume of all nodes, and empties it later.
    Fill(WhileFull),
}

/// What else happens while the volume is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WhileFull {
    Nothing,
    Kill(Whom),
    /// SIGTERM, and a start on the full volume.
    Restart,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Whom {
    One,
    Leader,
    Majority,
    All,
}

/// Faults that need no network of our own come first.
const FAULTS: [Fault; 16] = [
    Fault::Kill(Whom::One),
    Fault::Kill(Whom::Leader),
    Fault::Kill(Whom::Majority),
    Fault::Kill(Whom::All),
    Fault::Pause(Whom::One),
    Fault::Pause(Whom::Leader),
    Fault::Pause(Whom::All),
    Fault::Replace(Whom::One),
    Fault::Replace(Whom::Leader),
    Fault::PowerOff(Whom::One),
    Fault::PowerOff(Whom::Leader),
    Fault::CutOff(Whom::One),
    Fault::CutOff(Whom::Leader),
    Fault::LeaderMute,
    Fault::LeaderDeaf,
    Fault::Bridge,
];
const LOCAL_FAULTS: usize = 9;
const VOLUME_FAULTS: [Fault; 5] = [
    Fault::Fill(WhileFull::Nothing),
    Fault::Fill(WhileFull::Kill(Whom::Leader)),
    Fault::Fill(WhileFull::Kill(Whom::Majority)),
    Fault::Fill(WhileFull::Kill(Whom::All)),
    Fault::Fill(WhileFull::Restart),
];

/// Does harm to a cluster, and repairs it.
pub(super) struct Nemesis<'a> {
    pub(super) cluster: Cluster,
    net: Option<Net>,
    volume: Option<&'a Volume>,
    load: &'a Load,
    chance: u64,
    done: BTreeMap<Fault, u64>,
    /// From the loss of each leader without power to the next write on another node.
    pub(super) silences: Vec<Duration>,
    /// Running nodes that a full volume has ended, in one of the places that the runbook lists.
    pub(super) full_disk_exits: u64,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(
        cluster: Cluster,
        net: Option<Net>,
        volume: Option<&'a Volume>,
        load: &'a Load,
        seed: u64,
    ) -> Self {
        let chance = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let (done, silences) = (BTreeMap::new(), Vec::new());
        Self { cluster, net, volume, load, chance, done, silences, full_disk_exits: 0 }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.chance ^= self.chance << 13;
        self.chance ^= self.chance >> 7;
        self.chance ^= self.chance << 17;
        self.chance % bound
    }

    /// Fault after fault until `ops` operations were done, each kind at least once.
    pub(super) fn rage(&mut self, ops: u64) {
        let mut faults =
            FAULTS[..if self.net.is_some() { FAULTS.len() } else { LOCAL_FAULTS }].to_vec();
        if self.volume.is_some() {
            faults.extend(VOLUME_FAULTS.repeat(2));
        }
        let kinds = faults.iter().collect::<BTreeSet<_>>().len();
        while self.load.ended() < ops || self.done.len() < kinds {
            let mut round = faults.clone();
            while !round.is_empty() && (self.load.ended() < ops || self.done.len() < kinds) {
                let next = self.below(round.len() as u64);
                let fault = round.swap_remove(usize::try_from(next).expect("few"));
                self.fault(fault);
                self.recovered(fault);
                *self.done.entry(fault).or_default() += 1;
            }
        }
    }

    /// A minority misses some writes. It returns when another minority, with the leader, dies. The
    /// dead nodes stay down until every other node has served a write and a read.
    pub(super) fn serve_without_minority(&mut self) {
        let size = self.cluster.nodes.len();
        let minority = (size - 1) / 2;
        let first = self.choose(Whom::One, 0)[0];
        let mut others: Vec<usize> = (first..first + size).map(|at| at % size).collect();
        let outdated: Vec<usize> = others.drain(..minority).collect();
        outdated.iter().for_each(|at| self.cluster.nodes[*at].kill());
        wait_for_more("writes that a minority misses", OPS_BETWEEN, || self.load.acknowledged());
        let (leader, _) = self.cluster.leader_after(0);
        others.sort_by_key(|at| *at != leader);
        others.drain(..minority).for_each(|at| self.power_off(at));
        outdated.iter().for_each(|at| self.cluster.nodes[*at].spawn());
        for at in outdated.into_iter().chain(others) {
            let node = &self.cluster.nodes[at];
            let key = format!("without-minority-{}", node.id);
            insist(&[node], &key);
            let reply = wait(&format!("node {} serves a read", node.id), || {
                node.client().read(&key).ok().filter(|reply| reply.status < 500)
            });
            assert_eq!(reply.text(), key);
        }
        self.repair();
    }

    /// The leader keeps sending heartbeats, but its link drops large packets until every other node
    /// has served a write that needs them.
    pub(super) fn serve_with_stuck_leader(&mut self) {
        let (leader, _) = self.cluster.leader_after(0);
        let Some(net) = &mut self.net else { return };
        net.drop_large_packets(leader);
        for node in without(&self.cluster, leader) {
            let key = format!("beside-stuck-{}-{}", node.id, "x".repeat(2000));
            insist(&[&self.cluster.nodes[leader], node], &key);
        }
        self.repair();
    }

    fn fault(&mut self, fault: Fault) {
        let (leader, term) = self.cluster.leader_after(0);
        match fault {
            Fault::Kill(whom) => {
                for at in self.choose(whom, leader) {
                    self.cluster.nodes[at].kill();
                }
                self.hold(whom, leader, term);
            }
            Fault::Pause(whom) => {
                let chosen = self.choose(whom, leader);
                self.signal(&chosen, Signal::STOP);
                self.hold(whom, leader, term);
                self.signal(&chosen, Signal::CONT);
            }
            Fault::Replace(whom) => {
                let lost = self.choose(whom, leader)[0];
                self.cluster.nodes[lost].kill();
                self.hold(whom, leader, term);
                self.replace(lost);
            }
            Fault::PowerOff(whom) => {
                let off = self.choose(whom, leader)[0];
                let start = Instant::now();
                self.power_off(off);
                if whom == Whom::Leader {
                    insist(&without(&self.cluster, off), "after-a-silence");
                    self.silences.push(start.elapsed());
                }
                self.hold(whom, leader, term);
            }
            Fault::CutOff(whom) => {
                for at in self.choose(whom, leader) {
                    self.cut(|from, to| from == at || to == at);
                }
                self.hold(whom, leader, term);
            }
            Fault::LeaderMute => {
                self.cut(|from, _| from == leader);
                self.hold(Whom::Leader, leader, term);
            }
            Fault::LeaderDeaf => {
                self.cut(|_, to| to == leader);
                self.hold(Whom::Leader, leader, term);
            }
            Fault::Bridge => {
                let size = self.cluster.nodes.len();
                let middle = self.choose(Whom::One, leader)[0];
                // Positions without the one in the middle, halved.
                let side = |at: usize| (at + size - middle - 1) % size < (size - 1) / 2;
                self.cut(|from, to| from != middle && to != middle && side(from) != side(to));
                self.hold(Whom::One, leader, term);
            }
            Fault::Fill(meanwhile) => self.fill(meanwhile, leader),
        }
        self.repair();
        if matches!(fault, Fault::Replace(_)) {
            self.all_vote();
        }
    }

    fn fill(&mut self, meanwhile: WhileFull, leader: usize) {
        let volume = self.volume.expect("it is chosen only where there is a volume");
        // The nodes release their reserves, which the other program takes too.
        for _ in 0..=self.below(3) {
            wait("a full disk", || {
                volume.fill();
                let is_full = |node: &Node| node.has_alarm("no-space") == Some(true);
                self.cluster.nodes.iter().any(is_full).then_some(())
            });
            self.hold(Whom::One, leader, 0);
        }
        self.note_full_disk_exits();
        match meanwhile {
            WhileFull::Nothing => {}
            WhileFull::Kill(whom) => {
                self.choose(whom, leader).into_iter().for_each(|at| self.cluster.nodes[at].kill());
            }
            WhileFull::Restart => {
                let at = self.choose(Whom::One, leader)[0];
                let node = &mut self.cluster.nodes[at];
                if node.runs() {
                    node.stop();
                }
                node.spawn();
                wait("the start ends", || node.exited().map(drop).or(node.status().map(drop)));
                if node.exited().is_some() {
                    assert_eq!(node.exit_code(), Some(74), "{}", node.log_tail());
                }
            }
        }
        volume.fill();
        self.hold(Whom::One, leader, 0);
        volume.empty();
        self.note_full_disk_exits();
    }

    fn note_full_disk_exits(&mut self) {
        for node in self.cluster.nodes.iter_mut().filter(|node| node.runs()) {
            if node.exited().is_some() {
                let (code, log) = (node.exit_code(), node.log_tail());
                let last = log.lines().last().unwrap_or_default();
                let is_listed =
                    ["msync ", "fsync ", "completing "].iter().any(|it| last.contains(it));
                assert!(code == Some(74) && is_listed, "exit code {code:?}: {log}");
                self.full_disk_exits += 1;
            }
        }
    }

    fn repair(&mut self) {
        if let Some(net) = &mut self.net {
            net.heal();
        }
        self.cluster.start_all();
    }

    /// Ends a node. The others are not told, if there is a network of our own.
    fn power_off(&mut self, at: usize) {
        if self.net.is_some() {
            self.cut(|from, to| from == at || to == at);
        }
        self.cluster.nodes[at].kill();
    }

    /// The documented way, and one of the others fails before the new machine has everything.
    fn replace(&mut self, lost: usize) {
        let size = self.cluster.nodes.len();
        let others: Vec<usize> = (1..size).map(|step| (lost + step) % size).collect();
        let path = format!("/v1/cluster/members/{}", self.cluster.nodes[lost].id);
        let mut turn = 0;
        wait("the lost member is removed", || {
            turn += 1;
            let asked = &self.cluster.nodes[others[turn % others.len()]];
            let reply = asked.client().ask("DELETE", &path, &[], b"").ok()?;
            matches!(reply.status, 200 | 404).then_some(())
        });
        self.cluster.empty(lost);
        if let Some(volume) = self.volume {
            volume.wipe(&self.cluster.nodes[lost]);
        }
        self.cluster.nodes[lost].spawn();
        let (first, ended) = (self.below(others.len() as u64), self.load.ended());
        let some = self.below(OPS_BETWEEN);
        wait("the new machine has begun", || (self.load.ended() > ended + some).then_some(()));
        self.power_off(others[usize::try_from(first).expect("few")]);
        self.hold(Whom::One, lost, 0);
    }

    /// Waits until the cluster can lose any of its nodes again.
    fn all_vote(&self) {
        for node in &self.cluster.nodes {
            wait(&format!("node {} sees that all vote", node.id), || {
                let cluster = node.client().get("/v1/cluster").ok()?.json();
                let members = cluster["members"].as_array()?;
                let vote = members.iter().filter(|member| member["voter"] == true).count();
                (vote == self.cluster.nodes.len() && vote == members.len()).then_some(())
            });
        }
    }

    fn choose(&mut self, whom: Whom, leader: usize) -> Vec<usize> {
        let size = self.cluster.nodes.len();
        let first = usize::try_from(self.below(size as u64)).expect("few");
        let from =
            |first: usize, count: usize| (first..first + count).map(|at| at % size).collect();
        match whom {
            Whom::One => from(first, 1),
            Whom::Leader => from(leader, 1),
            Whom::Majority => from(first, size / 2 + 1),
            Whom::All => from(first, size),
        }
    }

    fn signal(&self, nodes: &[usize], signal: Signal) {
        for &at in nodes {
            self.cluster.nodes[at].signal(signal);
        }
    }

    fn cut(&mut self, lost: impl Fn(usize, usize) -> bool) {
        let size = self.cluster.nodes.len();
        let net = self.net.as_mut().expect("cuts are chosen only where there is a net");
        for (from, to) in (0..size).flat_map(|from| (0..size).map(move |to| (from, to))) {
            if from != to && lost(from, to) {
                net.cut(from, to);
            }
        }
    }

    /// Leaves things as they are for a while. Without its leader a cluster has to choose another,
    /// which also proves that the fault is one.
    fn hold(&mut self, whom: Whom, leader: usize, term: u64) {
        if whom == Whom::Leader {
            let others = without(&self.cluster, leader);
            wait("another node leads", || {
                let leads = |status: serde_json::Value| {
                    status["role"] == "leader" && status["term"].as_u64() > Some(term)
                };
                others.iter().any(|node| node.status().is_some_and(leads)).then_some(())
            });
        }
        let (start, ended) = (Instant::now(), self.load.ended());
        let (range, ops) = (Duration::from_millis(self.below(HOLD_MAX)), self.below(OPS_BETWEEN));
        wait("a while", || {
            (start.elapsed() > range || self.load.ended() > ended + ops).then_some(())
        });
    }

    /// All nodes serve, writes are acknowledged, and the clients get on.
    fn recovered(&mut self, after: Fault) {
        for node in &mut self.cluster.nodes {
            node.wait_ready();
        }
        self.cluster.leader_after(0);
        let (ended, acknowledged) = (self.load.ended(), self.load.acknowledged());
        wait(&format!("writes are acknowledged after {after:?}"), || {
            let (more, done) = (self.load.acknowledged() - acknowledged, self.load.ended() - ended);
            (more > 0 && done > OPS_BETWEEN).then_some(())
        });
    }

    pub(super) fn count(&self, kind: impl Fn(&Fault) -> bool) -> u64 {
        self.done.iter().filter(|(fault, _)| kind(fault)).map(|(_, count)| count).sum()
    }
}
