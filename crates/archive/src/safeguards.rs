//! The protections that a restore must not undo silently: revocations, and the encryption of backups.

use crate::destination::absolute_url;
use crate::error::Error;
use crate::predecessors::Successors;
use crate::replay::{Point, Target};
use crate::restore::Archive;
use archive_engine::{Fault, Record};
use credentials::auth::{RestoredAccess, UndoneChange};
use engine::LaterAccounts;
use replica::node::offline::restore::Draft;
use replica::node::wall_ms;
use state::View;
use store::StoreError;

/// Makes the new cluster begin without the access of `restored` that was revoked later.
pub(crate) fn withdraw_access(
    draft: &mut Draft,
    restored: &View,
    later: &LaterAccounts,
) -> Result<(), StoreError> {
    draft.withdrawal = later.withdraw_from(restored, wall_ms())?;
    draft.details.has_earlier_accounts = true;
    let open_again = draft.withdrawal.is_open_again.then(|| UndoneChange {
        what: "authentication is disabled, as it was at that point".into(),
        command: Some("mmapctl auth enable".into()),
    });
    draft.details.access = RestoredAccess {
        changes: open_again.into_iter().collect(),
        is_incomplete: draft.withdrawal.is_incomplete,
    };
    Ok(())
}

/// The record that keeps a new cluster's backups encrypted, wherever they go.
pub(crate) fn inherited_recipients(view: &View) -> Result<Option<Vec<u8>>, Error> {
    let target = archive_engine::Target {
        recipients: Record::of(view)?.target.recipients,
        ..Default::default()
    };
    Ok((!target.recipients.is_empty()).then(|| Record::inherited(target, None).encode()))
}

impl Archive<'_> {
    /// Writes a new cluster that does not replace this one to `draft`. The point may be a predecessor's.
    pub fn restore_copy(&self, draft: &mut Draft, target: Target) -> Result<Point, Error> {
        let source = self.at(target)?;
        let is_earlier = match target {
            Target::Latest => false,
            Target::Revision(index) => index < self.last_entry(),
            Target::Time(_) => true,
        };
        let mut later = LaterAccounts::for_copy();
        if is_earlier {
            self.add_predecessors_accounts(&mut later, target, draft)?;
            self.add_accounts(&mut later, draft)?;
        }
        let Successors { archives, unreadable } = self.successors()?;
        for successor in &archives {
            successor.add_accounts(&mut later, draft)?;
        }
        let has_later_accounts = is_earlier || !archives.is_empty();
        if has_later_accounts && let Some(fault) = unreadable {
            self.warn(format!("cannot look for a successor that has revoked access: {fault}"));
            later.add(None, 0)?;
        }
        let point = source.restore(draft, target)?.point;
        let view = draft.view()?;
        draft.backups.record = inherited_recipients(&view)?;
        draft.details.archived = Some(source.last_entry());
        draft.details.archive_url = Some(absolute_url(source.url()));
        if has_later_accounts {
            withdraw_access(draft, &view, &later)?;
        }
        Ok(point)
    }

    fn add_accounts(&self, later: &mut LaterAccounts, draft: &mut Draft) -> Result<(), Error> {
        let newest =
            self.restore_newest(draft, |draft, target| Ok(self.restore(draft, target)?.point))?;
        Ok(later.add(newest.as_ref(), self.last_entry())?)
    }

    /// Adds each predecessor's newest accounts, from the one that has `target` on. It overwrites `draft`.
    pub(crate) fn add_predecessors_accounts(
        &self,
        later: &mut LaterAccounts,
        target: Target,
        draft: &mut Draft,
    ) -> Result<(), Error> {
        let Some(predecessor) = self.step_towards(target)? else { return Ok(()) };
        predecessor.add_predecessors_accounts(later, target, draft)?;
        predecessor.add_accounts(later, draft)
    }

    /// Restores as much as can be read. Only an outage is an error, because an earlier point may be
    /// intact.
    pub(crate) fn restore_newest(
        &self,
        draft: &mut Draft,
        restore: impl Fn(&mut Draft, Target) -> Result<Point, Error>,
    ) -> Result<Option<View>, Error> {
        let restored = self.source.without_warnings(|| match restore(draft, Target::Latest) {
            Err(Error::Gap { reached, .. }) => restore(draft, Target::Revision(reached.index)),
            restored => restored,
        });
        match restored {
            Ok(_) => Ok(Some(draft.view()?)),
            Err(outage @ Error::Fault(Fault::Unavailable(_))) => Err(outage),
            Err(_) => Ok(None),
        }
    }
}
