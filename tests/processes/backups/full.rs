//! A backup of a running cluster, and what is made of it: with real processes, over HTTP and
//! the command line.

use crate::support::process;
use crate::support::programs::{mmapctl, mmapd};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::disks::lost_databases::damage;
use process::{Client, Cluster, Node, Reply, free_port, wait};

const BUMP: u64 = 1_000_000_000;

fn value(n: usize) -> Vec<u8> {
    let len = if n == 7 { 1 << 20 } else { 20 + n };
    (0..len).map(|at| u8::try_from((at * 31 + n) % 251).expect("below 251")).collect()
}

fn fill(client: &mut Client, keys: usize) {
    for n in 0..keys {
        let reply = client.put(&format!("key/{n:03}"), value(n)).expect("an answer");
        assert_eq!(reply.status, 201, "{}", reply.text());
    }
}

fn holds(client: &mut Client, keys: usize) {
    for n in 0..keys {
        let reply = client.read(&format!("key/{n:03}")).expect("an answer");
        assert_eq!(reply.status, 200, "{}", reply.text());
        assert!(reply.body == value(n), "key {n} has another value");
    }
    assert_eq!(client.list("").expect("a listing").len(), keys);
}

fn backup(client: &mut Client) -> Reply {
    let reply = client.get("/v1/backup").expect("an answer");
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply
}

/// Runs `mmapd restore` in `dir` with an environment of its own.
fn restore(dir: &Path, args: &[&str]) -> Output {
    run(dir, "restore", args)
}

/// Runs `mmapd backup`, which is the same without a network.
fn offline(dir: &Path, args: &[&str]) -> Output {
    run(dir, "backup", args)
}

fn run(dir: &Path, command: &str, args: &[&str]) -> Output {
    mmapd(dir).arg(command).args(args).output().expect("the binary runs")
}

#[track_caller]
fn ends(output: &Output, code: i32, says: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert!(text.contains(says), "should say {says:?}: {text}");
}

/// Not started; stores in `db` and `log` of `dir`.
fn alone(dir: &Path) -> Node {
    let port = free_port();
    let listen = port.to_string();
    Node::new(1, port, dir, &["--port", &listen, "--db", "db", "--log", "log"])
}

#[test]
fn what_was_backed_up_comes_back_as_another_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut old = alone(&dir.path().join("old"));
    old.start();
    fill(&mut old.client(), 200);
    let tag = old.client().read("key/003").expect("an answer").header("etag").map(str::to_owned);
    let tag = tag.expect("a tag");
    let taken = backup(&mut old.client());
    let was: u64 = taken.header("mmapd-revision").expect("there").parse().expect("a number");
    assert!(was >= 200);
    assert_eq!(taken.header("content-type"), Some("application/vnd.mmapd.backup"));
    assert_eq!(taken.header("mmapd-digest").map(str::len), Some(32));
    let file = format!("attachment; filename=\"mmapd-{was}.backup\"");
    assert_eq!(taken.header("content-disposition"), Some(&*file));
    let id = old.cluster_id();
    // What is written later is not in it.
    old.client().put("late", "x").expect("an answer");

    let home = dir.path().join("new");
    let mut new = alone(&home);
    fs::write(home.join("b"), &taken.body).expect("a file");
    let places = ["b", "--db", "db", "--log", "log"];
    ends(&restore(&home, &places), 0, "restored 200 keys");
    ends(&restore(&home, &places), 2, "data already exists");
    let mut names: Vec<String> = fs::read_dir(home.join("log"))
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .collect();
    names.retain(|name| name.contains("restoring"));
    assert!(names.is_empty() && !home.join("db.restoring").exists());
    new.start();
    let mut client = new.client();
    holds(&mut client, 200);
    assert_ne!(new.cluster_id(), id);
    assert!(new.number("revision").is_some_and(|revision| revision >= was + BUMP));

    let reply = client.put("key/003", "changed").expect("an answer");
    assert!(reply.revision().is_some_and(|revision| revision > was + BUMP));
    let stale = client.ask("PUT", "/v1/keys/key/003", &[("If-Match", &tag)], b"z");
    assert_eq!(stale.expect("an answer").status, 412);
    // It is as durable as any other, and can be backed up itself.
    new.kill();
    new.start();
    assert_eq!(new.client().read("key/003").expect("an answer").text(), "changed");
    backup(&mut new.client());
}

