//! `mmapctl import` and `export`, and what the older commands do with the same files.

use std::io::Read;
use std::process::{Output, Stdio};

use serde_json::{Value as Json, json};

use super::apply::write;
use super::support::process::Cluster;
use super::terminal::{on_terminal, terminal_command};
use super::{Ctl, FAILURE, NOT_FOUND, PRECONDITION, text};
use crate::backups::continuous::has;

/// Runs a command that reads `file` into `app/`.
fn feed(ctl: &Ctl, command: &str, file: impl AsRef<[u8]>) -> Output {
    let args: Vec<_> = command.split(' ').chain(["-", "--prefix=app"]).collect();
    ctl.with_input(&args, file.as_ref())
}

/// Returns the command's warnings.
#[track_caller]
pub(super) fn store(ctl: &Ctl, command: &str, file: impl AsRef<[u8]>) -> String {
    let done = feed(ctl, command, file);
    assert!(done.status.success(), "{command}: {}", text(&done.stderr));
    text(&done.stderr)
}

fn exported(ctl: &Ctl) -> Json {
    ctl.json(&["export", "app"])
}

#[test]
fn a_file_comes_back_with_its_types() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let file = json!({
        "debug": false, "pin": "1234", "proxy": null, "limits": {}, "db": {"ports": [1, 2]},
    });
    for command in ["import", "apply --typed", "load --typed --overwrite"] {
        assert_eq!(ctl.fails(&["export", "app"]).0, NOT_FOUND);
        store(&ctl, "load --format=env", "debug=false");
        assert_eq!(exported(&ctl)["debug"], "false");
        assert_eq!(feed(&ctl, "import --check", file.to_string()).status.code(), FAILURE);
        assert_eq!(store(&ctl, command, file.to_string()), "");
        assert_eq!(exported(&ctl), file);
        assert_eq!(ctl.json(&["ls", "app", "--format=json", "--typed"]), file);
        store(&ctl, "import --check --format=yaml", ctl.says(&["export", "app", "--format=yaml"]));
        ctl.says(&["del", "--prefix=app/"]);
    }
}

