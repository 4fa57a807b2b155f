//! The opaque cursor with which a client requests the next page of a listing.

use std::ops::Bound;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use state::{KEY_MAX, Range};

/// The format version of a cursor without a prefix.
const PLAIN: u8 = 2;
/// The format version of a cursor that has the length of its prefix before the key.
const WITH_PREFIX: u8 = 3;
/// The format version of a cursor that has the length and bytes of its last bound before the key.
const WITH_BOUND: u8 = 4;

/// Where to continue.
#[derive(Debug, PartialEq, Eq)]
pub struct Resume {
    /// Continue after this key, or after all keys with this prefix if `group` is set.
    pub key: Vec<u8>,
    pub group: bool,
}

impl Resume {
    /// The start of what is left, or its end in reverse order, which has no groups.
    pub fn bound(&self) -> Bound<Vec<u8>> {
        if !self.group {
            return Bound::Excluded(self.key.clone());
        }
        match Range::prefix(&self.key).end {
            Bound::Excluded(after) => Bound::Included(after),
            // All following keys have this prefix, so nothing is left.
            Bound::Included(_) | Bound::Unbounded => Bound::Excluded(vec![0xff; KEY_MAX + 1]),
        }
    }
}

/// Where to continue, and at which revision.
#[derive(Debug, PartialEq, Eq)]
pub struct ListCursor {
    pub resume: Resume,
    pub revision: u64,
    pub extent: Extent,
}

/// Where the listing stops.
#[derive(Debug, PartialEq, Eq)]
pub enum Extent {
    /// The cursor does not say.
    Open,
    /// This many bytes of the key are the listing's prefix.
    Prefix(u16),
    /// The listing's `end`, or its `start` in reverse order.
    Bound(Vec<u8>),
}

impl ListCursor {
    /// Encodes a format version, the order, the kind, the revision, the extent and the key,
    /// with a checksum. So altered cursors and those of another order are rejected.
    pub fn encode(&self, reverse: bool) -> String {
        let (format, extent) = match &self.extent {
            Extent::Open => (PLAIN, Vec::new()),
            Extent::Prefix(len) => (WITH_PREFIX, len.to_le_bytes().to_vec()),
            Extent::Bound(bound) => {
                // Further bytes change no comparison with a key.
                let bound = &bound[..bound.len().min(KEY_MAX + 1)];
                let len = u16::try_from(bound.len()).expect("keys are short");
                (WITH_BOUND, [&len.to_le_bytes(), bound].concat())
            }
        };
        let mut bytes = vec![format, u8::from(reverse), u8::from(self.resume.group)];
        bytes.extend_from_slice(&self.revision.to_le_bytes());
        bytes.extend_from_slice(&extent);
        bytes.extend_from_slice(&self.resume.key);
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub fn decode(text: &str, reverse: bool) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
            return None;
        }
        let (&[format, order, kind], rest) = body.split_first_chunk::<3>()?;
        let (revision, rest) = rest.split_first_chunk::<8>()?;
        let counted = rest.split_first_chunk().map(|(len, rest)| (u16::from_le_bytes(*len), rest));
        let (extent, key) = match (format, counted) {
            (PLAIN, _) => (Extent::Open, rest),
            (WITH_PREFIX, Some((len, key))) if usize::from(len) <= key.len() => {
                (Extent::Prefix(len), key)
            }
            (WITH_BOUND, Some((len, rest))) => {
                let (bound, key) = rest.split_at_checked(len.into())?;
                (Extent::Bound(bound.to_vec()), key)
            }
            _ => return None,
        };
        let group = match kind {
            0 => false,
            1 if !reverse => true,
            _ => return None,
        };
        if order != u8::from(reverse) {
            return None;
        }
        let resume = Resume { key: key.to_vec(), group };
        Some(Self { resume, revision: u64::from_le_bytes(*revision), extent })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_survive_and_foreign_ones_are_refused() {
        let cursor = |key: &[u8], group| ListCursor {
            resume: Resume { key: key.to_vec(), group },
            revision: 1 << 40 | 7,
            extent: Extent::Bound(b"b".to_vec()),
        };
        let after = cursor(b"a\xff", false).encode(false);
        assert_eq!(ListCursor::decode(&after, false), Some(cursor(b"a\xff", false)));
        assert_eq!(ListCursor::decode(&after, true), None, "another order");
        let group = cursor(b"a/", true).encode(false);
        assert_eq!(ListCursor::decode(&group, false), Some(cursor(b"a/", true)));
        assert_eq!(
            ListCursor::decode(&cursor(b"a/", true).encode(true), true),
            None,
            "upwards only"
        );
        for at in 0..after.len() {
            let mut bad = after.clone().into_bytes();
            bad[at] = if bad[at] == b'A' { b'B' } else { b'A' };
            let bad = String::from_utf8(bad).unwrap();
            assert!(bad == after || ListCursor::decode(&bad, false).is_none(), "{bad}");
        }
        for bytes in [&b""[..], &[2], &[2, 0, 0], &[2, 0, 0, 1, 2, 3, 4, 5, 6, 7]] {
            let crc = crc32c::crc32c(bytes).to_le_bytes();
            let text = URL_SAFE_NO_PAD.encode([bytes, &crc].concat());
            assert_eq!(ListCursor::decode(&text, false), None, "too short");
        }
    }

    #[test]
    fn a_prefix_is_a_part_of_the_key() {
        let decoded = |len| {
            let resume = Resume { key: b"a/b".to_vec(), group: false };
            ListCursor::decode(
                &ListCursor { resume, revision: 7, extent: Extent::Prefix(len) }.encode(false),
                false,
            )
        };
        assert_eq!(decoded(3).unwrap().extent, Extent::Prefix(3));
        assert_eq!(decoded(4), None);
    }

    #[test]
    fn a_listing_goes_on_after_what_was_shown() {
        let bound = |key: &[u8], group| Resume { key: key.to_vec(), group }.bound();
        assert_eq!(bound(b"a", false), Bound::Excluded(b"a".to_vec()));
        assert_eq!(bound(b"a/", true), Bound::Included(b"a0".to_vec()));
        assert_eq!(bound(b"\xff", true), Bound::Excluded(vec![0xff; KEY_MAX + 1]), "nothing");
    }
}
