//! The names and contents of a witness's objects, as specified in `FORMATS.md`.

use std::cmp::Reverse;
use std::fmt;

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use raft::types::{Index, LogId, NodeId, Term};

/// The directory of all witnesses, in a cluster's archive.
pub const DIRECTORY: &str = "witness";
const MAGIC: u64 = u64::from_le_bytes(*b"MMAPDWIT");
/// The format of feature version 12.
const FORMAT: u64 = 1;

/// An object of a witness. Names are ordered as their texts are: the marker, then the newest record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    pub id: u64,
    /// Records are numbered from 1. Number 0 is the empty *marker*, which shows that the sequence was
    /// not deleted.
    pub number: u64,
}

impl Name {
    #[must_use]
    pub fn marker(id: u64) -> Self {
        Self { id, number: 0 }
    }

    #[must_use]
    pub fn is_marker(self) -> bool {
        self.number == 0
    }

    /// The directory of one witness, relative to the archive.
    #[must_use]
    pub fn directory(id: u64) -> String {
        format!("{DIRECTORY}/{id:016x}")
    }

    /// Parses the output of `Display`. `None` for any other object.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (id, file) = text.strip_prefix(DIRECTORY)?.strip_prefix('/')?.split_once('/')?;
        let number = if file == "0" { 0 } else { u64::MAX - file.parse::<u64>().ok()? };
        let name = Self { id: u64::from_str_radix(id, 16).ok()?, number };
        // The successor of the largest number would have the marker's place.
        (number < u64::MAX / 2 && name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let directory = Self::directory(self.id);
        if self.is_marker() {
            write!(f, "{directory}/0")
        } else {
            write!(f, "{directory}/{:020}", u64::MAX - self.number)
        }
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let key = |it: &Self| (it.id, !it.is_marker(), Reverse(it.number));
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// One run of a node. A disk can be rolled back only between two runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NamedProcess {
    pub node: NodeId,
    /// See [`crate::Process::number`].
    pub number: u64,
}

/// An entry, with the chain hash that tells it from one of a reused term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Last {
    pub id: LogId,
    pub chain: u64,
}

/// Who may lead with the witness's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// Any process of this node, because the witness has seen each of its commits.
    Solo(NamedProcess),
    /// Either of these processes, because each commit has needed both. The first is the writer.
    Paired([NamedProcess; 2]),
    /// A recovery has replaced the cluster.
    Nobody,
}

impl Holder {
    #[must_use]
    pub fn processes(&self) -> &[NamedProcess] {
        match self {
            Self::Solo(process) => std::slice::from_ref(process),
            Self::Paired(processes) => processes,
            Self::Nobody => &[],
        }
    }
}

/// The state of a witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// The writer's term.
    pub term: Term,
    /// Every later leader must have this entry. It never decreases along a sequence.
    pub last: Last,
    pub holder: Holder,
    /// The first and last index of the entries that the object contains.
    pub entries: Option<(Index, Index)>,
}

/// A record's entries, as the archive would store them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Segment {
    /// The name that it would have in the archive, which says how it is compressed and encrypted.
    pub name: String,
    pub content: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("it is corrupt")]
    Corrupt,
    #[error("it has format {0}, which needs a newer mmapd")]
    Newer(u64),
}

impl Record {
    /// `segment` is empty unless the record has entries.
    #[must_use]
    pub fn encode(&self, name: Name, segment: &Segment) -> Bytes {
        let processes = self.holder.processes();
        let [first, second] = [0, 1].map(|at| processes.get(at).copied().unwrap_or_default());
        let (first_entry, last_entry) = self.entries.unwrap_or_default();
        let fields: [u64; 16] = [
            MAGIC,
            FORMAT,
            name.id,
            name.number,
            self.term.0,
            self.last.id.term.0,
            self.last.id.index.0,
            self.last.chain,
            processes.len() as u64,
            first.node.0,
            first.number,
            second.node.0,
            second.number,
            first_entry.0,
            last_entry.0,
            segment.name.len() as u64,
        ];
        let mut out: Vec<u8> = fields.into_iter().flat_map(u64::to_le_bytes).collect();
        out.reserve_exact(segment.name.len() + segment.content.len() + size_of::<u64>());
        out.put_slice(segment.name.as_bytes());
        out.put_slice(&segment.content);
        out.put_u64_le(xxh3_64(&out));
        out.into()
    }

