//! Two nodes and a *witness*: a third voter that runs no code, and only stores what the nodes write.
//!
//! The driver applies the witness's rules, and reports the results as [`WitnessInput`]. This file
//! decides which voters a leader counts, which depends on its [`Standing`]:
//!
//! | standing | begins | commits and confirms reads with |
//! |---|---|---|
//! | solo | when the witness elects it, and in no other way | the witness |
//! | pairing | when its partner elects it or restarts, and when it leaves solo | nobody |
//! | paired | when the driver has checked the witness | its partner |
//!
//! A solo leader needs no round for a read. Its partner can be elected only by this leader's vote,
//! or by a witness that this leader has released, and the leader has left solo before either.

use super::message::{ChangeRefusal, Effects};
use super::progress::Progress;
use super::replication::Leader;
use super::types::{Index, Membership, NodeId, Term};
use super::{Raft, Role};

/// Which voter a leader with a witness relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The witness.
    Solo,
    /// Neither, until its partner has caught up and the witness is checked.
    Pairing,
    /// Its partner.
    Paired,
}

/// A [`Standing`] with its data. A leader without a witness is always paired.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reliance {
    Solo {
        /// The witness has this leader's entries up to here.
        stored: Index,
        /// Until this [`super::message::Input::Clock`], the witness counts as responding.
        until: u64,
    },
    /// `noted` covers everything that the partner's earlier processes have acknowledged.
    Pairing {
        noted: Index,
    },
    Paired {
        noted: Index,
    },
}

/// What the driver has learned from the witness, or about its partner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WitnessInput {
    /// The witness would vote for this node, which [`Raft::may_ask_witness`]. The node becomes a
    /// candidate that asks nobody else, and waits for `Granted` or `Refused`.
    Campaign {
        /// The witness's term.
        term: Term,
    },
    /// The witness has stored its vote for this node.
    Granted {
        /// The time until which the witness counts as responding.
        until: u64,
    },
    /// The witness has not voted for this node, or no longer accepts it as the leader.
    Refused {
        /// The witness's term, as far as the driver knows it.
        term: Term,
    },
    /// The witness still accepts this solo leader.
    Stored {
        /// It has the leader's entries up to here.
        index: Index,
        /// The time until which it counts as responding.
        until: u64,
    },
    /// The leader leaves solo.
    Pair,
    /// The leader has reached [`Raft::paired_index`], and the witness does not object.
    Paired,
    /// Another process sends as the partner. It may have lost what its predecessor acknowledged.
    PartnerRestarted,
}

impl Raft {
    /// The other voting node, if this node votes in a cluster with a witness.
    #[must_use]
    pub fn partner(&self) -> Option<NodeId> {
        let members = self.members.current();
        if members.witness.is_none() || !members.voters.contains(&self.config.id) {
            return None;
        }
        members.voters.iter().copied().find(|id| *id != self.config.id)
    }

    /// What this leader knows about its partner.
    #[must_use]
    pub fn partner_progress(&self) -> Option<&Progress> {
        let Role::Leader(leader) = &self.role else { return None };
        leader.progress.get(&self.partner()?)
    }

    /// Whether this node leads, and its partner responds.
    #[must_use]
    pub fn hears_partner(&self) -> bool {
        self.partner().is_some_and(|partner| self.is_heard(partner))
    }

    /// `None` unless this node leads a cluster with a witness.
    #[must_use]
    pub fn standing(&self) -> Option<Standing> {
        let Role::Leader(leader) = &self.role else { return None };
        self.members.current().witness?;
        Some(match leader.reliance {
            Reliance::Solo { .. } => Standing::Solo,
            Reliance::Pairing { .. } => Standing::Pairing,
            Reliance::Paired { .. } => Standing::Paired,
        })
    }

