//! `mmapctl undo`, and how `del` and `revert` lead to it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};

use super::support::process::{Cluster, Node, wait};
use super::terminal::on_terminal;
use super::{Ctl, FAILURE, NOT_FOUND, PRECONDITION, USAGE, text};
use crate::access::accounts::set_tokens;
use crate::backups::continuous::{Fixture, has};
use crate::support::programs::shell;
use testing::Rng;

type State = BTreeMap<String, String>;

const KEYS: [&str; 8] = ["a", "a/1", "a/2", "a/3", "b/1", "b/2", "b/3", "c"];

fn field(object: &Json, name: &str) -> String {
    object[name].as_str().expect("a string").to_owned()
}

/// Sends a write, and returns the store's revision after it.
fn write(node: &Node, method: &str, path: &str, body: &str) -> u64 {
    let response = node.client().ask(method, path, &[], body.as_bytes()).expect("a response");
    response.json()["revision"].as_u64().expect("a revision")
}

fn state(ctl: &Ctl) -> State {
    let entries = ctl.json_lines(&["ls", "--values"]);
    entries.iter().map(|entry| (field(entry, "key"), field(entry, "value"))).collect()
}

/// Makes a random change to the store and to `model`. Returns the store's revision, and the keys that
/// were written or deleted.
fn change(rng: &mut Rng, node: &Node, model: &mut State) -> (u64, Vec<String>) {
    if rng.below(5) == 0 {
        let prefix = ["a", "a/", "b/"][rng.index(3)];
        let deleted =
            model.extract_if(.., |key, _| key.starts_with(prefix)).map(|it| it.0).collect();
        return (write(node, "DELETE", &format!("/v1/keys?prefix={prefix}"), ""), deleted);
    }
    let keys: BTreeSet<_> = (0..=rng.below(5)).map(|_| KEYS[rng.index(KEYS.len())]).collect();
    let mut touched = Vec::new();
    let step = |key: &str| match ["x", "y", "", "delete"][rng.index(4)] {
        "delete" => {
            touched.extend(model.remove(key).map(|_| key.to_owned()));
            json!({"delete": {"key": key}})
        }
        value => {
            model.insert(key.into(), value.into());
            touched.push(key.to_owned());
            json!({"put": {"key": key, "value": value}})
        }
    };
    let body = json!({"then": keys.into_iter().map(step).collect::<Vec<_>>()}).to_string();
    (write(node, "POST", "/v1/txn", &body), touched)
}

#[test]
fn undo_agrees_with_a_model_from_the_history_and_from_an_archive() {
    let it = Fixture::start(1, "[limits]\nlist_items = 3");
    let (ctl, mut rng) = (Ctl::of(&it.cluster), Rng::new(88));
    let mut model = State::new();
    // The state before and after each revision.
    let mut revisions = Vec::<(u64, State, State)>::new();
    let mut last_change = BTreeMap::new();
    let mut rewrites = BTreeSet::<bool>::new();
    let mut seen = BTreeSet::<(String, bool)>::new();
    for step in 0.. {
        // Each action with each source, a value written again, and a key deleted again.
        if step >= 120 && seen.len() == 8 && rewrites.len() == 2 {
            break;
        }
        assert!(step < 600, "some cases did not occur: {seen:?}, {rewrites:?}");
        let start = model.clone();
        if revisions.is_empty() || rng.below(2) == 0 {
            let (revision, touched) = change(&mut rng, it.node(), &mut model);
            last_change.extend(touched.into_iter().map(|key| (key, revision)));
            revisions.extend((start != model).then(|| (revision, start, model.clone())));
            continue;
        }
        let (revision, before, after) = revisions.iter().rev().cycle().nth(rng.index(6)).unwrap();
        let prefix = if rng.below(4) == 0 { "a/" } else { "" };
        let ignores_rewrites = rng.below(3) == 0;
        let mut expected = BTreeSet::new();
        let changed = |key: &&str| key.starts_with(prefix) && before.get(*key) != after.get(*key);
        for key in KEYS.into_iter().filter(changed) {
            let action = match (before.get(key), start.get(key)) {
                (old, now) if old == now => continue,
                (_, now) if now != after.get(key) => "skip",
                (_, now) if last_change[key] != *revision && !ignores_rewrites => {
                    rewrites.insert(now.is_some());
                    "skip"
                }
                (None, _) => "delete",
                (_, None) => "create",
                _ => "update",
            };
            if action != "skip" {
                model.remove(key);
                model.extend(before.get(key).map(|old| (key.to_owned(), old.clone())));
            }
            expected.insert((action.to_owned(), key.to_owned()));
        }

        let number = revision.to_string();
        let mut args = vec!["undo", &number];
        args.extend(["--prefix", prefix].into_iter().filter(|_| !prefix.is_empty()));
        args.extend(ignores_rewrites.then_some("--ignore-rewrites"));
        let from_archive = rng.below(2) == 0;
        if from_archive {
            it.archived(*revision);
            args.extend(["--from", &it.url]);
        }
        if !KEYS.iter().any(changed) {
            assert_eq!(ctl.fails(&args).0, NOT_FOUND, "step {step}");
            continue;
        }
        let mut lines = ctl.json_lines(&args);
        let summary = lines.pop().unwrap();
        let printed = lines.iter().map(|line| (field(line, "action"), field(line, "key")));
        assert_eq!(printed.collect::<BTreeSet<_>>(), expected, "step {step}: {args:?}");
        assert_eq!(state(&ctl), model, "step {step}: {args:?}");
        let written = expected.iter().filter(|(action, _)| action != "skip");
        last_change
            .extend(written.map(|(_, key)| (key.clone(), summary["revision"].as_u64().unwrap())));
        seen.extend(expected.into_iter().map(|(action, _)| (action, from_archive)));
        revisions.extend(summary["revision"].as_u64().map(|new| (new, start, model.clone())));
    }
}

