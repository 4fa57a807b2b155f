//! `mmapctl sync`.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::PathBuf;
use std::process::{Child, Command, Output};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::apply::write;
use super::support::process::{Cluster, metric, wait};
use super::{Ctl, FAILURE, USAGE, text};
use crate::backups::continuous::has;
use crate::support::programs::isolated;

/// A working directory, in which `out` mirrors the prefix `app/`.
struct Site {
    ctl: Ctl,
    dir: tempfile::TempDir,
}

struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Site {
    fn of(cluster: &Cluster) -> Self {
        Self { ctl: Ctl::of(cluster), dir: tempfile::tempdir().expect("a directory") }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }

    fn mode(&self, path: &str) -> u32 {
        fs::metadata(self.path(path)).expect("it exists").permissions().mode() & 0o777
    }

    fn names(&self, path: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(path)).expect("a directory").flatten();
        let mut names: Vec<_> = entries.map(|it| it.file_name().display().to_string()).collect();
        names.sort();
        names
    }

    fn put(&self, key: &str, value: &str) {
        self.ctl.says(&["put", &format!("app/{key}"), value]);
    }

    fn once(&self, options: &[&str]) -> Output {
        let mut command = self.ctl.command(&["sync", "app", "out", "--once"]);
        command.args(options).current_dir(&self.dir).output().expect("it runs")
    }

    /// Runs `sync --once` after a shell command that changes the process's limits.
    fn once_after(&self, setup: &str, options: &[&str]) -> Output {
        self.sync_after(setup).arg("--once").args(options).output().expect("it runs")
    }

    fn sync_after(&self, setup: &str) -> Command {
        let sync = self.ctl.command(&["sync", "app", "out"]);
        let mut shell = isolated("sh");
        shell.arg("-c").arg(format!("{setup}; exec \"$0\" \"$@\"")).arg(sync.get_program());
        shell.envs(sync.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.args(sync.get_args()).current_dir(&self.dir);
        shell
    }

    fn synced(&self, options: &[&str]) -> String {
        let output = self.once(options);
        assert!(output.status.success(), "{output:?}");
        text(&output.stdout)
    }

    fn start(&self, command: &str) -> Daemon {
        let log = File::create(self.path("log")).expect("a file");
        let mut sync = self.ctl.command(&["sync", "app/", "out", "--exec", command]);
        // If a node dies during a request, the outage is reported only after this time.
        sync.arg("--timeout=3s");
        sync.current_dir(&self.dir).stdout(log.try_clone().expect("a file")).stderr(log);
        Daemon(sync.spawn().expect("it runs"))
    }

    fn wait_for(&self, path: &str, end: &str) {
        wait(&format!("{path} ends with {end:?}"), || {
            self.read(path).filter(|it| it.ends_with(end))
        });
    }
}

/// Replaces a single node with an empty, unrelated cluster at the same address.
fn reinstall(cluster: &mut Cluster) {
    cluster.nodes[0].kill();
    let dir = &cluster.nodes[0].dir;
    let settings = fs::read(dir.join("node.toml")).expect("a file");
    fs::remove_dir_all(dir).expect("a directory");
    write(dir, "node.toml", settings);
    cluster.start_all();
}

