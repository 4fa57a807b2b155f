//! Real processes that have no cluster yet, or are in the wrong place: a cluster is founded once,
//! and whoever comes later with an empty folder says so and serves nobody.

use crate::support;

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Output;
use std::time::Duration;

use support::process::{Client, Cluster, Node, free_port, metric, stays, wait};
use support::programs::{MMAPCTL, isolated, mmapd, shell};

/// What `/readyz` says while a node does not serve.
fn waits_for(node: &Node, words: &str) {
    wait(&format!("node {} waits: {words}", node.id), || {
        let reply = node.client().get("/readyz").ok()?;
        (reply.status == 503 && reply.text().contains(words)).then_some(())
    });
    assert_eq!(node.client().get("/livez").expect("an answer").status, 200);
    let refused = node.client().read("a").expect("an answer");
    assert_eq!((refused.status, &refused.json()["code"]), (503, &"no-leader".into()));
}

fn alarms(node: &Node) -> String {
    node.status().map_or_else(String::new, |status| status["alarms"].to_string())
}

fn is_written(node: &Node, key: &str, value: &str) {
    wait("a write", || {
        let reply = node.client().put(key, value).ok()?;
        (reply.status < 300).then_some(())
    });
}

/// The volume with this node's data is not mounted, or is again.
fn swap_volume(node: &Node, is_there: bool) {
    let volume = node.dir.with_extension("volume");
    fs::create_dir_all(&volume).expect("a directory");
    let (from, to) = if is_there { (&volume, &node.dir) } else { (&node.dir, &volume) };
    // The log last, as it appears to a node that looks for data.
    let mut files: Vec<_> = fs::read_dir(from).expect("a directory").flatten().collect();
    files.sort_by_key(|file| file.file_name().to_string_lossy().starts_with("log"));
    for file in files {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with("db.mmapd") || name == "log" {
            let to = to.join(&name);
            if to.is_dir() {
                fs::remove_dir_all(&to).expect("what an empty node made");
            }
            fs::rename(file.path(), to).expect("a file");
        }
    }
}

fn ctl(args: &[&str]) -> Output {
    isolated(MMAPCTL).args(args).output().expect("mmapctl runs")
}

#[test]
fn nodes_without_their_volumes_found_no_second_cluster() {
    let mut cluster = Cluster::start(3, "");
    is_written(&cluster.nodes[0], "a", "1");
    let id = cluster.nodes[0].cluster_id();
    cluster.settle();
    cluster.nodes.iter_mut().for_each(Node::kill);
    swap_volume(&cluster.nodes[1], false);
    swap_volume(&cluster.nodes[2], false);
    cluster.nodes.iter_mut().for_each(Node::spawn);
    for node in &cluster.nodes[1..] {
        waits_for(node, "already belongs to a cluster");
        waits_for(node, "mount their volume");
        assert_eq!(node.client().get("/metrics").unwrap().status, 503, "alerts count it as down");
    }
    assert_eq!(cluster.nodes[0].client().get("/readyz").expect("an answer").status, 503);
    assert!(cluster.nodes[0].runs(), "the one with the data goes on");

    // They find their data when it is there, without another start.
    swap_volume(&cluster.nodes[1], true);
    swap_volume(&cluster.nodes[2], true);
    for node in &mut cluster.nodes {
        node.wait_ready();
        assert_eq!(node.client().read("a").expect("an answer").text(), "1");
        assert_eq!(node.cluster_id(), id);
    }
}

#[test]
fn the_first_answer_of_a_founder_names_whom_it_waits_for() {
    let mut cluster = Cluster::new(3, "");
    // It never answers, so the first round of questions lasts until its time-out.
    let _silent = TcpListener::bind(cluster.nodes[2].addr).expect("its port is free");
    cluster.nodes[0].spawn();
    let first = wait("an answer", || cluster.nodes[0].client().get("/readyz").ok());
    let silent = format!("node 3 at http://{}", cluster.nodes[2].addr);
    assert!(first.text().contains(&silent), "{}", first.text());
}

