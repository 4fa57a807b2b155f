//! Copies of members' disks start beside the originals.

use std::fs;
use std::net::TcpListener;

use rustix::process::Signal;
use serde_json::{Value as Json, json};

use crate::support::process::{Cluster, Node, free_port, wait};
use crate::support::programs::{isolated, mmapctl};

/// Takes a snapshot of a running node's data, without its config file.
fn copy_data(original: &Node, copy: &Node) {
    original.signal(Signal::STOP);
    let mut command = isolated("sh");
    command.args(["-c", "cp -a db.mmapd* log \"$0\""]).arg(&copy.dir).current_dir(&original.dir);
    let status = command.status();
    original.signal(Signal::CONT);
    assert!(status.expect("a shell").success());
}

/// A copy that has no member list, and listens on a port of its own.
fn copy_of(original: &Node, name: &str) -> Node {
    let port = free_port();
    let line = format!("--id {} --listen 127.0.0.1:{port} --db db.mmapd --log log", original.id);
    let args: Vec<&str> = line.split(' ').collect();
    let copy = Node::new(original.id, port, &original.dir.with_file_name(name), &args);
    copy_data(original, &copy);
    copy
}

fn url(node: &Node) -> String {
    format!("http://{}", node.addr)
}

fn member_urls(node: &Node) -> Option<Vec<Json>> {
    let cluster = node.client().get("/v1/cluster").ok()?.json();
    Some(cluster["members"].as_array()?.iter().map(|it| it["url"].clone()).collect())
}

fn put(node: &Node, value: &str) {
    wait("a write", || {
        matches!(node.client().put("owner", value).ok()?.status, 200 | 201).then_some(())
    });
}

fn get(node: &Node) -> String {
    wait("a read", || {
        let reply = node.client().get("/v1/keys/owner").ok()?;
        (reply.status == 200).then(|| reply.text())
    })
}

#[track_caller]
fn assert_refused(copy: &mut Node, original: &Node) {
    assert_eq!(copy.exit_code(), Some(78));
    let cause = format!("a copy of node {}, which was running at {}", copy.id, url(original));
    let log = copy.log_tail();
    assert!(log.lines().last().is_some_and(|line| line.contains(&cause)), "{log}");
}

fn replace_with_listeners(cluster: &mut Cluster) -> Vec<TcpListener> {
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter().map(|node| TcpListener::bind(node.addr).expect("a free port")).collect()
}

#[track_caller]
fn assert_never_contacted(listeners: Vec<TcpListener>) {
    for listener in listeners {
        listener.set_nonblocking(true).expect("a socket");
        let accepted = listener.accept().map(|(_, from)| from).map_err(|error| error.kind());
        assert_eq!(accepted, Err(std::io::ErrorKind::WouldBlock));
    }
}

#[test]
fn a_copy_of_a_running_member_is_refused_and_stays_out() {
    let mut cluster = Cluster::start(3, "");
    put(&cluster.nodes[0], "original");
    let urls = member_urls(&cluster.nodes[0]);
    let (leader, _) = cluster.leader_after(0);
    let [leader, follower, third] = [0, 1, 2].map(|n| (leader + n) % 3);

    // The leader's copy has its own address, and the follower's advertises the original's.
    let mut moved = copy_of(&cluster.nodes[leader], "moved");
    let mut cloned = copy_of(&cluster.nodes[follower], "cloned");
    cloned.env.push(("MMAPD_NODE__ADVERTISE".into(), url(&cluster.nodes[follower]).into()));
    moved.spawn();
    cloned.spawn();
    assert_refused(&mut moved, &cluster.nodes[leader]);
    assert_refused(&mut cloned, &cluster.nodes[follower]);

    let witness = &cluster.nodes[third];
    let status = witness.status().expect("a status");
    assert_eq!(status["alarms"], json!(["duplicate-member"]));
    for (at, copy_url) in [(leader, url(&moved)), (follower, url(&cluster.nodes[follower]))] {
        let node = &cluster.nodes[at];
        let expected = json!({
            "node": node.id, "url": url(node), "duplicate_url": copy_url, "duplicate_ip": "127.0.0.1"
        });
        assert!(status["duplicates"].as_array().expect("a list").contains(&expected), "{status}");
    }
    let shown = mmapctl(url(witness)).arg("status").output().expect("it runs");
    let both = format!(
        "runs at {}. A copy of it was refused at {}",
        url(&cluster.nodes[leader]),
        url(&moved)
    );
    assert!(String::from_utf8_lossy(&shown.stdout).contains(&both), "{shown:?}");
    assert_eq!(member_urls(witness), urls);

    cluster.nodes[leader].kill();
    moved.spawn();
    assert_refused(&mut moved, &cluster.nodes[leader]);
    put(&cluster.nodes[third], "later");

    // Without the data, the marker file no longer applies.
    fs::remove_dir_all(moved.dir.join("log")).expect("a directory");
    for name in ["db.mmapd", "db.mmapd.started", "db.mmapd.founder"] {
        fs::remove_file(moved.dir.join(name)).expect(name);
    }
    let member = format!("/v1/cluster/members/{}", moved.id);
    let removed = cluster.nodes[third].client().ask("DELETE", &member, &[], b"");
    assert_eq!(removed.expect("a response").status, 200);
    moved.env.push(("MMAPD_CLUSTER__JOIN".into(), url(&cluster.nodes[third]).into()));
    moved.start();
    assert_eq!(get(&moved), "later");
}

