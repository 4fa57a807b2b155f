//! The settings: their types and defaults, how they are loaded, and how they are checked.
//!
//! The comment of a field explains its setting to users. `config.toml` has all of it, the tables of
//! `docs/configuration.md` have its first paragraph, and both have the default. A test writes them
//! (`UPDATE=1 cargo test --lib manual`). [`load`] merges the layers: defaults, files in order,
//! environment, and flags. It checks the result once, and no later code checks it again. Any
//! mistake becomes one [`ConfigError`] that names the file, variable or flag, the key, and the
//! remedy.
//!
//! To change settings while the process runs, `cli` loads them again. [`cluster`] declares the
//! settings that the cluster can store, and overlays their values.

#![forbid(unsafe_code)]

mod address;
mod changes;
mod check;
pub mod cluster;
pub mod etcd;
mod hazards;
pub mod includes;
mod listeners;
mod load;
#[cfg(test)]
mod manual;
mod paths;
mod peers;
mod policies;
mod recover;
mod spelling;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing::level_filters::LevelFilter;

use credentials::pki::Hosts;
use credentials::tls::Tls;
use telemetry::logs::Filter;

use api::units;
pub use api::{parse_duration, parse_size, show_duration, show_size};
pub use check::{MEMORY_MIN, url_problem};
pub use listeners::ListenUrl;
pub use load::{Flag, FlagKind, Loaded, Sources, environment, load, load_with};
pub use policies::{JoinRole, MemberStart, PeerPort, Policies, ProbeMetrics};
pub use recover::{Recover, RecoverPoint};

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
    /// Separate ports for clients.
    pub clients: Clients,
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
    /// Continuous backups.
    pub backup: Backup,
}

/// `[node]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// This node's ID: 1 or higher, unique in the cluster.
    ///
    /// Never reuse an ID for another machine's data.
    #[serde(deserialize_with = "spelling::number")]
    pub id: u64,
    /// Address and port to bind. A non-loopback address requires
    /// [authentication](security.md#protect-a-node).
    ///
    /// Both clients and nodes must authenticate. TLS alone is not enough.
    #[serde(deserialize_with = "address::required")]
    pub listen: SocketAddr,
    /// URL at which other nodes and clients reach this node.
    ///
    /// Defaults to this node's entry in `cluster.peers`, or else to `node.listen`.
    pub advertise: String,
    /// Further addresses to bind, comma-separated.
    #[serde(with = "listeners::commas")]
    pub also_listen: Vec<SocketAddr>,
    /// This member's name in `etcdctl member list`.
    ///
    /// Defaults to `node` followed by its ID.
    pub name: String,
}

/// `[clients]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Clients {
    /// Comma-separated URLs to bind for clients, such as `https://10.0.0.1:2379`.
    ///
    /// If set, `node.listen`, `node.advertise` and `[tls]` describe a separate peer port.
    #[serde(with = "listeners::commas")]
    pub listen: Vec<ListenUrl>,
    /// Comma-separated URLs at which clients reach this node. Defaults to `clients.listen`.
    #[serde(deserialize_with = "spelling::list")]
    pub advertise: String,
    /// PEM file with the certificate for the `https` URLs.
    pub cert: PathBuf,
    /// PEM file with that certificate's private key.
    pub key: PathBuf,
    /// PEM file with a CA. If set, the `https` URLs require a client certificate signed by it.
    pub ca: PathBuf,
    /// With `clients.ca`, a client without a token acts as the user in its certificate's CN.
    ///
    /// If `false`, users need their password. Certificates that are listed in `auth.tokens` keep
    /// their roles.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub cert_login: bool,
}

impl Default for Clients {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            advertise: String::new(),
            cert: PathBuf::new(),
            key: PathBuf::new(),
            ca: PathBuf::new(),
            cert_login: true,
        }
    }
}

