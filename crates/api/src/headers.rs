//! The names of the headers that identify a cluster, check a lease's key, share a lock with etcd's clients, and report a crowded node.

/// In a response: the cluster's ID, as 32 hexadecimal digits.
pub const CLUSTER: &str = "mmapd-cluster";
/// In a restored cluster's response: the IDs of its latest predecessors, newest first.
pub const RESTORED_FROM: &str = "mmapd-restored-from";
/// In a request: only this cluster, or one restored from it, may execute the request.
pub const IF_CLUSTER: &str = "mmapd-if-cluster";
/// In a request: none of these clusters may execute the request.
pub const UNLESS_CLUSTER: &str = "mmapd-unless-cluster";
/// In a renewal: a percent-encoded key whose state the response reports.
pub const CHECK_KEY: &str = "mmapd-check-key";
/// In the response to [`CHECK_KEY`]: `attached`, `replaced`, `expired`, `deleted` or `missing`.
pub const KEY_STATE: &str = "mmapd-key-state";
/// In a request for a lock: `true` if the client will also queue as etcd's clients do. It is a header
/// because the previous release rejects unknown fields.
pub const ETCD_QUEUE: &str = "mmapd-etcd-queue";
/// In a response: the node is near `limits.connections`, so a new client should use another one.
pub const CROWDED: &str = "mmapd-crowded";
