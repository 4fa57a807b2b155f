//! What people type out of habit, into either program.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::json;

use super::support::process::{Cluster, wait, whole_machine};
use super::terminal::on_terminal;
use super::{Ctl, NOT_FOUND, UNAVAILABLE, USAGE, nobody, text};
use crate::support::programs::{MMAPCTL, MMAPD, isolated};

const PROGRAMS: [&str; 2] = [MMAPCTL, MMAPD];

fn command(program: &str, args: &[&str]) -> Command {
    let mut command = isolated(program);
    command.args(args);
    command
}

/// What either program prints when it ends well.
fn says(program: &str, url: &str, args: &[&str]) -> String {
    let done = command(program, args).env("MMAPD_ENDPOINTS", url).output().expect("it runs");
    assert!(done.status.success(), "{args:?}: {}", text(&done.stderr));
    text(&done.stdout)
}

#[test]
fn the_words_of_other_tools_work() {
    let cluster = Cluster::start(1, "");
    let url = Ctl::of(&cluster).endpoints.remove(0);
    for program in PROGRAMS {
        let says = |args: &[&str]| says(program, &url, args);
        assert!(says(&["set", "color/wall", "blue"]).starts_with("created at "));
        says(&["put", "color/door", "red"]);
        says(&["put", "shape", "round"]);
        assert!(says(&["list", "color/"]).contains("color/wall"));
        for found in [says(&["get", "--prefix", "color/"]), says(&["get", "color/", "--prefix"])] {
            assert!(found.contains("blue") && found.contains("red"), "{found}");
            assert!(!found.contains("round"), "{found}");
        }
        assert!(says(&["del", "color/w", "--prefix"]).starts_with("1 removed"));
        assert!(says(&["delete", "--prefix", "color/"]).starts_with("1 removed"));
        assert!(says(&["delete", "shape"]).starts_with("1 removed"));
        assert!(says(&["member", "list"]).contains("leader"));
        assert!(says(&["version"]).contains(env!("CARGO_PKG_VERSION")));
        let host = url.trim_start_matches("http://");
        let args = ["--endpoints", host, "get", "shape"];
        let done = command(program, &args).output().expect("it runs");
        assert_eq!(done.status.code(), NOT_FOUND, "{}", text(&done.stderr));
    }
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("saved");
    let file = file.to_str().expect("text");
    assert!(says(PROGRAMS[1], &url, &["save", file]).contains("revision"));
    assert!(says(PROGRAMS[0], &url, &["verify", file]).starts_with("intact"));
}

/// `put color $UNSET` must not empty the key.
#[test]
fn an_empty_value_is_written_only_if_it_was_meant() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["put", "color", "blue"]);
    let (code, why) = ctl.fails(&["put", "color"]);
    assert!(code == USAGE && why.contains("no value was given"), "{why}");
    assert_eq!(ctl.says(&["get", "color"]), "blue");
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("nothing");
    fs::write(&file, "").expect("a file");
    let file = file.to_str().expect("text");
    for args in
        [&["put", "color", "-"][..], &["put", "color", ""], &["put", "color", "--file", file]]
    {
        ctl.says(&["put", "color", "blue"]);
        ctl.says(args);
        assert_eq!(ctl.says(&["get", "color"]), "", "{args:?}");
    }

    // Other tools read a file there.
    fs::write(file, "in the file").expect("a file");
    let done = ctl.run(&["put", "color", &format!("@{file}")]);
    assert!(done.status.code() == USAGE && text(&done.stderr).contains("--file"), "a hint");
    assert_eq!(ctl.says(&["get", "color"]), "");
    assert!(ctl.with_input(&["put", "color"], format!("@{file}").as_bytes()).status.success());
    assert_eq!(ctl.says(&["get", "color"]), format!("@{file}"));
    let done = ctl.run(&["put", "color", "@nobody"]);
    assert_eq!(text(&done.stderr), "", "there is no such file");
}

