//! `mmapctl apply`.

use std::fs;
use std::io::Read;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;

use serde_json::json;

use super::support::process::Cluster;
use super::terminal::on_terminal;
use super::{Ctl, FAILURE, PRECONDITION, USAGE, text};
use crate::backups::continuous::has;
use crate::support::programs::isolated;

pub(super) fn write(dir: &Path, path: &str, content: impl AsRef<[u8]>) {
    let path = dir.join(path);
    fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
    fs::write(path, content).expect("a file");
}

fn apply<'a>(dir: &'a Path, options: &[&'a str]) -> Vec<&'a str> {
    [&["apply", dir.to_str().expect("text"), "--prefix", "app"], options].concat()
}

/// Stores keys that a plan lists as skipped. They exceed a pipe's buffer, so that a command waits
/// between reading and writing until its output is read.
pub(super) fn lengthen_plans(cluster: &Cluster) {
    let put = |nth| json!({"put": {"key": format!("app/padding/{nth:0200}"), "value": ""}});
    let batch: String = (0..2000).map(|nth| put(nth).to_string() + "\n").collect();
    let reply = cluster.nodes[0].client().ask("POST", "/v1/batch", &[], batch.as_bytes());
    has(&reply.expect("a response").text(), r#""end":true"#);
}

/// What a person sees.
fn diff(ctl: &Ctl, args: &[&str]) -> String {
    on_terminal(ctl, &format!("'{}'", args.join("' '"))).replace("\r\n", "\n")
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the options of Linux's `script`")]
fn a_prefix_follows_a_directory_and_loses_keys_only_with_prune() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    let saved = "\u{feff}a = 1\r\nb = 3\r\n";
    write(dir, "db/main.conf", saved);
    write(dir, "logo", b"\xff\x00");
    write(dir, "empty.json", "");
    write(dir, "same", "same");
    write(dir, ".git/config", "secret");
    write(dir, "db/.git", "gitdir: elsewhere");
    symlink("same", dir.join("link")).expect("a link");
    ctl.says(&["put", "app/db/main.conf", "\u{feff}a = 1\r\nb = 2\r\n", "--content-type=x/y"]);
    let same = ctl.json(&["put", "app/same", "same"])["revision"].clone();
    ctl.says(&["put", "app/extra", "\x1b[2J"]);
    ctl.says(&["put", "apple/pie", "x"]);
    let before = ctl.says(&["ls", "-o=json"]);

    let dry = diff(&ctl, &apply(dir, &["--dry-run", "--prune"]));
    has(&dry, "update app/db/main.conf\n  @@ -1,2 +1,2 @@\n   \\u{feff}a = 1\\r\n");
    has(&dry, "  -b = 2\\r\n  +b = 3\\r\n");
    has(&dry, "create app/logo\n  binary, 0B -> 2B\n");
    has(&dry, "delete app/extra\n  @@ -1 +0,0 @@\n  -\\u{1b}[2J\n");
    assert_eq!(ctl.run(&apply(dir, &["--check"])).status.code(), FAILURE);
    assert_eq!(ctl.says(&["ls", "-o=json"]), before);

    let lines = ctl.json_lines(&apply(dir, &[]));
    let summary = lines.last().expect("a summary");
    let totals = ["creates", "overwrites", "deletes", "transactions"].map(|name| &summary[name]);
    assert_eq!(json!(totals), json!([3, 1, 0, 1]));
    let keys = "app/db/main.conf\napp/empty.json\napp/extra\napp/link\napp/logo\napp/same\n";
    assert_eq!(ctl.says(&["ls", "app/", "-o=raw"]), keys);
    let main = ctl.json(&["get", "app/db/main.conf"]);
    assert!(main["value"] == saved && main["content_type"] == "x/y", "{main}");
    assert_ne!(ctl.json(&["get", "app/empty.json"])["content_type"], "application/json");
    assert_eq!(ctl.run(&["get", "app/logo"]).stdout, b"\xff\x00");
    assert_eq!(ctl.json(&["get", "app/same"])["mod_revision"], same);

    has(&ctl.says(&apply(dir, &["--check"])), "skip app/extra");
    assert_eq!(ctl.run(&apply(dir, &["--check", "--prune"])).status.code(), FAILURE);
    ctl.says(&["touch", "app/same", "--ttl=1h"]);
    has(&ctl.says(&apply(dir, &["--prune"])), "0 created, 1 overwritten, 1 deleted");
    assert!(ctl.json(&["get", "app/same"])["ttl"].is_null());
    assert_eq!(ctl.says(&apply(dir, &["--prune"])), "nothing to change, 0 skipped\n");
    assert_eq!(ctl.says(&["get", "apple/pie"]), "x");
}

#[test]
fn a_kubernetes_volume_yields_each_file_once() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    write(dir, "..plain", "x");
    write(dir, "map/..2026_01_01/a", "x");
    write(dir, "map/..2026_01_01/sub/b", "x");
    for (target, link) in [("..2026_01_01", "..data"), ("..data/a", "a"), ("..data/sub", "sub")] {
        symlink(target, dir.join("map").join(link)).expect("a link");
    }
    ctl.says(&apply(dir, &[]));
    assert_eq!(ctl.says(&["ls", "-o=raw"]), "app/..plain\napp/map/a\napp/map/sub/b\n");
}

#[test]
fn a_bad_directory_changes_nothing() {
    let cluster = Cluster::start(1, "[limits]\nvalue = '1KiB'");
    let ctl = Ctl::of(&cluster);
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = &temporary.path().join("config");
    ctl.says(&["put", "app/kept", "x"]);
    let refused = |cause: &str| {
        let output = ctl.run(&apply(dir, &["--prune"]));
        assert_eq!(output.status.code(), FAILURE, "{output:?}");
        has(&text(&output.stderr), cause);
        assert_eq!(ctl.says(&["ls", "-o=raw"]), "app/kept\n");
    };
    refused("No such file");
    write(dir, ".git/config", "secret");
    refused("has no files");

    write(dir, "a", "fine");
    write(temporary.path(), "outside", "secret");
    let odd = dir.join("odd");
    for (target, cause) in [
        ("../outside", "out of the directory"),
        (".git/config", "into .git"),
        (".", "contains it"),
        ("missing", "odd: No such file"),
    ] {
        symlink(target, &odd).expect("a link");
        refused(cause);
        fs::remove_file(&odd).expect("a link");
    }
    assert!(isolated("mkfifo").arg(&odd).status().expect("coreutils").success());
    refused("odd: not a regular file");
    fs::remove_file(&odd).expect("a FIFO");
    write(dir, "odd", "x".repeat(2000));
    refused("app/odd: ");
    assert_eq!(ctl.fails(&["apply", ".", "--prefix", ""]).0, USAGE);
}

#[test]
fn a_concurrent_write_is_kept_and_a_large_plan_is_split() {
    let cluster = Cluster::start(1, "[limits]\ntxn_operations = 16");
    let ctl = Ctl::of(&cluster);
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    lengthen_plans(&cluster);
    let apply =
        |dir, options: &[&'static str]| apply(dir, &[options, &["--exclude=padding/"]].concat());
    write(dir, "a", "a line");
    write(dir, "b", "from the file");
    ctl.says(&["put", "app/extra", "old"]);
    for key in ["app/b", "app/b", "app/extra"] {
        let mut command = ctl.command(&apply(dir, &["--prune"]));
        let mut child = command.stdout(Stdio::piped()).spawn().expect("it runs");
        child.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("a plan");
        ctl.says(&["put", key, "concurrent"]);
        assert_eq!(child.wait_with_output().expect("it ends").status.code(), PRECONDITION);
        assert_eq!(ctl.says(&["get", key]), "concurrent");
        assert!(!ctl.says(&["ls", "-o=raw"]).contains("app/a\n"));
    }

    (0..30).for_each(|n| write(dir, &format!("many/{n}"), "x"));
    let output = ctl.run(&apply(dir, &["--prune"]));
    assert!(output.status.success());
    has(&text(&output.stderr), "not atomic");
    ctl.says(&apply(dir, &["--prune", "--check"]));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the options of Linux's `script`")]
fn ignored_files_are_skipped_and_excluded_keys_are_never_pruned() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let temporary = tempfile::tempdir().expect("a directory");
    write(temporary.path(), ".gitignore", "*.toml\n");
    let repository = &temporary.path().join("repository");
    write(repository, ".git/info/exclude", "local\n");
    write(repository, ".gitignore", "\u{feff}*.env\r\n/config/cache/\r\n");
    let dir = &repository.join("config");
    write(dir, "sub/.gitignore", "!public.env\n");
    for path in [".env", "local", "cache/a"] {
        write(dir, path, "SECRET");
    }
    for path in ["app.toml", "sub/public.env", "docs/a", "#draft#"] {
        write(dir, path, "plain");
    }
    let exclude =
        ["--gitignore", "--exclude=./docs/", "--exclude=.git*", "--exclude=#*", "--prune"];
    symlink("nowhere", dir.join("broken.env")).expect("a link");
    ctl.says(&apply(dir, &exclude));
    assert_eq!(ctl.says(&["ls", "-o=raw"]), "app/app.toml\napp/sub/public.env\n");
    fs::remove_file(dir.join("broken.env")).expect("a link");

    symlink(".env", dir.join("alias")).expect("a link");
    has(&ctl.fails(&apply(&dir.join("cache"), &exclude)).1, "cache: git ignores");
    ctl.says(&["put", "app/old.env", "SECRET"]);
    let all = ctl.run(&apply(dir, &["--prune"]));
    has(&text(&all.stderr), r#"skipping what git ignores: ".env", "alias", "cache", "local"#);
    has(&text(&all.stdout), "skip app/old.env (excluded)");
    assert_eq!(ctl.says(&["ls", "app/.env", "-o=raw"]), "");
    let included = ["--exclude=!.env", "--exclude=!alias", "--exclude=!cache", "--exclude=!local"];
    write(dir, "app.toml", "changed");
    let shown = diff(&ctl, &apply(dir, &included));
    assert!(shown.contains("+changed") && !shown.contains("SECRET"), "{shown}");
    assert_eq!(ctl.says(&["get", "app/.env"]), "SECRET");
    ctl.says(&apply(dir, &["--prune", "--check"]));
    // A generated file must not go stale.
    write(dir, "cache/a", "NEWER");
    has(
        &ctl.fails(&apply(dir, &[])).1,
        r#"differ from their keys: "cache/a"; nothing was changed"#,
    );
    ctl.says(&apply(dir, &["--gitignore", "--check"]));
    ctl.says(&["apply", dir.join("cache").to_str().expect("text"), "--prefix=app/cache"]);
    assert_eq!(ctl.says(&["get", "app/cache/a"]), "NEWER");

    fs::remove_file(dir.join("alias")).expect("a link");
    for odd in ["app//absolute", "app/../up", "app/"] {
        ctl.says(&["put", odd, "x"]);
    }
    let pruned = ctl.says(&apply(dir, &exclude));
    has(&pruned, "skip app/docs/a (excluded)");
    has(&pruned, "7 skipped; 0 created, 0 overwritten, 4 deleted");
    assert_eq!(ctl.fails(&apply(dir, &["--exclude=[a"])).0, USAGE);
    has(&ctl.fails(&apply(dir, &["--exclude=*", "--prune"])).1, "has no files");
    write(repository, ".gitignore", b"# caf\xe9\n*.env\n");
    has(&ctl.says(&apply(dir, &exclude)), "skip app/.env (excluded)");
    write(repository, ".gitignore", "[z-a]");
    has(&ctl.fails(&apply(dir, &exclude)).1, ".gitignore: line 1");
    ctl.says(&apply(dir, &[]));
}
