//! What the client commands need from an archive of continuous backups.
//!
//! Reading an archive replays it with the server's store and state machine. The binary implements
//! [`ArchiveReader`], so that this crate depends on neither.

use std::collections::BTreeMap;
use std::path::PathBuf;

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
