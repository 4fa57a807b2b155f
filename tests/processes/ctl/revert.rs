//! `mmapctl revert`, `diff`, `cp` and `mv`, and reads with `--at`.

use std::io::Read;
use std::process::Stdio;

use credentials::auth::Hash;
use serde_json::{Value as Json, json};

use super::support::process::{Cluster, wait};
use super::{Ctl, FAILURE, NOT_FOUND, PRECONDITION, USAGE, text};
use crate::backups::continuous::{Fixture, PRIVATE_KEY, PUBLIC_KEY, has, now};
use crate::support::programs::{isolated, mmapd};

fn totals(summary: &Json) -> Json {
    json!([summary["creates"], summary["overwrites"], summary["deletes"]])
}

#[test]
fn a_revert_restores_value_and_content_type_or_changes_nothing() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let before = ctl.json(&["put", "other", "x"])["revision"].to_string();
    let good = ctl.json(&["put", "k", "good", "--content-type=x/y"])["revision"].to_string();
    ctl.says(&["lease", "grant", "1h", "--id=77"]);
    for (change, lease, expires) in [
        (&["put", "k", "bad", "--lease=77"][..], json!(77), true),
        (&["put", "k", "bad", "--ttl=1h"], json!(null), true),
        (&["del", "k"], json!(null), false),
    ] {
        ctl.says(change);
        let done = ctl.json(&["revert", "k", "--revision", &good]);
        assert!(done["revision"].is_u64() && done["created"] != expires, "{done}");
        assert_eq!(totals(&done), json!([u8::from(!expires), u8::from(expires), 0]));
        let now = ctl.json(&["get", "k"]);
        assert!(now["value"] == "good" && now["content_type"] == "x/y", "{now}");
        assert_eq!(now["lease"], lease);
        assert_eq!(now["ttl"].is_string() || now["lease"].is_u64(), expires, "{now}");
    }

    let last = ctl.json(&["get", "k"]);
    assert_eq!(ctl.fails(&["revert", "k", "--revision", &before]).0, NOT_FOUND);
    let body = json!({"revision": last["mod_revision"]}).to_string();
    let compacted =
        cluster.nodes[0].client().ask("POST", "/v3/kv/compaction", &[], body.as_bytes());
    assert_eq!(compacted.expect("a response").status, 200);
    let (code, why) = ctl.fails(&["revert", "k", "--revision", &good]);
    assert!(code == FAILURE && why.contains("compacted"), "{why}");
    has(&why, "continuous backups are disabled");
    assert_eq!(ctl.json(&["get", "k"]), last);
}

#[test]
fn commands_and_routes_read_the_state_at_a_time() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["put", "a", "old"]);
    let then = ctl.json(&["put", "b", "old"])["revision"].clone();
    let time = now();
    ctl.says(&["put", "a", "new"]);
    let last = ctl.json(&["del", "b"])["revision"].clone();
    assert_eq!(ctl.says(&["get", "a", "--at", &time]), "old");
    assert_eq!(ctl.says(&["get", "a", "--at=0s"]), "new");
    assert_eq!(ctl.says(&["ls", "--at", &time, "-o=raw"]), "a\nb\n");
    assert!(!ctl.says(&["history", "a", "--at", &time]).contains("new"));
    let diff = ctl.says(&["diff", "--at", &time]);
    let words: Vec<_> = diff.split_whitespace().skip(5).collect();
    assert_eq!(words.join(" "), "changed a old new - deleted b old - -");
    assert_eq!(ctl.says(&["diff", "--prefix", "b", "--at", &time, "-o=raw"]), "b\n");
    for command in
        ["get a", "ls", "history a", "history --prefix a", "diff", "revert --prefix a --dry-run"]
    {
        let run = |at: &str| {
            let output = ctl.run(&command.split(' ').chain(["--at", at]).collect::<Vec<_>>());
            assert!(output.status.success(), "{command} --at {at}: {output:?}");
            (text(&output.stdout), text(&output.stderr).matches("is in the future").count())
        };
        let (present, warnings) = run("now");
        assert_eq!(warnings, 0, "{command}");
        for future in ["tomorrow 12:00", "9999-12-31"] {
            assert_eq!(run(future), (present.clone(), 1), "{command} --at {future}");
        }
    }
    for (time, code, message) in [
        ("2020-07-01 14:05", NOT_FOUND, "2020-07-01 14:05:00 +02:00 is revision 0"),
        ("2020-10-25 02:30", USAGE, "add an offset"),
        ("17", USAGE, "a revision has its own option"),
        ("Sun Oct 25 02:30:00 AM CET 2020", NOT_FOUND, "2020-10-25 02:30:00 +01:00 is revision 0"),
        ("1600000000", NOT_FOUND, "2020-09-13 14:26:40 +02:00 is revision 0"),
        ("1w", NOT_FOUND, "is revision 0"),
    ] {
        let mut get = ctl.command(&["get", "a", "--at", time]);
        let output = get.env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3").output().expect("it runs");
        assert!(
            output.status.code() == code && text(&output.stderr).contains(message),
            "{output:?}"
        );
    }

    let get = |path: &str| {
        cluster.nodes[0].client().get(&format!("/v1/{path}at={time}")).expect("a response")
    };
    assert_eq!(get("keys/a?").text(), "old");
    for (at, status) in [("5%20minutes%20ago", 404), ("2999-01-01T00:00Z", 200), ("07:34", 400)] {
        let response = cluster.nodes[0].client().get(&format!("/v1/keys/a?at={at}"));
        assert_eq!(response.expect("a response").status, status, "{at}");
    }
    assert_eq!(get("diff?").json()["from"], then);
    assert_eq!(get("history?").json()["items"][0]["revision"], then);
    assert_eq!(get("history/b?").json()["items"][0]["revision"], then);
    let cursor = get("keys?limit=1&").json()["next"].as_str().expect("a cursor").to_owned();
    assert_eq!(get(&format!("keys?cursor={cursor}&")).json()["items"][0]["key"], "b");
    for both in ["keys/a?revision=1&", "keys?revision=1&", "diff?from=1&"] {
        assert_eq!(get(both).status, 400);
    }
    let compact = format!("/v1/history?before={last}");
    cluster.nodes[0].client().ask("DELETE", &compact, &[], b"").expect("a response");
    assert_eq!(get("keys/a?").status, 410);
}

