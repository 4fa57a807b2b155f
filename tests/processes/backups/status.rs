//! The status of continuous backups is evidence: archives that vanish, differ between nodes, or have a
//! second writer. Also the commands that manage them.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::process::Signal;
use serde_json::{Value as Json, json};

use crate::backups::continuous::{Fixture, PRIVATE_KEY, PUBLIC_KEY, has};
use crate::support::process::{Cluster, Node, free_port, wait};
use crate::support::programs::{code_and_text, copy_dir, mmapd};
use crate::support::timing::quick_elections;

/// A second public key, whose private key nobody has.
const LOST_KEY: &str = "age1ng2g4td9jrcp5vvvzstdvseyzn2fz9hrdxes44wkphzjajd0fvsqc03vq6";

fn fails_with(it: &Fixture, reason: &str) -> Json {
    it.until(reason, |status| status["error"].as_str().is_some_and(|why| why.contains(reason)))
}

fn ranges(status: &Json) -> Vec<(u64, u64)> {
    let number = |it: &Json| it.as_u64().expect("a revision");
    let range = |it: &Json| (number(&it["from_revision"]), number(&it["to_revision"]));
    status["ranges"].as_array().expect("ranges").iter().map(range).collect()
}

fn lead(cluster: &Cluster, id: u64) {
    let body = json!({"to": id}).to_string();
    wait("a transfer", || {
        let reply =
            cluster.nodes[0].client().ask("POST", "/v1/cluster/leader", &[], body.as_bytes());
        reply.ok().filter(|reply| reply.status == 200)
    });
}

fn set(node: &mut Node, key: &str, value: &str) {
    let name = format!("MMAPD_BACKUP__{key}");
    node.env.retain(|(other, _)| *other != name);
    node.env.push((name, value.into()));
}

fn log_of(node: &Node) -> String {
    fs::read_to_string(node.dir.join("stderr.log")).expect("a log")
}

fn is_all_encrypted(it: &Fixture) -> bool {
    let objects = [it.objects("parts"), it.objects("log")].concat();
    let is_object = |path: &&std::path::PathBuf| !path.to_string_lossy().contains("incomplete");
    objects.iter().filter(is_object).all(|path| path.extension().is_some_and(|it| it == "age"))
}

#[test]
fn a_missing_directory_raises_the_alarm_and_only_an_operator_creates_it_again() {
    let it = Fixture::start(1, "");
    let first = it.archived(it.put("k", "1"));
    let elsewhere = it.dir.path().join("elsewhere");
    fs::rename(&it.url, &elsewhere).expect("a move");
    assert_eq!(ranges(&fails_with(&it, "missing or empty")), []);
    wait("the alarm", || it.node().has_alarm("backup")?.then_some(()));
    has(&it.ctl(&["backups"], 1), "restorable  nothing\n");

    // The log is retained, so the archive continues without a gap when it returns.
    let during = it.put("k", "2");
    assert!(!Path::new(&it.url).exists());
    fs::rename(&elsewhere, &it.url).expect("a move");
    it.archived(during);
    for revision in [first, during] {
        it.restores(&["--revision", &revision.to_string()], revision);
    }

    fs::rename(&it.url, &elsewhere).expect("a move");
    fails_with(&it, "missing or empty");
    let last = it.put("k", "3");
    has(&it.ctl(&["backups", "now"], 0), "full backup uploaded");
    it.restores(&[], last);
    assert!(ranges(&it.until("no error", |status| status["error"].is_null()))[0].0 > last);
}

