//! What released versions have stored, and clusters on the way from them to this version.
//!
//! `released/` holds stores that version 0.1.0 wrote (commit b07f7ac), and what its nodes said of
//! them; they are never made again. The ignored tests run the binaries of releases:
//! `.ci/long upgrades older-upgrades` builds them, in directories below `MMAPD_RELEASED`.

mod floor;

use crate::access::accounts::{ask, ok, set_tokens};
use crate::backups::continuous::Fixture;
use crate::support;
use crate::support::timing::default_timeouts;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use raft::types::{ClusterId, NodeId, Rules};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};
use sha2::{Digest, Sha256};
use support::process::{Cluster, Node, free_port, metric, wait};
use support::programs::{MMAPD, isolated, mmapctl, mmapd};
use support::released::{recorded, unpack};
use wire::{Address, Maintenance};

/// The rules that today's program begins.
const NEWEST: u64 = state::RULES.0 as u64;

/// Settings with which a node that was down needs a snapshot.
const SHORT_LOG: &str =
    "[storage]\nsegment = \"64KiB\"\ncheckpoint_log = \"64KiB\"\nlog_retain = \"0B\"\n";

/// Answers by the path that was asked, of each store.
fn facts() -> BTreeMap<String, BTreeMap<String, Json>> {
    let text = fs::read(recorded().join("facts.json")).expect("the facts");
    serde_json::from_slice(&text).expect("they are JSON")
}

/// Where `got` lacks or changes what `want` has; it may have more.
fn compare(want: &Json, got: &Json, at: &str, wrong: &mut String) {
    match (want, got) {
        (Json::Object(want), Json::Object(got)) => {
            for (name, want) in want {
                compare(want, got.get(name).unwrap_or(&Json::Null), &format!("{at}.{name}"), wrong);
            }
        }
        (Json::Array(want), Json::Array(got)) if want.len() == got.len() => {
            for (place, (want, got)) in want.iter().zip(got).enumerate() {
                compare(want, got, &format!("{at}[{place}]"), wrong);
            }
        }
        (Json::String(want), Json::String(got)) if want.starts_with("sha256 ") => {
            let hash = Sha256::digest(got);
            let hash =
                hash.iter().fold("sha256 ".to_owned(), |text, byte| format!("{text}{byte:02x}"));
            if *want != hash {
                writeln!(wrong, "{at} has another long text").expect("a string grows");
            }
        }
        _ if want == got => {}
        _ => writeln!(wrong, "{at} is {got} instead of {want}").expect("a string grows"),
    }
}

/// Everything that was there must be there.
fn is_whole(node: &Node, facts: &BTreeMap<String, Json>) {
    let mut wrong = String::new();
    for (question, want) in facts {
        let lines = question.strip_prefix("lines ");
        let accept = if lines.is_some() { "application/x-ndjson" } else { "application/json" };
        let path = lines.unwrap_or(question);
        let reply = node.client().ask("GET", path, &[("Accept", accept)], b"").expect("an answer");
        let got = if lines.is_some() {
            reply
                .text()
                .lines()
                .map(|line| serde_json::from_str::<Json>(line).expect("JSON"))
                .collect()
        } else {
            reply.json()
        };
        compare(want, &got, question, &mut wrong);
    }
    assert!(wrong.is_empty(), "node {}:\n{wrong}", node.id);
}

fn rules(node: &Node) -> Option<u64> {
    node.number("rules")
}

/// Twice: the first start moves the store on to the rules of today.
#[test]
fn what_the_released_version_stored_is_all_there() {
    let (dir, facts) = (tempfile::tempdir().expect("a folder"), facts());
    unpack(dir.path());
    for (id, name) in (1..).zip(["alone", "killed"]) {
        let port = free_port();
        let port_text = port.to_string();
        let args = ["--port", &port_text, "--db", "db.mmapd", "--log", "log"];
        let mut node = Node::new(id, port, &dir.path().join(name), &args);
        for _ in 0..2 {
            node.start();
            is_whole(&node, &facts[name]);
            wait("the quota to exclude the history, which is a third of this store", || {
                let live = metric(node.addr, "mmapd_db_live_bytes")?;
                let counted = metric(node.addr, "mmapd_db_quota_used_bytes")?;
                (0.6..0.7).contains(&(counted / live)).then_some(())
            });
            wait("the newest rules", || (rules(&node)? == NEWEST).then_some(()));
            node.stop();
        }
        node.start();
        assert_eq!(node.client().put("new", "of today").expect("an answer").status, 201);
    }
}

