//! Writes that were authorized with outdated accounts: see [`Request::accounts_version`].

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Consistency, Handle};
use crate::node::accounts::AccountsMirror;
use crate::write::{WriteError, WriteResult};
use state::{Applied, Request, Table, rules};

/// Checks a request against the current accounts and updates it. Returns whether it is allowed.
pub(super) type Reauthorize<'a> = &'a (dyn Fn(&mut Request) -> bool + Sync);

impl Handle {
    #[must_use]
    pub fn accounts(&self) -> &AccountsMirror {
        &self.shared.accounts
    }

    pub(super) fn has_catalog(&self) -> bool {
        self.stale_view().rules() >= rules::CATALOG
    }

    /// The version to send while this node's rules have no accounts. Older binaries cannot decode
    /// one, but a node that is far behind cannot tell whether the cluster still has any of them.
    pub(super) async fn first_accounts_version(
        &self,
        timeout: Duration,
    ) -> Result<Option<u64>, WriteError> {
        if !self.status().caught_up {
            self.view(Consistency::Linearizable, timeout).await.map_err(|_| {
                self.unavailable().map_or(WriteError::NoLeader, WriteError::Unavailable)
            })?;
        }
        Ok(self.has_catalog().then_some(0))
    }

    /// The request to retry, if this node gets the accounts of `version` in time and they allow it.
    pub(super) async fn reauthorized(
        &self,
        payload: &Bytes,
        version: u64,
        reauthorize: Reauthorize<'_>,
        deadline: Instant,
    ) -> Option<Request> {
        let left = deadline.checked_duration_since(Instant::now())?;
        self.reached(version, left).await.then_some(())?;
        self.accounts().reach(version).ok()?;
        let mut request = Request::decode(payload)?;
        let is_allowed = reauthorize(&mut request);
        (is_allowed && request.accounts_version.is_none_or(|it| it >= version)).then_some(request)
    }

    /// Renewals share an entry or a read, so the leader checks their versions instead of the state
    /// machine. It checks again afterwards, because a new leader may have been behind.
    pub(super) async fn renew_authorized(
        &self,
        ids: &[u64],
        authorized: Option<u64>,
        deadline: Instant,
    ) -> WriteResult {
        let outdated = || {
            let authorized = authorized?;
            let version = self.stale_view().catalog_version(Table::Accounts).unwrap_or(u64::MAX);
            (version > authorized).then_some(Applied::AccountsChanged { version })
        };
        if let Some(rejection) = outdated() {
            return Ok(rejection);
        }
        let renewed = self.renew(ids.to_vec(), deadline).await?;
        Ok(outdated().unwrap_or(renewed))
    }
}
