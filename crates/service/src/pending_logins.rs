//! The logins that this node has verified and not yet stored. Concurrent updates of their table
//! would conflict, so one request at a time stores all of them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use credentials::auth::Hash;

#[derive(Debug, Default)]
pub(super) struct PendingLogins {
    /// Weak, so that the login of a request that has ended is not stored.
    queued: Mutex<Vec<Weak<PendingLogin>>>,
    /// Held by the request that updates the table.
    pub(super) writer: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
pub(super) struct PendingLogin {
    pub(super) token: Hash,
    pub(super) user: Hash,
    pub(super) is_stored: AtomicBool,
}

impl PendingLogins {
    /// The login is pending until it is stored or dropped.
    pub(super) fn add(&self, token: Hash, user: Hash) -> Arc<PendingLogin> {
        let login = Arc::new(PendingLogin { token, user, is_stored: AtomicBool::new(false) });
        self.queued().push(Arc::downgrade(&login));
        login
    }

    pub(super) fn all(&self) -> Vec<Arc<PendingLogin>> {
        self.queued().iter().filter_map(Weak::upgrade).collect()
    }

    fn queued(&self) -> MutexGuard<'_, Vec<Weak<PendingLogin>>> {
        let mut queued = self.queued.lock().unwrap_or_else(PoisonError::into_inner);
        queued.retain(|it| it.upgrade().is_some_and(|it| !it.is_stored.load(Ordering::Relaxed)));
        queued
    }
}
