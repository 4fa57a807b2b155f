//! Chooses the endpoint for requests, and records how each has behaved.
//!
//! A node's number grows with each switch, and selects an endpoint modulo their count. Requests that
//! fail together thus cause only one switch.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// How often consecutive timeouts double [`Endpoints::backoff`].
const DOUBLINGS_MAX: u32 = 3;
/// An attempt that is cancelled sooner says nothing about its node.
const SUSPICIOUS_WAIT: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Endpoints {
    all: Vec<Endpoint>,
    current: AtomicUsize,
    /// The node that the client moved to when a node last shut down.
    after_shutdown: AtomicUsize,
    /// A node has had room for this client. Stale reads could go back if it moved again.
    is_settled: AtomicBool,
}

#[derive(Debug, Default)]
struct Endpoint {
    url: String,
    has_worked: AtomicBool,
    was_crowded: AtomicBool,
    responses: AtomicUsize,
    /// Its timeouts since the last success at any endpoint.
    timeouts: AtomicU32,
    hangs: watch::Sender<()>,
}

/// Notices that an attempt is cancelled, as by a caller's own timeout. If the node has been silent meanwhile,
/// later requests go to the next one. That is weak evidence, so watches and other requests stay.
pub(super) struct OpenAttempt<'a> {
    endpoints: &'a Endpoints,
    node: usize,
    start: Instant,
    responses: usize,
    is_finished: bool,
}

impl OpenAttempt<'_> {
    pub(super) fn finish(mut self) {
        self.is_finished = true;
    }
}

impl Drop for OpenAttempt<'_> {
    fn drop(&mut self) {
        if !self.is_finished
            && self.start.elapsed() >= SUSPICIOUS_WAIT
            && self.endpoints.get(self.node).responses.load(Ordering::Relaxed) == self.responses
        {
            self.endpoints.switch_from(self.node);
        }
    }
}

impl Endpoints {
    pub(super) fn new(urls: &[String], avoids_crowded: bool) -> Self {
        let all = urls.iter().map(|url| Endpoint { url: url.clone(), ..Endpoint::default() });
        let is_settled = AtomicBool::new(!avoids_crowded || urls.len() == 1);
        let (current, after_shutdown) = (AtomicUsize::new(0), AtomicUsize::new(usize::MAX));
        Self { all: all.collect(), current, after_shutdown, is_settled }
    }

