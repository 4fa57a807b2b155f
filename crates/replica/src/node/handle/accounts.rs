//! Writes that were authorized with outdated accounts: see [`Request::accounts_version`].

use bytes::Bytes;
use tokio::time::Instant;

use super::Handle;
use state::Request;

/// Checks a request against the current accounts and updates it. Returns whether it is allowed.
pub(super) type Reauthorize<'a> = &'a (dyn Fn(&mut Request) -> bool + Sync);

impl Handle {
    /// The request to retry, if this node gets the accounts of `version` in time and they allow it.
    pub(super) async fn reauthorized(
        &self,
        payload: &Bytes,
        version: u64,
        reauthorize: Reauthorize<'_>,
        deadline: Instant,
    ) -> Option<Box<Request>> {
        let left = deadline.checked_duration_since(Instant::now())?;
        self.reached(version, left).await.then_some(())?;
        self.shared.accounts.reach(version).ok()?;
        let mut request = Box::new(Request::decode(payload)?);
        let is_allowed = reauthorize(&mut request);
        (is_allowed && request.accounts_version.is_none_or(|it| it >= version)).then_some(request)
    }
}
