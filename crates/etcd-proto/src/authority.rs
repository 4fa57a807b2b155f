//! Rewrites the invalid `:authority` headers that etcd clients send and `h2` rejects. The Go client
//! 3.4 sends a full URL for maintenance calls, and 3.5.0 sends `#initially=[...]` for all calls.
//! gRPC's C core, which the Python, C++ and Ruby clients use, sends its entire address list.
//!
//! Such a value is replaced by `localhost`. That is shorter, so the server's HPACK table never
//! evicts an entry that the client's table still has. The host name check only protects against
//! browsers, and no browser sends these values.

#![expect(clippy::big_endian_bytes, reason = "frames have their lengths in that order")]

use std::ops::Range;

use bytes::{Bytes, BytesMut};

/// Lengths from RFC 9113: the connection preface, a frame header, and the default maximum payload.
const PREFACE: usize = 24;
const HEAD: usize = 9;
const PAYLOAD_MAX: usize = 16 << 10;
const HEADERS: u8 = 1;
/// With these flags other fields come before the headers. Go's clients set neither.
const PADDED_OR_PRIORITY: u8 = 0x28;
/// The index of `:authority` in the static table (RFC 7541, appendix A).
const AUTHORITY: usize = 1;
/// Prefixes of the invalid values, in plain text and Huffman-coded (RFC 7541, appendix B).
const PLAIN: [&[u8]; 3] = [b"http://", b"https://", b"#i"];
const HUFFMAN: [&[u8]; 3] = [b"\x9d\x29\xae\xe3\x0c", b"\x9d\x29\xad\x17\x18", b"\xff\xa3"];
const REPLACEMENT: &[u8] = b"\x09localhost";

/// Filters the bytes of one HTTP/2 client from the start of the connection. Buffers at most one
/// frame.
#[derive(Debug)]
pub struct AuthorityRepair {
    unread: BytesMut,
    /// Bytes to pass through before the next frame begins. `None`: pass everything through.
    passing: Option<usize>,
    is_needed: bool,
}

impl Default for AuthorityRepair {
    fn default() -> Self {
        Self { unread: BytesMut::new(), passing: Some(PREFACE), is_needed: false }
    }
}

impl AuthorityRepair {
    /// Whether the filter can be removed: the client needs no repair and nothing is buffered.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.passing.is_none() && self.unread.is_empty()
    }

    /// Buffers bytes received from the client.
    pub fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Returns up to `most` filtered bytes, or none if more input is needed.
    pub fn take(&mut self, most: usize) -> Bytes {
        if self.passing == Some(0) {
            self.begin_frame();
        }
        let len = most.min(self.unread.len()).min(self.passing.unwrap_or(most));
        self.passing = self.passing.map(|passing| passing - len);
        self.unread.split_to(len).freeze()
    }

    fn begin_frame(&mut self) {
        let Some(&[a, b, c, kind, flags, ..]) = self.unread.first_chunk::<HEAD>() else { return };
        let mut len = u32::from_be_bytes([0, a, b, c]) as usize;
        if kind == HEADERS && len <= PAYLOAD_MAX {
            let Some(block) = self.unread.get(HEAD..HEAD + len) else { return };
            if let Some(value) = illegal_value(block).filter(|_| flags & PADDED_OR_PRIORITY == 0) {
                len = len - value.len() + REPLACEMENT.len();
                let (before, after) =
                    (&self.unread[3..HEAD + value.start], &self.unread[HEAD + value.end..]);
                let frames =
                    [&(len as u64).to_be_bytes()[5..], before, REPLACEMENT, after].concat();
                (self.unread, self.is_needed) = (frames[..].into(), true);
            }
        }
        self.passing = (kind != HEADERS || self.is_needed).then_some(HEAD + len);
    }
}

/// The range of an invalid authority in a header block, including its length prefix.
fn illegal_value(block: &[u8]) -> Option<Range<usize>> {
    let mut at = 0;
    loop {
        let first = *block.get(at)?;
        match first {
            0x80.. => drop(integer(block, &mut at, 0x7f)?),
            0x20..=0x3f => drop(integer(block, &mut at, 0x1f)?),
            _ => {
                let is_authority =
                    match integer(block, &mut at, if first < 0x40 { 0x0f } else { 0x3f })? {
                        0 => string(block, &mut at)? == b":authority",
                        index => index == AUTHORITY,
                    };
                let (start, value) = (at, string(block, &mut at)?);
                if is_authority {
                    let is_plain = block[start] < 0x80;
                    let illegal = if is_plain { PLAIN } else { HUFFMAN };
                    let is_illegal = illegal.iter().any(|it| value.starts_with(it));
                    return (is_illegal || is_plain && is_list(value)).then_some(start..at);
                }
            }
        }
    }
}

/// Whether the value is a list of several `host:port` addresses.
fn is_list(value: &[u8]) -> bool {
    let with_port = value.split(|byte| *byte == b',').filter(|address| address.contains(&b':'));
    value.len() >= REPLACEMENT.len() && with_port.count() > 1
}

/// Decodes a length-prefixed string (RFC 7541, 5.2).
fn string<'a>(block: &'a [u8], at: &mut usize) -> Option<&'a [u8]> {
    let len = integer(block, at, 0x7f)?;
    *at += len;
    block.get(*at - len..*at)
}

/// Decodes an integer whose prefix is the bits of `mask` (RFC 7541, 5.1).
fn integer(block: &[u8], at: &mut usize, mask: u8) -> Option<usize> {
    let mut bytes = block.get(*at..)?.iter().inspect(|_| *at += 1);
    let mut number = usize::from(bytes.next()? & mask);
    if number < usize::from(mask) {
        return Some(number);
    }
    [0, 7, 14].into_iter().zip(bytes).find_map(|(shift, byte)| {
        number += usize::from(byte & 0x7f) << shift;
        (*byte < 0x80).then_some(number)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two requests, each with a body that looks like its head.
    fn connection(authority: &[u8]) -> Vec<u8> {
        let frame = |kind, authority: &[u8]| {
            let block = [b"\x3f\xe1\x1f\x83\x86\x45\x02/a\x41", authority, b"\xbe"].concat();
            [&[0, 0, u8::try_from(block.len()).unwrap(), kind, 4, 0, 0, 0, 1][..], &block].concat()
        };
        let request = [frame(HEADERS, authority), frame(0, b"\x0ahttp://a:1")].concat();
        [vec![b'P'; PREFACE], request.repeat(2)].concat()
    }

    #[test]
    fn only_illegal_authorities_change_however_the_bytes_arrive() {
        let long = [&b"\x7f\x01#initially=["[..], &[b'a'; 116]].concat();
        for (given, wanted) in [
            (&b"\x0ahttp://a:1"[..], REPLACEMENT),
            (b"\x87\x9d\x29\xad\x17\x18\x63\xc7", REPLACEMENT),
            (&long, REPLACEMENT),
            (b"\x06http:1", b"\x06http:1"),
        ] {
            for piece in [1, 7, 1000] {
                let (mut repair, mut passed) = (AuthorityRepair::default(), Vec::new());
                for bytes in connection(given).chunks(piece) {
                    repair.push(bytes);
                    let taken = std::iter::repeat_with(|| repair.take(5));
                    passed.extend(taken.take_while(|it| !it.is_empty()).flatten());
                }
                assert_eq!(passed, connection(wanted));
                assert_eq!(repair.is_over(), given == wanted);
            }
        }
    }
}
