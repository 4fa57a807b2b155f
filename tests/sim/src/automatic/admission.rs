//! Requests for a place in the cluster, on their way to the leader and back.

use engine::bootstrap::{Applicant, Denial, StoredData};
use engine::data_dir::{Joined, Marker};
use engine::{Alarm, Answer, Event, MemberChange, MembershipError};
use raft::types::{ClusterId, Membership, NodeId};

use super::machine::{Process, data_dir};
use super::{JOINER, Plan, REQUEST_TICKS, World, is_voter};
use crate::scripted::url;

/// The cluster's ID and its members.
type Admission = Result<(ClusterId, Membership), Denial>;

enum Stage {
    Sent { to: u64 },
    Reading { leader: u64, waiter: u64 },
    Changing { leader: u64, waiter: u64 },
    Answered(Admission),
}

/// A request for admission. It goes on after its sender has given up.
pub(super) struct Request {
    number: u64,
    pub(super) applicant: Applicant,
    sent_at: u64,
    stage: Stage,
}

impl World {
    /// Asks for the place of a running node that seems to have none.
    pub(super) fn check_place(&mut self, id: u64) {
        let core = &self.lab.nodes[&id].core;
        if core.raft().leader().is_some() && !self.lab.has_alarm(id, Alarm::NotAMember) {
            return;
        }
        let commit = core.raft().commit();
        let chain = core.log().chain_at(commit);
        let cluster = self.lab.clusters[&id].to_string();
        let to = self.listed_node(id);
        self.apply(
            id,
            to,
            self.lab.lives[&id],
            Some(StoredData { cluster, commit: commit.0, chain }),
        );
    }

    /// Follows the runbook for a stalled learner that runs with another data directory than the one
    /// that joined last. A late request of an earlier process with `cluster.join` can cause that,
    /// but only while the learner is silent.
    pub(super) fn rejoin_foreign_learner(&mut self) {
        let alarms = [Alarm::LearnerStalled, Alarm::ForeignMember];
        let is_alarmed = |id: &u64| alarms.iter().all(|alarm| self.lab.has_alarm(*id, *alarm));
        let members = &self.ruling.1;
        let is_foreign = self.lab.nodes.contains_key(&JOINER)
            && members.learners.contains(&NodeId(JOINER))
            && !members.knows(NodeId(JOINER), self.lab.lives[&JOINER]);
        let recorded = members.incarnations.get(&NodeId(JOINER));
        let was_silent = recorded.is_some_and(|it| self.unopposed.contains(it));
        if is_foreign && was_silent && self.lab.nodes.keys().any(is_alarmed) {
            self.count("joined again");
            self.unmount(JOINER);
        }
    }

    pub(super) fn listed_node(&mut self, id: u64) -> u64 {
        1 + self.rng.below(self.machines[&id].settings.members.len() as u64)
    }

    fn change_for(&self, applicant: &Applicant) -> MemberChange {
        let Applicant { id, incarnation, promote, .. } = *applicant;
        if self.machines[&id].settings.joins {
            MemberChange::Add {
                id: NodeId(id),
                url: url(id),
                incarnation: Some(incarnation),
                promote,
            }
        } else {
            MemberChange::Admit(Box::new(applicant.clone()))
        }
    }

    pub(super) fn apply(&mut self, id: u64, to: u64, incarnation: u64, data: Option<StoredData>) {
        if to == id || !self.reaches(id, to) {
            return;
        }
        let number = self.rng.draw();
        let sent_at = self.now;
        let applicant = Applicant { id, url: url(id), incarnation, promote: true, data };
        self.machine(id).request = Some((number, sent_at));
        self.requests.push(Request { number, applicant, sent_at, stage: Stage::Sent { to } });
    }

