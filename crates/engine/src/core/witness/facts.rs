//! What the witness's protocol needs to know about this node.

use crate::witness::{Holder, Last, NamedProcess, Record};
use raft::Raft;
use raft::types::Index;
use store::Log;

#[derive(Debug)]
pub(super) struct Facts<'a> {
    pub(super) raft: &'a Raft,
    pub(super) log: &'a Log,
    pub(super) own: NamedProcess,
    /// The process that has last sent as the partner.
    pub(super) partner: Option<NamedProcess>,
    /// This node has a cause to take over, and is fit for it.
    pub(super) wants_vote: bool,
    /// The ticking time, in which waits are measured.
    pub(super) now_us: u64,
    /// The clock that also runs while the process is paused.
    pub(super) mono_us: u64,
    pub(super) batch_bytes: usize,
}

impl Facts<'_> {
    /// `None` unless the entry is written, or is the one before the log's first.
    pub(super) fn entry(&self, index: Index) -> Option<Last> {
        Some(Last { id: self.raft.terms().id_at(index)?, chain: self.log.chain_at(index)? })
    }

    /// Whether the log has this entry, or was compacted beyond it.
    pub(super) fn contains(&self, last: Last) -> bool {
        last.id.index < self.raft.terms().base().index || self.entry(last.id.index) == Some(last)
    }

    /// The record with which this candidate would be elected.
    pub(super) fn vote_record(&self) -> Option<Record> {
        let last = self.entry(self.raft.last().index)?;
        Some(Record { term: self.raft.term(), last, holder: Holder::Solo(self.own), entries: None })
    }

    /// The record with which either process could take over. `None` until the partner has caught up.
    pub(super) fn paired_record(&self) -> Option<Record> {
        let last = self.entry(self.raft.paired_index()?)?;
        let holder = Holder::Paired([self.own, self.partner?]);
        Some(Record { term: self.raft.term(), last, holder, entries: None })
    }

    /// How many of the two running processes a record names.
    pub(super) fn named_in(&self, record: &Record) -> usize {
        let is_running = |it: &&NamedProcess| **it == self.own || Some(**it) == self.partner;
        record.holder.processes().iter().filter(is_running).count()
    }
}
