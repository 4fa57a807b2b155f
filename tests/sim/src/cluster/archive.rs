//! Continuous backups: the real loops of the crate `archive-engine` on every node and on a copy of the
//! cluster, with destinations that are slow, fail and lose objects.
//!
//! `checks.rs` has what must hold throughout, and `settle.rs` what must hold once the faults have
//! ended. Both rely on `oracle.rs`, which shares no code with the archiver's inventory.

mod bucket;
mod checks;
mod copy;
mod faults;
mod history;
mod host;
mod operator;
mod oracle;
mod rare;
mod settle;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use archive_engine::Timing;
use testing::Rng;

use super::members::SLOTS;
use super::situations::Situations;
use super::{Plan, Sim, Violation};
use history::History;
use host::{Files, SimHost};
use oracle::Volume;

/// The machine that runs the copy of the cluster. The others are the nodes.
const COPY: usize = SLOTS;
/// The volume that every machine should have mounted.
const SHARED: usize = 0;

/// What can go wrong with the archive in one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArchivePlan {
    /// The destinations are directories instead of buckets.
    pub(crate) is_directory: bool,
    /// Objects are lost and corrupted, and whole archives are emptied.
    pub(crate) losses: bool,
    /// Machines mount another volume, or none. This needs directories.
    pub(crate) wrong_mounts: bool,
    /// Somebody starts a copy of the cluster.
    pub(crate) copies: bool,
    /// Operators change the URL and the recipients, disable backups and request full backups.
    pub(crate) operators: bool,
    /// Half of the responses to stored manifests are lost, and many full backups abort, so they are retried.
    pub(crate) retried_fulls: bool,
    /// Half of the deletions time out, and take effect later.
    late_deletions: bool,
    /// A leader's listing of a directory stalls after the claims, until the copy has uploaded much.
    stalled_listings: bool,
    /// The nodes' files name recipients from the start.
    is_encrypted: bool,
    /// How much log a node retains for the archive.
    log_retain_bytes: u64,
    timing: Timing,
}

impl Plan {
    /// [`Plan::of`] with continuous backups, and with fewer clients and faults of other kinds.
    pub(crate) fn with_archive(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0xa2c41fe);
        let is_directory = rng.below(2) == 0;
        let archive = ArchivePlan {
            is_directory,
            losses: rng.below(3) > 0,
            wrong_mounts: is_directory && rng.below(3) > 0,
            copies: rng.below(2) == 0,
            operators: rng.below(3) > 0,
            retried_fulls: false,
            late_deletions: false,
            stalled_listings: false,
            is_encrypted: rng.below(2) == 0,
            log_retain_bytes: if rng.below(3) == 0 { 16 << 10 } else { 4 << 20 },
            timing: Timing {
                interval: 50,
                full_interval: 700 + rng.below(1_500),
                retention: 1_000 + rng.below(4_000),
                verify_interval: 500 + rng.below(2_000),
                prune_hold: 1_000,
                listed_segments: if rng.below(2) == 0 { 8 } else { Timing::LISTED_SEGMENTS },
            },
        };
        let mut plan = Self { archive: Some(archive), ..Self::of(seed) };
        plan.clients = rng.below(3);
        plan.interlude = None;
        plan.commands = false;
        plan.revocations = false;
        plan.managed = false;
        plan.copies = false;
        // A copy is noticed by its claim, which needs the newest feature version.
        plan.upgrades &= !archive.copies;
        plan.faults.biased = plan.faults.biased.min(30);
        plan.faults.every_us = plan.faults.every_us.max(700_000);
        plan
    }
}

/// The situations that a long run must meet, and how often in a hundred seeds.
const SITUATIONS: &[(&str, u64)] = &[
    ("alarms about a lost leader", 3),
    ("alarms for a missing directory", 3),
    ("changed URLs", 3),
    ("changed files", 10),
    ("changed recipients", 8),
    ("checked statuses", 10000),
    ("clusters that a copy has outdated", 1),
    ("corrupted objects", 50),
    ("created directories", 30),
    ("deletions", 300),
    ("denied deletions", 3),
    ("disabled backups", 1),
    ("emptied archives", 10),
    ("encrypted uploads", 1000),
    ("forks", 2),
    ("full backups", 300),
    ("late requests", 50),
    ("logs dropped before their upload", 1),
    ("loss events", 10),
    ("lost objects", 50),
    ("lost responses", 50),
    ("orderly stops", 300),
    ("outdated copies", 2),
    ("partial listings", 100),
    ("reported corruptions", 10),
    ("requested full backups", 5),
    ("requests during an outage", 500),
    ("requests for clear text", 1),
    ("uploads in clear text", 500),
    ("wrong mounts", 30),
];

/// How often each of the [`SITUATIONS`] occurred.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ArchiveReport(pub(super) Situations);

