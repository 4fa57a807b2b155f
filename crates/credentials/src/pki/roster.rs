//! The replicated record of the CA and the members' keys. It contains no secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Endorsement, Hosts, PkiError, PrivateKey, PublicKey, certifiable_host, host_of};

/// Clients that trust a CA from up to this many rotations ago can still connect.
const CHAIN_MAX: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Roster {
    /// A restored cluster has another ID, and ignores the roster from its backup.
    pub cluster: String,
    /// Increases with every change.
    pub version: u64,
    /// The lifetime of members' certificates.
    #[serde(with = "api::units::duration")]
    pub lifetime: Duration,
    /// The CA that signs.
    pub ca: Authority,
    pub rotation: Option<Rotation>,
    /// The members that have completed the current step of the rotation.
    pub confirmed: BTreeSet<u64>,
    pub members: BTreeMap<u64, Member>,
    /// The highest ID ever assigned. IDs are not reused.
    pub last_id: u64,
    /// The rotation in progress also replaces the members' keys. One that 0.3.0 began does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces_keys: bool,
    /// A copy of the stored setting `tls.extra_hosts`, which the leader maintains. Unlike a member's
    /// database, its roster never returns to an older state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extra_hosts: Option<Hosts>,
    /// For each cluster that this one has replaced, a proof that its CA has signed. Newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub succession: Vec<String>,
    /// Who vouched for the keys that were added since the last CA rotation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endorsements: Vec<Endorsement>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Member {
    pub key: PublicKey,
    pub url: String,
    /// The hash of the join token that it used, to recognize a retry.
    pub token: Option<String>,
    /// Replaces `key` at the end of the rotation. Until then, both are accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_key: Option<PublicKey>,
}

impl Member {
    /// The keys that identify this member.
    pub fn keys(&self) -> impl Iterator<Item = &PublicKey> {
        std::iter::once(&self.key).chain(&self.next_key)
    }
}

/// The public part of a CA, with certificates in PEM.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Authority {
    pub key: PublicKey,
    /// Self-signed.
    root: String,
    /// What nodes send after their own certificate: this CA and its predecessors, each signed by
    /// the one before it.
    chain: Vec<String>,
}

/// The steps of a CA rotation. The last two end when every member has confirmed them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Rotation {
    /// The leader creates a CA.
    Requested,
    /// Members begin to trust this next CA, and voters fetch its key. Members publish their next
    /// keys.
    Distributing(Authority),
    /// Members replace the certificates of this previous CA, and switch to their next keys.
    Retiring(Authority),
}

impl Authority {
    /// Creates a CA. The previous one cross-signs it, so that existing clients keep working.
    pub fn generate(
        previous: Option<(&Self, &PrivateKey)>,
    ) -> Result<(Self, PrivateKey), PkiError> {
        let private = PrivateKey::generate()?;
        let key = private.public();
        let root = private.sign_ca(&key)?;
        let mut chain = match previous {
            Some((previous, signer)) => [&[signer.sign_ca(&key)?], &previous.chain[..]].concat(),
            None => vec![root.clone()],
        };
        chain.truncate(CHAIN_MAX);
        Ok((Self::new(key, root, chain), private))
    }

    /// A CA with existing certificates, which are not verified.
    #[must_use]
    pub fn new(key: PublicKey, root: String, chain: Vec<String>) -> Self {
        Self { key, root, chain }
    }

    /// Whether this PEM file is a member's certificate followed by this CA's chain.
    #[must_use]
    pub fn has_issued(&self, pem: &str) -> bool {
        pem.strip_suffix(&self.chain.concat())
            .is_some_and(|own| own.matches("-----BEGIN").count() == 1)
    }

    /// The self-signed certificate.
    pub(crate) fn root(&self) -> &str {
        &self.root
    }
}