#[test]
fn files_are_replaced_atomically_and_only_its_own_are_deleted() {
    let cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    write(site.dir.path(), "out/foreign", "mine");
    fs::create_dir(site.path("out/given")).expect("a directory");
    for key in ["a", "edited", "deep/er/b", "given/c"] {
        site.put(key, "old\r\n");
    }
    site.ctl.says(&["put", "apple", "x"]);
    has(&site.synced(&[]), "4 written, 0 deleted");
    assert_eq!(site.read("out/deep/er/b").as_deref(), Some("old\r\n"));
    assert_eq!([site.mode("out/a"), site.mode("out/deep")], [0o600, 0o700]);
    has(&site.synced(&[]), "0 written, 0 deleted");

    let mut open = File::open(site.path("out/a")).expect("a file");
    site.put("a", "new");
    site.put("shared/d", "x");
    site.synced(&["--mode=644"]);
    let mut seen = String::new();
    open.read_to_string(&mut seen).expect("text");
    assert_eq!(seen, "old\r\n", "a reader keeps the file that it opened");
    write(site.dir.path(), "out/a", "a local change");
    has(&site.synced(&[]), "write a\n");
    assert_eq!(site.read("out/a").as_deref(), Some("new"));
    assert_eq!([site.mode("out/a"), site.mode("out/shared")], [0o644, 0o755]);

    // A file becomes a directory, and a directory becomes a file.
    write(site.dir.path(), "out/edited", "mine now");
    site.ctl.says(&["del", "--prefix", "app/"]);
    site.put("a/inner", "x");
    site.put("deep", "y");
    site.synced(&[]);
    assert_eq!(site.names("out"), [".mmapd-sync", "a", "deep", "edited", "foreign", "given"]);
    assert_eq!(site.read("out/a/inner").as_deref(), Some("x"));
    assert_eq!(site.read("out/deep").as_deref(), Some("y"));
    assert!(site.names("out/given").is_empty());

    let out = site.path("out").display().to_string();
    has(&site.ctl.says(&["apply", &out, "--prefix=app/", "--dry-run"]), "2 to create, 0 to over");
    let (code, why) = site.ctl.fails(&["sync", "other/", &out, "--once"]);
    assert!(code == FAILURE && why.contains("mirrors \"app/\""), "{why}");
    write(site.dir.path(), "out/.mmapd-sync", "{");
    has(&text(&site.once(&[]).stderr), "out/.mmapd-sync: ");
    assert_eq!(site.once(&["--mode=rw"]).status.code(), USAGE);
}

#[test]
fn no_key_writes_or_deletes_outside_of_the_directory() {
    let cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    write(site.dir.path(), "outside/file", "same");
    site.put("swapped/file", "same");
    site.synced(&[]);
    site.ctl.says(&["del", "app/swapped/file"]);
    fs::remove_dir_all(site.path("out/swapped")).expect("a directory");
    symlink("../outside", site.path("out/swapped")).expect("a link");
    symlink("../outside/file", site.path("out/link")).expect("a link");
    symlink("../outside/file", site.path("out/.mmapd-sync.part")).expect("a link");

    let absolute = site.path("outside/absolute").display().to_string();
    let long = "x".repeat(256);
    let bad = [
        "../outside/new",
        "a/../../outside/file",
        &absolute,
        "swapped/new",
        "link",
        "./dot",
        "nul\0",
        &long,
        ".GIT/hooks/pre-commit",
        ".mmapd-sync",
        "good",
    ];
    let put = |key: &&str| json!({"put": {"key": format!("app/{key}"), "value": "x"}}).to_string();
    let lines: Vec<_> = bad.iter().chain(&["good/file"]).map(put).collect();
    let batch =
        cluster.nodes[0].client().ask("POST", "/v1/batch", &[], lines.join("\n").as_bytes());
    assert_eq!(batch.expect("a response").status, 200);
    // A folder marker needs no directory, so it does not displace a file.
    site.put("good/", "");
    site.put("good/file/", "");

    let output = site.once(&[]);
    assert_eq!(output.status.code(), FAILURE);
    assert_eq!(text(&output.stderr).matches("skipping key").count(), bad.len(), "{output:?}");
    assert_eq!(site.names(""), ["out", "outside"]);
    assert_eq!(site.names("outside"), ["file"]);
    assert_eq!(site.read("outside/file").as_deref(), Some("same"));
    assert_eq!(site.names("out"), [".mmapd-sync", "good", "link", "swapped"]);
    assert_eq!(site.read("out/good/file").as_deref(), Some("x"));
}

#[test]
fn readers_keep_their_access() {
    let cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    site.put("sub/a", "1");
    assert!(site.once_after("umask 077", &["--mode=640"]).status.success());
    assert_eq!(["out", "out/sub", "out/sub/a"].map(|it| site.mode(it)), [0o750, 0o750, 0o640]);

    let file = site.path("out/sub/a");
    if rustix::process::geteuid().is_root() {
        chown(&file, Some(1234), Some(5678)).expect("root may");
    }
    let owner = || fs::metadata(&file).map(|it| (it.uid(), it.gid())).expect("a file");
    let before = owner();
    site.put("sub/a", "2");
    has(&site.synced(&[]), "1 written");
    assert_eq!(owner(), before);
}