/// `[storage]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Storage {
    /// Path of the database file.
    pub db: PathBuf,
    /// Directory for the Raft log. Nothing else may use it.
    pub log: PathBuf,
    /// Size of a log file: 64KiB to 1GiB, a multiple of 4KiB.
    ///
    /// The log is trimmed by whole segments. Entries that do not fit get a larger segment.
    #[serde(with = "units::size")]
    pub segment: u64,
    /// Maximum database size, excluding the history. Above it, only reads and deletes work.
    ///
    /// Other writes fail with 507.
    #[serde(with = "units::size")]
    pub quota: u64,
    /// Space for [one caller's](sharing.md#fair-shares) leases, locks and lock waiters. `0` means
    /// 1/16 of `storage.quota`, but at least 100,000 leases.
    #[serde(with = "units::size")]
    pub lease_bytes: u64,
    /// Virtual address space reserved for the database. It caps `storage.quota`.
    ///
    /// It uses no memory. Lower it if `ulimit -v` is set; the startup error suggests a value.
    #[serde(with = "units::size")]
    pub map_max: u64,
    /// Flush the database (a checkpoint) after this much log. Affects startup time, never
    /// durability.
    ///
    /// Many modified pages also trigger a checkpoint.
    #[serde(with = "units::size")]
    pub checkpoint_log: u64,
    /// Maximum time between a change and the next checkpoint.
    #[serde(with = "units::duration")]
    pub checkpoint_interval: Duration,
    /// Log retained after a checkpoint. The leader [retains more](capacity.md#absent-members) for absent
    /// members, unless this is `0B`.
    ///
    /// While a member receives a snapshot, later entries are retained too, up to half of the free
    /// disk space.
    #[serde(with = "units::size")]
    pub log_retain: u64,
    /// How many log segments beyond `log_retain` fit in the limit on open files. This is no setting.
    #[serde(skip)]
    pub extra_segments: u64,
    /// Number of past changes to [retain](api.md#retention).
    ///
    /// They serve to resume watches and read old revisions. The leader's setting applies
    /// cluster-wide.
    #[serde(deserialize_with = "spelling::number")]
    pub history: u64,
    /// Maximum size of the history.
    ///
    /// The leader's setting applies cluster-wide. Above 64MiB, the history is also limited to the
    /// disk's remaining free space.
    #[serde(with = "units::size")]
    pub history_bytes: u64,
    /// Retain younger changes even beyond `storage.history`.
    ///
    /// `storage.history_bytes` still applies. The leader's setting applies cluster-wide. `0s`: only
    /// the count and size limits apply.
    #[serde(with = "units::duration")]
    pub history_age: Duration,
    /// Trim the history automatically. If false, clients must trim it, as with etcd.
    ///
    /// The leader's setting applies cluster-wide. The history is still trimmed when disk space runs
    /// low.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub auto_compaction: bool,
    /// How long [retries](api.md#retry-safely) return the original result, at most 366d.
    ///
    /// The leader's setting applies cluster-wide.
    #[serde(with = "units::duration")]
    pub idempotency_window: Duration,
    /// Space for those results. The owner using the most loses its oldest first, but none younger than
    /// two minutes.
    ///
    /// The leader's setting applies cluster-wide.
    #[serde(with = "units::size")]
    pub idempotency_bytes: u64,
    /// Time between [scrubs](operations.md#scrub-the-disk), which verify all checksums. `0s`
    /// disables them.
    ///
    /// The first scrub begins this long after startup.
    #[serde(with = "units::duration")]
    pub scrub_interval: Duration,
    /// Bytes per second that a scrub reads, at least 64KiB.
    #[serde(with = "units::size")]
    pub scrub_rate: u64,
}