#[test]
fn three_nodes_restored_from_a_follower_are_one_cluster() {
    let mut old = Cluster::start(3, "");
    let (leader, _) = old.leader_after(0);
    fill(&mut old.nodes[leader].client(), 50);
    let follower = &old.nodes[(leader + 1) % 3];
    let taken = backup(&mut follower.client());
    let id = follower.cluster_id();

    let mut new = Cluster::new(3, "");
    let peers: Vec<String> = new
        .nodes
        .iter()
        .flat_map(|node| ["--peer".to_owned(), format!("{}=http://{}", node.id, node.addr)])
        .collect();
    for node in &new.nodes {
        fs::write(node.dir.join("b"), &taken.body).expect("a file");
        let mut args = vec!["b", "--config", "node.toml", "--bump", "5000"];
        args.extend(peers.iter().map(String::as_str));
        ends(&restore(&node.dir, &args), 0, "restored 50 keys");
    }
    for node in &mut old.nodes {
        node.kill();
    }
    new.start_all();
    let (leader, _) = new.leader_after(0);
    for node in &new.nodes {
        let mut client = node.client();
        holds(&mut client, 50);
        assert_eq!(node.cluster_id(), new.nodes[leader].cluster_id());
        assert_ne!(node.cluster_id(), id);
    }
    let written = new.nodes[(leader + 1) % 3].client().put("more", "1").expect("an answer");
    assert_eq!(written.status, 201);
    new.settle();

    // The new one survives its leader.
    new.nodes[leader].kill();
    let other = (leader + 1) % 3;
    wait("the others go on", || {
        let reply = new.nodes[other].client().put("key/001", "2").ok()?;
        (reply.status == 200).then_some(())
    });
    new.start_all();
    new.settle();
    let read = new.nodes[leader].client().read("key/001").expect("an answer");
    assert_eq!(read.text(), "2");
}

#[test]
fn the_size_of_a_backup_does_not_depend_on_the_history() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut old = alone(&dir.path().join("old"));
    old.start();
    let mut client = old.client();
    fill(&mut client, 10);
    let before = backup(&mut client).body.len();
    for n in (0..10).cycle().take(30) {
        assert_eq!(client.put(&format!("key/{n:03}"), value(n)).expect("a response").status, 200);
        assert_eq!(client.put(&format!("gone/{n}"), value(n)).expect("a response").status, 201);
        let deleted = client.ask("DELETE", &format!("/v1/keys/gone/{n}"), &[], b"");
        assert!(deleted.expect("a response").status < 300);
    }
    let after = backup(&mut client).body;
    assert_eq!(after.len(), before);
    assert!(before < (1 << 20) + 8192, "{before} bytes for a value of 1 MiB and nine short ones");

    let mut new = alone(&dir.path().join("new"));
    fs::write(new.dir.join("b"), after).expect("a file");
    ends(&restore(&new.dir, &["b", "--db", "db", "--log", "log"]), 0, "restored 10 keys");
    ends(&run(&new.dir, "check", &["db", "log"]), 0, "");
    new.start();
    holds(&mut new.client(), 10);
}

/// The manifests in an archive, oldest first.
fn manifests(archive: &Path) -> Vec<PathBuf> {
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    let mut found: Vec<_> = list(archive).flat_map(|cluster| list(&cluster.join("full"))).collect();
    found.retain(|path| path.extension().is_some_and(|it| it == "json"));
    found.sort();
    found
}

