//! Chooses the endpoint for requests, and records how each has behaved.
//!
//! A node's number grows with each switch, and selects an endpoint modulo their count. Requests that
//! fail together thus cause only one switch.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::watch;

#[derive(Debug)]
pub(super) struct Endpoints {
    all: Vec<Endpoint>,
    current: AtomicUsize,
}

#[derive(Debug, Default)]
struct Endpoint {
    url: String,
    has_worked: AtomicBool,
    hangs: watch::Sender<()>,
}

impl Endpoints {
    pub(super) fn new(urls: &[String]) -> Self {
        let all = urls.iter().map(|url| Endpoint { url: url.clone(), ..Endpoint::default() });
        Self { all: all.collect(), current: AtomicUsize::new(0) }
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
    pub(super) fn switch_from(&self, node: usize) {
        let next = node.wrapping_add(1);
        // If this fails, another task has switched already.
        let _ = self.current.compare_exchange(node, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Whether mmapd has ever responded at this endpoint, which proves that its URL is correct.
    pub(super) fn has_worked(&self, node: usize) -> bool {
        self.get(node).has_worked.load(Ordering::Relaxed)
    }

    pub(super) fn record_response(&self, node: usize) {
        self.get(node).has_worked.store(true, Ordering::Relaxed);
    }

    /// Makes requests and watches leave a node that has timed out, if there is another one.
    pub(super) fn record_hang(&self, node: usize) {
        if self.count() > 1 {
            self.switch_from(node);
            self.get(node).hangs.send_replace(());
        }
    }

    /// Changes at each later [`Self::record_hang`] of this endpoint.
    pub(super) fn hangs(&self, node: usize) -> watch::Receiver<()> {
        self.get(node).hangs.subscribe()
    }
}