/// `[cluster]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Nodes with different cluster names reject each other's messages.
    ///
    /// Used only when several nodes bootstrap a cluster.
    pub name: String,
    /// [Expected cluster ID](own-ca.md#pin-the-cluster-id), as printed by `mmapctl cluster id`.
    ///
    /// A node with another cluster's data, or with no data, rejects all requests.
    pub id: String,
    /// [Initial members](own-ca.md#bootstrap-the-cluster), including this node. If empty, the node
    /// forms a single-node cluster.
    ///
    /// Use the same list on every node: `[{id = 1, url = "http://10.0.0.1:3001"}, ...]`, or
    /// `[[cluster.peers]]` tables. Remove it once `cluster.id` is set.
    #[serde(deserialize_with = "peers::deserialize")]
    pub peers: Vec<Peer>,
    /// Treat `cluster.peers` as the [desired members](automatic.md).
    ///
    /// An empty node then bootstraps, joins or replaces its former self. Keep the list.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub automatic: bool,
    /// With `cluster.automatic`, [recover](automatic.md#recovery) this cluster: `ID:TERM` or `ID@POINT`.
    pub recover: String,
    /// Comma-separated URLs of members to contact when joining. Ignored once the node has data.
    #[serde(deserialize_with = "spelling::list")]
    pub join: String,
    /// Join as a non-voting learner until promoted.
    ///
    /// Otherwise the node becomes a voter as soon as it has caught up.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub learner: bool,
    /// [Allow a rollback](operations.md#roll-back-an-upgrade) until
    /// `mmapctl cluster upgrade --finalize`.
    ///
    /// The cluster keeps its feature version and formats. Set it on all nodes before you
    /// upgrade them.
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
    /// Timer resolution. The next two settings must be multiples of it.
    #[serde(with = "units::exact_duration")]
    pub tick: Duration,
    /// Interval between the leader's heartbeats; below a third of `raft.election_timeout`.
    ///
    /// One lost message then does not trigger an election.
    #[serde(with = "units::exact_duration")]
    pub heartbeat: Duration,
    /// Time without a leader before a follower starts an election, randomised up to twice this
    /// value.
    ///
    /// A node that has just started, or whose leader's process has exited, begins with at most five
    /// times `raft.heartbeat` instead, unless `raft.lease` is on.
    #[serde(with = "units::exact_duration")]
    pub election_timeout: Duration,
    /// Maximum size of the entries in one message to a follower.
    ///
    /// A larger entry is sent on its own.
    #[serde(with = "units::size")]
    pub max_batch: u64,
    /// Size of uncommitted entries at which the leader rejects writes.
    ///
    /// At least `limits.value` plus 64KiB.
    #[serde(with = "units::size")]
    pub max_uncommitted: u64,
    /// Maximum number of unacknowledged append messages per follower.
    #[serde(deserialize_with = "spelling::number")]
    pub max_inflight: u32,
    /// Maximum size of unacknowledged entries per follower.
    ///
    /// A larger message is sent on its own.
    #[serde(with = "units::size")]
    pub max_inflight_bytes: u64,
    /// Let the leader serve `consistency=lease` reads locally. Unsafe on machines that can be
    /// paused, such as VMs.
    ///
    /// The lease lasts slightly less than `raft.election_timeout` after the last contact with a
    /// quorum, and assumes bounded clock drift. Detecting a crashed leader then takes the full
    /// `raft.election_timeout`. Use the same value on all nodes.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub lease: bool,
    /// Maximum clock drift between two nodes, in percent, at most 50.
    ///
    /// The leader lease is shortened by this much.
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
    /// Limit on the node's anonymous [memory](sharing.md#memory), at least 160MiB. `0B`: two thirds
    /// of the cgroup's or machine's.
    ///
    /// The other limits apply within it. With `0B`, those that you set take precedence.
    #[serde(with = "units::size")]
    pub memory: u64,
    /// By how much other settings have raised the automatic `memory`. This is no setting.
    #[serde(skip)]
    pub memory_overcommit: u64,
    /// Maximum value size, at most 16MiB minus 64KiB. Larger values get 413.
    #[serde(with = "units::size")]
    pub value: u64,
    /// Open [connections](sharing.md#connections), including those from other nodes.
    #[serde(deserialize_with = "spelling::number")]
    pub connections: u32,
    /// Connections per IP address. Raise it, or disable it with `0`, behind a proxy.
    ///
    /// IPv6 addresses count per /64. Cluster members are exempt.
    #[serde(deserialize_with = "spelling::number")]
    pub connections_per_address: u32,
    /// Concurrent requests per HTTP/2 connection. Further requests wait.
    ///
    /// Watches, other streams and requests waiting for a lock do not count.
    #[serde(deserialize_with = "spelling::number")]
    pub streams: u32,
    /// Concurrent data requests. Further requests get 429.
    ///
    /// Long polls do not count.
    #[serde(deserialize_with = "spelling::number")]
    pub in_flight: u32,
    /// Memory for the bodies of in-flight requests and responses.
    ///
    /// One caller may use three quarters of it, and request bodies up to 4KiB do not count. At the
    /// limit, requests wait for three quarters of their timeout, and then get 429.
    #[serde(with = "units::size")]
    pub in_flight_bytes: u64,
    /// Memory that keeps a snapshot for [NDJSON streams](api.md#ranges) and watches. Raise it for
    /// large listings under heavy writes.
    ///
    /// Each write retains several 4KiB pages. At the limit, the readers continue from the history,
    /// and can fail as compacted.
    #[serde(with = "units::size")]
    pub pinned_bytes: u64,
    /// Items per page of a listing.
    #[serde(deserialize_with = "spelling::number")]
    pub list_items: u32,
    /// Comparisons and steps per transaction.
    #[serde(deserialize_with = "spelling::number")]
    pub txn_operations: u32,
    /// Size of a transaction's request body, at most 12MiB.
    #[serde(with = "units::size")]
    pub txn_bytes: u64,
    /// Open watches per caller. Further watches get 429.
    ///
    /// All callers together may have a seventh more.
    #[serde(deserialize_with = "spelling::number")]
    pub watches: u32,
    /// Timeout for requests without `?timeout=`.
    #[serde(with = "units::duration")]
    pub request_timeout: Duration,
    /// Maximum `?timeout=`, and the longest wait for a lock or a change.
    #[serde(with = "units::duration")]
    pub max_timeout: Duration,
    /// Headers per request.
    ///
    /// Requests with more get 431.
    #[serde(deserialize_with = "spelling::number")]
    pub headers: u32,
    /// Size of the request line and headers, 8KiB to 1MiB.
    ///
    /// Larger requests get 431.
    #[serde(with = "units::size")]
    pub header_bytes: u64,
}

