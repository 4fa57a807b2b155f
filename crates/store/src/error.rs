//! The errors of the store.

use std::io;

use raft::types::{Index, NodeId};

/// A storage error. The caller decides by the variant: it reports `Locked`, `Foreign`, `Outdated`
/// and `Invalid` to the operator at startup, and `Full` to the client. It retries later if
/// [`is_no_space`]. After any other error the process must exit.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The database has used up its address space, or an import exceeds the quota.
    #[error("the database is full at {limit} bytes")]
    Full {
        /// The limit in bytes.
        limit: u64,
    },
    /// Bytes on disk contradict the format. They are never repaired silently.
    #[error("corrupt {what} at byte {offset} of {file}: {why}")]
    Corrupt {
        /// File name.
        file: String,
        /// The part of the format.
        what: &'static str,
        /// Byte offset in the file.
        offset: u64,
        /// What is wrong with it.
        why: String,
    },
    /// The files belong to another node or cluster, or to another version of the program.
    #[error("{file} belongs to {found}, not to {wanted}")]
    Foreign {
        /// File name.
        file: String,
        /// The owner of the file.
        found: String,
        /// The node, cluster or version that opened it.
        wanted: String,
        /// Whether `wanted` comes from the setting `cluster.id`.
        from_cluster_id: bool,
    },
    #[error(
        "entries {first} to {last} differ from the leader's: the cluster has two histories, because \
         a majority has lost what it acknowledged"
    )]
    /// This log or the leader's was rolled back and continued. This one may have the last copy of
    /// acknowledged writes.
    Replaced {
        /// The first entry that is known to differ.
        first: Index,
        /// The last entry that is known to be committed, or `first` if that is later.
        last: Index,
    },
    /// The cluster has refused a process on this data, because the original was running.
    #[error("this data is a copy of node {node}, which was running at {address}, as {file} records", node = node.0)]
    Duplicate {
        /// The marker file.
        file: String,
        /// The member whose data was copied.
        node: NodeId,
        /// Where the original responded.
        address: String,
    },
    /// The files or the cluster need a later version of the program.
    #[error("{what} needs a newer mmapd than this one: {why}")]
    Outdated {
        /// The file, or the cluster.
        what: String,
        /// The required version and the version that this binary supports.
        why: String,
    },
    /// Another process uses the files.
    #[error("{file} is in use by another process ({holder})")]
    Locked {
        /// The locked file or directory.
        file: String,
        /// The lock holder, as recorded in the lock file.
        holder: String,
    },
    /// An offline tool, not a node, is reading the files and will finish soon.
    #[error("{file} is in use by a tool that reads the files, such as `mmapd check`")]
    BeingRead {
        /// The locked file or directory.
        file: String,
    },
    /// The path cannot be used, for instance because it is a file and not a directory.
    #[error("{file}: {why}")]
    Invalid {
        /// The path.
        file: String,
        /// What is wrong and what to do.
        why: String,
    },
    /// Optional work was cancelled because the node is shutting down.
    #[error("cancelled because the node is stopping")]
    Ended,
    /// A read exceeded the budget that its caller set. Nothing is wrong with the store.
    #[error("the read exceeded its budget")]
    OverBudget,
    /// The operating system reported an error. It is fatal unless [`is_no_space`].
    #[error("{action} {file} failed: {source}")]
    Io {
        /// The operation: `pwrite`, `msync`, `rename` and so on.
        action: &'static str,
        /// The file.
        file: String,
        /// The error of the operating system.
        #[source]
        source: io::Error,
    },
}

impl StoreError {
    /// Whether an operation on a file's name failed. Unlike a failed write or sync, that leaves the
    /// open files trustworthy.
    #[must_use]
    pub fn is_about_path(&self) -> bool {
        matches!(
            self,
            Self::Io { action: "create" | "open" | "rename" | "unlink", .. } | Self::Invalid { .. }
        )
    }

    /// Returns a closure for `map_err` that builds a [`StoreError::Io`].
    pub fn io(action: &'static str, file: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let file = file.into();
        move |source| Self::Io { action, file, source }
    }

    /// Converts the error of a file that is not in use yet and will be discarded. Nothing relies on
    /// its content, so a sync that failed for lack of space satisfies [`is_no_space`].
    #[must_use]
    pub fn of_draft(mut self) -> Self {
        if let Self::Io { action: action @ "msync", .. } = &mut self {
            *action = FLUSH_DRAFT;
        }
        self
    }

    /// Converts the error of a step that follows an irreversible one, so that it does not satisfy
    /// [`is_no_space`]. Only the next start can complete or undo such a change.
    pub(crate) fn unrecoverable(mut self) -> Self {
        if is_no_space(&self)
            && let Self::Io { action, .. } = &mut self
        {
            *action = "completing the change of";
        }
        self
    }
}

const FLUSH_DRAFT: &str = "flush";

/// The actions that can be retried. On a copy-on-write file system each of them needs space, even an
/// overwrite or an `unlink`. Syncs are missing: after a failed one, the kernel may have dropped the
/// data and still report success for the next.
const RETRYABLE: [&str; 9] = [
    "pwrite",
    "create",
    "fallocate",
    "ftruncate",
    "mkdir",
    "rename",
    "rename to",
    "unlink",
    FLUSH_DRAFT,
];

/// Whether a call failed because the disk or a disk quota is full, and can be retried. Every function
/// of a running store that returns such an error has lost nothing and has consumed no input.
#[must_use]
pub fn is_no_space(error: &StoreError) -> bool {
    matches!(error, StoreError::Io { action, source, .. } if RETRYABLE.contains(action)
        && matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

/// Turns an error that satisfies [`is_no_space`] into `None`.
pub fn unless_full<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(error) if is_no_space(&error) => Ok(None),
        result => result.map(Some),
    }
}
