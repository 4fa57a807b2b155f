//! Continuous backups to a directory, and restores from it. `tests/e2e/archive` covers S3.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value as Json, json};
use tempfile::TempDir;

use crate::support::process::{Cluster, Node, free_port, stays, wait};
use crate::support::programs::{code_and_text, copy_dir, mmapctl, mmapd};
use api::moment;
use replica::node::wall_ms;

/// The published test key of the `age` crate.
pub(crate) const PRIVATE_KEY: &str =
    "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33";
pub(crate) const PUBLIC_KEY: &str =
    "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa";

/// Nodes drop their log as early as they may.
const SHORT_LOG: &str = "[storage]\nsegment = '64KiB'\nlog_retain = '0B'\ncheckpoint_log = '64KiB'";

pub(crate) struct Fixture {
    pub(crate) cluster: Cluster,
    pub(crate) url: String,
    pub(crate) dir: TempDir,
}

impl Fixture {
    pub(crate) fn new(nodes: u64, settings: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("disk")).expect("a directory");
        let url = dir.path().join("disk/archive").display().to_string();
        let settings = format!("[backup]\nurl = '{url}'\ninterval = '100ms'\n{settings}");
        Self { cluster: Cluster::new(nodes, &settings), url, dir }
    }

    pub(crate) fn start(nodes: u64, settings: &str) -> Self {
        let mut fixture = Self::new(nodes, settings);
        fixture.cluster.start_all();
        fixture.until("a verified backup", |status| status["verified"].is_object());
        fixture
    }

    pub(crate) fn node(&self) -> &Node {
        self.cluster.nodes.iter().find(|node| node.runs()).expect("a running node")
    }

    pub(crate) fn put(&self, key: &str, value: &str) -> u64 {
        wait("a write", || self.node().client().put(key, value).ok()?.revision())
    }

    /// Writes until the log could have been trimmed several times.
    fn churn(&self) -> u64 {
        let enough = self.node().checkpoints() + 5;
        wait("checkpoints", || {
            let revision = self.put("churn", &"x".repeat(40_000));
            (self.node().checkpoints() >= enough).then_some(revision)
        })
    }

    pub(crate) fn until(&self, what: &str, holds: impl Fn(&Json) -> bool) -> Json {
        wait(what, || Some(self.node().client().get("/v1/backups").ok()?.json()).filter(&holds))
    }

    pub(crate) fn archived(&self, revision: u64) -> u64 {
        self.until("an upload", |status| {
            let last = status["ranges"].as_array().and_then(|ranges| ranges.last());
            status["error"].is_null()
                && last.and_then(|it| it["to_revision"].as_u64()) >= Some(revision)
        });
        revision
    }

    pub(crate) fn objects(&self, directory: &str) -> Vec<PathBuf> {
        let list =
            |path: &Path| fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
        let mut found: Vec<_> =
            list(self.url.as_ref()).flat_map(|it| list(&it.join(directory))).collect();
        found.sort();
        found
    }

    /// Atomically swaps the archive's parent directory with a file, or back.
    pub(crate) fn toggle_outage(&self) {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        let [disk, other] = ["disk", "other"].map(|name| self.dir.path().join(name));
        if !other.exists() {
            fs::write(&other, "").expect("a file");
        }
        renameat_with(CWD, &disk, CWD, &other, RenameFlags::EXCHANGE).expect("a swap");
    }

    #[track_caller]
    pub(crate) fn ctl(&self, args: &[&str], code: i32) -> String {
        let endpoint = format!("--endpoint=http://{}", self.node().addr);
        run(self.dir.path(), &[args, &[&endpoint]].concat(), code)
    }

    #[track_caller]
    pub(crate) fn restore(&self, args: &[&str], code: i32) -> (String, Node) {
        let port = free_port();
        let home = self.dir.path().join(port.to_string());
        let node = Node::new(1, port, &home, &["--port", &port.to_string()]);
        let output = run(&home, &[&["restore", "--from", &self.url], args].concat(), code);
        assert_eq!(home.join("data/db.mmapd").exists(), code == 0);
        (output, node)
    }

    /// Checks that a restore equals what the cluster held at `revision`.
    #[track_caller]
    pub(crate) fn restores(&self, args: &[&str], revision: u64) -> String {
        let (output, mut node) = self.restore(args, 0);
        node.start();
        assert!(keys(&node, "") == keys(self.node(), &format!("?revision={revision}")), "{output}");
        output
    }
}

