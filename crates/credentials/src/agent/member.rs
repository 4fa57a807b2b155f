//! The credentials that a running member holds, and when its certificate needs renewal.

use std::time::Duration;

use super::{AgentTime, SigningKey, SigningRequest, key_of};
use crate::pki::{Hosts, PublicKey, Roster, hosts_in};
use crate::stored::Credential;
use crate::tls::leaf;

/// How long a replaced key stays valid at least, so that requests and Raft streams that use it end.
const KEY_OVERLAP_MS: u64 = 2500;

/// How far ahead the signer's clock may have been. Version 0.3.0 backdates certificates by this much.
const CLOCK_LEAD_MAX: Duration = Duration::from_hours(1);

/// The order in which a member saves its files. It can start after a crash between any two: if the
/// key was not saved, the certificate's key is still in the next key's file.
pub const SAVE_ORDER: [Credential; 6] = [
    Credential::Ca,
    Credential::Certificate,
    Credential::Roster,
    Credential::Key,
    Credential::NextKey,
    Credential::CaKeys,
];

/// A member's certificate chain, with the key, expiry and hosts of its first certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberCertificate {
    pub pem: String,
    /// `None` if the certificate is corrupt.
    pub key: Option<PublicKey>,
    /// Seconds since 1970.
    pub expires_s: u32,
    pub hosts: Hosts,
}

impl MemberCertificate {
    #[must_use]
    pub fn parse(pem: String) -> Self {
        let leaf = leaf(&pem);
        let hosts = hosts_in(&pem).unwrap_or_default();
        Self { pem, key: leaf.key().cloned(), expires_s: leaf.end(), hosts }
    }
}

/// What a node's own settings say about its certificate.
#[derive(Clone, Debug)]
pub struct ConfiguredHosts {
    /// `node.advertise`
    pub url: String,
    /// `tls.extra_hosts`, which applies unless the cluster stores a value.
    pub extra: Hosts,
}

#[derive(Debug)]
pub struct MemberCredentials<K> {
    pub id: u64,
    pub(super) configured: ConfiguredHosts,
    /// The newest roster seen. The local database may be behind it.
    pub roster: Roster,
    pub certificate: MemberCertificate,
    pub key: K,
    /// The saved key that replaces `key` in a rotation.
    pub next_key: Option<K>,
    /// The saved keys of CAs.
    pub ca_keys: Vec<K>,
    /// The roster or the certificate has yet to be installed.
    pub is_dirty: bool,
    /// When `key` replaced the previous key, in monotonic time.
    switched_ms: Option<u64>,
}

impl<K: SigningKey> MemberCredentials<K> {
    /// The credentials of a member that starts with these files.
    pub fn new(
        id: u64,
        configured: ConfiguredHosts,
        roster: Roster,
        certificate: MemberCertificate,
        key: K,
        next_key: Option<K>,
        ca_keys: Vec<K>,
    ) -> Self {
        let next_key = next_key.filter(|next| next.public() != key.public());
        Self {
            id,
            configured,
            roster,
            certificate,
            key,
            next_key,
            ca_keys,
            is_dirty: true,
            switched_ms: None,
        }
    }

    /// Adopts a roster from the local database or from a peer, unless it is older. At an equal
    /// version the replicated roster wins, because a file of 0.3.0 has no checksum.
    pub fn adopt(&mut self, roster: Roster) {
        if roster.version >= self.roster.version {
            self.set_roster(roster);
        }
    }

    pub(super) fn set_roster(&mut self, roster: Roster) {
        self.is_dirty |= roster != self.roster;
        self.roster = roster;
    }

    /// The key that the certificate should be for. `None` if the roster lists none that this member
    /// holds.
    pub(super) fn key_to_certify(&self) -> Option<PublicKey> {
        let member = self.roster.members.get(&self.id)?;
        let next = self.next_key.as_ref().map(K::public);
        let next = next.filter(|key| key == self.roster.key_to_certify(member));
        next.or_else(|| member.keys().find(|key| **key == self.key.public()).cloned())
    }

