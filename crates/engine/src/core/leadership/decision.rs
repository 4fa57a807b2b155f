//! Decides whether a leader hands over, and to which voter. Unless it must go, it does so only on evidence
//! that another voter would do better, because a cluster without a leader cannot even serve reads.
//!
//! The first cause that has a target wins:
//!
//! | cause | when | target | attempts |
//! |---|---|---|---|
//! | stalled log | a quorum of the others has completed the sync that the leader requested. A witness that would elect the other node counts | a fit one of those, preferably one that can win without the leader | it resigns |
//! | stalled link | the followers that get no entries prevent commits, and the others could elect a leader | a fit voter, preferably one that can win without it | it resigns |
//! | displaced | its files have disappeared | any voter that responds, the readiest first | in turn, without end |
//! | stopping | it shuts down | the same | each voter once |
//! | stalled database | it cannot apply entries | a fit voter that has applied more | in turn, without end |
//! | full disk | | a fit voter, the readiest first | each voter once, because an attempt stops writes |
//! | slow | another voter would commit much sooner: see `progress/pace.rs` | the fastest | one |
//! | operator | on request, apart from these | the named voter, or the readiest | one |
//!
//! A transfer first sends its target the whole log. That is impossible in the first two cases, so the leader
//! resigns instead.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft::quorum::{Quorum, Tally};
use raft::types::{Index, Membership, NodeId};
use wire::Resource;

/// Why a leader hands over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Cause {
    Operator,
    Stopping,
    DiskFull,
    Displaced,
    Stalled(Resource),
    Slow,
}

impl Cause {
    fn resigns(self) -> bool {
        matches!(self, Self::Stalled(Resource::Log | Resource::Link))
    }

    /// Whether a failed transfer is followed by another.
    fn persists(self) -> bool {
        !self.resigns() && !matches!(self, Self::Operator | Self::Slow)
    }
}

/// A leader's attempts to hand over, for as long as it has a cause.
#[derive(Clone, Debug)]
pub(super) struct Handover {
    target: NodeId,
    /// When the leader chose `target`.
    began_us: u64,
    /// The first transfer to `target` has timed out.
    is_repeated: bool,
    /// How often each voter was the target.
    attempts: BTreeMap<NodeId, u32>,
}

impl Handover {
    /// Continues the `previous` attempts with a new target.
    pub(super) fn to(target: NodeId, previous: Option<Self>, now_us: u64) -> Self {
        let mut attempts = previous.map(|it| it.attempts).unwrap_or_default();
        let count = attempts.entry(target).or_default();
        *count = count.saturating_add(1);
        Self { target, began_us: now_us, is_repeated: false, attempts }
    }

    /// Returns the target.
    pub(super) fn repeat(&mut self) -> NodeId {
        self.is_repeated = true;
        self.target
    }

    /// Whether the target had its turn before, so that every other candidate has failed.
    pub(super) fn is_second_round(&self) -> bool {
        self.attempts[&self.target] > 1
    }
}

/// What a leader knows about itself and the cluster.
#[derive(Debug)]
pub(super) struct Facts<'a> {
    pub(super) id: NodeId,
    pub(super) membership: &'a Membership,
    pub(super) applied: Index,
    pub(super) now_us: u64,
    pub(super) is_transferring: bool,
    pub(super) is_displaced: bool,
    pub(super) is_stopping: bool,
    /// Its checkpoint has kept it from applying entries for seconds, without making progress.
    pub(super) is_stuck: bool,
    pub(super) is_full: bool,
    /// The budget allows a handover, no operator has chosen this leader, and it has sent all entries.
    pub(super) may_yield_to_faster: bool,
    /// The other one of two voting nodes could lead with the witness.
    pub(super) has_witness_for_partner: bool,
    /// Among equals, the later one is preferred.
    pub(super) followers: Vec<Follower>,
}

/// What a leader knows about one follower.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct Follower {
    pub(in crate::core) id: NodeId,
    pub(in crate::core) matched: Index,
    /// It has responded within an election timeout.
    pub(in crate::core) is_heard: bool,
    /// Set if it would be campaigning now, had it been asked to: for how long it should be waited for.
    pub(in crate::core) campaign_us: Option<u64>,
    /// `None` if it has not reported recently.
    pub(in crate::core) work: Option<Work>,
}

