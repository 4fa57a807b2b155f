//! Sends packets to the other nodes, and reports the ones that are lost. It makes no decisions: the
//! protocol handles losses.
//!
//! Each pair of nodes has two requests at a time to `POST /v1/raft/append` in each direction: one
//! for heartbeats and responses (the control lane) and one for log entries (the bulk lane). The
//! body of each is a stream of packets that lasts for seconds. This keeps their order, and a
//! message costs one write. Messages of elections are single requests, and so are snapshots.
//!
//! Queues are bounded. A full queue means that the peer is slow or gone. Then the packet is dropped
//! and the loss reported to the protocol, so a dead peer costs no memory.
//!
//! When the wrong node responds or a peer makes no progress, all pooled connections to that peer
//! are dropped, so that the next request looks up its host again.
//!
//! Packets are never retried. If a connection breaks, its queue is dropped, and the protocol sends
//! again what is still needed.

mod bootstrap;
mod connection;
mod dialer;
mod forward;
mod identify;
pub mod inquiry;
mod join;
mod lane;
mod lost_keys;
mod probe;
mod process;
mod roster;
mod snapshot;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderName};
use tokio::sync::mpsc;

pub use bootstrap::{Asked, BootstrapClient, JoinOutcome};
pub use engine::{Channel, TransferError, WriteReceipt};
pub use forward::{ForwardPermit, RelayError, Relayed, decode_forwarded};
pub use join::{JoinError, JoinRequest, find_member_id, join};
pub use lost_keys::{RemoteKeys, Wanted, encode_found};
pub use process::{PROCESS, refusal_headers, refusal_in};
pub use roster::ROSTER;
pub use snapshot::{Incoming, IncomingError, SnapshotHead, SnapshotOutcome, split_head};

use crate::repoll::SharedTask;
use crate::tasks;
use credentials::Credentials;
use dialer::Dialer;
use engine::{Process, Refusal};
use raft::message::SnapshotMeta;
use raft::types::{ClusterId, NodeId, Term};
use settings::Config;
use store::PinnedCheckpoint;
use telemetry::logs::Trace;
use telemetry::metrics::VERSION;
use telemetry::metrics::etcd::Traffic;
use wire::Address;

/// Packets that can wait for the connection of a control lane.
const CONTROL_QUEUE: usize = 1024;
/// Packets that can wait for the connection of a bulk lane, besides `raft.max_inflight`. The core's
/// window counts queued entries as in flight, so it pauses before this queue is full.
const BULK_SLACK: usize = 256;
/// Election messages that can wait for one peer.
const VOTE_QUEUE: usize = 32;
/// Frames up to this size are copied into the header's buffer, and the sending thread writes the
/// packet itself.
const COPY_MAX: usize = 128 << 10;
/// The parts of one packet, in order.
type PacketParts = Vec<Bytes>;

/// Receives reports about the delivery of packets.
pub trait Lost: Send + Sync + 'static {
    /// Packets to `peer` were dropped.
    fn lost(&self, peer: NodeId);
    /// The address of a member leads to a node of `cluster`, which is another one.
    fn other_cluster(&self, cluster: ClusterId);
    /// A member reports that this node, or this incarnation of it, is not in its cluster.
    fn disowned(&self);
    /// A member refuses this process, because another one responds as this node.
    fn refused(&self, refusal: Refusal);
    /// A packet to `peer` was queued (`sent`) or dropped.
    fn counted(&self, peer: NodeId, sent: bool);
}

/// Connections to the other nodes.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
}

struct Inner {
    us: Address,
    /// The headers that peers read as a [`Sender`].
    introduction: HeaderMap,
    /// Each peer gets pools of its own with these credentials.
    client: Dialer,
    /// The largest window of forwarded commands.
    window_max: u32,
    /// The capacity of a bulk lane's queue.
    bulk_queue: usize,
    lost: Arc<dyn Lost>,
    runtime: tokio::runtime::Handle,
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    /// The addresses of members from the settings. Those that the cluster has recorded take
    /// precedence.
    listed: BTreeMap<NodeId, String>,
    /// Addresses at which any of the members may be.
    unnumbered: Vec<String>,
    /// The mmapd version that each peer sent last.
    versions: RwLock<BTreeMap<NodeId, String>>,
}

