//! Helpers that only the process tests use. `tests/support` has those that other tests share.

pub(crate) mod load;
pub(crate) mod net;
pub(crate) mod routes;
pub(crate) mod skip;
pub(crate) mod sse;
