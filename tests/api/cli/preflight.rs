//! `--check-config` rejects what the start rejects, and changes nothing.

use std::fs;

use crate::cli::{Running, expect, output};
use crate::support::process::wait;
use crate::support::programs::shell;

#[test]
fn the_check_and_the_start_reject_the_same_settings() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("notes"), "mine").unwrap();
    let url = |url| ("MMAPD_BACKUP__URL", url);
    let s3 = [
        ("AWS_ENDPOINT_URL", "https://127.0.0.1:1"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    for (settings, message) in [
        (&[url("ftp://b")][..], "unsupported archive URL"),
        (&[url("s3:/b")], "looks like a mistyped URL"),
        (&[url("s3//b")], "looks like a mistyped URL"),
        (&[url("nas:/export")], "looks like a network address"),
        (&[url("archive"), ("MMAPD_BACKUP__ENCRYPT_TO", "backup.pub")], "encrypt_to"),
        (&[url("s3://b"), ("MMAPD_BACKUP__CREDENTIALS", "notes")], "no S3 credentials"),
        (&[url("s3://b"), ("MMAPD_BACKUP__CA_BUNDLE", "notes")], "not a PEM file"),
        (&[url("s3://b"), ("MMAPD_BACKUP__SERVER_SIDE_ENCRYPTION", "kms")], "use aws:kms"),
        (&[("MMAPD_STORAGE__DB", "notes")], "not an mmapd database"),
        (&[("MMAPD_STORAGE__LOG", "notes")], "a directory is required"),
    ] {
        let env = [settings, &s3].concat();
        expect(&output(dir.path(), &["--check-config"], &env), 78, &[], &[message]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{settings:?}");
        expect(&output(dir.path(), &["--port", "0"], &env), 78, &[], &[message]);
    }
}

#[test]
fn the_check_finds_conflicting_ports_and_too_few_open_files() {
    let dir = tempfile::tempdir().unwrap();
    let twice = [("MMAPD_NODE__ALSO_LISTEN", "127.0.0.1:3001")];
    expect(&output(dir.path(), &["--check-config"], &twice), 78, &[], &["also listens"]);
    let checked = shell(&dir, "ulimit -n 100 && exec mmapd --check-config").output().unwrap();
    expect(&checked, 78, &[], &["100 open files"]);
}

#[test]
fn the_check_warns_of_a_map_that_the_store_can_outgrow() {
    let dir = tempfile::tempdir().unwrap();
    let sizes = [("MMAPD_STORAGE__QUOTA", "2GiB"), ("MMAPD_STORAGE__HISTORY_BYTES", "1GiB")];
    for (map_max, warns) in [("4GiB", true), ("5GiB", false)] {
        let settings = [sizes[0], sizes[1], ("MMAPD_STORAGE__MAP_MAX", map_max)];
        let checked = output(dir.path(), &["--check-config"], &settings);
        let said = String::from_utf8_lossy(&checked.stderr);
        assert!(checked.status.success() && said.contains("raise it to 5GiB") == warns, "{said}");
    }
}

#[test]
fn the_check_compares_the_settings_with_the_data_of_a_running_node() {
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(dir.path(), &[]);
    let check = |env: &[_]| output(dir.path(), &["--check-config", "--listen", &node.address], env);
    expect(&check(&[]), 0, &["valid"], &[]);
    expect(&check(&[("MMAPD_NODE__ID", "2")]), 78, &[], &["node 1", "node.id"]);
    let other = "0123456789abcdef0123456789abcdef";
    expect(&check(&[("MMAPD_CLUSTER__ID", other)]), 78, &[], &["which cluster.id names"]);
}

#[test]
fn an_archive_at_a_mistyped_url_keeps_working_with_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let archive = |url| {
        let env = [("MMAPD_BACKUP__URL", url), ("MMAPD_BACKUP__INTERVAL", "100ms")];
        let node = Running::start(dir.path(), &env);
        wait("the archive is restorable", || {
            node.get("/v1/backups").contains("to_revision").then_some(())
        });
    };
    archive("./nas:/export");
    archive("nas:/export");
    let warning = ["warning: the archive's location looks like a network address"];
    let url = [("MMAPD_BACKUP__URL", "nas:/export")];
    expect(&output(dir.path(), &["--check-config"], &url), 0, &["valid"], &warning);
    let restore = ["restore", "--from", "nas:/export", "--db", "new/db", "--log", "new/log"];
    expect(&output(dir.path(), &restore, &[]), 0, &[], &warning);
}