/// `[backup]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backup {
    /// Destination: a bucket's URL, or a shared directory.
    ///
    /// A URL is `s3://BUCKET/PREFIX`, `az://ACCOUNT/CONTAINER/PREFIX` or `gs://BUCKET/PREFIX`.
    /// Once continuous backups have begun, only `mmapctl backups disable` ends them.
    pub url: String,
    /// The storage service's URL.
    ///
    /// Defaults to `AWS_ENDPOINT_URL` for S3, or else to the cloud's public endpoint. For Azure it
    /// includes the account, as in `https://ACCOUNT.blob.core.usgovcloudapi.net`.
    pub endpoint: String,
    /// The bucket's region.
    ///
    /// Defaults to `AWS_REGION`, `AWS_DEFAULT_REGION` or `us-east-1`.
    pub region: String,
    /// Put the bucket's name in the host name instead of the path.
    ///
    /// Setting `AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true` also enables this.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub virtual_hosted: bool,
    /// PEM file with further CAs to trust.
    ///
    /// Defaults to `AWS_CA_BUNDLE`.
    pub ca_bundle: PathBuf,
    /// `AES256`, `aws:kms` or `aws:kms:dsse`.
    ///
    /// Defaults to `AWS_SERVER_SIDE_ENCRYPTION`, or else to the bucket's default.
    pub server_side_encryption: String,
    /// ID, alias or ARN of the KMS key. Implies `aws:kms`.
    ///
    /// Defaults to `AWS_SSE_KMS_KEY_ID`.
    pub kms_key_id: String,
    /// File with the bucket's keys.
    ///
    /// For S3, it sets `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. For Azure, it sets
    /// `AZURE_STORAGE_KEY`, `AZURE_STORAGE_SAS_TOKEN`, or `AZURE_CLIENT_SECRET` with
    /// `AZURE_CLIENT_ID` and `AZURE_TENANT_ID`. For Google, it is a service account's JSON key.
    /// Changes to the file apply immediately. If empty, the keys are read from the environment.
    pub credentials: PathBuf,
    /// Without keys, request the machine's or pod's credentials from the cloud.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub instance_credentials: bool,
    /// Comma-separated public `age` keys to encrypt backups to.
    #[serde(deserialize_with = "spelling::list")]
    pub encrypt_to: String,
    /// Time between log uploads. Losing all nodes loses about this much.
    #[serde(with = "units::duration")]
    pub interval: Duration,
    /// Time between full backups. A restore replays up to this much log.
    #[serde(with = "units::duration")]
    pub full_interval: Duration,
    /// How long each point in time stays restorable. The latest point is always kept.
    #[serde(with = "units::duration")]
    pub retention: Duration,
    /// How often to read back the newest full backup and its log.
    ///
    /// Older objects are read a quarter as often.
    #[serde(with = "units::duration")]
    pub verify_interval: Duration,
    /// How much log a node retains while uploads fail.
    ///
    /// At most half of the free disk space is used.
    #[serde(with = "units::size")]
    pub log_retain: u64,
    /// With `cluster.automatic`, restore the latest point at `backup.url` if all nodes are empty.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub restore: bool,
    /// With `cluster.automatic`, empty nodes restore from this URL, and never write there.
    ///
    /// Use it to rehearse a restore. A backup at `backup.url` takes precedence.
    pub restore_from: String,
    /// File with the private `age` key for automatic restores.
    pub identity: PathBuf,
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            url: String::new(),
            endpoint: String::new(),
            region: String::new(),
            virtual_hosted: false,
            ca_bundle: PathBuf::new(),
            server_side_encryption: String::new(),
            kms_key_id: String::new(),
            credentials: PathBuf::new(),
            instance_credentials: false,
            encrypt_to: String::new(),
            interval: Duration::from_secs(3),
            full_interval: Duration::from_hours(24),
            retention: Duration::from_hours(7 * 24),
            verify_interval: Duration::from_hours(6),
            log_retain: 1 << 30,
            restore: false,
            restore_from: String::new(),
            identity: PathBuf::new(),
        }
    }
}

