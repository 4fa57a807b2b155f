//! Requests for a membership change, from their arrival until Raft has appended or rejected them.
//!
//! A request waits here while Raft lacks evidence that the members store entries. It is judged again
//! at every step, against the membership of that moment.

use std::time::Duration;

use super::Core;
use crate::membership::{MemberChange, MembershipError};
use crate::messages::{Actions, Answer};
use store::StoreError;

#[derive(Debug)]
pub(super) struct ChangeRequest<W> {
    waiter: W,
    change: MemberChange,
    author: String,
    since_tick: u64,
    /// The monotonic time at which it stops waiting for evidence.
    until_us: u64,
}

impl<W> Core<W> {
    /// Changes the membership if that is possible. The request is answered once the change is
    /// applied here.
    pub(super) fn change_members(
        &mut self,
        waiter: W,
        change: MemberChange,
        author: String,
        patience: Duration,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let patience_us = u64::try_from(patience.as_micros()).unwrap_or(u64::MAX);
        let since_tick = self.ticks;
        let until_us = self.now.mono_us.saturating_add(patience_us);
        self.attempt_change(ChangeRequest { waiter, change, author, since_tick, until_us }, actions)
    }

    /// Repeats the requests that wait for evidence.
    pub(super) fn continue_changes(&mut self, actions: &mut Actions<W>) -> Result<(), StoreError> {
        if self.changes.is_empty() {
            return Ok(());
        }
        for request in std::mem::take(&mut self.changes) {
            self.attempt_change(request, actions)?;
        }
        Ok(())
    }

    fn attempt_change(
        &mut self,
        request: ChangeRequest<W>,
        actions: &mut Actions<W>,
    ) -> Result<(), StoreError> {
        let outcome = match self.target_of(&request.change) {
            Ok(target) => self.reconfigure(target, &request.author, request.since_tick, actions)?,
            Err(why) => Err(why),
        };
        let is_join = matches!(request.change, MemberChange::Add { .. } | MemberChange::Admit(_));
        let error = match outcome {
            Ok(first) => {
                self.proposals.add(first, vec![request.waiter], self.now.mono_us, actions);
                return Ok(());
            }
            Err(MembershipError::NoEvidence(_)) if self.now.mono_us < request.until_us => {
                self.changes.push(request);
                return Ok(());
            }
            // A joining node gives up on any other error, although the disk may only be slow.
            Err(why @ MembershipError::NoEvidence(_)) if is_join => {
                MembershipError::NotYet(why.to_string())
            }
            Err(why) => why,
        };
        actions.answers.push((request.waiter, Answer::Changed(Err(error))));
        Ok(())
    }
}
