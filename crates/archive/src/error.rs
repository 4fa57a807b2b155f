//! Why an operation on an archive failed.

use archiver::Fault;
use replica::node::offline::restore::RestoreError;
use store::StoreError;

/// The reason in [`Error::Corrupt`] for an object that does not exist.
pub(crate) const MISSING: &str = "is missing";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location, the credentials or a key is invalid.
    #[error("{0}")]
    Config(String),
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The destination rejects the request until someone intervenes: a permission or the bucket is
    /// missing, the region is wrong, or the certificate is not trusted.
    #[error("{0}")]
    Denied(String),
    /// An object is missing, truncated, corrupt or in cold storage.
    #[error("object {object} {why}")]
    Corrupt { object: String, why: String },
    /// The archive does not cover the requested point.
    #[error("{0}")]
    NotCovered(String),
    /// The local files failed.
    #[error(transparent)]
    Local(#[from] RestoreError),
}

impl Error {
    pub(crate) fn corrupt(object: &str, why: impl std::fmt::Display) -> Self {
        Self::Corrupt { object: object.to_owned(), why: format!("is corrupt: {why}") }
    }

    pub(crate) fn missing(object: &str) -> Self {
        Self::Corrupt { object: object.to_owned(), why: MISSING.into() }
    }

    pub(crate) fn unavailable(why: impl std::fmt::Display) -> Self {
        Self::Unavailable(why.to_string())
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Local(error.into())
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Config(why) => Self::Config(why),
            Fault::Missing(object) => Self::missing(&object),
            Fault::Corrupt { object, why } => Self::Corrupt { object, why },
            Fault::Denied(why) => Self::Denied(why),
            Fault::Unavailable(_) | Fault::Interrupted => Self::unavailable(fault),
        }
    }
}
