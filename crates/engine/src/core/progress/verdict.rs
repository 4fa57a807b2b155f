//! Decides whether a leader gives up its leadership. It does so only on evidence that another voter
//! would do better, because a cluster without a leader cannot even serve reads.
//!
//! | the leader | evidence | action |
//! |---|---|---|
//! | cannot sync its log | a quorum of the others has completed the sync that it requested | resigns |
//! | cannot deliver its entries | the followers that get none prevent commits, and the others could elect a leader | resigns |
//! | cannot apply entries | another voter has applied more | transfers |
//! | is slow | another voter would commit much sooner: see `pace` | transfers |
//!
//! A transfer first sends the successor the whole log, which is impossible in the first two cases.

use std::cmp::Reverse;

use raft::quorum::{Quorum, Tally};
use raft::types::{Index, Membership, NodeId};
use wire::Resource;

/// What a leader knows about itself and the cluster.
#[derive(Debug)]
pub(super) struct Facts<'a> {
    pub(super) id: NodeId,
    pub(super) membership: &'a Membership,
    pub(super) applied: Index,
    /// Its checkpoint has kept it from applying entries for seconds, without making progress.
    pub(super) is_stuck: bool,
    /// The target of an earlier transfer that may still be campaigning. A second one would split the votes.
    pub(super) campaigning_successor: Option<NodeId>,
    /// The budget allows a handover, no operator has chosen this leader, and it has sent all entries.
    pub(super) may_hand_over: bool,
    /// The followers that have reported recently.
    pub(super) followers: Vec<Follower>,
}

/// What a leader knows about one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Follower {
    pub(super) id: NodeId,
    pub(super) matched: Index,
    pub(super) applied: Index,
    pub(super) is_fit: bool,
    /// Its own entries did not arrive when it last led.
    pub(super) has_bad_links: bool,
    /// It has completed a sync that the leader requested during its current stall.
    pub(super) has_synced: bool,
    /// It has nothing to sync, and for seconds it has received none of the entries that it lacks.
    pub(super) is_starved: bool,
    /// Its commit delay, if it is caught up and that delay has long been much shorter than the leader's.
    pub(super) better_delay_us: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Stalled(Resource),
    Slow,
}

