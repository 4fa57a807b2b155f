//! The databases of all nodes are damaged, each in another place, and the logs are compacted.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

use crate::support::process::{Cluster, wait, wait_at_most};
use crate::support::timing::quick_elections;

const TINY_LOG: &str = "[storage]\nsegment = \"1MiB\"\ncheckpoint_log = \"1MiB\"\n\
                        checkpoint_interval = \"200ms\"\nlog_retain = \"1MiB\"\n";
const KEYS: usize = 3000;
const PAGE: usize = 4096;

/// Damages every page that mentions `key`. Returns how many there are.
pub(crate) fn damage(db: &Path, key: &str) -> usize {
    let mut file = File::options().read(true).write(true).open(db).expect("a database");
    let (mut page, mut at, mut damaged) = (vec![0; PAGE], 0, 0);
    while file.read_exact(&mut page).is_ok() {
        if page.windows(key.len()).any(|part| part == key.as_bytes()) {
            file.seek(SeekFrom::Start(at + 200)).expect("inside");
            file.write_all(&[0xee; 100]).expect("a disk");
            file.seek(SeekFrom::Start(at + PAGE as u64)).expect("inside");
            damaged += 1;
        }
        at += PAGE as u64;
    }
    damaged
}

#[test]
fn a_cluster_whose_databases_are_all_damaged_makes_whole_ones() {
    quick_elections();
    let mut cluster = Cluster::start(3, TINY_LOG);
    let (leader, _) = cluster.leader_after(0);
    let mut client = cluster.nodes[leader].client();
    for from in (0..KEYS).step_by(500) {
        let line =
            |n: usize| format!("{{\"put\":{{\"key\":\"key-{n:05}\",\"value\":\"{n:0400}\"}}}}\n");
        let body: String = (from..from + 500).map(line).collect();
        let reply = client.ask("POST", "/v1/batch", &[], body.as_bytes()).expect("an answer");
        assert!(reply.text().contains(r#""end":true"#), "{}", reply.text());
    }
    wait("the first entries are compacted away everywhere", || {
        let reply = client.put("filler", vec![b'x'; 256 << 10]).expect("an answer");
        assert!(reply.status < 300, "{}", reply.text());
        let first = cluster.nodes.iter().map(|node| node.number("first_log_index"));
        first.into_iter().all(|first| first > Some(2)).then_some(())
    });
    cluster.settle();
    for node in &mut cluster.nodes {
        node.stop();
    }
    let lost = ["key-00300", "key-01500", "key-02700"];
    for (node, key) in cluster.nodes.iter().zip(lost) {
        assert!(damage(&node.dir.join("db.mmapd"), key) > 0, "{key} is in the database");
    }
    for node in &mut cluster.nodes {
        node.spawn();
    }
    wait_at_most(Duration::from_secs(180), "every node has a whole database", || {
        // A reader finds the damage sooner than the scrubber.
        for (node, key) in cluster.nodes.iter().zip(lost) {
            node.client().get(&format!("/v1/keys/{key}?consistency=stale")).ok()?;
        }
        let has_all = |node| {
            let count =
                crate::support::process::Node::client(node).get("/v1/keys?count_only=true").ok()?;
            (count.json()["count"].as_u64()? == KEYS as u64 + 1).then_some(())
        };
        cluster.nodes.iter().all(|node| has_all(node).is_some()).then_some(())?;
        let alarms = cluster.nodes.iter().map(|node| node.status());
        alarms
            .into_iter()
            .all(|status| status.is_some_and(|it| it["alarms"] == serde_json::json!([])))
            .then_some(())
    });
    for node in &cluster.nodes {
        for key in lost {
            let reply = node.client().get(&format!("/v1/keys/{key}?consistency=stale"));
            let number: usize = key[4..].parse().expect("a number");
            assert!(reply.expect("an answer").text().contains(&format!("{number:0400}")));
        }
        assert!(fs::exists(node.dir.join("quarantine/db.mmapd")).expect("a folder"));
    }
    cluster.settle();
}