#[test]
fn a_deleted_object_shrinks_the_range_and_damage_survives_a_restart() {
    let mut it = Fixture::start(1, "verify_interval = '200ms'");
    let [_, deleted, _, corrupt, _] =
        ["1", "2", "3", "4", "5"].map(|value| it.archived(it.put("k", value)));
    let ending_at = |revision: u64| {
        let is_it = |path: &std::path::PathBuf| {
            path.to_string_lossy().contains(&format!("-{revision:020}-"))
        };
        it.objects("log").into_iter().find(is_it).expect("a segment")
    };
    let covers =
        |status: &Json, revision| ranges(status).iter().any(|it| (it.0..=it.1).contains(&revision));
    fs::remove_file(ending_at(deleted)).expect("a file");
    assert!(!covers(&fails_with(&it, "can no longer be restored"), deleted));
    it.until("a new full backup", |status| ranges(status).len() == 2);

    // The latest point no longer needs this object, so only the slow pass reads it.
    let object = ending_at(corrupt);
    let intact = fs::read(&object).expect("a file");
    fs::write(&object, [&[!intact[0]], &intact[1..]].concat()).expect("a file");
    let found =
        it.until("the damage", |status| status["corrupt"][0].is_string())["corrupt"].clone();
    it.cluster.nodes[0].kill();
    set(&mut it.cluster.nodes[0], "VERIFY_INTERVAL", "1h");
    it.cluster.start_all();
    assert_eq!(it.until("a check", |status| status["checked_at"].is_string())["corrupt"], found);
}

#[test]
fn nodes_with_other_files_or_mounts_neither_move_nor_expose_the_archive() {
    let mut it = Fixture::new(3, &format!("encrypt_to = '{PUBLIC_KEY}'"));
    fs::create_dir(&it.url).expect("a directory");
    for node in &mut it.cluster.nodes {
        std::os::unix::fs::symlink(&it.url, node.dir.join("mount")).expect("a link");
        set(node, "URL", "mount");
    }
    it.cluster.start_all();
    it.archived(it.put("k", "1"));

    // A replaced machine without any backup settings.
    it.cluster.nodes[2].kill();
    set(&mut it.cluster.nodes[2], "URL", "");
    set(&mut it.cluster.nodes[2], "ENCRYPT_TO", "");
    it.cluster.start_all();
    lead(&it.cluster, 3);
    it.archived(it.put("k", "2"));
    assert!(is_all_encrypted(&it));
    let listing = it.cluster.nodes[2].client().get("/v1/settings").expect("a response").json();
    let settings = listing["settings"].as_array().expect("settings");
    let url = settings.iter().find(|setting| setting["name"] == "backup.url").expect("the URL");
    assert_eq!((&url["value"], &url["source"]), (&json!("mount"), &json!("archive")));

    // A follower that sees an older copy of the archive.
    let mount = it.cluster.nodes[1].dir.join("mount");
    it.cluster.nodes[1].kill();
    fs::remove_file(&mount).expect("a link");
    it.archived(it.node().number("applied_index").expect("a status"));
    copy_dir(it.url.as_ref(), &mount);
    it.cluster.start_all();
    it.put("k", "newer");
    fails_with(&it, "node 2: the newest log is not in");

    // A follower whose volume is not mounted says so before it leads.
    it.cluster.nodes[1].kill();
    fs::remove_dir_all(&mount).and_then(|()| fs::create_dir(&mount)).expect("a directory");
    it.cluster.start_all();
    wait("the alarm", || it.cluster.nodes[1].has_alarm("backup")?.then_some(()));
    fails_with(&it, "node 2: the newest full backup is not in");
    lead(&it.cluster, 2);
    let last = it.put("k", "3");
    fails_with(&it, "missing or empty");
    assert_eq!(fs::read_dir(&mount).expect("a directory").count(), 0);
    lead(&it.cluster, 1);
    let status =
        it.until("an upload", |status| ranges(status).last().is_some_and(|it| it.1 >= last));
    assert_eq!(ranges(&status).len(), 1);
}