#[test]
fn a_crash_while_writing_leaves_nothing_behind() {
    let cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    site.put("a/b/large", &"x".repeat(20_000));
    // SIGXFSZ kills the process in the middle of the file.
    site.once_after("ulimit -c 0; ulimit -f 8", &[]);
    assert_eq!(site.names("out/a/b"), [".mmapd-sync.part"]);
    site.ctl.says(&["del", "app/a/b/large"]);
    site.put("a", "a file");
    site.synced(&[]);
    assert_eq!(site.read("out/a").as_deref(), Some("a file"));
}

#[test]
fn the_command_stays_due_until_it_succeeds() {
    let cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    site.put("a", "1");
    assert_eq!(site.once(&["--exec", "exit 7"]).status.code(), Some(7));
    for _ in 0..2 {
        site.synced(&["--exec", "cat out/a >>runs"]);
    }
    assert_eq!(site.read("runs").as_deref(), Some("1"));
}

#[test]
fn it_follows_changes_through_a_failover_an_outage_and_a_compaction() {
    let mut cluster = Cluster::start(3, "");
    let site = Site::of(&cluster);
    let set = |value: &str| {
        site.ctl.says(&["txn", &format!("put app/a {value}"), &format!("put app/b {value}")]);
    };
    set("1");
    let mut daemon = site.start("echo $(cat out/a out/b) >>runs");
    site.wait_for("runs", "11\n");
    has(&text(&site.once(&[]).stderr), "another sync uses it");
    cluster.nodes[0].kill();
    set("2");
    site.wait_for("runs", "22\n");

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    site.wait_for("log", "keeping the files, and retrying\n");
    assert_eq!(site.read("out/a").as_deref(), Some("2"));
    cluster.start_all();
    site.wait_for("log", "the cluster responds again\n");

    // The watch reconnects only after its revision has left the history.
    let pid = Pid::from_child(&daemon.0);
    crate::support::process::send_signal(pid, Signal::STOP);
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.start_all();
    site.ctl.says(&["del", "app/b"]);
    let last = site.ctl.json(&["put", "other", "x"])["revision"].clone();
    let compact = format!("/v1/history?before={last}");
    let compacted = cluster.nodes[0].client().ask("DELETE", &compact, &[], b"");
    assert_eq!(compacted.expect("a response").status, 200);
    kill_process(pid, Signal::CONT).expect("a child of ours");
    site.wait_for("runs", "\n2\n");
    set("3");
    site.wait_for("runs", "33\n");

    kill_process(pid, Signal::TERM).expect("a child of ours");
    assert!(wait("it exits", || daemon.0.try_wait().expect("a child of ours")).success());
    assert_eq!(site.read("runs").as_deref(), Some("11\n22\n2\n33\n"));
}

#[test]
fn after_an_outage_it_lists_the_keys_again_only_in_another_cluster() {
    const LISTINGS: &str =
        r#"mmapd_http_requests_total{route="/v1/keys",method="GET",status="200"}"#;
    let mut cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    site.put("a", "1");
    site.put("b", "1");
    let daemon = site.start("true");
    site.wait_for("out/b", "1");

    cluster.nodes[0].kill();
    site.wait_for("log", "keeping the files, and retrying\n");
    cluster.start_all();
    site.put("a", "2");
    site.wait_for("out/a", "2");
    assert_eq!(metric(cluster.nodes[0].addr, LISTINGS), None);

    cluster.nodes[0].kill();
    site.wait_for("log", "keeping the files, and retrying\n");
    let pid = Pid::from_child(&daemon.0);
    crate::support::process::send_signal(pid, Signal::STOP);
    reinstall(&mut cluster);
    // The new cluster's revision overtakes the old one.
    for value in 0..=20 {
        site.put("a", &value.to_string());
    }
    kill_process(pid, Signal::CONT).expect("a child of ours");
    site.wait_for("out/a", "20");
    wait("the old file is deleted", || site.read("out/b").is_none().then_some(()));
    wait("the listing is counted", || metric(cluster.nodes[0].addr, LISTINGS));
}