struct Peer {
    url: String,
    link: Arc<lane::Link>,
    control: lane::Queue,
    bulk: lane::Queue,
    vote: mpsc::Sender<PacketParts>,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peers").field("us", &self.inner.us).finish_non_exhaustive()
    }
}

/// Header on the requests of peers: the address of the sender.
const SENDER_URL: &str = "mmapd-sender-url";

/// Header on the requests of peers: the version of the sender's binary.
const SENDER_VERSION: &str = "mmapd-sender-version";
/// Longest accepted version of a sender's program.
const VERSION_MAX: usize = 64;

/// What a peer says about itself.
#[derive(Clone, Debug)]
pub struct Sender {
    pub url: Option<String>,
    pub version: Option<String>,
    pub process: Option<Process>,
    pub roster_version: Option<u64>,
}

impl Sender {
    /// Reads the headers of a request. The address is ignored unless `allows_url` accepts it.
    pub fn read(headers: &HeaderMap, allows_url: impl Fn(&str) -> bool) -> Self {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let is_valid = |url: &&str| settings::url_problem(url).is_none() && allows_url(url);
        let is_short = |version: &&str| version.len() <= VERSION_MAX;
        Self {
            url: header(SENDER_URL).filter(is_valid).map(str::to_owned),
            version: header(SENDER_VERSION).filter(is_short).map(str::to_owned),
            process: process::process_in(headers),
            roster_version: roster::roster_version_in(headers),
        }
    }

    fn headers(url: &str, process: Process) -> HeaderMap {
        let process = process.to_string();
        let headers = [(SENDER_URL, url), (SENDER_VERSION, VERSION), (PROCESS, &process)];
        let parse =
            |(name, value): (_, &str)| Some((HeaderName::from_static(name), value.parse().ok()?));
        headers.into_iter().filter_map(parse).collect()
    }
}

/// Header on the response to an election message: the cluster does not know the sender, or knows
/// another incarnation of it.
pub const STRANGER: &str = "mmapd-stranger";

/// Header on the rejection of a misdirected packet: the cluster of the node that rejects.
pub const CLUSTER: &str = "mmapd-cluster";

/// Header on relayed requests, which must not be relayed again.
pub const RELAYED: &str = "mmapd-relayed";
/// The header with the percent-encoded name of the caller whose request is relayed.
pub const AUTHOR: &str = "mmapd-author";

