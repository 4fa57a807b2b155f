//! `mmapctl register`.

use std::fs;
use std::path::Path;
use std::process::Child;

use rustix::process::Signal;
use serde_json::json;

use super::jobs::{is_running, setup, signal, take};
use super::support::process::{Cluster, wait};
use super::support::timing::no_pauses;
use super::{Ctl, USAGE, answers, ended};

const SERVICE: &str =
    "trap 'exit 9' TERM; echo $$ >pid; echo >began; while [ -e pid ]; do sleep 0.05; done; exit 7";

fn register(ctl: &Ctl, dir: &Path, args: &[&str]) -> Child {
    let log = fs::File::create(dir.join("said")).expect("a file");
    let mut command = ctl.command(&["register", "web/a", "1", "web/b", "2"]);
    command.args(args).current_dir(dir).stderr(log).spawn().expect("it runs")
}

fn wait_for_keys(ctl: &Ctl, count: usize) {
    wait("the keys", || (ctl.json_lines(&["ls", "web/"]).len() == count).then_some(()));
}

fn wait_for_message(dir: &Path, part: &str) {
    wait(part, || fs::read_to_string(dir.join("said")).ok().filter(|it| it.contains(part)));
}

#[test]
fn keys_follow_the_check_and_leave_before_the_command_is_signalled() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let check = "--check=test -e healthy || { sleep 1000 & [ -s hung ] || echo $! >hung; wait; }";
    let child = register(
        &ctl,
        dir,
        &[check, "--interval=500ms", "--ttl=1h", "--drain=1h", "--", "sh", "-c", SERVICE],
    );
    take(dir, "began");
    wait_for_message(dir, "longer than --interval");
    assert!(ctl.json_lines(&["ls", "web/"]).is_empty());
    wait("the hung check is killed", || {
        (dir.join("hung").exists() && !is_running(dir, "hung")).then_some(())
    });
    let heal = || {
        fs::write(dir.join("healthy"), "").expect("a file");
        wait_for_keys(&ctl, 2);
    };
    heal();
    take(dir, "healthy");
    wait_for_keys(&ctl, 0);
    heal();

    signal(&child, Signal::TERM);
    wait_for_keys(&ctl, 0);
    assert!(is_running(dir, "pid"));
    signal(&child, Signal::TERM);
    assert_eq!(ended(child, dir).0, Some(9));
}

#[test]
fn an_outage_delays_neither_the_start_nor_the_stop() {
    let (mut cluster, ctl, dir) = setup();
    let dir = dir.path();
    let args = ["--drain=100ms", "--", "sh", "-c", SERVICE];
    cluster.nodes[0].kill();
    let child = register(&ctl, dir, &args);
    take(dir, "began");
    wait_for_message(dir, "cannot update the registration");
    cluster.nodes[0].start();
    wait_for_message(dir, "mmapctl: the registration is now up to date");
    assert_eq!(ctl.json_lines(&["ls", "web/"]).len(), 2);
    take(dir, "pid");
    assert_eq!(ended(child, dir).0, Some(7));
    wait_for_keys(&ctl, 0);

    let child = register(&ctl, dir, &args);
    take(dir, "began");
    wait_for_keys(&ctl, 2);
    cluster.nodes[0].kill();
    signal(&child, Signal::TERM);
    let (code, why) = ended(child, dir);
    assert!(code == Some(9) && why.contains("the keys may remain"), "{why}");
}

#[test]
fn the_warning_in_an_outage_mentions_the_lost_quorum() {
    no_pauses();
    for survivor_leads in [true, false] {
        let mut cluster = Cluster::start(3, "");
        let (leader, _) = cluster.leader_after(0);
        let survivor = if survivor_leads { leader } else { (leader + 1) % 3 };
        let endpoint = Ctl::of(&cluster).endpoints.swap_remove(survivor);
        (0..3).filter(|at| *at != survivor).for_each(|at| cluster.nodes[at].kill());
        assert_warning_mentions_quorum(endpoint);
    }
}

/// A leader without a quorum times out at about the same moment as the client, and can be first.
#[test]
fn the_warning_mentions_the_lost_quorum_if_the_node_times_out_first() {
    for (status, code, outcome) in
        [(504, "outcome-unknown", "unknown"), (503, "out-of-time", "not-applied")]
    {
        let problem = json!({
            "type": "about:blank", "title": "Timeout", "status": status, "code": code, "detail": "too late",
            "outcome": outcome, "retryable": true, "request_id": "1",
        });
        let (body, head) =
            (problem.to_string(), "Content-Type: application/problem+json\r\nConnection: close");
        let length = body.len();
        assert_warning_mentions_quorum(answers(format!(
            "HTTP/1.1 {status} Timeout\r\n{head}\r\nContent-Length: {length}\r\n\r\n{body}"
        )));
    }
}

