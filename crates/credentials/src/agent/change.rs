//! The changes that members make to the replicated roster.

use crate::pki::{Authority, Hosts, PkiError, PublicKey, Roster, SigningKey};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RosterChange {
    /// Drop these members, which were removed from the cluster.
    Forget(Vec<u64>),
    /// List the new URL of member `id`.
    Move { id: u64, url: String },
    /// Copy the stored value of `tls.extra_hosts`.
    SetExtraHosts(Option<Hosts>),
    /// Begin to distribute the next CA.
    Distribute(Authority),
    /// List the next key of member `id`, with an endorsement.
    PublishKey { id: u64, key: PublicKey },
    /// Record that member `id` has completed the current phase.
    Confirm { id: u64 },
}

impl RosterChange {
    /// Changes `roster`, unless it has moved on from `saved`, on which the member decided.
    /// `own_key` is the key of the member's certificate.
    pub fn apply(
        &self,
        saved: &Roster,
        own_key: &impl SigningKey,
        roster: &mut Roster,
    ) -> Result<(), PkiError> {
        let is_same_phase = roster.rotation == saved.rotation;
        let is_unchanged = roster.version == saved.version;
        match self {
            Self::Forget(removed) => roster.members.retain(|id, _| !removed.contains(id)),
            Self::Move { id, url } if is_unchanged => {
                roster.members.entry(*id).and_modify(|member| member.url.clone_from(url));
            }
            Self::SetExtraHosts(hosts) if is_unchanged => roster.extra_hosts.clone_from(hosts),
            Self::Distribute(next) if is_unchanged => {
                roster.distribute(next.clone());
            }
            Self::PublishKey { id, key } if is_same_phase => {
                if roster.id_of(key).is_none() {
                    roster.endorse(*id, key.clone(), own_key)?;
                }
                roster.publish_key(*id, key.clone());
            }
            // A confirmation covers only the phase and the keys that the member has saved.
            Self::Confirm { id } if is_same_phase && roster.members == saved.members => {
                roster.confirmed.insert(*id);
            }
            Self::Move { .. }
            | Self::SetExtraHosts(_)
            | Self::Distribute(_)
            | Self::PublishKey { .. }
            | Self::Confirm { .. } => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{PrivateKey, roster_of};

    #[test]
    fn a_confirmation_of_an_outdated_roster_is_ignored() {
        let new_key = || PrivateKey::generate().unwrap().public();
        let new_ca = || Authority::generate(None).unwrap().0;
        let own = PrivateKey::generate().unwrap();
        let mut saved = roster_of(&[new_key(), own.public()]).0;
        saved.distribute(new_ca());
        let is_confirmed_after = |other: RosterChange| {
            let mut roster = saved.clone();
            other.apply(&saved, &own, &mut roster).unwrap();
            RosterChange::Confirm { id: 1 }.apply(&saved, &own, &mut roster).unwrap();
            roster.confirmed.contains(&1)
        };
        assert!(is_confirmed_after(RosterChange::Confirm { id: 2 }));
        assert!(!is_confirmed_after(RosterChange::PublishKey { id: 2, key: new_key() }));
        assert!(!is_confirmed_after(RosterChange::Distribute(new_ca())));
    }
}
