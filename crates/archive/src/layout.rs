//! The names and contents of an archive's objects, as specified in `docs/formats.md`.
//!
//! Every name ends with the hash of the stored bytes. So objects are immutable without conditional
//! writes, and two nodes that both believe they lead cannot overwrite each other.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::Error;
use store::Entry;
use store::log::frame::Frames;

/// An object is closed once it has this many bytes.
pub(crate) const OBJECT_BYTES: usize = 8 << 20;
/// [`OBJECT_BYTES`] plus the largest log entry and the overhead of encryption, rounded up.
pub(crate) const OBJECT_MAX: u64 = 32 << 20;
pub(crate) const ENCRYPTED: &str = ".age";
pub(crate) const FORMAT: u32 = 1;

pub(crate) fn name(stem: &str, content: &[u8], extension: &str) -> String {
    format!("{stem}-{:032x}{extension}", xxh3_128(content))
}

fn hash(name: &str) -> Option<u128> {
    let (_, last) = name.rsplit_once('-')?;
    let (hash, extension) = last.split_at_checked(32)?;
    u128::from_str_radix(hash, 16).ok().filter(|_| ["", ".json", ENCRYPTED].contains(&extension))
}

pub(crate) fn matches_hash(name: &str, content: &[u8]) -> bool {
    hash(name) == Some(xxh3_128(content))
}

/// The log index with which the name of an object in `directory` begins.
pub(crate) fn index_in(directory: &str, name: &str) -> Option<u64> {
    let file = name.strip_prefix(directory)?.strip_prefix('/')?;
    let is_plain = file.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));
    hash(file).filter(|_| is_plain)?;
    file.split('-').next()?.parse().ok().filter(|index| *index < u64::MAX)
}

/// Describes a full backup. It is written after all parts, and never encrypted.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Manifest {
    pub format: u32,
    /// The last log entry in the backup.
    pub index: u64,
    /// That entry's chain hash.
    pub chain: u64,
    /// When the backup began, by the leader's clock.
    pub time_ms: u64,
    pub bytes: u64,
    /// The objects whose plaintexts, concatenated, are a backup file.
    pub parts: Vec<String>,
}

impl Manifest {
    pub fn decode(name: &str, content: &[u8]) -> Result<Self, Error> {
        let it: Self = serde_json::from_slice(content).map_err(|why| Error::corrupt(name, why))?;
        if it.format != FORMAT {
            let why = format!("object {name} has format {}, which needs a newer mmapd", it.format);
            return Err(Error::Config(why));
        }
        let is_own = |directory, name| index_in(directory, name) == Some(it.index);
        if !is_own("full", name) || !it.parts.iter().all(|part| is_own("parts", part)) {
            return Err(Error::corrupt(name, "it describes another backup"));
        }
        Ok(it)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.parts.iter().any(|part| part.ends_with(ENCRYPTED))
    }
}

/// An object with consecutive committed log entries. Segments of different leaders may overlap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment {
    pub first: u64,
    pub last: u64,
    /// The latest wall-clock stamp of its entries; 0 if none has one.
    pub time_ms: u64,
    /// The last entry's chain hash.
    pub chain: u64,
    pub name: String,
    pub bytes: u64,
}

impl Segment {
    /// The name of a segment with these frames, up to the hash. `None` if they are not valid.
    #[must_use]
    pub fn stem(frames: &[u8]) -> Option<String> {
        let (mut first, mut last, mut time_ms, mut chain) = (None, 0, 0, 0);
        for frame in Frames::new(frames) {
            let frame = frame.ok()?;
            (last, chain) = (frame.id.index.0, frame.chain);
            first.get_or_insert(last);
            time_ms = time_ms.max(state::Request::stamp(frame.kind, frame.payload));
        }
        Some(format!("log/{:020}-{last:020}-{time_ms}-{chain:016x}", first?))
    }

    #[must_use]
    pub fn parse(name: &str, bytes: u64) -> Option<Self> {
        let (first, mut fields) = (index_in("log", name)?, name.split('-').skip(1));
        let mut number = |radix| u64::from_str_radix(fields.next()?, radix).ok();
        let (last, time_ms, chain) = (number(10)?, number(10)?, number(16)?);
        let is_valid = (1..=last).contains(&first) && last < u64::MAX;
        is_valid.then(|| Self { first, last, time_ms, chain, name: name.to_owned(), bytes })
    }

    /// Decodes the entries after entry `index`, and checks that they continue its `chain`.
    pub fn entries_after(
        &self,
        frames: &Bytes,
        index: u64,
        chain: u64,
    ) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        for frame in Frames::new(frames) {
            let frame = frame.map_err(|why| Error::corrupt(&self.name, why))?;
            if frame.id.index.0 <= index {
                continue;
            }
            if entries.is_empty() && !(frame.id.index.0 - 1 == index && frame.continues(chain)) {
                return Err(Error::corrupt(
                    &self.name,
                    format!("it does not follow entry {index}"),
                ));
            }
            let (id, kind, payload) = (frame.id, frame.kind, frames.slice_ref(frame.payload));
            entries.push(Entry { id, kind, time_ms: frame.time_ms, chain: frame.chain, payload });
        }
        if entries.last().map(|entry| entry.id.index.0) != Some(self.last) {
            return Err(Error::corrupt(&self.name, "its entries do not match its name"));
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::types::{EntryKind, Index, LogId, Term};

    #[test]
    fn a_segment_must_be_complete_and_continue_the_chain() {
        let (mut frames, mut chains) = (Vec::new(), vec![7]);
        for index in 1..=3 {
            let (id, before) =
                (LogId { term: Term(1), index: Index(index) }, chains[chains.len() - 1]);
            chains.push(store::log::frame::encode(
                id,
                EntryKind::Noop,
                0,
                before,
                b"",
                &mut frames,
            ));
        }
        let segment =
            Segment::parse(&name(&Segment::stem(&frames).unwrap(), &frames, ""), 0).unwrap();
        let frames = Bytes::from(frames);
        assert_eq!(segment.entries_after(&frames, 1, chains[1]).unwrap().len(), 2);
        assert!(segment.entries_after(&frames, 1, chains[1] ^ 1).is_err());
        for len in 0..frames.len() {
            assert!(segment.entries_after(&frames.slice(..len), 0, 7).is_err(), "{len}");
        }
    }
}
