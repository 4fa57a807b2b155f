//! Data and members that are older than the previous release's feature version.

use std::fs;

use super::{
    NEWEST, Release, finalize, hold, of_released, restart, rules, today, wait_for_completion,
    wait_for_rules,
};
use crate::disks::files::contents;
use crate::support::process::{Cluster, Node, wait};
use crate::support::programs::{code_and_text, mmapctl, mmapd};
use crate::support::released::restore_version;
use crate::support::timing::default_timeouts;

const FLOOR: u64 = state::PREVIOUS_RULES.0 as u64;
const CONFIG: [&str; 2] = ["--config", "node.toml"];

/// The releases in `UPGRADE_FROM`. The default is the previous one.
fn selected_releases() -> Vec<Release> {
    match std::env::var("UPGRADE_FROM") {
        Ok(versions) => versions.split(' ').map(Release::named).collect(),
        Err(_) => vec![Release::previous()],
    }
}

fn put(node: &Node, key: &str) {
    assert_eq!(node.client().put(key, "1").expect("a response").status, 201, "{key}");
}

fn check_config(node: &Node) -> (Option<i32>, String) {
    code_and_text(mmapd(&node.dir).args(CONFIG).arg("--check-config").envs(node.env.clone()))
}

#[test]
fn an_old_backup_is_restored_with_a_hold() {
    for version in [6, 8] {
        let mut cluster = Cluster::new(3, "[cluster]\nhold_upgrade = true\n");
        cluster.nodes.iter().for_each(|node| restore_version(version, &node.dir, &CONFIG));
        // Also after a start that found no majority.
        cluster.nodes[0].spawn();
        wait("it listens", || cluster.nodes[0].client().get("/livez").ok());
        cluster.nodes[0].kill();
        let (code, message) = check_config(&cluster.nodes[0]);
        assert!(code == Some(0) && !message.contains("feature version"), "{message}");
        cluster.start_all();
        put(&cluster.nodes[1], "new");
        wait_for_rules(&cluster, FLOOR);
        assert!(finalize(&cluster).status.success());
        wait_for_completion(&cluster);
    }
}

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn a_majority_of_a_stopped_cluster_serves_and_the_rest_follows() {
    default_timeouts();
    for release in selected_releases() {
        for end in [Node::stop, Node::kill] {
            println!("from version {}", release.version);
            let mut cluster = of_released(release, 3, "");
            wait_for_rules(&cluster, release.rules);
            (0..100).for_each(|nth| put(&cluster.nodes[nth % 3], &format!("old/{nth}")));
            for node in &mut cluster.nodes {
                end(node);
                node.program = today();
            }
            cluster.nodes[..2].iter_mut().for_each(Node::spawn);
            for node in &mut cluster.nodes[..2] {
                node.wait_ready();
                assert_eq!(node.client().list("old/").expect("a listing").len(), 100);
                put(node, &format!("new/{}", node.id));
                assert!(rules(node) >= Some(FLOOR));
            }
            cluster.nodes[2].start();
            wait_for_rules(&cluster, NEWEST);
            assert_eq!(cluster.nodes[2].client().list("").expect("a listing").len(), 102);
            cluster.settle();
        }
    }
}

#[test]
#[ignore = "runs released binaries: .ci/long older-upgrades"]
fn a_node_beside_older_members_says_what_to_do_and_can_go_back() {
    default_timeouts();
    for release in selected_releases().into_iter().filter(|it| it.rules < FLOOR) {
        println!("from version {}", release.version);
        let mut cluster = of_released(release, 3, "");
        wait_for_rules(&cluster, release.rules);
        put(&cluster.nodes[0], "before");
        let node = &mut cluster.nodes[0];
        // Before its first checkpoint, a database of 0.1.0 looks new.
        if release.rules > 1 {
            let (code, message) = check_config(node);
            assert!(code == Some(0) && message.contains("a rolling upgrade"), "{message}");
            rejects_a_hold(node);
        } else {
            node.stop();
        }

        node.program = today();
        node.spawn();
        let old = format!("announces feature version {}", release.rules);
        let reason = wait("it names an older member", || {
            Some(node.client().get("/readyz").ok()?.text()).filter(|it| it.contains(&old))
        });
        assert!(reason.contains(replica::node::WAYS_TO_UPGRADE), "{reason}");
        assert!(node.log_tail().contains(&old), "{}", node.log_tail());
        let write = node.client().ask("PUT", "/v1/keys/lost?timeout=1s", &[], b"1");
        assert_eq!(write.expect("a response").status, 503);
        assert_eq!(
            node.client().get("/v1/keys/before?timeout=1s").expect("a response").status,
            503
        );
        let stale = node.client().get("/v1/keys/before?consistency=stale").expect("a response");
        assert_eq!(stale.status, 200);
        wait("the others serve", || {
            cluster.nodes[1].client().put("meanwhile", "1").ok().filter(|it| it.status < 300)
        });

        // `mmapctl` need not understand the responses of earlier releases.
        if release.rules == FLOOR - 1 {
            let says = |args: &[&str]| {
                code_and_text(mmapctl(cluster.nodes[0].addr.to_string()).args(args)).1
            };
            let upgrade = says(&["cluster", "upgrade"]);
            assert!(upgrade.contains("too old for a rolling upgrade"), "{upgrade}");
            wait("the cause", || says(&["health"]).find("serves nothing"));
        }

        restart(&mut cluster.nodes[0], release.binary());
        assert_eq!(cluster.nodes[0].client().list("").expect("a listing"), ["before", "meanwhile"]);
        cluster.settle();
    }
}

/// Checks the settings beside the running node, then stops it and tries to start this release.
fn rejects_a_hold(node: &mut Node) {
    let reason = "could not be rolled back";
    hold(node, true);
    let (code, message) = check_config(node);
    assert!(code == Some(78) && message.contains(reason), "{message}");
    node.stop();
    let data =
        |node: &Node| (fs::read(node.dir.join("db.mmapd")).ok(), contents(&node.dir.join("log")));
    let before = data(node);
    node.program = today();
    node.spawn();
    assert_eq!(node.exit_code(), Some(78));
    assert!(node.log_tail().contains(reason), "{}", node.log_tail());
    assert!(data(node) == before, "its files have changed");
    hold(node, false);
}
