//! What `mmapd dump` and `mmapd export` print is the newest state, and an import loses nothing of it
//! without saying so.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the message")]

use std::path::Path;

use serde_json::{Value, json};

use crate::cli::{Running, expect, flip, output, position};
use crate::support::http::Connection;

/// Sends a request whose answer has to be a success.
fn ask(node: &Running, method: &str, path: &str, body: &str) -> Value {
    let mut connection = Connection::to(node.address.parse().unwrap());
    let length = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}");
    connection.send(format!("{head}\r\n\r\n{body}").as_bytes());
    let reply = connection.reply(false).unwrap();
    assert!(reply.status < 300, "{method} {path}: {}", reply.line);
    serde_json::from_slice(&reply.body).unwrap()
}

/// A node that was killed after a checkpoint and further changes.
fn killed_node(dir: &Path) {
    std::fs::write(dir.join("seed.json"), r#"{"color":"blue","old":"x","same":"1"}"#).unwrap();
    expect(&output(dir, &["import", "seed.json"], &[]), 0, &[], &["imported 3 keys"]);
    let node = Running::start(dir, &[]);
    ask(&node, "PUT", "/v1/keys/color", "green");
    ask(&node, "DELETE", "/v1/keys/old", "");
    ask(&node, "PUT", "/v1/keys/soon?ttl=1h", "gone");
    let lease = ask(&node, "POST", "/v1/leases", r#"{"ttl":"2h"}"#);
    ask(&node, "PUT", &format!("/v1/keys/worker?lease={}", lease["id"]), "here");
    node.signal("KILL");
    node.end();
}

/// The map of an export without the times to live, which are checked.
fn exported(dir: &Path, args: &[&str]) -> Value {
    let export = output(dir, &[&["export"], args].concat(), &[]);
    expect(&export, 0, &[], &["exported 4 keys at revision "]);
    let mut map: Value = serde_json::from_slice(&export.stdout).unwrap();
    for (key, most) in [("soon", 3_600_000), ("worker", 7_200_000)] {
        let ttl = map[key]["ttl"].take();
        let ttl = settings::parse_duration(ttl.as_str().unwrap()).unwrap().as_millis();
        assert!((most - 600_000..=most).contains(&ttl), "{key} ends in {ttl} ms");
    }
    map
}

#[test]
fn a_dump_and_an_export_have_the_newest_state_and_make_the_same_store() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    killed_node(dir);
    let map = exported(dir, &[]);
    let ends = |value: &str| json!({"value": value, "ttl": null});
    let want = json!({"color": "green", "same": "1", "soon": ends("gone"), "worker": ends("here")});
    assert_eq!(map, want);

    std::fs::write(dir.join("map"), output(dir, &["export"], &[]).stdout).unwrap();
    let dump = output(dir, &["dump"], &[]);
    expect(&dump, 0, &["{\"type\":\"end\",", "\"keys\":4,\"damaged\":0,\"complete\":true}\n"], &[]);
    std::fs::write(dir.join("lines"), dump.stdout).unwrap();
    for import in [&["import", "map"][..], &["import", "--lines", "lines"]] {
        let place = [format!("{}/db", import.len()), format!("{}/log", import.len())];
        let place = ["--db", &place[0], "--log", &place[1]];
        let import = output(dir, &[import, &place].concat(), &[]);
        expect(&import, 0, &[], &["imported 4 keys"]);
        assert_eq!(exported(dir, &place), map);
    }
}

/// The log has changes that cannot be read, so nobody knows the newest state.
#[test]
fn a_dump_of_damaged_files_says_so_and_is_imported_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    killed_node(dir);
    let segment = dir.join("data/log/0000000000000000.seg");
    flip(&segment, position(&segment, b"green"));
    let dump = output(dir, &["dump", "--db-only"], &[]);
    let lines = ["\"type\":\"damaged\"", "\"value\":\"blue\"", "\"complete\":false}\n"];
    expect(&dump, 65, &lines, &[]);
    std::fs::write(dir.join("lines"), dump.stdout).unwrap();
    let import = ["import", "--lines", "lines", "--db", "new/db", "--log", "new/log"];
    expect(&output(dir, &import, &[]), 65, &[], &["corrupt", "add --incomplete"]);
    let import = [&import[..], &["--incomplete"]].concat();
    expect(&output(dir, &import, &[]), 0, &[], &["imported 3 keys"]);
}

