//! Continuous backups to a directory or an S3 bucket, and restores to a point in time.
//!
//! | module | role |
//! |---|---|
//! | `destination`, `s3`, `bucket` | validate a location, and read and write its objects |
//! | `layout`, `encryption` | the names and contents of objects |
//! | `inventory` | what an archive can restore, and what retention may delete |
//! | `archiver` | uploads, verifies and prunes on a running node |
//! | `restore`, `replay` | rebuild a database from an archive |
//! | `moment` | parses and formats points in time |
//!
//! Functions that access an archive block, so call them outside the async runtime.

#![forbid(unsafe_code)]

mod archiver;
mod bucket;
mod destination;
mod encryption;
mod inventory;
pub mod layout;
pub mod moment;
mod replay;
mod restore;
mod s3;

pub use archiver::{Archiver, Prepared};
pub use destination::Destination;
pub use replay::{Point, Target};
pub use restore::{Archive, Progress};

use replica::node::offline::restore::RestoreError;
use store::StoreError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location, the credentials or a key is invalid.
    #[error("{0}")]
    Config(String),
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// An object is missing, truncated or corrupt.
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
    fn corrupt(object: &str, why: impl std::fmt::Display) -> Self {
        Self::Corrupt { object: object.to_owned(), why: format!("is corrupt: {why}") }
    }

    fn missing(object: &str) -> Self {
        Self::Corrupt { object: object.to_owned(), why: "is missing".into() }
    }

    fn unavailable(why: impl std::fmt::Display) -> Self {
        Self::Unavailable(why.to_string())
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Local(error.into())
    }
}