#[track_caller]
pub(crate) fn run(dir: &Path, args: &[&str], code: i32) -> String {
    let (actual, text) = code_and_text(mmapd(dir).args(args));
    assert_eq!(actual, Some(code), "{args:?}: {text}");
    text
}

fn keys(node: &Node, query: &str) -> Vec<Json> {
    wait("a listing", || {
        node.client().get(&format!("/v1/keys{query}")).ok()?.json()["items"].as_array().cloned()
    })
}

#[track_caller]
pub(crate) fn has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

/// A time after all earlier writes and before all later ones.
pub(crate) fn now() -> String {
    let now = wall_ms();
    wait("the next millisecond", || (wall_ms() > now).then(|| moment::utc(now)))
}

#[test]
fn a_failover_during_an_outage_leaves_no_gap_and_a_lost_cluster_is_restored() {
    let mut old = Fixture::start(3, SHORT_LOG);
    let mut revisions = vec![old.archived(old.put("a", "1"))];
    old.toggle_outage();
    revisions.extend([old.put("a", "2"), old.churn(), old.put("b", "3")]);
    let (leader, term) = old.cluster.leader_after(0);
    old.cluster.nodes[leader].kill();
    old.cluster.leader_after(term);
    revisions.push(old.put("c", "4"));
    old.toggle_outage();
    let last = old.archived(old.put("d", "5"));
    assert!(!old.ctl(&["backups"], 0).contains("\ngap"));
    for revision in revisions {
        old.restores(&["--revision", &revision.to_string()], revision);
    }
    wait("the uploaded log is dropped", || {
        old.churn();
        let mut running = old.cluster.nodes.iter().filter(|node| node.runs());
        running.all(|node| node.number("first_log_index") > Some(last)).then_some(())
    });

    let expected = keys(old.node(), &format!("?revision={last}"));
    old.cluster.nodes.clear();
    let log = old.objects("log");
    let mut new = Cluster::new(
        3,
        &format!("[backup]\nurl = '{}'\ninterval = '100ms'\nretention = '100ms'", old.url),
    );
    let restore = |node: &mut Node, revision: u64| {
        let revision = format!("--revision={revision}");
        run(&node.dir, &["restore", "--config=node.toml", "--from", &old.url, &revision], 0);
        node.spawn();
    };
    let config = fs::read(new.nodes[2].dir.join("node.toml")).expect("a file");
    for (node, revision) in new.nodes.iter_mut().zip([last, last, last - 1]) {
        restore(node, revision);
    }
    wait("a mismatch", || new.nodes[0].client().get("/readyz").ok()?.text().find("has restored"));
    let third = &mut new.nodes[2];
    third.kill();
    fs::remove_dir_all(&third.dir).and_then(|()| fs::create_dir(&third.dir)).expect("a directory");
    fs::write(third.dir.join("node.toml"), config).expect("a file");
    restore(third, last);
    new.start_all();
    assert!(keys(&new.nodes[2], "") == expected);

    old.cluster = new;
    old.archived(old.put("e", "6"));
    assert!(log.iter().all(|object| object.exists()));
    has(&old.restore(&[], 78).0, "several clusters");
    assert_eq!(old.ctl(&["backups", "--from", &old.url], 0).matches("restorable").count(), 2);
}

