//! Pauses nodes at random, as an overloaded machine does, to find tests that depend on its speed.
//! `PAUSE_LOG` turns this on, and names the file that gets a line for each pause.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::Write as _;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

const PAUSE_MAX_MS: u64 = 3_000;
const GAP_MAX_MS: u64 = 20_000;

/// Pauses a child process until it is dropped, which must happen before the child is reaped.
#[derive(Debug)]
pub(super) struct Pauser {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Pauser {
    pub(super) fn start(child: Pid, node: u64) -> Option<Self> {
        let log = File::options().create(true).append(true).open(std::env::var_os("PAUSE_LOG")?);
        let mut log = log.expect("PAUSE_LOG is writable");
        let test = thread::current().name().unwrap_or("a thread").to_owned();
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let wait = |ms| stopped.recv_timeout(Duration::from_millis(ms));
            // Most tests are short, so the first pause tends to come early.
            let mut gap = random_below(GAP_MAX_MS) >> random_below(9);
            while wait(gap) == Err(RecvTimeoutError::Timeout) {
                let pause = random_below(PAUSE_MAX_MS);
                let line = format!("{test}: node {node} ran {gap} ms, and pauses for {pause} ms\n");
                log.write_all(line.as_bytes()).expect("PAUSE_LOG is writable");
                kill_process(child, Signal::STOP).expect("a child of ours");
                let is_dropped = wait(pause).is_ok();
                kill_process(child, Signal::CONT).expect("a child of ours");
                if is_dropped {
                    return;
                }
                gap = PAUSE_MAX_MS + random_below(GAP_MAX_MS - PAUSE_MAX_MS);
            }
        });
        Some(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Pauser {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(thread::panicking() || matches!(ended, Some(Ok(()))), "pausing a node failed");
    }
}

fn random_below(bound: u64) -> u64 {
    RandomState::new().hash_one(0) % bound
}
