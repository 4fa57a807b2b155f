//! A cluster of three processes for one transcript, asked through a node that does not lead.
//!
//! What is answered has to be the same, byte for byte, as from a node alone, so the cluster
//! begins as one does: the first election succeeds, in term 1, and its leader's own entry is
//! the only one in the log. If that election times out, another cluster is started.

use std::net::SocketAddr;

use mmapd::node::DataDir;
use mmapd::node::bootstrap::Joined;
use raft::types::{Membership, NodeId};
use store::disk::LinuxDisk;

use crate::support::process::{Cluster, wait};

const TRIES: usize = 10;
const FOLLOWER: usize = 0;
const LEADER: usize = 1;
/// The heartbeat interval also determines when a node first campaigns.
const NO_CAMPAIGNS: &str = "raft.heartbeat = '1m'\nraft.election_timeout = '5m'";

/// Three nodes, one of which leads for as long as the transcript lasts.
#[derive(Debug)]
pub(crate) struct Follower {
    cluster: Cluster,
}

impl Follower {
    /// Starts a cluster with these settings.
    pub(crate) fn start(settings: &str) -> Self {
        let (own, shared): (Vec<&str>, Vec<&str>) = settings.lines().partition(is_for_follower);
        for _ in 0..TRIES {
            // The scripts call every node by this name.
            let mut cluster = Cluster::new(3, &format!("http.hosts = 'x'\n{}", shared.join("\n")));
            settle_lives(&cluster);
            for (at, node) in cluster.nodes.iter().enumerate().filter(|(at, _)| *at != LEADER) {
                let own = if at == FOLLOWER { own.join("\n") } else { String::new() };
                let path = node.dir.join("node.toml");
                let tables = std::fs::read_to_string(&path).expect("a file");
                std::fs::write(path, format!("{NO_CAMPAIGNS}\n{own}\n{tables}")).expect("a file");
            }
            cluster.start_all();
            if (cluster.leader_after(0), cluster.settle()) == ((LEADER, 1), 1) {
                return Self { cluster };
            }
        }
        panic!("the first election failed {TRIES} times");
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.cluster.nodes[FOLLOWER].addr
    }

    /// Where the leader says that it is reached.
    pub(crate) fn leader_url(&self) -> String {
        format!("http://{}", self.cluster.nodes[LEADER].addr)
    }

    /// The id of the node that is asked.
    pub(crate) fn id(&self) -> u64 {
        self.cluster.nodes[FOLLOWER].id
    }

    /// The process that is asked.
    pub(crate) fn pid(&self) -> u32 {
        self.cluster.nodes[FOLLOWER].pid()
    }

    /// Waits until the follower has applied all that the leader has, which only a read that
    /// asks for whatever there is can tell.
    pub(crate) fn catch_up(&self) {
        let applied = |at: usize| self.cluster.nodes[at].number("applied_index");
        wait("the follower catches up", || {
            let goal = applied(LEADER)?;
            (applied(FOLLOWER)? >= goal).then_some(())
        });
    }

    /// Who led at the beginning has to lead still, or the transcript shows something else.
    pub(crate) fn end(&self) {
        assert_eq!(self.cluster.leader_after(0), (LEADER, 1), "leadership moved");
    }
}

/// Nodes that were never told of each other's lives write them down first, which is an entry
/// that a node alone does not have. These know them, as nodes do that joined a cluster.
fn settle_lives(cluster: &Cluster) {
    let ids = || cluster.nodes.iter().map(|node| NodeId(node.id));
    let urls = cluster.nodes.iter().map(|node| format!("http://{}", node.addr));
    let mut membership = Membership::of(ids().zip(urls).collect());
    membership.incarnations = ids().map(|id| (id, id.0)).collect();
    for node in &cluster.nodes {
        let joined = Joined { cluster: 1, incarnation: node.id, membership: membership.clone() };
        let disk = std::sync::Arc::new(LinuxDisk::new(None));
        let dir = DataDir::unlocked(disk, &node.dir.join("db.mmapd"), &node.dir.join("log"));
        dir.join(&joined).expect("a marker");
    }
}

/// Timers and leases apply only to the node under test. The other settings apply to all.
fn is_for_follower(setting: &&str) -> bool {
    setting.starts_with("http.") || setting.starts_with("raft.")
}