#[test]
fn a_copy_from_before_authentication_can_be_read_and_says_so() {
    let it = Fixture::start(1, "");
    let open = it.archived(it.put("app/a", "1"));
    let (_, created) =
        code_and_text(mmapctl(it.node().addr).args(["token", "create", "admin", "--role=root"]));
    let token =
        created.split_whitespace().find(|word| word.starts_with("mmapd_")).expect("a token");
    it.ctl(&["auth", "enable"], 0);
    it.ctl(&["backups", "now", "--token", token], 0);
    let (output, mut node) = it.restore(&["--revision", &open.to_string()], 0);
    has(&output, "authentication is disabled, as it was at that point");
    node.start();
    assert_eq!(keys(&node, "").len(), 1);
    wait("the incident", || {
        let health = node.client().get("/v1/cluster/health").ok()?;
        health.text().contains("access-restored").then_some(())
    });
}

#[test]
fn an_encrypted_archive_restores_and_reverts_to_a_time() {
    let it = Fixture::start(1, &format!("encrypt_to = '{PUBLIC_KEY}'"));
    it.put("app/same", "x");
    let good = it.put("app/a", "confidential");
    let time = now();
    it.ctl(&["lease", "grant", "1h"], 0);
    it.put("app/a", "bad");
    it.archived(it.put("app/b", "new"));
    for object in [it.objects("parts"), it.objects("log")].concat() {
        let content = String::from_utf8_lossy(&fs::read(object).expect("a file")).into_owned();
        assert!(content.starts_with("age-encryption.org/v1") && !content.contains("confidential"));
    }
    has(&it.ctl(&["backups"], 0), "hashes only");
    has(&it.restore(&[], 78).0, "--identity");
    assert!(!it.restore(&["--identity", PRIVATE_KEY], 78).0.contains(PRIVATE_KEY));

    fs::write(it.dir.path().join("key"), PRIVATE_KEY).expect("a file");
    let output = it.restores(&["--identity=../key", "--at", &time], good);
    has(&output, &format!("--revision {good}\n"));
    assert!(!output.contains("accounts are unknown"), "{output}");
    has(&it.restore(&["--identity=../key", "--at=tomorrow 12:00"], 0).0, "the archive ends before");
    for outside in ["--at=1h", "--revision=999"] {
        has(&it.restore(&["--identity=../key", outside], 1).0, "does not cover");
    }
    let revert = ["revert", "--prefix", "app/", "--from", &it.url, "--identity=key", "--at", &time];
    has(&it.ctl(&revert, 0), "update app/a\ndelete app/b\n2 changed");
    assert_eq!(it.ctl(&["get", "app/a"], 0), "confidential");
}

#[test]
fn a_bad_object_is_named_and_verification_replaces_it() {
    let mut it = Fixture::start(1, "");
    let [first, _, last] = ["1", "2", "3"].map(|value| it.archived(it.put("k", value)));
    // A running leader could notice the loss, and upload a full backup before the restore.
    it.cluster.nodes[0].kill();
    let object = it.objects("log").into_iter().nth_back(1).expect("a segment");
    let intact = fs::read(&object).expect("a file");
    let flipped = [&[!intact[0]], &intact[1..]].concat();
    for content in [None, Some(&intact[..intact.len() / 2]), Some(&flipped)] {
        content
            .map_or_else(|| fs::remove_file(&object), |it| fs::write(&object, it))
            .expect("a file");
        let (output, _) = it.restore(&[], 65);
        has(&output, &format!("object log/{:020}-", first + 1));
        has(&output, &format!("the latest restorable point before it is revision {first} "));
    }
    it.restore(&["--revision", &first.to_string()], 0);

    // Each new leader verifies the archive.
    it.cluster.start_all();
    it.until("a replacement", |status| {
        status["ranges"][1].is_object() && status["corrupt"][0].is_string()
    });
    it.restores(&["--revision", &first.to_string()], first);
    it.restores(&[], last);

    fs::write(&object, intact).expect("a file");
    let last = it.archived(it.put("k", "4"));
    let expected = keys(it.node(), &format!("?revision={last}"));
    it.cluster.nodes[0].kill();
    fs::remove_file(it.objects("parts").last().expect("a part")).expect("a file");
    let (output, mut restored) = it.restore(&[], 0);
    has(&output, "looking for an older full backup");
    restored.start();
    assert!(keys(&restored, "") == expected, "{output}");
}

