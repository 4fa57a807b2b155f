//! `cluster.recover`.

use std::fs;

use super::{Pods, TOKEN};
use crate::backups::continuous::has;
use crate::support::process::wait;

const ALL: [usize; 3] = [1, 2, 3];

impl Pods {
    fn with_backups() -> Self {
        let mut pods = Self::new(3);
        let archive = pods.dir.path().join("archive");
        fs::create_dir(&archive).expect("a directory");
        pods.set("BACKUP__URL", &archive.display().to_string());
        pods.set("BACKUP__INTERVAL", "100ms");
        pods.start(&ALL);
        pods.has_voters(&ALL);
        pods
    }

    fn current_id(&self) -> String {
        wait("a status", || Some(self.json(1, "/v1/status")["cluster_id"].as_str()?.to_owned()))
    }

    /// The value that a node without a quorum prints.
    fn printed_value(&self, id: usize) -> String {
        wait("a value for cluster.recover", || {
            let problem = self.json(id, "/readyz");
            Some(problem["detail"].as_str()?.split_once("cluster.recover = ")?.1.to_owned())
        })
    }

    fn one_waits(&self, why: &str) {
        let explains = |id: &usize| self.json(*id, "/readyz").to_string().contains(why);
        wait(why, || ALL.iter().any(explains).then_some(()));
    }

    fn restart_with(&mut self, value: &str, ids: &[usize]) {
        self.set("CLUSTER__RECOVER", value);
        ids.iter().for_each(|id| self.node(*id).kill());
        self.spawn(ids);
    }
}

#[test]
fn the_survivor_recovers_once_all_nodes_have_the_value_and_a_late_volume_follows() {
    let mut pods = Pods::new(3);
    pods.start(&ALL);
    pods.has_voters(&ALL);
    pods.put(1, "last");
    assert_eq!(pods.get(3), "last");
    let late = pods.unmount(1);
    pods.wipe(&[2]);
    pods.spawn(&[1, 2]);
    let value = pods.printed_value(3);
    has(&pods.json(3, "/v1/cluster/health").to_string(), &value);

    pods.restart_with(&value, &[2, 3]);
    pods.logs(3, "node 1 does not have the same cluster.recover");
    pods.restart_with(&value, &[1]);
    pods.has_voters(&ALL);
    assert_eq!(pods.get(1), "last");
    assert!(pods.has_quarantined(3) && !value.contains(&pods.current_id()));

    wait("the event", || {
        pods.json(1, "/v1/cluster/events").to_string().contains("cluster.recover").then_some(())
    });
    pods.put(1, "new");
    pods.wipe(&[1]);
    fs::rename(late, pods.volume(1)).expect("the old volume");
    pods.restart_with(&value, &ALL);
    pods.has_voters(&ALL);
    assert_eq!(pods.get(1), "new");
    assert!(pods.has_quarantined(1));
}

#[test]
fn the_value_is_void_once_the_volumes_return_and_a_newer_archive_beats_the_survivor() {
    let mut pods = Pods::with_backups();
    pods.node(1).kill();
    pods.node(2).kill();
    let value = pods.printed_value(3);
    pods.restart_with(&value, &ALL);
    pods.logs(3, "the cluster has committed entries in a later term");
    assert!(value.contains(&pods.current_id()));

    pods.node(3).kill();
    pods.archived(pods.put(1, "archived"));
    pods.wipe(&[1, 2]);
    pods.spawn(&[3]);
    let value = pods.printed_value(3);
    pods.restart_with(&value, &ALL);
    pods.has_voters(&ALL);
    assert_eq!(pods.get(2), "archived");
    pods.archived(pods.put(1, "backups have resumed"));
}

