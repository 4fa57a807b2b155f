//! Mistakes on the command line that used to cost data, or got the wrong advice.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the message")]

use std::fs;
use std::path::Path;

use crate::cli::{Running, expect, output};
use crate::support::programs::{code_and_text, copy_dir, mmapctl, mmapd};

const SHARED: &str = "belongs to the database";

/// Starts and stops a node, and returns what it logged before it served.
fn run_with(dir: &Path, env: &[(&str, &str)]) -> String {
    let mut node = Running::start(dir, env);
    let said = std::mem::take(&mut node.startup_log);
    node.signal("TERM");
    assert_eq!(node.end().0, Some(0));
    said
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().display().to_string()).collect();
    names.sort();
    names
}

#[test]
fn a_second_database_does_not_get_the_log_of_the_first() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let real = Running::start(dir, &[]);
    expect(&output(dir, &["--port=0", "--db=scratch.db"], &[]), 77, &[], &[]);
    drop(real);
    for mode in ["--port=0", "--check-config"] {
        let parts = [SHARED, "data/db.mmapd", "--log", "To move the database"];
        expect(&output(dir, &[mode, "--db=scratch.db"], &[]), 78, &[], &parts);
    }
    assert_eq!(names(dir), ["data"]);
    let separate = [("MMAPD_STORAGE__DB", "scratch.db"), ("MMAPD_STORAGE__LOG", "scratch.log")];
    assert!(!run_with(dir, &separate).contains(SHARED));

    fs::copy(dir.join("data/db.mmapd"), dir.join("copy.db")).unwrap();
    expect(&output(dir, &["--port=0", "--db=copy.db"], &[]), 78, &[], &[SHARED]);
}

#[test]
fn a_store_can_be_moved_copied_and_rebuilt() {
    let home = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| home.path().join(name));
    fs::create_dir(&first).unwrap();
    run_with(&first, &[]);
    copy_dir(&first, &second);
    // The copy's note names a database that exists, and has the same identity.
    fs::remove_file(second.join("data/db.mmapd")).unwrap();
    assert!(!run_with(&second, &[]).contains(SHARED));

    fs::rename(first.join("data/db.mmapd"), first.join("moved.db")).unwrap();
    assert!(!run_with(&first, &[("MMAPD_STORAGE__DB", "moved.db")]).contains(SHARED));
    fs::remove_file(first.join("moved.db")).unwrap();
    assert!(!run_with(&first, &[]).contains(SHARED));

    let note = first.join("data/log/paths");
    fs::write(&note, "corrupt").unwrap();
    run_with(&first, &[("MMAPD_STORAGE__DB", "other.db")]);
    fs::remove_file(&note).unwrap();
    fs::create_dir_all(note.join("in the way")).unwrap();
    assert!(run_with(&first, &[("MMAPD_STORAGE__DB", "third.db")]).contains("cannot note"));
}

#[test]
fn a_level_or_a_directory_in_the_wrong_flag_is_named() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    run_with(dir, &[]);
    for (slip, advice) in [
        ("--log=debug", "`--log-level debug`"),
        ("--log=info,raft=TRACE", "--log-level"),
        ("--db=data", "a file, not a directory"),
        ("--db=new/", "`--db new/db.mmapd --log new/log`"),
    ] {
        let said = output(dir, &["--port=0", slip], &[]);
        expect(&said, 78, &[], &[advice]);
        assert!(!String::from_utf8_lossy(&said.stderr).contains("corrupt"));
        assert_eq!(names(dir), ["data"]);
    }
    for command in ["check", "export"] {
        expect(&output(dir, &[command, "--log=debug"], &[]), 78, &[], &["--log-level"]);
    }
    let in_debug = [("MMAPD_STORAGE__DB", "new.db"), ("MMAPD_STORAGE__LOG", "debug")];
    assert!(run_with(dir, &in_debug).contains("--log-level"));
    assert!(!run_with(dir, &in_debug).contains("--log-level"));
}

#[test]
fn an_offline_import_names_its_directory_and_the_command_for_a_cluster() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().canonicalize().unwrap();
    fs::write(dir.join("keys.json"), r#"{"a": "1"}"#).unwrap();
    let said = output(&dir, &["import", "keys.json"], &[]);
    expect(&said, 0, &[], &[&format!("is in {}/data\n", dir.display())]);
    assert!(!String::from_utf8_lossy(&said.stderr).contains("load"));
    expect(&output(&dir, &["--port=0", "--db=scratch.db"], &[]), 78, &[], &[SHARED]);
    let env = [("MMAPD_ENDPOINTS", "http://127.0.0.1:1")];
    let said = output(&dir, &["import", "keys.json", "--db=a/db", "--log=b"], &env);
    expect(&said, 0, &[], &["/a, and its log in ", "`mmapctl load`"]);
}

