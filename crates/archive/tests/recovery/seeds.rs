//! Random logs, archives with losses, survivors and targets.

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use crate::checks::{Outcome, check};
use crate::files::Site;
use crate::model::{Cluster, Full, Object, SUCCESSOR_BASE, Survivor, TICK_MS};
use archive::Target;
use testing::Rng;

/// With fewer seeds, some outcomes may not occur.
const SEEDS: u64 = 100;

struct Generator(Rng);

impl Generator {
    fn one_in(&mut self, n: u64) -> bool {
        self.0.below(n) == 0
    }

    fn between(&mut self, first: u64, last: u64) -> u64 {
        first + self.0.below(last - first + 1)
    }

    fn object(&mut self, loss_percent: u64) -> Object {
        let losses = [Object::Deleted, Object::Deleted, Object::Corrupt, Object::Truncated];
        if self.0.below(100) < loss_percent { losses[self.0.index(4)] } else { Object::Intact }
    }

    fn cluster(&mut self) -> Cluster {
        let predecessor = self.one_in(5).then(|| Box::new(self.archived(0)));
        let cluster = self.archived(if predecessor.is_some() { SUCCESSOR_BASE } else { 0 });
        let survivor = (!self.one_in(6)).then(|| self.survivor(&cluster));
        Cluster { survivor, predecessor, ..cluster }
    }

    fn archived(&mut self, base: u64) -> Cluster {
        let last = base + self.between(8, 24);
        let elections = (base + 3..=last + 3).filter(|_| self.one_in(6)).collect();
        let loss = [0, 15, 30, 50][self.0.index(4)];
        let end = last - self.between(0, 3);
        let mut fulls = BTreeMap::new();
        for latest in [base + 4, end, end].into_iter().take(1 + self.0.index(3)) {
            let index = self.between(base + 1, latest);
            let (manifest, part) = (self.object(loss / 2), self.object(loss));
            fulls.insert(index, Full { index, manifest, part });
        }
        let mut segments = Vec::new();
        let mut uploaded = base + self.between(0, 2);
        while uploaded < end {
            // A new leader may upload some entries again.
            let repeated = if self.one_in(4) { self.between(1, 3) } else { 0 };
            let first = (uploaded + 1).saturating_sub(repeated).max(base + 1);
            uploaded = end.min(uploaded + self.between(1, 4));
            segments.push((first..=uploaded, self.object(loss)));
        }
        let (is_old, fulls) = (self.one_in(5), fulls.into_values().collect());
        Cluster { base, last, elections, is_old, fulls, segments, ..Cluster::default() }
    }

    fn survivor(&mut self, cluster: &Cluster) -> Survivor {
        let shared = self.between(cluster.base + 2, cluster.last);
        let last = shared + if self.one_in(2) { self.between(1, 3) } else { 0 };
        // A successor begins with a checkpoint.
        let start = cluster.base + u64::from(cluster.base > 0);
        let is_copy = self.one_in(8);
        let committed = if is_copy { last } else { self.between(start, shared) };
        let checkpoint = self.between(start, committed);
        let compacted = if self.one_in(2) { start } else { self.between(start, checkpoint) };
        if checkpoint > cluster.base + 1 && self.one_in(8) {
            let (compacted, committed, last) = (checkpoint, checkpoint, checkpoint);
            return Survivor { compacted, checkpoint, committed, shared, last, has_log: false };
        }
        Survivor { compacted, checkpoint, committed, shared, last, has_log: true }
    }

    /// A revision and a time, which may be after the cluster's end.
    fn points(&mut self, cluster: &Cluster) -> [Target; 2] {
        let [revision, tick] = [(); 2].map(|()| self.between(cluster.base + 1, cluster.last + 2));
        let time_ms = cluster.time_ms(tick) + self.between(0, 1) * TICK_MS / 2;
        [Target::Revision(revision), Target::Time(time_ms)]
    }
}

fn run(seed: u64) -> Vec<Outcome> {
    let mut generator = Generator(Rng::new(seed));
    let cluster = generator.cluster();
    let mut targets = vec![Target::Latest];
    for owner in [&cluster, cluster.predecessor.as_deref().unwrap_or(&cluster)] {
        targets.extend(generator.points(owner));
    }
    let is_shown = number("SIM_SEED").is_some();
    if is_shown {
        println!("{cluster:?}");
    }
    let site = Site::new(&cluster);
    let shown = targets.into_iter().inspect(|target| {
        if is_shown {
            println!("{target:?}");
        }
    });
    shown.map(|target| check(&cluster, &site, target)).collect()
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

#[test]
fn no_seed_loses_a_reachable_entry() {
    let (first, count) = match number("SIM_SEED") {
        Some(seed) => (seed, 1),
        None => (number("SIM_FIRST").unwrap_or(1), number("SIM_SEEDS").unwrap_or(SEEDS)),
    };
    let mut counts = BTreeMap::<Outcome, u64>::new();
    let mut failed = Vec::new();
    for seed in first..first + count {
        match catch_unwind(|| run(seed)) {
            Ok(outcomes) => outcomes.into_iter().for_each(|it| *counts.entry(it).or_default() += 1),
            Err(_) => {
                println!("SIM_SEED={seed} cargo test --profile quick --test recovery no_seed");
                failed.push(seed);
            }
        }
    }
    println!("recovery: {count} seeds from {first}, {} failed, {counts:?}", failed.len());
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    if count >= SEEDS {
        for outcome in [
            Outcome::ArchiveAlone,
            Outcome::Survivor,
            Outcome::Predecessor,
            Outcome::Archive,
            Outcome::SurvivorAfterGap,
            Outcome::SurvivorWithoutFull,
            Outcome::GapFilled,
            Outcome::RefusedAtGap,
            Outcome::RefusedAtFork,
        ] {
            assert!(counts.contains_key(&outcome), "no seed had the outcome {outcome:?}");
        }
    }
}
