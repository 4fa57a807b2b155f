//! Several clusters at one backup URL: which archive is restored, and what `health` says about it.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;
use tempfile::TempDir;

use crate::backups::continuous::{Fixture, PRIVATE_KEY, PUBLIC_KEY, has, run};
use crate::support::process::{Node, free_port, wait};

/// The example recipient in the README of `age`.
const OTHER_PUBLIC_KEY: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// A directory for archives, and single nodes with automatic membership that restore from it.
struct Site {
    dir: TempDir,
    url: String,
}

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let url = dir.path().join("archive").display().to_string();
        fs::create_dir(&url).expect("a directory");
        Self { dir, url }
    }

    fn spawn(&self, name: &str, backup: &[(&str, &str)]) -> Node {
        let mut node = self.configure(name, backup);
        node.spawn();
        node
    }

    /// Starts a new cluster without the pause before an automatic bootstrap.
    fn create(&self, name: &str, backup: &[(&str, &str)]) -> Node {
        let mut node = self.configure(name, backup);
        let settings = std::mem::take(&mut node.env);
        node.start();
        node.kill();
        node.env = settings;
        node.start();
        node
    }

    fn configure(&self, name: &str, backup: &[(&str, &str)]) -> Node {
        let port = free_port();
        let home = self.dir.path().join(port.to_string());
        let mut node = Node::new(1, port, &home, &["--port", &port.to_string()]);
        set(&mut node, "PEERS", &format!("1=127.0.0.1:{port}"));
        set(&mut node, "CLUSTER__AUTOMATIC", "true");
        set(&mut node, "CLUSTER__NAME", name);
        let usual = [("URL", &*self.url), ("RESTORE", "true"), ("INTERVAL", "100ms")];
        for (setting, value) in usual.iter().chain(backup) {
            set(&mut node, &format!("BACKUP__{setting}"), value);
        }
        node
    }
}

fn set(node: &mut Node, name: &str, value: &str) {
    node.env.push((format!("MMAPD_{name}"), value.into()));
}

fn json(node: &Node, path: &str) -> Option<Json> {
    Some(node.client().get(path).ok().filter(|it| it.status == 200)?.json())
}

fn get(node: &Node) -> String {
    wait("a read", || node.client().get("/v1/keys/k").ok().filter(|it| it.status == 200)).text()
}

/// Returns the cluster's archive once it has the write.
fn put_archived(node: &Node, value: &str) -> String {
    let revision = wait("a write", || node.client().put("k", value).ok()?.revision());
    wait("an upload", || {
        let status = json(node, "/v1/backups")?;
        let last = status["ranges"].as_array()?.last()?["to_revision"].as_u64()?;
        let is_idle = status["verified"].is_object() && status["lag_ms"] == 0;
        (last >= revision && is_idle).then(|| status["url"].as_str().map(str::to_owned))?
    })
}

/// Waits for exactly these findings about restores, and returns their texts.
fn finds(node: &Node, expected: &[&str]) -> String {
    wait(&format!("the findings {expected:?}"), || {
        let health: api::health::Health =
            serde_json::from_value(json(node, "/v1/cluster/health")?).ok()?;
        let mut found = health.findings;
        let prefixes = ["restore-", "archive-", "not-checked"];
        found.retain(|it| prefixes.iter().any(|prefix| it.name.starts_with(prefix)));
        let names: Vec<_> =
            found.iter().map(|it| format!("{:?} {}", it.severity, it.name)).collect();
        (names == expected).then(|| found.into_iter().map(|it| it.observed).collect())
    })
}

fn waits(node: &Node, words: &str) {
    wait(words, || node.client().get("/readyz").ok()?.text().contains(words).then_some(()));
}

/// Waits until `mmapctl backups` prints this text.
fn lists(node: &Node, text: &str) {
    let endpoint = format!("--endpoint=http://{}", node.addr);
    wait(text, || run(&node.dir, &["backups", &endpoint], 0).contains(text).then_some(()));
}

fn files(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten().flatten();
    let mut all: Vec<_> = children.flat_map(|it| files(&it.path())).collect();
    all.push(path.to_owned());
    all.sort();
    all
}

#[test]
fn rehearsal_replaces_production_only_under_the_same_name_and_health_reports_that() {
    let site = Site::new();
    let mut first = site.create("live", &[]);
    let first_url = put_archived(&first, "live");
    let drill = site.spawn("drill", &[]);
    assert_eq!(get(&drill), "live");
    let drill_url = put_archived(&drill, "drill");
    lists(&first, &format!("other       {drill_url}, named drill"));
    finds(&first, &[]);

    let second = site.spawn("live", &[]);
    assert_eq!(get(&second), "live");
    let second_url = put_archived(&second, "second");
    lists(&second, &format!("predecessor {first_url}"));
    finds(&second, &[]);
    let successor = "Failure archive-has-successor";
    has(&finds(&first, &[successor, "Failure restore-wrong-archive"]), &second_url);

    put_archived(&first, "diverged");
    finds(&first, &[successor, "Failure restore-blocked"]);
    has(&finds(&second, &["Failure restore-blocked"]), &first_url);

    first.kill();
    set(&mut first, "BACKUP__RESTORE", "false");
    first.start();
    finds(&first, &["Advice archive-has-successor"]);
    first.kill();
    fs::rename(first_url, site.dir.path().join("aside")).expect("an archive");
    finds(&second, &[]);
}