#[test]
fn undo_restores_content_types_and_leases_but_nothing_that_has_ended() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let revision = |args: &[&str]| ctl.json(args)["revision"].to_string();
    for lease in ["7", "8", "9"] {
        ctl.says(&["lease", "grant", "1h", "--id", lease]);
        ctl.says(&["put", &format!("app/{lease}"), "x", "--lease", lease]);
    }
    ctl.with_input(&["put", "app/\x1b", "--content-type=x/y", "--ttl=1h"], b"\xff");
    let deletion = revision(&["del", "--prefix", "app/"]);
    ctl.says(&["lease", "revoke", "7"]);
    let later = revision(&["put", "app/9", "x", "--lease=8"]);
    let plan = format!(
        "create app/\\u{{1b}}\ncreate app/8\nskip app/7 (lease 7 has ended)\n\
         skip app/9 (changed since, at revision {later})\n"
    );
    assert!(ctl.says(&["undo", &deletion, "--dry-run"]).starts_with(&format!("{plan}dry run: ")));
    assert_eq!(ctl.says(&["ls", "-o=raw"]), "app/9\n");
    assert!(ctl.says(&["undo", &deletion]).starts_with(&format!("{plan}2 changed at revision ")));
    let binary = ctl.json(&["get", "app/\x1b"]);
    assert!(
        binary["value"] == "/w==" && binary["content_type"] == "x/y" && binary["ttl"].is_string()
    );
    assert_eq!(ctl.json(&["get", "app/8"])["lease"], 8);
    assert!(ctl.says(&["undo", &deletion]).ends_with("nothing to change, 2 skipped\n"));

    for (wrong, code) in [("0", USAGE), ("1", NOT_FOUND), ("99999", FAILURE), ("last", USAGE)] {
        assert_eq!(ctl.fails(&["undo", wrong]).0, code, "{wrong}");
    }
}

