//! Credentials: tokens, peer secrets and their permissions ([`auth`]), and certificates ([`tls`]).
//! [`enrollment`] and [`agent`] decide how members join and keep their certificates current.
//!
//! Log lines name their target, since operators filter by paths that begin with `mmapd::`.

#![forbid(unsafe_code)]

pub mod agent;
pub mod auth;
pub mod enrollment;
pub mod pki;
pub mod stored;
pub mod tls;

/// The live tokens, secrets and certificates of a node. All clones see a reload.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    pub access: auth::SharedAuthStore,
    pub certificates: tls::Tls,
    /// The certificates of the separate ports for clients.
    pub client_certificates: tls::Tls,
    pub unlisted_peers: agent::UnlistedPeers,
}