#[test]
fn it_follows_a_cluster_that_was_set_up_anew() {
    let mut cluster = Cluster::start(1, "[watch]\nprogress = \"1s\"\n");
    let site = Site::of(&cluster);
    for value in ["1", "2", "old"] {
        site.put("a", value);
    }
    let daemon = site.start("true");
    site.wait_for("out/a", "old");
    // The watch resumes without noticing an outage.
    let pid = Pid::from_child(&daemon.0);
    crate::support::process::send_signal(pid, Signal::STOP);
    reinstall(&mut cluster);
    site.put("a", "new");
    kill_process(pid, Signal::CONT).expect("a child of ours");
    site.wait_for("out/a", "new");
}

#[test]
fn files_survive_an_unrelated_empty_cluster() {
    let mut cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    site.put("a", "1");
    let daemon = site.start("echo run >>runs");
    site.wait_for("runs", "run\n");
    reinstall(&mut cluster);
    site.wait_for("log", "--allow-empty to delete the files\n");
    drop(daemon);
    // The revision no longer reveals the new cluster.
    for _ in 0..5 {
        site.ctl.says(&["put", "other", "x"]);
    }
    assert_eq!(site.once(&[]).status.code(), FAILURE);
    assert_eq!(site.read("out/a").as_deref(), Some("1"));
    assert_eq!(site.read("runs").as_deref(), Some("run\n"));
    has(&site.synced(&["--allow-empty"]), "1 deleted");

    site.put("b", "2");
    site.synced(&[]);
    site.ctl.says(&["del", "app/b"]);
    has(&site.synced(&[]), "1 deleted");
}

#[test]
fn a_live_file_survives_a_key_below_it_a_hangup_and_the_loss_of_its_directory() {
    let cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    site.put("a", "1");
    site.synced(&[]);
    site.put("a/old", "copy");
    has(&text(&site.once(&[]).stderr), "skipping key \"app/a/old\"");
    let mut sync = site.sync_after("trap '' HUP; exec >log 2>&1");
    let daemon =
        Daemon(sync.arg("--exec=cat out/a >>runs; rm -rf $(cat doomed)").spawn().expect("it runs"));
    site.wait_for("log", "1 skipped\n");
    kill_process(Pid::from_child(&daemon.0), Signal::HUP).expect("a child of ours");
    fs::rename(site.path("out"), site.path("moved")).expect("a directory");
    // The command removes the directory before its success is recorded there.
    write(site.dir.path(), "doomed", "out doomed");
    site.put("a", "2");
    wait("the directory is removed", || site.read("doomed").is_none().then_some(()));
    site.put("a", "3");
    site.wait_for("runs", "23");
    assert_eq!(site.read("moved/a").as_deref(), Some("1"));
    site.ctl.says(&["del", "app/a"]);
    site.wait_for("out/a/old", "copy");
}

#[test]
fn validation_sees_the_next_state_before_any_file_changes() {
    let cluster = Cluster::start(1, "");
    let site = Site::of(&cluster);
    write(site.dir.path(), "out/sub/foreign", "foreign ");
    for key in ["a", "same", "sub/gone"] {
        site.put(key, "good ");
    }
    site.synced(&[]);
    site.synced(&["--validate=false"]);
    site.put("a", "bad ");
    site.ctl.says(&["del", "app/sub/gone"]);
    let validate = "--validate=d=$MMAPD_SYNC_DIR; printf %s $d >preview; \
                    cat $d/a $d/same $d/sub/* >seen; grep -q good $d/a || exit 9";
    let options = [validate, "--exec=cat out/a >>runs"];
    assert_eq!(site.once(&options).status.code(), Some(9));
    assert_eq!(site.read("seen").as_deref(), Some("bad good foreign "));
    assert!(!site.path(&site.read("preview").expect("a path")).exists());

    let _daemon = Daemon(site.sync_after("exec >log 2>&1").args(options).spawn().expect("it runs"));
    wait("a warning", || site.read("log").filter(|it| it.contains("--validate exited with 9")));
    assert_eq!(site.read("out/a").as_deref(), Some("good "));
    assert_eq!(site.names("out/sub"), ["foreign", "gone"]);
    assert_eq!(site.read("runs"), None);
    site.put("a", "good again");
    site.wait_for("runs", "good again");
    assert_eq!(site.names("out/sub"), ["foreign"]);
}
