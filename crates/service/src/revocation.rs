//! Makes an acknowledged revocation hold on nodes that have not applied it yet.
//!
//! A node authorizes a request with its own copy of the accounts, which may be behind. Therefore:
//!
//! - A write names the version of that copy, and the state machine rejects it if there is a newer
//!   one. The node then catches up, authorizes the write again and retries it.
//! - A read is authorized again for each view: see `reads.rs`. A linearizable view has every
//!   acknowledged revocation.
//! - A change that is no command, such as a membership change, begins with such a read.
//! - A node that has never had the cluster's state does not know whether authentication is enabled.
//!   It catches up before it serves an anonymous caller.

use std::sync::OnceLock;
use std::time::Duration;

use super::auth::required_by;
use super::context::RequestContext;
use super::error::ApiError;
use super::{admission, lease_access};
use credentials::auth::{AuthStore, Caller};
use replica::node::WriteReceipt;
use state::{Applied, Request};

impl RequestContext {
    /// For [`Request::accounts_version`]. Read it before checking the permissions.
    #[inline]
    pub(super) fn accounts_version(&self) -> Option<u64> {
        self.access.current().accounts_version_for(&self.origin.caller)
    }

    /// Sets the caller's name, its allowance, and the owners that the current accounts give the caller.
    pub(super) fn name_owners(&self, request: &mut Request) {
        if let Some(name) = self.origin.caller.known_name() {
            request.name_caller(name);
        }
        request.owner = self.owner();
        request.effective_owner = lease_access::owner_for(self, request);
        if request.command.needs_allowance() {
            request.allowance = Some(admission::allowance(self));
        }
    }

    /// Proposes a request that [`Self::allow`] has accepted. `has_checked_leases`: so has
    /// [`lease_access::check_write`].
    pub(super) async fn propose_authorized(
        &self,
        request: Box<Request>,
        has_checked_leases: bool,
        timeout: Duration,
    ) -> Result<(Applied, WriteReceipt), ApiError> {
        let rejection = OnceLock::new();
        let reauthorize = |request: &mut Request| {
            request.accounts_version = self.accounts_version();
            self.name_owners(request);
            self.check(&required_by(request)).map_err(|error| rejection.set(error)).is_ok()
                // That check needs a read, so the client has to retry.
                && (has_checked_leases || !lease_access::needs_check(self, request))
        };
        let caller = self.origin.tenant.id().0;
        let outcome =
            self.handle.propose_authorized(request, caller, timeout, &reauthorize).await?;
        if let (Applied::AccountsChanged { .. }, _) = outcome {
            return Err(rejection.into_inner().unwrap_or(ApiError::AccountsBehind));
        }
        Ok(outcome)
    }

    /// Whether accounts that this node has not applied yet could take a permission from the caller.
    pub(super) fn may_be_revoked(&self, access: &AuthStore, caller: &Caller) -> bool {
        // Without peer authentication, several members cannot enable client authentication.
        let can_enable = || access.trusts_peer_port() || access.knows_nodes();
        access.depends_on_accounts(caller) && (access.accounts_version() > 0 || can_enable())
    }

    /// Whether this node must catch up before it can tell what the caller may do.
    #[inline]
    pub fn lacks_accounts_for(&self, access: &AuthStore, caller: &Caller) -> bool {
        !self.handle.is_initialized() && self.may_be_revoked(access, caller)
    }
}
