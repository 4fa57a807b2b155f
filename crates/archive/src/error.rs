//! Why a restore from an archive failed.

use crate::replay::Point;
use archiver::Fault;
use replica::node::offline::restore::RestoreError;
use store::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The log after `reached` cannot be read, and a retry will not help.
    #[error("{fault}; the latest restorable point before it is {reached}")]
    Gap { fault: Fault, reached: Point },
    /// The archive does not cover the requested point.
    #[error("{0}")]
    NotCovered(String),
    /// The local files failed.
    #[error(transparent)]
    Local(#[from] RestoreError),
}

impl Error {
    /// The option that keeps everything before the unreadable part of the log.
    #[must_use]
    pub fn remedy(&self) -> Option<String> {
        let Self::Gap { reached, .. } = self else { return None };
        Some(format!("to stop there, use --revision {}", reached.index))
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
