//! `mmapctl edit`, with shell scripts as editors.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;

use super::support::process::Cluster;
use super::{Ctl, FAILURE, NOT_FOUND, PRECONDITION, USAGE, text};
use crate::backups::continuous::has;
use crate::support::programs::MMAPCTL;

struct Edited {
    code: Option<i32>,
    said: String,
    /// The content of the temporary file, if it was kept.
    kept: Option<String>,
}

/// Edits `key` with `script`, in which `$1` is the file and `$CTL` is `mmapctl`.
fn edit(ctl: &Ctl, key: &str, script: &str) -> Edited {
    let dir = tempfile::Builder::new().prefix("with space").tempdir().expect("a directory");
    let mut command = ctl.command(&["edit", key, "--timeout=20s"]);
    command.env("EDITOR", "sh -c \"$SCRIPT\" editor").env("SCRIPT", script);
    command.env("CTL", MMAPCTL).env("TMPDIR", dir.path());
    // A script may signal its process group, as a terminal does.
    let output = command.process_group(0).output().expect("mmapctl runs");
    let said = text(&output.stdout) + &text(&output.stderr);
    let kept = dir.path().read_dir().expect("a directory").next().map(|entry| {
        let path = entry.expect("an entry").path();
        has(&said, &format!("your edit is in {}", path.display()));
        assert_eq!(path.metadata().expect("a file").permissions().mode() & 0o777, 0o600);
        fs::read_to_string(path).expect("a file")
    });
    Edited { code: output.status.code(), said, kept }
}

#[track_caller]
fn succeeds(ctl: &Ctl, key: &str, script: &str, part: &str) {
    let Edited { code, said, kept } = edit(ctl, key, script);
    assert_eq!((code, kept), (Some(0), None), "{said}");
    has(&said, part);
}

#[test]
fn an_edit_changes_only_the_value() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    succeeds(&ctl, "new", "true", "unchanged");
    assert_eq!(ctl.fails(&["get", "new"]).0, NOT_FOUND);
    succeeds(&ctl, "new", r#"echo blue >"$1""#, "created at revision");
    assert_eq!(ctl.says(&["get", "new"]), "blue");
    succeeds(&ctl, "new", r#"echo >>"$1""#, "unchanged");

    ctl.says(&["put", "a.json", "[1]\n", "--content-type=application/json", "--ttl=1h"]);
    let replace = r#"tr 1 2 <"$1" >"$1.new" && mv "$1.new" "$1" && echo "$1""#;
    succeeds(&ctl, "a.json", replace, ".json\nwritten at revision");
    let entry = ctl.json(&["get", "a.json"]);
    assert!(entry["value"] == "[2]\n" && entry["content_type"] == "application/json", "{entry}");
    assert!(entry["ttl"].is_string(), "{entry}");

    let lease = ctl.json(&["lease", "grant", "1h"])["id"].clone();
    ctl.says(&["put", "leased", "1", "--lease", &lease.to_string()]);
    succeeds(&ctl, "leased", &format!("trap '' INT; kill -INT 0; {replace}"), "written");
    let entry = ctl.json(&["get", "leased"]);
    assert!(entry["value"] == "2" && entry["lease"] == lease, "{entry}");
}

#[test]
fn a_failure_overwrites_nothing_and_keeps_the_edit() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    for (key, meanwhile, expected_code, value) in [
        ("a", r#""$CTL" put a theirs"#, PRECONDITION, "theirs"),
        ("a", r#""$CTL" del a"#, PRECONDITION, ""),
        ("new", r#""$CTL" put new theirs"#, PRECONDITION, "theirs"),
        ("a", "exit 1", FAILURE, "old"),
        ("a", "kill -TERM 0", FAILURE, "old"),
    ] {
        ctl.says(&["put", "a", "old"]);
        let Edited { code, said, kept } =
            edit(&ctl, key, &format!("echo mine >\"$1\"; {meanwhile}"));
        assert_eq!((code, kept.as_deref()), (expected_code, Some("mine\n")), "{meanwhile}: {said}");
        assert_eq!(text(&ctl.run(&["get", key]).stdout), value, "{meanwhile}");
    }
    let too_large = edit(&ctl, "a", r#"head -c 20000000 /dev/zero >"$1""#);
    assert!(too_large.code != Some(0) && too_large.kept.is_some(), "{}", too_large.said);
    let missing = edit(&ctl, "a", "no-such-editor");
    assert_eq!((missing.code, missing.kept), (FAILURE, None));
    assert_eq!(ctl.says(&["get", "a"]), "old");

    assert!(ctl.with_input(&["put", "logo"], b"\xff").status.success());
    has(&edit(&ctl, "logo", "true").said, "binary");
    let mut without_editor = ctl.command(&["edit", "a"]);
    let output = without_editor.env_remove("EDITOR").env_remove("VISUAL").output();
    assert_eq!(output.expect("mmapctl runs").status.code(), USAGE);
}

#[test]
fn invalid_json_is_kept_but_not_written() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    ctl.says(&["put", "hosts", "[1]", "--content-type=application/json"]);
    let Edited { code, said, kept } = edit(&ctl, "hosts", "echo '[1,]' >\"$1\"");
    assert_eq!((code, kept.as_deref()), (FAILURE, Some("[1,]\n")));
    has(&said, "not valid JSON");
    assert_eq!(ctl.says(&["get", "hosts"]), "[1]");

    let json = [("Content-Type", "application/json")];
    cluster.nodes[0].client().ask("PUT", "/v1/keys/hosts", &json, b"[1] // ours").expect("a reply");
    assert_eq!(edit(&ctl, "hosts", "sed -i s/1/2/ \"$1\"").code, Some(0));
    assert_eq!(ctl.says(&["get", "hosts"]), "[2] // ours");
}
