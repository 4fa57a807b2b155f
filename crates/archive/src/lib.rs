//! Continuous backups to a directory or a cloud's bucket, and restores to a point in time.
//!
//! | module | role |
//! |---|---|
//! | `destination`, `bucket`, `directory`, `cloud` | validate a location, and read and write its objects |
//! | `encryption`, `parts` | the contents of objects |
//! | `witness` | stores the records of a two-node cluster's third voter |
//! | `witness_records` | adds the entries in those records to what a restore reads |
//! | `node` | runs the crate `archive-engine` on a node, tests new destinations, and predicts a restore |
//! | `restore`, `replay` | rebuild a database from an archive |
//! | `changes`, `change_reader` | list the changes of a key range during a replay |
//! | `archives`, `automatic` | choose among the archives at a URL, and restore one when all nodes are empty |
//! | `recovery` | combines a survivor and the archive after a lost majority |
//! | `predecessors`, `safeguards` | find a point from before a recovery; keep revoked access from returning |
//! | `source`, `listing` | retries and read-ahead for a restore; what it learns from names alone |
//! | `clocks`, `forks` | notice wrong clocks and a second history during a restore |
//!
//! Functions that access an archive block, so call them outside the async runtime.

#![forbid(unsafe_code)]

mod archives;
mod automatic;
mod bucket;
mod change_reader;
mod changes;
mod clocks;
mod cloud;
mod destination;
mod directory;
mod encryption;
mod error;
mod forks;
mod limits;
mod listing;
mod node;
mod parts;
mod predecessors;
pub mod recovery;
mod replay;
mod restore;
mod safeguards;
mod source;
mod witness;
mod witness_records;

pub use archive_engine::second_cluster::ReportedClusters;
pub use archive_engine::{Fault, Record, layout};
pub use automatic::{draft_successor, prepare_bootstrap};
pub use change_reader::Visitor;
pub use changes::Replayed;
pub use destination::Destination;
pub use error::{Error, Remedy, Selector};
pub use node::{BackupThreads, Probe, Race, check_settings, is_location};
pub use replay::{Point, Target};
pub use restore::{Archive, Reached};
pub use source::Progress;