    pub(super) fn is_certified(&self) -> bool {
        self.roster.ca.has_issued(&self.certificate.pem)
    }

    /// The hosts that the certificate should name.
    #[must_use]
    pub fn hosts(&self) -> Hosts {
        self.roster.hosts(&self.configured.url, &self.configured.extra)
    }

    pub(super) fn needs_certificate(&self, now: AgentTime) -> bool {
        let has_other_hosts = self.certificate.hosts != self.hosts();
        self.is_renewal_due(now) || (has_other_hosts && self.key_to_certify().is_some())
    }

    /// A certificate is renewed after a third of its lifetime. One that is valid for too long was
    /// signed while the clock was ahead, so it may not be valid yet.
    pub(super) fn is_renewal_due(&self, now: AgentTime) -> bool {
        let left_s = u64::from(self.certificate.expires_s).saturating_sub(now.wall_ms / 1000);
        let lifetime = self.roster.lifetime;
        let fresh = lifetime / 3 * 2..lifetime + CLOCK_LEAD_MAX;
        let is_current = fresh.contains(&Duration::from_secs(left_s)) && self.is_certified();
        self.key_to_certify().is_some_and(|key| !is_current || self.certificate.key != Some(key))
    }

    /// A voter signs its own certificate, so neither a renewal nor a new address needs a quorum.
    pub(super) fn renewal(&self, now: AgentTime) -> Option<SigningRequest<K>> {
        if !self.needs_certificate(now) {
            return None;
        }
        let signer = key_of(&self.ca_keys, &self.roster.ca)?;
        Some(SigningRequest {
            signer,
            id: self.id,
            key: self.key_to_certify()?,
            hosts: self.hosts(),
        })
    }

    /// Uses a peer's certificate if one is needed, and if it matches this member's roster. An
    /// outdated peer may name other hosts, which is accepted only in order to renew.
    pub(super) fn offer_certificate(&mut self, certificate: MemberCertificate, now: AgentTime) {
        let corrects_hosts = self.needs_certificate(now) && certificate.hosts == self.hosts();
        if (corrects_hosts || self.is_renewal_due(now))
            && self.roster.ca.has_issued(&certificate.pem)
            && certificate.key == self.key_to_certify()
        {
            self.set_certificate(certificate, now);
        }
    }

    /// Switches to the next key if the certificate is for that one.
    pub fn set_certificate(&mut self, certificate: MemberCertificate, now: AgentTime) {
        if let Some(next) = self.next_key.take_if(|it| certificate.key == Some(it.public())) {
            self.key = next;
            self.switched_ms = Some(now.monotonic_ms);
        }
        self.certificate = certificate;
        self.is_dirty = true;
    }

    pub(super) fn has_old_connections(&self, now: AgentTime) -> bool {
        self.switched_ms.is_some_and(|at| now.monotonic_ms < at + KEY_OVERLAP_MS)
    }

    pub(super) fn has_ca_key(&self) -> bool {
        key_of(&self.ca_keys, self.roster.newest_ca()).is_some()
    }