#[test]
fn a_cluster_is_founded_without_a_late_node_which_is_taken_in_once() {
    let mut cluster = Cluster::new(3, "");
    cluster.nodes[0].spawn();
    waits_for(&cluster.nodes[0], "node 2 at");
    cluster.nodes[1].spawn();
    waits_for(&cluster.nodes[0], "node 3 at");
    let endpoint = format!("http://{}", cluster.nodes[0].addr);
    let bootstrap = |ids| ctl(&["--endpoint", &endpoint, "bootstrap", "--without", ids]);
    let refused = bootstrap("2,3");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("not a quorum"), "{refused:?}");
    let founded = bootstrap("3");
    assert!(founded.status.success(), "{founded:?}");
    for node in &mut cluster.nodes[..2] {
        node.wait_ready();
    }
    is_written(&cluster.nodes[1], "a", "1");
    let refused = bootstrap("3");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("belongs to cluster"), "{refused:?}");

    cluster.nodes[2].start();
    assert_eq!(cluster.nodes[2].client().read("a").expect("an answer").text(), "1");
    assert_eq!(cluster.nodes[2].cluster_id(), cluster.nodes[0].cluster_id());
    cluster.settle();
    cluster.nodes[2].kill();
    cluster.nodes[2].start();

    // Now it is there, so another empty folder under its name is in the wrong place.
    cluster.nodes[2].kill();
    swap_volume(&cluster.nodes[2], false);
    cluster.nodes[2].spawn();
    waits_for(&cluster.nodes[2], "is already a voter, with another data directory");
    waits_for(&cluster.nodes[2], "mount their volume");
}

#[test]
fn a_forgotten_peer_is_named_and_can_be_added() {
    let mut cluster = Cluster::new(3, "");
    let path = cluster.nodes[2].dir.join("node.toml");
    let whole = fs::read_to_string(&path).expect("settings");
    let second = whole.find("[[cluster.peers]]\nid = 2").expect("node 2");
    let third = whole.find("[[cluster.peers]]\nid = 3").expect("node 3");
    fs::write(&path, format!("{}{}", &whole[..second], &whole[third..])).expect("a file");
    cluster.nodes.iter_mut().for_each(Node::spawn);
    waits_for(&cluster.nodes[0], "has a different member list");
    waits_for(&cluster.nodes[2], "has a different member list");
    cluster.nodes[2].kill();
    fs::write(&path, whole).expect("a file");
    cluster.start_all();
    is_written(&cluster.nodes[2], "a", "1");
}

/// Settings of one node with a secret, and of no others.
fn guarded(id: u64, dir: &Path, more: &str) -> Node {
    let port = free_port();
    let node = Node::new(id, port, &dir.join(format!("n{id}")), &["--config", "node.toml"]);
    fs::write(dir.join("secret"), "a-secret-that-nodes-know-each-other-by\n").expect("a file");
    settings(&node, more);
    node
}

fn settings(node: &Node, more: &str) {
    let text = format!(
        "[node]\nid = {}\nlisten = \"{}\"\n[storage]\ndb = \"db.mmapd\"\nlog = \"log\"\n\
         [auth]\npeer_secret = \"../secret\"\n{more}",
        node.id, node.addr
    );
    fs::write(node.dir.join("node.toml"), text).expect("a file");
}

#[test]
fn a_node_that_others_know_founds_nothing_alone() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut nodes = [guarded(1, dir.path(), ""), guarded(2, dir.path(), "")];
    let list: String = nodes
        .iter()
        .map(|node| {
            format!("[[cluster.peers]]\nid = {}\nurl = \"http://{}\"\n", node.id, node.addr)
        })
        .collect();
    nodes.iter().for_each(|node| settings(node, &list));
    nodes.iter_mut().for_each(Node::spawn);
    nodes.iter_mut().for_each(Node::wait_ready);
    is_written(&nodes[0], "a", "1");
    let id = nodes[0].cluster_id();

    // The list is removed, as it may be, and later the volume is not mounted.
    nodes[1].kill();
    settings(&nodes[1], "");
    swap_volume(&nodes[1], false);
    nodes[1].spawn();
    waits_for(&nodes[1], &format!("a member of cluster {id}"));

    // Nobody else is up, as after a power cut: it founds a cluster of its own.
    nodes.iter_mut().for_each(Node::kill);
    nodes[1].start();
    is_written(&nodes[1], "a", "2");
    let own = nodes[1].cluster_id();
    assert_ne!(own, id);
    // Then the other one comes and takes it for its member.
    nodes[0].spawn();
    let is_closed = |node: &Node| {
        let read = node.client().read("a").ok()?;
        (read.status == 503 && alarms(node).contains("other-cluster")).then_some(())
    };
    wait("it serves nobody", || is_closed(&nodes[1]));
    wait("the other side is told as well", || {
        alarms(&nodes[0]).contains("other-cluster").then_some(())
    });
    nodes[1].kill();
    nodes[1].spawn();
    wait("not after a restart either", || is_closed(&nodes[1]));

    // Its settings decide.
    nodes[1].kill();
    settings(&nodes[1], &format!("[cluster]\nid = \"{id}\"\n"));
    nodes[1].spawn();
    assert_eq!(nodes[1].exit_code(), Some(78), "its data is of another one");
    settings(&nodes[1], &format!("[cluster]\nid = \" {} \"\n", own.to_uppercase()));
    nodes[1].start();
    assert_eq!(nodes[1].client().read("a").expect("an answer").text(), "2");
}