#[test]
fn a_future_time_selects_the_latest_state_of_an_archive() {
    let it = Fixture::start(1, "");
    it.archived(it.put("a", "new"));
    let dir = tempfile::tempdir().expect("a directory");
    for (command, result) in
        [("revert a", "1 overwritten"), ("backups verify", "1 key"), ("restore --dir new", "1 key")]
    {
        let output = mmapd(&dir)
            .args(command.split(' ').chain(["--from", &it.url, "--at=9999-12-31"]))
            .env("MMAPD_ENDPOINTS", Ctl::of(&it.cluster).endpoints.join(","))
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{output:?}");
        has(&(text(&output.stdout) + &text(&output.stderr)), result);
        has(&text(&output.stderr), "mmapd: warning: 9999-12-3");
    }
}

#[test]
fn a_prefix_is_reverted_atomically_without_expired_keys() {
    let cluster = Cluster::start(1, "[limits]\nlist_items = 2");
    let ctl = Ctl::of(&cluster);
    for lease in ["7", "8"] {
        ctl.says(&["lease", "grant", "1h", "--id", lease]);
        ctl.says(&["put", &format!("app/{lease}"), "x", "--lease", lease]);
    }
    ctl.says(&["put", "app/a %", "old", "--content-type=x/y"]);
    let then = ctl.json(&["put", "app/ttl", "x", "--ttl=1ms"])["revision"].to_string();
    wait("the expiry", || (ctl.run(&["get", "app/ttl"]).status.code() == NOT_FOUND).then_some(()));
    ctl.says(&["lease", "revoke", "7"]);
    ctl.says(&["del", "app/8"]);
    for key in ["app/a %", "app/b", "other"] {
        ctl.says(&["put", key, "new"]);
    }
    let revert = ["revert", "--prefix", "app/", "--revision", &then];
    let plan = "create app/8\nupdate app/a %\ndelete app/b\nskip app/7 (lease 7 has ended)\n\
                skip app/ttl (its time to live has expired)\n";
    let dry = ctl.says(&[&revert[..], &["--dry-run"]].concat());
    let totals = "1 to create, 1 to overwrite, 1 to delete";
    assert_eq!(dry, format!("{plan}dry run: 3 to change, 2 skipped; {totals}\n"));
    let done = ctl.says(&revert);
    assert!(done.starts_with(&format!("{plan}3 changed at revision ")), "{done}");
    assert!(done.ends_with("2 skipped; 1 created, 1 overwritten, 1 deleted\n"), "{done}");
    assert_eq!(ctl.says(&["ls", "-o=raw"]), "app/8\napp/a %\nother\n");
    assert_eq!(ctl.json(&["get", "app/8"])["lease"], 8);
    assert_eq!(ctl.json(&["get", "app/a %"])["content_type"], "x/y");
    assert!(ctl.says(&revert).ends_with("nothing to change, 2 skipped\n"));
    for wrong in [&["app/"][..], &["app/", "--at=1h"], &["", "--at=0s"]] {
        assert_eq!(ctl.fails(&[&["revert", "--prefix"], wrong].concat()).0, USAGE);
    }
}

