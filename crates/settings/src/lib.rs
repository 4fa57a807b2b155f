//! The settings: their types and defaults, how they are loaded, and how they are checked.
//!
//! The comment of a field explains its setting to users. `config.toml` has its first paragraph, the
//! tables of `docs/configuration.md` have all of it, and both have the default. A test writes them
//! (`UPDATE=1 cargo test --lib manual`). [`load`] merges the layers: defaults, files in order,
//! environment, and flags. It checks the result once, and no later code checks it again. Any
//! mistake becomes one [`ConfigError`] that names the file, variable or flag, the key, and the
//! remedy.
//!
//! To change settings while the process runs, `cli` loads them again.

#![forbid(unsafe_code)]

mod address;
mod check;
mod load;
#[cfg(test)]
mod manual;
mod paths;
mod peers;
mod spelling;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing::level_filters::LevelFilter;

use credentials::tls::Tls;
use telemetry::logs::Filter;

use api::units;
pub use api::{parse_duration, parse_size, show_duration, show_size};
pub use check::url_problem;
pub use load::{Flag, FlagKind, Loaded, Sources, load};

/// Why the settings cannot be used, as a complete message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub(crate) String);

/// All settings, checked.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The identity and the addresses of this node.
    pub node: Node,
    /// The paths and sizes of the stored data.
    pub storage: Storage,
    /// The members of the cluster.
    pub cluster: Cluster,
    /// Times and sizes of the consensus protocol.
    pub raft: Raft,
    /// Limits for clients.
    pub limits: Limits,
    /// Streams of changes.
    pub watch: Watch,
    /// The API of etcd.
    pub etcd: Etcd,
    /// Connections of clients and peers.
    pub http: Http,
    /// Logs.
    pub log: Log,
    /// Authentication and authorisation.
    pub auth: Auth,
    /// The paths of certificates.
    pub tls: TlsFiles,
}

/// `[node]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// Id of this node, from 1 on, unique in the cluster.
    ///
    /// Never give the id of one machine's data to another.
    #[serde(deserialize_with = "spelling::number")]
    pub id: u64,
    /// Address and port to bind. An address that other machines reach needs [tokens and a secret,
    /// or TLS](security.md#protect-a-node).
    #[serde(deserialize_with = "address::required")]
    pub listen: SocketAddr,
    /// URL at which other nodes and clients reach this node. If empty: what `cluster.peers` says,
    /// else `listen`.
    pub advertise: String,
}

/// `[storage]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Storage {
    /// The database file.
    pub db: PathBuf,
    /// The directory of the log, which nothing else may use.
    pub log: PathBuf,
    /// Size of one log file: 64KiB to 1GiB, a multiple of 4KiB. The node removes whole files.
    ///
    /// Entries that do not fit get a larger file.
    #[serde(with = "units::size")]
    pub segment: u64,
    /// Size that the database may reach. Beyond it writes get 507; reads and deletes still work.
    #[serde(with = "units::size")]
    pub quota: u64,
    /// Address space reserved for the database, so that it is mapped only once. It costs no memory.
    ///
    /// Lower it where `ulimit -v` is set; a node that does not start then says how far.
    #[serde(with = "units::size")]
    pub map_max: u64,
    /// The database is made durable (a checkpoint) after this much applied log.
    #[serde(with = "units::size")]
    pub checkpoint_log: u64,
    /// A checkpoint is also made this long after the first change that no checkpoint has.
    ///
    /// See [checkpoints](#checkpoints).
    #[serde(with = "units::duration")]
    pub checkpoint_interval: Duration,
    /// Log kept behind a checkpoint, so that followers that were away briefly need no snapshot.
    ///
    /// For a member that gets a snapshot, the log keeps what follows it, until that takes half as
    /// much room as is free.
    #[serde(with = "units::size")]
    pub log_retain: u64,
    /// Past changes to keep, for watches that resume and reads of the past.
    ///
    /// The leader's value counts. History is not part of the quota.
    #[serde(deserialize_with = "spelling::number")]
    pub history: u64,
    /// Size of these changes.
    ///
    /// The leader's value counts. Beyond 64MiB the history takes no more space than is still free
    /// on its disk.
    #[serde(with = "units::size")]
    pub history_bytes: u64,
    /// Younger changes are kept beyond `storage.history`, as far as `storage.history_bytes` allows.
    ///
    /// The leader's value counts. `0s`: only the number and the size count.
    #[serde(with = "units::duration")]
    pub history_age: Duration,
    /// Whether the three settings above trim the history. If not, only clients do, as with etcd.
    ///
    /// The leader's value counts. The history is still trimmed when the disk runs low.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub auto_compaction: bool,
    /// How long the outcome of a request with an `Idempotency-Key` is kept, at most 366d.
    ///
    /// The leader's value counts.
    #[serde(with = "units::duration")]
    pub idempotency_window: Duration,
    /// Size of these outcomes.
    ///
    /// The [owner](security.md#owners) whose outcomes take the most loses the oldest ones first.
    /// The leader's value counts.
    #[serde(with = "units::size")]
    pub idempotency_bytes: u64,
    /// How long after the start, and after each pass, the node reads all of its files and compares
    /// them with their checksums. `0s`: never.
    #[serde(with = "units::duration")]
    pub scrub_interval: Duration,
    /// Bytes a second that it reads then, at least 64KiB.
    #[serde(with = "units::size")]
    pub scrub_rate: u64,
}

