//! Incidents that nobody has acknowledged.

use super::findings::Findings;
use super::{Facts, RecoveryFacts};
use api::findings::{ACCESS_RESTORED, RESTORE_POINTS_LOST, RESTORED, SECOND_CLUSTER};
use api::health::Severity::{Advice, Failure};
use api::moment;
use state::EventKind;
use state::events::StoredEvent;

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    let Ok(stored) = &facts.stored else { return };
    for StoredEvent { id, event, .. } in &stored.open_incidents {
        let time = moment::utc(event.wall_ms);
        let detail = &event.detail;
        let checked = format!("At {time}, a check of the archive found that {detail}.");
        let (severity, kind, observed) = if event.kind == EventKind::Restored {
            let observed =
                format!("The data was {detail}. Any later writes to that cluster are missing.");
            (Advice, RESTORED, observed)
        } else if event.kind == EventKind::AccessRestored {
            (Failure, ACCESS_RESTORED, name_restored_access(&stored.recovery, found))
        } else if event.kind == EventKind::SecondCluster {
            (Failure, SECOND_CLUSTER, checked)
        } else {
            (Advice, RESTORE_POINTS_LOST, checked)
        };
        found.add(severity, kind, None, observed).command =
            Some(format!("mmapctl events ack {id}"));
    }
}

/// Adds a finding for each change, if the caller may see names. Returns the summary.
fn name_restored_access(recovery: &RecoveryFacts, found: &mut Findings) -> String {
    let RecoveryFacts { access, may_name, .. } = recovery;
    for change in access.changes.iter().filter(|_| *may_name) {
        let observed = format!("In the restored data, {}.", change.what);
        found.add(Failure, ACCESS_RESTORED, None, observed).command.clone_from(&change.command);
    }
    let has_hidden_names = !may_name && !access.changes.is_empty();
    format!(
        "The cluster went back to earlier accounts: {}. {}Repeat the revocations that still apply, \
         then acknowledge the event.",
        crate::incidents::summary(access),
        if has_hidden_names { "Callers with `operate` see their names. " } else { "" }
    )
}
