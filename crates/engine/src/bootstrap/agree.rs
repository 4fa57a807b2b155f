//! The protocol by which initial members agree on one cluster.
//!
//! Each member generates an incarnation for its data directory and sends it to the others with its
//! settings. It completes the bootstrap once all others report the same, complete set of
//! incarnations. The cluster id is a hash of the incarnations, the member list and the name, so all
//! members compute the same id and no later bootstrap can reproduce it.
//!
//! Two members of one set never bootstrap with different sets. A node's knowledge only moves
//! forward: from an older incarnation to a newer one, and from including a member to excluding it,
//! which is persisted before it is sent. Suppose that each of two members bootstraps with a set
//! that the other had seen before. Then each set would be newer than the other, which is
//! impossible. A member that is excluded just as it arrives may bootstrap alone. That cluster never
//! has a quorum, and the node learns that the others have a different cluster.
//!
//! After bootstrap, a node keeps serving its final state. A late member finds its own incarnation
//! there and completes too. An excluded member joins normally. For any other node the cluster
//! already exists, so an empty directory with a member's id is an error.

use std::collections::{BTreeMap, BTreeSet};

use super::initial_member::InitialMember;

/// The response from another initial member's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapReply {
    /// No usable response. The text completes a sentence that starts with the member's name.
    Nothing(String),
    /// The member's state, before or after bootstrap.
    InitialMember(Box<InitialMember>),
    /// The node has data but no bootstrap state: it joined later, or 0.1.0 wrote its data.
    Data,
}

impl BootstrapReply {
    /// The member's final state, if it has completed its bootstrap.
    #[must_use]
    pub fn completed(&self) -> Option<&InitialMember> {
        let Self::InitialMember(member) = self else { return None };
        member.bootstrapped.then_some(member)
    }

    pub(super) fn has_cluster(&self) -> bool {
        *self == Self::Data || self.completed().is_some()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Poll again. Contains one reason per member that is missing or disagrees.
    Wait(Vec<String>),
    /// Bootstrap is complete and includes this node.
    Bootstrapped,
    /// The cluster was bootstrapped without this node, which may join it.
    Join,
    /// There is a cluster, and this directory does not belong to it. The text names the node that
    /// said so.
    Elsewhere(String),
}

impl InitialMember {
    /// The other initial members, except excluded ones.
    pub fn others(&self) -> impl Iterator<Item = (u64, &String)> {
        let others = self.members.iter().map(|(id, url)| (*id, url));
        others.filter(|(id, _)| *id != self.id && !self.without.contains(id))
    }

    /// Excludes these members from the bootstrap, provided that a quorum remains.
    pub fn leave_out(&mut self, ids: &BTreeSet<u64>) -> Result<(), String> {
        if let Some(id) = ids.iter().find(|id| !self.members.contains_key(id)) {
            return Err(format!(
                "node {id} is not among the initial members, which are {}",
                listed(&self.members)
            ));
        }
        if ids.contains(&self.id) {
            return Err(format!(
                "this is node {} itself: send the request to another node",
                self.id
            ));
        }
        let without: BTreeSet<u64> = self.without.union(ids).copied().collect();
        let left = self.members.len() - without.len();
        let all = self.members.len();
        if left <= all / 2 {
            return Err(format!(
                "{left} of {all} initial members are not a quorum, so no write could succeed"
            ));
        }
        self.without = without;
        self.incarnations.retain(|id, _| !ids.contains(id));
        Ok(())
    }

    /// Merges the responses of the other members and decides the next step.
    pub fn decide(&mut self, all: &BTreeMap<u64, BootstrapReply>) -> Decision {
        self.incarnations.insert(self.id, self.incarnation);
        if self.adopt(all) {
            return Decision::Bootstrapped;
        }
        if all
            .values()
            .filter_map(BootstrapReply::completed)
            .any(|it| it.without.contains(&self.id))
        {
            return Decision::Join;
        }
        if let Some((id, _)) = all.iter().find(|(_, reply)| reply.has_cluster()) {
            return Decision::Elsewhere(self.named(*id));
        }
        self.note(all);
        let missing: Vec<String> =
            self.others().filter_map(|(id, _)| self.misses(id, all.get(&id))).collect();
        self.bootstrapped = missing.is_empty();
        if self.bootstrapped { Decision::Bootstrapped } else { Decision::Wait(missing) }
    }

