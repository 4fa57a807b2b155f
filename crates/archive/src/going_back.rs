//! The protections that a restore must not undo silently: revocations, and the encryption of backups.

use crate::error::Error;
use crate::replay::{Point, Target};
use crate::restore::Archive;
use archiver::{Fault, Record};
use credentials::auth::{Accounts, RestoredAccess};
use replica::node::offline::restore::Draft;
use replica::node::wall_ms;
use state::{Table, View};
use store::StoreError;

/// The newest accounts that can be read.
#[derive(Default)]
pub(crate) struct LaterAccounts {
    accounts: Option<Accounts>,
    /// No later entry exists.
    is_latest: bool,
}

impl LaterAccounts {
    pub(crate) fn of(view: &View, last_entry: u64) -> Result<Self, StoreError> {
        Ok(Self { accounts: accounts(view)?, is_latest: view.applied().0 >= last_entry })
    }

    pub(crate) fn undone_by(self, restored: &View) -> Result<RestoredAccess, StoreError> {
        let both = accounts(restored)?.zip(self.accounts);
        let found =
            both.map(|(restored, later)| RestoredAccess::between(&restored, &later, wall_ms()));
        let is_incomplete = found.is_none() || !self.is_latest;
        Ok(RestoredAccess { is_incomplete, ..found.unwrap_or_default() })
    }
}

fn accounts(view: &View) -> Result<Option<Accounts>, StoreError> {
    Ok(Accounts::decode(&view.catalog(Table::Accounts)?.rows))
}

/// Restores as much as can be read. Only an outage is an error, because an earlier point may be intact.
pub(crate) fn restore_newest(
    draft: &mut Draft,
    restore: impl Fn(&mut Draft, Target) -> Result<Point, Error>,
) -> Result<Option<View>, Error> {
    let restored = match restore(draft, Target::Latest) {
        Err(Error::Gap { reached, .. }) => restore(draft, Target::Revision(reached.index)),
        restored => restored,
    };
    match restored {
        Ok(_) => Ok(Some(draft.view()?)),
        Err(outage @ Error::Fault(Fault::Unavailable(_))) => Err(outage),
        Err(_) => Ok(None),
    }
}

/// The record that keeps a new cluster's backups encrypted, wherever they go.
pub(crate) fn inherited_recipients(view: &View) -> Result<Option<Vec<u8>>, Error> {
    let target =
        archiver::Target { recipients: Record::of(view)?.target.recipients, ..Default::default() };
    Ok((!target.recipients.is_empty()).then(|| Record::inherited(target, None).encode()))
}

impl Archive<'_> {
    /// Writes a new cluster that does not replace this one to `draft`. The point may be a predecessor's.
    pub fn restore_copy(&self, draft: &mut Draft, target: Target) -> Result<Point, Error> {
        let predecessor = self.predecessor_at(target)?;
        let source = predecessor.as_ref().unwrap_or(self);
        let goes_back = match target {
            Target::Latest => false,
            Target::Revision(index) => index < self.last_entry(),
            Target::Time(_) => true,
        };
        let later = goes_back.then(|| self.newest_accounts(draft)).transpose()?;
        let point = source.restore(draft, target)?.point;
        let view = draft.view()?;
        draft.backups.record = inherited_recipients(&view)?;
        draft.details.archived = Some(source.last_entry());
        draft.details.access = later.map(|it| it.undone_by(&view)).transpose()?.unwrap_or_default();
        Ok(point)
    }

    fn newest_accounts(&self, draft: &mut Draft) -> Result<LaterAccounts, Error> {
        let view = restore_newest(draft, |draft, target| Ok(self.restore(draft, target)?.point))?;
        Ok(view
            .map(|it| LaterAccounts::of(&it, self.last_entry()))
            .transpose()?
            .unwrap_or_default())
    }
}
