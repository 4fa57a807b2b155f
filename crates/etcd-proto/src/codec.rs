//! Messages in the body of a request or a response.

#![expect(clippy::big_endian_bytes, reason = "gRPC has its lengths in that order")]

use std::io::Read;

use bytes::{Buf as _, Bytes};
use flate2::bufread::MultiGzDecoder;
use serde_json::{Deserializer, Value};

use crate::message::{DecodeBudget, Malformed, Message};

/// Size of the gRPC message prefix: a compression flag and a length.
const PREFIX: usize = 5;
/// The gzip magic bytes (RFC 1952, 2.3.1).
const GZIP: &[u8] = &[0x1f, 0x8b];

/// How a body carries messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// Length-prefixed protobuf messages.
    Grpc,
    /// Concatenated JSON objects. 64-bit integers are strings, and bytes are base64.
    Json,
}

impl Codec {
    /// A body with one message.
    ///
    /// # Panics
    /// If the message has 4 GiB or more.
    #[must_use]
    pub fn encode(self, message: &dyn Message) -> Bytes {
        if self == Self::Json {
            return json("", message, "");
        }
        let len = message.size();
        let mut out = Vec::with_capacity(PREFIX + len);
        out.push(0);
        out.extend(u32::try_from(len).expect("answers have a limit").to_be_bytes());
        message.put_fields(&mut out);
        out.into()
    }

    /// Encodes one message of a streaming response.
    #[must_use]
    pub fn encode_part(self, message: &dyn Message) -> Bytes {
        match self {
            Self::Grpc => self.encode(message),
            Self::Json => json("{\"result\":", message, "}\n"),
        }
    }

    /// Decodes a body with exactly one message of at most `parts` fields.
    pub fn decode(
        self,
        mut body: Bytes,
        parts: usize,
        into: &mut dyn Message,
    ) -> Result<(), Malformed> {
        if self == Self::Json {
            if self.is_blank(&body) {
                return Ok(());
            }
            // Every nested JSON value follows one of these characters, and base64 contains none, so
            // their count bounds the number of values.
            if body.iter().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count() > parts {
                return Err(Malformed::TooManyParts);
            }
        }
        match self.take(&mut body, parts, into)? {
            false => Err(Malformed::invalid("the message is truncated")),
            true if self.is_blank(&body) => Ok(()),
            true => Err(Malformed::invalid("unexpected data after the message")),
        }
    }

    /// Decodes and consumes the first message of a stream. Returns `false` if it is incomplete.
    /// `parts` is only enforced for gRPC, so the caller must limit the input length.
    pub fn take(
        self,
        input: &mut Bytes,
        parts: usize,
        into: &mut dyn Message,
    ) -> Result<bool, Malformed> {
        if self == Self::Json {
            let text = input.strip_prefix("\u{feff}".as_bytes()).unwrap_or(input);
            let mut values = Deserializer::from_slice(text).into_iter::<Value>();
            match values.next() {
                Some(Ok(value)) => into.read_object(&value)?,
                Some(Err(error)) if !error.is_eof() => return Err(Malformed::invalid(error)),
                Some(Err(_)) | None => return Ok(false),
            }
            input.advance(input.len() - text.len() + values.byte_offset());
            return Ok(true);
        }
        let Some(&[compressed, ref len @ ..]) = input.first_chunk::<PREFIX>() else {
            return Ok(false);
        };
        let len = u32::from_be_bytes(*len) as usize;
        if input.len() - PREFIX < len {
            return Ok(false);
        }
        if compressed != 0 {
            return Err(Malformed::Compressed);
        }
        input.advance(PREFIX);
        into.merge_fields(input.split_to(len), &mut DecodeBudget::new(parts)).map(|()| true)
    }

    /// If `input` starts with a complete gzip-compressed message, returns the decompressed message
    /// and the number of input bytes consumed.
    ///
    /// # Errors
    /// The message is corrupt, or has more than `most` bytes.
    pub fn decompress_first(
        self,
        input: &[u8],
        most: usize,
    ) -> Result<Option<(Bytes, usize)>, Malformed> {
        let (Self::Grpc, Some((&[1, ref len @ ..], rest))) =
            (self, input.split_first_chunk::<PREFIX>())
        else {
            return Ok(None);
        };
        let packed = rest.get(..u32::from_be_bytes(*len) as usize);
        let Some(packed) = packed.filter(|it| it.starts_with(GZIP)) else { return Ok(None) };
        let mut plain = vec![0; PREFIX];
        let mut decoder = Read::take(MultiGzDecoder::new(packed), (most as u64).saturating_add(1));
        let len = decoder.read_to_end(&mut plain).map_err(Malformed::invalid)?;
        let len = u32::try_from(len).ok().filter(|_| len <= most).ok_or(Malformed::TooLarge)?;
        plain[1..PREFIX].copy_from_slice(&len.to_be_bytes());
        Ok(Some((plain.into(), PREFIX + packed.len())))
    }

