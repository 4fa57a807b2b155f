//! Automatic membership: nodes with one configuration for their whole life, as pods have it.

mod recover;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value as Json;
use tempfile::TempDir;

use crate::backups::continuous::{PRIVATE_KEY, PUBLIC_KEY, has, run};
use crate::support::process::{Node, Reply, free_port, stays, wait};
use crate::support::timing::quick_elections;

const TOKEN: &str = "0123456789abcdefghijklmnopqrstuvwxyzABCD";

/// Five nodes, of which a test starts some.
pub(crate) struct Pods {
    nodes: Vec<Node>,
    dir: TempDir,
}

impl Pods {
    /// The first `listed` nodes list each other. The rest list all five.
    pub(crate) fn new(listed: usize) -> Self {
        // A member is replaced only after an election timeout without a response.
        quick_elections();
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("token"), format!("\u{feff}{TOKEN}\r\n")).expect("a file");
        fs::write(dir.path().join("secret"), "s".repeat(32)).expect("a file");
        let ports = [(); 5].map(|()| free_port());
        let peers: Vec<_> =
            (1..).zip(ports).map(|(id, it)| format!("{id}=127.0.0.1:{it}")).collect();
        let node = |(id, port): (usize, u16)| {
            let args = ["--port", &port.to_string(), "--id", &id.to_string()];
            let mut node = Node::new(id as u64, port, &dir.path().join(id.to_string()), &args);
            let peers = peers[..if id <= listed { listed } else { 5 }].join(",");
            node.env.push(("MMAPD_PEERS".into(), peers.into()));
            node
        };
        let mut pods = Self { nodes: (1..).zip(ports).map(node).collect(), dir };
        pods.set("CLUSTER__AUTOMATIC", "true");
        pods.set("AUTH__ADMIN_TOKEN", "../token");
        pods.set("AUTH__PEER_SECRET", "../secret");
        pods
    }

    /// Changes a setting for later starts.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        for node in &mut self.nodes {
            node.env.push((format!("MMAPD_{name}"), value.into()));
        }
    }

    pub(crate) fn node(&mut self, id: usize) -> &mut Node {
        &mut self.nodes[id - 1]
    }

    pub(crate) fn volume(&self, id: usize) -> PathBuf {
        self.nodes[id - 1].dir.join("data")
    }

    pub(crate) fn spawn(&mut self, ids: &[usize]) {
        ids.iter().for_each(|id| self.node(*id).spawn());
    }

    pub(crate) fn start(&mut self, ids: &[usize]) {
        self.spawn(ids);
        ids.iter().for_each(|id| self.node(*id).wait_ready());
    }

    pub(crate) fn wipe(&mut self, ids: &[usize]) {
        for id in ids {
            self.node(*id).kill();
            fs::remove_dir_all(self.volume(*id)).expect("its volume");
        }
    }

    fn has_quarantined(&self, id: usize) -> bool {
        let kept = fs::read_dir(self.volume(id).join("quarantine")).into_iter().flatten();
        kept.flatten().any(|it| it.path().join("db.mmapd").exists())
    }

    /// Stops a node, and returns where its data is now.
    pub(crate) fn unmount(&mut self, id: usize) -> PathBuf {
        self.node(id).kill();
        let aside = self.volume(id).with_extension("unmounted");
        fs::rename(self.volume(id), &aside).expect("its volume");
        aside
    }

    fn ask_as(
        &self,
        token: &str,
        id: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> Option<Reply> {
        let headers = [("Authorization", &*format!("Bearer {token}"))];
        self.nodes[id - 1].client().ask(method, path, &headers, body.as_bytes()).ok()
    }

    pub(crate) fn json(&self, id: usize, path: &str) -> Json {
        self.ask_as(TOKEN, id, "GET", path, "").map(|reply| reply.json()).unwrap_or_default()
    }

    pub(crate) fn put(&self, id: usize, value: &str) -> u64 {
        wait("a write", || self.ask_as(TOKEN, id, "PUT", "/v1/keys/k", value)?.revision())
    }

    pub(crate) fn get(&self, id: usize) -> String {
        let read = || self.ask_as(TOKEN, id, "GET", "/v1/keys/k", "").filter(|it| it.status == 200);
        wait("a read", read).text()
    }

    #[track_caller]
    pub(crate) fn ctl(&self, id: usize, args: &[&str], code: i32) -> String {
        let endpoint = format!("--endpoint=http://{}", self.nodes[id - 1].addr);
        run(self.dir.path(), &[args, &[&endpoint, "--token", TOKEN]].concat(), code)
    }

    /// Waits until exactly these nodes are members, vote, and know it.
    pub(crate) fn has_voters(&self, ids: &[usize]) {
        let knows = |id: &usize| {
            let cluster = self.json(*id, "/v1/cluster");
            let Some(members) = cluster["members"].as_array() else { return false };
            members.len() == ids.len()
                && members.iter().zip(ids).all(|(it, id)| it["id"] == *id && it["voter"] == true)
                && self.is_ready(*id)
        };
        wait(&format!("the voters are {ids:?}"), || ids.iter().all(knows).then_some(()));
    }

    pub(crate) fn is_ready(&self, id: usize) -> bool {
        self.nodes[id - 1].client().get("/readyz").is_ok_and(|reply| reply.status == 200)
    }

    pub(crate) fn waits(&self, id: usize, words: &str) {
        let node = &self.nodes[id - 1];
        wait(&format!("node {id} waits: {words}"), || {
            let reply = node.client().get("/readyz").ok()?;
            (reply.status == 503 && reply.text().contains(words)).then_some(())
        });
        assert_eq!(node.client().get("/livez").expect("a response").status, 200);
    }

    fn logs(&self, id: usize, words: &str) {
        let log = self.nodes[id - 1].dir.join("stderr.log");
        wait(words, || fs::read_to_string(&log).ok()?.contains(words).then_some(()));
    }

    pub(crate) fn archived(&self, revision: u64) {
        wait("an upload", || {
            let status = self.json(1, "/v1/backups");
            (status["ranges"].as_array()?.last()?["to_revision"].as_u64()? >= revision)
                .then_some(())
        });
    }
}