    /// Completes the bootstrap if another member has completed it with this incarnation.
    pub(super) fn adopt(&mut self, all: &BTreeMap<u64, BootstrapReply>) -> bool {
        let mut completed = all.values().filter_map(BootstrapReply::completed);
        let ours = completed.find(|it| it.incarnations.get(&self.id) == Some(&self.incarnation));
        let Some(first) = ours else { return false };
        self.without = first.without.clone();
        self.incarnations = first.incarnations.clone();
        self.name = first.name.clone();
        self.members = first.members.clone();
        self.agree_on_first(first);
        self.bootstrapped = true;
        true
    }

    /// Merges the exclusions that the other members report.
    pub(super) fn note_exclusions(&mut self, all: &BTreeMap<u64, BootstrapReply>) {
        for reply in all.values() {
            let BootstrapReply::InitialMember(other) = reply else { continue };
            if other.members == self.members && !other.without.contains(&self.id) {
                self.without.extend(&other.without);
            }
        }
    }

    /// Merges the exclusions and incarnations that the other members report.
    fn note(&mut self, all: &BTreeMap<u64, BootstrapReply>) {
        self.note_exclusions(all);
        for (id, reply) in all {
            let BootstrapReply::InitialMember(other) = reply else { continue };
            if other.id == *id {
                self.incarnations.insert(*id, other.incarnation);
                self.agree_on_first(other);
            }
        }
        let without = self.without.clone();
        self.incarnations.retain(|id, _| !without.contains(id));
    }

    fn agree_on_first(&mut self, other: &Self) {
        if let (Some(ours), Some(theirs)) = (&mut self.restored, &other.restored) {
            ours.first = ours.first.max(theirs.first);
        }
    }

    /// Why member `id` still blocks the bootstrap, if it does.
    pub(super) fn misses(&self, id: u64, reply: Option<&BootstrapReply>) -> Option<String> {
        let other = match reply {
            Some(BootstrapReply::InitialMember(other)) => other,
            Some(BootstrapReply::Nothing(why)) => return Some(format!("{} {why}", self.named(id))),
            Some(BootstrapReply::Data) | None => {
                return Some(format!("{} has not been contacted yet", self.named(id)));
            }
        };
        let backup = |it: &Self| it.restored.as_ref().map(|source| source.backup.clone());
        let why = if other.id != id {
            format!("identifies as node {}", other.id)
        } else if other.name != self.name {
            format!("has the cluster name {:?}, but this node has {:?}", other.name, self.name)
        } else if other.members != self.members {
            let theirs = listed(&other.members);
            let ours = listed(&self.members);
            format!("has a different member list: {theirs}; this node has: {ours}")
        } else if other.without.contains(&self.id) {
            "bootstraps the cluster without this node, which can join afterwards".to_owned()
        } else if backup(other) != backup(self) {
            let what = |it: &Self| match &it.restored {
                Some(source) => format!("a backup of revision {}", source.revision),
                None => "nothing".to_owned(),
            };
            if what(other) == what(self) {
                format!(
                    "has restored {} too, but with other data or accounts; restore all nodes \
                     again, from the same backup and with the same release",
                    what(other)
                )
            } else {
                format!("has restored {}, but this node {}", what(other), what(self))
            }
        } else if other.incarnations != self.incarnations
            || other.without != self.without
            || other.restored.as_ref().map(|it| it.first)
                != self.restored.as_ref().map(|it| it.first)
        {
            "does not know all other initial members yet".to_owned()
        } else {
            return None;
        };
        Some(format!("{} {why}", self.named(id)))
    }

    /// Names a member in a message.
    #[must_use]
    pub fn named(&self, id: u64) -> String {
        let url = self.members.get(&id).map_or("", String::as_str);
        format!("node {id} at {url}")
    }