#[test]
fn a_node_whose_cluster_is_named_does_not_found_another() {
    let dir = tempfile::tempdir().expect("a directory");
    let id = "0123456789abcdef0123456789abcdef";
    let mut node = guarded(1, dir.path(), &format!("[cluster]\nid = \"{id}\"\n"));
    node.spawn();
    waits_for(&node, "mount their volume");
    stays(Duration::from_millis(2500), "it founds nothing", || {
        node.client().get("/readyz").is_ok_and(|reply| reply.status == 503)
    });
}

/// Restores a backup for a node of a cluster that does not run.
fn restore(node: &Node, backup: &[u8], more: &[&str]) {
    fs::write(node.dir.join("b"), backup).expect("a file");
    let mut command = mmapd(&node.dir);
    command.args(["restore", "b", "--db", "db.mmapd", "--log", "log"]).args(more);
    let id = node.id.to_string();
    let done = command.args(["--id", &id]).output().expect("mmapd runs");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn every_restore_is_another_cluster_whose_nodes_agree() {
    let old = Cluster::start(1, "");
    is_written(&old.nodes[0], "a", "1");
    let backup = old.nodes[0].client().get("/v1/backup").expect("an answer").body;
    let mut seen = vec![(old.nodes[0].cluster_id(), 0)];
    for _ in 0..2 {
        let mut new = Cluster::new(3, "");
        for node in &new.nodes {
            restore(node, &backup, &[]);
        }
        new.nodes[0].spawn();
        waits_for(&new.nodes[0], "node 2 at");
        new.start_all();
        let id = new.nodes[0].cluster_id();
        assert!(new.nodes.iter().all(|node| node.cluster_id() == id), "one cluster");
        is_written(&new.nodes[2], "b", "2");
        let revision = new.nodes[0].client().read("b").expect("an answer").revision();
        let revision = revision.expect("a revision");
        assert!(seen.iter().all(|(other, last)| *other != id && *last < revision), "{seen:?}");
        assert!(revision < 1 << 53, "{revision} is no number to every program");
        let since = seen.last().expect("the old one").1.max(1).to_string();
        let watch = [("last-event-id", since.as_str())];
        let mut client = new.nodes[0].client();
        let watch = client.ask("GET", "/v1/watch?prefix=", &watch, b"").expect("an answer");
        assert_eq!(watch.status, 410, "what happened since is not known here");
        // Each can be stopped and started as any other.
        new.nodes.iter_mut().for_each(Node::kill);
        new.start_all();
        assert_eq!(new.nodes[1].client().read("a").expect("an answer").text(), "1");
        seen.push((id, revision));
    }
}

#[test]
fn no_backup_is_restored_while_the_settings_name_the_old_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let old = Cluster::start(1, "");
    let backup = old.nodes[0].client().get("/v1/backup").expect("an answer").body;
    fs::write(dir.path().join("b"), backup).expect("a file");
    let id = old.nodes[0].cluster_id();
    fs::write(dir.path().join("c"), format!("[cluster]\nid = \"{id}\"\n")).expect("a file");
    let refused = mmapd(&dir).args(["restore", "b", "--config", "c"]).output().expect("mmapd runs");
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(78) && said.contains("remove it"), "{refused:?}");
    assert!(!dir.path().join("data/db.mmapd").exists(), "nothing was restored");
}

#[test]
fn two_lists_of_members_for_one_restore_are_shown() {
    let old = Cluster::start(1, "");
    let backup = old.nodes[0].client().get("/v1/backup").expect("an answer").body;
    let mut new = Cluster::new(2, "");
    let peers = ["--peer", "1=http://127.0.0.1:1", "--peer", "2=http://127.0.0.1:2"];
    restore(&new.nodes[0], &backup, &[&peers[..], &["--advertise", "http://127.0.0.1:1"]].concat());
    new.nodes[0].spawn();
    assert_eq!(new.nodes[0].exit_code(), Some(78));
    let said = new.nodes[0].log_tail();
    assert!(said.contains("for the members 1=http://127.0.0.1:1, 2=http://127.0.0.1:2"), "{said}");
}

