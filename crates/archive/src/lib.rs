//! Continuous backups to a directory or an S3 bucket, and restores to a point in time.
//!
//! | module | role |
//! |---|---|
//! | `destination`, `bucket`, `directory`, `s3` | validate a location, and read and write its objects |
//! | `encryption`, `parts` | the contents of objects |
//! | `node` | runs the crate `archiver` on a node, and tests new destinations |
//! | `restore`, `replay` | rebuild a database from an archive |
//! | `automatic` | restores the newest archive when all nodes are empty |
//! | `source`, `listing` | retries and read-ahead for a restore; what it learns from names alone |
//! | `clocks`, `forks` | notice wrong clocks and a second history during a restore |
//!
//! Functions that access an archive block, so call them outside the async runtime.

#![forbid(unsafe_code)]

mod automatic;
mod bucket;
mod clocks;
mod destination;
mod directory;
mod encryption;
mod error;
mod forks;
mod limits;
mod listing;
mod node;
mod parts;
mod replay;
mod restore;
mod s3;
mod source;

pub use archiver::{Fault, Record, layout};
pub use automatic::prepare_bootstrap;
pub use destination::Destination;
pub use error::Error;
pub use node::{Archiver, Probe, check_settings, is_location};
pub use replay::{Point, Target};
pub use restore::{Archive, Reached};
pub use source::Progress;
