//! Decides how a member keeps its credentials in line with the replicated roster: it renews its
//! certificate, tracks the members' keys, and carries out CA rotations.
//!
//! The caller executes the steps of [`AgentState`]. It does all I/O and cryptography and reads the
//! clocks, so the server and the simulator share these decisions.

mod change;
mod member;
mod peers;
mod round;
mod unlisted;

use std::collections::BTreeMap;

use crate::pki::{Authority, Hosts, PkiError, PrivateKey, PublicKey, Roster, SigningKey};
pub use change::RosterChange;
pub use member::{ConfiguredHosts, MemberCertificate, MemberCredentials, SAVE_ORDER};
pub use peers::{PeerGrant, PeerResponse};
pub use round::{AgentProblem, AgentState, AgentStep, CurrentState, NodeRole};
pub use unlisted::{NewerMember, NewerMembers, UnlistedPeers};

/// The private key of `ca`, if it is among `keys`.
pub fn key_of<K: SigningKey>(keys: &[K], ca: &Authority) -> Option<K> {
    keys.iter().find(|key| key.public() == ca.key).cloned()
}

/// A certificate to issue for member `id`.
#[derive(Debug)]
pub struct SigningRequest<K> {
    /// The key of [`Roster::ca`].
    pub signer: K,
    pub id: u64,
    pub key: PublicKey,
    pub hosts: Hosts,
}

impl SigningRequest<PrivateKey> {
    /// Returns the certificate chain in PEM. `roster` is the one that the request was made for.
    pub fn sign(&self, roster: &Roster) -> Result<String, PkiError> {
        roster.issue_for(&self.signer, self.id, &self.hosts, &self.key)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct AgentTime {
    /// Milliseconds since 1970.
    pub wall_ms: u64,
    pub monotonic_ms: u64,
}

/// The members of the Raft configuration, collected from pairs of an ID and whether it votes.
#[derive(Clone, Debug, Default)]
pub struct ClusterMembers {
    votes: BTreeMap<u64, bool>,
    addresses: BTreeMap<u64, String>,
}

impl ClusterMembers {
    /// Adds the addresses that the configuration stores.
    #[must_use]
    pub fn with_addresses(self, addresses: impl IntoIterator<Item = (u64, String)>) -> Self {
        Self { addresses: addresses.into_iter().collect(), ..self }
    }

    /// Whether the cluster knows member `id` at `url`. A single node does not store its address.
    fn is_at(&self, id: u64, url: &str) -> bool {
        self.votes.keys().eq([&id]) || self.addresses.get(&id).is_some_and(|stored| stored == url)
    }

    #[must_use]
    pub fn contains(&self, id: u64) -> bool {
        self.votes.contains_key(&id)
    }

    #[must_use]
    pub fn is_voter(&self, id: u64) -> bool {
        self.votes.get(&id) == Some(&true)
    }
}

impl FromIterator<(u64, bool)> for ClusterMembers {
    fn from_iter<I: IntoIterator<Item = (u64, bool)>>(members: I) -> Self {
        Self { votes: members.into_iter().collect(), addresses: BTreeMap::new() }
    }
}
