//! Two nodes with a witness, under the faults of every other cluster and those of their bucket.
//!
//! | file | contents |
//! |---|---|
//! | `bucket` | the store: it delays, fails, loses responses and lands writes late |
//! | `faults` | long absences, rolled-back disks, damage to the bucket, and an operator |
//! | `oracle` | what must hold at every step, and which failures a pair cannot survive |
//! | `trials` | single failures of a healthy pair, which it must survive in time |
//! | `races` | second failures at the worst moment |

mod bucket;
mod faults;
mod oracle;
mod races;
mod trials;

use testing::Rng;

use super::situations::Situations;
use super::{Plan, Sim, Violation};
pub(super) use oracle::UNSURVIVABLE;

#[derive(Clone, Debug, Default)]
pub(crate) struct PairPlan {
    /// Of a thousand requests to the bucket, how many go wrong.
    pub(crate) failures: u64,
    /// The bucket is unreachable for seconds.
    pub(crate) outages: bool,
    /// The bucket is emptied, rolled back or corrupted.
    pub(crate) losses: bool,
    /// Disks return with an older image.
    pub(crate) rollbacks: bool,
    /// How many records pruning keeps. With few, numbers are soon free again.
    pub(crate) kept: usize,
    /// Mean time between the faults of `faults.rs`, in microseconds.
    pub(crate) every_us: u64,
    /// The name of the trial after the chaos.
    pub(crate) trial: Option<&'static str>,
}

fn all_trials() -> impl Iterator<Item = &'static (&'static str, trials::Trial)> + Clone {
    trials::TRIALS.iter().chain(races::RACES)
}

impl Plan {
    pub(crate) fn pair(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x9a12);
        let mut plan = Self { nodes: 2, ..Self::of(seed) };
        // Consecutive seeds take the trials in turn. Two rounds of five have other plans.
        let trials = all_trials().count() as u64;
        let round = seed / trials % 5;
        let mut trial = all_trials().nth(usize::try_from(seed % trials).expect("small"));
        plan.members = round == 1;
        if plan.members {
            // A learner would exit when a race has rolled back the entries that it has.
            trial = trials::TRIALS.get(rng.index(trials::TRIALS.len()));
        }
        // With one entry in each upload, a solo leader cannot keep up with a trial's clients.
        plan.batch_bytes = 64 << 10;
        if round == 3 {
            plan.batch_bytes = 600;
            trial = None;
        }
        let pair = PairPlan {
            failures: [0, 20, 150][rng.index(3)],
            outages: rng.below(2) == 0,
            losses: rng.below(3) == 0,
            // An image must not predate a change of the members.
            rollbacks: !plan.members && rng.below(2) == 0,
            kept: [1, 3, engine::witness::KEPT_RECORDS][rng.index(3)],
            every_us: [1_500_000, 4_000_000][rng.index(2)],
            trial: trial.map(|(name, _)| *name),
        };
        // No packet of a process outlives the rollback of its disk.
        if pair.rollbacks {
            plan.interlude = None;
        }
        plan.pair = Some(pair);
        plan.rot &= !plan.members;
        // The other faults hit one of two nodes, and a takeover needs seconds.
        plan.faults.every_us *= 3;
        plan.faults.biased = plan.faults.biased.min(30);
        plan.chaos_us = 30_000_000;
        plan.clients = plan.clients.min(3);
        plan.absent_from_us = None;
        // These need three voters.
        plan.wipes = false;
        plan.set_backs = false;
        plan.managed = false;
        plan.copies = false;
        plan.upgrades = false;
        plan
    }
}

/// The situations that a long run must meet, and how often in a hundred seeds.
const SITUATIONS: &[(&str, u64)] = &[
    ("takeovers", 100),
    ("pairings with a record", 100),
    ("pairings without a record", 5),
    ("pairings with a restarted partner", 3),
    ("solo commits", 1000),
    ("uploads that keep the last entry", 3),
    ("solo leaders that restarted", 5),
    ("leaders without the witness's last entry", 1),
    ("checked tolerances", 1000),
    ("new IDs", 5),
    ("emptied buckets", 2),
    ("deleted markers", 2),
    ("rolled-back buckets", 2),
    ("corrupt records", 2),
    ("rolled-back disks", 10),
    ("late writes", 5),
    ("lost responses", 20),
    ("pruned records", 1000),
    ("recreated numbers", 1),
    ("partners that a solo leader removed", 2),
    ("partners that a solo leader promoted", 2),
    ("learners beside a pair", 2),
    ("disabled witnesses", 1),
    ("recoveries", 1),
];

/// How often each situation occurred.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PairReport(pub(super) Situations);

impl PairReport {
    pub(crate) fn assert_exercised(&self, seeds: u64) {
        let trials = all_trials().map(|(name, _)| (*name, 1));
        for (situation, least) in SITUATIONS.iter().copied().chain(trials) {
            let count = self.0.count(situation);
            assert!(count >= (least * seeds / 100).max(1), "{situation}: {count} in {seeds} seeds");
        }
        let excused = self.0.count(UNSURVIVABLE);
        assert!(excused <= seeds / 20, "{excused} of {seeds} seeds ended early");
    }
}

#[derive(Default)]
pub(super) struct Pair {
    bucket: bucket::Bucket,
    oracle: oracle::Oracle,
    images: faults::Images,
    /// Until this time, no node learns that another's process has ended: its machine has vanished.
    vanishes_until_us: u64,
    /// The node whose log cannot be synced.
    pub(super) stalled: Option<usize>,
}

impl Sim {
    fn pair_plan(&self) -> &PairPlan {
        self.plan.pair.as_ref().expect("only a pair has a witness")
    }

    pub(super) fn note_situation(&mut self, situation: &'static str) {
        self.count_situation(situation, 1);
    }

    fn count_situation(&mut self, situation: &'static str, count: u64) {
        self.report.pair.0.record(situation, count);
    }

    pub(super) fn start_pair(&mut self) {
        if self.plan.pair.is_some() {
            self.spawn(None, faults::operate);
            self.spawn(None, faults::cause_faults);
            self.spawn(None, bucket::archive_and_prune);
        }
    }

    /// Ends the chaos, and runs the plan's trial. Returns `false` if the pair needs a recovery.
    pub(super) fn try_pair(&mut self) -> Result<bool, Violation> {
        if !self.regains_tolerance()? {
            return Ok(false);
        }
        let Some(wanted) = self.pair_plan().trial else { return Ok(true) };
        let (name, trial) = all_trials().find(|(name, _)| *name == wanted).expect("a known trial");
        self.run_trial(name, *trial)?;
        self.regains_tolerance()
    }

    /// Whether the others' connections tell them that a process has ended.
    pub(super) fn is_exit_noticed(&mut self) -> bool {
        self.plan.pair.is_none()
            || (self.now >= self.pair.vanishes_until_us && (!self.chaos || self.rng.below(2) == 0))
    }
}
