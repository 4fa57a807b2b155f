//! What must hold of a pair, besides all that holds of any cluster.
//!
//! - Each commit has two copies: on both nodes, or on one and in the bucket.
//! - The witness is a voter like any other: its term and its log never go back, and a solo leader has its vote.
//! - While a leader is solo, the witness names nobody else.
//! - Whichever process the witness would elect has every committed entry.
//! - A reported tolerance of one failure is true.
//!
//! Faults never destroy both copies of an entry. One combination still loses writes, and ends its seed:
//! see [`Sim::check_pair_leader`].

use std::collections::BTreeSet;

use engine::witness::{Holder, Last, NamedProcess, Record};
use engine::{Core, WitnessStatus};
use raft::Standing;
use raft::types::{Index, Membership, Term};

use super::bucket::{Bucket, Sequence};
use crate::cluster::members::SLOTS;
use crate::cluster::{Sim, Violation, Wait, node_of};

/// The violation that ends a seed without failing it.
pub(in crate::cluster) const UNSURVIVABLE: &str = "rollbacks with a pairing without a record";

/// What a leader was last seen as, and since when.
#[derive(Clone, Copy, Debug)]
struct Leading {
    term: Term,
    standing: Standing,
    since_us: u64,
}

#[derive(Debug, Default)]
pub(super) struct Oracle {
    leading: [Option<Leading>; SLOTS],
    /// The term in which the nodes have paired without a record, while the witness knows no better than
    /// that one of them is solo. It then misses their commits.
    bypassed_in: Option<Term>,
}

fn contains(core: &Core<Wait>, last: Last) -> bool {
    last.id.index < core.log().first().prev()
        || core.log().chain_at(last.id.index) == Some(last.chain)
}

/// Whether it knows of no damage to its files.
fn is_intact(core: &Core<Wait>) -> bool {
    !core.raft().is_amnesiac() && core.log().damaged().is_none() && !core.is_rebuilding()
}

impl Sim {
    /// The witness of the newest committed configuration.
    pub(super) fn sequence(&self) -> Option<&Sequence> {
        self.pair.bucket.sequences.get(&self.ruling().witness?)
    }

    pub(super) fn witness_status(&self, node: usize) -> Option<WitnessStatus> {
        self.nodes[node].core.as_ref()?.witness_status()
    }

    fn running(&self, process: NamedProcess) -> Option<&Core<Wait>> {
        let core = self.nodes[node_of(process.node.0)].core.as_ref()?;
        (core.process().number == process.number).then_some(core)
    }

    /// The leader, if it and its partner report that the cluster tolerates a failure.
    pub(in crate::cluster) fn tolerant_leader(&self) -> Option<usize> {
        let node = self.leader()?;
        let leader = self.nodes[node].core.as_ref()?;
        let status = leader.witness_status().filter(|it| it.names_both && it.is_ready)?;
        let Holder::Paired([_, partner]) = status.holder? else { return None };
        let partner = self.running(partner)?;
        let is_ready = partner.witness_status().is_some_and(|it| it.is_ready && it.id == status.id);
        let follows = partner.raft().leader() == Some(leader.raft().id())
            && partner.raft().term() == leader.raft().term();
        (is_ready && follows).then_some(node)
    }

