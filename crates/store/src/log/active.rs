//! The segment that is being appended to, and the leftovers of a failed append.
//!
//! Recovery recognizes an incomplete batch by a sector of zeros. If the next batch were written over
//! the leftovers of a failed one, a crash could leave sectors of both, which would read as corruption.
//! So nothing is appended until the leftovers are durably zeroed. That may need disk space too.

use std::sync::Arc;

use super::segment::SegmentHeader;
use crate::disk::map::{AppendMap, Appender};
use crate::error::{StoreError, unless_full};

/// Bytes that are read or zeroed at a time.
const CHUNK: usize = 64 << 10;

/// The newest segment, until it is sealed.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub(super) header: SegmentHeader,
    pub(super) number: u32,
    appender: Appender,
    /// The offset after the last byte that a failed append may have left on the disk.
    leftovers_end: Option<u64>,
}

impl ActiveSegment {
    /// The file must have only zeros after the mark of `appender`.
    pub(super) fn new(header: SegmentHeader, appender: Appender, number: u32) -> Self {
        Self { header, number, appender, leftovers_end: None }
    }

    pub(super) fn map(&self) -> &Arc<AppendMap> {
        self.appender.map()
    }

    /// Appends `head` and `rest`, or nothing.
    pub(super) fn append(&mut self, head: Vec<u8>, rest: &[u8]) -> Result<(), StoreError> {
        self.clear_leftovers()?;
        let end = self.map().written() + (head.len() + rest.len()) as u64;
        let Err(error) = self.appender.append_padded(head, rest) else { return Ok(()) };
        self.leftovers_end = self.dirty_end(end).unwrap_or(Some(end));
        unless_full(self.clear_leftovers())?;
        Err(error)
    }

    /// Durably zeroes what a failed append has left.
    pub(super) fn clear_leftovers(&mut self) -> Result<(), StoreError> {
        let Some(end) = self.leftovers_end else { return Ok(()) };
        let (start, zeros) = (self.map().written(), vec![0; CHUNK]);
        for (at, len) in chunks(start, end) {
            self.appender.scrub(at, &zeros[..len])?;
        }
        self.map().sync(start, end - start)?;
        self.leftovers_end = None;
        Ok(())
    }

    /// The offset after the last non-zero byte between the mark and `end`.
    fn dirty_end(&self, end: u64) -> Result<Option<u64>, StoreError> {
        let (mut buffer, mut found) = (vec![0; CHUNK], None);
        for (at, len) in chunks(self.map().written(), end) {
            self.appender.read_at(at, &mut buffer[..len])?;
            if let Some(last) = buffer[..len].iter().rposition(|byte| *byte != 0) {
                found = Some(at + last as u64 + 1);
            }
        }
        Ok(found)
    }
}

/// Splits a range at multiples of [`CHUNK`], into offsets and lengths. A crash between two writes then
/// leaves no sector partly zeroed.
fn chunks(start: u64, end: u64) -> impl Iterator<Item = (u64, usize)> {
    (start - start % CHUNK as u64..end).step_by(CHUNK).map(move |at| {
        let (from, to) = (at.max(start), end.min(at + CHUNK as u64));
        (from, usize::try_from(to - from).expect("at most a chunk"))
    })
}
