//! Checks what a restore would do if all nodes lost their data.

use super::Facts;
use super::findings::Findings;
use api::answers::{ArchiveRelation, Archives, ClusterArchive};
use api::findings::{self, Alarm};
use api::health::Severity::{Advice, Failure, Unknown};

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    let nodes =
        facts.observed().filter_map(|(id, it)| Some((id, it.backups.as_ref()?.restore.as_ref()?)));
    let is_automatic = nodes.clone().any(|(_, it)| it.automatic);
    for (id, node) in nodes {
        if is_automatic && !node.automatic {
            let observed =
                format!("An automatic restore would wait, because node {id} lacks backup.restore.");
            found.add(Failure, findings::RESTORE_BLOCKED, Some(id), observed);
        }
        if let Some(why) = &node.identity_problem {
            let observed = format!("An automatic restore would fail on node {id}: {why}.");
            found.add(Failure, findings::RESTORE_CANNOT_DECRYPT, Some(id), observed);
        }
        if let Some(directory) = &node.enclosing_directory {
            let observed = format!(
                "The archive is inside node {id}'s data directory {directory}, and would be lost \
                 with it."
            );
            found.add(Advice, findings::ARCHIVE_IN_DATA_DIRECTORY, Some(id), observed);
        }
    }

    let Some(leader) = facts.leader() else { return };
    let Some(backups) = leader.observed.as_ref().and_then(|it| it.backups.as_ref()) else { return };
    let Some(listed) = backups.restore.as_ref().and_then(|it| it.archives.as_ref()) else { return };
    let successors = urls(listed, |it| it.relation == ArchiveRelation::Successor);
    if !successors.is_empty() {
        let observed = format!(
            "This cluster has a successor, which was restored from it and may have writes that it \
             lacks: {successors}."
        );
        let severity = if is_automatic { Failure } else { Advice };
        found.add(severity, findings::ARCHIVE_HAS_SUCCESSOR, None, observed);
    }
    // Other findings report an archive that is failing or has no backup yet.
    if is_automatic && backups.restorable && !leader.raises(Alarm::Backup) {
        check_choice(listed, found);
    }
}

fn check_choice(listed: &Archives, found: &mut Findings) {
    let others = urls(listed, |it| it.latest && it.relation != ArchiveRelation::Own);
    if let Some(why) = &listed.error {
        let observed =
            format!("An automatic restore would wait, because it cannot list the archives: {why}.");
        found.add(Failure, findings::RESTORE_BLOCKED, None, observed);
    } else if listed.checked_at.is_none() {
        let observed = "The leader has no recent listing of the other archives at backup.url.";
        found.add(Unknown, findings::NOT_CHECKED, None, observed);
    } else if listed.archives.iter().filter(|it| it.latest).count() > 1 {
        let observed = format!(
            "An automatic restore would wait, because another archive could be the latest: {others}."
        );
        found.add(Failure, findings::RESTORE_BLOCKED, None, observed);
    } else if !others.is_empty() {
        let observed = format!("An automatic restore would take another cluster's data: {others}.");
        found.add(Failure, findings::RESTORE_WRONG_ARCHIVE, None, observed);
    }
}

fn urls(listed: &Archives, selects: impl Fn(&&ClusterArchive) -> bool) -> String {
    listed.archives.iter().filter(selects).map(|it| it.url.as_str()).collect::<Vec<_>>().join(", ")
}
