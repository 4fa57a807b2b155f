//! Lease renewals that share a log entry.

use std::collections::BTreeSet;

use state::{Applied, Command};

/// Maximum number of leases in one entry.
pub const RENEWALS_MAX: usize = 4096;

/// The leases that one entry renews for several requests.
#[derive(Debug, Default)]
pub struct RenewalBatch(BTreeSet<u64>);

impl RenewalBatch {
    /// Adds the leases of a request. Returns `false` if the batch is too full for them.
    pub fn add(&mut self, ids: &[u64]) -> bool {
        if self.0.len() + ids.len() <= RENEWALS_MAX {
            self.0.extend(ids);
            return true;
        }
        let new: BTreeSet<u64> = ids.iter().copied().filter(|id| !self.0.contains(id)).collect();
        let fits = self.0.is_empty() || self.0.len() + new.len() <= RENEWALS_MAX;
        if fits {
            self.0.extend(new);
        }
        fits
    }

    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.0.iter().copied().collect()
    }

    #[must_use]
    pub fn command(&self) -> Command {
        Command::KeepAlive { ids: self.ids() }
    }

    /// Turns the outcome of the entry into a function from the leases of a request to its outcome.
    pub fn split(self, applied: Applied) -> impl Fn(&[u64]) -> Applied {
        let ids = Vec::from_iter(self.0);
        move |own| {
            let Applied::KeptAlive { ttls_ms } = &applied else { return applied.clone() };
            let ttl_ms = |id| *ttls_ms.get(ids.binary_search(id).ok()?)?;
            Applied::KeptAlive { ttls_ms: own.iter().map(ttl_ms).collect() }
        }
    }
}