#[test]
fn an_earlier_point_replaces_a_working_or_a_lost_cluster_once() {
    let mut pods = Pods::with_backups();
    pods.archived(pods.put(1, "first"));
    let good = pods.put(1, "good");
    let mistake = pods.put(1, "mistake");
    pods.archived(mistake);
    let old = pods.current_id();
    for (point, why) in [("999999", "does not cover"), ("2099-01-01T00:00:00Z", "archive ends at")]
    {
        pods.restart_with(&format!("{old}@{point}"), &ALL);
        pods.one_waits(why);
    }
    pods.restart_with("", &[1]);
    assert_eq!(pods.get(2), "mistake");

    pods.restart_with(&format!("{old}@{good}"), &ALL);
    wait("all nodes to leave", || ALL.iter().all(|id| pods.has_quarantined(*id)).then_some(()));
    pods.has_voters(&ALL);
    assert_eq!(pods.get(2), "good");

    // A corrected point needs the current cluster's ID.
    pods.archived(pods.put(1, "too early"));
    let corrected = format!("{}@{mistake}", pods.current_id());
    pods.restart_with(&format!("{old}@{mistake}"), &ALL);
    wait("the advice", || {
        pods.json(2, "/v1/cluster/health").to_string().contains(&corrected).then_some(())
    });
    pods.restart_with(&corrected, &ALL);
    wait("the other point", || ALL.iter().all(|id| pods.get(*id) == "mistake").then_some(()));
    pods.has_voters(&ALL);

    pods.archived(pods.put(1, "second"));
    let body = r#"{"name": "leaked", "roles": ["root"]}"#;
    let created = pods.ask_as(TOKEN, 1, "POST", "/v1/auth/tokens", body);
    let created = created.expect("a response").json();
    let leaked = created["token"].as_str().expect("a token");
    let better = pods.put(1, "better");
    let revoked = pods.ask_as(TOKEN, 1, "DELETE", "/v1/auth/tokens/leaked", "");
    assert!(revoked.expect("a response").status < 300);
    pods.archived(pods.put(1, "another mistake"));
    let value = format!("{}@{better}", pods.current_id());
    pods.wipe(&ALL);
    pods.restart_with(&value, &ALL);
    // Each node has restored the archive by itself.
    for id in ALL {
        assert_eq!(pods.get(id), "better");
        let read =
            || pods.ask_as(leaked, id, "GET", "/v1/keys/k", "").filter(|it| it.status != 503);
        assert_eq!(wait("a decision", read).status, 401);
    }

    pods.archived(pods.put(1, "latest"));
    pods.wipe(&ALL);
    pods.set("BACKUP__RESTORE", "true");
    pods.spawn(&ALL);
    assert_eq!(pods.get(2), "latest");
}

#[test]
fn databases_without_logs_ignore_an_expired_value_and_are_recovered_by_the_current_one() {
    let mut pods = Pods::new(3);
    pods.start(&ALL);
    pods.has_voters(&ALL);
    pods.put(1, "checkpointed");
    let expired = format!("{}:0", pods.current_id());
    for id in ALL {
        // A backup needs a checkpoint.
        pods.ask_as(TOKEN, id, "GET", "/v1/backup", "").expect("a backup");
    }
    ALL.iter().for_each(|id| pods.node(*id).kill());
    ALL.iter().for_each(|id| fs::remove_dir_all(pods.volume(*id).join("log")).expect("a log"));
    pods.restart_with(&expired, &ALL);
    ALL.iter().for_each(|id| pods.waits(*id, "cluster.recover has another value"));
    let value = ALL.map(|id| pods.printed_value(id)).into_iter().max().expect("three values");
    assert!(!ALL.iter().any(|id| pods.has_quarantined(*id)));
    pods.restart_with(&value, &ALL);
    assert_eq!(pods.get(2), "checkpointed");
}

#[test]
fn an_old_majority_that_returns_beside_the_successor_serves_no_clients() {
    let mut pods = Pods::new(3);
    pods.start(&ALL);
    pods.has_voters(&ALL);
    let late = [2, 3].map(|id| (id, pods.unmount(id)));
    pods.restart_with(&pods.printed_value(1), &ALL);
    pods.has_voters(&ALL);
    pods.wipe(&[2, 3]);
    for (id, volume) in late {
        fs::rename(volume, pods.volume(id)).expect("the old volume");
    }
    pods.restart_with("", &[2, 3]);
    pods.waits(2, "node 1 belongs to a cluster that has replaced this node's");
    pods.waits(1, "back up both");

    // The proof outlasts the successor's data and this node's process, even if its file is corrupt.
    pods.waits(3, "mmapctl backup --stale");
    let markers = [2, 3].map(|id| pods.volume(id).join("db.mmapd.successor"));
    wait("the markers", || markers.iter().all(|it| it.exists()).then_some(()));
    pods.wipe(&[1]);
    fs::write(&markers[1], "?").expect("a file");
    pods.restart_with("", &[2, 3]);
    pods.waits(2, "node 1 belongs to a cluster that has replaced this node's");
    pods.waits(3, "db.mmapd.successor on each of its nodes");
    for (method, query) in [("PUT", ""), ("GET", "?consistency=stale")] {
        let reply = pods.ask_as(TOKEN, 2, method, &format!("/v1/keys/k{query}"), "");
        assert_eq!(reply.expect("a response").status, 503);
    }
    wait("a backup", || {
        pods.ask_as(TOKEN, 2, "GET", "/v1/backup?consistency=stale", "")
            .filter(|it| it.status == 200)
    });

    markers.iter().for_each(|it| fs::remove_file(it).expect("a marker"));
    pods.restart_with("", &ALL);
    pods.put(2, "resumed");
}
