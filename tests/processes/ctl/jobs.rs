//! `mmapctl lock run`: scheduled jobs, supervision, and etcd's locks.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Child, ChildStdin, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value as Json;

use super::support::process::{Cluster, wait, wait_for_newest_rules};
use super::support::timing::no_pauses;
use super::terminal::terminal_command;
use super::{Ctl, FAILURE, NOT_FOUND, PRECONDITION, UNAVAILABLE, USAGE};
use super::{ended, let_children_receive_sighup, runs, text, under_lock};
use crate::support::programs::{MMAPCTL, isolated};

/// A worker below a shell. It survives signals, until its file `pid` is deleted.
const WORKER: &str = r#"echo $PPID >supervisor; echo $$ >shell; trap : USR1; sh -c '
    trap "echo >terminated" TERM; trap "echo >reopened" USR1; echo $$ >pid; echo >began
    while [ -e pid ]; do sleep 0.05; done'; true"#;

pub(super) fn setup() -> (Cluster, Ctl, tempfile::TempDir) {
    no_pauses();
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    (cluster, ctl, tempfile::tempdir().expect("a directory"))
}

pub(super) fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("it runs");
}

/// Waits for a file, and deletes it.
pub(super) fn take(dir: &Path, file: &str) {
    wait(file, || fs::remove_file(dir.join(file)).ok());
}

fn pid(dir: &Path, file: &str) -> Pid {
    let text = fs::read_to_string(dir.join(file)).expect("a file");
    text.trim().parse().ok().and_then(Pid::from_raw).expect("a process ID")
}

pub(super) fn is_running(dir: &Path, file: &str) -> bool {
    runs(&pid(dir, file).as_raw_nonzero().to_string())
}

/// Returns a function that starts a daily job, in a zone where midnight is far away.
fn scheduler(ctl: &Ctl) -> impl Fn(&[&str], &str) -> Child {
    let hour = text(&isolated("date").args(["-u", "+%H"]).output().expect("date").stdout);
    let zone = format!("NOON{}", hour.trim().parse::<i32>().expect("an hour") - 12);
    move |options, script| {
        let mut command = ctl.command(&["lock", "run", "jobs", "--once-per=1d", "--ttl=1h"]);
        command.args(options).args(["--", "sh", "-c", script]).env("TZ", &zone);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it runs")
    }
}

