//! Settings that a recovery has changed or outdated.

use super::Facts;
use super::findings::Findings;
use api::findings::{BACKUP_URL_MOVED, RECOVER_IGNORED};
use api::health::Severity::Advice;
use api::moment;
use archive::Record;
use credentials::auth::RestoredAccess;
use settings::{Recover, RecoverPoint};
use state::backup::Ancestor;

#[derive(Debug, Default)]
pub(crate) struct RecoveryFacts {
    pub(crate) access: RestoredAccess,
    /// Whether the caller may see the names of accounts.
    pub(crate) may_name: bool,
    pub(crate) record: Record,
    pub(crate) ancestors: Vec<Ancestor>,
    /// This node's `cluster.recover`.
    pub(crate) requested: Option<Recover>,
    /// The last value of that setting that was carried out.
    pub(crate) carried_out: String,
}

pub(super) fn check(facts: &Facts, found: &mut Findings) {
    let Ok(stored) = &facts.stored else { return };
    let RecoveryFacts { record, carried_out, .. } = &stored.recovery;
    if let Some(previous) = &record.previous_url {
        let observed = format!(
            "Backups go to {}, from which the cluster was recovered. Its predecessor's went to {previous}.",
            record.target.url
        );
        found.add(Advice, BACKUP_URL_MOVED, None, observed);
    }
    if let Some(point) = ignored_point(&stored.recovery) {
        let observed = format!(
            "cluster.recover has no effect, because the cluster was already recovered with \
             {carried_out}. To get the other point and discard all writes since the recovery, set \
             it to {}@{point}. Otherwise remove it.",
            facts.local.cluster_id
        );
        found.add(Advice, RECOVER_IGNORED, None, observed);
    }
}

fn ignored_point(facts: &RecoveryFacts) -> Option<String> {
    let done: Recover = facts.carried_out.parse().ok()?;
    let requested = facts.requested.filter(|it| *it != done)?;
    let ancestor = facts.ancestors.iter().find(|it| it.cluster == requested.cluster)?;
    match (requested.point, done.point) {
        (RecoverPoint::Latest { .. }, RecoverPoint::Latest { .. }) => None,
        (RecoverPoint::Latest { .. }, _) => Some(ancestor.index.to_string()),
        (RecoverPoint::Revision(revision), _) => Some(revision.to_string()),
        (RecoverPoint::Time(at), _) => Some(moment::utc(at)),
    }
}