    /// The members, as in the settings.
    #[must_use]
    pub fn list(&self) -> String {
        listed(&self.members)
    }
}

/// Formats members as in the settings.
#[must_use]
pub fn listed(members: &BTreeMap<u64, String>) -> String {
    let all: Vec<String> = members.iter().map(|(id, url)| format!("{id}={url}")).collect();
    all.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::Source;
    use raft::types::ClusterId;

    fn members(count: u64) -> BTreeMap<u64, String> {
        (1..=count).map(|id| (id, format!("http://n{id}:1"))).collect()
    }

    fn member(id: u64, incarnation: u64, count: u64) -> InitialMember {
        InitialMember::new(id, incarnation, String::new(), members(count))
    }

    fn reply_of(member: &InitialMember) -> BootstrapReply {
        BootstrapReply::InitialMember(Box::new(member.clone()))
    }

    /// Every member polls all others in turn until nothing changes. Returns the last decisions.
    fn talk(all: &mut BTreeMap<u64, InitialMember>) -> BTreeMap<u64, Decision> {
        let mut decisions = BTreeMap::new();
        for _ in 0..4 {
            for id in all.keys().copied().collect::<Vec<_>>() {
                if all[&id].bootstrapped {
                    continue;
                }
                let replies = all[&id].others().map(|(other, _)| {
                    let silent = || BootstrapReply::Nothing("is unreachable".into());
                    (other, all.get(&other).map_or_else(silent, reply_of))
                });
                let replies = replies.collect();
                let decision = all.get_mut(&id).expect("it is there").decide(&replies);
                decisions.insert(id, decision);
            }
        }
        decisions
    }

    fn waits_for(decision: &Decision, words: &str) {
        let Decision::Wait(reasons) = decision else { panic!("{decision:?}") };
        assert!(reasons.join("; ").contains(words), "{reasons:?}");
    }

    #[test]
    fn all_founders_found_the_same_cluster_and_no_later_founding_does() {
        let ids = [0, 10].map(|more| {
            let mut all = (1..=3).map(|id| (id, member(id, id + more, 3))).collect();
            assert!(talk(&mut all).values().all(|decision| *decision == Decision::Bootstrapped));
            let ids: BTreeSet<ClusterId> = all.values().map(|it| it.cluster().0).collect();
            assert_eq!(ids.len(), 1);
            ids
        });
        assert_ne!(ids[0], ids[1], "the same list, and other folders");
    }

    #[test]
    fn a_founder_waits_for_all_and_names_the_missing_ones() {
        let mut all = BTreeMap::from([(1, member(1, 1, 3)), (2, member(2, 2, 3))]);
        waits_for(&talk(&mut all)[&1], "node 3 at http://n3:1 is unreachable");
        all.insert(3, member(3, 3, 2));
        waits_for(&talk(&mut all)[&1], "node 3 at http://n3:1 has a different member list: 1=http");
        all.insert(3, InitialMember { name: "b".into(), ..member(3, 3, 3) });
        waits_for(&talk(&mut all)[&2], "has the cluster name \"b\", but this node has \"\"");
        let restored =
            Source { backup: "x".into(), revision: 7, first: 9, settled: false, archive: None };
        all.insert(3, InitialMember { restored: Some(restored), ..member(3, 3, 3) });
        waits_for(
            &talk(&mut all)[&2],
            "has restored a backup of revision 7, but this node nothing",
        );
        all.insert(3, member(3, 3, 3));
        assert_eq!(talk(&mut all)[&3], Decision::Bootstrapped);
    }

    #[test]
    fn an_empty_folder_founds_nothing_beside_a_cluster() {
        let mut all: BTreeMap<u64, InitialMember> =
            (1..=3).map(|id| (id, member(id, id, 3))).collect();
        talk(&mut all);
        // Two of three come back without their volumes.
        all.insert(1, member(1, 11, 3));
        all.insert(2, member(2, 12, 3));
        let decisions = talk(&mut all);
        let there = Decision::Elsewhere("node 3 at http://n3:1".into());
        assert_eq!((&decisions[&1], &decisions[&2]), (&there, &there));
        // The third one is off, so no node knows of the cluster.
        all.remove(&3);
        waits_for(&talk(&mut all)[&1], "node 3 at http://n3:1 is unreachable");
        // A node of version 0.1.0 has no bootstrap state, but it has data.
        let replies = BTreeMap::from([(2, BootstrapReply::Data), (3, reply_of(&member(3, 3, 3)))]);
        let elsewhere = Decision::Elsewhere("node 2 at http://n2:1".into());
        assert_eq!(member(1, 1, 3).decide(&replies), elsewhere);
    }

    #[test]
    fn a_founder_that_was_left_out_joins_later() {
        let mut all = BTreeMap::from([(1, member(1, 1, 3)), (2, member(2, 2, 3))]);
        talk(&mut all);
        let first = all.get_mut(&1).expect("it is there");
        assert!(first.leave_out(&[4].into()).is_err(), "no member");
        assert!(first.leave_out(&[1].into()).is_err(), "itself");
        assert!(first.leave_out(&[2, 3].into()).is_err(), "one of three is no majority");
        first.leave_out(&[3].into()).expect("two of three are");
        assert!(talk(&mut all).values().all(|decision| *decision == Decision::Bootstrapped));
        assert_eq!(all[&1].cluster().0, all[&2].cluster().0);
        all.insert(3, member(3, 3, 3));
        assert_eq!(talk(&mut all)[&3], Decision::Join);
    }

    #[test]
    fn a_restored_cluster_begins_after_all_that_its_founders_ask_for() {
        let source = |first| Source {
            backup: "x".into(),
            revision: 7,
            first,
            settled: false,
            archive: None,
        };
        let restored = |id| InitialMember { restored: Some(source(100 + id)), ..member(id, id, 3) };
        let mut all = (1..=3).map(|id| (id, restored(id))).collect();
        assert!(talk(&mut all).values().all(|decision| *decision == Decision::Bootstrapped));
        let firsts: Vec<u64> =
            all.values().flat_map(|it| &it.restored).map(|it| it.first).collect();
        assert_eq!(firsts, [103; 3]);
    }

    /// Members stop, start and lose their data at any moment, even between two responses. As long
    /// as any node has a cluster that can accept writes, no second one can.
    #[test]
    fn no_second_cluster_takes_writes_beside_the_first() {
        let (mut foundings, mut late) = (0, 0);
        for seed in 1..=3000_u64 {
            let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let mut below = |bound: u64| {
                state ^= state << 13;
                state ^= state >> 7;
                state ^= state << 17;
                state % bound
            };
            let count = 3;
            let mut newest = count;
            let mut all: BTreeMap<u64, InitialMember> =
                (1..=count).map(|id| (id, member(id, id, count))).collect();
            let mut asking: BTreeMap<u64, BTreeMap<u64, BootstrapReply>> = BTreeMap::new();
            // Clusters that could accept writes at some time.
            let mut served = BTreeSet::new();
            for _ in 0..60 {
                let id = 1 + below(count);
                match below(12) {
                    0 => {
                        // A process that restarts keeps its folder and the notes in it.
                        asking.remove(&id);
                        let old = &all[&id];
                        if !old.bootstrapped {
                            let without = old.without.clone();
                            all.insert(
                                id,
                                InitialMember { without, ..member(id, old.incarnation, count) },
                            );
                        }
                    }
                    1 if below(3) == 0 => {
                        newest += 1;
                        asking.remove(&id);
                        all.insert(id, member(id, newest, count));
                    }
                    2 if below(3) == 0 && !all[&id].bootstrapped => {
                        let other = 1 + below(count);
                        let _ = all.get_mut(&id).map(|it| it.leave_out(&[other].into()));
                    }
                    _ if all[&id].bootstrapped => {}
                    _ => {
                        let replies = asking.entry(id).or_default();
                        let mut others = all[&id].others().map(|(other, _)| other);
                        if let Some(next) = others.find(|other| !replies.contains_key(other)) {
                            replies.insert(next, reply_of(&all[&next]));
                            continue;
                        }
                        drop(others);
                        let replies = asking.remove(&id).unwrap_or_default();
                        let mut next = all[&id].clone();
                        let founds = next.decide(&replies) == Decision::Bootstrapped;
                        late += u32::from(founds && all.values().any(|it| it.bootstrapped));
                        foundings += u32::from(founds);
                        all.insert(id, next);
                        let held = all.values().filter(|it| it.bootstrapped);
                        let held: Vec<ClusterId> = held.map(|it| it.cluster().0).collect();
                        let holders = |cluster| held.iter().filter(|it| **it == cluster).count();
                        served.extend(held.iter().filter(|it| 2 * holders(**it) > all.len()));
                        let alive = served.iter().filter(|it| held.contains(it)).count();
                        assert!(alive < 2, "seed {seed}: two clusters had a majority: {all:?}");
                    }
                }
            }
        }
        assert!(foundings > 1000 && late > 500, "{foundings} foundings, {late} after another");
    }
}