#[test]
fn apply_never_stores_invalid_json() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    store(&ctl, "apply --format=yaml", "hosts: [a]\nport: 1\nthreads: 2\nworkers: 4");
    let before = exported(&ctl);
    let rejected = feed(&ctl, "apply --format=env", "hosts=secret\nworkers=auto");
    let why = text(&rejected.stderr);
    assert_eq!(rejected.status.code(), FAILURE);
    assert!(why.contains(r#""app/hosts": the key holds"#) && !why.contains("secret"), "{why}");
    assert_eq!(exported(&ctl), before);

    assert_eq!(store(&ctl, "apply --format=env", "port=2\nworkers=auto"), "");
    let dir = tempfile::tempdir().expect("a directory");
    let apply = ["apply", dir.path().to_str().expect("text"), "--prefix=app"];
    write(dir.path(), "threads", "auto");
    write(dir.path(), "ts.json", "{} // note");
    has(&ctl.says(&apply), "the type changes from JSON to text");
    let expected = json!({
        "hosts": ["a"], "port": 2, "threads": "auto", "ts.json": "{} // note", "workers": "auto",
    });
    assert_eq!(exported(&ctl), expected);
    write(dir.path(), "ts.json", "{}");
    write(dir.path(), "valid.json", "{}");
    ctl.says(&apply);
    assert_eq!(ctl.json(&["get", "app/valid.json"])["content_type"], "application/json");
    assert_eq!(exported(&ctl)["ts.json"], json!({}));
}

#[test]
fn apply_load_and_ls_keep_booleans_nulls_and_numbers() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let yaml = "debug: false\nproxy: null\ndb: {port: 5432, pin: '1234', hosts: [a]}\n";
    let file =
        json!({"debug": false, "proxy": null, "db": {"port": 5432, "pin": "1234", "hosts": ["a"]}});
    for command in ["apply", "load"] {
        let rejected = feed(&ctl, &format!("{command} --format=yaml"), "a: no\ndebug: False\n");
        has(&text(&rejected.stderr), r#""a", "debug": no, off"#);
        assert_eq!(rejected.status.code(), FAILURE);
        has(&text(&rejected.stderr), "mmapctl import");
        assert_eq!(ctl.fails(&["export", "app"]).0, NOT_FOUND);

        assert_eq!(store(&ctl, &format!("{command} --format=yaml"), yaml), "");
        store(&ctl, "import --check --format=yaml", yaml);
        assert_eq!(ctl.json(&["ls", "app", "--format=json"]), file);
        for format in ["--format=json", "--format=yaml"] {
            let listed = ctl.says(&["ls", "app", format]);
            ctl.says(&["del", "--prefix=app/"]);
            assert_eq!(store(&ctl, &format!("{command} {format}"), listed), "");
            assert_eq!(exported(&ctl), file);
        }
        ctl.says(&["del", "--prefix=app/"]);
    }
}

#[test]
fn keys_that_were_stored_as_text_get_their_types_once() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let file = json!({"debug": false, "port": 1}).to_string();
    let as_text = json!({"debug": "false", "port": "1"});
    for command in ["apply --prune", "load --overwrite"] {
        store(&ctl, command, as_text.to_string());
        has(&store(&ctl, "load", &file), r#""app/debug", "app/port": stored with another type"#);
        assert_eq!(feed(&ctl, "apply --check", &file).status.code(), FAILURE);
        assert_eq!(exported(&ctl), as_text);

        assert_eq!(store(&ctl, command, &file), "");
        assert_eq!(exported(&ctl).to_string(), file);
        store(&ctl, "apply --check", &file);
        assert_eq!(store(&ctl, "load", &file), "");
        // An env file and the output of `mmapd export` do not state types.
        store(&ctl, &format!("{command} --format=env"), "debug=false\nport=1");
        store(&ctl, command, "{\n\"debug\":\"false\",\n\"port\":\"1\"\n}\n");
        assert_eq!(exported(&ctl).to_string(), file);
    }
    store(&ctl, "apply --format=yaml", "debug: auto\nport: 1.10");
    assert_eq!(exported(&ctl), json!({"debug": "auto", "port": "1.10"}));
}

#[test]
fn the_output_of_ls_changes_nothing_when_it_is_applied() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    store(&ctl, "import --format=yaml", "a: 1.10\nb: 1.0e-3\nc: {x/y: 1}\nd: 'true'\ne: true");
    ctl.says(&["put", "app/f", "false"]);
    ctl.says(&["put", "app/g", "[1, 2]"]);
    for format in ["--format=json", "--format=yaml"] {
        let listed = ctl.run(&["ls", "app", format]);
        has(&text(&listed.stderr), r#"warning: "app/a", "app/b", "app/c", "app/g": this JSON"#);
        store(&ctl, &format!("apply --check --prune {format}"), listed.stdout);
    }
}

#[test]
fn load_works_with_a_low_limit_of_operations() {
    let cluster = Cluster::start(1, "limits.txn_operations = 16");
    let ctl = Ctl::of(&cluster);
    // A configuration file, and an export.
    for value in [json!(1), json!("a")] {
        let file: Json = (0..150).map(|nth| (format!("k{nth}"), value.clone())).collect();
        store(&ctl, "load --overwrite", file.to_string());
        assert_eq!(exported(&ctl), file);
    }
}

/// After a batch of new keys, `load` writes without reading first.
#[test]
fn load_notices_existing_keys_late_in_a_long_file() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["put", "k4500", "mine"]);
    ctl.says(&["put", "k4501", "a"]);
    let line = |nth| json!({"key": format!("k{nth:04}"), "value": "a"}).to_string() + "\n";
    let file: String = (0..5000).map(line).collect();
    let done = ctl.with_input(&["load", "-", "-o", "json"], file.as_bytes());
    let counts: Json = serde_json::from_slice(&done.stdout).unwrap();
    let counts = ["written", "unchanged", "differing"].map(|name| counts[name].as_u64());
    assert_eq!(counts, [4998, 1, 1].map(Some), "{}", text(&done.stderr));
    assert_eq!(ctl.says(&["get", "k4500"]), "mine");
}