impl Facts<'_> {
    fn is_quorum(&self, has_leader: bool, includes: impl Fn(&Follower) -> bool) -> bool {
        let is_member = |id| {
            (has_leader && id == self.id)
                || self.followers.iter().any(|it| it.id == id && includes(it))
        };
        Quorum::of(self.membership).tally(|id| Some(is_member(id))) == Tally::Won
    }

    fn successors(&self) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(|it| it.is_fit && self.membership.voters.contains(&it.id))
    }

    /// Chooses among the successors that `includes` accepts. The others vote only for a log that is as
    /// long as theirs. A follower that gets this leader's entries while most do not may share its fault.
    fn best(&self, includes: impl Fn(&Follower) -> bool) -> Option<NodeId> {
        let rank = |it: &&Follower| {
            let can_win =
                self.is_quorum(false, |voter| voter.is_fit && voter.matched <= it.matched);
            (can_win, !it.has_bad_links, it.is_starved, it.matched, it.id)
        };
        self.successors().filter(|it| includes(it)).max_by_key(rank).map(|it| it.id)
    }

    /// Why the leader should go, and its successor.
    pub(super) fn verdict(&self) -> Option<(Reason, NodeId)> {
        if self.is_quorum(false, |it| it.has_synced)
            && let Some(to) = self.best(|it| it.has_synced)
        {
            return Some((Reason::Stalled(Resource::Log), to));
        }
        if self.followers.iter().any(|it| it.is_starved)
            && !self.is_quorum(true, |it| !it.is_starved)
            && self.is_quorum(false, |it| it.is_fit)
        {
            return Some((Reason::Stalled(Resource::Link), self.best(|_| true)?));
        }
        if self.is_stuck {
            let ahead = || self.best(|it| it.applied > self.applied);
            let to = self.campaigning_successor.or_else(ahead)?;
            return Some((Reason::Stalled(Resource::Database), to));
        }
        if !self.may_hand_over {
            return None;
        }
        let faster = self.successors().filter_map(|it| Some((Reverse(it.better_delay_us?), it.id)));
        faster.max().map(|(_, to)| (Reason::Slow, to))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 leads. Each word describes the next follower, and `-` is one that does not report.
    fn verdict(membership: &Membership, is_stuck: bool, followers: &str) -> Option<(Reason, u64)> {
        let follower = |(id, word): (u64, &str)| Follower {
            id: NodeId(id),
            matched: Index(u64::from(word.contains("longer"))),
            applied: Index(u64::from(word.contains("ahead"))),
            is_fit: !word.contains("unfit"),
            has_bad_links: word.contains("bad"),
            has_synced: word.contains("synced"),
            is_starved: word.contains("starved"),
            better_delay_us: word.contains("fast").then_some(id),
        };
        let words = (2..).zip(followers.split(' '));
        let asked = words.clone().find(|(_, word)| word.contains("asked"));
        let reporting = words.filter(|(_, word)| *word != "-");
        let followers = reporting.map(follower).collect();
        let (id, applied) = (NodeId(1), Index(0));
        let facts = Facts {
            id,
            membership,
            applied,
            is_stuck,
            campaigning_successor: asked.map(|(id, _)| NodeId(id)),
            may_hand_over: true,
            followers,
        };
        facts.verdict().map(|(reason, to)| (reason, to.0))
    }

    fn voters(ids: impl IntoIterator<Item = u64>) -> Membership {
        Membership { voters: ids.into_iter().map(NodeId).collect(), ..Membership::default() }
    }

    #[test]
    fn a_leader_goes_only_if_the_others_can_do_better() {
        let [log, link, database] =
            [Resource::Log, Resource::Link, Resource::Database].map(Reason::Stalled);
        for (is_stuck, followers, expected) in [
            (false, "well well", None),
            (false, "synced well", None),
            (false, "synced", None),
            (false, "synced,longer synced", Some((log, 2))),
            (false, "synced,longer,unfit synced", Some((log, 3))),
            (false, "synced,unfit synced,unfit", None),
            (false, "synced synced synced -", Some((log, 4))),
            (false, "starved well", None),
            (false, "starved -", None),
            (false, "starved unfit", None),
            (false, "starved,longer starved", Some((link, 2))),
            (false, "starved starved well well", None),
            (false, "starved starved longer -", Some((link, 4))),
            (false, "starved starved starved longer", Some((link, 4))),
            (false, "starved starved starved starved,bad", Some((link, 4))),
            (false, "starved starved,bad,longer", Some((link, 3))),
            (true, "well well", None),
            (true, "ahead,unfit fast", None),
            (true, "ahead well", Some((database, 2))),
            (true, "ahead,longer asked", Some((database, 3))),
            (false, "well asked", None),
            (false, "fast fast", Some((Reason::Slow, 2))),
            (false, "fast,unfit well", None),
        ] {
            let membership = voters(1..=1 + followers.split(' ').count() as u64);
            assert_eq!(verdict(&membership, is_stuck, followers), expected, "{followers}");
        }
    }

    #[test]
    fn learners_are_no_evidence_and_a_joint_configuration_needs_both_quorums() {
        assert_eq!(verdict(&voters(1..=3), false, "synced well synced,fast"), None);
        let joint = Membership { outgoing: voters([1, 2, 4]).voters, ..voters(1..=3) };
        assert_eq!(verdict(&joint, false, "starved starved -"), None);
        let all = verdict(&joint, false, "starved starved starved");
        assert_eq!(all, Some((Reason::Stalled(Resource::Link), 3)));
    }
}