/// `[watch]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Watch {
    /// Interval between progress events on an idle watch.
    #[serde(with = "units::duration")]
    pub progress: Duration,
    /// Size of the in-memory buffer of recent changes that all watches share.
    ///
    /// A watch that falls behind reads from the history, which is slower but needs no extra memory.
    #[serde(with = "units::size")]
    pub recent: u64,
    /// Disconnect a watch client that leaves pending events unread for this long.
    #[serde(with = "units::duration")]
    pub patience: Duration,
}

/// `[etcd]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Etcd {
    /// Serve the [etcd API](etcd.md) and HTTP/2.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub enabled: bool,
    /// Maximum number of open watch, keep-alive and other streams.
    #[serde(deserialize_with = "spelling::number")]
    pub streams: u32,
    /// Memory for pending responses, at most 2GiB. It also limits one range, and one revision in a
    /// watch.
    #[serde(with = "units::size")]
    pub answer_bytes: u64,
    /// The etcd version to report.
    ///
    /// Clients select features by it: Kubernetes sends progress requests from 3.5.13 on, and kubeadm
    /// rejects versions before 3.5.24. The node serves the same calls with any version.
    pub version: String,
    /// Also export [etcd's metrics](replace-etcd.md#monitoring).
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub metrics: bool,
    /// Follow [etcd's rules](replace-etcd.md#access-rules) for the peer port, metrics and new
    /// members. Anyone on an unauthenticated peer port is then trusted as a member.
    ///
    /// Requires `clients.listen`. `http.probe_listen` then serves metrics without a token.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub access_rules: bool,
    /// The URLs in `--initial-cluster` of `mmapd etcd`, ordered by name. This is no setting.
    #[serde(skip)]
    pub peer_urls: Vec<String>,
    /// The `--data-dir` of `mmapd etcd`. This is no setting.
    #[serde(skip)]
    pub data_dir: Option<PathBuf>,
    /// The `[::]` addresses that `mmapd etcd` has added for `0.0.0.0`. This is no setting.
    #[serde(skip)]
    pub implied_ipv6: Vec<SocketAddr>,
}

impl Etcd {
    /// `version` with a patch number of 0, as etcd reports its cluster and storage versions.
    #[must_use]
    pub fn cluster_version(&self) -> String {
        format!("{}.0", self.version.rsplit_once('.').unwrap_or_default().0)
    }
}