#[tokio::test]
async fn the_rust_client_deserializes_an_imported_file() {
    #[derive(Debug, PartialEq, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Settings {
        debug: bool,
        ports: Vec<u16>,
    }
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    store(&ctl, "import --format=toml", "debug = false\nports = [8_080]");
    ctl.says(&["put", "apple", "x"]);
    let client = client::Client::builder(ctl.endpoints.clone()).build().unwrap();
    let cache = client.cache("app").await.unwrap();
    let settings: Settings = cache.snapshot().deserialize().unwrap();
    assert_eq!(settings, Settings { debug: false, ports: vec![8080] });
    let written = client.put("app/debug", "maybe").await.unwrap();
    let invalid = cache.wait_for(written.revision).await.deserialize::<Settings>();
    has(&invalid.unwrap_err().to_string(), "debug: invalid type");
}

#[test]
fn displaced_keys_are_deleted_only_with_prune() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let mut before = json!({"a": {"b": 1}});
    store(&ctl, "import", before.to_string());
    for empty in [r#"{"a": null}"#, r#"{"a": {}}"#, r#"{"a": {"b": 1}}"#] {
        for command in ["import", "import --check", "load --typed --overwrite"] {
            let warning = store(&ctl, command, empty);
            let warns = warning.contains(r#""app/a/b": "#) && warning.contains("--prune");
            assert_eq!(warns, !empty.contains('b'), "{command} {empty}: {warning}");
        }
        assert_eq!(exported(&ctl), before);
    }
    for (file, displaced) in [
        (json!({"a": 1, "z": 1}), r#""app/a/b""#),
        (json!({"a": {"b": {"c": 1}}}), r#""app/a""#),
        (json!({"a": {"x/y": 1}}), r#""app/a/b/c""#),
    ] {
        for command in ["import", "import --dry-run", "load --typed --overwrite"] {
            let done = feed(&ctl, command, file.to_string());
            assert_eq!(done.status.code(), FAILURE, "{command}");
            has(&text(&done.stderr), displaced);
            assert_eq!(exported(&ctl), before);
        }
        store(&ctl, "import --prune", file.to_string());
        assert_eq!(exported(&ctl), file);
        before = file;
    }
}

#[test]
fn a_file_is_one_revision_or_the_command_says_that_it_does_not_fit() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let file =
        |count, value: u32| (0..count).map(|nth| (format!("k{nth}"), value)).collect::<Json>();
    for (value, command) in [(1, "import"), (2, "load --typed --overwrite")] {
        assert_eq!(store(&ctl, command, file(2048, value).to_string()), "");
        let keys = ctl.json_lines(&["ls", "app/"]);
        assert!(keys.iter().all(|it| it["mod_revision"] == keys[0]["mod_revision"]), "{command}");
    }
    let large = file(2049, 3).to_string();
    has(&store(&ctl, "import --dry-run", &large), "do not fit");
    let rejected = feed(&ctl, "import", &large);
    assert_eq!(rejected.status.code(), FAILURE);
    has(&text(&rejected.stderr), "limits.txn_operations");
    has(&text(&rejected.stderr), "apply --typed");
    assert_eq!(exported(&ctl), file(2048, 2));

    let split = text(&feed(&ctl, "apply --typed -o=json", &large).stdout);
    let summary: Json = serde_json::from_str(split.lines().last().unwrap()).unwrap();
    let revisions = summary["revisions"].as_array().unwrap();
    assert!(revisions.len() > 1, "{summary}");
    let undone = ctl.command(&["undo"]).args(revisions.iter().map(Json::to_string)).output();
    assert!(undone.unwrap().status.success());
    assert_eq!(exported(&ctl), file(2048, 2));
    has(&store(&ctl, "load --typed --overwrite", &large), "not atomic");
    assert_eq!(exported(&ctl), file(2049, 3));
}

#[test]
fn load_names_the_keys_that_import_reads_differently() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let setting = json!({"value": "x", "ttl": "1h"});
    for (file, loaded, imported) in [
        (json!([{"key": "a", "value": "ZGIx"}]), "ZGIx", json!("db1")),
        (json!({"a": setting}), "x", setting),
    ] {
        let utf16: Vec<_> =
            format!("\u{feff}{file}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        has(&store(&ctl, "load --overwrite", &utf16), r#"warning: "a""#);
        assert_eq!(ctl.says(&["get", "app/a"]), loaded);
        store(&ctl, "import --prune", &utf16);
        assert_eq!(exported(&ctl), json!({"a": imported}));
    }
    let record = json!({"key": "b", "value": "true"});
    assert_eq!(store(&ctl, "import --prune", format!("[{record}]")), "");
    assert_eq!(exported(&ctl), json!({"b": true}));
    has(&store(&ctl, "load", format!("[{record},{record}]")), r#""b": set twice"#);
    ctl.says(&["put", "app/c", "'\""]);
    has(&text(&ctl.run(&["export", "app", "--format=env"]).stderr), r#""app/c": only a shell"#);
}

#[test]
fn concurrent_imports_of_different_keys_do_not_mix() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    store(&ctl, "import", r#"{"a": 0, "b": 0}"#);
    super::apply::lengthen_plans(&cluster);
    let path = cluster.nodes[0].dir.join("slow.json");
    std::fs::write(&path, json!({"a": 1, "b": 0}).to_string()).unwrap();
    let mut command = ctl.command(&["import", path.to_str().unwrap(), "--prefix=app"]);
    let mut slow = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    slow.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    store(&ctl, "import", r#"{"a": 0, "b": 1}"#);
    assert_eq!(slow.wait_with_output().unwrap().status.code(), PRECONDITION);
    ctl.says(&["del", "--prefix", "app/padding/"]);
    assert_eq!(exported(&ctl), json!({"a": 0, "b": 1}));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the options of Linux's `script`")]
fn values_are_shown_only_to_a_person() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    store(&ctl, "import", json!({"db": {"pass": "hunter1"}, "old": "hunter1"}).to_string());
    let path = cluster.nodes[0].dir.join("app.json");
    std::fs::write(&path, json!({"db": {"pass": "hunter2"}, "new": "hunter2"}).to_string())
        .unwrap();
    for command in ["import", "apply"] {
        let line = format!("{command} {} --prefix=app --prune --dry-run", path.display());
        let mut in_ci = terminal_command(&ctl, &format!("mmapctl {line}"));
        let in_ci = text(&in_ci.env("CI", "true").output().unwrap().stdout);
        for printed in [ctl.says(&line.split(' ').collect::<Vec<_>>()), in_ci] {
            for change in ["update app/db/pass", "create app/new", "delete app/old"] {
                has(&printed, change);
            }
            assert!(!printed.contains("hunter"), "{printed}");
        }
        has(&on_terminal(&ctl, &line), "-hunter1");
    }
}

#[test]
fn an_env_file_with_mixed_case_names_gets_a_hint() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    assert_eq!(store(&ctl, "import --format=env", "HTTP_PROXY=1"), "");
    has(&store(&ctl, "import --format=env", "http_proxy=2"), "--keep-case");
    has(&ctl.fails(&["run", "--prefix=app", "--", "env"]).1, "--keep-case");
    assert_eq!(
        ctl.says(&["run", "--prefix=app", "--keep-case", "--", "printenv", "http_proxy"]),
        "2\n"
    );
}
