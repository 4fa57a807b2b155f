//! Lines that wait for a thread of their own, which writes them. No other thread waits for the
//! program or the disk that takes them.
//!
//! The lines wait in a buffer of bounded size. Lines that find no room there are dropped and
//! counted. As soon as there is room again, the output reports how many.
//!
//! `tracing-appender` was the alternative. It bounds lines, not bytes, allocates memory for each
//! line, and does not report what it drops.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Bytes of lines that may wait. The thread may be writing as many again.
pub(super) const CAPACITY: usize = 1 << 20;

/// Where the lines of a queue go.
pub(super) trait Output {
    /// Writes these lines, which may be none. `false`: they are lost.
    fn write(&mut self, lines: &[u8]) -> bool;
    /// Reports dropped lines, in a line that may go to the same queue.
    fn report(&mut self, dropped: u64);
}

#[derive(Debug)]
pub(super) struct Queue {
    state: Mutex<State>,
    /// Signals that lines wait, or that all are written.
    changed: Condvar,
    /// Counts dropped lines in the metrics.
    count: fn(u64),
}

#[derive(Debug)]
struct State {
    waiting: Lines,
    /// Since when the thread has been writing the lines that it has taken.
    writing: Option<Instant>,
    /// The output is to be called, although no line waits.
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

    /// Lets the output look after itself, also while no line waits.
    pub(super) fn wake(&self) {
        self.lock().woken = true;
        self.changed.notify_all();
    }

    /// Writes all lines to `out`, without an end.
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
                // The queue is empty now, so it has room for this line.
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

    /// How long the output has been busy with the same lines.
    pub(super) fn delay(&self) -> Duration {
        self.lock().writing.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Waits until everything is written, but no longer than `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        let is_busy = |state: &mut State| state.writing.is_some() || state.waiting.count > 0;
        // After the limit, the process ends without the rest.
        drop(self.changed.wait_timeout_while(self.lock(), limit, is_busy));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