#[test]
fn measured_without_a_server_the_error_comes_soon_and_says_what_to_do() {
    let _machine = whole_machine();
    let (_socket, url) = nobody();
    for program in PROGRAMS {
        let since = Instant::now();
        let done = command(program, &["--endpoint", &url, "get", "color"]).output();
        let Output { status, stderr, .. } = done.expect("it runs");
        let why = text(&stderr);
        assert_eq!(status.code(), UNAVAILABLE, "{why}");
        assert!(why.contains("`mmapd` starts one") && why.contains("--endpoint"), "{why}");
        // It takes a second. With --timeout it would take as long as that says.
        assert!(since.elapsed() < Duration::from_secs(15));
    }
}

#[test]
fn one_program_is_enough_for_a_playground() {
    let mut child = command(PROGRAMS[1], &["playground", "--port", "0"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("it runs");
    let mut lines = BufReader::new(child.stdout.take().expect("an output")).lines();
    let leads = lines.find(|line| line.as_ref().is_ok_and(|line| line.contains(" leads, term ")));
    assert!(leads.is_some());
    writeln!(child.stdin.as_ref().expect("an input"), "quit").expect("it reads");
    assert!(child.wait().expect("it ends").success());
}

/// Only the leader hears all others. Without one, each node asks them for their votes.
#[test]
fn measured_dead_member_is_seen_from_any_node() {
    let _machine = whole_machine();
    let mut cluster = Cluster::start(3, "");
    let (leader, _) = cluster.leader_after(0);
    let (dead, last) = ((leader + 1) % 3, (leader + 2) % 3);
    let urls = Ctl::of(&cluster).endpoints;
    let silent = |at: usize| {
        let all = Ctl { endpoints: vec![urls[at].clone()] }.json(&["cluster"]);
        let is_silent = |at: &usize| all["members"][*at]["answers"] == json!(false);
        ((0..3).filter(is_silent).collect::<Vec<_>>(), all["told_by"].as_u64())
    };
    cluster.nodes[dead].kill();
    let told_by = cluster.nodes[leader].id;
    for at in [leader, last] {
        let want = (vec![dead], Some(told_by));
        wait("it is seen", || (silent(at) == want).then_some(()));
    }
    let ctl = Ctl { endpoints: vec![urls[last].clone()] };
    assert_eq!(ctl.says(&["cluster"]).matches("silent").count(), 1);
    // Unlike `cluster`, the other commands report a member only after a node's timeout.
    wait("the leader misses it", || on_terminal(&ctl, "cluster upgrade").find("unreachable"));
    let status = ctl.says(&["status"]);
    let row = |url: &str| status.lines().find(|line| line.starts_with(url)).expect("a row each");
    assert!(row(&urls[leader]).contains(" leader "), "{status}");
    assert!(row(&urls[dead]).contains(" silent"), "{status}");
    let all = Ctl { endpoints: urls.clone() };
    for (ctl, command) in [(&ctl, "cluster"), (&ctl, "status"), (&all, "status")] {
        let table = on_terminal(ctl, command);
        let row = table.lines().find(|line| line.contains(&urls[dead]) && line.contains("  "));
        assert!(row.is_some_and(|row| row.contains(" unreachable")), "{table}");
    }
    assert_eq!(on_terminal(&ctl, "cluster upgrade").matches("unreachable").count(), 1);
    cluster.nodes[leader].kill();
    let mut both = vec![leader, dead];
    both.sort_unstable();
    let want = (both, Some(cluster.nodes[last].id));
    wait("both are seen", || (silent(last) == want).then_some(()));
    wait("the survivor misses both", || {
        cluster.nodes[last].client().read("a?timeout=10ms").ok()?.text().find("no quorum")
    });
    // Only a change of the backups waits 45 s longer, for the test of their destination.
    let start = Instant::now();
    let (code, error) = ctl.fails(&["--timeout=1s", "settings", "set", "storage.quota=5GiB"]);
    assert!(code == UNAVAILABLE && error.contains("`mmapctl health`"), "{error}");
    assert!(start.elapsed() < Duration::from_secs(40));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the options of Linux's `script`")]
fn a_long_ttl_is_split_into_units_only_on_a_terminal() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["lease", "grant", "25h"]);
    let (shown, piped) = (on_terminal(&ctl, "lease ls"), ctl.says(&["lease", "ls"]));
    assert!(shown.contains(" 1d1h ") && !shown.contains("ms"), "{shown}");
    assert!(piped.contains(" 25h "), "{piped}");
}
