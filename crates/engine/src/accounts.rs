//! Keeps the accounts in memory equal to those in the database.
//!
//! Readers see an applied entry before the node has copied its accounts. Therefore every view that
//! a client may read comes from [`AccountsMirror::guarded_view`].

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
    /// `access` has every change up to this index.
    checked: AtomicU64,
}

impl AccountsMirror {
    pub fn new(published: Published, access: SharedAuthStore) -> Self {
        let version = Mutex::new(access.current().accounts_version());
        let mirror = Self { published, access, version, checked: AtomicU64::new(0) };
        drop(mirror.refresh());
        mirror
    }

    /// For the node's own thread. Requests get the error from [`Self::reach`], and the node repairs
    /// the database like after any other read.
    pub fn follow(&self, applied: u64) {
        drop(self.reach(applied));
    }

    /// The newest state, for a client. The accounts are then at least as new as the state, so
    /// permissions that are checked afterwards include every revocation in it. `None`: the database
    /// is being rebuilt.
    pub fn guarded_view(&self) -> Result<Option<View>, StoreError> {
        let was_withheld = self.published.is_withheld();
        let view = View::new(self.published.snapshot());
        self.reach(view.applied().0)?;
        // A rebuild can begin or end at any time.
        Ok((!was_withheld && !self.published.is_withheld()).then_some(view))
    }

    /// Makes the accounts at least as new as the entry `applied`, which readers can already see.
    /// Does nothing during a rebuild.
    pub fn reach(&self, applied: u64) -> Result<(), StoreError> {
        if self.checked.load(Ordering::Acquire) >= applied { Ok(()) } else { self.refresh() }
    }

    fn refresh(&self) -> Result<(), StoreError> {
        let mut version = self.version.lock().unwrap_or_else(PoisonError::into_inner);
        let view = View::new(self.published.snapshot());
        // A database that is being rebuilt passes through old states, with revoked tokens.
        if self.published.is_withheld() {
            return Ok(());
        }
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