impl Roster {
    /// The first roster of a cluster.
    #[must_use]
    pub fn new(
        cluster: String,
        lifetime: Duration,
        ca: Authority,
        members: BTreeMap<u64, Member>,
    ) -> Self {
        Self {
            cluster,
            version: 1,
            lifetime,
            ca,
            rotation: None,
            confirmed: BTreeSet::new(),
            last_id: members.keys().copied().max().unwrap_or(0),
            members,
            replaces_keys: false,
            extra_hosts: None,
            succession: Vec::new(),
            endorsements: Vec::new(),
        }
    }

    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    #[must_use]
    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("plain data")
    }

    /// The CA certificates to trust, in PEM.
    #[must_use]
    pub fn trusted(&self) -> String {
        self.authorities().map(|ca| ca.root.as_str()).collect()
    }

    /// The trusted CAs, beginning with the one that signs.
    pub fn authorities(&self) -> impl Iterator<Item = &Authority> {
        let other = match &self.rotation {
            Some(Rotation::Distributing(other) | Rotation::Retiring(other)) => Some(other),
            Some(Rotation::Requested) | None => None,
        };
        std::iter::once(&self.ca).chain(other)
    }

    /// The CA that signs, or is about to.
    #[must_use]
    pub fn newest_ca(&self) -> &Authority {
        if let Some(Rotation::Distributing(next)) = &self.rotation { next } else { &self.ca }
    }

    #[must_use]
    pub fn id_of(&self, key: &PublicKey) -> Option<u64> {
        self.members.iter().find(|(_, member)| member.keys().any(|it| it == key)).map(|(id, _)| *id)
    }

    /// The hosts that the certificate of a member at `url` should name. `configured` is the node's
    /// own value of `tls.extra_hosts`.
    #[must_use]
    pub fn hosts(&self, url: &str, configured: &Hosts) -> Hosts {
        let extra = self.extra_hosts.as_ref().unwrap_or(configured);
        extra.iter().cloned().chain(certifiable_host(host_of(url))).collect()
    }

    /// Issues a member's certificate chain in PEM. `signer` is the key of [`Self::ca`].
    pub fn issue(
        &self,
        signer: &PrivateKey,
        id: u64,
        url: &str,
        key: &PublicKey,
    ) -> Result<String, PkiError> {
        self.issue_for(signer, id, &self.hosts(url, &Hosts::new()), key)
    }

    pub(crate) fn issue_for(
        &self,
        signer: &PrivateKey,
        id: u64,
        hosts: &Hosts,
        key: &PublicKey,
    ) -> Result<String, PkiError> {
        Ok(signer.sign_member(id, hosts, key, self.lifetime)? + &self.ca.chain.concat())
    }

    /// The key that the member should use: its next one, once all members accept that.
    #[must_use]
    pub fn key_to_certify<'a>(&self, member: &'a Member) -> &'a PublicKey {
        let is_retiring = matches!(self.rotation, Some(Rotation::Retiring(_)));
        member.next_key.as_ref().filter(|_| is_retiring).unwrap_or(&member.key)
    }

    /// Begins to distribute the next CA, or replaces one whose key was lost.
    pub fn distribute(&mut self, next: Authority) {
        self.rotation = Some(Rotation::Distributing(next));
        self.replaces_keys = true;
        self.confirmed.clear();
    }

    /// Lists a member's next key. Earlier confirmations did not cover it, so they are discarded.
    pub fn publish_key(&mut self, id: u64, key: PublicKey) {
        if let Some(member) = self.members.get_mut(&id) {
            member.next_key = Some(key);
            self.confirmed.clear();
        }
    }

    /// The members that the rotation is waiting for.
    #[must_use]
    pub fn waits_for(&self) -> Vec<u64> {
        let is_pending = |id: &u64| self.rotation.is_some() && !self.confirmed.contains(id);
        self.members.keys().copied().filter(is_pending).collect()
    }

    /// Begins the next step of the rotation if all members have confirmed the current one.
    pub fn advance(&mut self) {
        if !self.waits_for().is_empty() {
            return;
        }
        self.confirmed.clear();
        self.rotation = match self.rotation.take() {
            Some(Rotation::Requested) => Some(Rotation::Requested),
            Some(Rotation::Distributing(next)) => {
                Some(Rotation::Retiring(std::mem::replace(&mut self.ca, next)))
            }
            Some(Rotation::Retiring(_)) => {
                self.retire_keys();
                None
            }
            None => None,
        };
    }

    /// Every member has confirmed a roster with all keys, so none needs the endorsements any more.
    fn retire_keys(&mut self) {
        self.replaces_keys = false;
        self.endorsements.clear();
        for member in self.members.values_mut() {
            if let Some(next) = member.next_key.take() {
                member.key = next;
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A roster whose members have these keys and the IDs from 1, and the key of its CA.
    pub(crate) fn roster_of(keys: &[PublicKey]) -> (Roster, PrivateKey) {
        let (ca, ca_key) = Authority::generate(None).unwrap();
        let member = |key: &PublicKey| Member {
            key: key.clone(),
            url: "https://a:1".into(),
            token: None,
            next_key: None,
        };
        let members = (1..).zip(keys.iter().map(member)).collect();
        (Roster::new("c".into(), Duration::from_hours(1), ca, members), ca_key)
    }

    #[test]
    fn a_roster_without_key_rotation_has_only_the_fields_of_0_3_0() {
        let json = roster_of(&[PrivateKey::generate().unwrap().public()]).0.encode();
        for field in ["next_key", "replaces_keys", "extra_hosts", "succession", "endorsements"] {
            assert!(!json.contains(field), "{json}");
        }
    }
}
