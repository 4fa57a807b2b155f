//! The HTTP side of every request: authentication, parsing of parameters, headers and bodies,
//! problem documents, and the access log.

pub mod accept;
pub(crate) mod access_log;
mod activity;
pub mod authenticate;
mod context;
pub mod counted_body;
pub mod extract;
pub mod json_body;
pub mod layer;
pub mod lazy_body;
pub mod parameters;
pub mod policy;
pub mod problem;
pub mod schemas;

use std::io::Write as _;

use axum::http::HeaderValue;

pub use context::RouterState;

/// Formats an ASCII header value of at most 32 bytes with one allocation. A `String` would take
/// three.
fn short_value(text: std::fmt::Arguments<'_>) -> HeaderValue {
    let mut bytes = [0; 32];
    let mut rest = &mut bytes[..];
    rest.write_fmt(text).expect("a short text");
    let unused = rest.len();
    HeaderValue::from_bytes(&bytes[..bytes.len() - unused]).expect("visible ASCII")
}
