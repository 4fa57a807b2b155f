//! A cluster of three processes for one transcript, asked through a node that does not lead.
//!
//! What is answered has to be the same, byte for byte, as from a node alone, so the cluster
//! begins as one does: the first election succeeds, in term 1, and its leader's own entry is
//! the only one in the log. If a node is too slow for that, another cluster is started.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use raft::types::{ClusterId, Membership, NodeId};
use replica::node::DataDir;
use replica::node::bootstrap::Joined;
use store::disk::LinuxDisk;

use crate::support::process::{Cluster, Node, wait};
use crate::support::timing::{no_pauses, repeat_if_too_slow};

const FOLLOWER: usize = 0;
const LEADER: usize = 1;
/// Delays the followers' first campaign. They also resend a lost read request at this interval, so
/// it must stay well below the request timeout.
const FOLLOWER_HEARTBEAT: Duration = Duration::from_secs(3);
/// The scripts call every node `x`.
const COMMON: &str = "http.hosts = 'x'\nraft.election_timeout = '5m'";

/// Three nodes, one of which leads for as long as the transcript lasts.
#[derive(Debug)]
pub(crate) struct Follower {
    cluster: Cluster,
}

impl Follower {
    /// Starts a cluster with these settings.
    pub(crate) fn start(settings: &str) -> Self {
        let (own, shared): (Vec<&str>, Vec<&str>) = settings.lines().partition(is_for_follower);
        let shared = format!("{COMMON}\n{}", shared.join("\n"));
        no_pauses();
        // The heartbeat interval determines when a node first campaigns.
        let mut cluster = repeat_if_too_slow(Duration::from_millis(100), |heartbeat| {
            let mut cluster = Cluster::new(3, &shared);
            settle_lives(&cluster);
            for (at, node) in cluster.nodes.iter().enumerate() {
                let ms = if at == LEADER { heartbeat } else { FOLLOWER_HEARTBEAT }.as_millis();
                let own = if at == FOLLOWER { own.join("\n") } else { String::new() };
                let path = node.dir.join("node.toml");
                let tables = fs::read_to_string(&path).expect("a file");
                fs::write(path, format!("raft.heartbeat = '{ms}ms'\n{own}\n{tables}"))
                    .expect("a file");
            }
            cluster.start_all();
            (cluster.leader_after(0) == (LEADER, 1) && cluster.settle() == 1).then_some(cluster)
        });
        cluster.nodes.iter_mut().for_each(Node::allow_pauses);
        Self { cluster }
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
        let joined =
            Joined { cluster: ClusterId(1), incarnation: node.id, membership: membership.clone() };
        let disk = std::sync::Arc::new(LinuxDisk::new(None));
        let dir = DataDir::unlocked(disk, &node.dir.join("db.mmapd"), &node.dir.join("log"));
        dir.join(&joined).expect("a marker");
    }
}

/// Timers and leases apply only to the node under test. The other settings apply to all.
fn is_for_follower(setting: &&str) -> bool {
    setting.starts_with("http.") || setting.starts_with("raft.")
}
