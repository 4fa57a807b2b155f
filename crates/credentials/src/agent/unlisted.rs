//! What a node learns from peers whose keys its roster does not list.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use crate::pki::{Roster, RosterOffer};

/// Bounds what a holder of the CA's key can make a node store.
const MEMBERS_MAX: usize = 16;

/// What a rejected peer says about itself. Only the CA vouches for it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewerMember {
    pub url: String,
    /// `None` if its request did not name one.
    pub roster_version: Option<u64>,
}

impl NewerMember {
    /// Whether member `id` has joined after `roster`, and was not removed before it. A join reserves
    /// its ID before it lists its key, so the ID alone does not always tell.
    fn is_newer_than(&self, id: u64, roster: &Roster) -> bool {
        !roster.members.contains_key(&id)
            && (id > roster.last_id || self.roster_version > Some(roster.version))
    }
}

/// The rejected peers that have joined after this node's roster. They may have newer data, so
/// `mmapd recover` asks them too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct NewerMembers {
    cluster: String,
    members: BTreeMap<u64, NewerMember>,
}

impl NewerMembers {
    /// Records a peer of the roster's cluster that was rejected, if it is newer than `roster`.
    pub fn record(&mut self, roster: &Roster, id: u64, member: NewerMember) {
        self.prune(roster);
        let has_room = self.members.len() < MEMBERS_MAX || self.members.contains_key(&id);
        if has_room && member.is_newer_than(id, roster) {
            self.members.insert(id, member);
        }
    }

    /// Records the newer members in an offered roster that was rejected. While they have a leader,
    /// only that contacts this node.
    pub fn record_offer(
        &mut self,
        roster: &Roster,
        offered: &Roster,
        allows_url: impl Fn(&str) -> bool,
    ) {
        for (id, member) in &offered.members {
            if offered.cluster == roster.cluster && allows_url(&member.url) {
                let (url, roster_version) = (member.url.clone(), Some(offered.version));
                self.record(roster, *id, NewerMember { url, roster_version });
            }
        }
    }

    /// Forgets the members that `roster` lists or has removed.
    pub fn prune(&mut self, roster: &Roster) {
        let members = self.newer_than(roster).map(|(id, it)| (id, it.clone())).collect();
        *self = Self { cluster: roster.cluster.clone(), members };
    }

    pub fn newer_than<'a>(
        &'a self,
        roster: &'a Roster,
    ) -> impl Iterator<Item = (u64, &'a NewerMember)> {
        let all = self.members.iter().filter(|_| self.cluster == roster.cluster);
        all.map(|(id, it)| (*id, it)).filter(|(id, it)| it.is_newer_than(*id, roster))
    }
}

/// What the request handlers of a node pass to its agent. All clones share it.
#[derive(Clone, Debug, Default)]
pub struct UnlistedPeers {
    offer: Arc<Mutex<Option<RosterOffer>>>,
    newer_members: Arc<Mutex<NewerMembers>>,
}

impl UnlistedPeers {
    /// The last valid offer, until the agent takes it.
    pub fn offer(&self) -> MutexGuard<'_, Option<RosterOffer>> {
        self.offer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn newer_members(&self) -> MutexGuard<'_, NewerMembers> {
        self.newer_members.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{PrivateKey, roster_of};

    /// Version 5, with member 1. The IDs 2 and 3 are removed or reserved.
    fn roster() -> Roster {
        let roster = roster_of(&[PrivateKey::generate().unwrap().public()]).0;
        Roster { version: 5, last_id: 3, ..roster }
    }

    fn recorded(peers: impl IntoIterator<Item = (u64, Option<u64>)>) -> NewerMembers {
        let (roster, mut newer) = (roster(), NewerMembers::default());
        for (id, roster_version) in peers {
            newer.record(&roster, id, NewerMember { url: "https://b:1".into(), roster_version });
        }
        newer
    }

    #[test]
    fn only_members_that_joined_later_are_recorded() {
        for (id, version, is_recorded) in [
            (4, None, true),
            (4, Some(7), true),
            (3, Some(6), true),
            (3, Some(5), false),
            (3, None, false),
            (1, Some(7), false),
        ] {
            let count = recorded([(id, version)]).newer_than(&roster()).count();
            assert_eq!(count == 1, is_recorded, "member {id} with roster {version:?}");
        }
    }

    #[test]
    fn a_record_ends_with_a_newer_roster_or_another_cluster() {
        let newer = recorded([(4, Some(7))]);
        let after_removal = Roster { version: 8, last_id: 4, ..roster() };
        for roster in [after_removal, Roster { cluster: "successor".into(), ..roster() }] {
            assert_eq!(newer.newer_than(&roster).count(), 0);
        }
    }

    #[test]
    fn the_number_of_records_is_bounded() {
        assert_eq!(recorded((4..100).map(|id| (id, None))).members.len(), MEMBERS_MAX);
    }
}