impl Peers {
    /// Starts without peers. Each is also looked for at the `unnumbered` addresses. Tasks run on
    /// `runtime`.
    ///
    /// # Errors
    /// The HTTP client cannot be created.
    pub fn new(
        us: Address,
        process: Process,
        config: &Config,
        unnumbered: Vec<String>,
        credentials: &Credentials,
        lost: Arc<dyn Lost>,
        runtime: tokio::runtime::Handle,
    ) -> Result<Self, reqwest::Error> {
        let introduction = Sender::headers(&config.node.advertise, process);
        let client = Dialer::new(credentials)?;
        let (peers, versions) = (RwLock::default(), RwLock::default());
        let listed = config.members().into_iter().map(|(id, url)| (NodeId(id), url)).collect();
        let window_max = config.limits.connections / 10;
        let inner = Inner {
            us,
            introduction,
            client,
            window_max,
            bulk_queue: config.raft.max_inflight as usize + BULK_SLACK,
            lost,
            runtime,
            peers,
            listed,
            unnumbered,
            versions,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Adds the peer `id`, or changes its address to `url`.
    pub fn add(&self, id: NodeId, url: &str) {
        let url = url.trim_end_matches('/').to_owned();
        let link = Arc::new(lane::Link::new(id, &self.inner.client, self.inner.window_max));
        let (vote, vote_queue) = mpsc::channel(VOTE_QUEUE);
        let lane = lane::Lane {
            peer: id,
            urls: self.candidate_urls(id, &url),
            cluster: self.inner.us.cluster,
            link: Arc::clone(&link),
            introduction: self.inner.introduction.clone(),
            lost: self.inner.lost.clone(),
        };
        let [control, bulk] =
            [(Channel::Control, CONTROL_QUEUE), (Channel::Bulk, self.inner.bulk_queue)].map(
                |(channel, capacity)| {
                    let ((packets, queue), task) =
                        (mpsc::channel(capacity), Arc::<SharedTask>::default());
                    tasks::spawn_on(
                        &self.inner.runtime,
                        lane.clone().run(channel, queue, Arc::clone(&task)),
                    );
                    lane::Queue { packets, task }
                },
            );
        tasks::spawn_on(&self.inner.runtime, lane.run_votes(vote_queue));
        let peer = Peer { url, link, control, bulk, vote };
        self.write().insert(id, Arc::new(peer));
    }

    /// All URLs where a peer may be, the likeliest first. The settings may have a newer one than
    /// the cluster, if all members have moved at once. While a cluster moves between http and
    /// https, each port may use either.
    fn candidate_urls(&self, id: NodeId, url: &str) -> Vec<String> {
        let mut candidate_urls = vec![url.to_owned()];
        candidate_urls.extend(self.inner.listed.get(&id).cloned());
        candidate_urls.extend(self.inner.unnumbered.iter().cloned());
        let identity = self.inner.client.certificates.now();
        if identity.is_some_and(|identity| identity.also_plain()) {
            for candidate in candidate_urls.clone() {
                let other = match candidate.strip_prefix("http://") {
                    Some(rest) => format!("https://{rest}"),
                    None => candidate.replacen("https://", "http://", 1),
                };
                candidate_urls.push(other);
            }
        }
        let mut seen = BTreeSet::new();
        candidate_urls.retain(|candidate| seen.insert(candidate.clone()));
        candidate_urls
    }

    /// Records what a peer says about itself. If this node has no address for it, it uses the one
    /// from the peer: a node with an old configuration may get messages from a leader that it does
    /// not know. The node itself decides whether to accept a new address of a known member.
    pub fn learn(&self, id: NodeId, sender: Sender) {
        let Sender { url, version, .. } = sender;
        if let Some(url) = url.filter(|_| id != self.inner.us.node && self.peer(id).is_none()) {
            self.add(id, &url);
        }
        let mut versions = self.inner.versions.write().unwrap_or_else(PoisonError::into_inner);
        versions.extend(version.map(|version| (id, version)));
    }

    /// The mmapd version that a peer sent last.
    #[must_use]
    pub fn version(&self, id: NodeId) -> Option<String> {
        self.inner.versions.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned()
    }

    /// Queues one packet, given as its parts. This never waits.
    pub fn send(&self, to: NodeId, channel: Channel, head: Vec<u8>, frames: Vec<Bytes>) {
        let Some(peer) = self.peer(to) else { return };
        // An empty append only asks whether the entries before it have arrived, and is repeated at the
        // next heartbeat. On a narrow link, these would fill the queue, and count as a loss.
        if channel == Channel::Bulk && frames.is_empty() && peer.bulk.has_backlog() {
            return;
        }
        let packet = packet_parts(head, frames);
        let bytes = packet.iter().map(Bytes::len).sum();
        let is_queued = match channel {
            Channel::Control => peer.control.push(packet),
            Channel::Bulk => peer.bulk.push(packet),
            Channel::Vote => peer.vote.try_send(packet).is_ok(),
        };
        self.inner.lost.counted(to, is_queued);
        if is_queued {
            Traffic::To(to.0).count(bytes);
        }
        if !is_queued && channel == Channel::Bulk {
            self.inner.lost.lost(to);
        }
    }

    #[must_use]
    pub fn url(&self, id: NodeId) -> Option<String> {
        self.peer(id).map(|peer| peer.url.clone())
    }

    /// Checks that member `id` of this cluster answers at `url`.
    ///
    /// # Errors
    /// Who or what is at that address, for the operator.
    pub async fn check_address(&self, id: NodeId, url: &str) -> Result<(), String> {
        identify::check(&self.inner.client.separate(), url, self.inner.us.cluster, id).await
    }

    /// Why the last attempt to reach a peer failed, unless a later one succeeded.
    #[must_use]
    pub fn last_error(&self, id: NodeId) -> Option<String> {
        self.peer(id)?.link.last_error()
    }

    /// The peers that have responded with 401 since the last call.
    #[must_use]
    pub fn take_rejections(&self) -> Vec<NodeId> {
        self.all().iter().filter_map(|peer| peer.link.take_rejection()).collect()
    }

    /// Whether the machine of `id` refuses connections, so that no process listens there.
    pub async fn is_refused(&self, id: NodeId) -> bool {
        match self.url(id) {
            Some(url) => probe::is_refused(&url).await,
            None => false,
        }
    }

    /// Relays an operator's request to another node, at the same path, and returns the response.
    pub async fn relay(
        &self,
        to: NodeId,
        method: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
        (trace, author): (Option<&Trace>, Option<&str>),
    ) -> Result<Relayed, RelayError> {
        let peer = self.peer(to).ok_or(RelayError::NotSent)?;
        let (client, url) = (&peer.link.requests, &peer.url);
        let method = Method::from_bytes(method.as_bytes()).map_err(|_| RelayError::NotSent)?;
        let request = client.request(method, format!("{url}{path}"));
        let request = client.with_sender(request, &self.inner.introduction);
        let mut request = request.timeout(timeout).header(RELAYED, "1").body(body);
        if let Some(author) = author {
            request = request.header(AUTHOR, author);
        }
        let response = client.send(to, forward::with_trace(request, trace)).await?;
        let status = response.status().as_u16();
        let content_type = response.headers().get("content-type");
        let content_type =
            content_type.and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
        let body = response.bytes().await.map_err(|_| RelayError::Lost)?;
        Ok(Relayed { status, content_type, body })
    }

    /// Sends a snapshot, and continues it after a broken connection. `resumed` counts how often.
    pub async fn send_snapshot(
        &self,
        to: NodeId,
        term: Term,
        meta: &SnapshotMeta,
        pinned: PinnedCheckpoint,
        resumed: &::metrics::Counter,
    ) -> SnapshotOutcome {
        let Some(peer) = self.peer(to) else { return SnapshotOutcome::Lost };
        // A pool of its own, so that no transfer begins on the connection of one that failed.
        let (client, us) = (&self.inner.client.separate(), self.inner.us);
        snapshot::send_snapshot(client, us, to, &peer.url, (term, meta), pinned, resumed).await
    }

    fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.inner.peers.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned()
    }

    fn all(&self) -> Vec<Arc<Peer>> {
        self.inner.peers.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, BTreeMap<NodeId, Arc<Peer>>> {
        self.inner.peers.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Joins small packets into one buffer, since a copy is cheaper than another chunk. Large frames
/// are sent from the memory map without a copy.
fn packet_parts(head: Vec<u8>, frames: Vec<Bytes>) -> PacketParts {
    let bytes: usize = frames.iter().map(Bytes::len).sum();
    if bytes > COPY_MAX {
        return std::iter::once(Bytes::from(head)).chain(frames).collect();
    }
    let mut whole = head;
    whole.reserve(bytes);
    for part in frames {
        whole.extend_from_slice(&part);
    }
    vec![whole.into()]
}
