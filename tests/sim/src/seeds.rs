//! Whole clusters from a seed (see `cluster.rs`), and the proof that the simulator notices
//! broken promises: it must find disks that lie, and `tests/mutants/bugs` brings bugs into the protocol that
//! it must find, too.
//!
//! `search.rs` has the variables that select seeds.

use std::fs;
use std::path::Path;

use testing::Rng;

use crate::automatic;
use crate::cluster::{
    self, ArchivePlan, Interlude, InterludeKind, Lie, PairPlan, Plan, Report, Sim,
};
use crate::search::{catch, number, run_many};

/// The fewest seeds of a run. With fewer, some faults may not occur.
const SEEDS: u64 = 100;
const ARCHIVE_SEEDS: u64 = 60;
const PAIR_SEEDS: u64 = 100;
/// Seeds in which a lie must show.
const ENOUGH: u64 = 300;

/// Runs a plan. A failed assertion in a node is a violation too.
fn outcome(plan: Plan) -> Result<Report, String> {
    catch(|| Sim::new(plan).run())?.map_err(|violation| violation.0)
}

fn run(plan: Plan) -> Report {
    let seed = plan.seed;
    outcome(plan).unwrap_or_else(|why| panic!("seed {seed}: {why}"))
}

fn run_selected(plan: fn(u64) -> Plan, default: u64) -> Option<(u64, Report)> {
    run_many(default, |seed| outcome(plan(seed)), Report::add)
}

#[test]
fn no_seed_breaks_a_promise_of_the_archive() {
    if let Some((seeds, total)) = run_selected(Plan::with_archive, ARCHIVE_SEEDS) {
        let further = (0..2 * ARCHIVE_SEEDS).map(|seed| run(Plan::with_archive(1000 + seed)));
        total.archive.assert_exercised(seeds, further.map(|report| report.archive));
        total.minority.assert_exercised(seeds);
    }
}

#[test]
fn no_seed_defeats_a_pair() {
    if let Some((seeds, total)) = run_selected(Plan::pair, PAIR_SEEDS) {
        total.pair.assert_exercised(seeds);
    }
}