#[test]
fn a_command_of_the_other_program_gets_its_name() {
    let dir = tempfile::tempdir().unwrap();
    for (line, tip) in [
        ("mmapd import app.json --prefix app/", "'mmapctl import'"),
        ("mmapd import keys --endpoint a:1", "'mmapctl load'"),
        ("mmapd export --format yaml", "'mmapctl export'"),
        ("mmapd backup file --stale", "'mmapctl backup'"),
        ("mmapd token create ci", "'mmapctl token create'"),
        ("mmapd defrag", "'mmapctl compact'"),
        ("mmapd serve", "run 'mmapd' without a command"),
        ("mmapctl defrag", "'mmapctl compact'"),
        ("mmapctl recover", "'mmapd recover'"),
        ("mmapctl -o json init --name a", "'mmapd init'"),
        ("mmapctl export --db data/db", "'mmapd export'"),
        ("mmapctl --port 3001", "an option of 'mmapd'"),
        ("mmapctl token craete", "'create'"),
        ("mmapctl get check --db", "-- --db"),
    ] {
        let (program, args) = line.split_once(' ').unwrap();
        let mut command =
            if program == "mmapd" { mmapd(dir.path()) } else { mmapctl("http://127.0.0.1:1") };
        let (code, said) = code_and_text(command.args(args.split(' ')));
        assert!(code == Some(2) && said.contains(tip), "{line}: {said}");
    }
}

#[test]
fn a_variable_that_would_leave_data_elsewhere_or_unprotected_stops_the_start() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    for name in [
        "MMAPD_DB",
        "MMAPD_CONFIG",
        "MMAPD_TOKENS",
        "MMAPD_ENCRYPT_TO",
        "MMAPD_JOIN",
        "MMAPD_HOLD_UPGRADE",
        "MMAPD_DATA_DIR",
        "mmapd_storage__db",
    ] {
        for mode in ["--port=0", "--check-config"] {
            let rejected = output(dir, &[mode], &[(name, "x")]);
            expect(&rejected, 78, &[], &[name, "remove it"]);
            assert!(!String::from_utf8_lossy(&rejected.stderr).contains("warning"), "{rejected:?}");
        }
        expect(&output(dir, &["--check-config"], &[(name, "")]), 0, &[], &[]);
    }
    assert_eq!(names(dir), [""; 0]);
    fs::write(dir.join("node.toml"), "").unwrap();
    let given = ["--check-config", "--config=node.toml", "--db=x"];
    let harmless = ["MMAPD_DB", "MMAPD_CONFIG", "MMAPD_VERSION", "MMAPD_URL"].map(|it| (it, "x"));
    let accepted = output(dir, &given, &harmless);
    expect(&accepted, 0, &["is valid"], &[]);
    assert!(!String::from_utf8_lossy(&accepted.stderr).contains("no effect"), "{accepted:?}");
    let here = dir.canonicalize().unwrap();
    expect(
        &output(dir, &["--check-config"], &[("MMAPD_DATA_DIR", here.to_str().unwrap())]),
        0,
        &[],
        &[],
    );
    // The image sets this path, so it does not show that the user knows the variable's name.
    let in_image = [("MMAPD_STORAGE__DB", "/var/lib/mmapd/db.mmapd"), ("MMAPD_DB", "/data/db")];
    expect(&output(dir, &["--check-config"], &in_image), 78, &[], &["MMAPD_DB has no effect"]);
    run_with(dir, &[]);
    expect(&output(dir, &["export"], &[("MMAPD_DB", "x")]), 0, &["{}"], &[]);
}

#[test]
fn a_prefix_that_would_not_limit_a_permission_stops_the_start() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    run_with(dir, &[]);
    let env = [("MMAPD_AUTH__TOKENS", "tokens")];
    for (right, code) in [
        ("verbs = ['read', 'backup'], prefix = 'team/'", 78),
        ("verbs = ['operate'], key_b64 = 'YQ=='", 78),
        ("verbs = ['backup', 'operate'], prefix = ''", 0),
    ] {
        fs::write(dir.join("tokens"), format!("[[roles]]\nname = 'r'\nrights = [{{ {right} }}]"))
            .unwrap();
        let parts: &[&str] = if code == 0 { &[] } else { &["role \"r\"", "whole cluster"] };
        expect(&output(dir, &["--check-config"], &env), code, &[], parts);
        expect(&output(dir, &["export"], &env), 0, &["{}"], &[]);
    }
}

#[test]
fn an_export_needs_the_log() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    run_with(dir, &[]);
    let paths = ["--db=data/db.mmapd", "--log=none"];
    let said = output(dir, &[&["export"][..], &paths].concat(), &[]);
    expect(&said, 1, &[], &["has no log", "`mmapd dump --db-only`"]);
    assert_eq!(said.stdout, b"");
    expect(&output(dir, &[&["dump", "--db-only"][..], &paths].concat(), &[]), 0, &[], &[]);
}

#[test]
fn a_keys_envelope_does_not_replace_its_document() {
    let cluster = crate::support::process::Cluster::start(1, "");
    let mut client = cluster.nodes[0].client();
    let json = [("Content-Type", "application/json")];
    client.ask("PUT", "/v1/keys/users/1", &json, br#"{"name":"a"}"#).unwrap();
    let accept = [("Accept", "application/json, text/plain, */*")];
    let mut envelope = client.ask("GET", "/v1/keys/users/1", &accept, b"").unwrap().json();
    envelope["theme"] = "dark".into();
    let body = envelope.to_string();
    let reply = client.ask("PUT", "/v1/keys/users/1", &json, body.as_bytes()).unwrap();
    assert!(reply.status == 400 && reply.text().contains("?raw=true"), "{}", reply.text());
    assert_eq!(client.read("users/1").unwrap().text(), r#"{"name":"a"}"#);
    assert_eq!(client.ask("PUT", "/v1/keys/audit/1", &json, body.as_bytes()).unwrap().status, 201);
}
