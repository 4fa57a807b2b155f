//! The frame of an entry. Its bytes are the same on every node, on disk and on the wire.
//!
//! Little-endian, padded with zeros to a multiple of 8:
//!
//! | bytes  | field | meaning |
//! |--------|-------|---------|
//! | 0..4   | hcrc  | CRC-32C of bytes 4..48 |
//! | 4..8   | len   | payload bytes |
//! | 8..16  | index | of the entry |
//! | 16..24 | term  | of the entry |
//! | 24..32 | chain | hash over this header and the chain of the entry before |
//! | 32..36 | pcrc  | CRC-32C of the payload |
//! | 36     | kind  | see [`EntryKind`] |
//! | 37..40 | zero  | reserved for flags and a version |
//! | 40..48 | time  | the leader's clock in milliseconds |
//! | 48..   | payload | |
//!
//! Header and payload have separate checksums, so the id of an entry is known even if its payload
//! is damaged. Two logs are equal up to an index if and only if they have the same chain there. No
//! input makes the decoder panic.

use crate::checksum::{crc32c, xxh3_64};
use raft::types::{EntryKind, Index, LogId, Term};

/// Bytes before the payload.
pub const HEADER: usize = 48;
/// Largest payload in bytes.
pub const PAYLOAD_MAX: usize = 16 << 20;

/// A decoded frame, which borrows its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Term and index of the entry.
    pub id: LogId,
    /// How to interpret the payload.
    pub kind: EntryKind,
    /// The leader's clock when the entry was proposed, in milliseconds.
    pub time_ms: u64,
    /// Hash over this entry and all before it.
    pub chain: u64,
    /// The command or configuration.
    pub payload: &'a [u8],
    /// Bytes of the whole frame, with padding.
    pub size: usize,
    /// The verified checksum of the payload.
    pcrc: u32,
}

/// Why bytes are not a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The input is shorter than a header, or than the length in the header.
    #[error("cut short")]
    Short,
    /// The header is damaged, so none of its fields can be trusted.
    #[error("the header is corrupt")]
    Header,
    /// The payload of this entry is damaged.
    #[error("the payload of entry {0} is corrupt")]
    Payload(LogId),
    /// The chain of this entry does not continue that of the entry before.
    #[error("entry {0} does not continue the chain")]
    Chain(LogId),
}

/// Bytes of a frame with a payload of `len` bytes.
#[must_use]
pub fn size_of(len: usize) -> usize {
    (HEADER + len).next_multiple_of(8)
}

/// Appends a frame to `out` and returns its chain hash.
///
/// # Panics
/// If the payload is larger than [`PAYLOAD_MAX`].
pub fn encode(
    id: LogId,
    kind: EntryKind,
    time_ms: u64,
    prev_chain: u64,
    payload: &[u8],
    out: &mut Vec<u8>,
) -> u64 {
    assert!(payload.len() <= PAYLOAD_MAX, "the edge refuses what is larger");
    let len = u32::try_from(payload.len()).expect("checked above");
    let pcrc = crc32c(payload);
    let chain = chain_of(prev_chain, id, kind as u8, len, pcrc, time_ms);
    let mut header = [0; HEADER];
    header[4..8].copy_from_slice(&len.to_le_bytes());
    header[8..16].copy_from_slice(&id.index.0.to_le_bytes());
    header[16..24].copy_from_slice(&id.term.0.to_le_bytes());
    header[24..32].copy_from_slice(&chain.to_le_bytes());
    header[32..36].copy_from_slice(&pcrc.to_le_bytes());
    header[36] = kind as u8;
    header[40..48].copy_from_slice(&time_ms.to_le_bytes());
    let hcrc = crc32c(&header[4..]);
    header[0..4].copy_from_slice(&hcrc.to_le_bytes());
    let end = out.len() + size_of(payload.len());
    out.reserve(end - out.len());
    out.extend_from_slice(&header);
    out.extend_from_slice(payload);
    out.resize(end, 0);
    chain
}