#[test]
fn a_long_outage_raises_the_alarm_drops_log_and_shows_a_gap() {
    let it = Fixture::start(1, &format!("log_retain = '64KiB'\n{SHORT_LOG}"));
    let before = it.archived(it.put("k", "1"));
    it.toggle_outage();
    let lost = it.put("k", "2");
    let last = wait("the log is dropped", || {
        Some(it.churn()).filter(|_| it.node().number("first_log_index") > Some(lost))
    });
    wait("the alarm", || it.node().status().filter(|status| status["alarms"] == json!(["backup"])));
    has(&it.ctl(&["backups"], 1), "backups are failing");
    it.toggle_outage();
    it.archived(last);
    has(&it.ctl(&["backups"], 0), "\ngap ");
    it.restores(&[], last);
    has(&it.restore(&["--revision", &lost.to_string()], 65).0, &format!("revision {before} "));
}

#[test]
fn retention_deletes_old_objects_and_an_idle_cluster_uploads_nothing() {
    let it = Fixture::start(1, "full_interval = '100ms'\nretention = '300ms'");
    it.archived(it.put("k", "0"));
    let all = || ["full", "parts", "log"].map(|directory| it.objects(directory)).concat();
    let first = all();
    let last =
        wait("pruning", || Some(it.put("k", "1")).filter(|_| !first.iter().any(|it| it.exists())));
    it.archived(last);
    it.until("a full backup", |status| {
        status["full"]
            .as_array()
            .is_some_and(|all| all.iter().any(|it| it["revision"].as_u64() >= Some(last)))
    });
    // Recording that backup takes one more entry.
    it.archived(wait("its record", || {
        let newest =
            it.until("a status", |_| true)["full"].as_array()?.last()?["revision"].as_u64();
        it.node().number("applied_index").filter(|applied| Some(applied - 1) == newest)
    }));
    let idle = all();
    stays(Duration::from_millis(700), "no uploads", || all().iter().all(|it| idle.contains(it)));
    it.restores(&[], last);
}

#[test]
fn a_cluster_with_rolled_back_disks_leaves_its_archive_alone() {
    let mut it = Fixture::start(1, "");
    let (home, image) = (it.node().dir.clone(), it.dir.path().join("image"));
    it.cluster.nodes[0].kill();
    copy_dir(&home, &image);
    it.cluster.start_all();
    it.archived(it.put("k", "only in the archive"));
    it.cluster.nodes[0].kill();
    fs::remove_dir_all(&home).and_then(|()| fs::rename(&image, &home)).expect("a directory");
    let log = it.objects("log");
    it.cluster.start_all();
    it.put("k", "another history");
    it.put("k", "which is longer");
    it.until("an error", |status| status["error"].to_string().contains("rolled back"));
    assert_eq!(it.objects("log"), log);
}

#[test]
fn a_node_rejects_an_invalid_or_private_encryption_key() {
    for key in ["age1nonsense", PRIVATE_KEY] {
        let mut it = Fixture::new(1, &format!("encrypt_to = '{key}'"));
        let node = &mut it.cluster.nodes[0];
        node.spawn();
        assert_eq!(node.exit_code(), Some(78));
        assert!(node.log_tail().contains("backup.encrypt_to") && !node.log_tail().contains(key));
    }
}

#[test]
fn a_single_node_uploads_its_last_writes_when_it_shuts_down() {
    let mut it = Fixture::new(1, "");
    it.cluster.nodes[0].env.push(("MMAPD_BACKUP__INTERVAL".into(), "1h".into()));
    it.cluster.start_all();
    it.archived(1);
    let last = it.put("k", "v");
    it.cluster.nodes[0].stop();
    has(&it.restore(&[], 0).0, &format!("--revision {last}\n"));
}
