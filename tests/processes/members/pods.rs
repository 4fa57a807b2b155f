//! What an orchestrator relies on: readiness during a rollout, and signals to PID 1.

use std::fs::{self, File};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal};

use crate::harness::skip::require;
use crate::support::process::{Client, Node, free_port, send_signal, wait};
use crate::support::programs::{MMAPD, isolated};
use crate::support::proxy::{Held, Proxy};

#[test]
fn a_restarted_node_is_ready_once_the_voters_reach_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let ports = [(); 3].map(|()| free_port());
    let gates = ports.map(|port| Proxy::start(([127, 0, 0, 1], port).into()));
    let url = |at: usize| gates[at].url().replace("127.0.0.1", "localhost");
    let peers = format!("1={},2={},3={}", url(0), url(1), url(2));
    let mut nodes = [0, 1, 2].map(|at| {
        let id = (at + 1).to_string();
        let args = ["--id", &id, "--port", &ports[at].to_string(), "--advertise", &url(at)];
        let mut node = Node::new(at as u64 + 1, ports[at], &dir.path().join(&id), &args);
        node.env.push(("MMAPD_PEERS".into(), peers.clone().into()));
        node.env.push(("MMAPD_CLUSTER__AUTOMATIC".into(), "true".into()));
        node.spawn();
        node
    });
    nodes.iter_mut().for_each(Node::wait_ready);
    let confirms = |node: &Node, query: &str| {
        node.client().get(&format!("/v1/raft/reach?{query}")).expect("a response").status
    };
    assert_eq!(confirms(&nodes[0], "from=2&to=3"), 422, "an address leads to the wrong member");
    nodes[2].kill();
    assert_eq!(confirms(&nodes[0], "from=1&to=3"), 422);
    wait("a write without node 3", || nodes[0].client().put("k", "v").ok()?.revision());

    // Raft's messages arrive, but not the requests by which the voters confirm.
    gates[2].hold(Held::From("GET /v1/status"));
    nodes[2].spawn();
    let response = wait("the reason", || {
        let response = nodes[2].client().get("/readyz").ok()?;
        (response.status == 200 || response.text().contains("node 1 has not confirmed"))
            .then_some(response)
    });
    assert_eq!(response.status, 503);
    wait("a read meanwhile", || nodes[2].client().read("k").ok().filter(|it| it.text() == "v"));
    gates[2].hold(Held::Nothing);
    nodes[2].wait_ready();
}

#[test]
fn sigterm_ends_pid_1_during_and_after_its_startup() {
    let unshare = || {
        let mut command = isolated("unshare");
        command.args(["--pid", "--kill-child"]);
        command
    };
    let works = unshare().arg("true").status().is_ok_and(|it| it.success());
    let Some(()) = require("root", works.then_some(()).ok_or("no PID namespace".into())) else {
        return;
    };
    for (is_stuck, code) in [(true, 143), (false, 0)] {
        let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
        let config = dir.path().join("node.toml");
        assert!(isolated("mkfifo").arg(&config).status().expect("it runs").success());
        let mut parent = unshare()
            .args([MMAPD, "--config=node.toml", &format!("--port={port}")])
            .current_dir(&dir)
            .stderr(File::create(dir.path().join("log")).expect("a file"))
            .spawn()
            .expect("it runs");
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let pipe = wait("the node reads its config file", || {
            rustix::fs::open(&config, flags, Mode::empty()).ok()
        });
        if !is_stuck {
            drop(pipe);
            wait("the node is ready", || {
                Client::new(port).get("/readyz").ok().filter(|it| it.status == 200)
            });
        }
        let child = fs::read_to_string(format!("/proc/{0}/task/{0}/children", parent.id()));
        let child = child.expect("its children").trim().parse().ok().and_then(Pid::from_raw);
        send_signal(child.expect("one child"), Signal::TERM);
        assert_eq!(wait("the exit", || parent.try_wait().ok()?).code(), Some(code));
    }
}
