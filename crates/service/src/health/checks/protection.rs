//! Checks backups, authentication, and the expiry of certificates.

use super::findings::{Findings, about};
use super::{Facts, tokens};
use api::findings::{self, Alarm};
use api::health::Severity::{Advice, Failure, Unknown};
use api::health::Validity;

const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;
/// Renewal usually begins 30 days before expiry.
const CERTIFICATE_ADVICE_MS: u64 = 21 * DAY_MS;
const CERTIFICATE_FAILURE_MS: u64 = 7 * DAY_MS;

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    check_backups(facts, found);
    tokens::check_sas(facts, found);
    let open: Vec<_> = facts.observed().filter(|(_, it)| !it.authenticates).collect();
    if open.len() == facts.observed().count() {
        let observed = "Authentication is disabled, so any client can read and change everything. \
                        Create a root token, then run `mmapctl auth enable`.";
        found.add(Advice, findings::NO_AUTHENTICATION, None, observed);
    } else {
        for (id, _) in open {
            let observed = format!(
                "Node {id} gives every client full access, although other members require \
                 authentication. Set auth.required on it."
            );
            found.add(Failure, findings::NO_AUTHENTICATION, Some(id), observed);
        }
    }
    for (id, observed) in facts.observed() {
        if let Some(validity) = observed.certificate {
            check_certificate(id, validity, observed.time_ms, found);
        }
    }
    if let Ok(stored) = &facts.stored {
        tokens::check(stored, facts.now_ms, found);
    }
}

/// The alarm `backup` covers failed and late uploads and checks.
fn check_backups(facts: &Facts, found: &mut Findings) {
    let leader = facts.leader().and_then(|it| it.observed.as_ref());
    let is_enabled = match leader {
        Some(leader) => leader.backups.is_some(),
        None => facts.stored.is_err() || facts.observed().any(|(_, it)| it.backups.is_some()),
    };
    if !is_enabled {
        let observed = "Continuous backups are disabled.";
        found.add(Advice, findings::NO_BACKUPS, None, observed);
        return;
    }
    let Some((now_ms, backups)) = leader.and_then(|it| Some((it.time_ms, it.backups.as_ref()?)))
    else {
        let observed = "The backups were not checked, because no leader reported on them.";
        found.add(Unknown, findings::NOT_CHECKED, None, observed);
        return;
    };
    if is_backup_url_removed(facts) {
        let observed = "backup.url is no longer set, but backups continue at the last URL.";
        found.add(Advice, findings::BACKUP_URL_REMOVED, None, observed);
    }
    if !backups.restorable && !facts.leader().is_some_and(|it| it.raises(Alarm::Backup)) {
        let observed = "The leader has not found a restorable backup yet.";
        found.add(Unknown, findings::NOT_CHECKED, facts.leader_id(), observed);
    }
    let interval = backups.verify_interval_ms;
    let age = backups.verified_ms.map_or(0, |at| now_ms.saturating_sub(at));
    if interval > 0 && age > interval.saturating_mul(2).saturating_add(HOUR_MS) {
        let observed = format!(
            "The newest backup was last verified {} ago, and backup.verify_interval is {}.",
            about(age),
            about(interval)
        );
        found.add(Advice, findings::BACKUP_UNVERIFIED, facts.leader_id(), observed);
    }
}

/// Every member must report backups, because the local state may not have a new stored URL yet.
fn is_backup_url_removed(facts: &Facts) -> bool {
    const URL: &str = "backup.url";
    facts.stored.as_ref().is_ok_and(|stored| !stored.setting_names.contains(URL))
        && facts.reports.values().all(|report| {
            let observed = report.observed.as_ref().filter(|it| it.backups.is_some());
            observed
                .and_then(|it| it.cluster_settings.get(URL))
                .is_some_and(|url| url.trim().is_empty())
        })
}

fn check_certificate(id: u64, validity: Validity, now_ms: u64, found: &mut Findings) {
    let Validity { from_ms, until_ms, is_ca } = validity;
    let left = until_ms.saturating_sub(now_ms);
    // A short-lived certificate is renewed late, but before its last quarter.
    if left > CERTIFICATE_ADVICE_MS.min(until_ms.saturating_sub(from_ms) / 4) {
        return;
    }
    let severity = if left <= CERTIFICATE_FAILURE_MS { Failure } else { Advice };
    let subject = if is_ca { "A CA certificate in the chain" } else { "The certificate" };
    let observed = format!("{subject} of node {id} {}.", expiry(until_ms, now_ms));
    found.add(severity, findings::CERTIFICATE_EXPIRES, Some(id), observed);
}

pub(super) fn expiry(end_ms: u64, now_ms: u64) -> String {
    if end_ms > now_ms {
        format!("expires in {}", about(end_ms - now_ms))
    } else {
        format!("expired {} ago", about(now_ms - end_ms))
    }
}