/// `[cluster]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Nodes of clusters with different names refuse each other's messages.
    ///
    /// It counts when several nodes found a cluster, not later.
    pub name: String,
    /// The cluster that this node belongs to, as `mmapctl cluster id` prints it.
    ///
    /// With the data of another cluster, or with none, the node serves nobody.
    pub id: String,
    /// The members that found the cluster, this node included; the same list on every node:
    /// `[{id = 1, url = "http://10.0.0.1:3001"}, ...]`.
    ///
    /// Once `cluster.id` is set, remove it. Without a list the node is a cluster of its own.
    #[serde(deserialize_with = "peers::deserialize")]
    pub peers: Vec<Peer>,
    /// Members of a running cluster, separated by commas.
    ///
    /// A node without data asks them to take it in. It counts only then.
    #[serde(deserialize_with = "spelling::list")]
    pub join: String,
    /// A node that joins gets no vote until it is promoted.
    ///
    /// Otherwise it votes as soon as it is caught up.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub learner: bool,
    /// Keep the formats of the previous release until `mmapctl cluster upgrade --finalize`.
    ///
    /// Until then every node can be rolled back. Set it on all nodes before you upgrade them.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub hold_upgrade: bool,
}

impl Cluster {
    /// The URLs of the cluster to join.
    #[must_use]
    pub fn join_urls(&self) -> Vec<String> {
        listed(&self.join).map(|url| url.trim_end_matches('/').to_owned()).collect()
    }
}

/// An entry of `[[cluster.peers]]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Peer {
    /// The id of the member.
    pub id: u64,
    /// The URL of the member, `http://host:port`.
    pub url: String,
}

/// `[raft]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Raft {
    /// The clock of the protocol. The next two are whole numbers of ticks.
    #[serde(with = "units::exact_duration")]
    pub tick: Duration,
    /// How often a leader reports to the followers. Below a third of `raft.election_timeout`, so
    /// that one lost message starts no election.
    #[serde(with = "units::exact_duration")]
    pub heartbeat: Duration,
    /// A follower that hears no leader for this long, and up to twice as long, starts an election.
    #[serde(with = "units::exact_duration")]
    pub election_timeout: Duration,
    /// Entries in one message to a follower.
    ///
    /// A larger entry travels alone.
    #[serde(with = "units::size")]
    pub max_batch: u64,
    /// A leader with this much uncommitted refuses new writes. At least `limits.value` and 64KiB.
    #[serde(with = "units::size")]
    pub max_uncommitted: u64,
    /// Messages with entries on their way to one follower.
    #[serde(deserialize_with = "spelling::number")]
    pub max_inflight: u32,
    /// Bytes of entries on their way to one follower.
    ///
    /// A larger message travels alone.
    #[serde(with = "units::size")]
    pub max_inflight_bytes: u64,
    /// Lets the leader answer reads with `consistency=lease` without asking the others, for a
    /// little less than `raft.election_timeout` after it last heard a majority. It trusts that the
    /// clocks of the machines run evenly, so it is not safe on machines that can be paused, such as
    /// virtual ones.
    ///
    /// A leader whose process ended is then noticed only after the whole `raft.election_timeout`.
    /// The same on all nodes.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub lease: bool,
    /// How far the clocks of two nodes may run apart, at most 50.
    ///
    /// It shortens the lease.
    #[serde(deserialize_with = "spelling::number")]
    pub clock_drift_percent: u32,
}