/// Writes a key and waits for a full backup that contains the write. Returns its revision.
fn write_and_archive(node: &Node, value: &str) -> u64 {
    let reply = node.client().put("long", value.repeat(2000)).expect("a response");
    let revision = reply.revision().expect("a revision");
    wait("a full backup and the log before it", || {
        let status = node.client().get("/v1/backups").ok()?.json();
        let has_full =
            status["full"].as_array()?.iter().any(|it| it["revision"].as_u64() >= Some(revision));
        (has_full && status["ranges"][0]["to_revision"].as_u64()? >= revision).then_some(revision)
    })
}

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn nodes_restored_from_full_backups_with_and_without_the_history_are_one_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let url = dir.path().display().to_string();
    let settings = format!("[backup]\nurl = '{url}'\ninterval = '100ms'\nfull_interval = '100ms'");
    let mut old = Cluster::new(1, &settings);
    let node = &mut old.nodes[0];
    node.program = crate::upgrade::Release::named("0.3.0").binary();
    node.start();
    write_and_archive(node, "a");
    write_and_archive(node, "b");
    let with_history = manifests(dir.path()).len();
    node.kill();
    node.program = crate::support::programs::MMAPD.into();
    node.start();
    write_and_archive(node, "c");
    let without_history = manifests(dir.path()).len();
    let deleted = node.client().ask("DELETE", "/v1/keys/long", &[], b"");
    assert!(deleted.expect("a response").status < 300);
    let revision = write_and_archive(node, "d").to_string();
    node.kill();

    let mut new = Cluster::new(3, "");
    let mut digests = Vec::new();
    for (node, kept) in new.nodes.iter().zip([usize::MAX, without_history, with_history]) {
        for newer in manifests(dir.path()).into_iter().skip(kept) {
            fs::remove_file(newer).expect("a file");
        }
        let args = ["--config", "node.toml", "--from", &url, "--revision", &revision];
        ends(&restore(&node.dir, &args), 0, "restored 1 key;");
        let check = run(&node.dir, "check", &["--config", "node.toml"]);
        ends(&check, 0, "");
        let report = String::from_utf8_lossy(&check.stdout).into_owned();
        let (_, digest) = report.split_once("digest of the keys: ").expect("a digest");
        digests.push(digest[..32].to_owned());
    }
    assert!(digests.iter().all(|digest| *digest == digests[0]), "{digests:?}");
    new.start_all();
    for node in &new.nodes {
        assert_eq!(node.client().read("long").expect("a response").text(), "d".repeat(2000));
    }
}

/// Where each chunk of a backup begins, the end too.
fn borders(bytes: &[u8]) -> Vec<usize> {
    let number = |at: usize| {
        let len = bytes[at..at + 4].try_into().expect("four bytes");
        usize::try_from(u32::from_le_bytes(len)).expect("small")
    };
    let mut at = 10 + number(6) + 4;
    let mut all = vec![at];
    while number(at) > 0 {
        at += 4 + number(at);
        all.push(at);
    }
    assert_eq!(at + 16, bytes.len(), "the end is the end");
    all
}

#[test]
fn a_damaged_backup_is_refused_and_leaves_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut old = alone(&dir.path().join("old"));
    old.start();
    for n in 0..400 {
        let value = vec![b'v'; 2000];
        assert_eq!(old.client().put(&format!("k{n}"), value).expect("an answer").status, 201);
    }
    let whole = backup(&mut old.client()).body;
    old.kill();
    let borders = borders(&whole);
    assert!(borders.len() > 3, "there are several chunks: {borders:?}");

    let home = dir.path().join("new");
    fs::create_dir(&home).expect("a directory");
    let refused = |bytes: &[u8], what: &str| {
        fs::write(home.join("b"), bytes).expect("a file");
        let output = restore(&home, &["b", "--db", "db", "--log", "log"]);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(65), "{what}: {text}");
        assert!(text.contains("b: at byte ") && text.contains("nothing was restored"), "{text}");
        for entry in fs::read_dir(&home).expect("a directory") {
            let name = entry.expect("an entry").file_name();
            let known = ["b", "db.lock", "log"].iter().any(|known| name == *known);
            assert!(known, "{what} left {name:?}");
        }
        for entry in fs::read_dir(home.join("log")).into_iter().flatten() {
            assert_eq!(entry.expect("an entry").file_name(), "LOCK", "{what}");
        }
    };
    for border in borders.iter().flat_map(|&at| [at, at + 4]).chain([0, 4, 9, whole.len() - 1]) {
        refused(&whole[..border], &format!("cut at {border}"));
    }
    // Chunks that are whole, but not all there, or twice.
    let mut missing = whole.clone();
    missing.drain(borders[1]..borders[2]);
    refused(&missing, "a missing chunk");
    refused(&[&whole[..], &b"x"[..]].concat(), "more than there is");
    let ends = [0, 1, 4, 6, 10, 30, 50, borders[0] - 1, borders[0], borders[0] + 3];
    let spread = (1..40).map(|n| n * whole.len() / 40);
    let last = borders[borders.len() - 1]..whole.len();
    for at in ends.into_iter().chain(spread).chain(last) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        refused(&bytes, &format!("a flipped bit at {at}"));
    }
    refused(b"", "an empty file");
    refused(&[0x55; 4096], "garbage");
    ends_well(&home, &whole);
}