#[test]
fn no_seed_loses_an_acknowledged_write() {
    let Some((seeds, total)) = run_selected(Plan::of, SEEDS) else { return };
    let Report { operations, committed, crashes, restarts, installed, .. } = total;
    assert!(total.compactions > seeds, "databases were compacted");
    let Report { checkpoints, cut_tails, failed_syncs, terms, .. } = total;
    let Report { rotten, repaired, rebuilt, amnesias, .. } = total;
    assert!(operations > 1000 * seeds / 4 && committed > 100 * seeds, "clients got work done");
    assert!(crashes > seeds && restarts > seeds && terms > seeds, "nodes stopped and started");
    assert!(installed * 4 >= seeds, "snapshots were installed");
    assert!(checkpoints > seeds, "checkpoints were taken");
    assert!(total.failed_page_reads > seeds / 4, "entries waited for readers, also in vain");
    assert!(cut_tails > 0 && failed_syncs > 0, "disks misbehaved");
    let Report { changes, changes_refused, configs, joint, wipes, transfers, .. } = total;
    assert!(changes > seeds / 2 && configs > changes, "members changed");
    // A few seeds in a hundred have a joint configuration, so any change can lose some.
    let mut further = (SEEDS + 1..4 * SEEDS).map(|seed| run(Plan::of(seed)).joint);
    let mut joint = joint;
    while joint <= seeds / 40 {
        joint += further.next().expect("members changed in two steps");
    }
    assert!(changes_refused > seeds, "and not always");
    assert!(wipes > seeds / 20 && total.retired > 0, "members lost their disks, and left");
    assert!(transfers > seeds / 2, "leaders handed over");
    assert!(total.retries > seeds && total.replays > 0, "writes were asked for again");
    assert!(total.named_changes > 10 * seeds, "idempotent writes were found in the history");
    assert!(total.over_result_limit > seeds / 8, "young results exceeded their size limit");
    assert!(total.evicted_results > seeds, "and older ones were evicted");
    assert!(total.forwarded > 10 * seeds, "followers forwarded writes");
    assert!(total.revocations > seeds, "tokens were revoked");
    total.holders.assert_exercised(seeds);
    assert!(total.outdated_fetches > seeds / 50, "slow fetches of keys were overtaken");
    assert!(total.reauthorized > seeds / 4, "writes met newer accounts");
    assert!(total.reauthorized_jwts > seeds / 10, "also those with a JWT");
    assert!(total.leases > seeds / 4, "leases were granted");
    assert!(total.renewals > 5 * seeds, "and kept alive");
    assert!(total.idle_restarts > seeds / 8, "idle clusters restarted");
    assert!(total.clock_checks > 10 * seeds, "leaders served for longer than their pause");
    assert!(total.upgrades > seeds && total.switched > seeds / 5, "clusters were upgraded");
    assert!(total.floors > seeds / 100, "the floor left old members behind");
    assert!(total.outdated > 0, "and old programs were refused");
    assert!(rotten > seeds / 8, "disks were damaged");
    let Report { batches, nested_txns, history_compactions, alarms, .. } = total;
    assert!(batches > seeds && nested_txns > seeds, "batches and nested transactions were checked");
    assert!(total.increments > seeds / 2, "increments were checked");
    assert!(total.keys_from_lines > seeds / 8, "workers waited for a free key");
    assert!(total.resumed_watches > 10 * seeds, "watches resumed from before the history");
    assert!(total.waits_for_etcd > seeds && total.exclusive_holders > seeds, "both APIs contend");
    assert!(history_compactions > seeds && alarms > seeds, "and compactions and alarms");
    assert!(total.over_quota > seeds, "quotas reject writes");
    assert!(total.reads_in_deletions > 10 * seeds, "deletions were deferred");
    assert!(total.restarts_in_deletions > seeds / 16, "and nodes restarted before they ended");
    assert!(total.moved > seeds, "nodes came back elsewhere");
    assert!(total.set_backs > seeds / 12 && total.noticed > 0, "or set back, which was noticed");
    // Some situations occur about once in a hundred seeds, so any change can lose them.
    let mut managed = total.managed;
    for plan in (SEEDS + 1..20 * SEEDS).map(Plan::of).filter(|plan| plan.managed) {
        if managed.missing().is_none() {
            break;
        }
        managed.add(&run(plan).managed);
    }
    assert_eq!(managed.missing(), None, "no seed has reached this situation");
    total.copies.assert_exercised();
    let further = (SEEDS + 1..20 * SEEDS).map(Plan::of).filter(|plan| plan.io_faults);
    total.io_faults.assert_exercised(seeds, further.map(|plan| run(plan).io_faults));
    total.minority.assert_exercised(seeds);
    // A fourth of them in the long run; a few dozen seeds can have less.
    assert!(repaired + rebuilt + amnesias > seeds / 16, "and what was damaged was had again");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in [3, 4] {
        assert_eq!(run(Plan::of(seed)), run(Plan::of(seed)), "seed {seed}");
    }
    let managed = || run(Plan { managed: true, members: false, ..Plan::of(3) });
    assert_eq!(managed(), managed());
    assert_eq!(run(Plan::with_archive(3)), run(Plan::with_archive(3)));
    assert_eq!(run(Plan::pair(3)), run(Plan::pair(3)));
}

/// Somebody changed the state of one node: the others outvote it, and it makes its state anew.
#[test]
fn a_diverged_state_is_found_and_made_anew() {
    let mut rebuilt = 0;
    for seed in 1..=6 {
        let mut plan = Plan::of(seed);
        (plan.diverge, plan.rot, plan.set_backs) = (true, false, false);
        (plan.members, plan.wipes, plan.managed) = (false, false, false);
        // It must not lead and send its state to others before anybody compares.
        (plan.retain_bytes, plan.segment_bytes, plan.long_downs) = (1 << 20, 256 << 10, false);
        plan.absent_from_us = None;
        rebuilt += run(plan).rebuilt;
    }
    // One or the other is replaced by a snapshot before it can compare itself.
    assert!(rebuilt >= 4, "nearly every one of them was noticed: {rebuilt}");
}

/// A plan full of moments just after a promise.
fn hostile(seed: u64) -> Plan {
    let mut plan = Plan::of(seed);
    plan.faults.biased = 200;
    plan.faults.every_us = 200_000;
    (plan.long_downs, plan.absent_from_us) = (false, None);
    (plan.rot, plan.set_backs, plan.io_faults) = (false, false, false);
    (plan.members, plan.wipes, plan.transfers) = (false, false, false);
    (plan.managed, plan.copies) = (false, false);
    (plan.chaos_us, plan.interlude) = (10_000_000, None);
    plan
}

