//! What the client commands need from an archive of continuous backups.
//!
//! Reading an archive replays it with the server's store and state machine. The binary implements
//! [`ArchiveReader`], so that this crate depends on neither.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;

use super::Running;
use client::{BackupsBody, Entry};
use keyrange::KeyRange;

/// Reads archives without a running cluster.
pub trait ArchiveReader {
    /// Describes what each archive at `url` can restore.
    fn describe<'a>(&self, url: &'a str) -> Running<'a, Vec<BackupsBody>>;

    /// Reads keys from the archive at `url`, and reports progress on standard error.
    fn read_keys<'a>(&self, url: &'a str, query: ArchiveQuery) -> Running<'a, ArchivedKeys>;

    /// Restores a point into a temporary directory, and checks the result.
    fn verify<'a>(&self, url: &'a str, query: VerifyQuery) -> Running<'a, VerifiedPoint>;
}

/// Which point to verify. Without a revision or a time, it selects the newest state.
#[derive(Debug)]
pub struct VerifyQuery {
    /// The private age key file of an encrypted archive.
    pub identity: Option<PathBuf>,
    pub revision: Option<u64>,
    /// A time in Unix milliseconds.
    pub at: Option<u64>,
    /// The S3 endpoint to use if the environment names none.
    pub endpoint: Option<String>,
    /// The S3 region to use if the environment names none.
    pub region: Option<String>,
}

/// The result of a [`VerifyQuery`].
#[derive(Debug)]
pub struct VerifiedPoint {
    /// The archive's URL, with the cluster's ID.
    pub url: String,
    pub revision: u64,
    /// The point's time in Unix milliseconds.
    pub time_ms: u64,
    pub age: Duration,
    /// The archive has no later revision.
    pub is_latest: bool,
    pub keys: u64,
    /// The revision of the full backup that the restore began with.
    pub full_revision: u64,
    /// What the restore had to work around, such as a corrupt full backup.
    pub warnings: Vec<String>,
}

/// Which keys to read from an archive. Without a revision or a time, it selects the newest state.
#[derive(Debug)]
pub struct ArchiveQuery {
    /// The private age key file of an encrypted archive.
    pub identity: Option<PathBuf>,
    pub revision: Option<u64>,
    /// A time in Unix milliseconds.
    pub at: Option<u64>,
    pub range: KeyRange,
}

/// The result of an [`ArchiveQuery`].
#[derive(Debug)]
pub struct ArchivedKeys {
    /// The revision that the query selected.
    pub revision: u64,
    pub keys: BTreeMap<Bytes, Entry>,
}
