//! The cluster's own CA, for clusters created by `mmapd init`. The callers do all I/O.
//!
//! A member keeps its key pair until a CA rotation. The replicated [`Roster`] lists the public keys,
//! and peers accept no others. A node with an outdated roster recognizes newer members by their
//! [`Endorsement`]s.
//! Voters hold the CA's private key, and sign only what the roster lists.

mod clients;
mod endorsement;
mod hosts;
mod keys;
mod roster;
mod rotation;
mod succession;

pub use clients::ClientKey;
pub(crate) use clients::TOKEN_ISSUER;
pub use endorsement::{Endorsement, OfferError, RosterOffer};
pub(crate) use hosts::hosts_in;
pub use hosts::{Hosts, certifiable_host, host_of, is_certifiable};
pub use keys::{CLOCK_SKEW, PrivateKey, PublicKey, SigningKey};
pub use roster::{Authority, Member, Roster, Rotation};
pub use rotation::{LocalCredentials, RotationStep};
pub use succession::Succession;

#[cfg(test)]
pub(crate) use endorsement::tests::add as add_endorsed;
#[cfg(test)]
pub(crate) use roster::tests::roster_of;

/// A key, a certificate or a signature could not be created. The message contains no key material.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("cannot create a key or certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("cannot get random numbers: {0}")]
    Random(#[from] getrandom::Error),
    #[error("this node was removed from the cluster, and cannot vouch for a key")]
    UnlistedSigner,
}

/// 128 random bits.
pub fn random() -> Result<[u8; 16], PkiError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}
