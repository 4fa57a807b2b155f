//! Incidents that nobody has acknowledged.

use super::Facts;
use super::findings::Findings;
use api::findings::{RESTORE_POINTS_LOST, RESTORED};
use api::health::Severity;
use api::moment;
use state::EventKind;
use state::events::StoredEvent;

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    let Ok(stored) = &facts.stored else { return };
    for StoredEvent { id, event, .. } in &stored.open_incidents {
        let time = moment::utc(event.wall_ms);
        let detail = &event.detail;
        let (kind, observed) = if event.kind == EventKind::Restored {
            (
                RESTORED,
                format!("The data was {detail}. Any later writes to that cluster are missing."),
            )
        } else {
            (RESTORE_POINTS_LOST, format!("At {time}, a check of the archive found that {detail}."))
        };
        found.add(Severity::Advice, kind, None, observed).command =
            Some(format!("mmapctl events ack {id}"));
    }
}
