//! This node's proposals, from their submission to Raft until their entries are applied or replaced.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Core;
use super::protocol::AppendContent;
use crate::messages::{Actions, Answer};
use crate::write::{Unavailable, WriteError};
use raft::message::{Input, Refusal};
use raft::types::{EntryKind, Index, LogId};
use store::StoreError;

/// An abandoned proposal stays this long, so that the metric of commit latency includes those that
/// timed out.
const ABANDONED_US: u64 = 10_000_000;

#[derive(Debug)]
pub(super) struct Proposal<W> {
    pub(super) id: LogId,
    pub(super) waiter: W,
    pub(super) since_us: u64,
    /// Its entry may be in the log's files or on other nodes, so a later leader may commit it.
    may_survive: bool,
}

/// The proposals that a client waits for, in ascending order of their indexes.
#[derive(Debug)]
pub(super) struct Proposals<W>(VecDeque<Proposal<W>>);

impl<W> Proposals<W> {
    pub(super) fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has_any_up_to(&self, index: Index) -> bool {
        self.0.front().is_some_and(|first| first.id.index <= index)
    }

    /// Removes the oldest proposal, unless it lies after this index.
    pub(super) fn pop_up_to(&mut self, index: Index) -> Option<Proposal<W>> {
        self.0.pop_front_if(|first| first.id.index <= index)
    }

    /// Removes the newest proposal, if it lies at this index or later and no leader can commit it.
    pub(super) fn pop_unwritten_from(&mut self, index: Index) -> Option<Proposal<W>> {
        self.0.pop_back_if(|last| !last.may_survive && last.id.index >= index)
    }

    /// Makes `waiters` wait for the entries from `first` on.
    pub(super) fn add(
        &mut self,
        first: LogId,
        waiters: Vec<W>,
        since_us: u64,
        actions: &mut Actions<W>,
    ) {
        // Older proposals with these indexes were in a suffix of the log that was cut off.
        while let Some(gone) = self.0.pop_back_if(|last| last.id.index >= first.index) {
            actions.answers.push((gone.waiter, Answer::failed_write(WriteError::LEADER_CHANGED)));
        }
        for (index, waiter) in (first.index.0..).zip(waiters) {
            let id = LogId { term: first.term, index: Index(index) };
            self.0.push_back(Proposal { id, waiter, since_us, may_survive: false });
        }
    }

    /// Records that the entries of all proposals may now outlive this process.
    pub(super) fn mark_surviving(&mut self) {
        for proposal in self.0.iter_mut().rev().take_while(|it| !it.may_survive) {
            proposal.may_survive = true;
        }
    }

    pub(super) fn drop_abandoned(&mut self, is_abandoned: impl Fn(&W) -> bool, now_us: u64) {
        let is_old = |it: &Proposal<W>| now_us.saturating_sub(it.since_us) >= ABANDONED_US;
        if self.0.front().is_some_and(is_old) {
            self.0.retain(|it| !is_old(it) || !is_abandoned(&it.waiter));
        }
    }

    pub(super) fn assert_invariants(&self, applied: Index) {
        assert!(self.0.iter().is_sorted_by(|a, b| a.id.index < b.id.index), "they ascend");
        assert!(
            self.0.iter().is_sorted_by_key(|it| !it.may_survive),
            "entries are written and sent in order"
        );
        assert!(!self.has_any_up_to(applied), "an applied proposal is answered");
    }
}

impl<W> Core<W> {
    /// Proposes the commands of clients.
    pub(super) fn propose(
        &mut self,
        batch: Vec<(W, Bytes)>,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let (waiters, payloads): (Vec<W>, Vec<Bytes>) = batch.into_iter().unzip();
        if let Some(error) = self.displaced_write_error() {
            reject(waiters, &error, actions);
            return Ok(());
        }
        if self.is_upload_overdue() {
            reject(waiters, &WriteError::Unavailable(Unavailable::WitnessFailing), actions);
            return Ok(());
        }
        self.note_requests(waiters.len());
        match self.submit_entries(EntryKind::Command, &payloads, actions)? {
            Ok(first) => self.proposals.add(first, waiters, self.now.mono_us, actions),
            Err(refusal) => {
                let error = match refusal {
                    Refusal::NotLeader(leader) => WriteError::NotLeader(leader),
                    Refusal::Transferring => WriteError::NotLeader(None),
                    Refusal::Overloaded => WriteError::Overloaded,
                };
                reject(waiters, &error, actions);
            }
        }
        Ok(())
    }

    /// Proposes an entry that no client waits for. Returns `None` if the protocol rejects it now.
    pub(super) fn propose_own(
        &mut self,
        kind: EntryKind,
        payload: Bytes,
        actions: &mut Actions<W>,
    ) -> Result<Option<LogId>, StoreError> {
        self.propose_all_own(kind, &[payload], actions)
    }

    /// Like [`Self::propose_own`], for all of these entries or none. Returns the first one's ID.
    pub(super) fn propose_all_own(
        &mut self,
        kind: EntryKind,
        payloads: &[Bytes],
        actions: &mut Actions<W>,
    ) -> Result<Option<LogId>, StoreError> {
        if self.is_displaced() {
            return Ok(None);
        }
        Ok(self.submit_entries(kind, payloads, actions)?.ok())
    }

    /// Returns the first entry's ID, or why the protocol has rejected the entries.
    fn submit_entries(
        &mut self,
        kind: EntryKind,
        payloads: &[Bytes],
        actions: &mut Actions<W>,
    ) -> Result<Result<LogId, Refusal>, StoreError> {
        let sizes = payloads
            .iter()
            .map(|payload| u32::try_from(payload.len()).expect("values are far below 4 GiB"))
            .collect();
        self.effects().proposed = None;
        self.step_raft_with(
            Input::Propose { sizes },
            AppendContent::Proposed(kind, payloads),
            actions,
        )?;
        Ok(self.effects().proposed.take().expect("the protocol answers it in the same step"))
    }
}

fn reject<W>(waiters: Vec<W>, error: &WriteError, actions: &mut Actions<W>) {
    let rejected = waiters.into_iter().map(|waiter| (waiter, Answer::failed_write(error.clone())));
    actions.answers.extend(rejected);
}
