//! Estimates the memory for the response to a write, before the write is proposed.

use super::error::ApiError;
use state::{ANSWER_MAX, Command, Item, KeyRange, Op, View};
use store::{Steps, StoreError};

/// The overhead of one key in a response.
const ITEM_BYTES: u64 = 512;

/// The estimate runs on the thread of a connection. If it takes more steps, the response is assumed
/// to be as large as it can be.
const ESTIMATE_STEPS: u64 = 50_000;

pub(super) enum Estimate {
    Bytes(u64),
    /// Read these keys first. A page fault would block all connections of this thread.
    Uncached(Vec<Vec<u8>>),
}

/// Adds up what the response to a command will need, as far as this node can tell.
pub(super) struct ResponseSize {
    view: View,
    stored: u64,
    items: u64,
    steps: Steps,
    may_block: bool,
    uncached: Vec<Vec<u8>>,
}

impl ResponseSize {
    pub(super) fn of(command: &Command, view: View, may_block: bool) -> Result<Estimate, ApiError> {
        let steps = Steps::at_most(ESTIMATE_STEPS);
        let mut size = Self { view, stored: 0, items: 0, steps, may_block, uncached: Vec::new() };
        match command {
            Command::Put { key, prev: true, .. } | Command::Delete { key, prev: true, .. } => {
                size.add(&KeyRange::key(key), 1)?;
            }
            Command::Txn(txn) => {
                // Only one of the branches is executed.
                let mut otherwise = Self { view: size.view.clone(), uncached: Vec::new(), ..size };
                size.add_steps(&txn.then)?;
                otherwise.add_steps(&txn.otherwise)?;
                size.uncached.append(&mut otherwise.uncached);
                if otherwise.bytes() > size.bytes() {
                    (size.stored, size.items) = (otherwise.stored, otherwise.items);
                }
            }
            Command::Put { .. }
            | Command::Delete { .. }
            | Command::DeleteRange { .. }
            | Command::Touch { .. }
            | Command::Grant { .. }
            | Command::KeepAlive { .. }
            | Command::Revoke { .. }
            | Command::Lock { .. }
            | Command::Unlock { .. }
            | Command::LockAny { .. }
            | Command::ServeLine { .. }
            | Command::LeaveLine { .. }
            | Command::Batch(_)
            | Command::Sweep(_)
            | Command::Compact { .. }
            | Command::CompactBefore { .. }
            | Command::Catalog { .. }
            | Command::Quota { .. }
            | Command::Alarm { .. } => {}
        }
        Ok(if size.uncached.is_empty() {
            Estimate::Bytes(size.bytes())
        } else {
            Estimate::Uncached(size.uncached)
        })
    }

    fn bytes(&self) -> u64 {
        self.stored + self.items * ITEM_BYTES
    }

    fn add_steps(&mut self, steps: &[Op]) -> Result<(), ApiError> {
        for step in steps {
            match step {
                Op::Put { key, prev: true, .. } => self.add(&KeyRange::key(key), 1)?,
                Op::Delete { range, prev: true } => self.add(range, u64::MAX)?,
                Op::Get { range, limit } => self.add(range, *limit)?,
                Op::Query(query) => self.add(&query.range, query.limit)?,
                Op::Txn(inner) => {
                    self.add_steps(&inner.then)?;
                    self.add_steps(&inner.otherwise)?;
                }
                Op::Put { .. } | Op::Delete { .. } | Op::Grant { .. } | Op::Increment(_) => {}
            }
        }
        Ok(())
    }

    /// Adds the first keys of a range, up to the limit of a response.
    fn add(&mut self, range: &KeyRange, mut limit: u64) -> Result<(), ApiError> {
        let most = ANSWER_MAX as u64;
        if limit == 0 || self.stored >= most {
            return Ok(());
        }
        if let Some(key) =
            range.only_key().filter(|key| !self.may_block && self.view.would_block(key))
        {
            self.uncached.push(key.to_vec());
            return Ok(());
        }
        let scanned = self.view.scan_within(&mut self.steps, range, |Item { key, record }| {
            self.stored += (key.len() + record.encoded_len()) as u64;
            self.items += 1;
            limit -= 1;
            limit > 0 && self.stored < most
        });
        if let Err(StoreError::OverBudget) = scanned {
            self.stored = most;
            return Ok(());
        }
        Ok(scanned?)
    }
}
