//! What the client commands need from an archive of continuous backups.
//!
//! Reading an archive replays it with the server's store and state machine. The binary implements
//! [`ArchiveReader`], so that this crate depends on neither.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;

use super::Running;
use api::moment;
use client::{BackupsBody, ClusterId, Entry, Reason};
use keyrange::KeyRange;

/// The options of the commands that can read an archive instead of the history.
#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct FromArchive {
    /// Read this archive of continuous backups instead of the history.
    #[arg(long = "from", id = "from", value_name = "URL")]
    pub(super) url: Option<String>,
    /// The private age key file of an encrypted archive.
    #[arg(long, value_name = "FILE", requires = "from")]
    pub(super) identity: Option<PathBuf>,
}

impl FromArchive {
    pub(super) fn query(
        &self,
        revision: Option<u64>,
        at: Option<u64>,
        range: KeyRange,
    ) -> ArchiveQuery {
        ArchiveQuery { identity: self.identity.clone(), revision, at, range }
    }
}

/// Receives an archive's changes, oldest first.
pub type ChangeVisitor<'a> = &'a mut dyn FnMut(ArchivedChange) -> ControlFlow<()>;

/// Reads archives without a running cluster.
pub trait ArchiveReader {
    /// Describes what each archive at `url` can restore.
    fn describe<'a>(&self, url: &'a str) -> Running<'a, Vec<BackupsBody>>;

    /// Reads keys from the archive at `url`, and reports progress on standard error.
    fn read_keys<'a>(&self, url: &'a str, query: ArchiveQuery) -> Running<'a, ArchivedKeys>;

    /// Visits the changes after the point that `query` selects, up to the revision `to`. Without a
    /// point it begins with the oldest, and skips gaps with a warning.
    fn read_changes<'a>(
        &self,
        url: &'a str,
        query: ArchiveQuery,
        to: Option<u64>,
        visit: ChangeVisitor<'a>,
    ) -> Running<'a, ArchivedPeriod>;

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
    /// How many keys of the range were deleted by the revision that the query named.
    pub deletes: u64,
}

/// One change of one key.
#[derive(Debug)]
pub struct ArchivedChange {
    pub revision: u64,
    /// Unix milliseconds; 0 if unknown.
    pub time_ms: u64,
    pub reason: Reason,
    pub by: Option<String>,
    pub key: Bytes,
    /// `None` if the key did not exist.
    pub before: Option<ArchivedVersion>,
    /// `None` if the key was deleted.
    pub after: Option<ArchivedVersion>,
}

/// A key's entry, with the time to live that it would have now.
#[derive(Debug)]
pub struct ArchivedVersion {
    pub entry: Entry,
    /// When it was written, in Unix milliseconds; 0 if unknown.
    pub time_ms: u64,
}

/// The revisions whose changes were all visited: those after `from`, up to and including `to`.
#[derive(Clone, Debug)]
pub struct ArchivedPeriod {
    /// The cluster that wrote the archive.
    pub cluster: ClusterId,
    pub from: u64,
    /// The time of `from` in Unix milliseconds.
    pub from_ms: u64,
    pub to: u64,
    /// The time of `to` in Unix milliseconds.
    pub to_ms: u64,
    /// The periods that were visited before a gap or a recovery, oldest first.
    pub earlier: Vec<Self>,
}

impl ArchivedPeriod {
    /// The revision before the first visited change.
    pub(super) fn oldest_revision(&self) -> u64 {
        self.earlier.first().unwrap_or(self).from
    }
}

impl fmt::Display for ArchivedPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for period in &self.earlier {
            write!(f, "{period}, and ")?;
        }
        let [from_time, to_time] = [self.from_ms, self.to_ms].map(moment::local);
        write!(f, "from revision {} ({from_time}) to revision {} ({to_time})", self.from, self.to)
    }
}
