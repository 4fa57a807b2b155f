//! mmapd: a distributed, strongly consistent key-value store served over plain HTTP.
//!
//! This crate is the service. The node, the protocol, the store, the replicated state machine and the
//! settings are crates of their own. `ARCHITECTURE.md` is a tour of all of them.
//!
//! | module | what it does |
//! |---|---|
//! | [`http`] | the REST API and etcd's API: they parse requests and render responses |
//! | `service` | authorization, audit, admission and the operations beneath both APIs |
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
mod resources;
mod service;

#[doc(inline)]
pub use ::client;
#[doc(inline)]
pub use ::linear;
pub use credentials::{Credentials, auth, tls};
pub use replica::{node, peers};
use replica::{repoll, tasks};
pub use resources::Resources;
pub use settings as config;
pub use telemetry::{logs, metrics};
