//! Membership changes (thesis 4).
//!
//! A change specifies the target configuration. If at most one voter changes, one entry suffices,
//! because any majorities of the old and new sets overlap (4.1). Otherwise it takes two entries
//! (4.3). The first is the *joint* configuration, which needs majorities of both sets. Once that is
//! committed, the current leader appends the second entry by itself, which drops the old set. A
//! change therefore completes even if its leader fails, unless its first entry is truncated.
//!
//! Only one change runs at a time, and none before the leader has committed an entry of its own
//! term. Without that barrier two leaders could each change half of the cluster (Ongaro's
//! correction of 2015). The leader also rejects a change that would leave no reachable quorum, and
//! a new voter that is far behind, because it would delay every commit. Each new voter, and a quorum
//! of the resulting voters, must show that they store entries: see `evidence`.
//!
//! Two voters are less available than one, because the cluster stops if either fails. A
//! single-voter cluster therefore postpones promoting a second member until it can promote a third
//! as well. With a witness the second member is promoted alone, and no third one: see `witness`.
//!
//! A leader that removes itself keeps leading until the change is committed, without counting
//! itself (4.2.2). Then it asks the most suitable voter to campaign. A removed node gets the commit
//! index once more, so that it learns of its removal.

use super::message::{AppendSource, ChangeRefusal, Effects, Message};
use super::progress::Progress;
use super::types::{Index, LogId, Membership, NodeId};
use super::{Raft, Role};

/// Maximum lag, in entries, at which a learner can be promoted.
const PROMOTE_LAG: u64 = 256;
/// How many election timeouts the leader keeps trying to notify a removed node.
const LEAVING_TIMEOUTS: u32 = 4;

/// Why a learner's promotion is pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitsFor {
    /// The learner has not caught up, or stores no entries.
    Log,
    /// A single-voter cluster postpones promotion until a third member joins.
    ThirdMember,
    /// Two nodes and their witness are all the voters that the cluster can have.
    Vacancy,
}

/// A removed node that the leader informs of its removal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaving {
    /// The entry that removed it.
    index: Index,
    ticks: u32,
}

impl Raft {
    pub(super) fn reconfigure(&mut self, target: &Membership, waited: u32, out: &mut Effects) {
        out.reconfigured = Some(self.change_to(target, waited, out));
    }

    fn change_to(
        &mut self,
        target: &Membership,
        waited: u32,
        out: &mut Effects,
    ) -> Result<LogId, ChangeRefusal> {
        self.may_change()?;
        let current = self.members.current();
        check_shape(target)?;
        if current == target {
            return Err(ChangeRefusal::Unchanged);
        }
        self.check_witness_change(target)?;
        for id in target.voters.iter().filter(|id| !current.voters.contains(id)) {
            if !self.is_caught_up(*id) {
                return Err(ChangeRefusal::Behind(*id));
            }
        }
        let answering = target.voters.iter().filter(|id| self.is_heard(**id)).count();
        let (needed, voters) = (target.voters.len() / 2 + 1, target.voters.len());
        if answering < needed
            && !self.hears_witness()
            && let Some(&unreachable) = target.voters.iter().find(|id| !self.is_heard(**id))
        {
            return Err(ChangeRefusal::NoQuorum { answering, voters, unreachable });
        }
        let first = step_towards(current, target);
        self.require_evidence(&first, waited, out)?;
        Ok(self.append_config(first, out))
    }

    /// Checks that this node is the leader and that no operation in progress blocks a change.
    fn may_change(&self) -> Result<(), ChangeRefusal> {
        let Role::Leader(leader) = &self.role else {
            return Err(ChangeRefusal::NotLeader(self.leader()));
        };
        if leader.transfer.is_some() {
            return Err(ChangeRefusal::Transferring);
        }
        if self.commit < leader.first {
            return Err(ChangeRefusal::NotReady);
        }
        let is_changing = self.members.newest() > self.commit || self.members.current().is_joint();
        if is_changing {
            return Err(ChangeRefusal::Pending);
        }
        Ok(())
    }

    /// Whether node `id` has caught up enough not to delay commits as a voter.
    fn is_caught_up(&self, id: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.progress.get(&id).is_some_and(|progress| {
            progress.matched.0 + PROMOTE_LAG >= self.last().index.0
                && progress.matched >= leader.first
                && progress.silent_ticks < self.config.election_ticks
        })
    }