    /// Decodes the object `name`. A record that was written under another name is corrupt.
    pub fn decode(name: Name, object: &Bytes) -> Result<(Self, Segment), DecodeError> {
        let (body, checksum) = object.split_last_chunk().ok_or(DecodeError::Corrupt)?;
        let mut input = object.slice_ref(body);
        if xxh3_64(body) != u64::from_le_bytes(*checksum) || input.try_get_u64_le() != Ok(MAGIC) {
            return Err(DecodeError::Corrupt);
        }
        match input.try_get_u64_le() {
            Ok(FORMAT) => Self::decode_fields(name, input).ok_or(DecodeError::Corrupt),
            Ok(format) => Err(DecodeError::Newer(format)),
            Err(_) => Err(DecodeError::Corrupt),
        }
    }

    fn decode_fields(name: Name, mut input: Bytes) -> Option<(Self, Segment)> {
        let mut next = || input.try_get_u64_le().ok();
        if (Name { id: next()?, number: next()? }) != name {
            return None;
        }
        let term = Term(next()?);
        let id = LogId { term: Term(next()?), index: Index(next()?) };
        let last = Last { id, chain: next()? };
        let count = next()?;
        let first = NamedProcess { node: NodeId(next()?), number: next()? };
        let second = NamedProcess { node: NodeId(next()?), number: next()? };
        let holder = match count {
            0 => Holder::Nobody,
            1 => Holder::Solo(first),
            2 => Holder::Paired([first, second]),
            _ => return None,
        };
        let (first_entry, last_entry) = (Index(next()?), Index(next()?));
        let entries = (first_entry > Index(0)).then_some((first_entry, last_entry));
        let name_len = usize::try_from(next()?).ok()?;
        let name = str::from_utf8(input.get(..name_len)?).ok()?.to_owned();
        let segment = Segment { name, content: input.slice(name_len..) };
        // A candidate enters the next term.
        (term.0 < u64::MAX / 2).then_some((Self { term, last, holder, entries }, segment))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: Name = Name { id: 0xab, number: 7 };

    fn process(node: u64) -> NamedProcess {
        NamedProcess { node: NodeId(node), number: 10 * node }
    }

    fn upload() -> (Record, Segment) {
        let last = Last { id: LogId { term: Term(3), index: Index(9) }, chain: 77 };
        let entries = Some((Index(5), Index(9)));
        let record = Record { term: Term(4), last, holder: Holder::Solo(process(1)), entries };
        (record, Segment { name: "log/5".into(), content: Bytes::from_static(b"frames") })
    }

    #[test]
    fn a_listing_begins_with_the_marker_and_the_newest_record() {
        let names = [0, 1_000_000, 10, 9, 1].map(|number| Name { id: 0xab, number });
        let texts = names.map(|name| name.to_string());
        assert!(names.is_sorted() && texts.is_sorted());
        assert_eq!(texts[0], "witness/00000000000000ab/0");
        assert_eq!(texts[4], "witness/00000000000000ab/18446744073709551614");
        assert_eq!(texts.map(|text| Name::parse(&text)), names.map(Some));
    }

    #[test]
    fn other_objects_have_no_name() {
        let directory = Name::directory(0xab);
        for file in ["", ".DS_Store", "00", "1", "incomplete", "18446744073709551615", "0/0"] {
            assert_eq!(Name::parse(&format!("{directory}/{file}")), None, "{file}");
        }
        assert_eq!(Name::parse("witness/ab/0"), None);
    }

    #[test]
    fn each_kind_of_record_survives_its_encoding() {
        let (record, segment) = upload();
        let plain = |holder| (Record { holder, entries: None, ..record }, Segment::default());
        let paired = Holder::Paired([process(2), process(1)]);
        for (record, segment) in [(record, segment), plain(paired), plain(Holder::Nobody)] {
            assert_eq!(Record::decode(NAME, &record.encode(NAME, &segment)), Ok((record, segment)));
        }
    }

    #[test]
    fn a_changed_truncated_or_renamed_record_is_corrupt() {
        let (record, segment) = upload();
        let object = record.encode(NAME, &segment);
        for at in 0..object.len() {
            let mut changed = object.to_vec();
            changed[at] ^= 1;
            assert_eq!(Record::decode(NAME, &changed.into()), Err(DecodeError::Corrupt));
            assert_eq!(Record::decode(NAME, &object.slice(..at)), Err(DecodeError::Corrupt));
        }
        for name in [Name { number: 8, ..NAME }, Name { id: 1, ..NAME }] {
            assert_eq!(Record::decode(name, &object), Err(DecodeError::Corrupt));
        }
    }

    #[test]
    fn a_later_format_is_not_taken_for_corruption() {
        let mut object = [MAGIC, 2].map(u64::to_le_bytes).concat();
        object.put_u64_le(xxh3_64(&object));
        assert_eq!(Record::decode(NAME, &object.into()), Err(DecodeError::Newer(2)));
    }
}
