//! What the archiver needs from its node and from the destination.

use std::sync::Arc;

use bytes::Bytes;

use crate::fault::Fault;
use crate::inventory::{Full, Listed};
use crate::layout::Predecessor;
use crate::record::Record;
use crate::schedule::Timing;
use crate::target::{Configured, Target};
use api::answers::{BackupsBody, NodeBackups};
use state::ClusterEvent;

/// One view of a node's state, with the settings that it implies.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The term in which this node leads, once it has applied an entry of that term.
    pub leads: Option<u64>,
    pub applied: u64,
    /// The number of voters in the cluster.
    pub voters: usize,
    pub is_voter: bool,
    pub record: Option<Arc<Record>>,
    pub record_version: u64,
    pub configured: Arc<Configured>,
    pub timing: Timing,
}

/// The state that a full backup contains.
#[derive(Clone, Copy, Debug)]
pub struct Snapshot {
    pub index: u64,
    pub term: u64,
    pub chain: u64,
    /// The newest time stamp in it.
    pub stamp_ms: u64,
}

#[expect(async_fn_in_trait, reason = "each loop runs on one thread")]
pub trait Host {
    type Bucket: Bucket;
    /// A full backup that is being read from the database.
    type Backup;

    /// A monotonic clock.
    fn now_ms(&self) -> u64;
    fn wall_ms(&self) -> u64;
    fn random(&self) -> u64;
    fn is_stopping(&self) -> bool;

    /// The local state, which may be empty or outdated.
    async fn local(&self) -> Result<Observed, Fault>;
    /// A linearizable read.
    async fn read(&self) -> Result<Observed, Fault>;
    /// Stores the record and the event if the table still has `version`, and returns whether it had.
    async fn commit(
        &self,
        version: u64,
        record: &Record,
        event: Option<ClusterEvent>,
    ) -> Result<bool, Fault>;

    /// The reports of the other voters that respond.
    async fn ask_voters(&self) -> Vec<NodeBackups>;
    async fn ask_leader(&self) -> Option<BackupsBody>;

    /// An entry's chain hash, if the log still has the entry.
    async fn chain(&self, index: u64) -> Option<u64>;
    /// The frames of some entries from `first` on. Empty if the log has dropped that entry.
    async fn read_log(&self, first: u64, last: u64) -> Vec<u8>;
    /// Retains the log after entry `position`. `None` retains nothing.
    async fn retain_log(&self, position: Option<u64>);

    /// `cluster.name`
    fn cluster_name(&self) -> &str;
    /// The clusters from which this one was restored, newest first. They never change.
    fn predecessors(&self) -> Result<Vec<Predecessor>, Fault>;
    /// Begins a backup of everything that is applied.
    async fn begin_backup(&self) -> Result<(Snapshot, Self::Backup), Fault>;
    /// Releases the checkpoint after the last part.
    async fn next_part(&self, backup: &mut Self::Backup) -> Result<Option<Vec<u8>>, Fault>;

    /// This cluster's archive at `target`. It sends no request.
    fn open(&self, target: &Target) -> Result<Self::Bucket, Fault>;
}

/// One cluster's archive.
#[expect(async_fn_in_trait, reason = "each loop runs on one thread")]
pub trait Bucket: Clone {
    /// A full backup that is being read back.
    type Reading;

    /// The URL for `restore --from`.
    fn url(&self) -> &str;
    fn is_directory(&self) -> bool;
    /// Whether another cluster has an archive at the same URL.
    async fn has_neighbour(&self) -> Result<bool, Fault>;
    /// Creates the archive's directory. No other method does.
    async fn create(&self) -> Result<(), Fault>;

    async fn list(&self) -> Result<Vec<Listed>, Fault>;
    /// Lists one directory, and only the names that are greater than `after`.
    async fn list_in(&self, directory: &str, after: Option<&str>) -> Result<Vec<Listed>, Fault>;
    /// Reads an object and checks its hash.
    async fn get(&self, name: &str) -> Result<Bytes, Fault>;
    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Fault>;
    /// Compresses, encrypts and stores data. Returns the object's name and size.
    async fn upload(&self, stem: &str, plain: Vec<u8>) -> Result<(String, u64), Fault>;
    async fn delete(&self, names: &[String]) -> Result<(), Fault>;

    /// Begins to read a full backup, as thoroughly as is possible without a private key.
    async fn begin_reading(&self, full: &Full) -> Result<Self::Reading, Fault>;
    /// Reads about one part. Returns `false` at the end of an intact backup.
    async fn read_more(&self, reading: &mut Self::Reading) -> Result<bool, Fault>;
}
