//! Situations in which the archiver once broke a promise, and that few seeds have. Each test selects
//! the faults that make its situation likely, and runs seeds until it occurs.

use engine::Event;

use super::history::{ENCRYPT_TO, URL};
use super::host::SimHost;
use super::{ArchivePlan, COPY, SHARED, operator};
use crate::cluster::tasks::Task;
use crate::cluster::{Plan, Sim};
use crate::seeds::archiving;

/// The most seeds that a search may need.
const SEEDS: u64 = 200;
/// Enough time for a check and a full backup.
const STEP_US: u64 = 1_500_000;

/// Fails if a seed breaks a promise, or if no seed has the situation.
fn first_seed_with(situation: &str, sim: impl Fn(u64) -> Sim) {
    first_seeds_with(1, situation, sim);
}

/// For a bug that does not show in every run that has its situation.
fn first_seeds_with(count: usize, situation: &str, sim: impl Fn(u64) -> Sim) {
    let has_situation = |seed: &u64| {
        let report = sim(*seed).run().unwrap_or_else(|why| panic!("seed {seed}: {}", why.0));
        report.archive.0.count(situation) > 0
    };
    let seeds: Vec<_> = (1..=SEEDS).filter(has_situation).take(count).collect();
    assert_eq!(seeds.len(), count, "too few seeds have {situation}");
    println!("{situation}: seeds {seeds:?}");
}

/// A cluster that mostly keeps its leader. It runs until the latest start of a copy.
fn with_stable_leader(seed: u64, clients: u64, select: impl FnOnce(&mut ArchivePlan)) -> Sim {
    let mut plan = archiving(seed, select);
    (plan.transfers, plan.members, plan.set_backs) = (false, false, false);
    (plan.clients, plan.chaos_us, plan.faults.biased) = (clients, 16_000_000, 0);
    plan.faults.every_us = plan.chaos_us;
    Sim::new(plan)
}

/// Waits for a condition, or until the faults end.
async fn await_state(task: &Task, holds: impl Fn(&mut Sim) -> bool + Copy + 'static) {
    while task.is_chaos() && !task.with(holds).await {
        task.sleep(5_000).await;
    }
}

async fn request_clear_text(task: &Task, url: &str) {
    while !operator::store(task, vec![(URL, url.into()), (ENCRYPT_TO, String::new())]).await {}
}

async fn mount_everywhere(task: &Task, volume: usize) {
    task.with(move |sim| (0..COPY).for_each(|node| sim.mount(node, volume))).await;
}

/// A cluster that changes its leader often, and has few other faults.
fn with_transfers(seed: u64, select: impl FnOnce(&mut ArchivePlan)) -> Plan {
    let mut plan = archiving(seed, select);
    (plan.transfers, plan.members, plan.rot, plan.set_backs) = (true, false, false, false);
    plan.clients = 2;
    plan
}

/// While a leader's deletion is under way, a node with a slower clock takes over. No object is lost, so
/// the oracle rejects every loss event.
#[test]
fn pruned_backups_are_not_reported_as_lost() {
    first_seeds_with(5, "deletions under a next leader with a slow clock", |seed| {
        let mut sim = with_stable_leader(seed, 2, |it| {
            (it.late_deletions, it.timing.retention) = (true, 1_000);
        });
        sim.spawn(None, async |task| {
            let deletions =
                |sim: &mut Sim| sim.report.archive.0.count("requests to delete full backups");
            while task.is_chaos() {
                let before = task.with(deletions).await;
                await_state(&task, move |sim| deletions(sim) > before).await;
                if let Some(leader) = task.with(slow_down_followers_clocks).await {
                    task.ask(leader, |waiter| Event::HandOver(None, waiter)).await;
                }
            }
        });
        sim
    });
}

/// Sets all clocks a minute behind the leader's, and returns the leader.
fn slow_down_followers_clocks(sim: &mut Sim) -> Option<usize> {
    let leader = sim.leader()?;
    for node in (0..sim.nodes.len()).filter(|node| *node != leader) {
        sim.nodes[node].skew_ms = sim.nodes[leader].skew_ms - 60_000;
    }
    Some(leader)
}