impl Raft {
    /// [`Raft::heartbeat`] in ticks.
    #[must_use]
    pub fn heartbeat_ticks(&self) -> u32 {
        ticks(self.heartbeat, self.tick)
    }

    /// [`Raft::election_timeout`] in ticks.
    #[must_use]
    pub fn election_ticks(&self) -> u32 {
        ticks(self.election_timeout, self.tick)
    }

    /// The duration of the leader's lease. `None`: leases are disabled. It is two ticks shorter
    /// than the time in which voters promise not to elect another leader. They count one tick that
    /// came just before the heartbeat and one just after it. It is shorter still because their
    /// clocks may run faster than the leader's.
    #[must_use]
    pub fn lease_span(&self) -> Option<Duration> {
        let promised = self.election_timeout.saturating_sub(2 * self.tick);
        let share = 100 - self.clock_drift_percent.min(100);
        self.lease.then(|| promised * share / 100)
    }
}

fn ticks(span: Duration, tick: Duration) -> u32 {
    u32::try_from(span.as_millis() / tick.as_millis()).expect("checked: fits, tick is not 0")
}

/// `[limits]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Bytes of a value, at most 16MiB less 64KiB. Beyond: 413.
    #[serde(with = "units::size")]
    pub value: u64,
    /// Open connections, those of nodes included.
    ///
    /// A new one beyond that takes the place of the client that has waited longest without a
    /// complete request. If all have requests in progress, it is closed, except for a few for
    /// `/livez`, `/readyz`, `/metrics` and other nodes. See [open files](#open-files).
    #[serde(deserialize_with = "spelling::number")]
    pub connections: u32,
    /// Connections from one address (of IPv6: one /64). Raise it, or set `0` for no limit of its
    /// own, where many clients come through one proxy.
    ///
    /// Other members have no such limit.
    #[serde(deserialize_with = "spelling::number")]
    pub connections_per_address: u32,
    /// Requests in progress on one connection of HTTP/2. Further ones wait.
    ///
    /// Watches, other streams and requests that wait for a lock do not count.
    #[serde(deserialize_with = "spelling::number")]
    pub streams: u32,
    /// Requests to the data API in progress. Beyond: 429.
    #[serde(deserialize_with = "spelling::number")]
    pub in_flight: u32,
    /// Bytes of their bodies and answers in memory, until a client has its answer.
    ///
    /// One address may use three quarters. Beyond: 429, before anything is written. Writes of etcd's
    /// API wait for room first.
    #[serde(with = "units::size")]
    pub in_flight_bytes: u64,
    /// Changed pages that stay in memory while long answers are read from an older state: [listings
    /// in lines](api.md#ranges) and watches.
    ///
    /// Beyond it they read the history. One write changes several pages of 4KiB. Raise it for large
    /// listings while much is written.
    #[serde(with = "units::size")]
    pub pinned_bytes: u64,
    /// Items in one page of a listing.
    #[serde(deserialize_with = "spelling::number")]
    pub list_items: u32,
    /// Comparisons and steps of one transaction.
    #[serde(deserialize_with = "spelling::number")]
    pub txn_operations: u32,
    /// Bytes of its body, at most 12MiB.
    #[serde(with = "units::size")]
    pub txn_bytes: u64,
    /// Open watches. Beyond: 429.
    #[serde(deserialize_with = "spelling::number")]
    pub watches: u32,
    /// How long a request without `?timeout=` may take.
    #[serde(with = "units::duration")]
    pub request_timeout: Duration,
    /// The longest `?timeout=`.
    #[serde(with = "units::duration")]
    pub max_timeout: Duration,
    /// Headers of one request. Beyond: 431.
    #[serde(deserialize_with = "spelling::number")]
    pub headers: u32,
    /// Bytes of the first line and the headers, 8KiB to 1MiB. Beyond: 431.
    #[serde(with = "units::size")]
    pub header_bytes: u64,
}