    /// Takes a request one stage further. Returns `None` when it has ended.
    fn advance(&mut self, request: &Request) -> Option<Option<Stage>> {
        let next = match &request.stage {
            Stage::Sent { to } => {
                let leader = self.lab.nodes.get(to)?.core.raft().leader()?.0;
                if !self.lab.nodes.contains_key(&leader) || !self.reaches(*to, leader) {
                    return None;
                }
                self.lab.waiters += 1;
                let waiter = self.lab.waiters;
                self.lab.event(leader, Event::Read(vec![waiter]));
                Stage::Reading { leader, waiter }
            }
            Stage::Reading { leader, waiter } => match self.lab.answers.get(waiter) {
                None => return Some(None),
                Some(Answer::Readable) if self.lab.nodes.contains_key(leader) => {
                    let Applicant { id, incarnation, .. } = request.applicant;
                    let raft = self.lab.raft(*leader);
                    let is_taken = raft.membership().incarnations.contains_key(&NodeId(id));
                    if !is_taken || !raft.is_heard(NodeId(id)) {
                        self.unopposed.insert(incarnation);
                    }
                    let change = self.change_for(&request.applicant);
                    Stage::Changing { leader: *leader, waiter: self.lab.change(*leader, change) }
                }
                Some(_) => return None,
            },
            Stage::Changing { leader, waiter } => match self.lab.answers.get(waiter) {
                None => return Some(None),
                Some(Answer::Changed(Ok(_) | Err(MembershipError::Unchanged))) => {
                    let members = self.lab.nodes.get(leader)?.core.raft().membership().clone();
                    Stage::Answered(Ok((self.lab.clusters[leader], members)))
                }
                Some(Answer::Changed(Err(MembershipError::Denied(denial)))) => {
                    Stage::Answered(Err(*denial))
                }
                // The operator of a node with `cluster.join` removes its former self.
                Some(Answer::Changed(Err(MembershipError::Conflict(_))))
                    if self.plan == Plan::Joining =>
                {
                    let id = request.applicant.id;
                    if self.machines[&id].settings.joins && self.machines[&id].volume.is_none() {
                        self.lab.change(*leader, MemberChange::Remove { id: NodeId(id) });
                    }
                    return None;
                }
                Some(_) => return None,
            },
            Stage::Answered(answer) => {
                let waits = self.machines[&request.applicant.id].request;
                if waits.is_some_and(|(number, _)| number == request.number) {
                    self.receive(&request.applicant, answer.clone());
                }
                return None;
            }
        };
        Some(Some(next))
    }

    fn receive(&mut self, applicant: &Applicant, answer: Admission) {
        let Applicant { id, incarnation, .. } = *applicant;
        match answer {
            Ok((cluster, members)) if applicant.data.is_none() => {
                self.count("joined");
                let membership = Membership {
                    learners: vec![NodeId(id)],
                    voters: members.voters.into_iter().filter(|it| it.0 != id).collect(),
                    addresses: members.addresses,
                    ..Membership::default()
                };
                let is_unusable = matches!(self.machines[&id].process, Some(Process::Unusable(_)));
                if is_unusable {
                    self.count("rejoined");
                }
                self.restart_after(id, |dir| {
                    if is_unusable {
                        dir.vacate(0)?;
                        dir.finish()?;
                    }
                    dir.delete_restored()?;
                    dir.join(&Joined { cluster, incarnation, membership })
                });
            }
            Ok(_) => {}
            Err(Denial::Removed) => self.count("kept out"),
            Err(Denial::Responds) => self.count("predecessor responded"),
            Err(Denial::Replaced) => {
                assert!(!is_voter(&self.ruling.1, id, incarnation), "voter {id} gave up its data");
                self.count("quarantined");
                self.stop(id);
                let has_crashed = self.change_dir(id, |dir| dir.vacate(0)).is_none();
                // With the marker, the next start quarantines the data, so the volume is no survivor.
                if data_dir(&self.disk(id)).has(Marker::Vacate).unwrap() {
                    self.machine(id).volume = None;
                }
                if !has_crashed {
                    self.start(id);
                }
            }
            Err(denial @ (Denial::HasLostEntries | Denial::OtherCluster)) => {
                assert!(self.is_disaster(), "node {id}: {denial}");
            }
        }
    }

    pub(super) fn advance_requests(&mut self) {
        for mut request in std::mem::take(&mut self.requests) {
            let mut goes_on = self.now - request.sent_at < 2 * REQUEST_TICKS;
            if goes_on && self.rng.below(2) == 0 {
                let next = self.advance(&request);
                goes_on = next.is_some();
                request.stage = next.flatten().unwrap_or(request.stage);
                self.observe();
            }
            if goes_on {
                self.requests.push(request);
            } else {
                self.machine(request.applicant.id).request.take_if(|it| it.0 == request.number);
            }
        }
    }
}