/// The log is dropped during an outage. The leader resumes its uploads, and steps down before it
/// has closed the gap with a full backup.
#[test]
fn new_leader_reports_the_gap_of_a_dropped_log() {
    first_seed_with("loss events for dropped logs", |seed| {
        let mut plan =
            with_transfers(seed, |it| (it.log_retain_bytes, it.retried_fulls) = (0, true));
        (plan.segment_bytes, plan.retain_bytes, plan.checkpoint_log_bytes) = (12 << 10, 0, 6 << 10);
        plan.long_downs = true; // for its large values
        let mut sim = Sim::new(plan);
        sim.spawn(None, async |task| {
            task.sleep(STEP_US).await;
            task.with(|sim| sim.archive.outage_until_us = sim.now + 2 * STEP_US).await;
            task.sleep(2 * STEP_US).await;
            await_state(&task, |sim| !sim.archive.skipped.is_empty()).await;
            let skipped_us = task.now_us();
            await_state(&task, move |sim| sim.archive.uploaded_us > skipped_us).await;
            if let Some(leader) = task.with(|sim| sim.leader()).await {
                task.ask(leader, |_| Event::StepDown).await;
            }
        });
        sim
    });
}

#[test]
fn encrypted_archive_that_is_mounted_late_stops_clear_text() {
    first_seed_with("clear text beside encrypted objects", |seed| {
        let mut sim = with_stable_leader(seed, 2, |it| {
            (it.is_directory, it.wrong_mounts, it.is_encrypted) = (true, true, true);
        });
        sim.spawn(None, async |task| {
            task.sleep(STEP_US).await;
            request_clear_text(&task, "second").await;
            task.sleep(STEP_US).await;
            mount_everywhere(&task, SHARED + 1).await;
            request_clear_text(&task, "first").await;
            task.sleep(STEP_US).await;
            mount_everywhere(&task, SHARED).await;
        });
        sim
    });
}

/// The leader has an empty volume and writes clear text. Its followers have the encrypted archive.
#[test]
fn stopping_follower_uploads_no_clear_text_to_an_encrypted_archive() {
    const SITUATION: &str = "last uploads beside an encrypted archive";
    first_seed_with(SITUATION, |seed| {
        let mut sim = with_stable_leader(seed, 2, |it| {
            (it.is_directory, it.wrong_mounts, it.is_encrypted) = (true, true, true);
        });
        sim.spawn(None, async |task| {
            task.sleep(STEP_US).await;
            request_clear_text(&task, "second").await;
            task.sleep(STEP_US).await;
            mount_everywhere(&task, SHARED + 1).await;
            request_clear_text(&task, "first").await;
            task.sleep(STEP_US).await;
            let stop_follower = |sim: &mut Sim| {
                let has_never_led = |it: &SimHost| it.process.leads_since.get().0 == 0;
                let node = (0..COPY).find(|it| sim.host(*it).is_some_and(has_never_led))?;
                let follower = (sim.host(node)?.archiver.clone(), sim.observed(node)?);
                sim.mount(node, SHARED);
                sim.begin_orderly_stop(node);
                Some(follower)
            };
            let Some((archiver, seen)) = task.with(stop_follower).await else { return };
            task.sleep(STEP_US).await;
            let problem = archiver.problem(&seen, task.now_us() / 1000);
            if problem.is_some_and(|it| it.contains("the archive is encrypted")) {
                task.with(|sim| sim.count(SITUATION)).await;
            }
        });
        sim
    });
}

/// The leader refuses the new URL, whose archive is encrypted. The record keeps the copy's URL.
#[test]
fn leader_may_refuse_a_new_url_while_a_copy_writes() {
    first_seed_with("archives left to a copy", |seed| {
        let mut sim = with_stable_leader(seed, 0, |it| (it.copies, it.is_encrypted) = (true, true));
        sim.spawn(None, async |task| {
            task.sleep(STEP_US).await;
            request_clear_text(&task, "second").await;
            await_state(&task, |sim| sim.archive.copy.is_some()).await;
            request_clear_text(&task, "first").await;
        });
        sim
    });
}

/// Without clients, the retry has the same entry, and therefore the same parts.
#[test]
fn late_deletion_spares_the_parts_of_a_retried_full_backup() {
    first_seeds_with(5, "parts uploaded again", |seed| {
        let plan = archiving(seed, |it| {
            (it.retried_fulls, it.late_deletions, it.is_encrypted) = (true, true, false);
        });
        Sim::new(Plan { clients: 0, ..plan })
    });
}

/// The listing has the copy's segments, but not its claim, which says where the histories diverge.
#[test]
fn copy_that_starts_during_a_listing_is_not_reported_as_restorable() {
    first_seed_with("listings that a copy overtook", |seed| {
        with_stable_leader(seed, 0, |it| {
            (it.is_directory, it.copies, it.stalled_listings) = (true, true, true);
        })
    });
}
