//! A node that must exit takes no further part in the protocol, but stays for about a second, so
//! that the other members can be told why.

use super::Core;
use crate::messages::{Actions, Event};
use raft::types::Index;
use store::StoreError;

/// Ticks between the decision and the end of the process.
const ENDING_TICKS: u64 = 40;
/// Ticks between two notices. They are repeated because a connection may only just have been made.
const REPEAT_TICKS: u64 = 10;

#[derive(Clone, Debug)]
pub(super) enum Cause {
    /// See `replaced.rs`.
    Replaced { first: Index, last: Index },
    /// See `duplicate.rs`.
    Duplicate { address: String },
}

#[derive(Debug)]
pub(super) struct Ending {
    pub(super) cause: Cause,
    ends_at: u64,
}

impl<W> Core<W> {
    pub(super) fn begin_ending(&mut self, cause: Cause) {
        self.ending = Some(Ending { cause, ends_at: self.ticks + ENDING_TICKS });
    }

    /// Handles events while this node is ending: packets are dropped, and ticks count down to the
    /// end. Other events are returned and handled as usual, so that running jobs end and clients
    /// are answered.
    ///
    /// # Errors
    /// The cause, when the time is over and the marker files are written.
    pub(super) fn filter_while_ending(
        &mut self,
        event: Event<W>,
        actions: &mut Actions<W>,
    ) -> Result<Option<Event<W>>, StoreError> {
        let Some(Ending { cause, ends_at }) = &self.ending else { return Ok(Some(event)) };
        if matches!(event, Event::Packet(_)) {
            return Ok(None);
        }
        if !matches!(event, Event::Tick) {
            return Ok(Some(event));
        }
        self.ticks += 1;
        if self.ticks >= *ends_at && !self.has_unwritten_markers() {
            return Err(match cause.clone() {
                Cause::Replaced { first, last } => StoreError::Replaced { first, last },
                Cause::Duplicate { address } => self.duplicate_error(address),
            });
        }
        if ends_at.abs_diff(self.ticks).is_multiple_of(REPEAT_TICKS) {
            self.report_replaced(actions);
        }
        Ok(None)
    }
}
