//! Turns the members' alarms into findings.

use super::capacity::describe_disk;
use super::findings::{Findings, about, cause};
use super::{Facts, Report, members, witness};
use api::answers::Replaced;
use api::findings::{self, Alarm, Kind};
use api::health::HealthFinding;
use api::health::Severity::{Advice, Failure};
use files::printable_shell_word;

/// Whether the other checks have measured what the alarm is about. They name the member at fault,
/// and notice a repair before the alarm does.
fn is_superseded(facts: &Facts, found: &Findings, report: &Report, alarm: Alarm) -> bool {
    let is_compared = [Alarm::TokensDiffer, Alarm::SettingsDiffer, Alarm::ClockDiffers];
    let is_complete = facts.stored.is_ok() && facts.observed().count() == facts.reports.len();
    if alarm == Alarm::PeerSilent {
        return [
            findings::MEMBER_UNREACHABLE,
            findings::MEMBER_CUT_OFF,
            findings::LINK_DOWN,
            findings::MEMBER_NOT_SERVING,
            findings::SLOW_DISK,
        ]
        .iter()
        .any(|kind| found.has(kind.name));
    }
    // Only the leader trims the history.
    let is_outdated = alarm == Alarm::HistoryShort && Some(report.status.id) != facts.leader_id();
    is_outdated || found.has(alarm.as_str()) || (is_complete && is_compared.contains(&alarm))
}

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    let mut raised = Vec::new();
    for (id, report) in &facts.reports {
        for name in &report.status.alarms {
            match Alarm::parse(name) {
                Some(alarm) if is_superseded(facts, found, report, alarm) => {}
                alarm => raised.push((*id, report, name, alarm)),
            }
        }
    }
    for (id, report, name, alarm) in raised {
        let Some(alarm) = alarm else {
            let observed = format!("Node {id} raises an alarm that only a newer release knows.");
            let kind = Kind { name, remedy: None, ..findings::VERSIONS_DIFFER };
            found.add(Failure, kind, Some(id), observed);
            continue;
        };
        let mut sentences = vec![format!("Node {id} {}.", alarm.observed())];
        sentences.extend(details(facts, report, alarm));
        let severity = if alarm == Alarm::HistoryShort { Advice } else { Failure };
        let finding = found.add(severity, alarm.kind(), Some(id), sentences.join(" "));
        if alarm == Alarm::DiskDamage {
            finding.command = command_at(facts, report, "scrub");
        }
        if alarm == Alarm::FilesDisplaced {
            advise_on_displaced_files(facts, finding);
        }
    }
}

/// An `mmapctl` command for the member that sent `report`.
fn command_at(facts: &Facts, report: &Report, arguments: &str) -> Option<String> {
    let member = facts.cluster().members.iter().find(|it| it.id == report.status.id);
    let url = report.client_url.as_ref().or(member.map(|it| &it.url))?;
    Some(format!("mmapctl --endpoint {} {arguments}", printable_shell_word(url.as_bytes())?))
}

/// A restart discards the open files, so it is safe only if other nodes have every write.
fn advise_on_displaced_files(facts: &Facts, finding: &mut HealthFinding) {
    if members::has_unaffected_quorum(facts) {
        finding.observed += " The unaffected voters are a quorum, so restart this node. If its \
                             files are gone, it must join again.";
        return;
    }
    finding.observed += " Do not stop it: no quorum of unaffected voters has taken over, so the \
                         process may have the only copy. Take a backup now, and restore it unless \
                         the files or the quorum return.";
    let readable = facts.reports.values().filter(|it| !it.raises(Alarm::DatabaseRebuilding));
    let newest = readable.max_by_key(|it| it.status.applied_index);
    finding.command = newest.and_then(|it| command_at(facts, it, "backup --stale rescue.backup"));
}

/// Sentences with what else the member has reported about the alarm.
fn details(facts: &Facts, Report { status, observed, .. }: &Report, alarm: Alarm) -> Vec<String> {
    let mut details = Vec::new();
    if alarm == Alarm::DuplicateMember {
        details.extend(status.duplicates.iter().map(ToString::to_string));
    }
    if alarm == Alarm::EntriesReplaced {
        details.extend(status.replaced.iter().map(|it| {
            let Replaced { node, first_index, last_index } = it;
            format!("Node {node} exited, because its entries {first_index} to {last_index} differ from its leader's.")
        }));
    }
    let Some(observed) = observed else { return details };
    if alarm == Alarm::NoSpace {
        details.extend(observed.disks.iter().map(|disk| describe_disk(disk) + "."));
    }
    if alarm == Alarm::PeerSilent {
        details.extend(observed.silent.iter().map(|id| format!("It cannot reach node {id}.")));
    }
    if alarm == Alarm::WitnessFailing
        && let Some(evidence) = &observed.witness
    {
        details.extend(witness::explain_alarm(facts, status.id, evidence));
    }
    if let Some(backups) = observed.backups.as_ref().filter(|_| alarm == Alarm::Backup) {
        details.extend(backups.problem.as_deref().map(cause));
        let age = backups.checked_ms.map(|at| about(observed.time_ms.saturating_sub(at)));
        details.extend(age.map(|age| format!("The archive was last checked {age} ago.")));
    }
    details
}
