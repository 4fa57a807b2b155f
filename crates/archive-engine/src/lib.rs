//! The decisions of continuous backups. All I/O and time go through a [`Host`], so that a node and
//! the simulator run the same code.
//!
//! A host runs two loops. [`Uploader`] uploads the applied log. [`Maintainer`] does everything else,
//! so that a long upload does not add to the lag. They share an [`Archiver`].
//!
//! | module | role |
//! |---|---|
//! | `layout`, `inventory` | the names of objects, and what a listing of them can restore |
//! | `lineage` | which of several clusters' archives a restore takes |
//! | `second_cluster` | whether the archives show that a recovery would leave, or has left, two clusters |
//! | `record`, `predecessor_urls` | what the cluster stores about its archive, and about those of its predecessors |
//! | `target`, `writers`, `schedule`, `retention` | pure decisions: where to write, whether another cluster writes there, what is due, what has expired |
//! | `leader`, `follower`, `log` | the order of the requests that carry out those decisions |
//! | `status` | what the last check found, and what is failing |

#![forbid(unsafe_code)]

mod fault;
mod follower;
mod host;
pub mod inventory;
pub mod layout;
mod leader;
pub mod lineage;
mod log;
mod maintainer;
mod predecessor_urls;
mod record;
mod retention;
mod schedule;
pub mod second_cluster;
mod status;
mod target;
mod writers;

pub use fault::Fault;
pub use host::{Bucket, Host, Observed, Snapshot};
pub use log::Uploader;
pub use maintainer::Maintainer;
pub use predecessor_urls::PredecessorUrls;
pub use record::{Record, RecordedFull};
pub use schedule::Timing;
pub use status::Archiver;
pub use target::{Configured, Target, choose_locally, trim_url};
