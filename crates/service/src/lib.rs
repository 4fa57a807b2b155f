//! The operations beneath both APIs: authorization, audit, admission, proposing, and relaying to
//! the leader.
//!
//! Functions take a [`RequestContext`] and domain types, and fail with an [`ApiError`]. They know
//! nothing about headers, URIs or response bodies. Every change and every read is authorized and
//! audited here, and an API has no other access to the node, so it cannot forget either.

pub mod accounts;
pub mod activity;
pub mod admission;
pub mod audit;
pub mod auth;
pub mod auto_join;
pub mod background;
pub mod backup_probe;
pub mod backups;
pub(crate) mod catalog;
pub mod cluster;
pub mod cluster_settings;
mod context;
pub mod enrollment;
mod error;
pub mod events;
pub mod health;
mod history_start;
mod incidents;
mod key_fetches;
pub mod keys;
mod lease_access;
pub mod leases;
mod lock_lines;
pub mod locks;
pub mod maintenance;
pub mod member_names;
pub mod members;
mod memory_waits;
pub mod monitor;
mod node_info;
mod operation;
mod outage;
pub mod pacing;
pub mod peer_requests;
mod pending_logins;
mod pinned_view;
mod quota_error;
pub mod quotas;
pub mod rates;
pub mod reachability;
pub mod reads;
mod release;
mod resources;
mod response_size;
mod revocation;
pub mod timings;
pub mod top;
pub mod usage;
pub mod watches;
pub mod witness;
mod writes;

pub use context::{Disconnect, Origin, Replay, RequestContext};
pub use error::ApiError;
pub use history_start::HistoryStart;
pub use operation::{Operation, leader_error};
pub use pinned_view::PinnedView;
pub use reads::Reader;
pub use release::{Release, Releasing};
pub use resources::{Obstacle, Resources};
pub use writes::{Committed, WriteOptions};