#[test]
fn an_import_of_half_a_dump_or_of_nothing_fails_and_leaves_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    killed_node(dir);
    let dump = String::from_utf8(output(dir, &["dump"], &[]).stdout).unwrap();
    let lines: Vec<&str> = dump.lines().collect();
    let first_key = lines.iter().position(|line| line.contains("\"type\":\"key\"")).unwrap();
    // As version 0.1.0 printed it: the keys of the last checkpoint, and changes in the log.
    let old = [
        r#"{"type":"entry","index":5,"term":1,"kind":"command"}"#,
        r#"{"type":"state","applied_index":4,"applied_term":1,"revision":4}"#,
        r#"{"type":"key","key":"color","value":"blue","encoding":"utf-8"}"#,
    ];
    let import = |text: &str, more: &[&str]| {
        std::fs::write(dir.join("part"), text).unwrap();
        let args = ["import", "--lines", "part", "--db", "new/db", "--log", "new/log"];
        output(dir, &[&args, more].concat(), &[])
    };
    for (text, why) in [
        (String::new(), "contains no keys"),
        (lines[..first_key - 1].join("\n"), "contains no keys"),
        (lines[..=first_key].join("\n"), "truncated: it has 1 of 4 keys"),
        (lines[first_key + 1..].join("\n"), "should have 4 keys, but has 3"),
        (lines[lines.len() - 1].to_owned(), "contains no keys: the dump should have 4 keys"),
        (
            [&lines[..first_key - 1], &lines[first_key..=first_key]].concat().join("\n"),
            "is missing",
        ),
        (
            [&lines[..first_key], &lines[first_key + 1..]].concat().join("\n"),
            "should have 4 keys, but has 3",
        ),
        (dump.replace("\"complete\":true", "\"complete\":false"), "corrupt"),
        (old.join("\n"), "its keys lack changes"),
    ] {
        expect(&import(&text, &[]), 65, &[], &["part: ", why, "nothing was imported"]);
        assert!(!dir.join("new/db").exists(), "{why}");
    }
    expect(&import(&old.join("\n"), &["--incomplete"]), 0, &[], &["imported 1 key;"]);
    std::fs::remove_dir_all(dir.join("new")).unwrap();
    // Lines that somebody chose from a dump are no dump.
    let twice = [lines[first_key]; 2].join("\n");
    let said = ["imported 1 key (1 key occurred more than once"];
    expect(&import(&twice, &[]), 0, &[], &said);
}