#[test]
fn only_missing_keeps_newer_writes_also_if_they_race_with_it() {
    let it = Fixture::start(1, "[limits]\ntxn_operations = 16");
    let ctl = Ctl::of(&it.cluster);
    // The printed plan exceeds a pipe's buffer, so the command waits between reading and writing.
    let key = |n: u32| format!("app/{n:04000}");
    let puts: Vec<_> =
        (0..40).map(|n| json!({"put": {"key": key(n), "value": "old"}}).to_string()).collect();
    let batch = it.node().client().ask("POST", "/v1/batch", &[], puts.join("\n").as_bytes());
    assert_eq!(batch.expect("a response").status, 200);
    let then = it.archived(it.put("other", "old")).to_string();
    for source in [&[][..], &["--from", &it.url]] {
        ctl.says(&["del", "--prefix", "app/"]);
        it.put(&key(1), "newer");
        it.put("app/new", "newer");
        let revert = [&["revert", "--only-missing", "--revision", &then], source].concat();
        let prefix = [&revert[..], &["--prefix", "app/"]].concat();
        let dry = ctl.json_lines(&[&prefix[..], &["--dry-run"]].concat());
        assert_eq!(totals(&dry[40]), json!([39, 0, 0]));

        let mut child = ctl.command(&prefix).stdout(Stdio::piped()).spawn().expect("it runs");
        child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("a plan");
        for n in [0, 20, 39] {
            it.put(&key(n), "newer");
        }
        let output = child.wait_with_output().expect("it ends");
        let printed = text(&output.stdout);
        assert!(output.status.success());
        assert!(printed.ends_with("4 skipped; 36 created, 0 overwritten, 0 deleted\n"));
        assert_eq!(printed.matches("(another client wrote it meanwhile)").count(), 3);
        let entries = ctl.json_lines(&["get", "--prefix", "app/"]);
        let newer: Vec<_> = (0..41).filter(|n| entries[*n]["value"] == "newer").collect();
        assert_eq!(newer, [0, 1, 20, 39, 40]);

        let one = [&revert[..], &["other"]].concat();
        it.put("other", "newer");
        assert_eq!(ctl.says(&one), "skip other (it exists)\nnothing to change, 1 skipped\n");
        ctl.says(&["del", "other"]);
        has(&ctl.says(&one), "1 created");
        assert_eq!(ctl.says(&["get", "other"]), "old");
    }

    ctl.says(&["put", "session", "x", "--ttl", "1h"]);
    let then = it.put("other", "old").to_string();
    ctl.says(&["del", "session"]);
    ctl.says(&["revert", "session", "--only-missing", "--revision", &then]);
    assert!(ctl.json_lines(&["get", "session"])[0]["ttl"].is_string());

    for (zone, at, cause) in
        [("Europe/Berlim", "06:00", "TZ names no known zone"), ("UTC", "07:00-07:30", "expected")]
    {
        let mut command = ctl.command(&["get", "other", "--at", at]);
        has(&text(&command.env("TZ", zone).output().expect("it runs").stderr), cause);
    }
}