    /// The keys of the current and the next CA, from `received` and the saved keys. All others are
    /// to be deleted.
    pub fn ca_keys_to_keep(&self, received: &[K]) -> Vec<K> {
        let mut wanted = vec![&self.roster.ca, self.roster.newest_ca()];
        wanted.dedup_by_key(|ca| &ca.key);
        let find = |ca| key_of(received, ca).or_else(|| key_of(&self.ca_keys, ca));
        wanted.into_iter().filter_map(find).collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::pki::{Authority, PrivateKey, roster_of};

    pub(crate) const START: AgentTime = AgentTime { wall_ms: 1_000_000_000, monotonic_ms: 0 };

    /// A certificate that was issued at [`START`].
    fn certificate(roster: &Roster, signer: &PrivateKey, key: &PrivateKey) -> MemberCertificate {
        let hosts = roster.hosts("https://a:1", &Hosts::new());
        let request = SigningRequest { signer: signer.clone(), id: 1, key: key.public(), hosts };
        let parsed = MemberCertificate::parse(request.sign(roster).unwrap());
        MemberCertificate { expires_s: 1_000_000 + 3600, ..parsed }
    }

    /// The installed credentials of member 1 of 2, which holds the CA's key.
    pub(crate) fn voter() -> MemberCredentials<PrivateKey> {
        let key = PrivateKey::generate().unwrap();
        let (roster, ca_key) = roster_of(&[key.public(), PrivateKey::generate().unwrap().public()]);
        let certificate = certificate(&roster, &ca_key, &key);
        let configured = ConfiguredHosts { url: "https://a:1".into(), extra: Hosts::new() };
        let started =
            MemberCredentials::new(1, configured, roster, certificate, key, None, vec![ca_key]);
        MemberCredentials { is_dirty: false, ..started }
    }

    #[test]
    fn a_certificate_is_renewed_after_a_third_of_its_lifetime_or_if_it_is_from_the_future() {
        let member = voter();
        for (minutes, is_due) in [(0, false), (20, false), (21, true), (-59, false), (-60, true)] {
            let wall_ms = START.wall_ms.strict_add_signed(minutes * 60_000);
            let renewal = member.renewal(AgentTime { wall_ms, ..START });
            assert_eq!(renewal.is_some(), is_due, "after {minutes} minutes");
        }
    }

    #[test]
    fn stored_extra_hosts_override_the_configured_ones() {
        let mut member = voter();
        member.configured =
            ConfiguredHosts { url: "https://b:1".into(), extra: ["c".into()].into() };
        assert!(member.renewal(START).unwrap().hosts.iter().eq(["b", "c"]));
        member.roster.extra_hosts = Some(Hosts::new());
        assert!(member.renewal(START).unwrap().hosts.iter().eq(["b"]));
    }

    #[test]
    fn an_outdated_peer_does_not_take_hosts_out_of_a_certificate() {
        let mut member = voter();
        let ca_key = member.ca_keys.pop().unwrap();
        let mut offers = Vec::new();
        for hosts in ["old", "new"] {
            member.roster.extra_hosts = Some([hosts.into()].into());
            offers.push(certificate(&member.roster, &ca_key, &member.key));
        }
        for (offer, hosts) in [(0, &["a"][..]), (1, &["a", "new"]), (0, &["a", "new"])] {
            member.offer_certificate(offers[offer].clone(), START);
            assert!(member.certificate.hosts.iter().eq(hosts));
        }
    }

    #[test]
    fn an_older_roster_is_not_adopted() {
        let mut member = voter();
        member.adopt(Roster { version: 0, ..member.roster.clone() });
        assert!(!member.is_dirty);
        member.adopt(Roster { version: 2, ..member.roster.clone() });
        assert!(member.is_dirty);
    }

    #[test]
    fn a_member_switches_keys_only_with_a_certificate_of_the_new_ca() {
        let mut member = voter();
        let next = PrivateKey::generate().unwrap();
        let outdated = certificate(&member.roster, &member.ca_keys[0], &next);
        let (ca, ca_key) = Authority::generate(None).unwrap();
        member.next_key = Some(next.clone());
        member.roster.distribute(ca);
        member.roster.publish_key(1, next.public());
        assert!(!member.needs_certificate(START));
        assert_eq!(member.ca_keys_to_keep(std::slice::from_ref(&ca_key)).len(), 2);

        member.roster.confirmed.extend([1, 2]);
        member.roster.advance();
        assert!(member.ca_keys_to_keep(&[]).is_empty());
        member.offer_certificate(outdated, START);
        assert!(member.next_key.is_some());
        member.offer_certificate(certificate(&member.roster, &ca_key, &next), START);
        assert_eq!(member.key.public(), next.public());
        assert!(member.has_old_connections(START));
        assert!(!member.has_old_connections(AgentTime { monotonic_ms: KEY_OVERLAP_MS, ..START }));
    }
}
