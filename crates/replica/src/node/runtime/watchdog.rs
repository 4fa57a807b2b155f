//! Notices a step of the core that does not return, for example on a frozen file system.
//!
//! The core writes files within its steps, on whichever thread runs them. While such a call blocks,
//! the core runs no ticks, and so cannot send its clients away itself. A thread outside the core
//! therefore checks regularly whether the same step is still running:
//!
//! * As soon as a step waits, the [`Relief`] puts other workers in the place of the blocked one.
//! * After [`stall_limit_us`], the node becomes [`Unavailable::Blocked`], unless no other voter could
//!   serve its clients. The core revokes that at the end of its next step.
//!
//! The watchdog counts its checks instead of reading a clock, so a pause of the whole process counts
//! as one check. A check does not count if the step only lacks CPU time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use tokio::sync::watch;

use super::status::Status;
use engine::{Unavailable, stall_limit_us};
use store::KernelThread;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Keeps the async runtimes serving although one of their workers may be blocked in a step.
pub(crate) type Relief = Box<dyn Fn() + Send>;

/// Identifies a running step: its number in the upper half, and its thread in the lower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step(u64);

impl Step {
    const NONE: Self = Self(u64::MAX);

    fn new(number: u32, thread: KernelThread) -> Self {
        Self((u64::from(number) << 32) | u64::from(thread.0))
    }

    fn thread(self) -> KernelThread {
        KernelThread(u32::try_from(self.0 & u64::from(u32::MAX)).expect("half of the bits"))
    }
}

/// Shows the running step to the watchdog, which ends when this is dropped.
#[derive(Debug)]
pub(super) struct StepMarker {
    running: Arc<AtomicU64>,
    number: u32,
    _alive: mpsc::Sender<()>,
}

impl StepMarker {
    pub(super) fn begin(&mut self) {
        self.number = self.number.wrapping_add(1);
        self.running.store(Step::new(self.number, KernelThread::current()).0, Ordering::Relaxed);
    }

    pub(super) fn end(&self) {
        self.running.store(Step::NONE.0, Ordering::Relaxed);
    }
}

/// What a check finds, compared with the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    /// No step is running, or a new one.
    Progress,
    /// The same step, whose thread is running or waits for a CPU.
    Runnable,
    /// The same step, whose thread sleeps in the kernel.
    Waiting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Fine,
    /// The node keeps its clients, but needs relief.
    Delayed,
    /// The node needs relief, and sends its clients away.
    Blocked,
}

/// Adds a finding to the time for which the running step has `waited`, and judges the sum.
fn judge(
    waited: Duration,
    finding: Finding,
    limit: Duration,
    has_other_voters: bool,
) -> (Duration, Verdict) {
    let waited = match finding {
        Finding::Progress => Duration::ZERO,
        Finding::Runnable => waited,
        Finding::Waiting => waited + CHECK_INTERVAL,
    };
    let verdict = if waited.is_zero() {
        Verdict::Fine
    } else if waited >= limit && has_other_voters {
        Verdict::Blocked
    } else {
        Verdict::Delayed
    };
    (waited, verdict)
}

fn limit(election_timeout: Duration) -> Duration {
    Duration::from_micros(stall_limit_us(
        election_timeout.as_micros().try_into().unwrap_or(u64::MAX),
    ))
}

pub(crate) struct Watchdog {
    pub(crate) election_timeout: Duration,
    pub(crate) status: watch::Receiver<Arc<Status>>,
    pub(crate) unavailable: watch::Sender<Option<Unavailable>>,
    pub(crate) relief: Arc<Mutex<Option<Relief>>>,
}

impl Watchdog {
    /// Returns the core's marker, and the body of the watchdog's thread.
    pub(super) fn prepare(self) -> (StepMarker, impl FnOnce() + Send) {
        let running = Arc::new(AtomicU64::new(Step::NONE.0));
        let (_alive, alive) = mpsc::channel();
        let marker = StepMarker { running: Arc::clone(&running), number: 0, _alive };
        (marker, move || self.run(&running, &alive))
    }

    fn run(&self, running: &AtomicU64, alive: &mpsc::Receiver<()>) {
        let current = || Step(running.load(Ordering::Relaxed));
        let limit = limit(self.election_timeout);
        let (mut previous, mut waited) = (Step::NONE, Duration::ZERO);
        while alive.recv_timeout(CHECK_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            let step = current();
            let finding = if step == Step::NONE || step != previous {
                Finding::Progress
            } else if step.thread().is_runnable() {
                Finding::Runnable
            } else {
                Finding::Waiting
            };
            let verdict;
            (waited, verdict) = judge(waited, finding, limit, self.has_other_voters());
            previous = step;
            // The step may have ended while this thread was preempted.
            if verdict == Verdict::Blocked && current() == step {
                self.send_clients_away();
            }
            if verdict != Verdict::Fine
                && let Some(relief) = &*self.relief.lock().unwrap_or_else(PoisonError::into_inner)
            {
                relief();
            }
        }
        // The relief may hold a worker, which the runtime's shutdown would wait for.
        self.relief.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    fn has_other_voters(&self) -> bool {
        self.status.borrow().members.iter().any(|member| member.voter && !member.is_self)
    }

    fn send_clients_away(&self) {
        let cause = Unavailable::Blocked;
        if self.unavailable.send_if_modified(|old| old.replace(cause) != Some(cause)) {
            telemetry::log!(ERROR, %cause, "not serving clients");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Finding::{Progress, Runnable, Waiting};
    use super::Verdict::{Blocked, Delayed, Fine};
    use super::*;

    #[test]
    fn only_a_step_that_waits_for_seconds_sends_clients_away() {
        let (default, long) = (Duration::from_millis(500), Duration::from_secs(2));
        type Findings = &'static [(Finding, usize)];
        let cases: [(&str, Findings, Duration, bool, Verdict); 12] = [
            ("idle or busy", &[(Progress, 100)], default, true, Fine),
            ("a slow write", &[(Waiting, 1)], default, true, Delayed),
            ("just under 3 s", &[(Waiting, 11)], default, true, Delayed),
            ("frozen for 3 s", &[(Waiting, 12)], default, true, Blocked),
            ("thawed", &[(Waiting, 100), (Progress, 1)], default, true, Fine),
            (
                "two slow steps",
                &[(Waiting, 11), (Progress, 1), (Waiting, 11)],
                default,
                true,
                Delayed,
            ),
            ("starved", &[(Runnable, 100)], default, true, Fine),
            ("starved, and a slow write", &[(Runnable, 100), (Waiting, 1)], default, true, Delayed),
            (
                "a driver retries",
                &[(Waiting, 6), (Runnable, 1), (Waiting, 6)],
                default,
                true,
                Blocked,
            ),
            ("the only voter", &[(Waiting, 100)], default, false, Delayed),
            ("under four election timeouts", &[(Waiting, 31)], long, true, Delayed),
            ("four election timeouts", &[(Waiting, 32)], long, true, Blocked),
        ];
        for (name, findings, election_timeout, has_other_voters, expected) in cases {
            let findings = findings.iter().flat_map(|(it, times)| std::iter::repeat_n(*it, *times));
            let (_, verdict) = findings.fold((Duration::ZERO, Fine), |(waited, _), finding| {
                judge(waited, finding, limit(election_timeout), has_other_voters)
            });
            assert_eq!(verdict, expected, "{name}");
        }
    }
}