#[test]
fn backups_are_enabled_after_a_test_from_every_voter_and_disabled_again() {
    let mut it = Fixture::new(3, "");
    it.cluster.nodes.iter_mut().for_each(|node| set(node, "URL", ""));
    it.cluster.start_all();
    has(&it.ctl(&["backups"], 1), "backups enable");
    has(&it.ctl(&["backups", "now"], 1), "disabled");

    // Each node has its own working directory.
    let unshared = it.ctl(&["settings", "set", "backup.url", "/proc/self/cwd/local"], 1);
    has(&unshared, "node 2: it does not find the object that node 1 wrote");
    has(&unshared, "node 3: ");
    has(&it.ctl(&["settings", "set", "backup.url", "nas:/backups"], 2), "a relative path");
    assert!(!it.cluster.nodes[0].dir.join("nas:").exists());
    assert!(
        !it.ctl(&["backups", "enable", &it.url, "--encrypt-to", PRIVATE_KEY], 1)
            .contains(PRIVATE_KEY)
    );
    it.ctl(&["backups", "enable", &it.url, "--encrypt-to", ","], 2);
    it.ctl(&["backups"], 1);

    has(&it.ctl(&["backups", "enable", &it.url, "--encrypt-to", LOST_KEY], 0), ", encrypted");
    it.archived(it.put("k", "1"));
    let rejects_clear_text = |url: &str| {
        has(
            &it.ctl(&["backups", "enable", url, "--no-encryption"], 1),
            "never receives clear text",
        );
    };
    rejects_clear_text(&it.url);
    rejects_clear_text(&format!("file://{}", it.url));

    // New recipients start a full backup, so their key alone restores the latest point.
    it.ctl(&["settings", "set", "backup.encrypt_to", PUBLIC_KEY], 0);
    let last = it.archived(it.put("k", "2"));
    it.until("a new full backup", |status| status["full"][1].is_object());
    fs::write(it.dir.path().join("key"), PRIVATE_KEY).expect("a file");
    has(&it.restores(&["--identity=../key"], last), "mmapctl backups enable");
    assert!(is_all_encrypted(&it));

    it.ctl(&["backups", "disable"], 0);
    rejects_clear_text(&it.url);
    has(&it.ctl(&["backups"], 1), "disabled");
    let unarchived = it.put("k", "3");

    // Nor can backups in clear text move to it.
    let clear = it.dir.path().join("clear").display().to_string();
    it.ctl(&["backups", "enable", &clear, "--no-encryption"], 0);
    it.ctl(&["settings", "unset", "backup.encrypt_to"], 0);
    has(&it.ctl(&["backups", "enable", &it.url], 1), "the backup settings were not changed");
    has(&it.ctl(&["backups"], 0), &clear);
    for node in &mut it.cluster.nodes {
        node.stop();
    }
    it.restore(&["--identity=../key", "--revision", &unarchived.to_string()], 1);
}

#[test]
fn a_copy_that_writes_to_the_archive_stops_both_writers_and_later_restores() {
    let mut it = Fixture::start(1, "");
    let shared = it.archived(it.put("owner", "original"));
    let port = free_port();
    let mut twin = Node::new(1, port, &it.dir.path().join("copy"), &["--port", &port.to_string()]);
    // While the original is paused, it neither writes to its disk nor notices the copy.
    it.node().signal(Signal::STOP);
    copy_dir(&it.node().dir, &twin.dir.join("data"));
    set(&mut twin, "INTERVAL", "100ms");
    twin.start();
    let status = |node: &Node| Some(node.client().get("/v1/backups").ok()?.json());
    let written = wait("a write", || twin.client().put("owner", "copy").ok()?.revision());
    wait("the copy's upload", || {
        status(&twin).filter(|it| ranges(it).iter().any(|it| it.1 >= written))
    });
    it.node().signal(Signal::CONT);

    it.put("owner", "original, later");
    let forked = fails_with(&it, "forks after revision");
    wait("the copy stops", || {
        status(&twin).filter(|it| it["fork_revision"] == forked["fork_revision"])
    });
    assert!(ranges(&forked).last().is_some_and(|it| (shared..written).contains(&it.1)));
    has(&it.restore(&[], 1).0, "fork");
    it.restores(&["--revision", &shared.to_string()], shared);

    twin.kill();
    it.cluster.nodes[0].kill();
    it.cluster.start_all();
    fails_with(&it, "forks after revision");
    it.url = it.dir.path().join("new").display().to_string();
    it.ctl(&["backups", "enable", &it.url], 0);
    it.restores(&[], it.archived(it.put("owner", "original, at last")));
}