/// After all of these the place is still good.
fn ends_well(home: &Path, whole: &[u8]) {
    fs::write(home.join("b"), whole).expect("a file");
    ends(&restore(home, &["b", "--db", "db", "--log", "log"]), 0, "restored 400 keys");
    ends(&run(home, "check", &["db", "log"]), 0, "");
}

#[test]
fn a_backup_goes_on_while_the_store_changes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut old = alone(&dir.path().join("old"));
    old.start();
    fill(&mut old.client(), 60);
    // Asked for, and not read: what follows is written while it waits.
    let mut slow = old.client();
    slow.send("GET", "/v1/backup", &[], b"").expect("sent");
    let mut client = old.client();
    for round in 0..20 {
        for n in 0..60 {
            let value = format!("{round}").repeat(500);
            assert!(client.put(&format!("other/{n}"), value).expect("an answer").status < 300);
        }
    }
    let taken = slow.receive().expect("an answer");
    assert_eq!(taken.status, 200);
    let home = dir.path().join("new");
    let mut new = alone(&home);
    fs::write(home.join("b"), &taken.body).expect("a file");
    ends(&restore(&home, &["b", "--db", "db", "--log", "log"]), 0, "restored");
    new.start();
    for n in 0..60 {
        let reply = new.client().read(&format!("key/{n:03}")).expect("an answer");
        assert!(reply.body == value(n), "key {n} has another value");
    }
}

/// It could not be restored, so nobody may take it for a backup.
#[test]
fn a_damaged_database_gives_no_backup() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut node = alone(dir.path());
    node.start();
    // The newest keys are read before the response begins, so the corrupt one must be older.
    fill(&mut node.client(), 600);
    // It brings all keys into the database.
    backup(&mut node.client());
    node.stop();
    assert!(damage(&dir.path().join("db"), "key/150") > 0);
    node.start();
    assert!(node.client().get("/v1/backup").is_err(), "it ends early");
    wait("the alarm", || {
        let alarms = node.status()?["alarms"].to_string();
        alarms.contains("database-damaged").then_some(())
    });
    let file = dir.path().join("saved");
    let output = mmapctl(node.addr).arg("backup").arg(&file).output().expect("the binary runs");
    assert!(!output.status.success() && !file.exists(), "{output:?}");
}

/// Every file below `dir` with its bytes.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            all.extend(files(&path));
        } else {
            let bytes = fs::read(&path).expect("a file");
            all.insert(path, bytes);
        }
    }
    all
}

/// What of `mmapd_http_requests_total` has this status, over all routes between nodes.
fn between_nodes(node: &Node, status: &str) -> u64 {
    let text = node.client().get("/metrics").expect("an answer").text();
    let of = text.lines().filter(|line| {
        line.starts_with("mmapd_http_requests_total{")
            && line.contains("\"/v1/raft/")
            && line.contains(&format!("status=\"{status}\""))
    });
    of.map(|line| line.rsplit(' ').next().and_then(|n| n.parse::<u64>().ok()).expect("a count"))
        .sum()
}

#[test]
fn the_export_of_a_stopped_member_has_every_key_that_it_served() {
    let mut cluster = Cluster::start(3, "");
    for at in 0..3 {
        let (node, key) = (&mut cluster.nodes[at], format!("last/{at}"));
        assert_eq!(node.client().put(&key, "blue").expect("a response").status, 201);
        assert_eq!(node.client().read(&key).expect("a response").text(), "blue");
        node.stop();
        let export = run(&node.dir, "export", &["--config", "node.toml"]);
        ends(&export, 0, &format!("exported {} key", at + 1));
        assert!(String::from_utf8_lossy(&export.stdout).contains(&key));
        cluster.start_all();
    }
}