fn result(child: Child) -> (Option<i32>, String) {
    let output = child.wait_with_output().expect("it exits");
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

#[test]
fn a_scheduled_job_runs_once_and_is_retried_only_on_request() {
    let (_cluster, ctl, _dir) = setup();
    let start = scheduler(&ctl);
    let race = |options, script| {
        let results = [(); 5].map(|()| start(options, script)).map(result);
        results.into_iter().filter(|it| *it != (Some(0), String::new())).collect::<Vec<_>>()
    };
    let ran = race(&["--wait=1h", "--owner=me"], "printf $MMAPD_PERIOD; exit 7");
    let [(Some(7), period)] = &ran[..] else { panic!("{ran:?}") };
    let key = format!("jobs.runs/{period}");
    let record: Json = serde_json::from_str(&ctl.says(&["get", &key])).expect("JSON");
    assert!(
        record["owner"] == "me" && record["attempt"] == 1 && record["exit_code"] == 7,
        "{record}"
    );
    assert!(record["finished"].is_string() && ctl.json(&["get", &key])["ttl"].is_string());

    assert_eq!(race(&["--wait=1h", "--attempts=3"], "exit 7").len(), 2);
    ctl.says(&["del", &key]);
    assert_eq!(race(&["--wait=1h", "--attempts=3"], "echo ran"), [(Some(0), "ran\n".into())]);
    assert_eq!(ctl.says(&["lease", "ls", "-o", "json"]), "");
    for option in ["--once-per=7m", "--attempts=2", "--ttl=1ms"] {
        assert_eq!(
            ctl.fails(&["lock", "run", "jobs", "--grace=5s", option, "--", "true"]).0,
            USAGE
        );
    }
}

#[test]
fn other_machines_wait_only_for_an_earlier_period() {
    let (mut cluster, ctl, _dir) = setup();
    let start = scheduler(&ctl);
    let token = ctl.json(&["lock", "acquire", "jobs", "--ttl=1h"])["token"].to_string();
    assert_eq!(result(start(&["--wait=0"], "true")).0, PRECONDITION);
    assert!(ctl.json_lines(&["ls", "jobs.runs/"]).is_empty());

    let [mut first, second] = [1, 2].map(|place| {
        let child = start(&["--wait=1h"], "cat");
        wait("it is queued", || {
            (ctl.json(&["lock", "show", "jobs"])["queue"] == place).then_some(())
        });
        child
    });
    ctl.says(&["lock", "release", "jobs", &token]);
    assert_eq!(result(second), (Some(0), String::new()));
    first.stdin.as_mut().expect("a pipe").write_all(b"input").expect("the job still runs");
    assert_eq!(result(first), (Some(0), "input".into()));

    cluster.nodes[0].kill();
    assert_eq!(result(start(&["--timeout=100ms"], "true")).0, UNAVAILABLE);
}

#[test]
fn the_wait_outlasts_an_outage_and_the_loss_of_the_lease() {
    let (mut cluster, ctl, dir) = setup();
    let dir = dir.path();
    ctl.says(&["lock", "acquire", "jobs", "--ttl=1h"]);
    let said = fs::File::create(dir.join("said")).expect("a file");
    let mut command = ctl.command(&["lock", "run", "jobs", "--once-per=1w", "--ttl=1h"]);
    command.args(["--wait=forever", "--", "sh", "-c", "exit 7"]).stderr(said);
    let child = command.spawn().expect("it runs");
    wait("it is queued", || (ctl.json(&["lock", "show", "jobs"])["queue"] == 1).then_some(()));
    cluster.nodes[0].kill();
    wait("the warning", || fs::read_to_string(dir.join("said")).ok()?.find("still waiting"));
    // The node starts a new cluster, which knows neither the lease nor the lock.
    for entry in fs::read_dir(&cluster.nodes[0].dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if !path.ends_with("node.toml") {
            fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).expect("it is removed");
        }
    }
    cluster.nodes[0].start();
    assert_eq!(ended(child, dir).0, Some(7));
}

#[test]
fn after_sigterm_the_lock_is_held_until_the_group_is_empty() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let child = under_lock(&ctl, dir, &["--ttl=1h"], WORKER);
    signal(&child, Signal::USR1);
    take(dir, "reopened");
    kill_process(pid(dir, "supervisor"), Signal::TERM).expect("it runs");
    signal(&child, Signal::TERM);
    take(dir, "terminated");
    wait("the shell exits", || (!is_running(dir, "shell")).then_some(()));
    assert_eq!(ctl.fails(&["lock", "run", "jobs", "--wait=1s", "--", "true"]).0, PRECONDITION);
    take(dir, "pid");
    assert_eq!(ended(child, dir).0, Some(143));

    let child = under_lock(&ctl, dir, &["--ttl=1h", "--grace=100ms"], WORKER);
    signal(&child, Signal::TERM);
    ended(child, dir);
    assert!(!is_running(dir, "pid"));

    // Without a signal, a background process does not keep the lock.
    let child = under_lock(&ctl, dir, &["--ttl=1h"], &format!("({WORKER}) &"));
    assert_eq!(ended(child, dir).0, Some(0));
    assert!(is_running(dir, "pid"));
    assert_eq!(ctl.fails(&["lock", "show", "jobs"]).0, NOT_FOUND);
}

#[test]
fn the_grace_covers_a_slow_shutdown_after_sighup() {
    let_children_receive_sighup();
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let script = format!("trap 'sleep 1.5; exit 3' HUP; (trap '' HUP; {WORKER}) & wait");
    let child = under_lock(&ctl, dir, &["--ttl=1h", "--grace=1h"], &script);
    signal(&child, Signal::HUP);
    wait("the explanation", || fs::read_to_string(dir.join("said")).ok()?.find("process group"));
    ctl.says(&["lock", "show", "jobs"]);
    take(dir, "pid");
    assert_eq!(ended(child, dir).0, Some(3));
}