    /// Runs after each turn of a node, before the checks of any cluster.
    pub(in crate::cluster) fn check_pair_leader(&mut self, node: usize) -> Result<(), Violation> {
        let core = self.nodes[node].core.as_ref().expect("it is checked");
        let (raft, process) = (core.raft(), core.process());
        let own = NamedProcess { node: process.node, number: process.number };
        let (term, before) = (raft.term(), self.pair.oracle.leading[node]);
        let before = before.filter(|it| it.term == term);
        let Some(standing) = raft.standing() else {
            let lacks_last =
                core.witness_status().is_some_and(|it| it.lacks_last) && !raft.can_lead();
            self.count_situation(
                "leaders without the witness's last entry",
                u64::from(lacks_last && before.is_some()),
            );
            self.pair.oracle.leading[node] = None;
            return Ok(());
        };
        if before.is_some_and(|it| it.standing == standing) {
            return Ok(());
        }
        self.pair.oracle.leading[node] = Some(Leading { term, standing, since_us: self.now });
        let sequence = raft.membership().witness.and_then(|id| self.pair.bucket.sequences.get(&id));
        let appended = sequence.map_or(&[][..], |it| &it.appended);
        let mut own_records = appended
            .iter()
            .filter(|(it, _)| it.term == term && it.holder.processes().first() == Some(&own));
        match (before, standing) {
            (_, Standing::Solo) => {
                if !own_records.any(|(it, _)| it.holder == Holder::Solo(own)) {
                    return Err(Violation(format!(
                        "{} leads {term} without the witness's vote",
                        own.node
                    )));
                }
                let is_restart =
                    appended.iter().rev().find(|(it, _)| it.term < term).is_some_and(
                        |(it, _)| matches!(it.holder, Holder::Solo(solo) if solo != own),
                    );
                self.note_situation("takeovers");
                self.count_situation("solo leaders that restarted", is_restart.into());
            }
            (Some(Leading { standing: Standing::Pairing, since_us, .. }), Standing::Paired) => {
                let is_paired = |it: &Record| matches!(it.holder, Holder::Paired(_));
                if own_records.any(|(it, at_us)| is_paired(it) && *at_us >= since_us) {
                    self.note_situation("pairings with a record");
                } else {
                    if !sequence.and_then(Sequence::intact_record).is_some_and(is_paired) {
                        self.pair.oracle.bypassed_in = Some(term);
                    }
                    self.note_situation("pairings without a record");
                }
            }
            (Some(Leading { standing: Standing::Paired, .. }), Standing::Pairing) => {
                self.note_situation("pairings with a restarted partner");
            }
            (_, Standing::Pairing | Standing::Paired) => {}
        }
        if standing == Standing::Pairing {
            self.time.note_pairing(term);
            return Ok(()); // it commits nothing, and may still find that it must not lead
        }
        // One copy has forgotten its entries, and the other was not heard. That defeats three nodes too.
        let is_unsurvivable = self.older.is_some() && self.pair.oracle.bypassed_in.is_some();
        self.check_complete(node)
            .map_err(|why| if is_unsurvivable { Violation(UNSURVIVABLE.into()) } else { why })
    }

    /// Call when `record` has become the state of a witness, after `previous`.
    pub(super) fn check_appended(
        &mut self,
        previous: Option<Record>,
        record: Record,
    ) -> Result<(), Violation> {
        let is_vote = previous.is_some_and(|it| it.term < record.term);
        let is_newer = self.pair.oracle.bypassed_in.is_some_and(|term| term < record.term);
        // A rolled-back node may have been elected without the entries that the witness has missed.
        if matches!(record.holder, Holder::Paired(_))
            || (is_vote && is_newer && self.older.is_none())
        {
            self.pair.oracle.bypassed_in = None;
        }
        let Some(previous) = previous else { return Ok(()) };
        if record.term < previous.term || record.last.id < previous.last.id {
            return Err(Violation(format!(
                "the witness goes back from {previous:?} to {record:?}"
            )));
        }
        if let Holder::Solo(solo) = previous.holder
            && ![previous.holder, Holder::Nobody].contains(&record.holder)
            && self.running(solo).is_some_and(|it| it.raft().standing() == Some(Standing::Solo))
        {
            return Err(Violation(format!(
                "{} confirms reads alone despite {record:?}",
                solo.node
            )));
        }
        let keeps_last = record.entries.is_some_and(|(_, end)| end < record.last.id.index);
        self.count_situation("uploads that keep the last entry", keeps_last.into());
        Ok(())
    }

    /// Runs after each turn of a node, and after all other checks.
    pub(in crate::cluster) fn check_witness(&mut self) -> Result<(), Violation> {
        if let Some(record) = self.sequence().and_then(Sequence::intact_record) {
            self.check_electable(record)?;
        }
        self.check_tolerance()
    }

    /// Whoever this record elects must have all committed entries.
    fn check_electable(&self, record: &Record) -> Result<(), Violation> {
        let committed = self.committed;
        let is_right = match record.holder {
            Holder::Solo(_) => {
                committed <= record.last.id.index.0 || self.pair.oracle.bypassed_in.is_some()
            }
            Holder::Paired(processes) => processes.into_iter().all(|process| {
                let is_rotten = self.rotten == Some(node_of(process.node.0));
                self.running(process).is_none_or(|core| {
                    is_rotten
                        || (core.raft().durable().0 >= committed && contains(core, record.last))
                })
            }),
            Holder::Nobody => true,
        };
        if is_right {
            return Ok(());
        }
        Err(Violation(format!("entry {committed} is committed, but the witness is at {record:?}")))
    }

