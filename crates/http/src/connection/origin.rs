//! Tells connections of nodes from those of clients by their first bytes, so that different threads
//! can serve them: work for clients must not delay the heartbeats of nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use memchr::memmem;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::stream::HANDSHAKE_RECORD;
use credentials::auth::Port;
use credentials::tls::NODE_ALPN;

/// How the messages between nodes begin. A node sends the head of a request at once.
const NODE_REQUEST: &[u8] = b"POST /v1/raft/";
/// Enough for a node's `ClientHello`.
const PEEKED: usize = 1024;
/// How many TLS connections from unknown addresses count as those of nodes. A member connects before
/// its address is resolved, or through NAT. But anyone can claim to be one, and handshakes are costly.
pub(super) const UNKNOWN_NODES: usize = 64;

pub(super) enum Origin {
    Client,
    /// With a permit if the address is unknown.
    Node(Option<OwnedSemaphorePermit>),
}

/// What is known of a connection before its first bytes.
pub(super) struct Source {
    pub(super) port: Port,
    pub(super) has_member_address: bool,
    pub(super) unknown_nodes: Arc<Semaphore>,
}

impl Source {
    /// Peeks at the first bytes.
    ///
    /// # Errors
    /// `TimedOut`: nothing arrived within `limit`.
    pub(super) async fn origin(&self, stream: &TcpStream, limit: Duration) -> io::Result<Origin> {
        let mut first = [0; PEEKED];
        let count = tokio::time::timeout(limit, stream.peek(&mut first)).await??;
        Ok(self.classify(&first[..count]))
    }

    fn classify(&self, first: &[u8]) -> Origin {
        if first.starts_with(NODE_REQUEST) {
            return Origin::Node(None);
        }
        if first.first() != Some(&HANDSHAKE_RECORD) || self.port == Port::Client {
            return Origin::Client;
        }
        // The result only selects a thread, so a search is enough.
        let claims_node = self.port == Port::Peer || memmem::find(first, NODE_ALPN).is_some();
        if self.has_member_address && claims_node {
            Origin::Node(None)
        } else if claims_node && let Ok(permit) = self.unknown_nodes.clone().try_acquire_owned() {
            Origin::Node(Some(permit))
        } else {
            Origin::Client
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: &[u8] = b"\x16\x03\x01 mmapd-node-0.example \x02h2\x08http/1.1";
    const NODE: &[u8] = b"\x16\x03\x01 \x08http/1.1\x0cmmapd/peer-1";

    fn source(port: Port, has_member_address: bool) -> Source {
        let unknown_nodes = Arc::new(Semaphore::new(1));
        Source { port, has_member_address, unknown_nodes }
    }

    fn is_node(source: &Source, first: &[u8]) -> bool {
        matches!(source.classify(first), Origin::Node(_))
    }

    #[test]
    fn a_members_address_is_not_enough() {
        let current = source(Port::Shared, true);
        assert!(is_node(&current, NODE) && !is_node(&current, CLIENT) && !is_node(&current, b""));
        assert!(is_node(&source(Port::Peer, true), CLIENT));
        assert!(!is_node(&source(Port::Client, true), NODE));
    }

    #[test]
    fn unknown_addresses_get_a_limited_number_of_node_connections() {
        let unknown = source(Port::Shared, false);
        let first = unknown.classify(NODE);
        assert!(matches!(first, Origin::Node(Some(_))) && !is_node(&unknown, NODE));
        drop(first);
        assert!(is_node(&unknown, NODE));
    }
}