    /// Like [`Self::decompress_first`], for a body with exactly one message.
    ///
    /// # Errors
    /// As [`Self::decompress_first`], or something follows the message.
    pub fn decompress(self, body: &[u8], most: usize) -> Result<Option<Bytes>, Malformed> {
        match self.decompress_first(body, most)? {
            Some((_, taken)) if taken < body.len() => {
                Err(Malformed::invalid("unexpected data after the message"))
            }
            found => Ok(found.map(|(plain, _)| plain)),
        }
    }

    /// Whether `rest` is empty or, for JSON, only whitespace.
    #[must_use]
    pub fn is_blank(self, rest: &[u8]) -> bool {
        rest.is_empty() || self == Self::Json && rest.trim_ascii().is_empty()
    }
}

fn json(before: &str, message: &dyn Message, after: &str) -> Bytes {
    // Room for base64 and field names. Growing would copy a large response into twice its size.
    let mut out = String::with_capacity(256 + message.size() / 2 * 3);
    out.push_str(before);
    message.write_object(&mut out);
    (out + after).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{FilterType, RequestOp, TxnRequest, WatchCreateRequest};

    fn decode<M: Message + Default>(codec: Codec, body: impl Into<Bytes>) -> Result<M, Malformed> {
        let mut message = M::default();
        codec.decode(body.into(), 1000, &mut message).map(|()| message)
    }

    fn sample() -> WatchCreateRequest {
        WatchCreateRequest {
            key: Bytes::from_static(b"\xfb\xff"),
            start_revision: 300,
            filters: vec![FilterType::NoDelete, FilterType::NoPut],
            ..Default::default()
        }
    }

    #[test]
    fn all_spellings_of_json_are_the_same_message() {
        let clean = r#"{"key":"+/8=","start_revision":"300","filters":["NODELETE","NOPUT"]}"#;
        assert_eq!(Codec::Json.encode(&sample()), clean);
        for text in [
            format!("\u{feff} {clean}\r\n"),
            r#"{"key":"-_8","startRevision":300,"filters":[1,0],"prev_kv":null,"new":{}}"#.into(),
            r#"{"Key":"+/\r\n8=\n","start_revision":300.0,"filters":["nodelete","0"]}"#.into(),
        ] {
            assert_eq!(decode(Codec::Json, text), Ok(sample()));
        }
        let wrong = decode::<TxnRequest>(Codec::Json, r#"{"compare":[{"version":1.5}]}"#);
        assert_eq!(wrong.unwrap_err().to_string(), "compare: version: expected a 64-bit integer");
    }

    #[test]
    fn protobuf_may_be_packed_and_have_unknown_fields() {
        let packed = b"\0\0\0\0\x0d\x0a\x02\xfb\xff\x18\xac\x02\x2a\x02\x01\x00\x78\x01";
        assert_eq!(decode(Codec::Grpc, &packed[..]), Ok(sample()));
    }

    #[test]
    fn a_stream_has_a_message_once_it_is_complete() {
        for codec in [Codec::Grpc, Codec::Json] {
            let one = codec.encode(&sample());
            let two = Bytes::from(one.repeat(2));
            for len in 0..=two.len() {
                let (mut input, mut message) = (two.slice(..len), WatchCreateRequest::default());
                let is_whole = len >= one.len();
                assert_eq!(codec.take(&mut input, 9, &mut message), Ok(is_whole));
                assert_eq!(message == sample(), is_whole);
                assert_eq!(input.len(), len - usize::from(is_whole) * one.len());
            }
        }
    }

    #[test]
    fn short_input_cannot_make_a_large_or_deep_message() {
        let wide = TxnRequest { success: vec![RequestOp::default(); 1001], ..Default::default() };
        let deep = (0..60).fold(TxnRequest::default(), |inner, _| {
            let step = RequestOp { request_txn: Some(inner), ..Default::default() };
            TxnRequest { success: vec![step], ..Default::default() }
        });
        for codec in [Codec::Grpc, Codec::Json] {
            assert_eq!(
                decode::<TxnRequest>(codec, codec.encode(&wide)),
                Err(Malformed::TooManyParts)
            );
            assert!(decode::<TxnRequest>(codec, codec.encode(&deep)).is_err());
        }
    }
}
