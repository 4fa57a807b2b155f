//! Where the history ends, and `history`, `diff` and `undo` beyond that end with `--from`.

use std::fs;
use std::path::Path;

use serde_json::{Value as Json, json};

use super::support::process::{Cluster, Node, wait};
use super::{Ctl, FAILURE, NOT_FOUND, USAGE, text};
use crate::access::accounts::{ok, set_tokens};
use crate::backups::continuous::{Fixture, has, now};
use crate::backups::restore::take_full_backup;

/// Standard output and standard error of a command line that succeeds.
#[track_caller]
fn run(ctl: &Ctl, line: &str) -> (String, String) {
    let output = ctl.run(&line.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{line}: {output:?}");
    (text(&output.stdout), text(&output.stderr))
}

fn compact(node: &Node, token: &str, before: u64) {
    ok(node, token, &format!("DELETE /v1/history?before={before}"), Json::Null);
}

#[test]
fn commands_and_routes_say_since_when_the_history_is_complete() {
    let cluster = Cluster::start(1, "");
    let (ctl, node) = (Ctl::of(&cluster), &cluster.nodes[0]);
    let get = |path: &str| node.client().get(path).unwrap().json();
    let revision = |args: &[&str]| ctl.json(args)["revision"].as_u64().unwrap();
    let first = revision(&["put", "config/a", "1"]);
    revision(&["put", "config/b", "1"]);
    let deletion = revision(&["del", "config/a"]);
    let oldest = revision(&["put", "config/b", "2"]);
    for path in ["/v1/history", "/v1/history/config/b", "/v1/history/none"] {
        assert_eq!(get(path).get("complete_since"), None, "{path}");
    }
    assert_eq!(run(&ctl, "history config/b").1, "");
    has(&run(&ctl, "history config/b --limit=1").1, "continue with --before ");

    compact(node, "", oldest);
    revision(&["put", "other", "1"]);
    let since = get("/v1/history/other")["items"][0]["at"].clone();
    for path in [
        "/v1/history?prefix=none/".to_owned(),
        "/v1/history/config/b".to_owned(),
        "/v1/history/config/a".to_owned(),
        format!("/v1/keys/config/a?revision={first}"),
        format!("/v1/keys?revision={first}"),
        format!("/v1/diff?from={first}"),
        "/v1/diff?at=1h".to_owned(),
    ] {
        let body = get(&path);
        assert_eq!(
            json!([body["oldest_revision"], body["complete_since"]]),
            json!([oldest, since]),
            "{path}"
        );
    }
    let complete = format!("complete since {}", since.as_str().unwrap());
    for line in ["history config/b", "history --prefix none/"] {
        has(&run(&ctl, line).1, &complete);
        assert_eq!(ctl.json(&line.split(' ').collect::<Vec<_>>())["complete_since"], since);
    }
    for (line, code) in [
        ("history config/a".to_owned(), NOT_FOUND),
        (format!("undo {deletion}"), FAILURE),
        ("diff --at=1h".to_owned(), FAILURE),
    ] {
        let (exit, why) = ctl.fails(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(exit, code, "{why}");
        has(&why, &complete);
        has(&why, "pass --from URL");
    }
    let deletion = revision(&["del", "config/b"]);
    compact(node, "", deletion - 1);
    has(&run(&ctl, "history config/b").1, &format!("`get --revision {}` reads", deletion - 1));
}

#[test]
fn an_archive_shows_what_the_history_showed_without_a_cluster() {
    let mut it = Fixture::new(1, "");
    set_tokens(&mut it.cluster.nodes[0], &["admin", "ann", "bob"]);
    it.cluster.start_all();
    let ctl = Ctl::of(&it.cluster);
    let write =
        |line: &str| ctl.json(&line.split(' ').collect::<Vec<_>>())["revision"].as_u64().unwrap();
    let archived = |revision: u64| {
        wait("an upload", || {
            let status = ctl.run(&["--token=admin", "backups", "-o=json"]).stdout;
            let status: Json = serde_json::from_slice(&status).ok()?;
            (status["ranges"][0]["to_revision"].as_u64()? >= revision).then_some(())
        });
    };
    archived(0);
    let first = write("--token=ann put app/color blue");
    // More keys than one entry deletes at once.
    let put =
        |nth| format!("{}\n", json!({"put": {"key": format!("app/x/{nth:04}"), "value": "v"}}));
    let batch: String = (0..3000).map(put).collect();
    let headers = [("Authorization", "Bearer ann")];
    it.node().client().ask("POST", "/v1/batch", &headers, batch.as_bytes()).unwrap();
    let middle = write("--token=admin put app/same 1");
    let time = now();
    write("--token=bob put app/color red");
    write("--token=bob put app/same 2");
    write("--token=ann put app/same 1");
    let deletion = write("--token=bob del --prefix app/x/");
    write("--token=ann put app/brief 1 --ttl=1ms");
    wait("the expiry", || {
        (!ctl.run(&["--token=ann", "get", "app/brief"]).status.success()).then_some(())
    });
    write("--token=bob del app/color");
    let last = write("--token=admin put other 1");

    let lines = [
        "history app/color".to_owned(),
        "history app/x/1500".to_owned(),
        "history app/brief".to_owned(),
        format!("history app/color --before={deletion} --limit=1"),
        format!("history app/color --at={time}"),
        "history --prefix app/".to_owned(),
        "history --prefix app/x/29 --limit=1".to_owned(),
        format!("diff --revision={first} --to={middle} -o=json"),
        format!("diff app/ --at={time}"),
        format!("diff app/color --revision={first} -o=json"),
    ];
    let shown = lines.each_ref().map(|line| run(&ctl, &format!("--token=admin {line}")).0);
    let changes = ctl.json(&["--token=admin", "history", "app/color"])["changes"].clone();
    compact(it.node(), "admin", last);
    archived(write("--token=admin put other 2"));

    let (code, why) = ctl.fails(&["--token=admin", "history", "app/color"]);
    assert_eq!(code, NOT_FOUND);
    has(&why, &format!("history app/color --from {}", it.url));
    let undo = format!("--token=ann undo {deletion} --from {}", it.url);
    has(&run(&ctl, &undo).0, "3000 created");

    it.cluster.nodes[0].kill();
    // The undo may have reached the archive.
    for (line, shown) in lines.iter().zip(shown) {
        let end = match line.split_once(' ').unwrap() {
            (_, rest) if rest.contains("--to") || rest.contains("--before") => String::new(),
            ("diff", _) => format!(" --to={last}"),
            (_, rest) if rest.contains("--at") => String::new(),
            _ => format!(" --before={last}"),
        };
        assert_eq!(run(&ctl, &format!("{line}{end} --from {}", it.url)).0, shown, "{line}");
    }
    assert_eq!(ctl.json(&["history", "app/color", "--from", &it.url])["changes"], changes);
    for (args, code) in [
        (&["history", "none"][..], NOT_FOUND),
        (&["diff"], USAGE),
        (&["diff", "--revision=99999"], FAILURE),
        (&["diff", "--at=0s", "--to=1"], USAGE),
    ] {
        assert_eq!(ctl.fails(&[args, &["--from", &it.url]].concat()).0, code, "{args:?}");
    }
}

#[test]
fn an_archive_keeps_changes_that_the_history_drops_at_once_and_reports_its_gaps() {
    let mut it = Fixture::start(1, "[storage]\nhistory = 1\nhistory_age = '0s'");
    let ctl = Ctl::of(&it.cluster);
    let from = format!("--from={}", it.url);
    let values = || {
        let changes = ctl.json(&["history", "k", &from])["changes"].clone();
        let value = |change: &Json| change["value"].as_str().unwrap_or("deleted").to_owned();
        changes.as_array().unwrap().iter().map(value).collect::<Vec<_>>().join(" ")
    };
    let puts: Vec<_> = (1..=5).map(|n| it.put("k", &n.to_string())).collect();
    it.archived(puts[4]);
    let lost = it.archived(it.put("k", "lost"));
    let kept = it.archived(it.put("k", "kept"));
    let full = take_full_backup(&mut it, kept);
    it.archived(ctl.json(&["del", "k"])["revision"].as_u64().unwrap());
    it.cluster.nodes[0].kill();
    assert_eq!(values(), "deleted kept lost 5 4 3 2 1");

    // A segment's name begins with the index of its first entry.
    let first = |path: &Path| path.file_name()?.to_str()?.get(..20)?.parse::<u64>().ok();
    let segment = it.objects("log").into_iter().rfind(|it| first(it).is_some_and(|it| it <= lost));
    fs::remove_file(segment.unwrap()).unwrap();
    // The deletion knows the value that it removed.
    assert_eq!(values(), "deleted kept 5 4 3 2 1");
    let (_, said) = run(&ctl, &format!("history k {from}"));
    has(&said, "are missing");
    let (_, period) = said.rsplit_once(", and from revision ").unwrap();
    let begins = period.split(' ').next().unwrap().parse().unwrap();
    assert!((lost..=full).contains(&begins) && period.contains(" to revision "), "{said}");
    let (code, why) = ctl.fails(&["diff", &format!("--revision={}", puts[0]), &from]);
    assert!(code == FAILURE && why.contains("is missing"), "{why}");
}