#[test]
fn members_exchange_and_change_their_addresses() {
    let mut cluster = Cluster::start(3, "");
    is_written(&cluster.nodes[0], "a", "1");
    let urls = |client: &mut Client| {
        let members = client.get("/v1/cluster").ok()?.json();
        let members = members["members"].as_array()?.clone();
        Some(
            members
                .iter()
                .map(|it| it["url"].as_str().unwrap_or("").to_owned())
                .collect::<Vec<_>>(),
        )
    };
    // Two exchange theirs, and the third goes elsewhere; the lists are corrected, and removed later.
    cluster.nodes.iter_mut().for_each(Node::kill);
    let mut places: Vec<_> = cluster.nodes.iter().map(|node| node.addr).collect();
    places.swap(0, 1);
    places[2].set_port(free_port());
    let want: Vec<String> = places.iter().map(|place| format!("http://{place}")).collect();
    let peers = (1..)
        .zip(&want)
        .map(|(id, url)| format!("[[cluster.peers]]\nid = {id}\nurl = \"{url}\"\n"));
    let peers: String = peers.collect();
    for (node, place) in cluster.nodes.iter_mut().zip(&places) {
        (node.addr, node.port) = (*place, place.port());
    }
    for list in [peers.as_str(), ""] {
        for node in &mut cluster.nodes {
            node.kill();
            let text = format!(
                "[node]\nid = {}\nlisten = \"{}\"\n[storage]\ndb = \"db.mmapd\"\nlog = \"log\"\n{list}",
                node.id, node.addr
            );
            fs::write(node.dir.join("node.toml"), text).expect("a file");
        }
        cluster.start_all();
        is_written(&cluster.nodes[2], "a", "2");
        for node in &cluster.nodes {
            let mut client = node.client();
            wait("all are known where they are", || (urls(&mut client)? == want).then_some(()));
        }
    }
}

/// Months later somebody switches a machine on again that was replaced.
#[test]
fn a_replaced_machine_that_returns_is_a_stranger() {
    let mut cluster = Cluster::start(3, "");
    is_written(&cluster.nodes[0], "a", "1");
    cluster.settle();
    let mut old = cluster.nodes.remove(2);
    old.kill();
    let endpoint = format!("http://{}", cluster.nodes[0].addr);
    let removed = ctl(&["--endpoint", &endpoint, "member", "remove", "3"]);
    assert!(removed.status.success(), "{removed:?}");
    let (port, home) = (free_port(), old.dir.with_extension("new"));
    let listen = format!("127.0.0.1:{port}");
    let args = ["--id", "3", "--listen", &listen, "--db", "db.mmapd", "--log", "log"];
    let mut new = Node::new(3, port, &home, &[&args[..], &["--join", &endpoint]].concat());
    new.start();

    old.spawn();
    wait("the old one knows", || alarms(&old).contains("not-a-member").then_some(()));
    wait("the others hear it", || {
        alarms(&cluster.nodes[0]).contains("foreign-member").then_some(())
    });
    stays(Duration::from_secs(2), "the new one serves, and the alarm stands", || {
        let reads = new.client().read("a").is_ok_and(|reply| reply.text() == "1");
        reads && alarms(&cluster.nodes[0]).contains("foreign-member")
    });
    assert_eq!(old.client().get("/readyz").expect("an answer").status, 503);

    // The lists of the others name the old machine, and do not count.
    for node in &mut cluster.nodes {
        node.kill();
        node.start();
    }
    is_written(&cluster.nodes[0], "a", "2");
    wait("the new one follows", || (new.client().read("a").ok()?.text() == "2").then_some(()));
}