/// Version 0.1.0 had to be told which form it was.
#[test]
fn an_import_recognises_both_forms_with_and_without_the_old_option() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    std::fs::write(dir.join("map"), "{\n\"color\":\"blue\"\n}\n").unwrap();
    expect(&output(dir, &["import", "map"], &[]), 0, &[], &["imported 1 key;"]);
    let dump = String::from_utf8(output(dir, &["dump"], &[]).stdout).unwrap();
    std::fs::write(dir.join("small map"), r#"{"color":"blue"}"#).unwrap();
    std::fs::write(dir.join("lines"), &dump).unwrap();
    // It could be read as a map with the keys "type", "key" and so on.
    let one = dump.lines().find(|line| line.contains("\"type\":\"key\"")).unwrap();
    std::fs::write(dir.join("one line"), one).unwrap();
    for (number, file) in ["map", "small map", "lines", "one line"].iter().enumerate() {
        for option in [&[][..], &["--lines"]] {
            let place = format!("{number}{}", option.len());
            let place = [format!("{place}/db"), format!("{place}/log")];
            let place = ["--db", &place[0], "--log", &place[1]];
            let import = output(dir, &[&["import", file], option, &place].concat(), &[]);
            expect(&import, 0, &[], &["imported 1 key;"]);
            let export = output(dir, &[&["export"], &place[..]].concat(), &[]);
            expect(&export, 0, &[r#""color""#, r#""blue""#], &["exported 1 key at"]);
        }
    }
}

#[test]
fn restored_revisions_begin_where_the_help_says() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let node = Running::start(dir, &[]);
    ask(&node, "PUT", "/v1/keys/color", "blue");
    node.signal("TERM");
    node.end();
    expect(&output(dir, &["backup", "saved"], &[]), 0, &[], &[]);
    let restore = |place: &str, more: &[&str]| -> (u64, u64) {
        let place = [format!("{place}/db"), format!("{place}/log")];
        let args = ["restore", "saved", "--db", &place[0], "--log", &place[1]];
        let restored = output(dir, &[&args, more].concat(), &[]);
        expect(&restored, 0, &[], &["restored 1 key;"]);
        let said = String::from_utf8(restored.stderr).unwrap();
        let after = |start: &str| {
            let rest = said.split(start).nth(1).unwrap();
            rest.split([',', ';']).next().unwrap().parse().unwrap()
        };
        (after("is at revision "), after("in the backup it was "))
    };
    let micros = || {
        let since = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap();
        u64::try_from(since.as_micros()).unwrap()
    };
    let before = micros() - 1000;
    let (revision, _) = restore("usual", &[]);
    assert!((before..=micros()).contains(&revision), "{revision}");
    let bump = 1 << 60;
    let (revision, was) = restore("far", &["--bump", &bump.to_string()]);
    assert!((bump + was..bump + was + 10).contains(&revision), "{revision} after {was}");
}

/// A node alone cannot get its data from others, so no message may say that it should be removed.
#[test]
fn the_keys_of_a_node_without_its_log_are_saved_as_the_message_says() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    std::fs::write(dir.join("map"), r#"{"color":"blue","b":{"base64":"/w=="}}"#).unwrap();
    expect(&output(dir, &["import", "map"], &[]), 0, &[], &["imported 2 keys"]);
    std::fs::remove_dir_all(dir.join("data/log")).unwrap();
    let refused = output(dir, &["--port", "0"], &[]);
    expect(&refused, 65, &[], &["but the log does not", "the only copy of the keys"]);
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(!said.contains("join") && !said.contains("remove"), "{said}");
    let commands: Vec<&str> = said.split('`').skip(1).step_by(2).collect();
    let [save, import, _] = commands[..] else { panic!("other commands: {said}") };
    let save: Vec<&str> = save.split(' ').skip(1).collect();
    let (to, save) = save.split_last().unwrap();
    let saved = output(dir, save, &[]);
    expect(&saved, 0, &["\"complete\":true"], &[]);
    std::fs::write(dir.join(to.trim_start_matches('>')), saved.stdout).unwrap();
    std::fs::rename(dir.join("data/db.mmapd"), dir.join("kept")).unwrap();
    let import: Vec<&str> = import.split(' ').skip(1).collect();
    expect(&output(dir, &import, &[]), 0, &[], &["imported 2 keys"]);
    let node = Running::start(dir, &[]);
    assert!(node.get("/v1/keys/color").ends_with("blue"));
}

/// An entry is damaged before the first checkpoint. What was written before it is not lost.
#[test]
fn the_keys_before_a_damaged_entry_are_saved_as_the_check_says() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let node = Running::start(dir, &[]);
    for number in 1..=20 {
        ask(&node, "PUT", &format!("/v1/keys/key{number}"), &format!("value-{number}-"));
    }
    node.signal("KILL");
    node.end();
    let segment = dir.join("data/log/0000000000000000.seg");
    flip(&segment, position(&segment, b"value-10-"));
    let check = output(dir, &["check"], &[]);
    expect(&check, 65, &["this is the only node"], &[]);
    let said = String::from_utf8(check.stdout).unwrap();
    let commands: Vec<Vec<&str>> =
        said.split('`').skip(1).step_by(2).map(|command| command.split(' ').collect()).collect();
    let (to, dump) = commands[0].split_last().unwrap();
    let dump = output(dir, &dump[1..], &[]);
    expect(&dump, 65, &["\"complete\":false}\n"], &[]);
    std::fs::write(dir.join(to.trim_start_matches('>')), dump.stdout).unwrap();
    std::fs::rename(dir.join("data"), dir.join("kept")).unwrap();
    // The new store is a new cluster.
    let old = [("MMAPD_CLUSTER__ID", "0123456789abcdef0123456789abcdef")];
    expect(&output(dir, &commands[1][1..], &old), 78, &[], &["remove it from the config file"]);
    expect(&output(dir, &commands[1][1..], &[]), 0, &[], &["imported 9 keys"]);
    let node = Running::start(dir, &[]);
    assert!(node.get("/v1/keys/key9").ends_with("value-9-"));
}
