//! Types and functions that the REST service and its clients share.

#![warn(missing_docs)]

pub mod accounts;
pub mod answers;
pub mod document;
pub mod encoding;
pub mod enrollment;
pub mod events;
pub mod exported;
pub mod findings;
pub mod headers;
pub mod health;
pub mod jwt;
#[cfg(feature = "moment")]
pub mod moment;
pub mod quotas;
pub mod requests;
pub mod settings;
pub mod text;
pub mod units;
mod url;
pub mod usage;

pub use units::{parse_duration, parse_size, show_duration, show_keys, show_size};
pub use url::{is_loopback, node_url};

/// The mmapd version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit that the binary was built from, if the build set `MMAPD_COMMIT`.
pub const COMMIT: &str = match option_env!("MMAPD_COMMIT") {
    Some(commit) => commit,
    None => "unknown",
};