/// What a follower's reports show.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct Work {
    pub(in crate::core) applied: Index,
    pub(in crate::core) is_fit: bool,
    /// It is fit, is not waiting, and has applied all but the last seconds' entries.
    pub(in crate::core) is_ready: bool,
    /// Its own entries did not arrive when it last led.
    pub(in crate::core) has_bad_links: bool,
    /// It has completed a sync that the leader requested during its current stall.
    pub(in crate::core) has_synced: bool,
    /// It has nothing to sync, and for seconds it has received none of the entries that it lacks.
    pub(in crate::core) is_starved: bool,
    /// Its commit delay, if it is ready and that delay has long been much shorter than the leader's.
    pub(in crate::core) better_delay_us: Option<u64>,
}

impl Follower {
    fn reports(&self, is: impl FnOnce(Work) -> bool) -> bool {
        self.work.is_some_and(is)
    }

    fn is_fit(&self) -> bool {
        self.reports(|work| work.is_fit)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The leader has no cause to go.
    Stay,
    /// A transfer is under way.
    Wait,
    /// Transfer to the current target again. New entries would make it lose its election, and a second
    /// candidate would split the votes.
    Repeat,
    Transfer(Cause, NodeId),
    Resign(Cause, NodeId),
    /// The leader should go, but no voter is left to try.
    NoTarget,
}

/// A voter other than the followers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Other {
    Leader,
    Witness,
}

/// How good a target a voter is. All candidates of one cause have the same variant.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    Readiness {
        is_ready: bool,
        may_be_fit: bool,
    },
    /// A follower that gets this leader's entries while most do not may share its fault.
    Election {
        can_win: bool,
        has_good_links: bool,
        is_starved: bool,
    },
    Delay(Reverse<u64>),
}

pub(super) fn decide(facts: &Facts<'_>, current: Option<&Handover>) -> Decision {
    let may_campaign = current.is_some_and(|handover| facts.may_campaign(handover));
    let is_repeated = current.is_some_and(|handover| handover.is_repeated);
    if facts.is_transferring && (may_campaign || !is_repeated) {
        return Decision::Wait;
    }
    let mut decision = Decision::Stay;
    for cause in facts.causes() {
        if cause.persists() && may_campaign {
            return Decision::Repeat;
        }
        match facts.best_target(cause, current) {
            Some(to) if cause.resigns() => return Decision::Resign(cause, to),
            Some(to) => return Decision::Transfer(cause, to),
            None if cause.persists() => decision = Decision::NoTarget,
            None => {}
        }
    }
    decision
}

