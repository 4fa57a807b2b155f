//! What a node remembers between checks: the trend of its disks, and the last result for scrapes.
//!
//! The checks run only on request, or while the node is scraped. A scrape reads the last result, and
//! reports an old one as unknown.

mod trend;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use api::health::Health;
use telemetry::metrics;
use trend::Trend;

/// The checks keep running for this long after a scrape.
const SCRAPED_FOR: Duration = Duration::from_mins(6);
/// The metrics report an older result as unknown.
const RESULT_AGE_MAX: Duration = Duration::from_secs(30);

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Monitor {
    state: Arc<Mutex<State>>,
    first_scrape: Arc<Notify>,
    /// Held while the disks are measured, so that a hung file system blocks only one thread.
    pub(crate) trends: Arc<tokio::sync::Mutex<[Trend; 2]>>,
}

#[derive(Debug, Default)]
struct State {
    scraped_at: Option<Instant>,
    /// The newest result, and when its checks began.
    result: Option<(Instant, Health)>,
}

impl State {
    fn current(&self, now: Instant) -> Option<&Health> {
        let (began, health) = self.result.as_ref()?;
        (now - *began <= RESULT_AGE_MAX).then_some(health)
    }
}

impl Monitor {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_scraped(&self) -> bool {
        self.state().scraped_at.is_some_and(|at| at.elapsed() < SCRAPED_FOR)
    }

    /// Completes when scrapes begin or resume.
    pub(crate) async fn first_scrape(&self) {
        self.first_scrape.notified().await;
    }

    pub(crate) fn record(&self, began: Instant, health: &Health) {
        let mut state = self.state();
        if state.result.as_ref().is_none_or(|(known, _)| *known <= began) {
            state.result = Some((began, health.clone()));
        }
    }

    /// The last result in the text format of Prometheus. It never waits for a check.
    pub fn scrape(&self) -> String {
        let now = Instant::now();
        let was_scraped = self.is_scraped();
        let mut state = self.state();
        state.scraped_at = Some(now);
        if !was_scraped {
            self.first_scrape.notify_one();
        }
        metrics::render_health(state.current(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::health::Verdict;

    #[test]
    fn an_old_result_neither_counts_nor_replaces_a_newer_one() {
        let health = |verdict| Health {
            verdict,
            tolerates: None,
            node: None,
            leader: None,
            findings: Vec::new(),
            members: Vec::new(),
        };
        let monitor = Monitor::default();
        let earlier = Instant::now();
        let later = earlier + Duration::from_secs(1);
        monitor.record(later, &health(Verdict::Unhealthy));
        monitor.record(earlier, &health(Verdict::Healthy));
        let verdict = |now| monitor.state().current(now).map(|it| it.verdict);
        assert_eq!(verdict(later + RESULT_AGE_MAX), Some(Verdict::Unhealthy));
        assert_eq!(verdict(later + 2 * RESULT_AGE_MAX), None);
    }
}