fn chain_of(prev: u64, id: LogId, kind: u8, len: u32, pcrc: u32, time_ms: u64) -> u64 {
    let mut bytes = [0; 48];
    bytes[0..8].copy_from_slice(&prev.to_le_bytes());
    bytes[8..16].copy_from_slice(&id.index.0.to_le_bytes());
    bytes[16..24].copy_from_slice(&id.term.0.to_le_bytes());
    bytes[24] = kind;
    bytes[28..32].copy_from_slice(&len.to_le_bytes());
    bytes[32..36].copy_from_slice(&pcrc.to_le_bytes());
    bytes[40..48].copy_from_slice(&time_ms.to_le_bytes());
    xxh3_64(&bytes)
}

fn u32_at(header: &[u8; HEADER], at: usize) -> u32 {
    header.get(at..).and_then(|tail| tail.first_chunk()).map_or(0, |b| u32::from_le_bytes(*b))
}

fn u64_at(header: &[u8; HEADER], at: usize) -> u64 {
    header.get(at..).and_then(|tail| tail.first_chunk()).map_or(0, |b| u64::from_le_bytes(*b))
}

/// The header of a frame. The payload may be damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) id: LogId,
    pub(crate) kind: EntryKind,
    pub(crate) chain: u64,
    /// Bytes of the whole frame, with padding.
    pub(crate) size: usize,
    pub(crate) len: u32,
    pub(crate) pcrc: u32,
    time_ms: u64,
}

impl FrameHeader {
    /// Does the entry follow one with the chain hash `prev_chain`?
    pub(crate) fn continues(&self, prev_chain: u64) -> bool {
        let kind = self.kind as u8;
        self.chain == chain_of(prev_chain, self.id, kind, self.len, self.pcrc, self.time_ms)
    }
}

/// Decodes the header of the first frame in `input`.
pub(crate) fn head(input: &[u8]) -> Result<FrameHeader, FrameError> {
    let header = input.first_chunk::<HEADER>().ok_or(FrameError::Short)?;
    let (_, covered) = header.split_at(4);
    if crc32c(covered) != u32_at(header, 0) {
        return Err(FrameError::Header);
    }
    let len = usize::try_from(u32_at(header, 4)).map_err(|_| FrameError::Header)?;
    let kind = EntryKind::from_byte(header[36]).ok_or(FrameError::Header)?;
    if len > PAYLOAD_MAX {
        return Err(FrameError::Header);
    }
    Ok(FrameHeader {
        id: LogId { term: Term(u64_at(header, 16)), index: Index(u64_at(header, 8)) },
        kind,
        chain: u64_at(header, 24),
        size: size_of(len),
        len: u32_at(header, 4),
        pcrc: u32_at(header, 32),
        time_ms: u64_at(header, 40),
    })
}

/// Decodes the first frame in `input`. Does not check its chain hash.
pub fn decode(input: &[u8]) -> Result<Frame<'_>, FrameError> {
    let head = head(input)?;
    let FrameHeader { id, kind, chain, size, time_ms, .. } = head;
    let len = usize::try_from(head.len).map_err(|_| FrameError::Header)?;
    let payload = input.get(HEADER..HEADER + len).ok_or(FrameError::Short)?;
    let padding = input.get(HEADER + len..size).ok_or(FrameError::Short)?;
    if crc32c(payload) != head.pcrc || padding.iter().any(|byte| *byte != 0) {
        return Err(FrameError::Payload(id));
    }
    Ok(Frame { id, kind, time_ms, chain, payload, size, pcrc: head.pcrc })
}

impl Frame<'_> {
    /// Does the entry follow one with the chain hash `prev_chain`?
    #[must_use]
    pub fn continues(&self, prev_chain: u64) -> bool {
        let Ok(len) = u32::try_from(self.payload.len()) else { return false };
        let kind = self.kind as u8;
        self.chain == chain_of(prev_chain, self.id, kind, len, self.pcrc, self.time_ms)
    }
}

