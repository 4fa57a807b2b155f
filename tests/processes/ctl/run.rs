//! `mmapctl run`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Output, Stdio};

use serde_json::{Value as Json, json};

use super::import::store;
use super::support::process::{Cluster, wait};
use super::{Ctl, FAILURE, NOT_FOUND, UNAVAILABLE, USAGE, text};
use crate::access::accounts::set_tokens;
use crate::backups::continuous::has;

fn run(ctl: &Ctl, options: &[&str], script: &str) -> Output {
    let args = [&["run", "--prefix=app"], options, &["--", "sh", "-c", script]].concat();
    ctl.command(&args)
        .env("DEBUG", "inherited")
        .env("PROXY", "inherited")
        .output()
        .expect("it runs")
}

#[test]
fn the_command_replaces_mmapctl_and_gets_the_stored_bytes() {
    let cluster = Cluster::start(1, "[limits]\nlist_items = 2");
    let ctl = Ctl::of(&cluster);
    let awkward = "it's \"$HOME\" `id`\n -x";
    let file = json!({"db": {"host": "db1", "pool-size": 4}, "debug": false, "proxy": null,
        "text": awkward, "word": "null", "path": "/none", "ld": {"preload": "x"}});
    store(&ctl, "import", file.to_string());
    for (key, value) in [("a/db/host", "db2"), ("app2/debug", "other"), ("app/db/", "")] {
        ctl.says(&["put", key, value]);
    }
    let script = r#"printf '%s|' "$DB_HOST" "$DB_POOL_SIZE" "$DEBUG" "${PROXY-unset}" "$WORD" "${DB_-unset}" "$TEXT"; exit 42"#;
    let done = run(&ctl, &["--prefix=a"], script);
    assert_eq!(text(&done.stdout), format!("db2|4|false|unset|null|unset|{awkward}|"));
    assert_eq!(done.status.code(), Some(42));
    has(&text(&done.stderr), r#""app/ld/preload", "app/path": skipped"#);
    assert_eq!(run(&ctl, &["--separator=__", "--keep-case"], "echo $db__host").stdout, b"db1\n");
    // Rust programs ignore SIGPIPE, which the command must not inherit.
    assert_eq!(run(&ctl, &[], "kill -PIPE $$").status.code(), None);

    let mut command = ctl.command(&["run", "--prefix=a", "--", "sh", "-c", "echo $$"]);
    let child = command.stdout(Stdio::piped()).spawn().unwrap();
    assert_eq!(format!("{}\n", child.id()), text(&child.wait_with_output().unwrap().stdout));
}

#[test]
fn the_exit_code_says_why_the_command_did_not_start() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    for (file, program, code, cause) in [
        (json!({"a-b": 1, "a": {"b": 2}}), "env", FAILURE, r#""app/a-b", "app/a/b": both"#),
        (json!({"a": "\0"}), "env", FAILURE, r#""app/a": a variable cannot contain a NUL"#),
        (
            json!({"a": "x".repeat(128 << 10)}),
            "env",
            FAILURE,
            r#""app/a": a variable cannot exceed"#,
        ),
        (json!({"a": 1}), "/dev/null", Some(126), "cannot run"),
        (json!({"a": 1}), "/no/such/program", Some(127), "cannot run"),
    ] {
        store(&ctl, "import --prune", file.to_string());
        let failed = ctl.fails(&["run", "--prefix=app", "--", program]);
        assert!(failed.0 == code && failed.1.contains(cause), "{failed:?}");
    }
    assert_eq!(ctl.fails(&["run", "--prefix=app", "--prefix=typo", "--", "env"]).0, NOT_FOUND);
}

#[test]
fn an_outage_starts_the_newest_copy_but_a_rejected_token_starts_nothing() {
    let mut cluster = Cluster::new(3, "");
    cluster.nodes.iter_mut().for_each(|node| set_tokens(node, &["admin"]));
    cluster.start_all();
    let ctl = Ctl::of(&cluster);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys.json");
    let fallback = format!("--fallback={}", path.display());
    let options = [&fallback, "--token=admin", "--timeout=1s"];
    // A node that is slow to respond counts as down, so this may take several starts.
    let starts_with = |value: &str| {
        wait(value, || {
            Some(run(&ctl, &options, "printf $A")).filter(|it| it.stdout == value.as_bytes())
        })
    };
    let saved = || serde_json::from_slice::<Json>(&fs::read(&path).unwrap()).unwrap();

    store(&ctl, "import --token=admin", r#"{"a": "old"}"#);
    fs::write(&path, "a: default").unwrap();
    std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| starts_with("old")))));
    assert_eq!(fs::read(path.with_added_extension("invalid")).unwrap(), b"a: default");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let mut old = saved();
    let denied = wait("a response", || {
        Some(run(&ctl, &[&fallback, "--token=wrong"], ":")).filter(|it| !it.status.success())
    });
    assert_eq!(denied.status.code(), FAILURE);

    store(&ctl, "import --token=admin", r#"{"a": "new"}"#);
    let survivor = Ctl { endpoints: ctl.endpoints[2..].into() };
    assert_eq!(survivor.says(&["get", "app/a", "--token=admin"]), "new");
    cluster.nodes[..2].iter_mut().for_each(|node| node.kill());
    let warning = text(&starts_with("new").stderr);
    assert!(warning.contains("may be stale; reading from a quorum failed"), "{warning}");

    old["revision"] = 1000.into();
    fs::write(&path, old.to_string()).unwrap();
    assert_eq!(run(&ctl, &options, "printf $A").stdout, b"old");
    old["cluster"] = "0".repeat(32).into();
    fs::write(&path, old.to_string()).unwrap();
    starts_with("new");

    cluster.nodes[2].kill();
    has(&text(&starts_with("new").stderr), "from the fallback file");
    let without_token = |options: &[&str]| {
        let args = [&["run", "--prefix=app"], options, &["--", "printenv", "A"]].concat();
        ctl.command(&args).env("MMAPD_TOKEN_COMMAND", "false").output().unwrap()
    };
    let started = without_token(&[&fallback]);
    assert_eq!(started.stdout, b"new\n");
    has(&text(&started.stderr), "the token command failed");
    assert_eq!(without_token(&[]).status.code(), USAGE);
    let other = run(&ctl, &[&options[..], &["--prefix=more"]].concat(), ":");
    assert_eq!(other.status.code(), UNAVAILABLE);
    has(&text(&other.stderr), "other prefixes");
}