    /// Why this learner has not been promoted yet. `None` if no promotion is planned or this node
    /// cannot tell.
    #[must_use]
    pub fn waits_for(&self, id: NodeId) -> Option<WaitsFor> {
        let current = self.members.current();
        if !current.promote.contains(&id) {
            return None;
        }
        if promotions_at_once(current) == 0 {
            return Some(WaitsFor::Vacancy);
        }
        let lacks_third = current.promote.len() < promotions_at_once(current);
        if let Role::Leader(leader) = &self.role {
            let lacks_evidence = !lacks_third && !self.stores_entries(id, leader.promotion_ticks);
            if !self.is_caught_up(id) || lacks_evidence {
                return Some(WaitsFor::Log);
            }
        }
        lacks_third.then_some(WaitsFor::ThirdMember)
    }

    /// The ticks of silence after which a member does not count as responding.
    #[must_use]
    pub fn election_ticks(&self) -> u32 {
        self.config.election_ticks
    }

    fn append_config(&mut self, config: Membership, out: &mut Effects) -> LogId {
        let before = self.members.current().clone();
        let index = self.last().index.next();
        self.members.append(index, config);
        if before.witness != self.members.current().witness {
            self.note_new_witness(index);
        }
        self.follow_members(&before, index);
        self.append_own(index, AppendSource::Config, out);
        LogId { term: self.hard.term, index }
    }

    /// Starts replicating to new members. Removed members keep receiving messages for a while.
    fn follow_members(&mut self, before: &Membership, index: Index) {
        let now = self.members.current().clone();
        let own = self.config.id;
        let Role::Leader(leader) = &mut self.role else { return };
        let (was, members) = (before.members(), now.members());
        for &id in members.iter().filter(|id| **id != own) {
            leader.leaving.remove(&id);
            // A new incarnation of a member has none of the old one's entries. A removed node that
            // returns while the leader still informs it may be a new incarnation, too.
            let known = before.incarnations.get(&id);
            let is_other = known.is_some_and(|old| now.incarnations.get(&id) != Some(old));
            if is_other || !was.contains(&id) {
                leader.progress.remove(&id);
            }
            leader.progress.entry(id).or_insert_with(|| Progress::new(index));
        }
        for &id in leader.progress.keys() {
            if !members.contains(&id) {
                leader.leaving.entry(id).or_insert(Leaving { index, ticks: 0 });
            }
        }
        if leader.transfer.as_ref().is_some_and(|transfer| !now.voters.contains(&transfer.to)) {
            leader.transfer = None;
        }
    }

    /// Completes a joint change after a commit, or ends the leadership of a removed leader.
    pub(super) fn continue_change(&mut self, out: &mut Effects) {
        let Role::Leader(leader) = &self.role else { return };
        if self.members.newest() > self.commit || self.commit < leader.first {
            return;
        }
        let current = self.members.current();
        if current.is_joint() && current.auto_leave {
            let next = left(current);
            self.append_config(next, out);
        } else if !current.is_voter(self.config.id) {
            self.leave(out);
        }
    }

    /// Steps down because this node was removed (thesis 4.2.2).
    fn leave(&mut self, out: &mut Effects) {
        let last = self.last().index;
        let target = self.most_caught_up_among(|_, progress| progress.matched == last);
        for to in self.others() {
            self.send_heartbeat(to);
        }
        if let Some(target) = target {
            self.send(target, Message::TimeoutNow);
        }
        self.become_follower(self.hard.term, None, out);
    }

