//! Reads from a destination that is slow for each request, and may fail for minutes.
//!
//! Objects are requested ahead of their use, but only the object that the caller waits for causes
//! retries. So the failure of an object that is never used has no effect.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::bucket::{Bucket, runtime};
use crate::limits::Budget;
use archive_engine::Fault;
use archive_engine::inventory::Listed;
use replica::tasks;

const AHEAD_OBJECTS: usize = 64;
/// How long an outage may last.
const PATIENCE: Duration = Duration::from_secs(300);
/// The same for a destination that has never responded, whose address is probably wrong.
const FIRST_PATIENCE: Duration = Duration::from_secs(3);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);
const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// What a restore reports while it runs.
#[derive(Debug)]
pub enum Progress {
    /// About this many bytes will be read. It starts again after an unreadable full backup.
    Started(u64),
    Read(u64),
    /// The destination is failing, and the restore waits for it.
    Retrying(String),
    Warning(String),
}

pub(crate) type Report<'a> = &'a dyn Fn(Progress);

/// The pause before the next attempt, or `None` to give up.
fn backoff(outage: Duration, has_responded: bool) -> Option<Duration> {
    let patience = if has_responded { PATIENCE } else { FIRST_PATIENCE };
    (outage < patience).then(|| (outage / 4).clamp(PAUSE_MIN, PAUSE_MAX))
}

#[derive(Clone)]
pub(crate) struct Source<'a> {
    pub(crate) bucket: Bucket,
    pub(crate) report: Report<'a>,
    pub(crate) budget: Budget,
    suppresses_warnings: Cell<bool>,
    has_succeeded: Cell<bool>,
    /// Outlasts an operation that gave up, so that its fallbacks do not each wait again.
    failing_since: Cell<Option<Instant>>,
    noticed_at: Cell<Option<Instant>>,
}

impl<'a> Source<'a> {
    pub(crate) fn new(bucket: Bucket, report: Report<'a>) -> Self {
        Self {
            bucket,
            report,
            budget: Budget::MAX,
            suppresses_warnings: Cell::new(false),
            has_succeeded: Cell::new(false),
            failing_since: Cell::new(None),
            noticed_at: Cell::new(None),
        }
    }

    pub(crate) fn warn(&self, text: impl Into<String>) {
        if !self.suppresses_warnings.get() {
            (self.report)(Progress::Warning(text.into()));
        }
    }

    /// For reading a point that the user has not asked for.
    pub(crate) fn without_warnings<T>(&self, read: impl FnOnce() -> T) -> T {
        let before = self.suppresses_warnings.replace(true);
        let result = read();
        self.suppresses_warnings.set(before);
        result
    }

    /// See [`Bucket::archives`].
    pub(crate) fn archives(&self) -> Result<Vec<Self>, Fault> {
        let buckets = self.retry(|| self.bucket.archives())?;
        Ok(buckets.into_iter().map(|bucket| Self { bucket, ..self.clone() }).collect())
    }

    /// All objects, sorted by name.
    pub(crate) fn list(&self) -> Result<Vec<Listed>, Fault> {
        let mut listed = Vec::new();
        let mut advance = || {
            let before = listed.len();
            match self.bucket.continue_listing(&mut listed) {
                Err(Fault::Unavailable(_)) if listed.len() > before => Ok(false),
                result => result.map(|()| true),
            }
        };
        while !self.retry(&mut advance)? {}
        Ok(listed)
    }

    /// Prepares to read `objects`, given by name and size, in this order. The first `expected` will
    /// probably be needed. Beyond them, the read-ahead grows with the number that were read.
    pub(crate) fn read_ahead<'s>(
        &'s self,
        objects: Vec<(&'s str, u64)>,
        expected: usize,
    ) -> ReadAhead<'s> {
        ReadAhead { source: self, objects, expected, next: 0, requests: VecDeque::new() }
    }

    pub(crate) fn retry<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        loop {
            let why = match attempt() {
                Err(Fault::Unavailable(why)) => why,
                result => {
                    self.has_succeeded.set(true);
                    self.failing_since.set(None);
                    return result;
                }
            };
            let since = self.failing_since.get().unwrap_or_else(Instant::now);
            self.failing_since.set(Some(since));
            let has_responded = self.has_succeeded.get() || self.bucket.has_responded();
            let Some(pause) = backoff(since.elapsed(), has_responded) else {
                let seconds = since.elapsed().as_secs();
                return Err(Fault::Unavailable(format!("{why} (retried for {seconds} s)")));
            };
            let is_due = self.noticed_at.get().is_none_or(|at| at.elapsed() >= NOTICE_INTERVAL);
            if has_responded && is_due {
                self.noticed_at.set(Some(Instant::now()));
                let left = PATIENCE.saturating_sub(since.elapsed()).as_secs_f64().round();
                (self.report)(Progress::Retrying(format!("{why}; retrying for up to {left} s")));
            }
            runtime().block_on(async { tokio::time::sleep(pause).await });
        }
    }
}