#[test]
fn a_member_moves_away_from_a_hung_machine_which_is_refused_when_it_resumes() {
    let mut cluster = Cluster::start(3, "");
    put(&cluster.nodes[0], "original");
    let (leader, _) = cluster.leader_after(0);
    let at = (leader + 1) % 3;
    let mut moved = copy_of(&cluster.nodes[at], "moved");
    cluster.nodes[at].signal(Signal::STOP);
    moved.start();
    put(&moved, "moved");

    cluster.nodes[at].signal(Signal::CONT);
    assert_refused(&mut cluster.nodes[at], &moved);
    assert_eq!(get(&moved), "moved");
}

#[test]
fn a_copied_cluster_with_its_own_list_never_contacts_the_original() {
    let mut original = Cluster::start(3, "");
    put(&original.nodes[0], "original");
    original.settle();
    // The list of the copies lacks the third member.
    let mut copies = Cluster::new(2, "");
    original.nodes.iter().zip(&copies.nodes).for_each(|(from, to)| copy_data(from, to));
    let listeners = replace_with_listeners(&mut original);

    copies.start_all();
    assert_eq!(get(&copies.nodes[1]), "original");
    let stored = vec![url(&copies.nodes[0]).into(), url(&copies.nodes[1]).into(), json!("")];
    assert_eq!(member_urls(&copies.nodes[0]), Some(stored));
    put(&copies.nodes[0], "copy");
    copies.settle();
    for node in &mut copies.nodes {
        node.kill();
        let config = fs::read_to_string(node.dir.join("node.toml")).expect("a file");
        let (without_list, _) = config.split_once("[[cluster.peers]]").expect("a list");
        fs::write(node.dir.join("node.toml"), without_list).expect("a file");
    }
    copies.start_all();
    assert_eq!(get(&copies.nodes[1]), "copy");
    assert_never_contacted(listeners);
}

#[test]
fn members_swap_their_addresses() {
    let mut cluster = Cluster::start(3, "");
    put(&cluster.nodes[0], "before");
    cluster.settle();
    let [first, second] = [0, 1].map(|at| cluster.nodes[at].addr);
    for node in &mut cluster.nodes[..2] {
        node.kill();
        let path = node.dir.join("node.toml");
        let config = fs::read_to_string(&path).expect("a file");
        let [one, other] = [first, second].map(|addr| format!("{addr}\""));
        let config = config.replace(&one, "\0").replace(&other, &one).replace('\0', &other);
        fs::write(path, config).expect("a file");
        node.addr = if node.addr == first { second } else { first };
    }
    cluster.start_all();
    let urls: Vec<Json> = cluster.nodes.iter().map(|node| url(node).into()).collect();
    for node in &cluster.nodes {
        wait("the new addresses", || (member_urls(node)? == urls).then_some(()));
        assert_eq!(get(node), "before");
        assert_eq!(node.status().expect("a status").get("duplicates"), None);
    }
}

/// After members have joined, the order of the names no longer says which ID each has.
#[test]
fn copies_under_etcd_flags_find_each_other_whatever_their_names() {
    let mut original = Cluster::start(3, "");
    put(&original.nodes[0], "original");
    original.settle();
    let peers = ["c", "b", "a"].map(|name| (name, format!("http://127.0.0.1:{}", free_port())));
    let list =
        peers.iter().map(|(name, url)| format!("{name}={url}")).collect::<Vec<_>>().join(",");
    let copy = |(node, (name, peer)): (&Node, &(&str, String))| {
        let port = free_port();
        let line = format!(
            "etcd --name {name} --data-dir . --initial-cluster {list} --listen-peer-urls {peer} \
             --initial-advertise-peer-urls {peer} --listen-client-urls http://127.0.0.1:{port} \
             --advertise-client-urls http://127.0.0.1:{port}"
        );
        let args: Vec<&str> = line.split(' ').collect();
        let copy = Node::new(node.id, port, &node.dir.with_file_name(name), &args);
        copy_data(node, &copy);
        copy
    };
    let mut copies: Vec<Node> = original.nodes.iter().zip(&peers).map(copy).collect();
    let listeners = replace_with_listeners(&mut original);

    copies.iter_mut().for_each(Node::spawn);
    let urls: Vec<Json> = peers.iter().map(|(_, url)| json!(url)).collect();
    for copy in &copies {
        wait("the new addresses", || (member_urls(copy)? == urls).then_some(()));
        assert_eq!(get(copy), "original");
    }
    assert_never_contacted(listeners);
}
