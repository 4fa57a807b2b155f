//! A queue of log lines with a dedicated writer thread, so that no other thread blocks on a slow
//! pipe or disk.
//!
//! The buffer is bounded. Lines that do not fit are dropped, and their number is reported once the
//! buffer has drained.
//!
//! `tracing-appender` was the alternative. It bounds lines, not bytes, allocates memory for each
//! line, and does not report what it drops.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Maximum queued bytes. The writer thread may hold the same amount again.
pub(super) const CAPACITY: usize = 1 << 20;

/// Where the lines of a queue go.
pub(super) trait Output {
    /// Writes `lines`, which may be empty. Returns `false` if they were lost.
    fn write(&mut self, lines: &[u8]) -> bool;
    /// Reports dropped lines, in a line that may go to the same queue.
    fn report(&mut self, dropped: u64);
}

#[derive(Debug)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Signalled when lines are queued, and when all have been written.
    changed: Condvar,
    /// Counts dropped lines in the metrics.
    count: fn(u64),
}

#[derive(Debug)]
struct State {
    waiting: Lines,
    /// When the write in progress started.
    writing: Option<Instant>,
    /// The output must be called even if the queue is empty.
    woken: bool,
    /// Lines dropped since the last report.
    dropped: u64,
}

#[derive(Debug)]
struct Lines {
    bytes: Vec<u8>,
    count: u64,
}

impl Lines {
    const fn new() -> Self {
        Self { bytes: Vec::new(), count: 0 }
    }
}

impl Queue {
    pub(super) const fn new(count: fn(u64)) -> Self {
        let state = State { waiting: Lines::new(), writing: None, woken: false, dropped: 0 };
        Self { state: Mutex::new(state), changed: Condvar::new(), count }
    }

    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.waiting.bytes.len() + line.len() > CAPACITY {
            drop(state);
            self.count_dropped(1);
            return;
        }
        let sleeps = state.waiting.count == 0 && state.writing.is_none();
        state.waiting.bytes.extend_from_slice(line);
        state.waiting.count += 1;
        drop(state);
        if sleeps {
            self.changed.notify_all();
        }
    }

    /// Calls the output even if the queue is empty, for instance so that it can reopen its file.
    pub(super) fn wake(&self) {
        self.lock().woken = true;
        self.changed.notify_all();
    }

    /// Writes queued lines to `out`. Never returns.
    pub(super) fn run(&self, mut out: impl Output) {
        let (mut lines, mut works) = (Lines::new(), true);
        loop {
            let is_idle = |state: &mut State| state.waiting.count == 0 && !state.woken;
            let state = self.changed.wait_while(self.lock(), is_idle);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            std::mem::swap(&mut state.waiting, &mut lines);
            (state.writing, state.woken) = (Some(Instant::now()), false);
            let dropped = if works { std::mem::take(&mut state.dropped) } else { 0 };
            drop(state);
            if dropped > 0 {
                // The queue was just emptied, so this report fits.
                out.report(dropped);
            }
            works = out.write(&lines.bytes);
            if !works {
                self.count_dropped(lines.count);
            }
            lines.bytes.clear();
            lines.count = 0;
            self.lock().writing = None;
            self.changed.notify_all();
        }
    }

    fn count_dropped(&self, lines: u64) {
        self.lock().dropped += lines;
        (self.count)(lines);
    }

    /// Lines dropped since the last report.
    pub(super) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// How long the write in progress has taken so far.
    pub(super) fn delay(&self) -> Duration {
        self.lock().writing.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits until everything is written, but no longer than `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        let is_busy = |state: &mut State| state.writing.is_some() || state.waiting.count > 0;
        // On timeout, the process exits and the remaining lines are lost.
        drop(self.changed.wait_timeout_while(self.lock(), limit, is_busy));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
