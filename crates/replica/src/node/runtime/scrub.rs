//! The thread that reads the disk in the background and verifies checksums.
//!
//! A pass begins at regular intervals, at a rate that leaves the disk to other work. On request it
//! begins at once and runs at full speed. The node decides what a pass reads, and gets every
//! finding at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::inbox::Inbox;
use super::task::Task;
use super::throttle::DiskThrottle;
use engine::Event;
use engine::data_dir::{DataDir, Joined};
use store::{Finding, Scrub};
use telemetry::metrics::Metrics;

/// Bytes that are read before the rate is checked again.
const READ_BYTES: u64 = 1 << 20;

/// The result of a pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes of the log that were read.
    pub log_bytes: u64,
    /// Bytes of the database that were read.
    pub db_bytes: u64,
    /// Some data may have come from the page cache, because the file system cannot bypass it.
    pub cached: bool,
    /// All checksum mismatches.
    pub findings: Vec<Finding>,
}

/// Why a pass did not complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubError {
    /// Another pass is running.
    Busy,
    /// The disk could not be read, for another reason than corrupt data.
    Failed(String),
    Stopping,
}

/// Sends the result of a pass to the request that waits for it.
pub(crate) type ScrubReply = oneshot::Sender<Result<Scrubbed, ScrubError>>;

/// What other threads send to the scrubber.
pub(crate) enum ScrubRequest {
    /// Begin a pass now.
    Run(ScrubReply),
    /// Read these files.
    Read(Box<Scrub>),
    End,
}

/// The state of the scrubber thread.
pub(crate) struct Scrubber {
    /// Time between two passes. If it is zero, passes run only on request.
    pub(crate) interval: Duration,
    /// Bytes per second.
    pub(crate) rate: u64,
    pub(crate) requests: Receiver<ScrubRequest>,
    pub(crate) dir: DataDir,
    /// What the marker files said at the start.
    pub(crate) place: Option<Joined>,
    /// Whether a pass is running. The thread that changes it to `true` has to begin one.
    pub(crate) busy: Arc<AtomicBool>,
    pub(crate) inbox: Inbox,
    pub(crate) throttle: Arc<DiskThrottle>,
    pub(crate) metrics: &'static Metrics,
}

impl Scrubber {
    /// Runs until the node stops.
    pub(crate) fn run(self) {
        let mut since = Instant::now();
        loop {
            let reply = match self.wait(since) {
                Ok(ScrubRequest::Run(reply)) => Some(reply),
                Ok(ScrubRequest::Read(_)) => continue, // for a pass that has failed
                Ok(ScrubRequest::End) | Err(RecvTimeoutError::Disconnected) => return,
                // A request for another pass is already in the channel, and that pass is enough.
                Err(RecvTimeoutError::Timeout) if self.busy.swap(true, Ordering::AcqRel) => {
                    since = Instant::now();
                    continue;
                }
                Err(RecvTimeoutError::Timeout) => None,
            };
            let rate = if reply.is_some() { u64::MAX } else { self.rate };
            let result = self.pass(rate);
            self.busy.store(false, Ordering::Release);
            since = Instant::now();
            if let Err(ScrubError::Failed(why)) = &result {
                telemetry::log!(ERROR, %why, "a scrub failed");
            }
            let ended = result == Err(ScrubError::Stopping);
            if let Some(reply) = reply {
                // The client may have disconnected.
                drop(reply.send(result));
            }
            if ended {
                return;
            }
        }
    }

    fn wait(&self, since: Instant) -> Result<ScrubRequest, RecvTimeoutError> {
        if self.interval.is_zero() {
            return self.requests.recv().map_err(|_| RecvTimeoutError::Disconnected);
        }
        self.requests.recv_timeout(self.interval.saturating_sub(since.elapsed()))
    }

    fn send_event(&self, event: Event<super::task::Waiter>) -> Result<(), ScrubError> {
        self.inbox.blocking_send(Task::Event(event)).map_err(|_| ScrubError::Stopping)
    }

    fn pass(&self, rate: u64) -> Result<Scrubbed, ScrubError> {
        self.send_event(Event::ScrubWanted)?;
        let mut scrub = loop {
            match self.requests.recv() {
                Ok(ScrubRequest::Read(scrub)) => break scrub,
                Ok(ScrubRequest::Run(reply)) => drop(reply.send(Err(ScrubError::Busy))),
                Ok(ScrubRequest::End) | Err(_) => return Err(ScrubError::Stopping),
            }
        };
        let mut scrubbed = Scrubbed::default();
        loop {
            let start = Instant::now();
            let progress = match scrub.step(READ_BYTES.min(rate)) {
                Ok(progress) => progress,
                Err(error) => {
                    self.send_event(Event::Scrubbed { clean: false })?;
                    return Err(ScrubError::Failed(error.to_string()));
                }
            };
            scrubbed.log_bytes += progress.log_bytes;
            scrubbed.db_bytes += progress.db_bytes;
            scrubbed.cached |= progress.cached;
            self.metrics.scrub.bytes_log.increment(progress.log_bytes);
            self.metrics.scrub.bytes_db.increment(progress.db_bytes);
            for finding in progress.findings {
                self.report(&finding);
                scrubbed.findings.push(finding.clone());
                self.send_event(Event::Damaged(finding))?;
            }
            if progress.done {
                break;
            }
            let bytes = progress.log_bytes + progress.db_bytes;
            let due = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate);
            if !self.throttle.sleep(due.saturating_sub(start.elapsed())) {
                return Err(ScrubError::Stopping);
            }
        }
        let corrupt = self.dir.repair_markers(self.place.as_ref());
        for path in corrupt.map_err(|error| ScrubError::Failed(error.to_string()))? {
            let finding = Finding::Marker { file: path.display().to_string() };
            self.report(&finding);
            scrubbed.findings.push(finding);
        }
        self.metrics.scrub.passes.increment(1);
        self.send_event(Event::Scrubbed { clean: scrubbed.findings.is_empty() })?;
        if scrubbed.cached {
            telemetry::log!(
                WARN,
                "the file system cannot bypass the page cache, so disk corruption may be \
                 detected late"
            );
        }
        telemetry::log!(
            INFO,
            log_bytes = scrubbed.log_bytes,
            db_bytes = scrubbed.db_bytes,
            findings = scrubbed.findings.len(),
            "scrub finished"
        );
        Ok(scrubbed)
    }

    fn report(&self, finding: &Finding) {
        match finding {
            Finding::Log { .. } | Finding::HardState { .. } => {
                self.metrics.scrub.findings_log.increment(1)
            }
            Finding::Db { .. } | Finding::Meta { .. } | Finding::Marker { .. } => {
                self.metrics.scrub.findings_db.increment(1);
            }
        }
        telemetry::log!(ERROR, file = finding.file(), offset = finding.offset(), %finding, "disk corruption detected");
    }
}