#[test]
fn a_job_stops_when_mmapctl_or_its_supervisor_is_killed() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let child = under_lock(&ctl, dir, &["--ttl=1h"], WORKER);
    // This shows that mmapctl has learned the command's process ID.
    signal(&child, Signal::USR1);
    take(dir, "reopened");
    kill_process(pid(dir, "supervisor"), Signal::KILL).expect("it runs");
    assert_eq!(ended(child, dir).0, FAILURE);
    assert!(!is_running(dir, "pid"));

    let child = under_lock(&ctl, dir, &["--ttl=1h"], WORKER);
    signal(&child, Signal::KILL);
    ended(child, dir);
    take(dir, "terminated");
}

#[test]
fn a_job_is_killed_while_mmapctl_is_paused() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let child = under_lock(&ctl, dir, &["--ttl=5s"], WORKER);
    signal(&child, Signal::STOP);
    wait("the worker is killed", || (!is_running(dir, "pid")).then_some(()));
    signal(&child, Signal::CONT);
    assert_eq!(ended(child, dir).0, UNAVAILABLE);
}

#[test]
fn an_outage_starts_the_grace_and_an_eviction_ends_it() {
    let (cluster, ctl, dir) = setup();
    let dir = dir.path();
    let child = under_lock(&ctl, dir, &["--ttl=5s", "--grace=1h"], WORKER);
    cluster.nodes[0].signal(Signal::STOP);
    take(dir, "terminated");
    cluster.nodes[0].signal(Signal::CONT);
    let token = ctl.json(&["lock", "show", "jobs"])["holder"]["token"].to_string();
    assert!(is_running(dir, "pid"));
    ctl.says(&["lock", "release", "jobs", &token]);
    assert_eq!(ended(child, dir).0, UNAVAILABLE);
    assert!(!is_running(dir, "pid"));
}

/// Starts a shell command on a pseudoterminal. Also returns the terminal's input.
fn terminal(ctl: &Ctl, dir: &Path, line: &str) -> (Child, ChildStdin) {
    let mut script = terminal_command(ctl, line);
    script.current_dir(dir);
    let mut child =
        script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("script runs");
    let keyboard = child.stdin.take().expect("a pipe");
    (child, keyboard)
}

/// The shell must resume `mmapctl` once it has read a line.
fn assert_killed_while_suspended(dir: &Path, shell: Child, mut keyboard: ChildStdin) {
    wait("the command is killed", || (!is_running(dir, "pid")).then_some(()));
    keyboard.write_all(b"\n").expect("it reads");
    assert_eq!(result(shell).0, UNAVAILABLE);
}

#[test]
fn a_command_reads_from_its_terminal() {
    let (_cluster, ctl, dir) = setup();
    let line = r#""$MMAPCTL" lock run jobs -- sed 's/^/got /;q'"#;
    let (child, mut keyboard) = terminal(&ctl, dir.path(), line);
    keyboard.write_all(b"typed\n").expect("it reads");
    let (code, output) = result(child);
    assert!(code == Some(0) && output.contains("got typed"), "{output}");
}

#[test]
fn ctrl_c_releases_the_lock_and_ctrl_z_does_not_outlast_it() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    let run = |ttl| {
        format!(
            r#""$MMAPCTL" lock run jobs --ttl={ttl} -- sh -c 'echo $$ >pid; echo >began; exec cat'"#
        )
    };
    let (child, mut keyboard) = terminal(&ctl, dir, &run("1h"));
    take(dir, "began");
    keyboard.write_all(b"\x03").expect("it reads");
    assert_eq!(result(child).0, Some(130));
    assert_eq!(ctl.fails(&["lock", "show", "jobs"]).0, NOT_FOUND);

    let (child, mut keyboard) = terminal(&ctl, dir, &format!("set -m; {}; read; fg", run("5s")));
    take(dir, "began");
    keyboard.write_all(b"\x1a").expect("it reads");
    assert_killed_while_suspended(dir, child, keyboard);
}

#[test]
fn a_job_that_ignores_an_immediate_ctrl_z_does_not_outlast_the_lock() {
    let (_cluster, ctl, dir) = setup();
    let dir = dir.path();
    // With the batch policy, the command usually runs before its parent returns from the spawn.
    let line = r#"set -m; chrt --batch 0 "$MMAPCTL" lock run jobs --ttl=5s -- sh -c '
        trap "" TSTP; kill -TSTP 0; echo $$ >pid; echo >began; exec sleep 600'; read; fg"#;
    let (child, keyboard) = terminal(&ctl, dir, line);
    take(dir, "began");
    assert_killed_while_suspended(dir, child, keyboard);
}