impl Facts<'_> {
    /// Whether the followers that `includes` accepts are a quorum, together with `other`.
    fn is_quorum(&self, other: Option<Other>, includes: impl Fn(&Follower) -> bool) -> bool {
        let has_witness = other == Some(Other::Witness) && self.has_witness_for_partner;
        let is_member = |id| {
            (other == Some(Other::Leader) && id == self.id)
                || self.followers.iter().any(|it| it.id == id && includes(it))
        };
        Quorum::of(self.membership).tally(has_witness, |id| Some(is_member(id))) == Tally::Won
    }

    fn causes(&self) -> impl Iterator<Item = Cause> {
        let is_log_stalled =
            self.is_quorum(Some(Other::Witness), |it| it.reports(|work| work.has_synced));
        let is_link_stalled = self.followers.iter().any(|it| it.reports(|work| work.is_starved))
            && !self.is_quorum(Some(Other::Leader), |it| it.reports(|work| !work.is_starved))
            && self.is_quorum(None, Follower::is_fit);
        let causes = [
            (Cause::Stalled(Resource::Log), is_log_stalled),
            (Cause::Stalled(Resource::Link), is_link_stalled),
            (Cause::Displaced, self.is_displaced),
            (Cause::Stopping, self.is_stopping),
            (Cause::Stalled(Resource::Database), self.is_stuck),
            (Cause::DiskFull, self.is_full),
            (Cause::Slow, self.may_yield_to_faster && !self.is_stuck),
        ];
        causes.into_iter().filter_map(|(cause, applies)| applies.then_some(cause))
    }

    fn voters(&self) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(|it| self.membership.voters.contains(&it.id))
    }

    fn may_campaign(&self, handover: &Handover) -> bool {
        let campaign_us =
            self.voters().find(|it| it.id == handover.target).and_then(|it| it.campaign_us);
        campaign_us.is_some_and(|us| self.now_us - handover.began_us < us)
    }

    /// Ranks the voters that suit `cause`. Those that were tried less often come first.
    pub(super) fn best_target(&self, cause: Cause, current: Option<&Handover>) -> Option<NodeId> {
        let ranked = self.voters().filter_map(|voter| {
            let attempts = match current {
                Some(handover) if cause.persists() => handover.attempts.get(&voter.id).copied(),
                Some(_) | None => None,
            };
            if attempts.is_some() && matches!(cause, Cause::Stopping | Cause::DiskFull) {
                return None;
            }
            Some(((Reverse(attempts), self.preference(cause, voter)?, voter.matched), voter.id))
        });
        ranked.max_by(|(one, _), (other, _)| one.cmp(other)).map(|(_, id)| id)
    }

    /// `None`: the voter is no target for this cause.
    fn preference(&self, cause: Cause, voter: &Follower) -> Option<Preference> {
        let work = voter.work.unwrap_or_default();
        let readiness = Preference::Readiness {
            is_ready: work.is_ready,
            may_be_fit: work.is_fit || voter.work.is_none(),
        };
        match cause {
            Cause::Operator | Cause::Stopping | Cause::Displaced => {
                voter.is_heard.then_some(readiness)
            }
            Cause::DiskFull => (voter.is_heard && work.is_fit).then_some(readiness),
            Cause::Slow => Some(Preference::Delay(Reverse(work.better_delay_us?))),
            Cause::Stalled(resource) => {
                let does_better = match resource {
                    Resource::Log => work.has_synced,
                    Resource::Link => true,
                    Resource::Database => work.applied > self.applied,
                };
                // The others vote only for a log that is as long as theirs.
                let can_win = self.is_quorum(None, |it| it.is_fit() && it.matched <= voter.matched);
                let election = Preference::Election {
                    can_win,
                    has_good_links: !work.has_bad_links,
                    is_starved: work.is_starved,
                };
                (work.is_fit && does_better).then_some(election)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Cause::{DiskFull, Displaced, Slow, Stopping};
    use Decision::{NoTarget, Repeat, Stay, Wait};

    const LOG: Cause = Cause::Stalled(Resource::Log);
    const LINK: Cause = Cause::Stalled(Resource::Link);
    const DATABASE: Cause = Cause::Stalled(Resource::Database);

    /// Node 1 leads, in the state that `leader` describes. Each word of `followers` describes the next
    /// one. `-` has not reported, and `dead` does not respond either. The last `tried` one is the target.
    fn decision(membership: &Membership, leader: &str, followers: &str) -> Decision {
        let follower = |(id, word): (u64, &str)| {
            let is_ready = !["unfit", "bad", "busy"].iter().any(|it| word.contains(it));
            let work = Work {
                applied: Index(u64::from(word.contains("ahead"))),
                is_fit: !word.contains("unfit"),
                is_ready,
                has_bad_links: word.contains("bad"),
                has_synced: word.contains("synced"),
                is_starved: word.contains("starved"),
                better_delay_us: (is_ready && word.contains("fast")).then_some(id),
            };
            Follower {
                id: NodeId(id),
                matched: Index(u64::from(word.contains("longer"))),
                is_heard: !word.contains("dead"),
                campaign_us: word.contains("campaigning").then_some(10),
                work: (!word.contains('-') && !word.contains("dead")).then_some(work),
            }
        };
        let words = (2..).zip(followers.split(' '));
        let mut current = None;
        for (id, _) in words.clone().filter(|(_, word)| word.contains("tried")) {
            current = Some(Handover::to(NodeId(id), current, 0));
        }
        if leader.contains("again") {
            current.as_mut().map(Handover::repeat);
        }
        let facts = Facts {
            id: NodeId(1),
            membership,
            applied: Index(0),
            now_us: if leader.contains("later") { 10 } else { 1 },
            is_transferring: leader.contains("transferring"),
            is_displaced: leader.contains("displaced"),
            is_stopping: leader.contains("stopping"),
            is_stuck: leader.contains("stuck"),
            is_full: leader.contains("full"),
            may_yield_to_faster: true,
            has_witness_for_partner: leader.contains("witnessed"),
            followers: words.map(follower).collect(),
        };
        decide(&facts, current.as_ref())
    }

    fn voters(ids: impl IntoIterator<Item = u64>) -> Membership {
        Membership { voters: ids.into_iter().map(NodeId).collect(), ..Membership::default() }
    }

    fn resign(cause: Cause, to: u64) -> Decision {
        Decision::Resign(cause, NodeId(to))
    }

    fn transfer(cause: Cause, to: u64) -> Decision {
        Decision::Transfer(cause, NodeId(to))
    }

    fn check(cases: &[(&str, &str, Decision)]) {
        for (leader, followers, expected) in cases {
            let membership = voters(1..=1 + followers.split(' ').count() as u64);
            assert_eq!(
                decision(&membership, leader, followers),
                *expected,
                "{leader}: {followers}"
            );
        }
    }

    #[test]
    fn a_leader_goes_only_if_the_others_can_do_better() {
        check(&[
            ("", "well well", Stay),
            ("", "synced well", Stay),
            ("", "synced", Stay),
            ("", "synced,longer synced", resign(LOG, 2)),
            ("", "synced,longer,unfit synced", resign(LOG, 3)),
            ("", "synced,unfit synced,unfit", Stay),
            ("", "synced synced synced -", resign(LOG, 4)),
            ("", "starved well", Stay),
            ("", "starved -", Stay),
            ("", "starved unfit", Stay),
            ("", "starved,longer starved", resign(LINK, 2)),
            ("", "starved starved well well", Stay),
            ("", "starved starved longer -", resign(LINK, 4)),
            ("", "starved starved starved longer", resign(LINK, 4)),
            ("", "starved starved starved starved,bad", resign(LINK, 4)),
            ("", "starved starved,bad,longer", resign(LINK, 3)),
            ("stuck", "well well", NoTarget),
            ("stuck", "ahead,unfit fast", NoTarget),
            ("stuck", "ahead well", transfer(DATABASE, 2)),
            ("", "fast fast", transfer(Slow, 2)),
            ("", "fast,unfit well", Stay),
            ("full", "unfit unfit", NoTarget),
            ("full", "- dead", NoTarget),
            ("full", "busy unfit,longer", transfer(DiskFull, 2)),
            ("full,stuck", "well unfit", transfer(DiskFull, 2)),
        ]);
    }

    #[test]
    fn a_leader_that_must_go_prefers_the_readiest_voter() {
        for (leader, cause) in [("stopping", Stopping), ("displaced", Displaced)] {
            check(&[
                (leader, "longer well", transfer(cause, 2)),
                (leader, "well busy,longer", transfer(cause, 2)),
                (leader, "busy unfit,longer", transfer(cause, 2)),
                (leader, "- unfit,longer", transfer(cause, 2)),
                (leader, "unfit dead,longer", transfer(cause, 2)),
                (leader, "dead dead", NoTarget),
                (leader, "synced synced", resign(LOG, 3)),
            ]);
        }
    }

    #[test]
    fn the_next_voter_is_tried_unless_the_last_may_be_campaigning() {
        for (leader, cause) in [
            ("stopping", Stopping),
            ("displaced", Displaced),
            ("full", DiskFull),
            ("stuck", DATABASE),
        ] {
            let (target, next) = ("ahead ahead,tried,longer", transfer(cause, 2));
            let campaigning = format!("{target},campaigning");
            check(&[
                (&format!("{leader},transferring"), target, Wait),
                (leader, target, next),
                (leader, &campaigning, Repeat),
                (&format!("{leader},transferring,again"), &campaigning, Wait),
                (&format!("{leader},transferring,again"), target, next),
                (&format!("{leader},later"), &campaigning, next),
            ]);
        }
        let all_tried = "ahead,tried,longer ahead,tried";
        check(&[
            ("stopping", all_tried, NoTarget),
            ("full", all_tried, NoTarget),
            ("displaced", all_tried, transfer(Displaced, 2)),
            ("stuck", all_tried, transfer(DATABASE, 2)),
            // The request of an operator has timed out.
            ("", "well tried,campaigning", Stay),
        ]);
    }

    #[test]
    fn one_of_two_nodes_resigns_only_if_the_other_could_lead_with_the_witness() {
        let pair = Membership { witness: Some(7), ..voters(1..=2) };
        assert_eq!(decision(&pair, "witnessed", "synced"), resign(LOG, 2));
        assert_eq!(decision(&pair, "", "synced"), Stay);
        assert_eq!(decision(&pair, "witnessed", "starved"), Stay, "it takes over instead");
    }

    #[test]
    fn learners_are_no_evidence_and_a_joint_configuration_needs_both_quorums() {
        assert_eq!(decision(&voters(1..=3), "", "synced well synced,fast"), Stay);
        assert_eq!(decision(&voters([1]), "stopping", "well"), NoTarget);
        let joint = Membership { outgoing: voters([1, 2, 4]).voters, ..voters(1..=3) };
        assert_eq!(decision(&joint, "", "starved starved -"), Stay);
        assert_eq!(decision(&joint, "", "starved starved starved"), resign(LINK, 3));
    }
}