fn assert_warning_mentions_quorum(endpoint: String) {
    let dir = tempfile::tempdir().expect("a directory");
    let child = register(&Ctl { endpoints: vec![endpoint] }, dir.path(), &["--ttl=1s"]);
    wait_for_message(dir.path(), "cannot update the registration");
    signal(&child, Signal::TERM);
    let (code, said) = ended(child, dir.path());
    let names_cause = said.contains("may have no quorum") || said.contains("no-leader");
    assert!(code == Some(0) && names_cause, "{said}");
}

#[test]
fn keys_leave_with_a_killed_command_before_its_child_exits() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let worker = SERVICE.replace("exit 9", "echo >terminated");
    let script = format!("({worker}) & until [ -e stop ]; do sleep 0.05; done; kill $$");
    let child = register(&ctl, dir, &["--ttl=1h", "--", "sh", "-c", &script]);
    take(dir, "began");
    wait_for_keys(&ctl, 2);
    fs::write(dir.join("stop"), "").expect("a file");
    wait_for_keys(&ctl, 0);
    take(dir, "terminated");
    take(dir, "pid");
    assert_eq!(ended(child, dir).0, Some(143));
}

#[test]
fn only_keys_that_ended_with_a_lease_are_written_again() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let child = register(&ctl, dir, &["--ttl=6s"]);
    wait_for_keys(&ctl, 2);
    ctl.says(&["lease", "revoke", &ctl.json(&["get", "web/a"])["lease"].to_string()]);
    wait_for_keys(&ctl, 2);

    ctl.says(&["del", "web/a"]);
    ctl.says(&["lease", "grant", "1h", "--id=99"]);
    ctl.says(&["put", "web/b", "successor", "--lease=99"]);
    wait_for_message(dir, "was deleted");
    wait_for_message(dir, "has overwritten");
    assert_eq!(ctl.says(&["get", "web/b"]), "successor");
    ctl.says(&["lease", "revoke", "99"]);
    wait_for_keys(&ctl, 1);
    assert_eq!(ctl.says(&["get", "web/b"]), "2");
    signal(&child, Signal::TERM);
    assert_eq!(ended(child, dir).0, Some(0));

    for wrong in [&["./web"][..], &["a", "2"], &["", "2"], &["--ttl=1ms"], &["--check="]] {
        let args = [&["register", "a", "1"], wrong, &["--", "echo", "ran"]].concat();
        assert_eq!(ctl.fails(&args).0, USAGE, "{wrong:?}");
    }
}

#[test]
fn a_restored_key_is_registered_again() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let healthy = dir.join("healthy");
    fs::write(&healthy, "").expect("a file");
    let child = register(&ctl, dir, &["--ttl=15s", "--check=test -e healthy", "--interval=1s"]);
    wait_for_keys(&ctl, 2);
    let deletion = ctl.json(&["del", "--prefix", "web/"])["revision"].to_string();
    wait_for_message(dir, "\"web/b\" was deleted");
    ctl.says(&["undo", &deletion]);
    wait_for_keys(&ctl, 2);
    // The checks usually fail before the next renewal.
    take(dir, "healthy");
    wait_for_keys(&ctl, 0);
    fs::write(&healthy, "").expect("a file");
    wait_for_keys(&ctl, 2);
    signal(&child, Signal::TERM);
    assert_eq!(ended(child, dir).0, Some(0));
}

#[test]
fn sigquit_drains_and_a_survivor_is_registered_again() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let script = format!("ulimit -c 0; trap 'echo >dumped' QUIT; {SERVICE}");
    let args = ["--drain=1h", "--check=true", "--interval=500ms", "--", "sh", "-c", &script];
    let child = register(&ctl, dir, &args);
    take(dir, "began");
    wait_for_keys(&ctl, 2);
    signal(&child, Signal::QUIT);
    wait_for_keys(&ctl, 0);
    assert!(!dir.join("dumped").exists());
    signal(&child, Signal::QUIT);
    take(dir, "dumped");
    wait_for_keys(&ctl, 2);

    // SIGQUIT does not end the drain of another signal.
    signal(&child, Signal::TERM);
    wait_for_keys(&ctl, 0);
    signal(&child, Signal::QUIT);
    take(dir, "dumped");
    signal(&child, Signal::TERM);
    assert_eq!(ended(child, dir).0, Some(9));
}

#[test]
fn the_rust_clients_registration_ends_when_it_is_dropped() -> Result<(), client::Error> {
    let (_cluster, ctl, _dir) = setup();
    let client = client::Client::new(&ctl.endpoints)?.scoped("web/");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let registration = client.register("a", "1", std::time::Duration::from_hours(1)).await?;
        assert!(registration.is_active());
        assert_eq!(ctl.says(&["get", "web/a"]), "1");
        drop(registration);
        client.released().await;
        assert!(client.get("a").await?.is_none());
        Ok(())
    })
}
