//! mmapd: a distributed, strongly consistent key-value store served over plain HTTP.
//!
//! This crate is the command line and the wiring. The service, both APIs, the node, the protocol and
//! the store are crates of their own. `ARCHITECTURE.md` is a tour of all of them.
//!
//! | module | what it does |
//! |---|---|
//! | [`http`] | serves the REST API and etcd's API on a node's listeners |
//! | [`node`] | turns the decisions of the protocol into effects, in one fixed order |
//! | [`peers`] | connections to the other nodes |
//! | [`auth`], [`tls`] | who a caller is and what it may do |
//! | [`config`], [`cli`] | settings and the command line |
//! | [`metrics`], [`logs`] | numbers and log lines |
//!
//! Programs use [`client`], the client of the service, and [`linear`], which judges whether a history
//! of requests is linearizable.

pub mod cli;
pub mod http;

#[doc(inline)]
pub use ::client;
#[doc(inline)]
pub use ::linear;
use ::service;
pub use credentials::{Credentials, auth, tls};
use replica::tasks;
pub use replica::{node, peers};
pub use service::Resources;
pub use settings as config;
pub use telemetry::{logs, metrics};
