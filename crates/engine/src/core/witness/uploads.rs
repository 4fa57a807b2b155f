//! A solo leader's uploads: its synced entries in order, from its commit index on, one record at a time.

use bytes::Bytes;

use super::facts::Facts;
use crate::witness::{Holder, Last, Record, Request};
use raft::types::Index;

/// The most entries in a record, in bytes, unless it has only one.
const UPLOAD_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Uploads {
    /// Of this leader's last record.
    last: Last,
    /// Entries up to here were committed before this term, or are uploaded.
    stored: Index,
    waiting: Option<Upload>,
}

/// A failed request may still take effect, so each retry sends the same record.
#[derive(Debug)]
struct Upload {
    record: Record,
    frames: Vec<Bytes>,
    since_us: u64,
}

impl Uploads {
    pub(super) fn new(vote: &Record, commit: Index) -> Self {
        Self { last: vote.last, stored: commit, waiting: None }
    }

    pub(super) fn stored(&self) -> Index {
        self.stored
    }

    pub(super) fn waiting_since_us(&self) -> Option<u64> {
        self.waiting.as_ref().map(|upload| upload.since_us)
    }

    /// Prepares the next record, if entries wait or `is_record_due`.
    pub(super) fn prepare(&mut self, facts: &Facts<'_>, is_record_due: bool) {
        let durable = facts.raft.durable();
        if self.waiting.is_some() || (self.stored >= durable && !is_record_due) {
            return;
        }
        let (term, holder) = (facts.raft.term(), Holder::Solo(facts.own));
        let mut record = Record { term, last: self.last, holder, entries: None };
        let mut frames = Vec::new();
        if self.stored < durable {
            let (first, bytes) = (self.stored.next(), facts.batch_bytes.min(UPLOAD_BYTES));
            // A leader with a corrupt entry is about to step down.
            let Some((found, end)) = facts.log.frames(first, durable, bytes) else { return };
            let Some(end_entry) = facts.entry(end) else { return };
            frames = found;
            record.entries = Some((first, end));
            if end > self.last.id.index {
                record.last = end_entry;
            }
        }
        self.waiting = Some(Upload { record, frames, since_us: facts.now_us });
    }

    pub(super) fn request(&self, number: u64) -> Option<Request> {
        let Upload { record, frames, .. } = self.waiting.as_ref()?;
        Some(Request::Upload { number, record: *record, frames: frames.clone() })
    }

    pub(super) fn appended(&mut self, record: &Record) {
        self.waiting = None;
        self.last = record.last;
        if let Some((_, end)) = record.entries {
            self.stored = end;
        }
    }
}