impl ArchiveReport {
    /// A few seeds have most occurrences of a rare situation, so any change can lose them. The
    /// reports of `further` seeds then count too.
    pub(crate) fn assert_exercised(mut self, seeds: u64, mut further: impl Iterator<Item = Self>) {
        for (situation, least) in SITUATIONS {
            while self.0.count(situation) < least * seeds / 100
                && let Some(report) = further.next()
            {
                self.0.add(&report.0);
            }
            let count = self.0.count(situation);
            assert!(count >= least * seeds / 100, "{situation}: only {count} in {seeds} seeds");
        }
    }
}

#[derive(Default)]
struct Machine {
    /// What its next process reads.
    files: Files,
    mount: usize,
    /// When `mount` last changed.
    mounted_us: u64,
    /// Its newest process, which may have ended.
    host: Option<SimHost>,
}

#[derive(Default)]
pub(super) struct Archive {
    machines: Vec<Machine>,
    /// The contents of each URL on each volume.
    volumes: BTreeMap<(String, usize), Volume>,
    /// Until when all requests fail, and until when deletions are denied.
    outage_until_us: u64,
    locked_until_us: u64,
    history: History,
    copy: Option<copy::ClusterCopy>,
    /// When an object was last sent to a destination.
    uploaded_us: u64,
    /// The entries that an uploader skipped, because its node had dropped the log.
    skipped: Vec<RangeInclusive<u64>>,
}

impl Archive {
    pub(super) fn new(plan: &Plan) -> Self {
        let Some(archive) = plan.archive else { return Self::default() };
        let mut rng = Rng::new(plan.seed ^ 0xf11e5);
        let machine = |_| Machine {
            files: Files::draw(
                |bound| rng.below(bound),
                "first",
                archive.is_encrypted.then_some("k"),
            ),
            ..Machine::default()
        };
        Self { machines: (0..=COPY).map(machine).collect(), ..Self::default() }
    }

    /// The history that a machine's cluster has committed.
    fn history_of(&self, machine: usize) -> &History {
        self.copy.as_ref().filter(|_| machine == COPY).map_or(&self.history, |copy| &copy.history)
    }

    fn volume(&mut self, url: &str, mount: usize) -> &mut Volume {
        self.volumes.entry((url.to_owned(), mount)).or_default()
    }
}

impl Sim {
    pub(super) fn start_archive(&mut self) {
        let Some(plan) = self.plan.archive else { return };
        self.spawn(None, async move |task| faults::inject(task, plan).await);
        self.spawn(None, async move |task| operator::operate(task, plan).await);
        if plan.copies {
            self.spawn(None, copy::run);
        }
    }

    pub(super) fn record_history(&mut self, entries: &[store::Entry]) {
        if self.plan.archive.is_none() {
            return;
        }
        for entry in entries {
            self.archive.history.append(entry, self.now);
            self.check_record();
        }
    }

    fn note_dropped_log(&mut self, entries: RangeInclusive<u64>) {
        self.count("logs dropped before their upload");
        self.archive.skipped.push(entries);
    }

    /// An intact archive must cause no incident. Skipped entries leave a real gap, which a new leader
    /// cannot tell from a lost segment.
    pub(super) fn check_loss_event(&mut self, detail: &str) -> Result<(), Violation> {
        self.count("loss events");
        let plan = self.archive_plan();
        let first =
            detail.strip_prefix("revisions ").and_then(|it| it.split(' ').next()?.parse().ok());
        let is_gap = first
            .is_some_and(|first: u64| self.archive.skipped.iter().any(|it| it.contains(&first)));
        if is_gap {
            self.count("loss events for dropped logs");
        }
        // Objects on another volume are missing from the mounted one.
        if !is_gap && !plan.losses && !plan.wrong_mounts && self.archive.copy.is_none() {
            return Err(Violation(format!(
                "an event reports that {detail}, but no object was lost"
            )));
        }
        Ok(())
    }

    fn archive_plan(&self) -> ArchivePlan {
        self.plan.archive.expect("only such plans run the archiver")
    }

    fn count(&mut self, situation: &'static str) {
        self.report.archive.0.record(situation, 1);
    }
}

#[test]
fn a_dropped_log_explains_only_a_loss_that_begins_in_its_gap() {
    let mut plan = Plan::with_archive(1);
    plan.archive = plan.archive.map(|it| ArchivePlan { losses: false, wrong_mounts: false, ..it });
    let mut sim = Sim::new(plan);
    sim.note_dropped_log(29..=29);
    for first in 28..=30 {
        let detail = format!("revisions {first} to 43 can no longer be restored");
        assert_eq!(sim.check_loss_event(&detail).is_ok(), first == 29, "{detail}");
    }
}