#[test]
fn a_cluster_that_a_copy_has_outdated_reports_nothing_and_restores_warn() {
    let mut it = Fixture::start(1, "");
    let shared = it.archived(it.put("owner", "original"));
    let home = it.node().dir.clone();
    let original = it.dir.path().join("original");
    it.cluster.nodes[0].kill();
    copy_dir(&home, &original);
    it.cluster.start_all();
    it.put("owner", "copy");
    it.ctl(&["backups", "now"], 0);
    it.cluster.nodes[0].kill();
    fs::remove_dir_all(&home).and_then(|()| fs::rename(&original, &home)).expect("a directory");
    it.cluster.start_all();

    assert_eq!(ranges(&fails_with(&it, "entries that this cluster lacks")), []);
    for command in
        [&["backups", "now"][..], &["backups", "verify"], &["backups", "enable", &it.url]]
    {
        has(&it.ctl(command, 1), "entries that this cluster lacks");
    }
    has(&it.restore(&[], 0).0, "the data of a copy");
    assert!(!it.restores(&["--revision", &shared.to_string()], shared).contains("copy"));
}

#[test]
fn truncated_objects_and_losses_during_a_restart_raise_the_alarm() {
    let mut it = Fixture::start(1, "");
    let truncate = |it: &Fixture, directory| {
        it.until("no error", |status| status["error"].is_null() && status["verified"].is_object());
        it.archived(it.put("k", directory));
        fs::write(it.objects(directory).last().expect("an object"), "").expect("a file");
        fails_with(it, "can no longer be restored");
        it.ctl(&["backups", "now"], 0);
    };
    truncate(&it, "log");
    truncate(&it, "full");
    it.until("no error", |status| status["error"].is_null());
    it.cluster.nodes[0].kill();
    fs::remove_file(&it.objects("full")[0]).expect("a file");
    it.cluster.start_all();
    fails_with(&it, "can no longer be restored");
}

#[test]
fn an_orderly_stop_of_all_nodes_leaves_every_write_in_the_archive() {
    quick_elections();
    let mut it = Fixture::new(3, "");
    it.cluster.nodes.iter_mut().for_each(|node| set(node, "INTERVAL", "1h"));
    for order in ["the leader first", "the leader last", "all at once"] {
        it.cluster.start_all();
        it.until("a full backup", |status| status["full"][0].is_object());
        let last = it.put("k", order);
        let (leader, _) = it.cluster.leader_after(0);
        let mut nodes: Vec<_> = it.cluster.nodes.iter_mut().collect();
        nodes.swap(leader, if order == "the leader last" { 2 } else { 0 });
        if order == "all at once" {
            nodes.iter().for_each(|node| node.signal(Signal::TERM));
        }
        for node in nodes {
            if order != "all at once" {
                node.signal(Signal::TERM);
            }
            assert_eq!(node.exit_code(), Some(0));
        }
        it.restore(&["--revision", &last.to_string()], 0);
    }
}