/// Some seed shows the lie, and no seed up to it shows anything without the lie.
fn must_be_caught(name: &str, lie: impl Fn(&mut Plan)) {
    for seed in 1..=ENOUGH {
        let mut plan = hostile(seed);
        lie(&mut plan);
        let control = Plan { lies: None, ..plan.clone() };
        if let Err(why) = outcome(control) {
            panic!("seed {seed} fails without {name}: {why}");
        }
        if let Err(why) = outcome(plan) {
            println!("{name}: seed {seed}: {}", why.lines().take(2).collect::<Vec<_>>().join(" "));
            return;
        }
    }
    panic!("{name} survived {ENOUGH} seeds");
}

#[test]
fn a_lying_sync_of_the_log_is_caught() {
    must_be_caught("a lie about the log", |plan| plan.lies = Some(Lie::Log));
}

#[test]
fn a_meta_page_before_its_data_is_caught() {
    must_be_caught("a lie about the database", |plan| plan.lies = Some(Lie::Database));
}

/// A member that lost its disk and is still believed to be who it was.
#[test]
fn an_empty_disk_with_an_old_name_is_caught() {
    must_be_caught("an old name", |plan| {
        (plan.members, plan.wipes) = (true, true);
        (plan.change_every_us, plan.nodes) = (200_000, 3);
        plan.lies = Some(Lie::Lifetime);
    });
}

/// A voter is absent while members join, and its old peers are dead when it returns.
#[test]
fn a_quorum_with_an_outdated_roster_serves_only_because_of_offers() {
    let plan = |seed| {
        let mut plan = plan_for("outdated_roster_adopted", seed);
        (plan.nodes, plan.absent_from_us, plan.chaos_us) = (3, Some(500_000), 10_000_000);
        plan
    };
    let is_deadlocked = |seed: &u64| {
        let ignoring = Plan { lies: Some(Lie::RosterOffer), ..plan(*seed) };
        outcome(ignoring).is_err_and(|why| why.starts_with("a quorum does not serve"))
    };
    let seed = (1..=ENOUGH).find(is_deadlocked).expect("the simulator finds the deadlock");
    println!("seed {seed} has the deadlock");
    run(plan(seed));
    assert!((1..=ENOUGH).any(|seed| run(plan(seed)).managed.adoptions > 0));
}

/// The bugs in `crates/*/bugs` that this simulator notices.
const BUGS: &[&str] = &[
    "ack_before_sync",
    "ack_damaged",
    "ca_key_lost_for_good",
    "caller_overtakes_line",
    "claim_passes_contender",
    "clock_catches_up",
    "clock_keeps_lost_time",
    "clock_stops",
    "confirm_without_ca_key",
    "contender_joins_holder",
    "copy_accepted",
    "copy_starts_again",
    "copy_unnoticed",
    "deletion_hides_newer_keys",
    "deletion_lost_at_restart",
    "failed_batch_dropped",
    "forget_vote",
    "index_only_up_to_date",
    "joined_key_replaced",
    "jwt_outlives_key",
    "jwt_write_unguarded",
    "last_contender_wakes_nobody",
    "lost_segment_reported",
    "mount_point_filled",
    "needed_segment_pruned",
    "nested_txn_takes_outer_branch",
    "next_key_deleted_early",
    "next_key_used_early",
    "old_recipients_used",
    "outdated_keys_stored",
    "outdated_roster_adopted",
    "pruned_by_one_clock",
    "quorum_half",
    "read_without_round",
    "retry_without_owner",
    "revoked_renewal_batched",
    "revoked_write_retried",
    "rules_from_local_state",
    "set_back_unnoticed",
    "shared_part_trusted",
    "token_claimed_twice",
    "trimmed_deletion_forgotten",
    "unknown_write_retried",
    "unlisted_address_kept",
    "view_with_old_accounts",
    "vote_in_amnesia",
    "witness_append_not_compared",
    "witness_append_not_listed",
    "witness_commit_without_upload",
    "witness_last_not_on_partner",
    "witness_newest_pruned",
    "witness_paired_while_solo",
    "witness_pairing_ignores_last",
    "witness_pairing_ignores_term",
    "witness_pairing_too_early",
    "witness_refilled",
    "witness_removed_with_partner",
    "witness_unpaired_after_election",
    "witness_unpaired_after_restart",
    "witness_upload_lowers_last",
    "witness_vote_keeps_last",
    "witness_vote_without_marker",
    "witness_votes_against_solo",
    "witness_votes_for_restarted",
    "witness_votes_when_lost",
    "witness_votes_without_last",
    "young_results_evicted",
];