#[test]
fn a_short_history_gives_the_command_that_reads_the_archive() {
    let dir = tempfile::tempdir().expect("a directory");
    let tokens = dir.path().join("tokens.toml");
    let entry = |name: &str, verbs: &str| {
        let hash = Hash::of(format!("secret-{name}").as_bytes());
        format!(
            "[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{name}']\n\
             [[roles]]\nname = '{name}'\nrights = [{{ verbs = ['read', 'write'{verbs}] }}]\n"
        )
    };
    let entries = entry("app", "") + &entry("ops", ", 'observe', 'operate'");
    std::fs::write(&tokens, entries).expect("a file");
    std::fs::write(dir.path().join("FILE"), PRIVATE_KEY).expect("a file");
    let settings = format!("encrypt_to = '{PUBLIC_KEY}'\n[auth]\ntokens = {tokens:?}");
    let mut it = Fixture::new(1, &settings);
    it.cluster.start_all();
    let ctl = Ctl::of(&it.cluster);
    let ops = |args: &[&str]| -> Json {
        let output = ctl.says(&[&["--token=secret-ops", "-o=json"], args].concat());
        serde_json::from_str(&output).expect("JSON")
    };
    let archived = |revision: &Json| {
        wait("an upload", || {
            let status = ctl.run(&["--token=secret-ops", "backups", "-o=json"]).stdout;
            let status: Json = serde_json::from_slice(&status).ok()?;
            (status["ranges"][0]["to_revision"].as_u64()? >= revision.as_u64()?).then_some(())
        });
    };
    archived(&json!(0));
    let key = "-it's $HOME/\n";
    let good = ops(&["put", "--", key, "good"]);
    let time = now();
    ops(&["put", "other", "w"]);
    let last = ops(&["put", "other", "x"])["revision"].clone();
    archived(&last);
    let compact = format!("/v1/history?before={last}");
    let bearer = [("authorization", "Bearer secret-ops")];
    let compacted = it.node().client().ask("DELETE", &compact, &bearer, b"");
    assert_eq!(compacted.expect("a response").status, 200);

    let revision = format!("--revision={}", good["revision"]);
    let at = format!("--at={time}");
    for (token, point) in [("ops", &at), ("ops", &revision), ("app", &revision)] {
        let secret = format!("secret-{token}");
        ctl.says(&["--token", &secret, "put", "--", key, "bad"]);
        let endpoint = format!("--endpoint={}", ctl.endpoints[0]);
        let revert = ["--token", &secret, &endpoint, "revert", "--prefix"];
        let (code, why) = ctl.fails(&[&revert[..], &[point.as_str(), "--", key]].concat());
        assert!(code == FAILURE && !why.contains(&secret), "{why}");
        let mut command = why.lines().last().expect("a command").replace("TOKEN", &secret);
        if token == "app" {
            has(&why, "no observe permission");
            command = command.replace("--from URL", &format!("--from {} --identity FILE", it.url));
        }
        let mut shell = isolated("bash");
        shell.current_dir(dir.path()).args(["-c", &command]);
        let output = shell.output().expect("a shell");
        assert!(output.status.success(), "{command}: {output:?}");
        assert_eq!(ctl.says(&["--token", &secret, "get", "--", key]), "good");
    }
    let (_, why) = ctl.fails(&["--token=secret-ops", "revert", "other", "--at=1w"]);
    assert!(why.contains("archive does not have") && !why.contains("--from"), "{why}");
}

#[test]
fn cp_and_mv_overwrite_only_when_forced() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.with_input(&["put", "a", "--ttl=1h", "--content-type=x/y"], b"\xff");
    ctl.says(&["put", "ab", "other"]);
    ctl.says(&["cp", "a", "b"]);
    assert_eq!(ctl.says(&["cp", "a", "b"]), "nothing to change, 0 skipped\n");
    assert_eq!(ctl.fails(&["mv", "b", "ab"]).0, PRECONDITION);
    ctl.says(&["mv", "b", "ab", "--force"]);
    let moved = ctl.json(&["get", "ab"]);
    assert!(moved["value"] == "/w==" && moved["content_type"] == "x/y" && moved["ttl"].is_string());
    assert_eq!(ctl.says(&["ls", "-o=raw"]), "a\nab\n");
    assert_eq!(ctl.fails(&["mv", "b", "c"]).0, NOT_FOUND);
    assert_eq!(ctl.fails(&["mv", "--prefix", "a", "ab"]).0, USAGE);
}

#[test]
fn a_large_move_stops_at_a_concurrent_write_and_can_be_run_again() {
    let cluster = Cluster::start(1, "[limits]\ntxn_operations = 64");
    let ctl = Ctl::of(&cluster);
    // The printed plan exceeds a pipe's buffer, so the command waits between reading and writing.
    let key = |prefix: &str, n: u32| format!("{prefix}/{n:04000}");
    let lines: Vec<_> = (0..150)
        .map(|n| json!({"put": {"key": key("a", n), "value": "old"}}).to_string())
        .collect();
    cluster.nodes[0]
        .client()
        .ask("POST", "/v1/batch", &[], lines.join("\n").as_bytes())
        .expect("a response");
    let rename = ["mv", "--prefix", "a/", "b/"];
    let mut child = ctl
        .command(&rename)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it runs");
    child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("a plan");
    ctl.says(&["put", &key("a", 100), "concurrent"]);
    let output = child.wait_with_output().expect("it ends");
    let message = text(&output.stderr);
    assert!(output.status.code() == PRECONDITION && message.contains("not atomic"), "{message}");
    assert_eq!(ctl.says(&["get", &key("b", 0)]), "old");
    assert_eq!(ctl.says(&["ls", "--count"]), "150\n");
    ctl.says(&rename);
    assert_eq!(ctl.says(&["ls", "b/", "--count"]), "150\n");
    assert_eq!(ctl.says(&["get", &key("b", 100)]), "concurrent");
}
