//! What credentials mean on each kind of port.

use std::sync::Arc;

use super::store::PeerAuth;
use super::{AuthStore, Bearer, Caller, Certificate, Denied};

/// Whom a port serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Port {
    /// Clients and nodes.
    #[default]
    Shared,
    /// No certificate counts as a node's here, so one CA can sign both kinds.
    Client,
    Peer,
}

impl AuthStore {
    /// Trusts everyone on the peer port, unless nodes have credentials.
    pub fn trust_peer_port(&mut self) {
        if !self.knows_nodes() {
            self.peers = PeerAuth::TrustedPort;
        }
    }

    /// Sets whether, on a client port, a certificate's CN names a user.
    pub fn set_certificate_login(&mut self, is_allowed: bool) {
        self.certificate_login = is_allowed;
    }

    /// Whether a user can authenticate with a certificate instead of a password.
    #[must_use]
    pub fn allows_certificate_login(&self) -> bool {
        self.certificate_login
    }

    /// The user that the certificate would log in as, if certificate login were not off.
    #[must_use]
    pub fn ignored_user<'a>(&self, certificate: &'a Certificate) -> Option<&'a str> {
        let name = certificate.common_name().filter(|_| !self.certificate_login)?;
        self.accounts().users.contains_key(name).then_some(name)
    }

    /// Like [`Self::identify`], for a request on this port.
    pub fn identify_on(
        &self,
        port: Port,
        bearer: Bearer,
        certificate: Option<&Arc<Certificate>>,
        now_ms: u64,
    ) -> Result<Caller, Denied> {
        match port {
            Port::Peer if self.trusts_peer_port() => Ok(Caller::OnPeerPort),
            Port::Shared | Port::Peer => self.identify_bearer(bearer, certificate, now_ms),
            Port::Client => Ok(match (self.identify_bearer(bearer, None, now_ms)?, certificate) {
                (Caller::Anonymous, Some(certificate)) => {
                    self.holder(certificate).unwrap_or_default()
                }
                (caller, _) => caller,
            }),
        }
    }

    /// The certificate's entry in the tokens file, or else the user that its CN names.
    fn holder(&self, certificate: &Arc<Certificate>) -> Option<Caller> {
        match self.client(certificate) {
            Some(client) => Some(Caller::Certificate {
                name: Arc::clone(&client.name),
                certificate: Arc::clone(certificate),
            }),
            None if self.certificate_login => self.user(certificate.common_name()?),
            None => None,
        }
    }
}
