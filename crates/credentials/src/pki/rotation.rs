//! Decides what a member does next in a CA rotation.
//!
//! A member uses its next key only after every member has saved a roster that lists that key, and
//! its old key stays valid until every member has switched. So members trust each other throughout.

use super::{PublicKey, Roster, Rotation};

/// What a member holds, and its role.
#[derive(Clone, Debug)]
pub struct LocalCredentials {
    pub id: u64,
    /// The key of its certificate.
    pub key: PublicKey,
    pub next_key: Option<PublicKey>,
    pub is_leader: bool,
    pub is_voter: bool,
    /// It holds the key of [`Roster::newest_ca`].
    pub has_ca_key: bool,
    /// It has just asked the other members for the CA's keys.
    pub has_fetched: bool,
    /// [`Roster::ca`] issued its certificate.
    pub is_certified: bool,
    /// It may still have connections that use its previous key.
    pub has_old_connections: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationStep {
    Wait,
    CreateCa,
    /// Save a next key, and add it to the roster.
    PublishKey,
    /// Report that the member has completed the current phase.
    Confirm,
}

impl RotationStep {
    /// The step of a member that has installed and saved `roster`.
    #[must_use]
    pub fn next(roster: &Roster, local: &LocalCredentials) -> Self {
        let (Some(rotation), Some(member)) = (&roster.rotation, roster.members.get(&local.id))
        else {
            return Self::Wait;
        };
        let needs_ca = match rotation {
            // The previous CA should cross-sign the new one, so the leader looks for its key first.
            Rotation::Requested => local.has_ca_key || local.has_fetched,
            // An earlier leader may have failed before it could pass on the key of its new CA.
            Rotation::Distributing(_) => !local.has_ca_key && local.has_fetched,
            Rotation::Retiring(_) => false,
        };
        if local.is_leader && needs_ca {
            return Self::CreateCa;
        }
        let has_switched = member.next_key.as_ref() == Some(&local.key);
        let has_published = local.next_key.is_some() && member.next_key == local.next_key;
        if roster.replaces_keys && !has_published && !has_switched {
            return Self::PublishKey;
        }
        let all_published = roster.members.values().all(|it| it.next_key.is_some());
        let is_done = match rotation {
            Rotation::Requested => false,
            Rotation::Distributing(_) => {
                (local.has_ca_key || !local.is_voter) && (all_published || !roster.replaces_keys)
            }
            Rotation::Retiring(_) => {
                let uses_only_next_key = has_switched && !local.has_old_connections;
                local.is_certified && (uses_only_next_key || !roster.replaces_keys)
            }
        };
        if is_done && !roster.confirmed.contains(&local.id) { Self::Confirm } else { Self::Wait }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{Authority, PrivateKey, roster_of};

    fn new_key() -> PublicKey {
        PrivateKey::generate().unwrap().public()
    }

    fn voter(id: u64, key: PublicKey) -> LocalCredentials {
        LocalCredentials {
            id,
            key,
            next_key: None,
            is_leader: id == 1,
            is_voter: true,
            has_ca_key: true,
            has_fetched: false,
            is_certified: true,
            has_old_connections: false,
        }
    }

    /// Lets one member install the replicated roster and take its step.
    fn run(replicated: &mut Roster, local: &mut LocalCredentials, replaces_keys: bool) {
        let wanted = replicated.key_to_certify(&replicated.members[&local.id]);
        if let Some(next) = local.next_key.take_if(|next| next == wanted) {
            local.key = next;
        }
        match RotationStep::next(replicated, local) {
            RotationStep::Wait => {}
            RotationStep::CreateCa => {
                replicated.distribute(Authority::generate(None).unwrap().0);
                replicated.replaces_keys = replaces_keys;
            }
            RotationStep::PublishKey => {
                let next = local.next_key.get_or_insert_with(new_key);
                replicated.publish_key(local.id, next.clone());
            }
            RotationStep::Confirm => drop(replicated.confirmed.insert(local.id)),
        }
        replicated.advance();
    }

    /// Members run in a different order for each seed, and see the roster only when they run.
    #[test]
    fn members_trust_each_other_throughout_a_rotation() {
        for seed in 0..200_u64 {
            let replaces_keys = seed % 4 != 0;
            let old_keys = [new_key(), new_key(), new_key()];
            let mut replicated = roster_of(&old_keys).0;
            replicated.rotation = Some(Rotation::Requested);
            let mut members: Vec<_> =
                (1..).zip(&old_keys).map(|(id, key)| voter(id, key.clone())).collect();
            let mut installed = vec![replicated.clone(); 3];
            let mut random = seed;
            for round in 0.. {
                assert!(round < 1000, "seed {seed}: the rotation does not end");
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let at = usize::try_from((random >> 33) % 3).unwrap();
                installed[at] = replicated.clone();
                run(&mut replicated, &mut members[at], replaces_keys);
                for roster in installed.iter().chain([&replicated]) {
                    for member in &members {
                        assert_eq!(roster.id_of(&member.key), Some(member.id), "seed {seed}");
                    }
                }
                if replicated.rotation.is_none() {
                    break;
                }
            }
            for key in &old_keys {
                assert_eq!(replicated.id_of(key).is_none(), replaces_keys, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_lost_next_key_is_replaced_in_every_phase() {
        for phase in [Rotation::Distributing, Rotation::Retiring] {
            let mut local = voter(1, new_key());
            let mut roster = roster_of(std::slice::from_ref(&local.key)).0;
            roster.rotation = Some(phase(Authority::generate(None).unwrap().0));
            roster.replaces_keys = true;
            roster.publish_key(1, new_key());
            assert_eq!(RotationStep::next(&roster, &local), RotationStep::PublishKey);
            (0..3).for_each(|_| run(&mut roster, &mut local, true));
            assert_eq!(roster.rotation, None);
            assert_eq!(roster.members[&1].key, local.key);
        }
    }

    #[test]
    fn a_voter_confirms_only_with_the_key_of_the_next_ca() {
        let mut local = LocalCredentials { has_ca_key: false, ..voter(2, new_key()) };
        let mut roster = roster_of(&[new_key(), local.key.clone()]).0;
        roster.distribute(Authority::generate(None).unwrap().0);
        roster.replaces_keys = false;
        assert_eq!(RotationStep::next(&roster, &local), RotationStep::Wait);
        local.is_voter = false;
        assert_eq!(RotationStep::next(&roster, &local), RotationStep::Confirm);
        local.is_leader = true;
        local.has_fetched = true;
        assert_eq!(RotationStep::next(&roster, &local), RotationStep::CreateCa);
    }
}
