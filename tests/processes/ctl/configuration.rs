//! Configuration files in `load`, `apply` and `ls --format`.

use std::path::Path;

use serde_json::{Value as Json, json};

use super::apply::write;
use super::support::process::Cluster;
use super::{Ctl, FAILURE, PRECONDITION, USAGE, text};
use crate::backups::continuous::has;

/// Writes a file, and returns its path.
fn file(dir: &Path, name: &str, content: impl AsRef<[u8]>) -> String {
    write(dir, name, content);
    dir.join(name).to_str().expect("text").to_owned()
}

/// The keys with this prefix, without it, and their values.
fn stored(ctl: &Ctl, prefix: &str) -> Json {
    let name = |it: &Json| it["key"].as_str().expect("a key")[prefix.len()..].to_owned();
    let lines = ctl.json_lines(&["ls", prefix, "--values"]);
    lines.iter().map(|it| (name(it), it["value"].clone())).collect()
}

#[test]
fn each_format_gives_one_key_for_each_setting() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let dir = tempfile::tempdir().expect("a directory");
    let expected = json!({"db/home": "$HOME", "db/version": "1.10", "ports": "[1,2]"});
    for (format, content) in [
        ("json", r#"{"ports": [1, 2], "db": {"home": "$HOME", "version": 1.10}}"#),
        ("yaml", "ports: [1, 2]\ndb:\n  home: $HOME\n  version: 1.10\n"),
        ("toml", "ports = [1, 2]\n[db]\nhome = '$HOME'\nversion = 1.10\n"),
        ("env", "ports=[1,2]\nexport db/home=\"$HOME\"\ndb/version=1.10\n"),
        ("properties", "ports [1,2]\ndb/home: $HOME\ndb/version = 1.10\n"),
        ("csv", "Settings;\nKey;Value\nports;[1,2]\ndb/home;$HOME\ndb/version;1.10\n"),
    ] {
        let saved = format!("\u{feff}{}", content.replace('\n', "\r\n"));
        let path = file(dir.path(), &format!("app.{format}"), saved);
        assert_eq!(ctl.json(&["load", &path, "--prefix", format])["written"], 3);
        assert_eq!(stored(&ctl, &format!("{format}/")), expected, "{format}");
        for command in ["load", "apply"] {
            let prefix = format!("{command}/{format}/");
            let args = [command, "-", "--format", format, "--prefix", &prefix];
            assert!(ctl.with_input(&args, content.as_bytes()).status.success(), "{args:?}");
            assert_eq!(stored(&ctl, &prefix), expected, "{args:?}");
        }
    }
    assert_eq!(ctl.json(&["get", "yaml/ports"])["content_type"], "application/json");
    let changed = file(dir.path(), ".env.local", "ports=3\n");
    assert_eq!(ctl.run(&["load", &changed, "--prefix=env/"]).status.code(), PRECONDITION);
    ctl.says(&["load", &changed, "--prefix=env/", "--overwrite"]);
    assert_eq!(ctl.says(&["get", "env/ports"]), "3");
}