#[test]
fn an_empty_node_replaces_its_member_and_the_old_volume_goes_to_quarantine() {
    let mut pods = Pods::new(3);
    pods.spawn(&[1, 2]);
    pods.waits(1, &format!("node 3 at http://{} is unreachable", pods.nodes[2].addr));
    pods.spawn(&[3]);
    pods.has_voters(&[1, 2, 3]);
    pods.put(3, "first");

    let old = pods.unmount(3);
    pods.start(&[3]);
    pods.has_voters(&[1, 2, 3]);
    assert_eq!(pods.get(3), "first");

    pods.wipe(&[3]);
    fs::rename(old, pods.volume(3)).expect("the old volume");
    pods.put(1, "second");
    pods.spawn(&[3]);
    pods.logs(3, "moved the data of a replaced member to quarantine");
    pods.has_voters(&[1, 2, 3]);
    assert!(pods.has_quarantined(3));
    pods.node(1).kill();
    assert_eq!(pods.get(3), "second");

    // Only the data in quarantine is left.
    pods.wipe(&[1, 2]);
    let quarantine = pods.unmount(3).join("quarantine");
    fs::create_dir(pods.volume(3)).expect("a volume");
    fs::rename(quarantine, pods.volume(3).join("quarantine")).expect("a directory");
    pods.spawn(&[1, 2, 3]);
    pods.waits(3, "may have the last copy");
    fs::remove_dir_all(pods.volume(3).join("quarantine")).expect("a directory");
    pods.has_voters(&[1, 2, 3]);
}

#[test]
fn empty_nodes_wait_beside_a_minority_until_a_volume_returns() {
    let mut pods = Pods::new(3);
    pods.start(&[1, 2, 3]);
    pods.put(1, "kept");
    pods.has_voters(&[1, 2, 3]);
    pods.node(1).kill();
    let old = pods.unmount(2);
    pods.wipe(&[3]);
    pods.spawn(&[2, 3]);
    pods.waits(2, &format!("node 1 at http://{} is unreachable", pods.nodes[0].addr));
    pods.spawn(&[1]);
    pods.waits(3, "it has no quorum");

    pods.wipe(&[2]);
    fs::rename(old, pods.volume(2)).expect("the old volume");
    pods.spawn(&[2]);
    pods.has_voters(&[1, 2, 3]);
    assert_eq!(pods.get(3), "kept");
}

