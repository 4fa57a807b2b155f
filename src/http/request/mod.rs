//! The HTTP side of every request: authentication, parsing of parameters, headers and bodies,
//! problem documents, and the access log.

pub(crate) mod accept;
pub(crate) mod access_log;
mod activity;
pub(crate) mod authenticate;
mod context;
pub(crate) mod counted_body;
pub(crate) mod extract;
pub(crate) mod json_body;
pub(crate) mod layer;
pub(crate) mod lazy_body;
pub(crate) mod parameters;
pub(crate) mod policy;
pub(crate) mod problem;
pub(crate) mod schemas;

use std::io::Write as _;

use axum::http::HeaderValue;

pub(crate) use context::RouterState;

/// Formats an ASCII header value of at most 32 bytes with one allocation. A `String` would take
/// three.
fn short_value(text: std::fmt::Arguments<'_>) -> HeaderValue {
    let mut bytes = [0; 32];
    let mut rest = &mut bytes[..];
    rest.write_fmt(text).expect("a short text");
    let unused = rest.len();
    HeaderValue::from_bytes(&bytes[..bytes.len() - unused]).expect("visible ASCII")
}
