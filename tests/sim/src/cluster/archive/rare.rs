//! Situations in which the archiver once broke a promise, and that few seeds have. Each test selects
//! the faults that make its situation likely, and runs seeds until it occurs.

use super::ArchivePlan;
use crate::cluster::Plan;
use crate::seeds::{archiving, run};

/// The most seeds that a search may need.
const SEEDS: u64 = 200;

/// Fails if a seed breaks a promise, or if no seed has the situation.
fn first_seed_with(situation: &str, plan: impl Fn(u64) -> Plan) {
    let seed = (1..=SEEDS).find(|seed| run(plan(*seed)).archive.count(situation) > 0);
    println!("{situation}: seed {}", seed.unwrap_or_else(|| panic!("no seed has {situation}")));
}

/// A cluster that changes its leader often, and has few other faults.
fn with_transfers(seed: u64, select: impl FnOnce(&mut ArchivePlan)) -> Plan {
    let mut plan = archiving(seed, select);
    (plan.transfers, plan.members, plan.rot, plan.set_backs) = (true, false, false, false);
    plan.clients = 2;
    plan
}

/// No object is lost, so the oracle rejects every loss event.
#[test]
fn pruned_backups_are_not_reported_as_lost() {
    first_seed_with("deletions under a successor with a slow clock", |seed| {
        with_transfers(seed, |it| (it.late_deletions, it.timing.retention) = (true, 1_000))
    });
}

#[test]
fn encrypted_archive_that_is_mounted_late_stops_clear_text() {
    first_seed_with("clear text beside encrypted objects", |seed| {
        let plan = archiving(seed, |it| {
            (it.is_directory, it.wrong_mounts) = (true, true);
            (it.is_encrypted, it.operators) = (true, true);
        });
        Plan { clients: 2, ..plan }
    });
}

#[test]
fn new_leader_reports_the_gap_of_a_dropped_log() {
    first_seed_with("loss events for dropped logs", |seed| {
        let plan = with_transfers(seed, |it| it.log_retain_bytes = 0);
        Plan { segment_bytes: 12 << 10, retain_bytes: 0, checkpoint_log_bytes: 6 << 10, ..plan }
    });
}

#[test]
fn leader_may_refuse_a_new_url_while_a_copy_writes() {
    first_seed_with("archives left to a copy", |seed| {
        archiving(seed, |it| (it.copies, it.operators, it.is_encrypted) = (true, true, true))
    });
}

/// Without clients, the retry has the same entry, and therefore the same parts.
#[test]
fn late_deletion_spares_the_parts_of_a_retried_full_backup() {
    first_seed_with("parts uploaded again", |seed| {
        let plan = archiving(seed, |it| {
            (it.retried_fulls, it.late_deletions, it.is_encrypted) = (true, true, false);
        });
        Plan { clients: 0, ..plan }
    });
}
