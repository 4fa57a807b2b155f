//! Linearizable reads, from their arrival until this node has applied all that they must see.

use std::collections::BTreeMap;

use super::Core;
use crate::messages::{Actions, Answer};
use raft::message::{Input, ReadOutcome};
use raft::types::Index;
use store::StoreError;

#[derive(Debug)]
pub(super) struct PendingReads<W> {
    /// Reads that the protocol has not decided yet, by token.
    unconfirmed: BTreeMap<u64, Vec<W>>,
    last_token: u64,
    /// Reads that can be answered once this entry is applied.
    confirmed: Vec<(Index, W)>,
}

impl<W> PendingReads<W> {
    pub(super) fn new() -> Self {
        Self { unconfirmed: BTreeMap::new(), last_token: 0, confirmed: Vec::new() }
    }

    /// A token for a read that no client waits for.
    pub(super) fn next_token(&mut self) -> u64 {
        self.last_token += 1;
        self.last_token
    }

    /// Returns one token for all, or the first read would open a round that the others cannot join.
    fn submit(&mut self, waiters: Vec<W>) -> u64 {
        let token = self.next_token();
        self.unconfirmed.insert(token, waiters);
        token
    }

    /// Removes the reads with this token, which the protocol has decided.
    fn take_decided(&mut self, token: u64) -> Vec<W> {
        self.unconfirmed.remove(&token).unwrap_or_default()
    }

    fn wait_for(&mut self, index: Index, waiters: Vec<W>) {
        self.confirmed.extend(waiters.into_iter().map(|waiter| (index, waiter)));
    }

    pub(super) fn take_readable(&mut self, applied: Index) -> impl Iterator<Item = W> {
        let readable = self.confirmed.extract_if(.., move |(index, _)| *index <= applied);
        readable.map(|(_, waiter)| waiter)
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = W> {
        let unconfirmed = std::mem::take(&mut self.unconfirmed).into_values().flatten();
        unconfirmed.chain(self.confirmed.drain(..).map(|(_, waiter)| waiter))
    }

    pub(super) fn drop_abandoned(&mut self, is_abandoned: impl Fn(&W) -> bool) {
        self.unconfirmed.retain(|_, waiters| !waiters.iter().all(&is_abandoned));
        self.confirmed.retain(|(_, waiter)| !is_abandoned(waiter));
    }

    /// Reads with one token count once.
    pub(super) fn len(&self) -> usize {
        self.unconfirmed.len() + self.confirmed.len()
    }

    pub(super) fn assert_invariants(&self) {
        let is_issued = |token: &u64| *token <= self.last_token;
        assert!(self.unconfirmed.keys().all(is_issued), "read tokens are unique");
    }
}

impl<W> Core<W> {
    /// `input` is the kind of read, with its token.
    pub(super) fn submit_reads(
        &mut self,
        waiters: Vec<W>,
        actions: &mut Actions<W>,
        input: impl Fn(u64) -> Input,
    ) -> Result<(), StoreError> {
        if self.unavailable().is_some() {
            actions.answers.extend(waiters.into_iter().map(|it| (it, Answer::NotReadable(None))));
            return Ok(());
        }
        self.note_requests(waiters.len());
        let token = self.reads.submit(waiters);
        self.step_raft(input(token), actions)
    }

    /// Answers the reads with this token, or lets them wait until their index is applied.
    pub(super) fn read_decided(
        &mut self,
        token: u64,
        outcome: ReadOutcome,
        actions: &mut Actions<W>,
    ) {
        if let ReadOutcome::At(index) = outcome {
            self.readiness.confirmed(index, self.ticks);
        }
        let waiters = self.reads.take_decided(token);
        match outcome {
            ReadOutcome::At(index) if index <= self.applied && !self.is_rebuilding() => {
                let answers = waiters.into_iter().map(|it| (it, self.confirmed_read()));
                actions.answers.extend(answers);
            }
            ReadOutcome::At(index) => self.reads.wait_for(index, waiters),
            ReadOutcome::Refused(leader) => {
                let answers = waiters.into_iter().map(|it| (it, Answer::NotReadable(leader)));
                actions.answers.extend(answers);
            }
        }
    }
}
