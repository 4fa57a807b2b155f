//! What a route declares about itself. The layer applies it before the handler runs.

use axum::http::Method;

use credentials::auth::Port;
use service::ApiError;

/// Whom a route serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audience {
    /// Callers with some permission. A node needs the cluster's accounts to recognize them.
    #[default]
    Clients,
    /// The same callers, but the route describes only this node. So it is also served by a node that
    /// has not received the accounts yet, whose status an operator needs most.
    Observers,
    /// Like [`Self::Observers`], under any host name.
    Scrapers,
    /// Everyone: the content is the same on every node, or the credentials are in the body.
    Everyone,
    /// Like [`Self::Everyone`], for a request that exchanges a password for a token.
    Logins,
    /// Health checks: everyone, under any host name, on every port, even with invalid credentials.
    Probes,
    /// Other members, and so never on a client port.
    Peers,
}

/// Which requests of a route the separate peer port serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerPort {
    #[default]
    None,
    Reads,
    All,
}

#[derive(Clone, Debug, Default)]
pub struct Policy {
    pub audience: Audience,
    pub peer_port: PeerPort,
    /// Its requests need an in-flight permit, and count as load.
    pub is_data: bool,
    /// Requests with this method renew or release something, and use the capacity reserved for that.
    pub liveness: Option<Method>,
}

impl Policy {
    pub fn of(audience: Audience) -> Self {
        Self { audience, ..Self::default() }
    }

    pub fn on_peer_port(self) -> Self {
        Self { peer_port: PeerPort::All, ..self }
    }

    #[inline]
    pub fn is_probe(&self) -> bool {
        self.audience == Audience::Probes
    }

    /// Whether a caller without any permission reaches the handler.
    #[inline]
    pub fn is_public(&self) -> bool {
        matches!(self.audience, Audience::Everyone | Audience::Logins | Audience::Probes)
    }

    /// Whether `http.probe_listen` serves the route. Its clients may use any host name.
    pub fn is_for_monitoring(&self) -> bool {
        matches!(self.audience, Audience::Probes | Audience::Scrapers)
    }

    /// Whether the layer makes a new node catch up first. Data requests do that themselves, within
    /// their own timeout.
    pub(crate) fn needs_accounts(&self) -> bool {
        self.audience == Audience::Clients && !self.is_data
    }

    pub(super) fn check_port(&self, port: Port, method: &Method) -> Result<(), ApiError> {
        let is_for_peers = self.audience == Audience::Peers;
        let is_on_peer_port = match self.peer_port {
            PeerPort::None => is_for_peers || self.is_probe(),
            PeerPort::Reads => method.is_safe(),
            PeerPort::All => true,
        };
        let why = match port {
            Port::Client if is_for_peers => "this is a client port; nodes must use the peer URL",
            Port::Peer if !is_on_peer_port => "this is the peer port; use a client URL",
            Port::Shared | Port::Client | Port::Peer => return Ok(()),
        };
        Err(ApiError::NoRoute(why.into()))
    }
}
