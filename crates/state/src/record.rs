//! The stored form of a key's record: metadata, then the value.
//!
//! Little-endian:
//!
//! | bytes  | field | meaning |
//! |--------|-------|---------|
//! | 0      | format | 2, or 1 if the time of the write is unknown |
//! | 1      | type length | bytes of the content type, 0: none |
//! | 2..4   | zero | |
//! | 4..8   | number | of the event that wrote the record, within its revision |
//! | 8..16  | create revision | of the entry that created the key |
//! | 16..24 | mod revision | of the entry that last wrote it |
//! | 24..32 | version | number of writes since its creation |
//! | 32..40 | lease | 0: none |
//! | 40..48 | expiry | milliseconds of the replicated clock, 0: never |
//! | 48..56 | time | format 2 alone: when it was written, in milliseconds since 1970 |
//! | 48.. or 56.. | content type, then the value | |

use std::num::NonZeroU64;

use store::StoreError;

/// Bytes before the time.
const HEADER: usize = 48;
/// The format without the time, and the one with it.
const TIMELESS: u8 = 1;
const TIMED: u8 = 2;

/// The bytes before the content type, in a record written at `wall_ms`.
pub(super) fn header_len(wall_ms: u64) -> usize {
    HEADER + if wall_ms == 0 { 0 } else { size_of::<u64>() }
}

/// The value and the metadata of a key, borrowed from the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision that last wrote it.
    pub mod_revision: u64,
    /// The number of the event that wrote it, within that revision, from 0.
    pub nth: u32,
    /// The number of writes since its creation, from 1.
    pub version: u64,
    /// The lease that the key is attached to; 0: none.
    pub lease: u64,
    /// When it expires, in milliseconds of the replicated clock; 0: never.
    pub expiry_ms: u64,
    /// When it was last written, by the wall-clock time of the node that accepted the request, in
    /// milliseconds since 1970; 0: unknown.
    pub wall_ms: u64,
    /// The content type from the last write; empty: none.
    pub content_type: &'a str,
    pub value: &'a [u8],
}

impl<'a> Record<'a> {
    /// Appends the stored form.
    ///
    /// # Panics
    /// If the content type is longer than 255 bytes. Commands are checked before they get here.
    pub fn encode(&self, into: &mut Vec<u8>) {
        let type_len = u8::try_from(self.content_type.len()).expect("checked when proposed");
        into.reserve(self.encoded_len());
        let format = if self.wall_ms == 0 { TIMELESS } else { TIMED };
        into.extend_from_slice(&[format, type_len, 0, 0]);
        into.extend_from_slice(&self.nth.to_le_bytes());
        for number in
            [self.create_revision, self.mod_revision, self.version, self.lease, self.expiry_ms]
        {
            into.extend_from_slice(&number.to_le_bytes());
        }
        if self.wall_ms != 0 {
            into.extend_from_slice(&self.wall_ms.to_le_bytes());
        }
        into.extend_from_slice(self.content_type.as_bytes());
        into.extend_from_slice(self.value);
    }

    /// The length of the stored form.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        header_len(self.wall_ms) + self.content_type.len() + self.value.len()
    }

    /// Decodes the stored form; `None`: the bytes are not a record.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (header, rest) = bytes.split_at_checked(HEADER)?;
        let number = |at: usize| Some(u64::from_le_bytes(header.get(at..at + 8)?.try_into().ok()?));
        if header.get(2..4)? != [0, 0] {
            return None;
        }
        let (wall_ms, rest) = match *header.first()? {
            TIMELESS => (0, rest),
            TIMED => {
                let (wall_ms, rest) = rest.split_first_chunk()?;
                (NonZeroU64::new(u64::from_le_bytes(*wall_ms))?.get(), rest)
            }
            _ => return None,
        };
        let (content_type, value) = rest.split_at_checked(usize::from(*header.get(1)?))?;
        Some(Self {
            create_revision: number(8)?,
            mod_revision: number(16)?,
            nth: u32::from_le_bytes(*header.get(4..)?.first_chunk()?),
            version: number(24)?,
            lease: number(32)?,
            expiry_ms: number(40)?,
            wall_ms,
            content_type: std::str::from_utf8(content_type).ok()?,
            value,
        })
    }

    /// The id of the event that wrote it.
    pub(super) fn written_at(&self) -> (u64, u32) {
        (self.mod_revision, self.nth)
    }

    /// Copies the record, so that it outlives the snapshot.
    #[must_use]
    pub fn to_owned(&self) -> OwnedRecord {
        OwnedRecord {
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            nth: self.nth,
            version: self.version,
            lease: self.lease,
            expiry_ms: self.expiry_ms,
            wall_ms: self.wall_ms,
            content_type: self.content_type.to_owned(),
            value: bytes::Bytes::copy_from_slice(self.value),
        }
    }
}

/// A [`Record`] that owns its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedRecord {
    pub create_revision: u64,
    pub mod_revision: u64,
    pub nth: u32,
    pub version: u64,
    pub lease: u64,
    pub expiry_ms: u64,
    pub wall_ms: u64,
    pub content_type: String,
    pub value: bytes::Bytes,
}

impl OwnedRecord {
    #[must_use]
    pub fn as_record(&self) -> Record<'_> {
        Record {
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            nth: self.nth,
            version: self.version,
            lease: self.lease,
            expiry_ms: self.expiry_ms,
            wall_ms: self.wall_ms,
            content_type: &self.content_type,
            value: &self.value,
        }
    }
}

/// Decodes the record of `key`, or reports it as corrupt.
pub(super) fn decode<'a>(key: &[u8], bytes: &'a [u8]) -> Result<Record<'a>, StoreError> {
    Record::decode(bytes).ok_or_else(|| StoreError::Corrupt {
        file: "the database".into(),
        what: "record",
        offset: 0,
        why: format!(
            "the value of a key of {} bytes is not a record; `mmapd check` names the key",
            key.len()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_survives_its_encoding() {
        for wall_ms in [0, 1 << 40] {
            survives(wall_ms);
        }
    }

    fn survives(wall_ms: u64) {
        let record = Record {
            wall_ms,
            create_revision: 3,
            mod_revision: 9,
            nth: 4,
            version: 2,
            lease: 0,
            expiry_ms: 77,
            content_type: "text/plain",
            value: b"blue",
        };
        let mut bytes = Vec::new();
        record.encode(&mut bytes);
        assert_eq!((Record::decode(&bytes), bytes.len()), (Some(record), record.encoded_len()));
        for cut in 0..bytes.len() - record.value.len() {
            assert_eq!(Record::decode(&bytes[..cut]), None, "a record cut at {cut} is none");
        }
    }

    #[test]
    fn an_unknown_time_has_one_form() {
        let mut bytes = vec![0; HEADER + 8];
        bytes[0] = TIMED;
        assert_eq!(Record::decode(&bytes), None);
        bytes[HEADER] = 1;
        assert!(Record::decode(&bytes).is_some());
    }
}
