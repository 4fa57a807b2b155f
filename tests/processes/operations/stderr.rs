//! A node whose standard error is a pipe that no program reads: it serves and ends like any other, and
//! reports the lines that it has dropped.

use std::io::{self, BufRead, BufReader, PipeReader};
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::process::{Client, free_port, wait};
use crate::support::programs::mmapd;

/// A node that has dropped log lines, because nothing was read from the pipe.
struct Muted {
    child: Child,
    port: u16,
    stderr: PipeReader,
    _dir: tempfile::TempDir,
}

impl Muted {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (stderr, pipe) = io::pipe().expect("a pipe");
        let port = free_port();
        let child = mmapd(&dir)
            .args(["--log-level", "trace", "--port", &port.to_string()])
            .stdout(Stdio::null())
            .stderr(pipe)
            .spawn()
            .expect("the binary starts");
        let node = Self { child, port, stderr, _dir: dir };
        wait("the node is ready", || {
            (Client::new(port).get("/readyz").ok()?.status == 200).then_some(())
        });
        let mut client = Client::new(port);
        let id = "x".repeat(128);
        wait("the node drops lines", || {
            for _ in 0..500 {
                assert_eq!(
                    client
                        .ask("GET", "/livez", &[("Request-Id", &id)], b"")
                        .expect("an answer")
                        .status,
                    200
                );
            }
            (node.dropped() > 0).then_some(())
        });
        assert_eq!(client.ask("PUT", "/v1/keys/a", &[], b"1").expect("an answer").status, 201);
        node
    }

    fn dropped(&self) -> u64 {
        let text = Client::new(self.port).get("/metrics").expect("an answer").text();
        let name = "mmapd_stderr_dropped_lines_total ";
        let number = text.lines().find_map(|line| line.strip_prefix(name));
        number.and_then(|number| number.parse().ok()).expect("a number")
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("a child of ours");
    }

    fn exit_code(&mut self) -> Option<i32> {
        let ended = || self.child.try_wait().expect("a child of ours");
        wait("the node ends", ended).code()
    }
}

impl Drop for Muted {
    fn drop(&mut self) {
        // It has usually ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_node_whose_lines_are_not_read_serves_and_ends() {
    let mut node = Muted::start();
    node.terminate();
    assert_eq!(node.exit_code(), Some(0));
}

#[test]
fn dropped_lines_are_reported_and_the_last_ones_are_written() {
    let mut node = Muted::start();
    let stderr = node.stderr.try_clone().expect("a pipe");
    let mut lines = BufReader::new(stderr).lines().map(|line| line.expect("text"));
    assert!(lines.any(|line| line.contains("log lines were dropped")));
    node.terminate();
    let last = lines.last().expect("a last line");
    assert!(last.contains("stopped"), "{last}");
    assert_eq!(node.exit_code(), Some(0));
}