#[test]
fn ignored_user_signals_stay_ignored() {
    let (_cluster, ctl, dir) = setup();
    let line = r#"trap '' USR1 USR2; "$MMAPCTL" lock run jobs -- sh -c 'kill -USR1 $$; kill -USR2 $$; exit 7'"#;
    let (child, _keyboard) = terminal(&ctl, dir.path(), line);
    assert_eq!(result(child).0, Some(7));
}

#[test]
fn the_dynamic_loader_can_start_mmapctl() {
    let (_cluster, ctl, _dir) = setup();
    let maps = fs::read_to_string("/proc/self/maps").expect("Linux");
    let loader = maps.split_whitespace().find(|it| it.contains("/ld-")).expect("a loader");
    let mut command = isolated(loader);
    command.args(["--library-path", "", MMAPCTL, "--endpoint", &ctl.endpoints[0]]);
    command.args(["lock", "run", "jobs", "--", "printf", "[%s]", "a", ""]);
    let output = command.output().expect("it runs");
    assert_eq!(text(&output.stdout), "[a][]", "{output:?}");
}

#[test]
fn a_failed_release_does_not_wait_for_the_lease() {
    let (mut cluster, ctl, dir) = setup();
    let script = format!("{WORKER}; exit 7");
    let child = under_lock(&ctl, dir.path(), &["--ttl=1h", "--timeout=5s"], &script);
    cluster.nodes[0].kill();
    take(dir.path(), "pid");
    assert_eq!(ended(child, dir.path()).0, Some(7));
}

#[test]
fn etcds_holder_is_awaited() {
    let (cluster, ctl, dir) = setup();
    let dir = dir.path();
    let run = |option| ctl.fails(&["lock", "run", "jobs", "--wait=0", option, "--", "true"]);
    ctl.says(&["put", "jobs/last", "1"]);
    assert_eq!(run("--ttl=1h"), (Some(0), String::new()));
    let (code, why) = run("--etcd");
    assert!(code == USAGE && why.contains("\"jobs/last\" has no lease"), "{why}");
    ctl.says(&["del", "jobs/last"]);

    ctl.says(&["lease", "grant", "1h", "--id=255"]);
    wait_for_newest_rules(cluster.nodes[0].addr, "");
    // The name is `jobs` in base64.
    let rival = cluster.nodes[0].client().ask(
        "POST",
        "/v3/lock/lock",
        &[],
        br#"{"name":"am9icw==","lease":255}"#,
    );
    assert_eq!(rival.expect("a response").status, 200);
    let (code, why) = run("--ttl=1h");
    assert!(code == PRECONDITION && why.contains("an etcd client holds"), "{why}");
    assert_eq!(run("--etcd").0, PRECONDITION);
    let child = std::thread::scope(|scope| {
        let waiter = scope.spawn(|| under_lock(&ctl, dir, &["--etcd", "--wait=1h"], WORKER));
        wait("it is queued", || (ctl.json_lines(&["ls", "jobs/"]).len() == 2).then_some(()));
        assert!(!dir.join("pid").exists());
        ctl.says(&["lease", "revoke", "255"]);
        waiter.join().expect("it starts")
    });
    ctl.says(&["del", ctl.json_lines(&["ls", "jobs/"])[0]["key"].as_str().expect("a key")]);
    assert_eq!(ended(child, dir).0, UNAVAILABLE);
}

#[test]
fn a_rejected_token_is_named() {
    let (_cluster, ctl, dir) = setup();
    let token = |name| {
        let created = ctl.json(&["token", "create", name, "--role=root"]);
        format!("--token={}", created["token"].as_str().expect("a token"))
    };
    let [admin, job] = ["admin", "job"].map(token);
    ctl.says(&["auth", "enable", &admin]);
    let child = under_lock(&ctl, dir.path(), &[&job], WORKER);
    ctl.says(&["token", "revoke", "job", &admin]);
    let (code, why) = ended(child, dir.path());
    assert!(code == UNAVAILABLE && why.contains("the token was rejected"), "{why}");

    let (code, why) = ctl.fails(&["register", &job, "a", "1", "--", "sleep", "1000"]);
    assert!(code == FAILURE && why.contains("unauthenticated"), "{why}");
}