#[test]
fn the_last_node_of_a_lost_majority_becomes_a_new_cluster() {
    let mut old = Cluster::start(3, "");
    let (leader, _) = old.leader_after(0);
    fill(&mut old.nodes[leader].client(), 120);
    let id = old.nodes[leader].cluster_id();
    let was = old.settle();
    let survivor = (leader + 1) % 3;
    let home = old.nodes[survivor].dir.clone();
    let lost = ["b", "--config", "node.toml", "--majority-is-lost"];
    ends(&offline(&home, &lost), 77, "stop the other process");
    for node in &mut old.nodes {
        node.kill();
    }

    let before = files(&home);
    let refused = offline(&home, &["b", "--config", "node.toml"]);
    ends(&refused, 2, "not the only voter of its cluster, whose voters are 1, 2, 3:");
    ends(&refused, 2, "pass --majority-is-lost");
    ends(&offline(&home, &["none/b", "--config", "node.toml", "--majority-is-lost"]), 74, "none");
    assert!(files(&home) == before, "what was refused changed something");
    ends(&offline(&home, &lost), 0, "wrote 120 keys at revision");
    ends(&offline(&home, &lost), 2, "b already exists");
    let mut after = files(&home);
    let taken = after.remove(&home.join("b")).expect("a backup");
    assert!(after == before, "the files of the survivor changed, or there are more");

    // Two on the machines of old nodes, one on a new machine.
    let gone = (survivor + 1) % 3;
    let mut places: Vec<_> = old.nodes.iter().map(|node| (None, node.addr)).collect();
    places[gone].1.set_port(free_port());
    let mut new = Cluster::at(places, "");
    for node in &new.nodes {
        fs::write(node.dir.join("b"), &taken).expect("a file");
        ends(&restore(&node.dir, &["b", "--config", "node.toml"]), 0, "restored 120 keys");
    }
    new.start_all();
    let (leader, term) = new.leader_after(0);
    holds(&mut new.nodes[survivor].client(), 120);
    assert_ne!(new.nodes[leader].cluster_id(), id);
    let revision = new.nodes[leader].number("revision").expect("a number");
    assert!(revision > was + BUMP - 10, "{revision} follows {was}");

    // The third of the old ones comes back, and takes the new ones for those it knew.
    let back = &mut old.nodes[gone];
    back.spawn();
    wait("the new cluster refuses the old node", || {
        let mut others = new.nodes.iter().filter(|node| node.id != back.id);
        others.all(|node| between_nodes(node, "421") > 3).then_some(())
    });
    assert_eq!(back.status().expect("a status")["cluster_id"], id);
    for node in [&*back, &new.nodes[survivor]] {
        wait("clients may ask both clusters", || {
            node.status()?["alarms"].as_array()?.contains(&"other-cluster".into()).then_some(())
        });
    }
    assert_eq!(back.client().get("/readyz").expect("an answer").status, 503);
    assert_eq!(new.leader_now(0), Some((leader, term)), "nobody was disturbed");
    assert_eq!(new.nodes[leader].client().put("more", "1").expect("an answer").status, 201);
}

#[test]
fn a_node_alone_is_backed_up_without_being_started() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut old = alone(&dir.path().join("old"));
    old.start();
    fill(&mut old.client(), 30);
    let reply = old.client().put("key/029", value(29)).expect("an answer");
    let last = reply.revision().expect("a revision");
    old.kill();
    let home = old.dir.clone();
    let made = offline(&home, &["../b", "--db", "db", "--log", "log"]);
    ends(&made, 0, &format!("the last entry is {last} of term 1"));
    let text = String::from_utf8_lossy(&made.stderr).into_owned();
    assert!(!text.contains("missing") && text.lines().count() == 1, "{text}");
    let mut new = alone(&dir.path().join("new"));
    ends(&restore(&new.dir, &["../b", "--db", "db", "--log", "log"]), 0, "restored 30 keys");
    new.start();
    holds(&mut new.client(), 30);

    // Stopped as asked, everything is in the database; then the disk takes it.
    new.stop();
    let path = new.dir.join("db");
    let mut bytes = fs::read(&path).expect("a file");
    bytes[3 * 4096..].fill(0x55);
    fs::write(&path, bytes).expect("a file");
    let before = files(&new.dir);
    ends(&offline(&new.dir, &["c", "--db", "db", "--log", "log"]), 65, "db");
    assert!(files(&new.dir) == before, "what was refused left something");
}