/// A short plan with an archive, and with only the kinds of trouble that `select` turns on.
pub(crate) fn archiving(seed: u64, select: impl FnOnce(&mut ArchivePlan)) -> Plan {
    let mut plan = Plan::with_archive(seed);
    let archive = plan.archive.as_mut().expect("it has one");
    (archive.losses, archive.wrong_mounts) = (false, false);
    (archive.copies, archive.operators) = (false, false);
    select(archive);
    Plan { upgrades: false, absent_from_us: None, chaos_us: 10_000_000, ..plan }
}

/// A short plan for a pair, with only the kinds of trouble that `select` turns on.
fn pairing(seed: u64, select: impl FnOnce(&mut PairPlan)) -> Plan {
    let mut pair = PairPlan { failures: 20, kept: 1, every_us: 1_500_000, ..PairPlan::default() };
    select(&mut pair);
    let chaos_us = if pair.trial.is_some() { 1_900_000 } else { 15_000_000 };
    let mut plan = Plan { pair: Some(pair), chaos_us, interlude: None, ..Plan::pair(seed) };
    plan.batch_bytes = 64 << 10;
    plan.members = false;
    plan.rot = false;
    plan.io_faults = false;
    plan.commands = false;
    plan.revocations = false;
    plan
}

fn pair_in_trial(seed: u64, trial: &'static str) -> Plan {
    pairing(seed, |it| it.trial = Some(trial))
}

/// A plan in which this bug can show.
fn plan_for(bug: &str, seed: u64) -> Plan {
    let mut plan = hostile(seed);
    match bug {
        "ack_before_sync" | "forget_vote" => {}
        // With equal clocks, every gain shows.
        "clock_catches_up" | "clock_keeps_lost_time" | "clock_stops" => {
            let is_idle = bug == "clock_keeps_lost_time";
            let kind = if is_idle { InterludeKind::Idle } else { InterludeKind::Congested };
            plan.interlude = Some(Interlude::draw(kind, &mut Rng::new(seed)));
            (plan.skewed, plan.transfers, plan.clients) = (false, is_idle, 2);
            (plan.faults.biased, plan.faults.every_us) = (0, 3_000_000);
        }
        "failed_batch_dropped" => plan.io_faults = true,
        "ack_damaged" | "vote_in_amnesia" => plan.rot = true,
        // Leaders that are cut off and go on, with clients on both sides, and few other faults.
        "index_only_up_to_date" | "read_without_round" => {
            (plan.faults.biased, plan.faults.every_us) = (0, 400_000);
            (plan.clients, plan.chaos_us) = (8, 20_000_000);
        }
        // Half of an odd number, rounded up, is a majority.
        "quorum_half" => plan.nodes = 4,
        // Few other faults, so that there is a leader which counts on the node.
        "set_back_unnoticed" => {
            (plan.set_backs, plan.upgrades) = (true, false);
            (plan.faults.biased, plan.faults.every_us) = (0, 400_000);
            plan.chaos_us = 20_000_000;
        }
        "caller_overtakes_line"
        | "claim_passes_contender"
        | "contender_joins_holder"
        | "last_contender_wakes_nobody"
        | "trimmed_deletion_forgotten" => {
            (plan.commands, plan.upgrades) = (true, false);
        }
        "deletion_hides_newer_keys"
        | "deletion_lost_at_restart"
        | "nested_txn_takes_outer_branch" => {
            (plan.commands, plan.limits, plan.upgrades) = (true, cluster::SMALL, false);
        }
        "jwt_outlives_key"
        | "jwt_write_unguarded"
        | "revoked_renewal_batched"
        | "revoked_write_retried"
        | "view_with_old_accounts" => {
            (plan.revocations, plan.upgrades) = (true, false);
        }
        // Few crashes, so that slow fetches finish.
        "outdated_keys_stored" => {
            (plan.revocations, plan.transfers, plan.upgrades) = (true, true, false);
            (plan.faults.biased, plan.faults.every_us, plan.clients) = (0, 3_000_000, 1);
        }
        // Lost replies, and followers that are behind with their accounts.
        "retry_without_owner" => {
            (plan.revocations, plan.named, plan.upgrades) = (true, true, false);
            (plan.faults.biased, plan.faults.every_us) = (0, 3_000_000);
            (plan.faults.loss, plan.faults.delay_us, plan.clients) = (100, 60_000, 8);
        }
        "unknown_write_retried" => (plan.named, plan.faults.loss) = (false, 100),
        "young_results_evicted" => (plan.named, plan.upgrades) = (true, false),
        "rules_from_local_state" => (plan.members, plan.wipes) = (true, true),
        // Few other faults, so that rotations and enrollments make progress.
        "ca_key_lost_for_good"
        | "confirm_without_ca_key"
        | "joined_key_replaced"
        | "next_key_deleted_early"
        | "next_key_used_early"
        | "outdated_roster_adopted"
        | "token_claimed_twice" => {
            (plan.managed, plan.upgrades, plan.commands) = (true, false, false);
            (plan.faults.biased, plan.faults.every_us) = (0, 1_000_000);
            (plan.clients, plan.chaos_us) = (1, 20_000_000);
        }
        // Few other faults, so that most members run when their disks are copied.
        "copy_accepted" | "copy_starts_again" | "unlisted_address_kept" => {
            (plan.copies, plan.upgrades, plan.commands) = (true, false, false);
            (plan.faults.biased, plan.faults.every_us, plan.clients) = (0, 1_000_000, 1);
        }
        "copy_unnoticed" => plan = archiving(seed, |it| it.copies = true),
        "lost_segment_reported" => plan = archiving(seed, |it| it.losses = true),
        "mount_point_filled" => {
            plan = archiving(seed, |it| (it.is_directory, it.wrong_mounts) = (true, true));
        }
        "needed_segment_pruned" | "pruned_by_one_clock" => plan = archiving(seed, |_| {}),
        "old_recipients_used" => plan = archiving(seed, |it| it.operators = true),
        // Without clients, a retried full backup has the same entry, and therefore the same parts.
        "shared_part_trusted" => {
            plan = archiving(seed, |it| (it.losses, it.retried_fulls) = (true, true));
            plan.clients = 0;
        }
        "witness_commit_without_upload"
        | "witness_last_not_on_partner"
        | "witness_newest_pruned"
        | "witness_paired_while_solo"
        | "witness_unpaired_after_election"
        | "witness_vote_keeps_last" => plan = pairing(seed, |_| {}),
        "witness_upload_lowers_last" => plan = Plan { batch_bytes: 600, ..pairing(seed, |_| {}) },
        "witness_removed_with_partner" => plan = Plan { members: true, ..pairing(seed, |_| {}) },
        "witness_append_not_compared" => plan = pair_in_trial(seed, "revoked solo leaders"),
        "witness_append_not_listed" => plan = pair_in_trial(seed, "votes delayed beyond pruning"),
        "witness_pairing_ignores_last"
        | "witness_unpaired_after_restart"
        | "witness_votes_without_last" => {
            plan = pair_in_trial(seed, "forgotten commits");
        }
        "witness_pairing_ignores_term" => plan = pair_in_trial(seed, "forgotten votes"),
        "witness_pairing_too_early" => plan = pair_in_trial(seed, "handovers to a stalled partner"),
        "witness_refilled" => plan = pair_in_trial(seed, "lost witnesses"),
        "witness_vote_without_marker" | "witness_votes_when_lost" => {
            plan = pair_in_trial(seed, "buckets emptied during a vote");
        }
        "witness_votes_against_solo" => plan = pair_in_trial(seed, "links cut during a probation"),
        "witness_votes_for_restarted" => plan = pair_in_trial(seed, "old images without a partner"),
        _ => panic!("no plan for {bug}"),
    }
    plan
}

