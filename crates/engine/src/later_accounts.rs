//! Decides which accounts a cluster has that begins at an earlier point of its predecessor.
//!
//! The result is written into the restored database, so no node ever serves the revoked access. It
//! is also part of the digest that restored nodes compare, so they bootstrap only with equal accounts.

use std::collections::BTreeSet;

use bytes::Bytes;

use credentials::auth::Accounts;
use state::{Table, View};
use store::StoreError;

/// The newest readable accounts of each cluster since a point. The last cluster alone is not enough,
/// because a recovery by an older release may have undone a revocation.
#[derive(Debug, Default)]
pub struct LaterAccounts {
    accounts: Vec<Accounts>,
    is_incomplete: bool,
    is_for_copy: bool,
}

/// The access of an earlier point that must not return.
#[derive(Clone, Debug, Default)]
pub struct Withdrawal {
    /// The rows of [`Table::Accounts`] to store or to remove.
    pub rows: Vec<(Bytes, Option<Bytes>)>,
    /// What that means, for the operator.
    pub lines: Vec<String>,
    /// Some later changes of the accounts are unknown, so revoked access may remain.
    pub is_incomplete: bool,
    /// Authentication was enabled later, and is not in this copy.
    pub is_open_again: bool,
}

impl LaterAccounts {
    /// For a copy beside the original. If it has no authentication, it gets none: every credential is
    /// newer, so nobody could read it.
    #[must_use]
    pub fn for_copy() -> Self {
        Self { is_for_copy: true, ..Self::default() }
    }

    /// `newest` is what can be read of a cluster whose log ends at `last_entry`. Add the newest cluster
    /// last.
    pub fn add(&mut self, newest: Option<&View>, last_entry: u64) -> Result<(), StoreError> {
        let found = newest.map(accounts).transpose()?.flatten();
        self.is_incomplete |=
            found.is_none() || newest.is_some_and(|it| it.applied().0 < last_entry);
        self.accounts.extend(found);
        Ok(())
    }

    /// Only [`Withdrawal::lines`] depends on `now_ms`.
    pub fn withdraw_from(&self, restored: &View, now_ms: u64) -> Result<Withdrawal, StoreError> {
        let Some(earlier) = accounts(restored)? else {
            return Ok(Withdrawal { is_incomplete: true, ..Withdrawal::default() });
        };
        let mut narrowed = earlier.clone();
        for later in &self.accounts {
            narrowed.narrow_to(later);
        }
        let is_open_again = self.is_for_copy
            && !earlier.requires_authentication()
            && narrowed.requires_authentication();
        if is_open_again {
            narrowed.enabled = false;
            narrowed.required = false;
        }
        let mut lines = earlier.describe_withdrawal(&narrowed, &self.accounts, now_ms);
        if let Some(newest) = self.accounts.last() {
            lines.extend(narrowed.describe_lost_extensions(newest, now_ms));
        }
        let old = earlier.encode::<Bytes>();
        let new = narrowed.encode::<Bytes>();
        let names: BTreeSet<_> = old.keys().chain(new.keys()).collect();
        let changed = names.into_iter().filter(|name| old.get(*name) != new.get(*name));
        let rows = changed.map(|name| (name.clone(), new.get(name).cloned())).collect();
        Ok(Withdrawal { rows, lines, is_incomplete: self.is_incomplete, is_open_again })
    }
}

fn accounts(view: &View) -> Result<Option<Accounts>, StoreError> {
    Ok(Accounts::decode(&view.catalog(Table::Accounts)?.rows))
}