/// See [`Source::read_ahead`].
pub(crate) struct ReadAhead<'a> {
    source: &'a Source<'a>,
    objects: Vec<(&'a str, u64)>,
    expected: usize,
    /// The position in `objects` of the first of `requests`.
    next: usize,
    requests: VecDeque<Request>,
}

impl ReadAhead<'_> {
    /// The stored bytes of an object. The objects before it are skipped.
    pub(crate) fn read(&mut self, name: &str) -> Result<Bytes, Fault> {
        let skipped = self.objects[self.next..].iter().position(|(listed, _)| *listed == name);
        self.advance(skipped.ok_or_else(|| Fault::Missing(name.into()))?);
        let source = self.source;
        let mut is_retry = false;
        let content = source.retry(|| {
            if std::mem::replace(&mut is_retry, true) {
                self.repeat_failed();
            }
            self.fill();
            let done = runtime().block_on(&mut self.requests[0].result);
            done.map_err(|_| Fault::Denied(format!("the request for {name} was aborted")))?
        });
        self.advance(1);
        content
    }

    fn advance(&mut self, objects: usize) {
        self.requests.drain(..objects.min(self.requests.len()));
        self.next += objects;
    }

    fn fill(&mut self) {
        let ahead = self.expected.checked_sub(self.next + 1);
        let most = 1 + ahead.unwrap_or_else(|| self.next + 1 - self.expected);
        let count = window(&self.objects[self.next..], most, self.source.budget);
        for (name, _) in self.objects[self.next..][..count].iter().skip(self.requests.len()) {
            self.requests.push_back(Request::start(&self.source.bucket, name));
        }
    }

    /// An outage fails all requests in flight, and repeating them one by one would be slow.
    fn repeat_failed(&mut self) {
        for (request, (name, _)) in self.requests.iter_mut().zip(&self.objects[self.next..]) {
            if request.is_retryable.load(Relaxed) {
                *request = Request::start(&self.source.bucket, name);
            }
        }
    }
}

/// How many of `objects` may be in memory at once: at least one, and at most `most`.
fn window(objects: &[(&str, u64)], most: usize, budget: Budget) -> usize {
    let mut total = 0_u64;
    let fits = |(_, bytes): &&(&str, u64)| {
        total = total.saturating_add(*bytes);
        total <= budget.ahead_bytes
    };
    objects.iter().take(most.min(AHEAD_OBJECTS)).take_while(fits).count().max(1)
}

/// One attempt to read an object. Dropping it cancels the attempt.
struct Request {
    task: JoinHandle<()>,
    result: oneshot::Receiver<Result<Bytes, Fault>>,
    is_retryable: Arc<AtomicBool>,
}

impl Request {
    fn start(bucket: &Bucket, name: &str) -> Self {
        let (sender, result) = oneshot::channel();
        let is_retryable = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_retryable);
        let bucket = bucket.clone();
        let name = name.to_owned();
        let task = tasks::spawn_on(runtime().handle(), async move {
            let content = bucket.fetch(&name).await.map(|it| Bytes::from_owner(Lent(it)));
            flag.store(matches!(content, Err(Fault::Unavailable(_))), Relaxed);
            drop(sender.send(content));
        });
        Self { task, result, is_retryable }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A buffer that returns to the runtime's thread, which allocated it. The allocator does not reuse
/// large blocks that another thread has freed, so memory would grow with the backup.
struct Lent(Bytes);

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let buffer = std::mem::take(&mut self.0);
        tasks::spawn_on(runtime().handle(), async move { drop(buffer) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_destination_that_has_responded_is_awaited_for_minutes() {
        let seconds = Duration::from_secs;
        assert_eq!(backoff(Duration::ZERO, false), Some(PAUSE_MIN));
        assert_eq!(backoff(seconds(8), false), None);
        assert_eq!(backoff(seconds(8), true), Some(seconds(2)));
        assert_eq!(backoff(seconds(240), true), Some(PAUSE_MAX));
        assert_eq!(backoff(PATIENCE, true), None);
    }

    #[test]
    fn the_read_ahead_is_bounded_in_objects_and_bytes() {
        let objects = |bytes| vec![("", bytes); 1000];
        assert_eq!(window(&objects(100), 1000, Budget::MAX), AHEAD_OBJECTS);
        assert_eq!(window(&objects(100), 3, Budget::MAX), 3);
        assert_eq!(window(&objects(8 << 20), 1000, Budget::MAX), 8);
        assert_eq!(window(&objects(u64::MAX), 1000, Budget::MAX), 1);
    }
}