/// `[watch]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Watch {
    /// How often a watch without changes reports its position.
    #[serde(with = "units::duration")]
    pub progress: Duration,
    /// Recent changes that all watches share in memory.
    ///
    /// A slower watch reads the history, which costs it time and the node no memory.
    #[serde(with = "units::size")]
    pub recent: u64,
    /// A client that reads nothing for this long, while there is something to read, is
    /// disconnected.
    #[serde(with = "units::duration")]
    pub patience: Duration,
}

/// `[etcd]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Etcd {
    /// Whether the node speaks [etcd's API](etcd.md) and HTTP/2.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub enabled: bool,
    /// Open streams of that API, such as those for watches and for renewals of leases.
    #[serde(deserialize_with = "spelling::number")]
    pub streams: u32,
    /// Bytes of keys and values that wait for its clients, at most 2GiB.
    ///
    /// A range, or a revision in a watch, is one message. So this is also the largest one.
    #[serde(with = "units::size")]
    pub answer_bytes: u64,
}

/// `[http]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Http {
    /// How long the headers of a request may take to arrive.
    #[serde(with = "units::duration")]
    pub header_timeout: Duration,
    /// How long its body may take.
    #[serde(with = "units::duration")]
    pub body_timeout: Duration,
    /// A client that reads nothing of its answer for this long is disconnected.
    ///
    /// For watches `watch.patience` counts. See [slow clients](#slow-clients).
    #[serde(with = "units::duration")]
    pub write_timeout: Duration,
    /// How long a connection may wait for its next request.
    ///
    /// It must be longer than a load balancer in front keeps its connections, or requests fail now
    /// and then; the usual ones keep them for 1 to 10 minutes.
    #[serde(with = "units::duration")]
    pub idle_timeout: Duration,
    /// How long requests may take to finish after SIGTERM.
    #[serde(with = "units::duration")]
    pub drain_timeout: Duration,
    /// Threads that serve clients, at most 1024. `0`: one for each processor.
    ///
    /// Traffic between nodes has two threads of its own.
    #[serde(deserialize_with = "spelling::number")]
    pub workers: usize,
    /// Address and port for `/livez`, `/readyz` and `/metrics` alone.
    ///
    /// See [probes](#probes).
    #[serde(with = "address")]
    pub probe_listen: Option<SocketAddr>,
    /// The names by which clients address this node, separated by commas.
    ///
    /// See [names](security.md#names-of-a-node).
    #[serde(deserialize_with = "spelling::list")]
    pub hosts: String,
}

impl Http {
    /// The names in `hosts`.
    #[must_use]
    pub fn host_names(&self) -> Vec<String> {
        listed(&self.hosts).map(str::to_owned).collect()
    }
}

/// The entries of a list with commas.
fn listed(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// `[auth]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Auth {
    /// The file of tokens and roles. If empty, every client may do everything.
    pub tokens: PathBuf,
    /// The file with the secret by which nodes know each other.
    pub peer_secret: PathBuf,
    /// Listens beyond this machine although tokens or a secret are missing. Every client that
    /// reaches the port can then do everything.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub open: bool,
}

