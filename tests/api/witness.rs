//! Two nodes with a witness in a directory. They run in this process, because only a node's [`Handle`]
//! can add a witness.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use credentials::Credentials;
use credentials::auth::Port;
use raft::Standing;
use raft::types::{ClusterId, Membership, NodeId};
use replica::node::bootstrap::Joined;
use replica::node::{DataDir, Handle, MemberChange, Node};
use service::Resources;
use settings::{Config, Peer};
use store::disk::LinuxDisk;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::client::runtime;
use crate::support::client::Client;
use crate::support::process::{free_port, wait};
use crate::support::timing::{DEADLINE, apply_timeouts};

struct Running {
    address: SocketAddr,
    handle: Handle,
    node: Node,
    backups: archive::BackupThreads,
    runtime: Runtime,
}

impl Running {
    fn start(config: &Config) -> Self {
        let runtime = runtime();
        let resources = Resources::new(config, Credentials::default());
        let backups = resources.backup_threads.clone();
        let address = config.node.listen;
        let node = runtime.block_on(async {
            let mut listeners = mmapd_http::connection::Listeners::default();
            let listener = tokio::net::TcpListener::bind(address).await.expect("a port");
            listeners.add(listener, Port::Shared, &resources.credentials.certificates);
            let metrics = telemetry::metrics::install();
            let node = Node::start(config, &resources.credentials, metrics).expect("a node");
            let (handle, config) = (node.handle(), config.clone());
            backups.start(&config, handle.clone()).expect("threads");
            tokio::spawn(async move {
                let (_stop, stopping) = watch::channel(false);
                mmapd::server::http::serve(listeners, handle, config, resources, stopping, None)
                    .await;
            });
            node
        });
        Self { address, handle: node.handle(), node, backups, runtime }
    }

    /// Closes the node's sockets without a handover, as the end of its process would.
    fn kill(self) {
        drop(self.runtime);
        runtime().block_on(async {
            self.node.stop().await.expect("an orderly end");
            self.backups.stop().await;
        });
    }

    fn standing(&self) -> Option<Standing> {
        self.handle.status().witness.as_ref()?.standing
    }

    fn write(&self, key: &str) {
        let put = || Client::to(self.address).put(key, key).ok();
        wait("a write", || put().filter(|reply| reply.status < 300));
    }

    fn assert_has(&self, keys: &[&str]) {
        for key in keys {
            let read = || Client::to(self.address).read(key).ok();
            let reply = wait("a read", || read().filter(|reply| reply.status != 503));
            assert_eq!(reply.text(), *key);
        }
    }
}

/// Creates the data directories of two voters.
fn configure(dir: &Path) -> [Config; 2] {
    let addresses = [1, 2].map(|id| (id, SocketAddr::from(([127, 0, 0, 1], free_port()))));
    let peers = addresses.map(|(id, address)| Peer { id, url: format!("http://{address}") });
    let urls = peers.iter().map(|peer| (NodeId(peer.id), peer.url.clone()));
    let mut membership = Membership::of(urls.collect());
    membership.incarnations = peers.iter().map(|peer| (NodeId(peer.id), peer.id)).collect();
    addresses.map(|(id, address)| {
        let home = dir.join(format!("node{id}"));
        std::fs::create_dir(&home).expect("a directory");
        let mut config = Config::default();
        apply_timeouts(&mut config);
        config.node.id = id;
        config.node.listen = address;
        config.node.advertise = format!("http://{address}");
        config.cluster.peers = peers.to_vec();
        config.storage.db = home.join("db.mmapd");
        config.storage.log = home.join("log");
        config.storage.map_max = 1 << 30;
        config.backup.url = dir.join("archive").display().to_string();
        let joined =
            Joined { cluster: ClusterId(1), incarnation: id, membership: membership.clone() };
        let disk = Arc::new(LinuxDisk::new(None));
        DataDir::unlocked(disk, &config.storage.db, &config.storage.log)
            .join(&joined)
            .expect("a marker");
        config
    })
}

/// Waits until either node may fail. Returns the leader and the follower.
fn until_paired(mut nodes: [Running; 2]) -> [Running; 2] {
    let leader = wait("the nodes pair", || {
        let [first, second] = nodes.each_ref().map(|node| node.handle.status().witness.clone());
        let witnesses = [first?, second?];
        if !witnesses.iter().all(|witness| witness.is_ready) {
            return None;
        }
        witnesses.iter().position(|witness| witness.names_both)
    });
    nodes.swap(0, leader);
    nodes
}

fn add_witness(nodes: &[Running; 2]) {
    wait("a leader with a backup adds the witness", || {
        let leader =
            nodes.iter().find(|it| it.backups.evidence().is_some_and(|it| it.restorable))?;
        let change = leader.handle.change_members(MemberChange::SetWitness(Some(7)), "", DEADLINE);
        leader.runtime.block_on(change).ok()
    });
}

#[test]
fn either_node_serves_alone_and_pairs_again() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configure(dir.path());
    let mut nodes = configs.each_ref().map(Running::start);
    add_witness(&nodes);
    nodes[0].write("paired");
    let mut keys = vec!["paired"];
    for key in ["without-leader", "without-follower"] {
        let [leader, follower] = until_paired(nodes);
        let (victim, survivor) =
            if key == "without-leader" { (leader, follower) } else { (follower, leader) };
        let config = configs.iter().find(|it| it.node.id == victim.handle.id()).unwrap();
        victim.kill();
        survivor.write(key);
        keys.push(key);
        survivor.assert_has(&keys);
        wait("the survivor is solo", || (survivor.standing()? == Standing::Solo).then_some(()));
        let returned = Running::start(config);
        returned.assert_has(&keys);
        nodes = [survivor, returned];
    }
    until_paired(nodes).into_iter().for_each(Running::kill);
}