    fn check_tolerance(&mut self) -> Result<(), Violation> {
        let Some(leader) = self.tolerant_leader() else { return Ok(()) };
        let status = self.witness_status(leader).expect("it has reported");
        let bucket = &self.pair.bucket;
        let sequence = &bucket.sequences[&status.id];
        if sequence.is_destroyed || sequence.damaged_at_us.is_some() {
            return Ok(()); // `trials` checks that the leader notices
        }
        let mut records =
            bucket.objects.iter().filter(|(it, _)| it.id == status.id && !it.is_marker());
        let newest = records.next().and_then(|(name, object)| Record::decode(*name, object).ok());
        let holder = newest.map(|(record, _)| record.holder);
        if holder != status.holder {
            return Err(Violation(format!(
                "{status:?} is reported, but the witness has {holder:?}"
            )));
        }
        self.note_situation("checked tolerances");
        Ok(())
    }

    /// Whether the entries that a leader with a witness has just committed have a second copy.
    /// `is_on_partner` tells that of the last one.
    pub(in crate::cluster) fn has_two_copies(
        &mut self,
        node: usize,
        first: u64,
        is_on_partner: bool,
    ) -> bool {
        let core = self.nodes[node].core.as_ref().expect("it leads");
        let commit = core.raft().commit();
        // The partner's acknowledgement may arrive after its disk was rolled back.
        let was_on_partner = self.older.is_some_and(|it| it.node != node && it.goal >= commit.0);
        let is_uploaded = |index| {
            let chain = core.log().chain_at(Index(index));
            chain.is_none_or(|chain| self.pair.bucket.uploaded.contains(&(index, chain)))
        };
        let is_in_bucket = (first..=commit.0).all(is_uploaded);
        let is_durable = core.raft().durable() >= commit;
        self.count_situation("solo commits", is_in_bucket.into());
        is_durable && (is_on_partner || was_on_partner || is_in_bucket)
    }

    pub(in crate::cluster) fn note_pair_change(&mut self, before: &Membership, after: &Membership) {
        let situation = match (before.witness, after.witness) {
            (Some(_), None) => "disabled witnesses",
            (Some(old), Some(new)) if old != new => "new IDs",
            (Some(_), Some(_)) if after.voters.len() < before.voters.len() => {
                "partners that a solo leader removed"
            }
            (Some(_), Some(_)) if after.voters.len() > before.voters.len() => {
                "partners that a solo leader promoted"
            }
            (Some(_), Some(_)) if after.voters.len() == 2 && !after.promote.is_empty() => {
                "learners beside a pair"
            }
            _ => return,
        };
        self.note_situation(situation);
    }

    fn voter_cores(&self) -> impl Iterator<Item = &Core<Wait>> {
        self.ruling().voters.iter().filter_map(|id| self.nodes[node_of(id.0)].core.as_ref())
    }

    /// Whether the running nodes cannot serve after a second failure, because none can show that its
    /// log is complete.
    pub(super) fn needs_recovery(&self) -> bool {
        let Some(sequence) = self.sequence() else { return false };
        let Some((record, _)) = sequence.appended.last() else { return false };
        // After the removal of its partner, a node and the witness are the only two voters.
        let is_last_node =
            |core: &Core<Wait>| core.raft().membership().voters == [core.raft().id()];
        if sequence.intact_record().is_none() && self.voter_cores().any(is_last_node) {
            return self.leader().is_none();
        }
        let is_granted = |core: &Core<Wait>| {
            let process = core.process();
            let is_named = match record.holder {
                Holder::Solo(solo) => solo.node == process.node,
                Holder::Paired(processes) => processes.iter().any(|it| it.number == process.number),
                Holder::Nobody => false,
            };
            is_named && is_intact(core) && contains(core, record.last)
        };
        let lacks_last = !self.voter_cores().any(|core| contains(core, record.last));
        let is_corrupt = !self.voter_cores().all(is_intact) && !self.voter_cores().any(is_granted);
        (self.older.is_some() && lacks_last)
            || (self.rotten.is_some() && (lacks_last || is_corrupt))
    }

    /// A recovery must find each applied entry in the archive, in a record, or on one of these nodes.
    pub(super) fn check_recovery(&self, survivors: &[usize]) -> Result<(), Violation> {
        let bucket = &self.pair.bucket;
        let objects = bucket.objects.iter();
        let in_records: BTreeSet<(u64, u64)> =
            objects.flat_map(|(name, object)| Bucket::entries(*name, object)).collect();
        for (&index, &chain) in self.chains.range(bucket.archived + 1..) {
            let mut cores = survivors.iter().filter_map(|node| self.nodes[*node].core.as_ref());
            let is_on_node = cores.any(|core| {
                Index(index) < core.log().first()
                    || core.log().chain_at(Index(index)) == Some(chain)
            });
            if !is_on_node && !in_records.contains(&(index, chain)) {
                return Err(Violation(format!("a recovery would lack entry {index}")));
            }
        }
        Ok(())
    }
}
