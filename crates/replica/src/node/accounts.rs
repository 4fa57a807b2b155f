//! Keeps the accounts in memory equal to those in the database.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use credentials::auth::{Accounts, SharedAuthStore};
use state::{Table, View};
use store::{Published, StoreError};

/// Copies [`Table::Accounts`] to the store that authenticates requests.
#[derive(Debug)]
pub struct AccountsMirror {
    published: Published,
    access: SharedAuthStore,
    /// The table's version in `access`.
    version: Mutex<u64>,
    /// The applied index at which both were last equal.
    checked: AtomicU64,
}

impl AccountsMirror {
    pub(super) fn new(published: Published, access: SharedAuthStore) -> Self {
        let version = Mutex::new(access.current().accounts_version());
        let mirror = Self { published, access, version, checked: u64::MAX.into() };
        mirror.follow(0);
        mirror
    }

    /// For the node's own thread. Requests get the error from [`Self::reach`], and the node repairs
    /// the database like after any other read.
    pub(super) fn follow(&self, applied: u64) {
        drop(self.reach(applied));
    }

    /// Makes the accounts at least as new as the entry `applied`, which readers can already see.
    pub fn reach(&self, applied: u64) -> Result<(), StoreError> {
        // A database that is being rebuilt passes through old states, with revoked tokens.
        if self.checked.load(Ordering::Acquire) == applied || self.published.is_withheld() {
            return Ok(());
        }
        let mut version = self.version.lock().unwrap_or_else(PoisonError::into_inner);
        let view = View::new(self.published.snapshot());
        if view.catalog_version(Table::Accounts)? != *version {
            let table = view.catalog(Table::Accounts)?;
            let accounts = Accounts::decode(&table.rows).unwrap_or_else(|| {
                telemetry::log!(
                    ERROR,
                    "cannot decode the accounts; accepting only the tokens file"
                );
                Accounts { enabled: true, ..Accounts::default() }
            });
            self.access.set_accounts(table.version, accounts);
            *version = table.version;
        }
        self.checked.store(view.applied().0, Ordering::Release);
        Ok(())
    }
}
