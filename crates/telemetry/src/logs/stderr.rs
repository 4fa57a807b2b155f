//! Writes lines to standard error from a thread of its own, through a [`Queue`]. No other thread
//! waits for the program that reads them.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, ErrorKind, Write};
use std::panic::PanicHookInfo;
use std::sync::Once;
use std::thread;
use std::time::Duration;

use super::queue::{Output, Queue};
use crate::metrics;

/// How long [`finish`] waits for the reader.
const LAST_LINES: Duration = Duration::from_secs(2);
/// The pause before another attempt, if another program has made standard error non-blocking.
const RETRY: Duration = Duration::from_millis(10);

static STDERR: Queue = Queue::new(count_dropped);

/// Queues whole lines for standard error. Writing to it never blocks and never fails.
#[derive(Clone, Copy, Debug)]
pub struct Stderr(&'static Queue);

/// A writer for standard error that never blocks. The first call starts the thread that writes.
/// From then on, panics are reported the same way.
///
/// # Panics
/// If the thread cannot be spawned.
#[must_use]
pub fn stderr() -> Stderr {
    static START: Once = Once::new();
    START.call_once(|| {
        let write = || STDERR.run(Pipe(io::stderr()));
        thread::Builder::new().name("stderr".into()).spawn(write).expect("a thread for the logs");
        std::panic::set_hook(Box::new(report_panic));
    });
    Stderr(&STDERR)
}

/// Waits until everything is written, but no longer than two seconds. Call it last.
pub fn finish() {
    STDERR.flush(LAST_LINES);
}

/// Replaces the default panic hook, which blocks if nobody reads standard error and would keep the
/// process from exiting.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("without a name");
    let mut text = format!("thread '{name}' {panic}\n");
    let trace = Backtrace::capture();
    if trace.status() == BacktraceStatus::Captured {
        text.push_str(&trace.to_string());
    }
    STDERR.push(text.as_bytes());
    // If this is the main thread, the process ends at once.
    finish();
}

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Standard error, as the output of a queue.
struct Pipe<W>(W);

impl<W: Write> Output for Pipe<W> {
    fn write(&mut self, lines: &[u8]) -> bool {
        write_all(&mut self.0, lines).is_ok()
    }

    fn report(&mut self, dropped: u64) {
        crate::log!(WARN, lines = dropped, "log lines were dropped: standard error was full");
    }
}

fn count_dropped(lines: u64) {
    metrics::install().dropped_log_lines.increment(lines);
}

fn write_all(out: &mut impl Write, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match out.write(bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => thread::park_timeout(RETRY),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::super::queue::CAPACITY;
    use super::*;

    const LINE: usize = 1000;

    /// The number of a whole line that the test has written.
    fn number(line: &str) -> Option<usize> {
        line.trim_end_matches('.').parse().ok().filter(|_| line.len() + 1 == LINE)
    }

    #[test]
    fn a_full_pipe_blocks_no_writer_and_lost_lines_are_reported() {
        let (reader, pipe) = io::pipe().expect("a pipe");
        let queue: &'static Queue = Box::leak(Box::new(Queue::new(count_dropped)));
        thread::spawn(move || {
            let lines =
                tracing_subscriber::fmt().with_ansi(false).with_writer(move || Stderr(queue));
            tracing::subscriber::with_default(lines.finish(), || queue.run(Pipe(pipe)));
        });
        let line = |number: usize| format!("{number:.<width$}\n", width = LINE - 1);
        // The thread is stuck with these before a line is dropped, so there is only one report.
        let first = CAPACITY / LINE;
        let many: String = (0..first).map(line).collect();
        Stderr(queue).write_all(many.as_bytes()).expect("it never fails");
        let mut reader = BufReader::new(reader);
        reader.fill_buf().expect("the thread writes");
        // More than the pipe, the thread and the queue take together.
        let written = 4 * CAPACITY / LINE;
        for number in first..written {
            Stderr(queue).write_all(line(number).as_bytes()).expect("it never fails");
        }
        queue.flush(Duration::from_millis(1)); // it returns, although no client reads
        let dropped = usize::try_from(queue.dropped()).expect("few");
        assert!(dropped > 0 && dropped < written);

        let mut lines = reader.lines().map(|line| line.expect("text"));
        let (mut seen, mut report) = (Vec::new(), None);
        while report.is_none() {
            let line = lines.next().expect("the pipe stays open");
            match number(&line) {
                Some(number) => seen.push(number),
                None => report = Some(line),
            }
        }
        assert_eq!(seen.len(), written - dropped);
        assert!(seen.is_sorted());
        assert!(report.is_some_and(|line| line.contains(&format!("lines={dropped}"))));
        Stderr(queue).write_all(b"the next line\n").expect("it never fails");
        assert_eq!(lines.next().as_deref(), Some("the next line"));
        queue.flush(LAST_LINES);
        assert_eq!(queue.delay(), Duration::ZERO);
    }
}