#[test]
fn a_node_with_unusable_files_rejoins_once_the_others_have_a_quorum() {
    let mut pods = Pods::new(3);
    pods.start(&[1, 2, 3]);
    pods.put(1, "kept");
    pods.has_voters(&[1, 2, 3]);
    pods.node(2).kill();
    pods.node(3).kill();
    let state = pods.volume(3).join("log/hard.state");
    fs::write(&state, vec![b'?'; fs::read(&state).expect("a file").len()]).expect("a file");
    pods.spawn(&[3]);
    pods.waits(3, "keeping the files until the cluster admits this node");
    assert!(!pods.has_quarantined(3));
    pods.spawn(&[2]);
    pods.has_voters(&[1, 2, 3]);

    pods.node(2).kill();
    fs::remove_dir_all(pods.volume(2).join("log")).expect("a log");
    pods.spawn(&[2]);
    pods.has_voters(&[1, 2, 3]);
    assert!(pods.has_quarantined(2) && pods.has_quarantined(3));
    assert_eq!([pods.get(2), pods.get(3)], ["kept"; 2]);
}

#[test]
fn removed_ids_stay_out_until_they_are_admitted() {
    let mut pods = Pods::new(3);
    pods.start(&[1, 2, 3]);
    pods.spawn(&[4, 5]);
    pods.has_voters(&[1, 2, 3, 4, 5]);
    has(
        &pods.ctl(1, &["member", "admit", "--only", "1", "22"], 1),
        "node 22 has never been a member",
    );

    // The request arrives at a surplus follower, and the leader is surplus too.
    pods.ctl(1, &["leader", "--transfer", "5"], 0);
    pods.ctl(4, &["member", "admit", "--only", "1", "2", "3"], 0);
    pods.ctl(1, &["member", "admit", "--only", "1", "2", "3"], 0);
    pods.wipe(&[5]);
    pods.spawn(&[5]);
    pods.waits(5, "this node's ID was removed");
    pods.waits(4, "mmapctl member admit");
    pods.has_voters(&[1, 2, 3]);
    pods.put(1, "while they were out");

    pods.ctl(2, &["member", "admit", "--only", "1", "2", "3", "4", "5"], 0);
    pods.has_voters(&[1, 2, 3, 4, 5]);
    assert_eq!([pods.get(4), pods.get(5)], ["while they were out"; 2]);
    assert!(!pods.volume(4).join("quarantine").exists());
}

#[test]
fn nodes_with_an_outgrown_list_yield_to_their_cluster() {
    let mut pods = Pods::new(2);
    pods.start(&[1, 2]);
    pods.put(1, "kept");
    pods.spawn(&[3, 4, 5]);
    pods.has_voters(&[1, 2, 3, 4, 5]);
    pods.wipe(&[1, 2]);
    pods.spawn(&[1, 2]);
    pods.waits(1, "expects this node as a member of its cluster");
    assert_eq!(pods.get(4), "kept");
}

#[test]
fn a_node_looks_for_the_archive_again_and_a_removed_node_does_not_prevent_the_restore() {
    let mut pods = Pods::new(2);
    let archive = pods.dir.path().join("archive");
    fs::create_dir(&archive).expect("a directory");
    let mount = |pods: &Pods, id: usize| {
        std::os::unix::fs::symlink(&archive, pods.nodes[id - 1].dir.join("mount")).expect("a link");
    };
    (1..=3).for_each(|id| mount(&pods, id));
    pods.set("BACKUP__URL", "mount");
    pods.set("BACKUP__INTERVAL", "100ms");
    pods.set("BACKUP__RESTORE", "true");
    pods.start(&[1, 2, 3]);
    pods.has_voters(&[1, 2, 3]);
    pods.ctl(1, &["member", "remove", "3"], 0);
    pods.waits(3, "mmapctl member admit");
    pods.archived(pods.put(1, "kept"));

    pods.wipe(&[1, 2]);
    let late = pods.node(2).dir.join("mount");
    fs::remove_file(&late).expect("a link");
    fs::create_dir(&late).expect("a mount point");
    pods.spawn(&[1, 2]);
    pods.waits(2, "has restored a backup");
    fs::remove_dir(&late).expect("a mount point");
    mount(&pods, 2);
    assert_eq!(pods.get(2), "kept");
}

