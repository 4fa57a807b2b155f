//! Passes the core's witness jobs to the crate `archive`, which depends on this one, and their results back.

use std::sync::PoisonError;

use tokio::sync::mpsc::UnboundedReceiver;

use super::Handle;
use engine::Event;
use engine::witness::{Done, Job};

impl Handle {
    /// The witness jobs since the node started, until it has stopped. The core waits only for the result
    /// of the newest. `None` after the first call.
    #[must_use]
    pub fn take_witness_jobs(&self) -> Option<UnboundedReceiver<Job>> {
        self.shared.witness_jobs.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Delivers a job's result, unless the node has stopped.
    pub async fn finish_witness_job(&self, done: Done) {
        drop(self.deliver(Event::Witness(Box::new(done))).await);
    }
}