/// Without a plan, the search for a bug would run no seed.
#[test]
fn each_planted_bug_for_the_simulators_has_a_plan() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates");
    let children =
        |dir: &Path| fs::read_dir(dir).into_iter().flatten().map(|it| it.expect("readable").path());
    let mut planted = Vec::new();
    for patch in children(&crates).flat_map(|dir| children(&dir.join("bugs"))) {
        let text = fs::read_to_string(&patch).expect("a patch is text");
        if text.lines().any(|line| line.starts_with("Noticed by: ") && line.contains("simulation"))
        {
            planted.push(patch.file_stem().expect("it has a name").to_string_lossy().into_owned());
        }
    }
    let mut planned = [BUGS, &automatic::BUGS.concat()].concat();
    planted.sort();
    planned.sort_unstable();
    assert_eq!(planted, planned);
}

/// `tests/mutants/bugs` runs this with `BUG=ack_damaged SIM_SEEDS=300` on a copy of the sources that has the
/// bug, where it must fail, and then on the same seeds without the bug.
#[test]
fn no_plan_for_a_bug_breaks_a_promise() {
    let bug = std::env::var("BUG").ok();
    for name in BUGS.iter().copied().filter(|name| bug.as_deref().is_none_or(|bug| bug == *name)) {
        for seed in 1..=number("SIM_SEEDS").unwrap_or(3) {
            if let Err(why) = outcome(plan_for(name, seed)) {
                panic!("BUG={name} SIM_SEEDS={seed}: {why}");
            }
        }
    }
}