/// `[tls]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsFiles {
    /// The certificate of this node and its intermediates, in PEM. If empty, there is no TLS. It must
    /// name the host of `node.advertise`, since other nodes compare the two.
    ///
    /// With it the port speaks TLS alone, and URLs begin with `https`.
    pub cert: PathBuf,
    /// Its key, in PEM.
    pub key: PathBuf,
    /// The authority that signs the certificates of this cluster's nodes, and no others unless
    /// `tls.names` is set.
    pub ca: PathBuf,
    /// The names in the certificates of [nodes](security.md#nodes), separated by commas. If empty,
    /// every certificate of `tls.ca` is that of a node.
    #[serde(deserialize_with = "spelling::list")]
    pub names: String,
    /// The port answers plain HTTP too, while a cluster [moves from http to
    /// https](operations.md#move-from-http-to-https).
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub also_plain: bool,
}

impl TlsFiles {
    /// The names in `names`.
    #[must_use]
    pub fn node_names(&self) -> Vec<String> {
        listed(&self.names).map(str::to_owned).collect()
    }

    /// Whether TLS is used.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.cert.as_os_str().is_empty()
    }

    /// The scheme of this node's URL.
    #[must_use]
    pub fn scheme(&self) -> &'static str {
        if self.is_on() { "https" } else { "http" }
    }

    /// Whether nodes may have a URL with this scheme.
    #[must_use]
    pub fn allows(&self, url: &str) -> bool {
        let scheme = url.split_once("://").map(|(scheme, _)| scheme);
        scheme == Some(self.scheme()) || (self.also_plain && scheme == Some("http"))
    }
}

/// `[log]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// `error`, `warn`, `info`, `debug` or `trace`.
    #[serde(deserialize_with = "spelling::name")]
    pub level: Level,
    /// `text`, or `json` for one object a line. Both go to standard error.
    #[serde(deserialize_with = "spelling::name")]
    pub format: Format,
    /// The [audit log](metrics.md#audit-log). If empty, there is none.
    pub audit: PathBuf,
    /// The audit log records reads too.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub audit_reads: bool,
    /// A node refuses changes (503 `not-audited`) while it cannot write its audit log.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub audit_required: bool,
}

/// The severity of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// A failure that should not happen.
    Error,
    /// Something unusual that the process can handle.
    #[serde(alias = "warning")]
    Warn,
    /// Important events.
    #[default]
    Info,
    /// Single steps.
    Debug,
    /// All details.
    Trace,
}

impl Level {
    /// The name in the settings.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }

    /// A filter for lines of this level and more severe ones.
    #[must_use]
    pub fn filter(self) -> Filter {
        Filter::all(match self {
            Self::Error => LevelFilter::ERROR,
            Self::Warn => LevelFilter::WARN,
            Self::Info => LevelFilter::INFO,
            Self::Debug => LevelFilter::DEBUG,
            Self::Trace => LevelFilter::TRACE,
        })
    }
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Text for people.
    #[default]
    Text,
    /// One JSON object on each line.
    Json,
}

impl Config {
    /// The initial members of the cluster by id. Without `cluster.peers`, that is this node.
    #[must_use]
    pub fn members(&self) -> BTreeMap<u64, String> {
        if self.cluster.peers.is_empty() {
            return BTreeMap::from([(self.node.id, self.node.advertise.clone())]);
        }
        self.cluster.peers.iter().map(|peer| (peer.id, peer.url.clone())).collect()
    }

