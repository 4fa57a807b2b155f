//! mmapd: a distributed, strongly consistent key-value store served over plain HTTP.
//!
//! Programs use [`client`], the Rust client, and [`linear`], which checks whether a history of
//! requests is linearizable. The hidden modules belong to the server, and may change in any release.
//! `ARCHITECTURE.md` describes them.

#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod http;

#[doc(inline)]
pub use ::client;
#[doc(inline)]
pub use ::linear;
use ::service;
#[doc(hidden)]
pub use credentials::{Credentials, auth, tls};
use replica::tasks;
#[doc(hidden)]
pub use replica::{node, peers};
#[doc(hidden)]
pub use service::Resources;
#[doc(hidden)]
pub use settings as config;
#[doc(hidden)]
pub use telemetry::{logs, metrics};