/// `[http]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Http {
    /// Timeout for receiving a request's headers.
    #[serde(with = "units::duration")]
    pub header_timeout: Duration,
    /// Timeout for receiving a request's body.
    #[serde(with = "units::duration")]
    pub body_timeout: Duration,
    /// Disconnect a client that stops reading its response for this long.
    ///
    /// Watches use `watch.patience` instead. Socket buffers hide how much a client has read, so one
    /// that stalls after reading quickly gets up to two minutes. A client that averages 128 KiB/s
    /// stays connected.
    #[serde(with = "units::duration")]
    pub write_timeout: Duration,
    /// Close idle connections after this long. It must exceed your load balancer's idle timeout.
    ///
    /// Otherwise requests fail intermittently.
    #[serde(with = "units::duration")]
    pub idle_timeout: Duration,
    /// Time limit for a graceful shutdown. Watches are released gradually during its first half.
    #[serde(with = "units::duration")]
    pub drain_timeout: Duration,
    /// Threads that serve clients, at most 1024. `0`: one per CPU, memory permitting.
    ///
    /// Beyond two, the default is at most one per 128 MiB of `limits.memory`.
    /// Traffic between nodes has two dedicated threads.
    #[serde(deserialize_with = "spelling::number")]
    pub workers: usize,
    /// Separate address for [probes](#probes) and `/metrics`.
    #[serde(with = "address")]
    pub probe_listen: Option<SocketAddr>,
    /// Further addresses for the same, comma-separated.
    #[serde(with = "listeners::commas")]
    pub probe_also_listen: Vec<SocketAddr>,
    /// Comma-separated [host names](security.md#host-names) that clients use to reach this node.
    #[serde(deserialize_with = "spelling::list")]
    pub hosts: String,
    /// Comma-separated [origins](recipes/browser.md#allow-the-pages-origin) whose web pages may
    /// call this node, such as `https://app.example`.
    ///
    /// Without authentication, those pages can read and change everything.
    #[serde(deserialize_with = "spelling::list")]
    pub origins: String,
}

impl Http {
    /// The names in `hosts`.
    #[must_use]
    pub fn host_names(&self) -> Vec<String> {
        listed(&self.hosts).map(str::to_owned).collect()
    }

    /// The entries of `origins`.
    #[must_use]
    pub fn listed_origins(&self) -> Vec<String> {
        listed(&self.origins).map(str::to_owned).collect()
    }
}

/// The entries of a list with commas.
fn listed(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// `[auth]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Auth {
    /// Require client authentication, even after the database is lost.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub required: bool,
    /// Clear the cluster's [stored requirement](security.md#turn-authentication-off) once all
    /// members have this.
    ///
    /// A node ignores it while its other settings require authentication.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub optional: bool,
    /// How long an unused password login stays valid.
    #[serde(with = "units::duration")]
    pub login_ttl: Duration,
    /// Path of a [tokens file](own-ca.md#the-tokens-file). If set, clients must authenticate.
    ///
    /// Its tokens and roles apply beside the cluster's accounts.
    pub tokens: PathBuf,
    /// File with the [first administrator's](security.md#the-first-administrator-from-a-file)
    /// token. Implies `auth.required`.
    pub admin_token: PathBuf,
    /// File with the password of the user `root`. Implies `auth.required`.
    pub root_password: PathBuf,
    /// File with the secret that [authenticates nodes](own-ca.md#peer-authentication) to each
    /// other.
    pub peer_secret: PathBuf,
    /// Allow a non-loopback address without authentication. Anyone who reaches the port may have
    /// full access.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub open: bool,
    /// The Kubernetes API server, for [fetching its JWT keys](security.md#jwt-login).
    ///
    /// In a pod, this is `https://kubernetes.default.svc`.
    pub kubernetes_url: String,
    /// Directory with the `token` and `ca.crt` for that server.
    pub kubernetes_credentials: PathBuf,
}

impl Auth {
    /// Reads a file in `auth.kubernetes_credentials`. Kubernetes replaces these regularly.
    pub fn read_kubernetes_credential(&self, name: &str) -> std::io::Result<Vec<u8>> {
        std::fs::read(self.kubernetes_credentials.join(name))
    }

    /// Whether these settings require clients to authenticate.
    #[must_use]
    pub fn is_required(&self) -> bool {
        self.required || !self.tokens.as_os_str().is_empty() || self.names_administrator()
    }

    /// Whether a file supplies an administrator's secret.
    #[must_use]
    pub fn names_administrator(&self) -> bool {
        [&self.admin_token, &self.root_password].iter().any(|path| !path.as_os_str().is_empty())
    }
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            required: false,
            optional: false,
            login_ttl: Duration::from_mins(5),
            tokens: PathBuf::new(),
            admin_token: PathBuf::new(),
            root_password: PathBuf::new(),
            peer_secret: PathBuf::new(),
            open: false,
            kubernetes_url: String::new(),
            kubernetes_credentials: "/var/run/secrets/kubernetes.io/serviceaccount".into(),
        }
    }
}

