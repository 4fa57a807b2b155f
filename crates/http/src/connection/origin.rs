//! Tells connections of nodes from those of clients by their first bytes, so that different threads
//! can serve them: work for clients must not delay the heartbeats of nodes.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;

use super::stream::HANDSHAKE_RECORD;

/// How the messages between nodes begin. A node sends the head of a request at once.
const NODE_REQUEST: &[u8] = b"POST /v1/raft/";

/// Peeks at the first bytes and returns whether a node sent them. TLS hides the request, so there
/// the source address decides.
///
/// # Errors
/// `TimedOut`: nothing arrived within `limit`.
pub(super) async fn is_from_node(
    stream: &TcpStream,
    is_member: bool,
    limit: Duration,
) -> io::Result<bool> {
    let mut begin = [0; NODE_REQUEST.len()];
    let count = tokio::time::timeout(limit, stream.peek(&mut begin)).await??;
    Ok(begin[..count] == *NODE_REQUEST || (begin[0] == HANDSHAKE_RECORD && is_member))
}
