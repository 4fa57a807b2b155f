//! Tells a thread that waits, for example for a disk, from one that only lacks CPU time.

/// The kernel's ID of a thread of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KernelThread(pub u32);

impl KernelThread {
    /// The calling thread. Only a thread's first call makes a system call.
    #[inline]
    #[must_use]
    pub fn current() -> Self {
        thread_local!(static ID: u32 = crate::platform::thread_id());
        Self(ID.with(|id| *id))
    }

    /// Whether the thread is running or waits for a CPU. `false` without `/proc`, as on macOS.
    #[must_use]
    pub fn is_runnable(self) -> bool {
        let stat = std::fs::read(format!("/proc/self/task/{}/stat", self.0)).unwrap_or_default();
        // Field 3 of proc_pid_stat(5). Field 2 is a name in parentheses, which may have any characters.
        stat.rsplit(|byte| *byte == b')').next().is_some_and(|rest| rest.starts_with(b" R"))
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::sync::mpsc;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_thread_is_runnable_until_it_waits() {
        let ((report, reported), (_hold, held)) = (mpsc::channel(), mpsc::channel::<()>());
        let waiter = std::thread::Builder::new().name("a) R (b".into()).spawn(move || {
            let thread = KernelThread::current();
            report.send((thread, thread.is_runnable())).unwrap();
            held.recv()
        });
        drop(waiter.unwrap());
        let (thread, was_runnable) = reported.recv().unwrap();
        assert!(was_runnable && thread != KernelThread::current());
        let deadline = Instant::now() + Duration::from_mins(1);
        while thread.is_runnable() {
            assert!(Instant::now() < deadline, "a waiting thread counts as runnable");
            std::thread::yield_now();
        }
    }
}