/// `[tls]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsFiles {
    /// PEM file with this node's certificate and intermediates. If set, the port accepts only TLS.
    ///
    /// The certificate must cover the host in `node.advertise`, which other nodes verify. URLs then
    /// begin with `https`.
    pub cert: PathBuf,
    /// PEM file with the certificate's private key.
    pub key: PathBuf,
    /// PEM file with the nodes' CA. It needs `tls.names`.
    pub ca: PathBuf,
    /// Comma-separated certificate names that [identify nodes](own-ca.md#peer-authentication).
    #[serde(deserialize_with = "spelling::list")]
    pub names: String,
    /// Comma-separated [further names](security.md#add-names-to-the-certificates) of all nodes,
    /// such as a load balancer's.
    ///
    /// Nodes accept requests for them, and the cluster's CA adds them to certificates. Addresses
    /// work too.
    #[serde(deserialize_with = "spelling::list")]
    pub extra_hosts: String,
    /// Also accept plain HTTP, while [migrating to
    /// HTTPS](own-ca.md#enable-tls-on-a-running-cluster).
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub also_plain: bool,
    /// [Require a client certificate](own-ca.md#require-client-certificates) signed by `tls.ca`.
    ///
    /// This corresponds to etcd's `--client-cert-auth`.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub require_client_cert: bool,
    /// Reject TLS 1.2 on all ports.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub require_tls13: bool,
    /// Comma-separated IANA names of the allowed TLS 1.2 cipher suites. If empty, all.
    #[serde(deserialize_with = "spelling::list")]
    pub cipher_suites: String,
    /// Use [the cluster's CA](security.md#the-clusters-ca). Set by `mmapd init` and `mmapd join`.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub managed: bool,
}

impl TlsFiles {
    /// The entries of `cipher_suites`.
    #[must_use]
    pub fn suite_names(&self) -> Vec<String> {
        listed(&self.cipher_suites).map(str::to_uppercase).collect()
    }

    /// The file with the members' public keys, if `managed` is set.
    #[must_use]
    pub fn roster(&self) -> PathBuf {
        self.cert.with_file_name("roster.json")
    }

    /// The file with the CA's private keys, if `managed` is set.
    #[must_use]
    pub fn ca_key(&self) -> PathBuf {
        self.key.with_file_name("ca.key")
    }

    /// The file with the key that replaces `key` during a CA rotation, if `managed` is set.
    #[must_use]
    pub fn next_key(&self) -> PathBuf {
        self.key.with_file_name("next.key")
    }

    /// The names in `names`.
    #[must_use]
    pub fn node_names(&self) -> Vec<String> {
        listed(&self.names).map(str::to_owned).collect()
    }

