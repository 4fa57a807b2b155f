//! The operations beneath both APIs: authorization, audit, admission, proposing, and relaying to
//! the leader.
//!
//! Functions take an [`RequestContext`] and domain types, and fail with an [`ApiError`]. They know nothing
//! about headers, URIs or response bodies. Every change and every read is authorized and audited
//! here, and an API has no other access to the node, so it cannot forget either.

pub(crate) mod accounts;
pub(crate) mod activity;
pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod backups;
pub(crate) mod catalog;
pub(crate) mod cluster;
mod context;
pub(crate) mod enrollment;
mod error;
pub(crate) mod keys;
mod lease_access;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod maintenance;
pub(crate) mod member_names;
pub(crate) mod members;
mod node_info;
mod operation;
pub(crate) mod peer_requests;
mod pending_logins;
mod pinned_view;
mod quota_error;
pub(crate) mod quotas;
pub(crate) mod rates;
pub(crate) mod reads;
mod response_size;
mod revocation;
pub(crate) mod timings;
pub(crate) mod top;
pub(crate) mod usage;
pub(crate) mod watches;
mod writes;

pub(crate) use context::{Disconnect, Origin, Replay, RequestContext, log_late};
pub(crate) use error::ApiError;
pub(crate) use operation::Operation;
pub(crate) use pinned_view::PinnedView;
pub(crate) use reads::Reader;
pub(crate) use writes::{Committed, WriteOptions};
