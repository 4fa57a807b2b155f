//! Which routes the separate client and peer ports serve.

use super::is_probe;
use crate::auth::Port;
use crate::service::ApiError;

/// Routes outside of `/v1/raft` and `/v1/cluster` that nodes read from each other.
const READ_BY_PEERS: [&str; 4] = ["/v1/status", "/v1/auth", "/v1/backups", "/v1/quotas"];

pub(super) fn check(port: Port, path: &str, is_read: bool) -> Result<(), ApiError> {
    let is_raft = || path.starts_with("/v1/raft/");
    let is_for_both = || {
        path.starts_with("/v1/cluster")
            || is_probe(path)
            || is_read && READ_BY_PEERS.contains(&path)
    };
    let why = match port {
        Port::Client if is_raft() => "this is a client port; nodes must use the peer URL",
        Port::Peer if !is_raft() && !is_for_both() => "this is the peer port; use a client URL",
        Port::Shared | Port::Client | Port::Peer => return Ok(()),
    };
    Err(ApiError::NotFound(why.into()))
}