    /// The last entry that this leader and its partner's current process have both synced. `None`
    /// for a solo leader, and while that entry is older than the pairing or the witness.
    #[must_use]
    pub fn paired_index(&self) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        let (Reliance::Pairing { noted } | Reliance::Paired { noted }) = leader.reliance else {
            return None;
        };
        let synced = self.durable().min(self.partner_progress()?.matched);
        (synced >= noted).then_some(synced)
    }

    /// This leader's newest read round, and the newest one that its partner has confirmed.
    #[must_use]
    pub fn partner_rounds(&self) -> Option<(u64, u64)> {
        let Role::Leader(leader) = &self.role else { return None };
        Some((leader.rounds.seq(), self.partner_progress()?.read_seq))
    }

    /// Whether this node is fit for the witness's vote, which would shut its partner out.
    #[must_use]
    pub fn may_ask_witness(&self) -> bool {
        let (id, members) = (self.config.id, self.members.current());
        members.witness.is_some()
            && members.voters.contains(&id)
            && self.config.incarnation.is_none_or(|own| members.knows(id, own))
            && self.can_lead()
            && self.installing.is_none()
            && !self.is_disk_stalled()
    }

    /// Whether this node is a candidate that waits for the witness's vote.
    #[must_use]
    pub fn awaits_witness(&self) -> bool {
        matches!(self.role, Role::Candidate { .. }) && self.witness_term == Some(self.hard.term)
    }

    /// Whether this node's term, its vote and its whole log are durable.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.writes.is_hard_state_durable() && self.durable() == self.last().index
    }

    pub(super) fn hear_witness(&mut self, input: WitnessInput, out: &mut Effects) {
        match input {
            WitnessInput::Campaign { term } => {
                assert!(self.may_ask_witness() && !self.grants_lease(), "it may take over");
                self.become_follower(term.max(self.hard.term), None, out);
                self.enter_next_term(out);
                self.witness_term = Some(self.hard.term);
            }
            WitnessInput::Granted { until } => {
                assert!(self.awaits_witness() && self.is_synced(), "its own vote is durable");
                self.become_leader(Some(Reliance::Solo { stored: Index(0), until }), out);
            }
            WitnessInput::Refused { term } => {
                self.become_follower(term.max(self.hard.term), None, out);
            }
            WitnessInput::Stored { index, until } => {
                assert_eq!(self.standing(), Some(Standing::Solo), "only it uploads");
                self.rely_on(Reliance::Solo { stored: index, until }, out);
            }
            WitnessInput::Pair => self.begin_pairing(),
            WitnessInput::Paired => {
                let noted = self.paired_index().expect("the partner has caught up");
                self.rely_on(Reliance::Paired { noted }, out);
                if let Some(partner) = self.partner() {
                    self.continue_transfer(partner);
                }
            }
            WitnessInput::PartnerRestarted => self.forget_partner(out),
        }
    }

    fn rely_on(&mut self, reliance: Reliance, out: &mut Effects) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reliance = reliance;
        self.maybe_commit(out);
        self.confirm_round(out);
    }

    fn begin_pairing(&mut self) {
        let noted = self.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        leader.reliance = Reliance::Pairing { noted };
        // The partner's current process has promised nothing.
        leader.lease.forget_rounds();
    }

    fn forget_partner(&mut self, out: &mut Effects) {
        let (Some(partner), next) = (self.partner(), self.last().index.next()) else { return };
        let Role::Leader(leader) = &mut self.role else { return };
        leader.progress.insert(partner, Progress::new(next));
        if self.standing() != Some(Standing::Solo) {
            self.begin_pairing();
        }
        self.replicate(partner, out);
    }

    /// The highest value that the voters on which `leader` relies have reached. `of` gives a node's.
    pub(super) fn reached_by_quorum<V: Copy + Ord + Default>(
        &self,
        leader: &Leader,
        of_witness: impl FnOnce(Index, bool) -> V,
        of: impl Fn(NodeId) -> V,
    ) -> V {
        match leader.reliance {
            Reliance::Paired { .. } => self.quorum().reached(V::default(), of),
            Reliance::Pairing { .. } => V::default(),
            Reliance::Solo { stored, .. } => {
                let own = |id| if id == self.config.id { of(id) } else { V::default() };
                self.quorum().reached(of_witness(stored, self.hears_witness()), own)
            }
        }
    }

    /// Whether this node is a solo leader whose witness counts as responding.
    pub(super) fn hears_witness(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        matches!(leader.reliance, Reliance::Solo { until, .. } if self.clock < until)
    }

    /// Checks a change against the witness's rules. The witness counts as a voter, and only one voter
    /// changes at a time.
    pub(super) fn check_witness_change(&self, target: &Membership) -> Result<(), ChangeRefusal> {
        let current = self.members.current();
        let impossible = |why| Err(ChangeRefusal::Impossible(why));
        let is_solo = self.standing() == Some(Standing::Solo);
        if current.witness == target.witness {
            if current.witness.is_none() || current.voters == target.voters {
                return Ok(());
            }
            let sizes = (current.voters.len(), target.voters.len());
            if is_solo
                && target.voters.contains(&self.config.id)
                && matches!(sizes, (1, 2) | (2, 1))
            {
                return Ok(());
            }
            return impossible(
                "with a witness, the only change of voters is to remove or replace a node that is \
                 down; for any other, run `mmapctl witness disable` first",
            );
        }
        if current.voters != target.voters {
            return impossible("the witness and the other voters cannot change together");
        }
        if current.voters.len() == 1 && target.witness.is_none() {
            return Ok(());
        }
        if current.voters.len() != 2 {
            return impossible("a witness needs exactly two voting nodes");
        }
        match self.standing() {
            None | Some(Standing::Paired) => Ok(()),
            Some(Standing::Pairing) => Err(ChangeRefusal::NotReady),
            Some(Standing::Solo) => impossible(
                "the leader serves without the other voter, and needs the witness for that; start \
                 that node, or demote it first (`mmapctl member demote ID`), and accept that \
                 each write has only one copy",
            ),
        }
    }

    /// Call when this leader has appended a configuration at `index` with another witness, or none.
    pub(super) fn note_new_witness(&mut self, index: Index) {
        if let Role::Leader(leader) = &mut self.role {
            leader.reliance = Reliance::Paired { noted: index };
        }
    }
}