#[test]
fn del_previews_and_prints_an_undo_that_works_for_a_limited_token() {
    let mut cluster = Cluster::new(1, "[limits]\nlist_items = 2\n");
    set_tokens(&mut cluster.nodes[0], &["admin", "ann"]);
    cluster.start_all();
    let ctl = Ctl::of(&cluster);
    let says = |line: &str| ctl.says(&line.split(' ').collect::<Vec<_>>());
    for key in ["app/a", "app/b", "app/c", "other"] {
        says(&format!("--token=admin put {key} x"));
    }
    let all = "app/a\napp/b\napp/c\nother\n";
    for (selection, listed) in [
        ("--prefix app/", "delete app/a\ndelete app/b\ndelete app/c\ndry run: 3 to delete\n"),
        ("--range app/c z", "delete app/c\ndelete other\ndry run: 2 to delete\n"),
        ("other", "delete other\ndry run: 1 to delete\n"),
        ("--prefix none/", "dry run: 0 to delete\n"),
    ] {
        assert_eq!(says(&format!("--token=admin del --dry-run {selection}")), listed);
    }
    assert_eq!(ctl.json_lines(&["--token=admin", "del", "--all", "--dry-run"])[4]["deletes"], 4);
    assert_eq!(ctl.fails(&["--token=admin", "del", "app/", "--dry-run"]).0, NOT_FOUND);
    assert_eq!(says("--token=admin ls -o=raw"), all);

    if cfg!(target_os = "linux") {
        let endpoint = &ctl.endpoints[0];
        let del = format!("--token ann del --prefix app/ --endpoint={endpoint}");
        let printed = on_terminal(&ctl, &del);
        let (_, undo) = printed.trim_end().split_once("to undo: ").expect("a command");
        assert!(undo.ends_with(&format!(" --token TOKEN --endpoint {endpoint}")), "{undo}");
        assert!(!on_terminal(&ctl, &del).contains("undo"), "nothing was deleted");
        let undone = shell("/", &undo.replace("TOKEN", "ann")).output().unwrap();
        has(&text(&undone.stdout), "3 created");
    }

    let piped = ctl.run(&["--token=admin", "del", "--all"]);
    let printed = text(&piped.stdout);
    assert!(printed.lines().count() == 1 && piped.stderr.is_empty(), "{piped:?}");
    let deletion = printed.split_whitespace().last().unwrap();
    has(&text(&ctl.run(&["--token=ann", "undo", deletion]).stderr), "can read, below \"app/\"");
    assert_eq!(says("--token=admin ls -o=raw"), "app/a\napp/b\napp/c\n");
    has(&says(&format!("--token=admin undo {deletion}")), "1 created");
    assert_eq!(says("--token=admin ls -o=raw"), all);
}

#[test]
fn undo_rejects_the_archive_of_an_unrelated_cluster_but_not_that_of_a_predecessor() {
    let it = Fixture::start(1, "");
    it.put("a", "1");
    let deletion = Ctl::of(&it.cluster).json(&["del", "a"])["revision"].as_u64().unwrap();
    let undo = ["undo", &it.archived(deletion).to_string(), "--from", &it.url];
    let other = Cluster::start(1, "");
    let (code, why) = Ctl::of(&other).fails(&undo);
    assert!(code == PRECONDITION && why.contains("unrelated cluster"), "{why}");

    let (_, mut successor) = it.restore(&[], 0);
    successor.start();
    let ctl = Ctl { endpoints: vec![format!("http://{}", successor.addr)] };
    has(&ctl.says(&undo), "1 created");
}

