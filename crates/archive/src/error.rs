//! Why a restore from an archive failed, and which other point the operator can choose.

use crate::replay::Point;
use archive_engine::Fault;
use replica::node::offline::restore::RestoreError;
use store::StoreError;

/// `Display` gives only the cause. [`Error::explain`] adds the remedy.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The log after `reached` cannot be read, and a retry will not help.
    #[error("{fault}; the latest restorable point before it is {reached}")]
    Gap { fault: Fault, reached: Point },
    /// The archive does not cover the requested point.
    #[error("{why}")]
    NotCovered { why: String, remedy: Option<Remedy> },
    /// The local files failed.
    #[error(transparent)]
    Local(#[from] RestoreError),
}

/// Another point that the operator can choose. The numbers are revisions.
#[derive(Clone, Copy, Debug)]
pub enum Remedy {
    /// The last point before missing objects.
    StopAt(u64),
    /// The last point that both branches of a fork share.
    BeforeFork(u64),
    /// The point before a change whose time is uncertain, and the end of the last log that is
    /// stamped before the requested time.
    BeforeChange { before: u64, last_stamped: Option<u64> },
    /// The requested time is too close to that of a full backup.
    LaterTime,
    /// The requested time is after the archive's end.
    AwaitUploads,
    /// An explicit point does not wait for the old cluster to stop.
    StopWaiting(u64),
}

/// How the operator selects a point.
#[derive(Clone, Copy, Debug)]
pub enum Selector {
    /// A command's `--revision`.
    Flag,
    /// A node's `cluster.recover`.
    Setting,
}

impl Remedy {
    fn describe(self, selector: Selector) -> String {
        let (prefix, any_revision) = match selector {
            Selector::Flag => ("--revision ", "--revision"),
            Selector::Setting => {
                ("cluster.recover = CLUSTER_ID@", "cluster.recover = CLUSTER_ID@REVISION")
            }
        };
        match self {
            Self::StopAt(index) => format!("to stop there, use {prefix}{index}"),
            Self::BeforeFork(index) => {
                format!("{prefix}{index} and earlier points can still be restored")
            }
            Self::BeforeChange { before, last_stamped } => {
                let other = last_stamped.map(|index| {
                    format!(", or {prefix}{index} for the last log that is stamped earlier")
                });
                let other = other.unwrap_or_default();
                format!("use {prefix}{before} for the state before that change{other}")
            }
            Self::LaterTime => format!("use a later time, or {any_revision}"),
            Self::AwaitUploads => {
                format!("let the old cluster upload its later writes, or use {any_revision}")
            }
            Self::StopWaiting(index) => {
                format!("the recovery waits until that ends, unless you use {prefix}{index}")
            }
        }
    }
}

impl Error {
    /// The cause, and the remedy if another point would succeed.
    #[must_use]
    pub fn explain(&self, selector: Selector) -> String {
        let remedy = match self {
            Self::Gap { reached, .. } => Some(Remedy::StopAt(reached.index)),
            Self::NotCovered { remedy, .. } => *remedy,
            Self::Fault(_) | Self::Local(_) => None,
        };
        remedy.map_or_else(|| self.to_string(), |it| format!("{self}; {}", it.describe(selector)))
    }

    pub(crate) fn not_covered(why: String) -> Self {
        Self::NotCovered { why, remedy: None }
    }

    pub(crate) fn config(why: String) -> Self {
        Fault::Config(why).into()
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Local(error.into())
    }
}
