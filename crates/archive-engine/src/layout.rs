//! The names and contents of an archive's objects, as specified in `FORMATS.md`.
//!
//! Every name ends with the hash of the stored bytes. So objects are immutable without conditional
//! writes, and two nodes that both believe they lead cannot overwrite each other.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::fault::Fault;
use state::backup::{Ancestor, Origin};
use store::Entry;
use store::log::frame::Frames;

/// An object is closed once it has this many bytes.
pub const OBJECT_BYTES: usize = 8 << 20;
/// [`OBJECT_BYTES`] plus the largest log entry and the overhead of encryption, rounded up.
pub const OBJECT_MAX: u64 = 32 << 20;
pub const ENCRYPTED: &str = ".age";
/// Precedes [`ENCRYPTED`] in a name.
pub const COMPRESSED: &str = ".zst";
const EXTENSIONS: [&str; 5] = ["", ".json", ENCRYPTED, COMPRESSED, ".zst.age"];
/// The format of the manifests that 0.3.0 wrote. Their objects are not compressed.
pub const PLAIN_FORMAT: u32 = 1;
/// The objects are compressed.
pub const COMPACT_FORMAT: u32 = 2;

#[must_use]
pub fn name(stem: &str, content: &[u8], extension: &str) -> String {
    format!("{stem}-{:032x}{extension}", xxh3_128(content))
}

fn hash(name: &str) -> Option<u128> {
    let (_, last) = name.rsplit_once('-')?;
    let (hash, extension) = last.split_at_checked(32)?;
    u128::from_str_radix(hash, 16).ok().filter(|_| EXTENSIONS.contains(&extension))
}

#[must_use]
pub fn matches_hash(name: &str, content: &[u8]) -> bool {
    hash(name) == Some(xxh3_128(content))
}

/// The log index with which the name of an object in `directory` begins.
#[must_use]
pub fn index_in(directory: &str, name: &str) -> Option<u64> {
    let file = name.strip_prefix(directory)?.strip_prefix('/')?;
    let is_plain = file.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c));
    hash(file).filter(|_| is_plain)?;
    file.split('-').next()?.parse().ok().filter(|index| *index < u64::MAX)
}

/// Describes a full backup. It is written after all parts, and never encrypted.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Manifest {
    pub format: u32,
    /// The last log entry in the backup.
    pub index: u64,
    /// That entry's chain hash.
    pub chain: u64,
    /// When the backup began, by the leader's clock.
    pub time_ms: u64,
    /// The newest wall-clock stamp of a change in the backup; 0 if unknown.
    #[serde(default)]
    pub stamp_ms: u64,
    /// The stored size of all parts.
    pub bytes: u64,
    /// The objects whose plaintexts, concatenated, are a backup file.
    pub parts: Vec<String>,
    /// The clusters from which this one was restored, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Predecessor>,
    /// The leader's `cluster.name`. Releases up to 0.4.0 do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
    /// The cluster's `backup.url`. Releases up to 0.5.0 do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// A cluster from which another one was restored, directly or through others.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Predecessor {
    /// Its ID in hexadecimal.
    pub cluster: String,
    /// Its last entry that was restored, or that a recovery deliberately gave up.
    pub index: u64,
    /// Its last entry that was not given up; 0 if a recovery went back to before it began. Releases up to
    /// 0.8.0 do not record that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<u64>,
    /// See [`Ancestor::replaced_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_ms: Option<u64>,
}

impl From<Ancestor> for Predecessor {
    fn from(Ancestor { cluster, index, replaced_ms }: Ancestor) -> Self {
        Self { cluster: cluster.to_string(), index, kept: None, replaced_ms }
    }
}

impl Predecessor {
    /// The predecessors of a cluster with these ancestors and origins, which are newest first.
    #[must_use]
    pub fn all(ancestors: &[Ancestor], origins: &[Origin]) -> Vec<Self> {
        let origin = |ancestor: &Ancestor| origins.iter().find(|it| it.cluster == ancestor.cluster);
        let known = ancestors.iter().rposition(|it| origin(it).is_some()).map_or(0, |at| at + 1);
        let predecessor = |(at, ancestor): (usize, &Ancestor)| Self {
            kept: (at < known).then(|| origin(ancestor).map_or(0, |it| it.index)),
            ..Self::from(*ancestor)
        };
        ancestors.iter().enumerate().map(predecessor).collect()
    }