/// Writes `value` to every `step`th key of a store that is large enough for patches.
fn write_large_store(node: &Node, step: usize, value: &str) {
    let line = |n| format!("{{\"put\":{{\"key\":\"k{n:06}\",\"value\":\"{value}\"}}}}\n");
    let lines: Vec<String> = (0..store::db::PATCH_FROM).step_by(step).map(line).collect();
    for batch in lines.chunks(1000) {
        let headers = [("Content-Type", "application/x-ndjson")];
        let reply = node.client().ask("POST", "/v1/batch", &headers, batch.concat().as_bytes());
        let text = reply.expect("a response").text();
        assert!(text.contains(&format!("\"applied\":{}", batch.len())), "{text}");
    }
}

#[test]
fn overwrites_in_a_large_store_survive_a_kill_and_a_restore() {
    let dir = tempfile::tempdir().expect("a directory");
    let homes = ["old", "new"].map(|name| dir.path().join(name));
    let [mut old, mut new] = homes.each_ref().map(|home| alone(home));
    old.start();
    write_large_store(&old, 1, "old");
    // A backup forces a checkpoint, after which the leaves are clean.
    backup(&mut old.client());
    write_large_store(&old, 11, "new");
    fs::write(homes[1].join("b"), backup(&mut old.client()).body).expect("a file");
    old.kill();
    ends(&restore(&homes[1], &["b", "--db", "db", "--log", "log"]), 0, "restored 200000 keys");
    let file = fs::read(homes[0].join("db")).expect("a database");
    // The patch log's root follows those of the trees and of the patch index (FORMATS.md).
    let log_root = 256 + 32 * (store::Tree::ALL.len() + 1);
    let has_patches = |meta: usize| file[meta + log_root..][..8] != [0; 8];
    assert!(has_patches(0) || has_patches(16 * 4096), "the database has no patches");
    for (node, home) in [&mut old, &mut new].into_iter().zip(&homes) {
        ends(&run(home, "check", &["--db", "db", "--log", "log"]), 0, "");
        node.start();
        let mut client = node.client();
        for n in (0..store::db::PATCH_FROM).step_by(97) {
            let value = client.read(&format!("k{n:06}")).expect("a response").text();
            assert_eq!(value, if n % 11 == 0 { "new" } else { "old" }, "key {n}");
        }
    }
}

#[test]
fn a_cluster_accepts_requests_for_itself_and_its_predecessors() {
    const IF: &str = "Mmapd-If-Cluster";
    const UNLESS: &str = "Mmapd-Unless-Cluster";
    let dir = tempfile::tempdir().expect("a directory");
    let restored = |from: &Node, name| {
        let home = dir.path().join(name);
        let mut node = alone(&home);
        fs::write(home.join("b"), backup(&mut from.client()).body).expect("a file");
        ends(&restore(&home, &["b", "--db", "db", "--log", "log"]), 0, "restored");
        node.start();
        node
    };
    let mut first = alone(&dir.path().join("first"));
    first.start();
    process::wait_for_newest_rules(first.addr, "");
    let second = restored(&first, "second");
    let third = restored(&second, "third");
    let [first_id, second_id, third_id] = [&first, &second, &third].map(Node::cluster_id);
    let predecessors = format!("{second_id},{first_id}");
    let unrelated = "f".repeat(32);

    for (node, name, value, code) in [
        (&first, IF, &*first_id, None),
        (&third, IF, &first_id.to_uppercase(), None),
        (&third, IF, &second_id, None),
        (&third, UNLESS, &predecessors, None),
        (&third, IF, &unrelated, Some("other-cluster")),
        (&first, IF, &third_id, Some("other-cluster")),
        (&first, UNLESS, &predecessors, Some("superseded-cluster")),
        (&first, IF, "7", Some("bad-request")),
        (&first, UNLESS, "", Some("bad-request")),
    ] {
        let ask = |method, path| {
            node.client().ask(method, path, &[(name, value)], b"").expect("a response")
        };
        let put = ask("PUT", "/v1/keys/a");
        assert_eq!(put.json()["code"].as_str(), code, "{name}: {value}");
        let id = node.cluster_id();
        assert_eq!(put.header("mmapd-cluster"), Some(&*id));
        assert_eq!(put.header("mmapd-restored-from"), (id == third_id).then_some(&*predecessors));
        assert_eq!(node.client().list("").expect("a listing").is_empty(), code.is_some());
        node.client().delete("a").expect("a response");
        if code.is_some() {
            assert_eq!(ask("GET", "/v1/watch?prefix=").json()["code"].as_str(), code);
        }
    }
}
