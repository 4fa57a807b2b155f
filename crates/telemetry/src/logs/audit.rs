//! The audit log: who changed what, with which outcome, and which requests were denied.
//!
//! Lines go through a [`Queue`], so no request waits for the disk. Lines that cannot be written
//! stay queued and are retried. Meanwhile the node raises an alarm and, if configured, rejects
//! changes.

use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use super::queue::{Output, Queue};
use super::repeated::Repeated;
use crate::metrics;

/// How long one write may take before the log counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The retry delay after an error.
const RETRY: Duration = Duration::from_millis(250);
/// The retry delay while a pipe is full.
const RETRY_PIPE: Duration = Duration::from_millis(10);
/// How long shutdown waits for queued lines to be written.
const LAST_LINES: Duration = Duration::from_secs(2);

/// One line of the audit log. Fields without a value are left out.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Line {
    pub request_id: String,
    pub trace_id: String,
    pub caller: String,
    /// The issuer of a correctly signed JWT that matches no binding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub iss: Option<String>,
    /// The subject of the caller's JWT.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sub: Option<String>,
    /// The author that the history shows, if it differs from `caller`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<SocketAddr>,
    pub method: String,
    pub route: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verb: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// The user name that a login gave.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub granted: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoked: Vec<String>,
    pub allowed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<Cow<'static, str>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replayed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeated: Option<u64>,
}

/// Reports lines that were dropped before this one.
#[derive(Serialize)]
struct Missing {
    missing: u64,
}

/// The audit log of this process, shared by all that write to it. Until it is started, it does
/// nothing.
#[derive(Clone, Debug, Default)]
pub struct Audit(Arc<OnceLock<Log>>);

#[derive(Debug)]
struct Log {
    queue: Queue,
    refusals: Mutex<Repeated>,
    /// Why the last attempt to write failed.
    error: Mutex<Option<String>>,
    /// The problem that was last reported in the main log.
    reported: Mutex<Option<String>>,
}

fn count_dropped(lines: u64) {
    metrics::install().dropped_audit_lines.increment(lines);
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Audit {
    /// Starts the thread that hands the lines to `write`. After an error, `write` gets the same
    /// lines again. Only the first call has an effect.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        &self,
        write: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let log = Log {
            queue: Queue::new(count_dropped),
            refusals: Mutex::default(),
            error: Mutex::default(),
            reported: Mutex::default(),
        };
        if self.0.set(log).is_ok() {
            let audit = self.clone();
            let run = move || {
                if let Some(log) = audit.0.get() {
                    log.queue.run(Retried { log, write });
                }
            };
            thread::Builder::new().name("audit".into()).spawn(run)?;
            // Detect a pipe without a reader before the first line is written.
            self.reopen();
        }
        Ok(())
    }

    /// Whether there is an audit log.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.get().is_some()
    }

    pub fn write(&self, line: &Line) {
        if let Some(log) = self.0.get() {
            log.push(line);
        }
    }

    /// Logs a denied request, or only counts it if it repeats a recent one.
    pub fn refuse(&self, line: Line) {
        let Some(log) = self.0.get() else { return };
        let line = lock(&log.refusals).add(line, Instant::now());
        if let Some(line) = line {
            log.push(&line);
        }
    }

    /// Why lines cannot be written, or `None` if the log is healthy.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let log = self.0.get()?;
        if let Some(error) = &*lock(&log.error) {
            return Some(error.clone());
        }
        if log.queue.dropped() > 0 {
            return Some("the queue is full".into());
        }
        (log.queue.delay() >= STALL_TIMEOUT).then(|| "the writer has stopped".into())
    }

    /// Wakes the writer thread so that it notices a rotated file.
    pub fn reopen(&self) {
        if let Some(log) = self.0.get() {
            log.queue.wake();
        }
    }

    /// Writes the summaries of repeated denials, and reports problems in the ordinary log. Call it
    /// every few seconds.
    pub fn upkeep(&self) {
        let Some(log) = self.0.get() else { return };
        let due = lock(&log.refusals).due(Instant::now());
        due.iter().for_each(|line| log.push(line));
        let problem = self.problem();
        let mut reported = lock(&log.reported);
        match (&*reported, &problem) {
            (None, Some(why)) => {
                crate::log!(ERROR, why, "the audit log cannot be written")
            }
            (Some(_), None) => {
                crate::log!(INFO, "the audit log can be written again")
            }
            (None, None) | (Some(_), Some(_)) => {}
        }
        *reported = problem;
    }

    /// Waits until everything is written, but no longer than two seconds.
    pub fn finish(&self) {
        let Some(log) = self.0.get() else { return };
        let rest = lock(&log.refusals).rest();
        rest.iter().for_each(|line| log.push(line));
        log.queue.flush(LAST_LINES);
    }
}

