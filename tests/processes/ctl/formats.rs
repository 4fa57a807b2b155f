//! Durations, sizes and JSON lines as other tools write them.

use serde_json::json;

use super::support::process::Cluster;
use super::{Ctl, USAGE, text};

#[test]
fn requests_and_options_share_one_grammar_for_durations() {
    let cluster = Cluster::start(1, "");
    let (ctl, mut http) = (Ctl::of(&cluster), cluster.nodes[0].client());
    for (given, want) in [
        ("1h30m", Some("90m")),
        ("1m0s", Some("1m")),
        ("1.5s", Some("1500ms")),
        ("1M", None),
        ("1m30", None),
    ] {
        let body = json!({"ttl": given}).to_string();
        let lease = http.ask("POST", "/v1/leases", &[], body.as_bytes()).expect("a response");
        assert_eq!(lease.json()["ttl"].as_str(), want, "{}", lease.text());
        let put =
            http.ask("PUT", &format!("/v1/keys/a?ttl={given}"), &[], b"1").expect("a response");
        assert_eq!(put.status < 300, want.is_some(), "{}", put.text());
        match want {
            Some(want) => assert_eq!(ctl.json(&["lease", "grant", given])["ttl"], want),
            None => assert_eq!(ctl.fails(&["lease", "grant", given]).0, USAGE),
        }
    }
    ctl.says(&["bench", "--value-size=1.5 KiB", "--operations=1", "--connections=1", "--keys=1"]);
}

#[test]
fn json_lines_are_recognised_by_their_content() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let (a, b) = (json!({"key": "a", "value": "1"}), json!({"key": "b", "value": "2"}));
    for (input, options, keys, note) in [
        (format!("{a}\n{b}\n"), &[][..], &["a", "b"][..], ""),
        (format!("{a:#}\n{b:#}\n"), &[], &["a", "b"], ""),
        (r#"{"version":1,"value":"1","key":"a"}"#.into(), &[], &["a"], ""),
        (format!("{a}"), &[], &["a"], "--map"),
        (format!("{a:#}"), &[], &["a"], "--map"),
        (format!("{a}"), &["--lines"], &["a"], ""),
        (format!("{a}"), &["--map"], &["key", "value"], ""),
        (r#"{"key":"a","value":"1","x":"2"}"#.into(), &[], &["key", "value", "x"], "--lines"),
    ] {
        let done = ctl.with_input(&[&["load", "-"], options].concat(), input.as_bytes());
        let said = text(&done.stderr);
        assert!(done.status.success() && said.contains(note), "{input}: {said}");
        assert_eq!(said.is_empty(), note.is_empty(), "{input}: {said}");
        assert_eq!(cluster.nodes[0].client().list("").expect("a response"), keys, "{input}");
        ctl.says(&["del", "--all"]);
    }
}