#[test]
fn a_single_node_with_data_rejects_a_member_list_until_its_members_have_joined() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [free_port(), free_port()];
    let [first_url, second_url] = ports.map(|port| format!("http://127.0.0.1:{port}"));
    let list = format!("--peer=1={first_url} --peer=2={second_url}");
    let node = |id: u64, options: &str| {
        let port = ports[usize::from(id == 2)];
        let line = format!("--id={id} --port={port} {options}");
        let args: Vec<_> = line.split_whitespace().collect();
        let mut node = Node::new(id, port, &dir.path().join(id.to_string()), &args);
        node.spawn();
        node
    };
    let mut first = node(1, "");
    is_written(&first, "a", "1");
    assert_eq!(node(1, &format!("{list} --check-config")).exit_code(), Some(78));
    first.kill();
    let mut listed = node(1, &list);
    assert_eq!(listed.exit_code(), Some(78));
    assert!(listed.log_tail().contains(&format!("--join {first_url}")), "{}", listed.log_tail());

    first.start();
    let mut second = node(2, &list);
    waits_for(&second, "--join");
    assert!(!second.log_tail().contains("volume"), "{}", second.log_tail());
    second.kill();
    let second = node(2, &format!("--join={first_url}"));
    is_written(&second, "b", "1");
    // Only the log has the new membership.
    first.kill();
    let listed = node(1, &list);
    is_written(&listed, "c", "1");
    assert_eq!(listed.client().read("a").unwrap().text(), "1");
}

#[test]
fn a_node_that_waits_for_its_peers_serves_its_pages_and_one_metric() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    fs::write(&secret, "0123456789abcdef".repeat(4)).unwrap();
    let secured = format!("[auth]\nrequired = true\npeer_secret = {secret:?}");
    for (settings, scrape_status) in [("", 200), (&secured[..], 401)] {
        let mut cluster = Cluster::new(3, settings);
        cluster.nodes[0].spawn();
        waits_for(&cluster.nodes[0], "waiting to bootstrap");
        let get = |path| cluster.nodes[0].client().get(path).unwrap();
        for path in ["/docs/", "/docs/index.css", "/ui", "/v1/openapi-app.json", "/openapi.json"] {
            assert_eq!(get(path).status, 200, "{path}");
        }
        assert_eq!(get("/health").status, 503);
        let scrape = get("/metrics");
        assert_eq!(scrape.status, scrape_status, "{}", scrape.text());
        assert_eq!(scrape.text().ends_with("\nmmapd_raft_has_leader 0\n"), scrape_status == 200);
    }
}

#[test]
fn health_says_what_a_node_waits_for_and_does_not_advise_itself() {
    let mut cluster = Cluster::new(3, "");
    let node = &mut cluster.nodes[0];
    node.spawn();
    waits_for(node, "waiting to bootstrap");
    let health = shell(&node.dir, &format!("mmapctl health --endpoint {}", node.addr)).output();
    let text = String::from_utf8(health.unwrap().stdout).unwrap();
    assert!(text.contains("no cluster yet") && !text.contains("mmapctl health"), "{text}");
}

#[test]
fn the_files_of_a_bootstrap_are_not_counted_as_maps_of_the_database() {
    // Each activation maps the database, and a new cluster may need two without a hold.
    let [single, cluster] =
        [1, 3].map(|size| Cluster::start(size, "[cluster]\nhold_upgrade = true"));
    let [single, member] = [&single.nodes[0], &cluster.nodes[0]];
    let maps = |node: &Node| metric(node.addr, r#"mmapd_mmap_remaps_total{file="db"}"#).unwrap();
    assert_eq!(maps(member), maps(single));
    let compacted = member.client().ask("POST", "/v1/admin/compact", &[], b"").unwrap();
    assert!(compacted.status == 200 && maps(member) > maps(single), "{}", compacted.text());
}

#[test]
fn the_context_of_a_single_node_learns_the_members_that_join_it() {
    let mut cluster = Cluster::start(1, "");
    let (dir, first) = (cluster.nodes[0].dir.clone(), cluster.nodes[0].addr);
    let run = |script: &str| {
        let output = shell(&dir, script).env("XDG_CONFIG_HOME", dir.join("home")).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    run(&format!("mmapctl login --endpoint {first}"));
    for id in [2, 3] {
        let port = free_port();
        let args =
            [format!("--id={id}"), format!("--port={port}"), format!("--join=http://{first}")];
        let args = args.each_ref().map(String::as_str);
        cluster.nodes.push(Node::new(id, port, &dir.with_file_name(format!("node{id}")), &args));
    }
    cluster.start_all();
    wait("an ordinary command learns them", || {
        let contexts = run("mmapctl put a 1; mmapctl context list");
        cluster.nodes.iter().all(|node| contexts.contains(&node.addr.to_string())).then_some(())
    });
    cluster.settle();
    cluster.nodes[0].kill();
    assert_eq!(run("mmapctl lock run jobs/report -- echo ran"), "ran\n");
}