impl Log {
    fn push(&self, line: &impl Serialize) {
        #[derive(Serialize)]
        struct Stamped<'a, T> {
            timestamp: String,
            level: &'static str,
            #[serde(flatten)]
            line: &'a T,
        }
        let mut timestamp = String::new();
        // Writing to a string never fails, and neither does turning a line into JSON.
        let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));
        let stamped = Stamped { timestamp, level: "INFO", line };
        let mut text = serde_json::to_vec(&stamped).unwrap_or_default();
        text.push(b'\n');
        self.queue.push(&text);
    }
}

/// An output that retries until the write succeeds.
struct Retried<'a, W> {
    log: &'a Log,
    write: W,
}

impl<W: FnMut(&[u8]) -> io::Result<()>> Output for Retried<'_, W> {
    fn write(&mut self, lines: &[u8]) -> bool {
        while let Err(error) = (self.write)(lines) {
            let is_full_pipe = error.kind() == ErrorKind::WouldBlock;
            if !is_full_pipe {
                *lock(&self.log.error) = Some(error.to_string());
            }
            thread::park_timeout(if is_full_pipe { RETRY_PIPE } else { RETRY });
        }
        *lock(&self.log.error) = None;
        true
    }

    fn report(&mut self, dropped: u64) {
        self.log.push(&Missing { missing: dropped });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn lines_wait_until_they_can_be_written() {
        let audit = Audit::default();
        audit.write(&Line::default());
        assert!(!audit.is_on() && audit.problem().is_none());
        let (attempts, seen) = mpsc::channel();
        let (unblock, unblocked) = mpsc::channel::<()>();
        let mut is_full = true;
        let write = move |lines: &[u8]| {
            // The start looks at the output, maybe before there is a line.
            if lines.is_empty() {
                return Ok(());
            }
            attempts.send(String::from_utf8_lossy(lines).into_owned()).expect("the test waits");
            is_full = is_full && unblocked.try_recv().is_err();
            if is_full { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
        };
        audit.start(write).expect("a thread");
        audit.write(&Line { caller: "first".into(), ..Line::default() });
        let first = seen.recv().expect("an attempt");
        assert!(first.contains("first") && first.ends_with("}\n"), "{first}");
        assert_eq!(seen.recv(), Ok(first), "it is tried again");
        assert!(audit.problem().is_some_and(|why| why.contains("no storage space")));
        // More than the queue takes.
        let long = "x".repeat(1000);
        let lines = 2 * super::super::queue::CAPACITY / long.len();
        for _ in 0..lines {
            audit.write(&Line { caller: long.clone(), ..Line::default() });
        }
        unblock.send(()).expect("the thread runs");
        audit.finish();
        assert_eq!(audit.problem(), None);
        let all: String = seen.try_iter().collect();
        let written = all.matches(&long).count();
        assert!(written > 0 && written < lines);
        assert!(all.contains(&format!("\"missing\":{}}}", lines - written)), "they are counted");
    }
}