#[test]
fn exports_come_first_and_an_invalid_file_writes_nothing() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let dir = tempfile::tempdir().expect("a directory");
    let long = format!("a=1\n{}=2\n", "k".repeat(4095));
    for (name, content, cause) in [
        ("keys.json", r#"{"a":"1","b":{"base64":"!"}}"#, "invalid base64"),
        ("keys.yaml", r#"{"header":{"cluster_id":1},"kvs":[{"key":"!"}]}"#, "invalid base64"),
        ("keys.properties", r#"{"a":"1","b"#, "truncated"),
        ("app.txt", "a: 1\n", "need their extension or --format"),
        ("app.yaml", "x: 1\na:\n  b: 1\na/b: 2\n", "on line 3 and \"a/b\" on line 4"),
        ("app.env", "# nothing\n", "no keys"),
        ("app.env", &long, "line 2: a key has 4097 bytes"),
        ("app.env", "a\0=\0", "UTF-16"),
    ] {
        let (code, why) = ctl.fails(&["load", &file(dir.path(), name, content), "--prefix=p"]);
        assert_eq!(code, FAILURE, "{why}");
        has(&why, cause);
    }
    assert_eq!(stored(&ctl, ""), json!({}));

    let export = file(dir.path(), "export.yaml", r#"{"a":{"value":"1"}}"#);
    has(&text(&ctl.run(&["load", &export, "--prefix=p"]).stderr), "--format json");
    ctl.says(&["load", &export, "--prefix=q", "--format=json"]);
    assert_eq!(stored(&ctl, ""), json!({"p/a": "1", "q/a/value": "1"}));
}

#[test]
fn apply_makes_a_prefix_match_a_file() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let dir = tempfile::tempdir().expect("a directory");
    for key in ["app/db/host", "app/old", "app/local/a", "apple"] {
        ctl.says(&["put", key, "before"]);
    }
    write(dir.path(), ".gitignore", ".env\nold\n");
    let path = file(dir.path(), "app.yaml", "db:\n  host: db2\n  port: 5432\nlocal: {b: 1}\n");
    let apply = |options: &[&'static str]| {
        [&["apply", path.as_str(), "--prefix=app", "--exclude=local/"], options].concat()
    };
    assert_eq!(ctl.run(&apply(&["--check"])).status.code(), FAILURE);
    let said = ctl.says(&apply(&[]));
    for part in ["update app/db/host", "skip app/old (no setting"] {
        has(&said, part);
    }
    ctl.says(&apply(&["--prune", "--gitignore"]));
    ctl.says(&apply(&["--prune", "--check"]));
    let expected =
        json!({"/db/host": "db2", "/db/port": "5432", "/local/a": "before", "le": "before"});
    assert_eq!(stored(&ctl, "app"), expected);

    for (name, content, cause) in [
        ("empty.yaml", "", "the file has no settings"),
        ("cut.json", r#"{"db": {"host": "db2"}"#, "truncated"),
        ("part.json", r#"{"kvs":[{"key":"YQ==","value":"MQ=="}],"more":true}"#, "omitted keys"),
        ("ttl.json", r#"{"a":{"value":"1","ttl":"1h"}}"#, "use `load`"),
        (".env", "TOKEN=secret\n", "git ignores"),
    ] {
        let path = file(dir.path(), name, content);
        has(&ctl.fails(&["apply", &path, "--prefix=app", "--prune", "--gitignore"]).1, cause);
    }
    assert_eq!(stored(&ctl, "app"), expected);
    let said = ctl.says(&["apply", &file(dir.path(), ".env", "TOKEN=secret\n"), "--prefix=app"]);
    assert!(said.contains("create app/TOKEN") && !said.contains("secret"), "{said}");
}

#[test]
fn ls_writes_a_file_that_loads_back_or_names_the_key() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let dir = tempfile::tempdir().expect("a directory");
    let copy = |format: &str, to: &str| {
        let written = ctl.says(&["ls", "app", "--format", format]);
        ctl.says(&["load", &file(dir.path(), &format!("out.{format}"), written), "--prefix", to]);
        assert_eq!(stored(&ctl, to), stored(&ctl, "app/"), "{format}");
    };
    for (key, value) in [("app/key", "007"), ("app/value", "it's $(date)\n"), ("apple", "1")] {
        ctl.says(&["put", key, value]);
    }
    for format in ["json", "yaml", "env"] {
        copy(format, &format!("flat/{format}/"));
    }
    let revision = ctl.json(&["put", "app/empty", ""])["revision"].to_string();
    for key in ["app/", "app/db", "app/db/host", "app/a//b/", "app/flag/value"] {
        ctl.says(&["put", key, "no"]);
    }
    copy("json", "json/");
    copy("yaml", "yaml/");
    has(&ctl.fails(&["ls", "app/", "--format=env"]).1, "cannot hold the key \"app/\"");
    let earlier = ctl.says(&["ls", "app/", "--format=env", "--revision", &revision]);
    assert_eq!(earlier, "empty=''\nkey='007'\nvalue='it'\\''s $(date)\n'\n");

    assert!(ctl.with_input(&["put", "app/logo"], b"\xff").status.success());
    let (code, why) = ctl.fails(&["ls", "app/", "--format=json"]);
    assert_eq!(code, FAILURE);
    has(&why, "\"app/logo\": its value is not UTF-8");
    assert_eq!(ctl.fails(&["ls", "--format=json", "--limit=1"]).0, USAGE);
}

#[test]
fn a_prefix_may_be_an_option() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let before = ctl.json(&["put", "first", "0"])["revision"].to_string();
    ctl.says(&["put", "other", "1"]);
    ctl.says(&["put", "app/a", "2"]);
    for command in [
        &["ls"][..],
        &["du"],
        &["watch", "-n=1", "--after", &before],
        &["diff", "--revision", &before],
    ] {
        let expected = ctl.says(&[command, &["app/"]].concat());
        assert_ne!(ctl.says(command), expected);
        for prefix in [&["--prefix", "app/"][..], &["--prefix=app/"], &["app/", "--prefix"]] {
            assert_eq!(ctl.says(&[command, prefix].concat()), expected, "{command:?} {prefix:?}");
        }
        assert_eq!(ctl.fails(&[command, &["--prefix"]].concat()).0, USAGE);
    }
    for command in [
        &["get"][..],
        &["history"],
        &["revert", "--dry-run", "--revision", &before],
        &["del", "--dry-run"],
    ] {
        for prefix in [&["--prefix", "app/"][..], &["--prefix=app/"], &["app/", "--prefix"]] {
            let output = ctl.says(&[command, prefix].concat());
            assert!(output.contains("app/a") && !output.contains("other"), "{command:?}: {output}");
        }
        for wrong in [&[][..], &["--prefix"], &["other", "--prefix=app/"]] {
            assert_eq!(ctl.fails(&[command, wrong].concat()).0, USAGE, "{command:?} {wrong:?}");
        }
    }
    for command in ["get", "del"] {
        has(&ctl.fails(&[command, "app/"]).1, "add --prefix");
    }
    let (code, error) = ctl.fails(&["put", "n", "-5s"]);
    assert!(
        code == USAGE && error.contains("write -- before") && !error.contains("-- -5"),
        "{error}"
    );
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("text");
    has(&ctl.says(&["sync", path, "--prefix", "app", "--once"]), "write a\n");
    ctl.says(&["sync", "--prefix=app/", "--once", path]);
    for args in [&["app/"][..], &["--prefix=app/"], &["", path], &["--prefix=app/", "app/", path]] {
        assert_eq!(ctl.fails(&[&["sync", "--once"], args].concat()).0, USAGE, "{args:?}");
    }
}
