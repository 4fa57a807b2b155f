//! How members vouch for their successors.
//!
//! A node accepts only the keys of its own roster, so after a long stop it rejects the members that
//! have joined since. The CA's signature cannot identify them, because a removed voter keeps the CA's
//! key. Instead, the node that adds a key to the roster signs an [`Endorsement`] with its own key.
//! These form a chain from each new member back to one that the outdated node lists.
//!
//! Every link must be newer than the outdated node's roster. A member whose removal the node knows
//! was endorsed before that removal, so it is in no valid chain, whatever it signs.

use std::iter::successors;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::{PkiError, PublicKey, Roster, SigningKey};

/// The longest chain that a roster keeps for a key, and that a node verifies.
const CHAIN_MAX: usize = 16;

/// A member's signed statement that it has added `key` to the roster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Endorsement {
    id: u64,
    key: PublicKey,
    /// The first version of the roster that lists `key`.
    version: u64,
    signer: PublicKey,
    /// In base64.
    signature: String,
}

impl Endorsement {
    /// It is not DER, so no signature of it is that of a certificate.
    fn statement(&self, cluster: &str) -> String {
        let Self { id, key, version, .. } = self;
        let key = String::from(key.clone());
        format!("mmapd: roster {version} of cluster {cluster} lists member {id} with key {key}")
    }

    fn is_valid<K: SigningKey>(&self, cluster: &str) -> bool {
        let statement = self.statement(cluster);
        let signature = STANDARD.decode(&self.signature);
        signature.is_ok_and(|it| K::verify(&self.signer, statement.as_bytes(), &it))
    }
}

/// The roster of a node whose key this node does not list.
#[derive(Clone, Debug)]
pub struct RosterOffer {
    /// The key of the sender's TLS certificate.
    pub sender: PublicKey,
    pub roster: Roster,
}

/// Why a node does not adopt an offered roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OfferError {
    #[error("the roster belongs to another cluster")]
    OtherCluster,
    #[error("the roster is not newer than this node's")]
    NotNewer,
    #[error("the roster does not list both its sender and this node")]
    NotListed,
    #[error("no member that this node lists has vouched for the sender")]
    NotEndorsed,
}

impl Roster {
    /// The largest offered roster, in bytes. The longest chains of 40 members fit.
    pub const OFFER_MAX: usize = 256 << 10;

    /// Vouches for a key of member `id` that the next version of this roster will list.
    pub fn endorse(
        &mut self,
        id: u64,
        key: PublicKey,
        signer: &impl SigningKey,
    ) -> Result<(), PkiError> {
        let mut endorsement = Endorsement {
            id,
            key,
            version: self.version + 1,
            signer: signer.public(),
            signature: String::new(),
        };
        self.id_of(&endorsement.signer).ok_or(PkiError::UnlistedSigner)?;
        let statement = endorsement.statement(&self.cluster);
        endorsement.signature = STANDARD.encode(signer.sign(statement.as_bytes())?);
        self.endorsements.push(endorsement);
        Ok(())
    }