#[test]
fn unfinished_archive_is_skipped_but_a_damaged_one_is_not() {
    let site = Site::new();
    put_archived(&site.create("live", &[]), "first");
    let second = PathBuf::from(put_archived(&site.spawn("live", &[]), "second"));
    fs::remove_dir_all(second.join("parts")).expect("the parts");
    let third = site.spawn("live", &[]);
    waits(&third, "is missing");
    fs::remove_dir_all(second.join("full")).expect("the manifests");
    assert_eq!(get(&third), "first");
    finds(&third, &[]);
}

#[test]
fn new_cluster_name_reaches_the_archive_at_once() {
    let site = Site::new();
    let mut node = site.create("old", &[]);
    put_archived(&node, "x");
    node.kill();
    set(&mut node, "CLUSTER__NAME", "new");
    node.start();
    wait("the name", || {
        json(&node, "/v1/backups/archives").filter(|it| it["archives"][0]["name"] == "new")
    });
}

#[test]
fn health_fails_until_the_identity_fits_the_recipients() {
    let site = Site::new();
    let failure = ["Failure restore-cannot-decrypt"];
    let mut node = site.create("live", &[("ENCRYPT_TO", OTHER_PUBLIC_KEY)]);
    has(&finds(&node, &failure), "backup.identity is not set");
    node.kill();
    set(&mut node, "BACKUP__IDENTITY", "identity");
    node.start();
    has(&finds(&node, &failure), "cannot read the backup.identity file");
    fs::write(node.dir.join("identity"), PRIVATE_KEY).expect("a file");
    wait("the file is read", || finds(&node, &failure).contains("no private key").then_some(()));
    let both = format!("backup.encrypt_to={OTHER_PUBLIC_KEY},{PUBLIC_KEY}");
    run(&node.dir, &["settings", "set", &both, &format!("--endpoint=http://{}", node.addr)], 0);
    finds(&node, &[]);
}

#[test]
fn a_restored_cluster_keeps_recipients_that_its_settings_lack() {
    let site = Site::new();
    put_archived(&site.create("live", &[("ENCRYPT_TO", PUBLIC_KEY)]), "secret");
    fs::write(site.dir.path().join("identity"), PRIVATE_KEY).expect("a file");
    let url = put_archived(&site.spawn("live", &[("IDENTITY", "../identity")]), "restored");
    let extensions: Vec<_> = files(url.as_ref())
        .iter()
        .filter_map(|it| it.extension()?.to_str().map(String::from))
        .collect();
    assert!(
        extensions.contains(&"age".into()) && !extensions.contains(&"zst".into()),
        "{extensions:?}"
    );
}

#[test]
fn restore_from_leaves_the_source_unchanged_and_yields_to_own_backups() {
    let source = Site::new();
    let from = ("RESTORE_FROM", &*source.url);
    let read_only = [from, ("URL", ""), ("RESTORE", "false")];
    waits(&source.spawn("live", &read_only), "correct backup.restore_from");
    let mut live = source.create("live", &[]);
    put_archived(&live, "live");
    live.kill();
    let before = files(source.url.as_ref());
    assert_eq!(get(&source.spawn("live", &read_only)), "live");

    let own = Site::new();
    for (restored, next) in [("live", "first"), ("first", "second")] {
        let node = own.spawn("live", &[from]);
        assert_eq!(get(&node), restored);
        put_archived(&node, next);
    }

    // This cluster has the URL in its record.
    read_only.iter().for_each(|(name, value)| set(&mut live, &format!("BACKUP__{name}"), value));
    live.start();
    wait("the alarm", || {
        json(&live, "/v1/backups").filter(|it| it["error"].to_string().contains("overlaps"))
    });
    assert_eq!(files(source.url.as_ref()), before);
}

#[test]
fn mistaken_restore_from_is_rejected() {
    let site = Site::new();
    std::os::unix::fs::symlink(&site.url, site.dir.path().join("link")).expect("a link");
    for (automatic, backup, why) in [
        (false, "restore_from = 'archive'", "needs cluster.automatic"),
        (true, "restore_from = 'ftp://bucket'", "cannot use backup.restore_from"),
        (true, "restore_from = 'ftp://id:hunter2@bucket'", "must not contain credentials"),
        (true, "restore_from = 'archive/'\nurl = 'link'", "overlaps"),
        (true, "restore_from = 'archive'\nurl = 'archive/drill'", "overlaps"),
        (true, "restore_from = 'archive/cluster'\nurl = 'archive'", "overlaps"),
    ] {
        let settings = format!("[cluster]\nautomatic = {automatic}\n[backup]\n{backup}");
        fs::write(site.dir.path().join("node.toml"), settings).expect("a file");
        let args = ["--config=node.toml", "--port=1", "--peer=1=127.0.0.1:1", "--check-config"];
        let output = run(site.dir.path(), &args, 78);
        has(&output, why);
        assert!(!output.contains("hunter2"), "{output}");
    }
}

#[test]
fn archive_inside_the_data_directory_gets_advice() {
    let it = Fixture::start(2, "");
    for node in &it.cluster.nodes {
        wait("the leader's listing", || {
            json(node, "/v1/backups/archives").filter(|it| it["archives"][0]["relation"] == "own")
        });
    }
    finds(it.node(), &[]);
    let inside = it.node().dir.join("data/backups");
    it.ctl(&["backups", "enable", &inside.display().to_string()], 0);
    has(&finds(it.node(), &["Advice archive-in-data-directory"]), "node 1's data directory");
}
