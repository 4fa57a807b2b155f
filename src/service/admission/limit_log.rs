//! Warnings about limits that reject requests or connections.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The least time between two warnings about one setting.
const INTERVAL: Duration = Duration::from_secs(10);

/// Logs that this setting has rejected something, unless that was logged recently.
pub(crate) fn limit_reached(setting: &'static str) {
    /// The time of the last warning, and the rejections since.
    static SEEN: Mutex<BTreeMap<&str, (Option<Instant>, u64)>> = Mutex::new(BTreeMap::new());
    let mut seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    let (logged, rejected) = seen.entry(setting).or_default();
    *rejected += 1;
    if logged.is_none_or(|at| at.elapsed() >= INTERVAL) {
        *logged = Some(Instant::now());
        let rejected = std::mem::take(rejected);
        tracing::warn!(parent: None, setting, rejected, "a limit is reached");
    }
}