#[test]
fn backups_that_empty_nodes_would_not_find_raise_the_alarm() {
    let mut pods = Pods::new(1);
    pods.set("CLUSTER__AUTOMATIC", "false");
    pods.start(&[1]);
    pods.ctl(1, &["backups", "enable", &pods.dir.path().join("archive").display().to_string()], 0);
    pods.node(1).kill();
    pods.set("CLUSTER__AUTOMATIC", "true");
    pods.start(&[1]);
    wait("the alarm", || {
        let error = pods.json(1, "/v1/backups")["error"].to_string();
        error.contains("where empty nodes would not look").then_some(())
    });
    has(&pods.json(1, "/v1/status")["alarms"].to_string(), "backup");
}

#[test]
fn a_cluster_that_lost_all_volumes_restores_the_newest_archive_if_it_is_told_to() {
    let mut pods = Pods::new(3);
    let archive = pods.dir.path().join("archive");
    fs::write(pods.dir.path().join("identity"), PRIVATE_KEY).expect("a file");
    pods.set("BACKUP__URL", &archive.display().to_string());
    pods.set("BACKUP__INTERVAL", "100ms");
    pods.set("BACKUP__ENCRYPT_TO", PUBLIC_KEY);
    pods.spawn(&[1, 2, 3]);
    pods.waits(1, "does not exist; mount or create it");
    fs::create_dir(&archive).expect("a directory");
    pods.has_voters(&[1, 2, 3]);
    has(&pods.ctl(1, &["backups", "enable", "/elsewhere"], 1), "with cluster.automatic");
    has(&pods.ctl(1, &["backups", "disable"], 1), "first remove it from");
    pods.spawn(&[4]);
    pods.has_voters(&[1, 2, 3, 4]);
    pods.ctl(1, &["member", "remove", "4"], 0);
    pods.node(4).kill();
    pods.archived(pods.put(1, "first"));

    pods.wipe(&[1, 2, 3]);
    for (why, remedy) in [
        ("set backup.restore = true", ["BACKUP__RESTORE", "true"]),
        ("private key with backup.identity", ["BACKUP__IDENTITY", "../identity"]),
    ] {
        pods.spawn(&[1, 2, 3]);
        pods.waits(2, why);
        pods.nodes.iter_mut().for_each(Node::kill);
        pods.set(remedy[0], remedy[1]);
    }
    for (restored, next) in [("first", "second"), ("second", "third")] {
        pods.start(&[1, 2, 3]);
        assert_eq!(pods.get(3), restored);
        pods.archived(pods.put(1, next));
        pods.wipe(&[1, 2, 3]);
    }

    // Under another ID, the second archive has no successor. The third can do without it.
    let mut archives: Vec<_> = fs::read_dir(&archive).expect("a listing").flatten().collect();
    archives.sort_by_key(|it| {
        let fulls = fs::read_dir(it.path().join("full")).expect("a listing");
        fulls.flatten().map(|it| it.file_name()).min()
    });
    assert_eq!(archives.len(), 3);
    let aside = archive.join("f".repeat(32));
    fs::rename(archives[1].path(), &aside).expect("an archive");
    pods.spawn(&[1, 2, 3]);
    pods.waits(1, "several archives have no successor");
    fs::rename(aside, pods.dir.path().join("aside")).expect("an archive");

    // Node 4 still has its data from the first cluster.
    pods.has_voters(&[1, 2, 3]);
    pods.ctl(1, &["member", "admit", "4"], 0);
    pods.spawn(&[4]);
    pods.has_voters(&[1, 2, 3, 4]);
    assert_eq!(pods.get(4), "third");
}

#[test]
fn data_of_another_cluster_is_left_alone() {
    let mut pods = Pods::new(3);
    pods.start(&[1, 2, 3]);
    let old = pods.unmount(3);
    pods.wipe(&[1, 2]);
    pods.start(&[1, 2, 3]);
    pods.wipe(&[3]);
    fs::rename(old, pods.volume(3)).expect("the old volume");
    pods.spawn(&[3]);
    pods.waits(3, "belongs to another cluster, and may be its last copy");
    stays(Duration::from_millis(200), "the data stays", || {
        pods.volume(3).join("db.mmapd").exists() && !pods.volume(3).join("quarantine").exists()
    });
}

