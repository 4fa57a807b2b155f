//! What `mmapctl put` says about a value that applications will probably misread.

use serde_json::json;

use super::import::store;
use super::support::process::Cluster;
use super::support::programs::shell;
use super::support::timing::no_pauses;
use super::{Ctl, USAGE, text};
use crate::backups::continuous::has;

/// Returns the warnings.
fn put(ctl: &Ctl, args: &[&str], input: &str) -> String {
    let done = ctl.with_input(&[&["put"], args].concat(), input.as_bytes());
    assert!(done.status.success(), "{args:?}: {}", text(&done.stderr));
    text(&done.stderr)
}

#[test]
fn a_changed_type_gets_a_command_that_restores_it() {
    // `put` gives up on the old value after a few seconds.
    no_pauses();
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let endpoint = format!("--endpoint={}", ctl.endpoints[0]);
    for (old, typed, corrected, meant) in [
        (json!(true), "disabled", "false", json!(false)),
        (json!("initial"), "918273645", "918273645", json!("918273645")),
        (json!(""), "918273645", "918273645", json!("918273645")),
        (json!(0.5), "0.750", "0.750", json!(0.75)),
        (json!([1]), "1,2", "'[1,2]'", json!([1, 2])),
    ] {
        store(&ctl, "import", json!({"it's": old}).to_string());
        let warning = put(&ctl, &["app/it's", typed, &endpoint], "");
        assert!(warning.lines().count() == 1 && !warning.contains(typed), "{warning}");
        assert_eq!(ctl.says(&["get", "app/it's"]), typed);
        let command = warning.split_once("run: ").expect("a command").1;
        let command = command.replace("VALUE", corrected).replace("JSON", corrected);
        assert_eq!(text(&shell(&cluster.nodes[0].dir, &command).output().unwrap().stderr), "");
        assert_eq!(ctl.json(&["export", "app"])["it's"], meant);
    }
}

#[test]
fn a_value_that_would_be_misread_is_not_written() {
    no_pauses();
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let json = "--content-type=application/json";
    put(&ctl, &["flag", "true"], "");
    for (args, remedy) in [
        (&["put", "flag", "False"][..], "write false"),
        (&["put", "flag", "OFF"], "write false"),
        (&["put", "flag", "off\n"], "write false"),
        (&["put", "flag", "{bad", json], "not valid JSON"),
    ] {
        let (code, why) = ctl.fails(args);
        assert!(code == USAGE && why.contains(remedy), "{args:?}: {why}");
    }
    assert_eq!(ctl.says(&["get", "flag"]), "true");
    put(&ctl, &["flag", "off", "--content-type=text/plain"], "");
    assert_eq!(put(&ctl, &["flag", "no"], ""), "");
    put(&ctl, &["deep", json], &("[".repeat(200) + &"]".repeat(200)));
}

#[test]
fn one_command_corrects_both_a_newline_and_a_type() {
    no_pauses();
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let args = [&*format!("--endpoint={}", ctl.endpoints[0]), "--", "-app/password"];
    put(&ctl, &args, "initial");
    let warning = put(&ctl, &args, "918273645\n");
    assert_eq!(warning.lines().count(), 1, "{warning}");
    let command = warning.split_once("run: ").expect("a command").1.replace("VALUE", "918273645");
    assert_eq!(text(&shell(&cluster.nodes[0].dir, &command).output().unwrap().stderr), "");
    has(&ctl.says(&["export", "--", "-app"]), r#""password": "918273645""#);
}

#[test]
fn an_ordinary_edit_is_silent_and_a_piped_line_is_not() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    for (old, new) in [
        (json!(true), "false"),
        (json!(1), "2.5"),
        (json!("a"), "1.10"),
        (json!("a"), "two\nlines\n"),
        (json!(null), "a"),
        (json!([]), "[1]\n"),
    ] {
        store(&ctl, "import", json!({"a": old}).to_string());
        assert_eq!(put(&ctl, &["app/a"], new), "", "{old} to {new}");
    }
    for value in ["False", "false"] {
        assert_eq!(put(&ctl, &["flag", value], ""), "");
    }
    for line in ["hunter2\n", "hunter2\r\n"] {
        let warning = put(&ctl, &["password", "--ttl=1h"], line);
        has(&warning, "printf %s VALUE | mmapctl put --ttl 1h password\n");
        assert!(!warning.contains("hunter2") && ctl.says(&["get", "password"]) == line);
    }
}

#[test]
fn a_caller_who_may_only_write_attempts_no_read() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["role", "set", "drop", "--verbs=write", "--all"]);
    ctl.says(&["role", "grant", "drop", "--verbs=read", "--prefix=other/"]);
    let [admin, writer] = ["root", "drop"].map(|role| {
        format!("--token={}", ctl.says(&["token", "create", role, "--role", role]).trim())
    });
    ctl.says(&["auth", "enable", &admin]);
    for value in ["true", "False"] {
        assert_eq!(put(&ctl, &["a", value, &writer], ""), "");
    }
    ctl.says(&["auth", "disable", &admin]);
    let metrics = cluster.nodes[0].client().get("/metrics").unwrap().text();
    assert!(metrics.contains(r#""201""#) && !metrics.contains(r#""403""#), "{metrics}");
}