#[test]
fn mode_2750_lets_the_group_read_the_archive() {
    let chmod = |path: &Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("a directory")
    };
    let mode_of = |path: &Path| fs::metadata(path).expect("a file").permissions().mode() & 0o777;
    for (mode, expected) in [
        (0o2750, [0o640, 0o750, 0o750]),
        (0o2755, [0o600, 0o700, 0o700]),
        (0o750, [0o600, 0o700, 0o700]),
    ] {
        let mut it = Fixture::new(1, "");
        fs::create_dir(&it.url).expect("a directory");
        chmod(Path::new(&it.url), mode);
        it.cluster.start_all();
        it.archived(it.put("k", "1"));
        let upload = || {
            let revision = it.put("k", "2");
            wait("a log object", || {
                let status = it.node().client().get("/v1/backups").ok()?.json();
                let segment =
                    archive::layout::Segment::parse(status["newest_log_object"].as_str()?, 0)?;
                let path = Path::new(status["url"].as_str()?).join(&segment.name);
                (segment.last >= revision).then_some(path)
            })
        };
        let object = upload();
        let log = object.parent().expect("a directory");
        let cluster = log.parent().expect("a directory");
        assert_eq!([object.as_path(), log, cluster].map(mode_of), expected, "{mode:o}");

        // An archive of version 0.3.0, after one `chmod`.
        chmod(log, 0o755);
        chmod(cluster, mode);
        assert_eq!(mode_of(&upload()), expected[0], "{mode:o}");
    }
}

#[test]
fn the_log_and_health_report_backups_that_continue_without_a_url() {
    const REMEDY: &str = "mmapctl backups disable";
    let warnings = |it: &Fixture| log_of(it.node()).matches(REMEDY).count();
    let restart = |it: &mut Fixture| {
        it.cluster.nodes[0].kill();
        it.cluster.start_all();
        it.archived(it.put("k", "1"));
    };
    let advice = |it: &Fixture| {
        let health = it.node().client().get("/v1/cluster/health").expect("a response").json();
        let findings = health["findings"].as_array().expect("findings");
        findings.iter().find(|it| it["name"] == "backup-url-removed").cloned()
    };
    let mut it = Fixture::start(1, "");
    // This waits until the cluster has recorded its archive.
    it.ctl(&["backups", "now"], 0);
    assert_eq!((warnings(&it), advice(&it)), (0, None));

    set(&mut it.cluster.nodes[0], "URL", "");
    restart(&mut it);
    wait("the warning", || (warnings(&it) == 1).then_some(()));
    let finding = advice(&it).expect("a finding");
    assert_eq!(finding["severity"], "advice");
    has(&finding.to_string(), REMEDY);

    it.ctl(&["backups", "disable"], 0);
    assert_eq!(advice(&it), None);
    it.ctl(&["backups", "enable", &it.url], 0);
    restart(&mut it);
    assert_eq!((warnings(&it), advice(&it)), (1, None));
}

#[test]
fn the_log_and_check_config_explain_a_proxy_without_its_credentials() {
    const ADVICE: &str = "http_proxy is set; to connect directly, add s3.test to no_proxy";
    // Only the proxy would resolve the endpoint's name, and it rejects every request.
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a port");
    let proxy_url = format!("http://alice:hunter2@{}", proxy.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for mut stream in proxy.incoming().flatten() {
            drop(BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty));
            drop(stream.write_all(b"HTTP/1.0 403 Forbidden\r\nContent-Length: 0\r\n\r\n"));
        }
    });
    let env = [
        ("MMAPD_BACKUP__URL", "s3://bucket/prefix"),
        ("MMAPD_BACKUP__ENDPOINT", "http://s3.test"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
        ("http_proxy", proxy_url.as_str()),
        ("no_proxy", "other.test"),
    ];
    let mut it = Fixture::new(1, "");
    let check = |no_proxy: &str| {
        let mut command = mmapd(&it.dir);
        command.arg("--check-config").envs(env).env("no_proxy", no_proxy);
        let (code, text) = code_and_text(&mut command);
        assert_eq!(code, Some(0), "{text}");
        text
    };
    assert!(!check("other.test,s3.test").contains("proxy"));
    let checked = check("other.test");

    it.cluster.nodes[0].env.extend(env.map(|(name, value)| (name.into(), value.into())));
    it.cluster.start_all();
    let status = fails_with(&it, "403 Forbidden").to_string();
    let log =
        wait("the warning", || Some(log_of(it.node())).filter(|it| it.contains("use a proxy")));
    for text in [checked, status, log] {
        has(&text, ADVICE);
        assert!(!text.contains("alice") && !text.contains("hunter2"), "{text}");
    }
}