#[test]
#[cfg(target_os = "linux")]
fn load_and_apply_show_their_keys_and_their_undo_on_a_terminal() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("app.json");
    let path = file.to_str().unwrap();
    std::fs::write(&file, r#"{"db": {"port": 1}}"#).unwrap();
    has(&on_terminal(&ctl, &format!("load {path} --dry-run")), "create db/port\r\n1 key to write");
    for command in ["load", "apply"] {
        let printed = on_terminal(&ctl, &format!("{command} {path} --prefix app/"));
        assert!(!printed.contains("No newline"), "{printed}");
        let (_, undo) = printed.trim_end().split_once("to undo: mmapctl ").expect("a command");
        has(&ctl.says(&undo.split(' ').collect::<Vec<_>>()), "delete app/db/port\n1 changed");
    }
    std::fs::write(&file, r#"{"a": "1", "a": "2"}"#).unwrap();
    let said = text(&ctl.run(&["load", path, "--dry-run"]).stderr);
    has(&said, r#"warning: "a" is set twice, on line 1;"#);
}

#[test]
fn revert_mentions_undo_only_for_the_revision_of_a_deletion() {
    let it = Fixture::start(1, "");
    let ctl = Ctl::of(&it.cluster);
    let put = it.put("app/a", "1");
    let deletion = ctl.json(&["del", "--prefix", "app/"])["revision"].as_u64().unwrap();
    let later = it.archived(it.put("other", "1"));
    for source in [String::new(), format!(" --from {}", it.url)] {
        for keys in ["app/a", "--prefix app/"] {
            for revision in [put, deletion, later] {
                let line = format!("revert {keys} --revision {revision} --dry-run{source}");
                let said = text(&ctl.run(&line.split(' ').collect::<Vec<_>>()).stderr);
                let mentions = said.contains(&format!("mmapctl undo {revision}{source}\n"));
                assert_eq!(mentions, revision == deletion, "{line}: {said}");
            }
        }
    }
}

#[test]
fn several_revisions_are_one_plan_that_keeps_unlisted_writes() {
    let it = Fixture::start(1, "");
    let ctl = Ctl::of(&it.cluster);
    let put = |keys: &str, value: &str| {
        let puts: Vec<_> =
            keys.split(' ').map(|key| json!({"put": {"key": key, "value": value}})).collect();
        write(it.node(), "POST", "/v1/txn", &json!({"then": puts}).to_string())
    };
    put("twice between rewritten later", "0");
    let first = put("twice between rewritten later created removed", "1");
    let foreign = put("between other", "x");
    let rewrite = put("rewritten", "1");
    let second = put("twice between rewritten created", "2");
    let third = write(it.node(), "DELETE", "/v1/keys/removed", "");
    let later = it.archived(put("later", "x"));
    let plan = format!(
        "delete created\nupdate twice\nskip between (changed since, at revision {foreign})\n\
         skip later (changed since, at revision {later})\n\
         skip rewritten (the same again since revision {rewrite};"
    );
    let undo = ["undo", &format!("{second}..{third}"), &first.to_string()];
    has(&ctl.says(&[&undo[..], &["--dry-run", "--from", &it.url]].concat()), &plan);
    has(&ctl.says(&undo), &plan);
    let expected =
        json!({"twice": "0", "between": "2", "rewritten": "2", "later": "x", "other": "x"});
    assert_eq!(json!(state(&ctl)), expected);
}

#[test]
fn a_changed_lifetime_is_undone_even_after_the_key_has_expired() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let put = |options: &[&str]| {
        ctl.json(&[&["put", "app/a", "x"], options].concat())["revision"].to_string()
    };
    let assert_permanent = || {
        let entry = ctl.json(&["get", "app/a"]);
        assert!(entry["ttl"].is_null() && entry["lease"].is_null(), "{entry}");
    };
    ctl.says(&["lease", "grant", "1h", "--id=7"]);
    let start = put(&[]);
    for lifetime in ["--ttl=1h", "--lease=7"] {
        ctl.says(&["undo", &put(&[lifetime])]);
        assert_permanent();
        put(&[lifetime]);
        assert_eq!(ctl.says(&["diff", "--revision", &start, "-o=raw"]), "");
        ctl.says(&["revert", "--prefix=app/", "--revision", &start]);
        assert_permanent();
    }
    let mistake = put(&["--ttl=1s"]);
    wait("the expiry", || {
        (ctl.json(&["history", "app/a"])["changes"][0]["reason"] == "ttl").then_some(())
    });
    let advice = text(&ctl.run(&["undo", &mistake]).stderr);
    let (_, command) = advice.trim_end().split_once("run:\n  mmapctl ").expect(&advice);
    ctl.says(&command.split(' ').collect::<Vec<_>>());
    assert_permanent();
}

#[test]
fn another_owners_lease_is_not_reported_as_ended() {
    let mut cluster = Cluster::new(1, "");
    set_tokens(&mut cluster.nodes[0], &["admin"]);
    cluster.start_all();
    let ctl = Ctl::of(&cluster);
    let says = |line: &str| ctl.says(&line.split(' ').collect::<Vec<_>>());
    says("--token=admin role set shop --prefix shop/");
    let [service, person] = ["service", "person"].map(|name| {
        says(&format!("--token=admin token create {name} --role=shop")).trim().to_owned()
    });
    let lease = &ctl.json(&["--token", &service, "lease", "grant", "1h"])["id"];
    says(&format!("--token={service} put shop/a x --lease={lease}"));
    let deletion = &ctl.json(&["--token", &person, "del", "shop/a"])["revision"];
    has(&says(&format!("--token={person} undo {deletion}")), "or belongs to another owner");
}