    /// The valid entries of `extra_hosts`.
    #[must_use]
    pub fn extra_host_names(&self) -> Hosts {
        cluster::extra_hosts_in(&self.extra_hosts)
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
    /// `text`, or `json` for one object per line.
    ///
    /// Logs go to standard error.
    #[serde(deserialize_with = "spelling::name")]
    pub format: Format,
    /// Path of the [audit log](metrics.md#audit-log). If empty, auditing is disabled.
    pub audit: PathBuf,
    /// Also record reads in the audit log.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub audit_reads: bool,
    /// Reject changes (503 `not-audited`) while the audit log cannot be written.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub audit_required: bool,
    /// Log [data requests that take this long](sharing.md#slow-requests). `0` disables it.
    #[serde(with = "units::duration")]
    pub slow_request: Duration,
    /// Include the key or range in those lines.
    #[serde(deserialize_with = "spelling::yes_or_no")]
    pub slow_request_keys: bool,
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

/// Bytes of modified pages after which a checkpoint is due.
pub const CHECKPOINT_DIRTY_BYTES: u64 = 24 << 20;

impl Config {
    /// The part of `limits.memory` that is known to exist. The node sizes its own use by it.
    #[must_use]
    pub fn available_memory(&self) -> u64 {
        self.limits.memory.saturating_sub(self.limits.memory_overcommit)
    }

    /// Bytes of modified pages after which scattered writes make a checkpoint due. With more, each
    /// page is written less often.
    #[must_use]
    pub fn checkpoint_ample_bytes(&self) -> u64 {
        (self.available_memory() / 24).clamp(CHECKPOINT_DIRTY_BYTES, 4 * CHECKPOINT_DIRTY_BYTES)
    }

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
    pub fn paths(&self) -> [(&'static str, &Path); 17] {
        let Self { storage, log, backup, auth, tls, clients, .. } = self;
        [
            ("storage.db", &storage.db),
            ("storage.log", &storage.log),
            ("log.audit", &log.audit),
            ("backup.credentials", &backup.credentials),
            ("backup.ca_bundle", &backup.ca_bundle),
            ("backup.identity", &backup.identity),
            ("auth.tokens", &auth.tokens),
            ("auth.admin_token", &auth.admin_token),
            ("auth.root_password", &auth.root_password),
            ("auth.peer_secret", &auth.peer_secret),
            ("auth.kubernetes_credentials", &auth.kubernetes_credentials),
            ("tls.cert", &tls.cert),
            ("tls.key", &tls.key),
            ("tls.ca", &tls.ca),
            ("clients.cert", &clients.cert),
            ("clients.key", &clients.key),
            ("clients.ca", &clients.ca),
        ]
    }

    fn paths_mut(&mut self) -> [(&'static str, &mut PathBuf); 17] {
        let Self { storage, log, backup, auth, tls, clients, .. } = self;
        [
            ("storage.db", &mut storage.db),
            ("storage.log", &mut storage.log),
            ("log.audit", &mut log.audit),
            ("backup.credentials", &mut backup.credentials),
            ("backup.ca_bundle", &mut backup.ca_bundle),
            ("backup.identity", &mut backup.identity),
            ("auth.tokens", &mut auth.tokens),
            ("auth.admin_token", &mut auth.admin_token),
            ("auth.root_password", &mut auth.root_password),
            ("auth.peer_secret", &mut auth.peer_secret),
            ("auth.kubernetes_credentials", &mut auth.kubernetes_credentials),
            ("tls.cert", &mut tls.cert),
            ("tls.key", &mut tls.key),
            ("tls.ca", &mut tls.ca),
            ("clients.cert", &mut clients.cert),
            ("clients.key", &mut clients.key),
            ("clients.ca", &mut clients.ca),
        ]
    }

    /// Whether both clients and nodes have to authenticate.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.auth.is_required() && self.knows_nodes()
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
        Self {
            id: 1,
            listen: SocketAddr::from(([127, 0, 0, 1], 3001)),
            advertise: String::new(),
            also_listen: Vec::new(),
            name: String::new(),
        }
    }
}

impl Storage {
    /// `lease_bytes`, or what its default stands for.
    #[must_use]
    pub fn lease_allowance(&self) -> u64 {
        /// The charge for 100,000 leases.
        const DEFAULT_MIN: u64 = 100_000 * 128;
        if self.lease_bytes == 0 { (self.quota / 16).max(DEFAULT_MIN) } else { self.lease_bytes }
    }
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            db: "data/db.mmapd".into(),
            log: "data/log".into(),
            segment: 16 << 20,
            quota: 2 << 30,
            lease_bytes: 0,
            map_max: 64 << 30,
            checkpoint_log: 128 << 20,
            checkpoint_interval: Duration::from_secs(30),
            log_retain: 64 << 20,
            extra_segments: 0,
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
            memory: 0,
            memory_overcommit: 0,
            value: 8 << 20,
            connections: 10_000,
            connections_per_address: 8000,
            streams: 1024,
            in_flight: 4096,
            in_flight_bytes: 64 << 20,
            pinned_bytes: 64 << 20,
            list_items: 1000,
            txn_operations: 4096,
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
        Self {
            enabled: true,
            streams: 131_072,
            answer_bytes: 512 << 20,
            version: "3.5.30".into(),
            metrics: false,
            access_rules: false,
            peer_urls: Vec::new(),
            data_dir: None,
            implied_ipv6: Vec::new(),
        }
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
            probe_also_listen: Vec::new(),
            hosts: String::new(),
            origins: String::new(),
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
            slow_request: Duration::from_secs(1),
            slow_request_keys: false,
        }
    }
}