#[test]
fn a_secret_file_is_applied_once_for_each_value() {
    let mut pods = Pods::new(1);
    pods.set("CLUSTER__AUTOMATIC", "false");
    pods.set("AUTH__ROOT_PASSWORD", "../password");
    fs::write(pods.dir.path().join("password"), "correct horse\n").expect("a file");
    let status = |pods: &Pods, token: &str| {
        pods.ask_as(token, 1, "GET", "/v1/auth/users", "").expect("a response").status
    };
    pods.start(&[1]);
    assert_eq!([status(&pods, TOKEN), status(&pods, "another")], [200, 401]);
    let login = r#"{"name":"root","password":"correct horse"}"#;
    let reply = pods.node(1).client().ask("POST", "/v1/auth/login", &[], login.as_bytes());
    let root = reply.expect("a response").json()["token"].as_str().expect("a token").to_owned();
    let revoked = pods.ask_as(&root, 1, "DELETE", "/v1/auth/tokens/admin", "").expect("a response");
    assert!(revoked.status < 300, "{}", revoked.text());

    pods.node(1).kill();
    pods.start(&[1]);
    assert_eq!([status(&pods, TOKEN), status(&pods, &root)], [401, 200]);

    let next = TOKEN.to_lowercase();
    fs::write(pods.dir.path().join("token"), &next).expect("a file");
    pods.node(1).kill();
    pods.start(&[1]);
    assert_eq!([status(&pods, TOKEN), status(&pods, &next)], [401, 200]);

    fs::write(pods.dir.path().join("token"), TOKEN).expect("a file");
    pods.node(1).kill();
    pods.start(&[1]);
    assert_eq!([status(&pods, TOKEN), status(&pods, &next)], [401, 200]);
    pods.logs(1, "ignoring the file, whose secret was replaced");
}

#[test]
fn mistaken_settings_are_rejected_with_their_cause() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("short"), "hunter2").expect("a file");
    fs::write(dir.path().join("empty"), "\n").expect("a file");
    for (settings, why) in [
        ("[cluster]\nautomatic = true", "list them in cluster.peers"),
        ("[cluster]\nautomatic = true\njoin = 'a:1'", "cannot be combined with cluster.automatic"),
        ("[backup]\nrestore = true", "needs cluster.automatic"),
        ("[cluster]\nrecover = 'x'", "use `mmapd recover`"),
        ("[cluster]\nautomatic = true\nrecover = 'yes'", "use CLUSTER_ID:TERM"),
        ("[auth]\nadmin_token = 'short'", "at least 32"),
        ("[auth]\nroot_password = 'empty'", "1 to 72 bytes"),
        ("[auth]\nroot_password = 'hunter2'", "there is no such file"),
    ] {
        fs::write(dir.path().join("node.toml"), settings).expect("a file");
        let output = run(dir.path(), &["--config", "node.toml", "--check-config"], 78);
        has(&output, why);
        assert!(!output.contains("hunter2"), "{output}");
    }
}

#[test]
fn restore_if_empty_keeps_existing_data() {
    let mut pods = Pods::new(1);
    pods.set("CLUSTER__AUTOMATIC", "false");
    pods.start(&[1]);
    pods.put(1, "old");
    let backup = pods.ask_as(TOKEN, 1, "GET", "/v1/backup", "").expect("a backup");
    fs::write(pods.dir.path().join("backup.file"), backup.body).expect("a file");
    pods.wipe(&[1]);
    let home = pods.node(1).dir.clone();
    has(&run(&home, &["restore", "../backup.file", "--if-empty"], 0), "restored 1 key;");
    pods.start(&[1]);
    assert_eq!(pods.get(1), "old");
    pods.put(1, "new");
    pods.node(1).kill();
    has(&run(&home, &["restore", "--from=../gone", "--if-empty"], 0), "nothing was restored");
    pods.start(&[1]);
    assert_eq!(pods.get(1), "new");
}
