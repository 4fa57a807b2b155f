//! Warnings about limits that reject requests or connections.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The least time between two warnings about one setting.
const INTERVAL: Duration = Duration::from_secs(10);

/// The events of one kind.
#[derive(Default)]
struct Sampled {
    /// When the latest one was selected.
    logged: Option<Instant>,
    /// How many were skipped since.
    skipped: u64,
}

/// Logs that this setting has rejected something, unless that was logged recently.
pub fn limit_reached(setting: &'static str) {
    if let Some(skipped) = sample(setting, INTERVAL) {
        telemetry::log!(parent: None, WARN, setting, rejected = skipped + 1, "a limit is reached");
    }
}

/// Selects one event of a kind per `interval`, and returns how many were skipped before it.
pub fn sample(kind: &'static str, interval: Duration) -> Option<u64> {
    static SEEN: Mutex<BTreeMap<&str, Sampled>> = Mutex::new(BTreeMap::new());
    let mut seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    let Sampled { logged, skipped } = seen.entry(kind).or_default();
    if logged.is_some_and(|at| at.elapsed() < interval) {
        *skipped += 1;
        return None;
    }
    *logged = Some(Instant::now());
    Some(std::mem::take(skipped))
}