    /// Whether the restore included all of this archive. A cluster that kept running after a test
    /// restore has later entries, and so has no successor.
    #[must_use]
    pub fn covers(&self, cluster: &str, newest: u64) -> bool {
        self.cluster == cluster && newest <= self.index
    }
}

impl Manifest {
    pub fn decode(name: &str, content: &[u8]) -> Result<Self, Fault> {
        let it: Self = serde_json::from_slice(content).map_err(|why| Fault::corrupt(name, why))?;
        if !(PLAIN_FORMAT..=COMPACT_FORMAT).contains(&it.format) {
            let why = format!("object {name} has format {}, which needs a newer mmapd", it.format);
            return Err(Fault::Config(why));
        }
        let is_own = |directory, name| index_in(directory, name) == Some(it.index);
        if !is_own("full", name) || !it.parts.iter().all(|part| is_own("parts", part)) {
            return Err(Fault::corrupt(name, "it describes another backup"));
        }
        Ok(it)
    }

    #[must_use]
    pub fn is_encrypted(&self) -> bool {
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
    ) -> Result<Vec<Entry>, Fault> {
        let mut entries = Vec::new();
        for frame in Frames::new(frames) {
            let frame = frame.map_err(|why| Fault::corrupt(&self.name, why))?;
            if frame.id.index.0 <= index {
                continue;
            }
            if entries.is_empty() && !(frame.id.index.0 - 1 == index && frame.continues(chain)) {
                return Err(Fault::corrupt(
                    &self.name,
                    format!("it does not follow entry {index}"),
                ));
            }
            let (id, kind, payload) = (frame.id, frame.kind, frames.slice_ref(frame.payload));
            entries.push(Entry { id, kind, time_ms: frame.time_ms, chain: frame.chain, payload });
        }
        if entries.last().map(|entry| entry.id.index.0) != Some(self.last) {
            return Err(Fault::corrupt(&self.name, "its entries do not match its name"));
        }
        Ok(entries)
    }
}

/// An object with which a leader announces that it writes to the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The newest entry in the archive at that time. The leader's cluster has it too.
    pub position: u64,
    /// How many claims the cluster had committed before this one.
    pub sequence: u64,
    pub id: u64,
}

impl Claim {
    const CONTENT: &[u8] = b"{}\n";

    /// The object's name and content.
    #[must_use]
    pub fn encode(&self) -> (String, Vec<u8>) {
        let stem = format!("claims/{:020}-{}-{:016x}", self.position, self.sequence, self.id);
        (name(&stem, Self::CONTENT, ".json"), Self::CONTENT.to_vec())
    }

    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let position = index_in("claims", name)?;
        let [_, sequence, id, _] = name.split('-').collect::<Vec<_>>().try_into().ok()?;
        Some(Self {
            position,
            sequence: sequence.parse().ok()?,
            id: u64::from_str_radix(id, 16).ok()?,
        })
    }
}

/// What a cluster leaves in an archive when it finds that a copy has written entries of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// Both have written. They stop, and later points cannot be restored.
    Fork,
    /// Only the other cluster has written, but it may be the copy. A restore warns.
    Outdated,
}

impl Note {
    fn word(self) -> &'static str {
        match self {
            Self::Fork => "fork",
            Self::Outdated => "outdated",
        }
    }

    /// The name and content of the note that the clusters differ after entry `position`.
    #[must_use]
    pub fn encode(self, position: u64) -> (String, Vec<u8>) {
        let field = if self == Self::Fork { "last_shared_revision" } else { "outdated_after" };
        let content = format!("{{\"{field}\": {position}}}\n").into_bytes();
        (name(&format!("claims/{position:020}-{}", self.word()), &content, ".json"), content)
    }

    /// The position in the name of such a note.
    #[must_use]
    pub fn position_in(self, name: &str) -> Option<u64> {
        index_in("claims", name).filter(|_| name.split('-').nth(1) == Some(self.word()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::types::{EntryKind, Index, LogId, Term};

    #[test]
    fn claims_and_notes_are_told_apart_by_name() {
        let claim = Claim { position: 9, sequence: 2, id: u64::MAX };
        let (claim_name, _) = claim.encode();
        let (note_name, _) = Note::Fork.encode(9);
        assert_eq!(
            (Claim::parse(&claim_name), Note::Fork.position_in(&claim_name)),
            (Some(claim), None)
        );
        assert_eq!((Claim::parse(&note_name), Note::Fork.position_in(&note_name)), (None, Some(9)));
    }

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
