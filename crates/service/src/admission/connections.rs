//! How many connections count against `limits.connections`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::health::ConnectionUsage;
use settings::Config;

/// The accept loop sets the count. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ConnectionCount(Arc<AtomicU64>);

impl ConnectionCount {
    pub fn set(&self, count: usize) {
        self.0.store(count as u64, Ordering::Relaxed);
    }

    #[inline]
    pub fn usage(&self, config: &Config) -> ConnectionUsage {
        let open = self.0.load(Ordering::Relaxed);
        ConnectionUsage { open, limit: config.limits.connections.into() }
    }
}
