//! Finds the batches of a segment, for recovery, repair and inspection.

use super::segment::{ALIGN, BATCH, BatchHeader, SegmentHeader};
use crate::disk::map::AppendMap;

/// The batches of one segment.
#[derive(Clone, Copy)]
pub(crate) struct Batches<'a> {
    map: &'a AppendMap,
    header: &'a SegmentHeader,
}

impl<'a> Batches<'a> {
    pub(crate) fn new(map: &'a AppendMap, header: &'a SegmentHeader) -> Self {
        Self { map, header }
    }

    /// The header of the batch at `start`, if it is valid.
    pub(crate) fn head(self, start: u64) -> Option<BatchHeader> {
        let position = self.header.base.checked_add(start)?;
        BatchHeader::decode(self.map.bytes(start, BATCH)?, self.header.salt, position)
    }

    /// The batch at `start`: its header, if it is valid, and its frames.
    pub(crate) fn batch(self, start: u64) -> Option<(BatchHeader, &'a [u8])> {
        let head = self.head(start)?;
        let frames = self.map.bytes(start + BATCH as u64, usize::try_from(head.bytes).ok()?)?;
        Some((head, frames))
    }

    /// All offsets after `start` and before `end` that hold a valid batch header.
    pub(crate) fn behind(
        self,
        start: u64,
        end: u64,
    ) -> impl Iterator<Item = (u64, BatchHeader)> + use<'a> {
        let places = (start + ALIGN..end).step_by(64);
        places.filter_map(move |at| Some((at, self.head(at)?)))
    }
}