/// Iterates over consecutive frames. Each must be intact, have the next index and no lower term,
/// and continue the chain. Ends after the first error.
#[derive(Clone, Debug)]
pub struct Frames<'a> {
    rest: &'a [u8],
    prev: Option<(LogId, u64)>,
}

impl<'a> Frames<'a> {
    /// The frames in `bytes`. The chain hash of the first one is not checked.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, prev: None }
    }

    fn check(&mut self, frame: &Frame<'a>) -> Result<(), FrameError> {
        if let Some((prev, chain)) = self.prev
            && (frame.id.index.0.checked_sub(1) != Some(prev.index.0)
                || frame.id.term < prev.term
                || !frame.continues(chain))
        {
            return Err(FrameError::Chain(frame.id));
        }
        self.prev = Some((frame.id, frame.chain));
        Ok(())
    }
}

impl<'a> Iterator for Frames<'a> {
    type Item = Result<Frame<'a>, FrameError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let result = decode(self.rest).and_then(|frame| self.check(&frame).map(|()| frame));
        self.rest = match &result {
            Ok(frame) => self.rest.get(frame.size..).unwrap_or_default(),
            Err(_) => &[],
        };
        Some(result)
    }
}

/// Consecutive frames that have passed the checks of [`Frames`] and need not be verified again.
#[derive(Clone, Debug, Default)]
pub struct Verified<'a> {
    bytes: &'a [u8],
    frames: Vec<Frame<'a>>,
}

impl<'a> Verified<'a> {
    /// Checks all frames in `bytes`.
    ///
    /// # Errors
    /// The error of the first invalid frame.
    pub fn new(bytes: &'a [u8]) -> Result<Self, FrameError> {
        Ok(Self { bytes, frames: Frames::new(bytes).collect::<Result<_, _>>()? })
    }

    /// All frames.
    #[must_use]
    pub fn frames(&self) -> &[Frame<'a>] {
        &self.frames
    }

    /// The frames from the one with this index on, and their bytes. `None`: it is not among them.
    #[must_use]
    pub fn starting_at(&self, index: Index) -> Option<(&[Frame<'a>], &'a [u8])> {
        let at = self.frames.iter().position(|frame| frame.id.index == index)?;
        let (before, rest) = self.frames.split_at(at);
        Some((rest, self.bytes.get(before.iter().map(|frame| frame.size).sum::<usize>()..)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        // Under Miri every one of them takes seconds.
        #![proptest_config(ProptestConfig {
            failure_persistence: None,
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            cases: if cfg!(miri) { 1 } else { 256 },
            ..ProptestConfig::default()
        })]

        #[test]
        fn frames_survive_and_no_cut_or_flipped_bit_is_believed(
            payload in prop::collection::vec(any::<u8>(), 0..100),
            (index, term, time, prev) in any::<(u64, u64, u64, u64)>(),
        ) {
            let id = LogId { term: Term(term), index: Index(index) };
            let mut bytes = Vec::new();
            let chain = encode(id, EntryKind::Command, time, prev, &payload, &mut bytes);
            let frame = decode(&bytes).unwrap();
            prop_assert_eq!((frame.id, frame.time_ms, frame.chain), (id, time, chain));
            prop_assert_eq!((frame.payload, frame.size), (&payload[..], bytes.len()));
            prop_assert!(frame.continues(prev) && !frame.continues(prev ^ 1));
            for cut in 0..bytes.len() {
                prop_assert_eq!(decode(&bytes[..cut]), Err(FrameError::Short));
            }
            for bit in 0..bytes.len() * 8 {
                let mut damage = bytes.clone();
                damage[bit / 8] ^= 1 << (bit % 8);
                prop_assert!(decode(&damage).is_err(), "bit {}", bit);
            }
        }
    }
}