    fn get(&self, node: usize) -> &Endpoint {
        &self.all[node % self.count()]
    }

    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn current(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    pub(super) fn url(&self, node: usize) -> &str {
        &self.get(node).url
    }

    /// Makes the next node the current one, after this node has failed.
    /// Returns `false` if another task has switched already.
    pub(super) fn switch_from(&self, node: usize) -> bool {
        self.switch(node, node.wrapping_add(1))
    }

    fn switch(&self, node: usize, next: usize) -> bool {
        self.current.compare_exchange(node, next, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Leaves a node that is shutting down. If the previous endpoint's shutdown brought the client here,
    /// it goes back: in a rolling restart, that node has restarted already, and the next one has not.
    pub(super) fn leave_draining(&self, node: usize) {
        if self.after_shutdown.load(Ordering::Relaxed) == node {
            self.switch(node, node.wrapping_add(self.count() - 1));
        } else if self.switch_from(node) {
            self.after_shutdown.store(node.wrapping_add(1), Ordering::Relaxed);
        }
    }

    /// Moves a new client past a crowded node, at most once around the list. Returns whether it did.
    pub(super) fn skip_if_crowded(&self, node: usize, is_crowded: bool) -> bool {
        if self.is_settled.load(Ordering::Relaxed) || node != self.current() {
            return false;
        }
        let moves = is_crowded && !self.get(node).was_crowded.load(Ordering::Relaxed);
        self.is_settled.fetch_or(!moves, Ordering::Relaxed);
        let has_moved = moves && self.switch_from(node);
        self.get(node).was_crowded.fetch_or(has_moved, Ordering::Relaxed);
        has_moved
    }

    /// The factor for the connect timeout at this endpoint. A node that is overloaded would otherwise
    /// compute handshakes that always come too late.
    pub(super) fn backoff(&self, node: usize) -> u32 {
        1 << self.get(node).timeouts.load(Ordering::Relaxed).min(DOUBLINGS_MAX)
    }

    pub(super) fn record_success(&self) {
        self.all.iter().for_each(|endpoint| endpoint.timeouts.store(0, Ordering::Relaxed));
    }

    /// Whether mmapd has ever responded at this endpoint, which proves that its URL is correct.
    pub(super) fn has_worked(&self, node: usize) -> bool {
        self.get(node).has_worked.load(Ordering::Relaxed)
    }

    pub(super) fn record_response(&self, node: usize) {
        self.get(node).has_worked.store(true, Ordering::Relaxed);
        self.get(node).responses.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn begin_attempt(&self, node: usize) -> OpenAttempt<'_> {
        let responses = self.get(node).responses.load(Ordering::Relaxed);
        OpenAttempt { endpoints: self, node, start: Instant::now(), responses, is_finished: false }
    }

    /// Makes requests and watches leave a node that has timed out, if there is another one.
    pub(super) fn record_hang(&self, node: usize) {
        if self.switch_from(node) {
            self.get(node).timeouts.fetch_add(1, Ordering::Relaxed);
        }
        if self.count() > 1 {
            self.get(node).hangs.send_replace(());
        }
    }

    /// Changes at each later [`Self::record_hang`] of this endpoint.
    pub(super) fn hangs(&self, node: usize) -> watch::Receiver<()> {
        self.get(node).hangs.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three(avoids_crowded: bool) -> Endpoints {
        Endpoints::new(&["a", "b", "c"].map(String::from), avoids_crowded)
    }

    /// The endpoints that are used after each of these responses.
    fn moves(endpoints: &Endpoints, are_crowded: &[bool]) -> String {
        let respond = |is_crowded: &bool| {
            endpoints.skip_if_crowded(endpoints.current(), *is_crowded);
            endpoints.url(endpoints.current())
        };
        are_crowded.iter().map(respond).collect()
    }

    #[test]
    fn only_a_new_client_passes_crowded_nodes_and_only_once() {
        assert_eq!(moves(&three(true), &[true; 5]), "bcaaa");
        assert_eq!(moves(&three(true), &[true, false, true]), "bbb");
        assert_eq!(moves(&three(false), &[true]), "a");
    }

    #[test]
    fn only_two_shutdowns_in_a_row_lead_back() {
        let moves = |events: &str| -> String {
            let endpoints = three(false);
            let leave = |event| {
                let node = endpoints.current();
                if event == 's' {
                    (0..2).for_each(|_| endpoints.leave_draining(node));
                }
                endpoints.switch_from(node);
                endpoints.url(endpoints.current())
            };
            events.chars().map(leave).collect()
        };
        // `s` is a shutdown, and `f` another failure.
        assert_eq!(moves("ssss"), "baba");
        assert_eq!(moves("ssff"), "babc");
        assert_eq!(moves("fss"), "bcb");
        assert_eq!(moves("sfs"), "bca");
    }

    #[test]
    fn the_backoff_doubles_with_each_round_of_timeouts_until_a_success() {
        let endpoints = three(true);
        let time_out_twice = |node| {
            let backoff = endpoints.backoff(node);
            (0..2).for_each(|_| endpoints.record_hang(node));
            backoff
        };
        let backoffs: Vec<_> = (0..13).map(time_out_twice).collect();
        assert_eq!(backoffs, [1, 1, 1, 2, 2, 2, 4, 4, 4, 8, 8, 8, 8]);
        endpoints.record_success();
        assert_eq!(endpoints.backoff(13), 1);
    }
}
