//! Makes an acknowledged revocation hold on nodes that have not applied it yet.
//!
//! A node authorizes a request with its own copy of the accounts, which may be behind. Therefore:
//!
//! - A write names the version of that copy, and the state machine rejects it if there is a newer
//!   one. The node then catches up, authorizes the write again and retries it.
//! - A linearizable read is authorized again once the node has caught up for it.
//! - A change that is no command, such as a membership change, begins with such a read.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::auth::required_by;
use super::context::RequestContext;
use super::error::ApiError;
use crate::auth::{Caller, Permission};
use crate::node::{Consistency, LeaderPosition};
use state::{Applied, Request, View};

/// The permissions of the last action that was allowed for an account.
#[derive(Debug, Default)]
pub(crate) struct Authorized(Mutex<Vec<Permission>>);

impl Authorized {
    pub(super) fn remember(&self, caller: &Caller, permissions: &[Permission]) {
        if matches!(caller, Caller::Account { .. }) {
            permissions.clone_into(&mut self.lock());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Permission>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RequestContext {
    /// For [`Request::accounts_version`]. Read it before checking the permissions.
    pub(super) fn accounts_version(&self) -> Option<u64> {
        let access = self.access.current();
        access.depends_on_accounts(&self.origin.caller).then(|| access.accounts_version())
    }

    /// Proposes a request that [`Self::allow`] has accepted.
    pub(super) async fn propose_authorized(
        &self,
        request: Box<Request>,
        timeout: Duration,
    ) -> Result<(Applied, LeaderPosition), ApiError> {
        let reauthorize = |request: &mut Request| {
            request.accounts_version = self.accounts_version();
            request.owner = self.owner();
            self.check(&required_by(request)).is_ok()
        };
        let outcome = self.handle.propose_authorized(request, timeout, &reauthorize).await?;
        if let (Applied::AccountsChanged { .. }, _) = outcome {
            self.recheck(&self.handle.stale_view())?;
            return Err(ApiError::ACCOUNTS_BEHIND);
        }
        Ok(outcome)
    }

    /// Repeats the last [`Self::allow`] with accounts that are at least as new as `view`.
    pub(crate) fn recheck(&self, view: &View) -> Result<(), ApiError> {
        self.handle.accounts().reach(view.applied().0)?;
        self.check(&self.origin.authorized.lock())
    }

    /// Repeats the last [`Self::allow`] with every acknowledged change to the accounts.
    pub(crate) async fn confirm(&self, timeout: Duration) -> Result<(), ApiError> {
        // Without peer authentication, several members cannot enable client authentication.
        let access = self.access.current();
        let can_enable = || access.trusts_peer_port() || access.knows_nodes();
        if self.accounts_version().is_none_or(|it| it == 0 && !can_enable()) {
            return Ok(());
        }
        self.recheck(&self.handle.view(Consistency::Linearizable, timeout).await?)
    }
}