#[test]
fn a_backup_of_the_released_version_becomes_a_cluster() {
    let (dir, mut facts) = (tempfile::tempdir().expect("a folder"), facts());
    unpack(dir.path());
    let port = free_port();
    let port_text = port.to_string();
    let files = ["--db", "db.mmapd", "--log", "log"];
    let mut node = Node::new(
        1,
        port,
        &dir.path().join("new"),
        &[&["--port", &port_text][..], &files].concat(),
    );
    let mut restore = mmapd(&node.dir);
    restore.args(["restore", "../exports/online.backup"]).args(files);
    let output = restore.output().expect("mmapd runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    node.start();
    let mut alone = facts.remove("alone").expect("it was backed up");
    // The past is not in it, and the store's revision goes on far behind the old one.
    alone.retain(|question, _| question == "lines /v1/keys");
    let lines = alone.values_mut().next().and_then(Json::as_array_mut).expect("its keys");
    let end = lines.last_mut().and_then(Json::as_object_mut).expect("the line at the end");
    end.remove("revision");
    is_whole(&node, &alone);
}

#[test]
fn a_cluster_of_the_released_version_goes_on() {
    let (dir, facts) = (tempfile::tempdir().expect("a folder"), facts());
    unpack(dir.path());
    let ports: Vec<(u64, u16)> = [1, 2, 4].map(|id| (id, free_port())).into();
    let mut nodes: Vec<Node> = ports
        .iter()
        .map(|(id, port)| {
            let (id_text, port_text) = (id.to_string(), port.to_string());
            let mut args = vec!["--id", &id_text, "--port", &port_text, "--db", "db.mmapd"];
            args.extend(["--log", "log"]);
            let peers: Vec<String> =
                ports.iter().map(|(id, port)| format!("{id}=http://127.0.0.1:{port}")).collect();
            args.extend(peers.iter().flat_map(|peer| ["--peer", peer]));
            Node::new(*id, *port, &dir.path().join(format!("cluster{id}")), &args)
        })
        .collect();
    // A majority serves without waiting for the third member.
    nodes[..2].iter_mut().for_each(Node::spawn);
    for node in &mut nodes[..2] {
        node.wait_ready();
        is_whole(node, &facts["cluster"]);
        assert!(rules(node) >= Some(state::PREVIOUS_RULES.0.into()));
    }
    nodes[2].start();
    for node in &nodes {
        wait("the newest rules", || (rules(node)? == NEWEST).then_some(()));
        is_whole(node, &facts["cluster"]);
    }
}

/// A node of a later version speaks for a cluster that has gone on.
#[test]
fn a_program_that_is_too_old_for_its_cluster_ends_and_says_so() {
    let mut cluster = Cluster::start(3, "");
    let node = &mut cluster.nodes[0];
    let id = node.status().expect("it serves")["cluster_id"].as_str().map(str::to_owned);
    let id = id.and_then(|id| id.parse::<ClusterId>().ok()).expect("an id");
    let later = Address { cluster: id, node: NodeId(2), incarnation: 9, rules: Rules(99) };
    let packet =
        wire::encode_maintenance(later, NodeId(1), Maintenance::Outdated { rules: Rules(99) }, 0);
    // The node may end before it answers.
    drop(node.client().ask("POST", "/v1/raft/append", &[], &packet));
    assert_eq!(node.exit_code(), Some(78), "{}", node.log_tail());
    let said = "the cluster needs a newer mmapd than this one: it uses feature version 99";
    assert!(node.log_tail().contains(said), "{}", node.log_tail());
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Release {
    version: &'static str,
    /// The newest rules that it knows.
    rules: u64,
}

/// All releases, from the oldest to the previous one.
fn releases() -> impl Iterator<Item = Release> {
    let lines = include_str!("../fixtures/released/releases.txt").lines();
    lines.filter(|line| !line.starts_with('#')).map(|line| {
        let [version, _commit, rules] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("not a release: {line}")
        };
        Release { version, rules: rules.parse().expect("a feature version") }
    })
}

impl Release {
    fn previous() -> Self {
        releases().last().expect("a release")
    }

    pub(crate) fn named(version: &str) -> Self {
        releases().find(|it| it.version == version).expect("a release")
    }

    pub(crate) fn binary(self) -> PathBuf {
        let directory = std::env::var_os("MMAPD_RELEASED").expect("MMAPD_RELEASED is set");
        let binary = PathBuf::from(directory).join(self.version).join("mmapd");
        let output = isolated(&binary).arg("--version").output().expect("the release is built");
        assert!(String::from_utf8_lossy(&output.stdout).contains(self.version), "{output:?}");
        binary
    }

    /// Whether an upgrade from this release raises the feature version.
    fn is_outdated(self) -> bool {
        self.rules < NEWEST
    }

    /// What `mmapctl cluster upgrade` says while these members still run this release.
    fn upgrade_status(self, members: &[u64]) -> Json {
        if !self.is_outdated() {
            return completed();
        }
        json!({
            "rules": self.rules, "next": self.rules + 1, "waits_for": members, "outdated": [], "held": []
        })
    }
}

#[test]
fn a_held_upgrade_keeps_the_feature_version_of_the_last_listed_release() {
    let previous = Release::previous();
    // Until a change needs a new feature version, this binary has that of the previous release.
    assert!(!previous.is_outdated() || previous.rules == u64::from(state::PREVIOUS_RULES.0));
    assert!(!previous.is_outdated() || replica::node::WAYS_TO_UPGRADE.contains(previous.version));
}

fn today() -> PathBuf {
    MMAPD.into()
}

/// Ends a node as for maintenance and starts it with this program.
fn restart(node: &mut Node, program: PathBuf) {
    node.stop();
    node.program = program;
    node.start();
}

/// A cluster whose nodes run the released program.
fn of_released(release: Release, size: u64, tuning: &str) -> Cluster {
    let mut cluster = Cluster::new(size, tuning);
    cluster.nodes.iter_mut().for_each(|node| node.program = release.binary());
    cluster.start_all();
    cluster
}

fn ctl(cluster: &Cluster) -> Command {
    mmapctl(cluster.nodes.iter().map(|node| node.addr.to_string()).collect::<Vec<_>>().join(","))
}

/// `mmapctl torture` beside what a test does; ends with its verdict.
struct Torture(Option<Child>);

impl Torture {
    fn start(cluster: &Cluster) -> Self {
        let mut command = ctl(cluster);
        command.args(["torture", "--duration", "600"]);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        Self(Some(child.expect("mmapctl starts")))
    }

    fn judge(mut self) {
        let child = self.0.take().expect("it runs");
        kill_process(Pid::from_child(&child), Signal::INT).expect("a child of ours");
        let output = child.wait_with_output().expect("a child of ours");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        println!("{text}");
        assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Torture {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            drop(child.kill());
            drop(child.wait());
        }
    }
}

/// What `mmapctl cluster upgrade` says.
fn upgrade(cluster: &Cluster) -> Json {
    let output = ctl(cluster).args(["--output", "json", "cluster", "upgrade"]).output();
    serde_json::from_slice(&output.expect("mmapctl runs").stdout).unwrap_or_default()
}

fn completed() -> Json {
    json!({"rules": NEWEST, "next": null, "waits_for": [], "outdated": [], "held": []})
}

fn wait_for_completion(cluster: &Cluster) {
    wait("the upgrade is complete", || (upgrade(cluster) == completed()).then_some(()));
}

fn wait_for_rules(cluster: &Cluster, want: u64) {
    for node in cluster.nodes.iter().filter(|node| node.runs()) {
        wait("the rules", || (rules(node)? == want).then_some(()));
    }
}

#[test]
#[ignore = "runs released binaries: .ci/long upgrades"]
fn a_cluster_is_upgraded_node_by_node_under_load() {
    default_timeouts();
    let release = Release::previous();
    let mut cluster = of_released(release, 3, "");
    let torture = Torture::start(&cluster);
    restart(&mut cluster.nodes[0], today());
    // Before the last one is upgraded, each can go back.
    restart(&mut cluster.nodes[1], today());
    wait("the third is waited for", || {
        (upgrade(&cluster) == release.upgrade_status(&[3])).then_some(())
    });
    restart(&mut cluster.nodes[1], release.binary());
    restart(&mut cluster.nodes[0], release.binary());
    for node in 0..3 {
        restart(&mut cluster.nodes[node], today());
    }
    wait_for_rules(&cluster, NEWEST);
    wait_for_completion(&cluster);
    torture.judge();
    cluster.settle();
    let node = &mut cluster.nodes[2];
    if !release.is_outdated() {
        return restart(node, release.binary());
    }
    // From now on the released program refuses the files, and leaves them as they are.
    node.stop();
    node.program = release.binary();
    node.spawn();
    assert_eq!(node.exit_code(), Some(78), "{}", node.log_tail());
    assert!(node.log_tail().contains("needs a newer mmapd"), "{}", node.log_tail());
    node.program = today();
    node.start();
    cluster.settle();
}

#[test]
#[ignore = "runs released binaries: .ci/long upgrades"]
fn a_tokens_file_grants_the_same_throughout_an_upgrade() {
    default_timeouts();
    let release = Release::previous();
    let mut cluster = Cluster::new(3, "");
    for node in &mut cluster.nodes {
        set_tokens(node, &["admin", "ci"]);
        node.program = release.binary();
    }
    cluster.start_all();
    let behaviour = |node: &Node| {
        let requests =
            ["DELETE /v1/keys/app/a", "GET /v1/keys", "GET /v1/status", "GET /v1/backup"];
        let statuses = ["", "unknown", "ci", "admin"]
            .map(|token| requests.map(|line| ask(node, token, line).status));
        let login =
            ok(node, "", "POST /v3/auth/authenticate", json!({"name": "any", "password": "ci"}));
        assert!(!ask(node, "admin", "GET /v1/status").text().contains("tokens-differ"));
        (statuses, login, ["ci", "admin"].map(|token| ask(node, token, "GET /v1/whoami").json()))
    };
    let before = behaviour(&cluster.nodes[0]);
    assert_eq!(before.0[2], [200, 403, 403, 403]);
    for at in 0..3 {
        restart(&mut cluster.nodes[at], today());
        cluster.nodes.iter().for_each(|node| assert_eq!(behaviour(node), before));
    }
    let token = ok(&cluster.nodes[0], "admin", "POST /v1/auth/tokens", json!({"name": "new"}));
    for node in &cluster.nodes {
        assert_eq!(ask(node, &token, "GET /v1/whoami").status, 200);
        assert_eq!(behaviour(node), before);
    }
}

fn hold(node: &mut Node, is_held: bool) {
    node.env =
        Vec::from_iter(is_held.then(|| ("MMAPD_CLUSTER__HOLD_UPGRADE".into(), "true".into())));
}

fn finalize(cluster: &Cluster) -> Output {
    ctl(cluster).args(["cluster", "upgrade", "--finalize"]).output().expect("mmapctl runs")
}

#[test]
fn a_held_upgrade_is_finalized_only_with_all_members() {
    let mut cluster = Cluster::start(3, "[cluster]\nhold_upgrade = true\n");
    wait_for_rules(&cluster, NEWEST - 1);
    let held = json!({
        "rules": NEWEST - 1, "next": NEWEST, "waits_for": [], "outdated": [], "held": [1, 2, 3]
    });
    wait("the upgrade is held", || (upgrade(&cluster) == held).then_some(()));
    cluster.nodes[2].kill();
    let rejected = finalize(&cluster);
    let message = String::from_utf8_lossy(&rejected.stderr);
    assert!(!rejected.status.success() && message.contains("node 3 is unreachable"), "{message}");
    cluster.nodes[2].start();
    cluster.settle();
    assert_eq!(upgrade(&cluster), held);
    for _ in 0..2 {
        let output = finalize(&cluster);
        assert!(output.status.success(), "{output:?}");
    }
    wait_for_rules(&cluster, NEWEST);
    restart(&mut cluster.nodes[0], today());
    wait_for_completion(&cluster);
}

#[test]
#[ignore = "runs released binaries: .ci/long upgrades"]
fn a_held_upgrade_is_rolled_back_and_then_finalized_under_load() {
    default_timeouts();
    let release = Release::previous();
    let mut cluster = of_released(release, 3, SHORT_LOG);
    let torture = Torture::start(&cluster);
    let switch = |cluster: &mut Cluster, is_new: bool| {
        for node in &mut cluster.nodes {
            hold(node, is_new);
            restart(node, if is_new { today() } else { release.binary() });
        }
    };
    switch(&mut cluster, true);
    if release.is_outdated() {
        wait("the upgrade is held", || {
            (upgrade(&cluster)["held"] == json!([1, 2, 3])).then_some(())
        });
    }

    // A deletion in the background, a snapshot and a backup, all made by the new version.
    cluster.nodes[2].kill();
    let put = |nth| format!("{{\"put\":{{\"key\":\"held/{nth:05}\",\"value\":\"{nth:0200}\"}}}}\n");
    let mut client = cluster.nodes[0].client();
    let batch: String = (0..10_000).map(put).collect();
    let written = client.ask("POST", "/v1/batch", &[], batch.as_bytes()).expect("a response");
    assert!(written.text().contains(r#""end":true"#));
    let deleted = client.ask("DELETE", "/v1/keys?prefix=held/00", &[], b"").expect("a response");
    assert_eq!(deleted.status, 200);
    let deleted = client.ask("DELETE", "/v1/keys?prefix=held/0", &[], b"").expect("a response");
    assert_eq!(deleted.status, 200);
    assert_eq!(client.put("held/00007", "kept").expect("a response").status, 201);
    cluster.nodes[2].start();
    got_a_snapshot(&cluster.nodes[2]);
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("b"), client.get("/v1/backup").expect("a backup").body)
        .expect("a file");
    let mut restore = isolated(release.binary());
    restore.current_dir(&dir).args(["restore", "b", "--db", "db", "--log", "log"]);
    assert!(restore.status().expect("it runs").success());

    switch(&mut cluster, false);
    for node in &cluster.nodes {
        assert_eq!(rules(node), Some(release.rules));
        assert_eq!(node.client().list("held/").expect("a listing"), ["held/00007"]);
    }
    switch(&mut cluster, true);
    let output = finalize(&cluster);
    assert!(output.status.success(), "{output:?}");
    wait_for_rules(&cluster, NEWEST);
    wait_for_completion(&cluster);
    torture.judge();
    cluster.settle();
}

#[test]
#[ignore = "runs released binaries: .ci/long upgrades"]
fn an_archive_of_a_release_is_continued_and_stays_readable_while_the_upgrade_is_held() {
    default_timeouts();
    let release = Release::previous();
    let mut it = Fixture::new(3, "");
    it.cluster.nodes.iter_mut().for_each(|node| node.program = release.binary());
    it.cluster.start_all();
    it.until("a verified backup", |status| status["verified"].is_object());
    let mut revisions = vec![it.archived(it.put("k", "released"))];
    let release_restores = |it: &Fixture| {
        let dir = tempfile::tempdir().expect("a directory");
        let mut restore = isolated(release.binary());
        restore
            .current_dir(&dir)
            .args(["restore", "--from", &it.url, "--db", "db", "--log", "log"]);
        let output = restore.output().expect("it runs");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for is_new in [true, false, true] {
        for at in 0..3 {
            hold(&mut it.cluster.nodes[at], is_new);
            restart(&mut it.cluster.nodes[at], if is_new { today() } else { release.binary() });
            revisions.push(it.archived(it.put("k", &format!("{is_new} {at}"))));
        }
        let (is_restored, output) = release_restores(&it);
        let reached = output.rsplit_once("--revision ").and_then(|(_, rest)| rest.lines().next());
        assert!(is_restored && reached.and_then(|it| it.parse().ok()) >= revisions.last().copied());
    }
    assert!(finalize(&it.cluster).status.success());
    revisions.push(it.archived(it.put("k", "finalized")));
    for revision in revisions {
        it.restores(&["--revision", &revision.to_string()], revision);
    }
    // A release that cannot replay the newer log must not restore at all.
    let (is_restored, output) = release_restores(&it);
    assert_eq!(is_restored, !release.is_outdated(), "{output}");
    assert!(is_restored || output.contains("newer mmapd"), "{output}");
}

/// Of five nodes one has said that it knows the new rules, and is off when they begin. It comes back
/// first with the released program, which the leader cannot know before it speaks.
#[test]
#[ignore = "runs released binaries: .ci/long upgrades"]
fn a_node_that_was_off_during_the_switch_follows_it() {
    default_timeouts();
    let release = Release::previous();
    if !release.is_outdated() {
        return;
    }
    let mut cluster = of_released(release, 5, "");
    for node in 0..4 {
        restart(&mut cluster.nodes[node], today());
    }
    ctl(&cluster).args(["leader", "--transfer", "1"]).output().expect("mmapctl runs");
    wait("an upgraded node leads, and has heard of all", || {
        let all = cluster.nodes[0].client().get("/v1/cluster").ok()?.json();
        let known = all["members"].as_array()?.iter().map(|it| it["knows_rules"].as_u64());
        (all["leader"] == 1 && known.eq([NEWEST, NEWEST, NEWEST, NEWEST, release.rules].map(Some)))
            .then_some(())
    });
    cluster.nodes[3].kill();
    restart(&mut cluster.nodes[4], today());
    wait_for_rules(&cluster, NEWEST);
    for key in 0..200 {
        let reply = cluster.nodes[0].client().put(&format!("off/{key}"), "1");
        assert_eq!(reply.expect("an answer").status, 201);
    }
    cluster.nodes[3].program = release.binary();
    cluster.nodes[3].spawn();
    upgrade_outdated(&mut cluster);
    cluster.settle();
}

/// Checks that node 4 is known to be too old and gets no keys, and upgrades it.
fn upgrade_outdated(cluster: &mut Cluster) {
    let node = &mut cluster.nodes[3];
    assert_eq!(node.exit_code(), Some(78), "{}", node.log_tail());
    assert!(node.log_tail().contains("needs a newer mmapd"), "{}", node.log_tail());
    node.program = today();
    node.start();
}

/// Node 4, which joins through `via`.
fn late_comer(program: PathBuf, via: &Node, dir: &Path) -> Node {
    let port = free_port();
    let (port_text, join) = (port.to_string(), format!("http://{}", via.addr));
    let args = ["--id", "4", "--port", &port_text, "--db", "db.mmapd", "--log", "log"];
    let mut node = Node::new(4, port, &dir.join("late"), &[&args[..], &["--join", &join]].concat());
    node.program = program;
    node
}

/// The released program is a member, knows nothing of new rules, and gets no entry by them.
#[test]
#[ignore = "runs released binaries: .ci/long upgrades"]
fn a_released_node_that_joins_too_late_gets_nothing_and_is_named() {
    default_timeouts();
    let release = Release::previous();
    if !release.is_outdated() {
        return;
    }
    let mut cluster = Cluster::start(3, "");
    wait_for_rules(&cluster, NEWEST);
    let (leader, _) = cluster.leader_after(0);
    let dir = tempfile::tempdir().expect("a folder");
    let mut late = late_comer(release.binary(), &cluster.nodes[leader], dir.path());
    late.spawn();
    for key in 0..50 {
        let reply = cluster.nodes[leader].client().put(&format!("late/{key}"), "1");
        assert_eq!(reply.expect("an answer").status, 201, "the others go on");
    }
    cluster.nodes.push(late);
    upgrade_outdated(&mut cluster);
    wait("it has caught up", || (cluster.nodes[3].number("keys")? == 50).then_some(()));
    cluster.settle();
}

fn got_a_snapshot(node: &Node) {
    let metrics = node.client().get("/metrics").expect("an answer").text();
    let line = metrics.lines().find(|line| line.starts_with("mmapd_raft_snapshots_received_total"));
    assert_ne!(line, Some("mmapd_raft_snapshots_received_total 0"), "node {}", node.id);
}

/// The leader is upgraded and the others are not. A member that was away for long gets a snapshot
/// from it, and so does a learner that joins in the middle.
#[test]
#[ignore = "runs released binaries: .ci/long upgrades"]
fn released_nodes_join_and_get_snapshots_from_upgraded_leaders() {
    default_timeouts();
    let release = Release::previous();
    let mut cluster = of_released(release, 3, SHORT_LOG);
    for node in 0..2 {
        restart(&mut cluster.nodes[node], today());
    }
    let to_upgraded = |cluster: &Cluster| {
        ctl(cluster).args(["leader", "--transfer", "1"]).output().expect("mmapctl runs");
        (cluster.leader_now(0)?.0 == 0).then_some(())
    };
    wait("an upgraded node leads", || to_upgraded(&cluster));
    cluster.nodes[2].kill();
    let value = "x".repeat(2_000);
    for key in 0..400 {
        let reply = cluster.nodes[0].client().put(&format!("key/{key}"), &value);
        assert_eq!(reply.expect("an answer").status, 201);
    }
    cluster.nodes[2].start();
    wait("it has the keys", || (cluster.nodes[2].number("keys")? == 400).then_some(()));
    got_a_snapshot(&cluster.nodes[2]);
    let dir = tempfile::tempdir().expect("a folder");
    let mut late = late_comer(release.binary(), &cluster.nodes[0], dir.path());
    late.start();
    wait("it has the keys", || (late.number("keys")? == 400).then_some(()));
    got_a_snapshot(&late);
    assert_eq!(upgrade(&cluster), release.upgrade_status(&[3, 4]));
    assert_eq!(rules(&cluster.nodes[0]), Some(release.rules));
    cluster.nodes.push(late);
    for node in 2..4 {
        restart(&mut cluster.nodes[node], today());
    }
    wait_for_rules(&cluster, NEWEST);
    cluster.settle();
}
