//! Checks disk space, connections, quotas and the length of the history.

use std::collections::BTreeMap;

use super::findings::{Findings, about};
use super::{Facts, StoredFacts, set_command};
use crate::auth::quoted;
use api::findings::{self, Alarm};
use api::health::DiskSpace;
use api::health::Severity::{Advice, Failure, Unknown};
use api::units::approximate_size;
use api::{show_duration, show_size};
use files::printable_shell_word;
use state::Quota;

/// A disk is low if less than a tenth of it is free, and less than this.
const LOW_BYTES: u64 = 2 << 30;
/// A disk that is full sooner is a failure, and otherwise advice.
const FULL_SOON_SECONDS: u64 = 3600;
/// The same percentages as in the alerts.
const QUOTA_NEAR: u64 = 85;
const PREFIX_QUOTA_NEAR: u64 = 80;
const WRITERS_NAMED: usize = 3;

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    for (id, observed) in facts.observed() {
        if observed.disks.is_empty() {
            let observed = format!("Node {id} could not measure its disk space.");
            found.add(Unknown, findings::NOT_CHECKED, Some(id), observed);
        }
        if let Some(usage) = observed.connections.filter(|it| it.is_crowded()) {
            let observed = format!(
                "Node {id} has {} connections, and limits.connections is {}.",
                usage.open, usage.limit
            );
            found.add(Advice, findings::CONNECTIONS_NEAR, Some(id), observed);
        }
        if !facts.reports[&id].raises(Alarm::NoSpace) {
            observed.disks.iter().for_each(|disk| check_disk(id, disk, found));
        }
    }
    let Ok(stored) = &facts.stored else { return };
    check_quota(facts, stored, found);
    stored.quotas.iter().for_each(|quota| check_prefix(quota, found));
    if facts.leader().is_some_and(|leader| leader.raises(Alarm::HistoryShort)) {
        explain_short_history(facts, stored, found);
    }
}

pub(super) fn describe_disk(disk: &DiskSpace) -> String {
    format!(
        "The disk of its {} has {} of {} free",
        disk.holds.join(" and "),
        approximate_size(disk.free_bytes),
        approximate_size(disk.total_bytes)
    )
}

fn check_disk(id: u64, disk: &DiskSpace, found: &mut Findings) {
    let mut space = describe_disk(disk);
    if let Some(seconds) = disk.full_in_seconds {
        space += &format!(", and will be full in about {}", about(seconds.saturating_mul(1000)));
    }
    if disk.free_bytes < LOW_BYTES.min(disk.total_bytes / 10) {
        let observed = format!("Node {id} is low on disk space. {space}.");
        found.add(Failure, findings::DISK_LOW, Some(id), observed);
    } else if let Some(seconds) = disk.full_in_seconds {
        let severity = if seconds < FULL_SOON_SECONDS { Failure } else { Advice };
        let observed = format!("Node {id} is running out of disk space. {space}.");
        found.add(severity, findings::DISK_FILLING, Some(id), observed);
    }
}

fn percent(used: u64, limit: u64) -> u64 {
    let percent = (u128::from(used) * 100).checked_div(limit.into());
    percent.map_or(0, |it| it.try_into().unwrap_or(u64::MAX))
}

/// Twice the size, rounded up to a number that is easy to read.
fn doubled(bytes: u64) -> u64 {
    let unit = [1 << 30, 1 << 20].into_iter().find(|unit| bytes >= *unit).unwrap_or(1 << 10);
    bytes.saturating_mul(2).checked_next_multiple_of(unit).unwrap_or(u64::MAX)
}

fn check_quota(facts: &Facts, stored: &StoredFacts, found: &mut Findings) {
    let StoredFacts { used_bytes, quota_bytes, .. } = *stored;
    let used = approximate_size(used_bytes);
    let usage = format!("The keys take {used}, and storage.quota is {}", show_size(quota_bytes));
    let is_near = percent(used_bytes, quota_bytes) >= QUOTA_NEAR;
    let finding = match (facts.is_raised(Alarm::Quota), is_near) {
        (true, true) => {
            let observed = format!("{usage}, so writes are rejected.");
            found.add(Failure, Alarm::Quota.kind(), None, observed)
        }
        (false, true) => found.add(Advice, findings::QUOTA_NEAR, None, format!("{usage}.")),
        (_, false) => return,
    };
    let raised = doubled(used_bytes.max(quota_bytes)).min(stored.map_max);
    if percent(used_bytes, raised) < QUOTA_NEAR {
        finding.command = set_command("storage.quota", &show_size(raised));
    }
}

fn check_prefix(Quota { prefix, limit, used, .. }: &Quota, found: &mut Findings) {
    // A limit of 0 freezes a prefix on purpose, and counts as 0 percent.
    let bytes = percent(used.bytes, limit.bytes);
    let keys = percent(used.keys, limit.keys);
    let fullest = bytes.max(keys);
    if fullest < PREFIX_QUOTA_NEAR {
        return;
    }
    // The command replaces the quota, so it repeats the limit that stays.
    let mut options = String::new();
    if limit.bytes != u64::MAX {
        let raised = doubled(limit.bytes.max(used.bytes));
        let bytes = if bytes >= PREFIX_QUOTA_NEAR { raised } else { limit.bytes };
        options += &format!(" --bytes {}", show_size(bytes));
    }
    if limit.keys != u64::MAX {
        let raised = limit.keys.max(used.keys).saturating_mul(2);
        let keys = if keys >= PREFIX_QUOTA_NEAR { raised } else { limit.keys };
        options += &format!(" --keys {keys}");
    }
    let resource = if bytes > keys { "bytes" } else { "keys" };
    let observed = format!("Prefix {} uses {fullest}% of its quota of {resource}.", quoted(prefix));
    let severity = if fullest >= 100 { Failure } else { Advice };
    found.add(severity, findings::PREFIX_QUOTA, None, observed).command =
        printable_shell_word(&[b"--prefix=", &prefix[..]].concat())
            .map(|prefix| format!("mmapctl quota set {prefix}{options}"));
}

fn explain_short_history(facts: &Facts, stored: &StoredFacts, found: &mut Findings) {
    let mut sums = BTreeMap::<&str, u64>::new();
    for (name, bytes) in facts.observed().flat_map(|(_, it)| &it.writers) {
        let sum = sums.entry(name).or_default();
        *sum = sum.saturating_add(*bytes);
    }
    let mut writers: Vec<_> = sums.into_iter().collect();
    writers.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let written = writers.iter().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
    let name = |(name, bytes): &(&str, u64)| {
        format!("{} ({})", quoted(name.as_bytes()), approximate_size(*bytes))
    };
    let named: Vec<_> = writers.iter().take(WRITERS_NAMED).map(name).collect();
    let mut observed = format!(
        "Changes younger than storage.history_age ({}) were dropped, because the history reached \
         storage.history_bytes ({}) or the free disk space.",
        show_duration(stored.history_age),
        show_size(stored.history_bytes)
    );
    if !named.is_empty() {
        observed += &format!(" The largest recent writers: {}.", named.join(", "));
    }
    let raised = doubled(stored.history_bytes.max(written));
    let fits =
        facts.observed().flat_map(|(_, it)| it.disks.first()).all(|it| it.free_bytes > raised);
    found.add(Advice, Alarm::HistoryShort.kind(), None, observed).command =
        set_command("storage.history_bytes", &show_size(raised)).filter(|_| fits);
}