    /// Promotes learners that have caught up, and forgets removed nodes that know of their removal.
    pub(super) fn tick_members(&mut self, out: &mut Effects) {
        let limit = LEAVING_TIMEOUTS * self.config.election_ticks;
        let Role::Leader(leader) = &mut self.role else { return };
        let progress = &mut leader.progress;
        leader.leaving.retain(|id, leaving| {
            leaving.ticks += 1;
            let knows = progress.get(id).is_some_and(|progress| progress.matched >= leaving.index)
                && progress.get(id).is_some_and(|progress| progress.sent_commit >= leaving.index);
            let keep = leaving.ticks < limit && !knows;
            if !keep {
                progress.remove(id);
            }
            keep
        });
        let waited = leader.promotion_ticks;
        // If the change is rejected, the next tick retries it.
        let outcome = self.next_promotion(waited).map(|it| self.change_to(&it, waited, out));
        if let Role::Leader(leader) = &mut self.role {
            let is_waiting = matches!(outcome, Some(Err(ChangeRefusal::NoEvidence(_))));
            leader.promotion_ticks = if is_waiting { waited.saturating_add(1) } else { 0 };
        }
    }

    /// The configuration in which the next learners vote, if enough of them have caught up.
    fn next_promotion(&self, waited: u32) -> Option<Membership> {
        let current = self.members.current();
        let together = promotions_at_once(current);
        let ready = current.promote.iter().copied().filter(|id| self.is_caught_up(*id));
        let mut next: Vec<NodeId> = ready.collect();
        if together == 0 || next.len() < together {
            return None;
        }
        // A learner with a hung disk must not keep the others waiting.
        next.sort_by_key(|id| (!self.stores_entries(*id, waited), !self.has_stored_all(*id)));
        next.truncate(together);
        let mut target = current.clone();
        target.promote.retain(|id| !next.contains(id));
        target.learners.retain(|id| !next.contains(id));
        target.voters.extend(next);
        target.voters.sort_unstable();
        Some(target)
    }
}

/// How many learners the next promotion needs, or 0 if no voter can be added.
fn promotions_at_once(current: &Membership) -> usize {
    match (current.voters.len(), current.witness) {
        (1, None) => 2,
        (1, Some(_)) | (_, None) => 1,
        (_, Some(_)) => 0,
    }
}

/// Checks that a cluster can have this configuration.
fn check_shape(target: &Membership) -> Result<(), ChangeRefusal> {
    let sorted = |ids: &[NodeId]| ids.is_sorted_by(|a, b| a < b);
    let impossible = |why| Err(ChangeRefusal::Impossible(why));
    if target.voters.is_empty() {
        return impossible("a cluster needs a voter");
    }
    if !sorted(&target.voters) || !sorted(&target.learners) || !sorted(&target.promote) {
        return impossible("a member is listed twice");
    }
    if target.voters.iter().any(|id| target.learners.contains(id)) {
        return impossible("a member cannot be both voter and learner");
    }
    if !target.promote.iter().all(|id| target.learners.contains(id)) {
        return impossible("only learners can be promoted");
    }
    if target.is_joint() || !target.learners_next.is_empty() {
        return impossible("a change must end in one set of voters");
    }
    if target.members().contains(&NodeId(0)) {
        return impossible("0 is not a valid node id");
    }
    Ok(())
}

/// The configuration to append first: `target` if at most one voter changes, else a joint one.
fn step_towards(current: &Membership, target: &Membership) -> Membership {
    let added = target.voters.iter().filter(|id| !current.voters.contains(id)).count();
    let removed = current.voters.iter().filter(|id| !target.voters.contains(id)).count();
    if added + removed <= 1 {
        return target.clone();
    }
    let (learners_next, learners): (Vec<_>, Vec<_>) =
        target.learners.iter().partition(|id| current.voters.contains(id));
    let mut joint = Membership {
        outgoing: current.voters.clone(),
        learners,
        learners_next,
        auto_leave: true,
        ..target.clone()
    };
    // The leader still sends to voters that are about to leave.
    for id in &current.voters {
        if let Some(address) = current.addresses.get(id) {
            joint.addresses.entry(*id).or_insert_with(|| address.clone());
        }
        if let Some(incarnation) = current.incarnations.get(id) {
            joint.incarnations.entry(*id).or_insert(*incarnation);
        }
    }
    joint
}

/// The configuration that follows a joint one.
fn left(joint: &Membership) -> Membership {
    let mut next = joint.clone();
    next.outgoing.clear();
    next.auto_leave = false;
    next.learners.append(&mut next.learners_next);
    next.learners.sort_unstable();
    let members = next.members();
    next.addresses.retain(|id, _| members.contains(id));
    next.incarnations.retain(|id, _| members.contains(id));
    next
}