    /// The endorsement of `key`, then that of its signer, and so on. A key that has joined twice has
    /// two, so each link is the newest one that is older than the previous link.
    fn chain<'a>(&'a self, key: &PublicKey) -> impl Iterator<Item = &'a Endorsement> + use<'a> {
        let newest = move |key: &PublicKey, before: u64| {
            let matching = self.endorsements.iter().filter(|it| it.key == *key);
            matching.filter(|it| it.version < before).max_by_key(|it| it.version)
        };
        successors(newest(key, u64::MAX), move |it| newest(&it.signer, it.version)).take(CHAIN_MAX)
    }

    /// Drops the endorsements that are in no member's chain.
    pub(crate) fn prune_endorsements(&mut self) {
        let keys = self.members.values().flat_map(|it| it.keys());
        let needed: Vec<_> = keys.flat_map(|key| self.chain(key)).cloned().collect();
        self.endorsements.retain(|it| needed.contains(it));
    }

    /// Checks whether member `own_id`, which has this roster, may adopt the offered one. Returns the
    /// sender's ID.
    pub fn verify_offer<K: SigningKey>(
        &self,
        own_id: u64,
        RosterOffer { sender, roster }: &RosterOffer,
    ) -> Result<u64, OfferError> {
        if roster.cluster != self.cluster {
            return Err(OfferError::OtherCluster);
        }
        if roster.version <= self.version {
            return Err(OfferError::NotNewer);
        }
        let id = roster.id_of(sender).filter(|_| roster.members.contains_key(&own_id));
        let id = id.ok_or(OfferError::NotListed)?;
        let links: Vec<_> =
            roster.chain(sender).take_while(|it| it.version > self.version).collect();
        let first = links.iter().position(|it| self.id_of(&it.signer).is_some());
        // Starting at the trusted end, a forged chain costs only one verification.
        let is_endorsed = first.is_some_and(|first| {
            links[0].id == id
                && links[..=first].iter().rev().all(|it| it.is_valid::<K>(&self.cluster))
        });
        if is_endorsed { Ok(id) } else { Err(OfferError::NotEndorsed) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::pki::{Authority, Member, PrivateKey, roster_of};

    /// The member that is stopped in these tests.
    const OUTDATED: u64 = 1;

    fn new_key() -> PrivateKey {
        PrivateKey::generate().unwrap()
    }

    /// A roster of three members, and the keys of members 2 and 3.
    fn initial() -> (Roster, [PrivateKey; 2]) {
        let keys = [new_key(), new_key()];
        (roster_of(&[new_key().public(), keys[0].public(), keys[1].public()]).0, keys)
    }

    fn add_with_key(roster: &mut Roster, signer: &PrivateKey, key: &PrivateKey) {
        let id = roster.last_id + 1;
        roster.endorse(id, key.public(), signer).unwrap();
        let member = Member { key: key.public(), ..roster.members[&OUTDATED].clone() };
        roster.members.insert(id, member);
        roster.last_id = id;
        roster.version += 1;
    }

    /// Adds a member, and returns its key.
    pub(crate) fn add(roster: &mut Roster, signer: &PrivateKey) -> PrivateKey {
        let key = new_key();
        add_with_key(roster, signer, &key);
        key
    }

    fn remove(roster: &mut Roster, key: &PrivateKey) {
        roster.members.retain(|_, it| it.key != key.public());
        roster.prune_endorsements();
        roster.version += 1;
    }

    fn offer(own: &Roster, offered: &Roster, sender: &PrivateKey) -> Result<u64, OfferError> {
        let offer = RosterOffer { sender: sender.public(), roster: offered.clone() };
        own.verify_offer::<PrivateKey>(OUTDATED, &offer)
    }

    #[test]
    fn a_chain_reaches_back_sixteen_replacements() {
        let (mut roster, [mut newest, _]) = initial();
        let mut versions = vec![roster.clone()];
        for _ in 0..20 {
            let successor = add(&mut roster, &newest);
            remove(&mut roster, &newest);
            newest = successor;
            versions.push(roster.clone());
        }
        assert_eq!(roster.endorsements.len(), 16);
        for (missed, own) in (1..).zip(versions.iter().rev().skip(1)) {
            let expected = if missed <= 16 { Ok(23) } else { Err(OfferError::NotEndorsed) };
            assert_eq!(offer(own, &roster, &newest), expected, "{missed} replacements");
        }
    }

    #[test]
    fn a_member_whose_removal_is_known_vouches_for_nobody() {
        let (mut roster, [initial_member, other]) = initial();
        let joined = add(&mut roster, &other);
        for removed in [initial_member, joined] {
            let mut forged = roster.clone();
            let before = roster.clone();
            remove(&mut roster, &removed);
            forged.version = 1000;
            let accomplice = add(&mut forged, &removed);
            assert_eq!(offer(&before, &forged, &accomplice), Ok(5));
            for sender in [&accomplice, &removed] {
                assert_eq!(offer(&roster, &forged, sender), Err(OfferError::NotEndorsed));
            }
            forged.endorsements.iter_mut().for_each(|it| it.version += 100);
            for sender in [&accomplice, &removed] {
                assert_eq!(offer(&roster, &forged, sender), Err(OfferError::NotEndorsed));
            }
            assert!(matches!(
                roster.endorse(9, new_key().public(), &removed),
                Err(PkiError::UnlistedSigner)
            ));
        }
    }

    #[test]
    fn every_field_of_every_link_is_signed() {
        let (own, [signer, other]) = initial();
        let mut roster = Roster { version: 10, ..own.clone() };
        let middle = add(&mut roster, &signer);
        roster.version = 20;
        let sender = add(&mut roster, &middle);
        assert_eq!(offer(&own, &roster, &sender), Ok(5));
        let changes: [&dyn Fn(&mut Endorsement); 5] = [
            &|it| it.id += 1,
            &|it| it.key = other.public(),
            &|it| it.version += 1,
            &|it| it.signer = other.public(),
            &|it| it.signature.insert_str(0, "AAAA"),
        ];
        for (link, change) in [0, 1].into_iter().flat_map(|link| changes.map(|it| (link, it))) {
            let mut forged = roster.clone();
            change(&mut forged.endorsements[link]);
            assert_eq!(offer(&own, &forged, &sender), Err(OfferError::NotEndorsed));
        }
        let [own, roster] = [own, roster].map(|it| Roster { cluster: "copy".into(), ..it });
        assert_eq!(offer(&own, &roster, &sender), Err(OfferError::NotEndorsed));
    }

    #[test]
    fn the_roster_must_be_a_newer_one_with_both_nodes() {
        let (own, [signer, _]) = initial();
        let mut roster = own.clone();
        let sender = add(&mut roster, &signer);
        let after = |change: &dyn Fn(&mut Roster)| {
            let mut changed = roster.clone();
            change(&mut changed);
            offer(&own, &changed, &sender).unwrap_err()
        };
        assert_eq!(after(&|it| it.cluster = "other".into()), OfferError::OtherCluster);
        assert_eq!(after(&|it| it.version = own.version), OfferError::NotNewer);
        for id in [OUTDATED, 4] {
            assert_eq!(after(&|it| drop(it.members.remove(&id))), OfferError::NotListed);
        }
        let renumber = |it: &mut Roster| {
            let member = it.members.remove(&4).unwrap();
            it.members.insert(2, member);
        };
        assert_eq!(after(&renumber), OfferError::NotEndorsed);
    }

    #[test]
    fn a_key_that_joins_twice_keeps_both_chains() {
        let (own, [signer, _]) = initial();
        let mut roster = own.clone();
        let twice = add(&mut roster, &signer);
        let successor = add(&mut roster, &twice);
        remove(&mut roster, &twice);
        add_with_key(&mut roster, &successor, &twice);
        roster.prune_endorsements();
        assert_eq!(offer(&own, &roster, &successor), Ok(5));
        assert_eq!(offer(&own, &roster, &twice), Ok(6));
    }

    #[test]
    fn a_chain_may_start_at_a_next_key_and_ends_with_the_rotation() {
        let (mut roster, _) = initial();
        let next = new_key();
        roster.distribute(Authority::generate(None).unwrap().0);
        roster.publish_key(2, next.public());
        let own = roster.clone();
        let sender = add(&mut roster, &next);
        for endorsements in [1, 0] {
            assert_eq!(offer(&own, &roster, &sender), Ok(4));
            roster.confirmed = roster.members.keys().copied().collect();
            roster.advance();
            assert_eq!(roster.endorsements.len(), endorsements);
        }
    }
}