    /// The settings that name a file or a folder, and what they say.
    #[must_use]
    pub fn paths(&self) -> [(&'static str, &Path); 8] {
        let Self { storage, log, auth, tls, .. } = self;
        [
            ("storage.db", &storage.db),
            ("storage.log", &storage.log),
            ("log.audit", &log.audit),
            ("auth.tokens", &auth.tokens),
            ("auth.peer_secret", &auth.peer_secret),
            ("tls.cert", &tls.cert),
            ("tls.key", &tls.key),
            ("tls.ca", &tls.ca),
        ]
    }

    fn paths_mut(&mut self) -> [(&'static str, &mut PathBuf); 8] {
        let Self { storage, log, auth, tls, .. } = self;
        [
            ("storage.db", &mut storage.db),
            ("storage.log", &mut storage.log),
            ("log.audit", &mut log.audit),
            ("auth.tokens", &mut auth.tokens),
            ("auth.peer_secret", &mut auth.peer_secret),
            ("tls.cert", &mut tls.cert),
            ("tls.key", &mut tls.key),
            ("tls.ca", &mut tls.ca),
        ]
    }

    /// Whether both clients and nodes have to authenticate.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        !self.auth.tokens.as_os_str().is_empty() && self.knows_nodes()
    }

    /// Whether nodes may have a URL with this scheme, according to the current certificates.
    #[must_use]
    pub fn allows_url(&self, certificates: &Tls, url: &str) -> bool {
        // A reload can change `tls.also_plain`.
        let also_plain = certificates.now().is_some_and(|identity| identity.also_plain());
        TlsFiles { also_plain, ..self.tls.clone() }.allows(url)
    }

    /// Whether the settings name other members than this node.
    #[must_use]
    pub fn names_others(&self) -> bool {
        self.cluster.peers.len() > 1 || !self.cluster.join.is_empty()
    }

    /// Whether the settings prepare this node for connections from other nodes.
    #[must_use]
    pub fn is_networked(&self) -> bool {
        let derived = format!("{}://{}", self.tls.scheme(), self.node.listen);
        self.node.advertise != derived || !self.node.listen.ip().is_loopback() || self.knows_nodes()
    }

    /// Whether nodes authenticate, with a secret or with certificates.
    fn knows_nodes(&self) -> bool {
        [&self.auth.peer_secret, &self.tls.ca].iter().any(|path| !path.as_os_str().is_empty())
    }

    /// Records the port that the system chose, if `node.listen` has port 0.
    pub fn bound_to(&mut self, address: SocketAddr) {
        let scheme = self.tls.scheme();
        let derived = self.node.advertise == format!("{scheme}://{}", self.node.listen);
        self.node.listen = address;
        if derived {
            self.node.advertise = format!("{scheme}://{address}");
        }
    }
}

impl Default for Node {
    fn default() -> Self {
        Self { id: 1, listen: SocketAddr::from(([127, 0, 0, 1], 3001)), advertise: String::new() }
    }
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            db: "data/db.mmapd".into(),
            log: "data/log".into(),
            segment: 16 << 20,
            quota: 2 << 30,
            map_max: 64 << 30,
            checkpoint_log: 128 << 20,
            checkpoint_interval: Duration::from_secs(30),
            log_retain: 64 << 20,
            history: 100_000,
            history_bytes: 1 << 30,
            auto_compaction: true,
            history_age: Duration::from_mins(10),
            idempotency_window: Duration::from_hours(24),
            idempotency_bytes: 64 << 20,
            scrub_interval: Duration::from_hours(24),
            scrub_rate: 8 << 20,
        }
    }
}

impl Default for Raft {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(25),
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_millis(500),
            max_batch: 1 << 20,
            max_uncommitted: 64 << 20,
            max_inflight: 64,
            max_inflight_bytes: 16 << 20,
            lease: false,
            clock_drift_percent: 5,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            value: 8 << 20,
            connections: 10_000,
            connections_per_address: 8000,
            streams: 1024,
            in_flight: 4096,
            in_flight_bytes: 64 << 20,
            pinned_bytes: 64 << 20,
            list_items: 1000,
            txn_operations: 1024,
            txn_bytes: 8 << 20,
            watches: 131_072,
            request_timeout: Duration::from_secs(5),
            max_timeout: Duration::from_mins(1),
            headers: 64,
            header_bytes: 32 << 10,
        }
    }
}

impl Default for Watch {
    fn default() -> Self {
        Self {
            progress: Duration::from_secs(10),
            recent: 16 << 20,
            patience: Duration::from_secs(30),
        }
    }
}

impl Default for Etcd {
    fn default() -> Self {
        Self { enabled: true, streams: 131_072, answer_bytes: 512 << 20 }
    }
}

impl Default for Http {
    fn default() -> Self {
        Self {
            header_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(30),
            write_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_mins(11),
            drain_timeout: Duration::from_secs(10),
            workers: 0,
            probe_listen: None,
            hosts: String::new(),
        }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self {
            level: Level::Info,
            format: Format::Text,
            audit: PathBuf::new(),
            audit_reads: false,
            audit_required: false,
        }
    }
}
