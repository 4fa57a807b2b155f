//! JSON with long values, written piece by piece.
//!
//! The JSON around a long value is rendered first, with an empty string as a placeholder. The value
//! is streamed into it from the newest snapshot as the client reads. So a slow client needs memory
//! for one piece, however long the values are.

use std::collections::VecDeque;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use replica::node::watch::OmittedValue;
use service::ApiError;
use service::reads::check_changes_after;
use state::View;

/// Values up to this length are written at once.
pub const LONG: usize = 64 << 10;
/// Bytes of a value that are written at once. Base64 takes them in groups of three.
const PART: usize = 48 << 10;
/// The target size of a piece.
const PIECE: usize = 64 << 10;
/// A field whose value is missing.
const EMPTY: &[u8] = b"\"value\":\"\"";

/// Text that is not sent yet.
#[derive(Debug, Default)]
pub struct Pieces(VecDeque<Piece>);

#[derive(Debug)]
enum Piece {
    Text(Bytes),
    Value(LongValue),
}

/// The rest of a value, as the inside of a string in JSON.
#[derive(Clone, Debug)]
pub struct LongValue {
    key: Bytes,
    /// The value is the one that the key has after this revision.
    revision: u64,
    at: usize,
    len: usize,
    is_text: bool,
}

impl LongValue {
    /// The `value` that `key` has after `revision`.
    pub fn new(key: &[u8], revision: u64, value: &[u8]) -> Self {
        Self::of(key, revision, OmittedValue::of(value))
    }

    /// The same for a value that is not in memory.
    pub fn of(key: &[u8], revision: u64, value: OmittedValue) -> Self {
        let OmittedValue { len, is_text } = value;
        Self { key: Bytes::copy_from_slice(key), revision, at: 0, len, is_text }
    }

    /// Whether the value is written as text, not in base64.
    pub fn is_text(&self) -> bool {
        self.is_text
    }

    /// Writes the next part of the value.
    fn write(&mut self, view: &View, out: &mut Vec<u8>) -> Result<(), ApiError> {
        check_changes_after(view, self.revision)?;
        let record = view.get_at(&self.key, self.revision)?;
        let value = record.map(|record| record.value).filter(|value| value.len() == self.len);
        let damaged = || ApiError::Damaged("a value is not the one that was listed".into());
        let value = value.ok_or_else(damaged)?;
        let mut end = self.len.min(self.at + PART);
        if self.is_text {
            let is_inside = |end: &usize| value.get(*end).is_some_and(|byte| byte & 0xc0 == 0x80);
            while is_inside(&end) {
                end -= 1;
            }
            let text = value.get(self.at..end).and_then(|part| std::str::from_utf8(part).ok());
            let quoted = serde_json::to_vec(text.ok_or_else(damaged)?).unwrap_or_default();
            out.extend_from_slice(quoted.get(1..quoted.len() - 1).unwrap_or_default());
        } else {
            let part = value.get(self.at..end).ok_or_else(damaged)?;
            out.extend_from_slice(STANDARD.encode(part).as_bytes());
        }
        self.at = end;
        Ok(())
    }
}

impl Pieces {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The memory of all pieces but the first.
    pub fn later_bytes(&self) -> u64 {
        let bytes = |piece: &Piece| match piece {
            Piece::Text(text) => size_of::<Piece>() + text.len(),
            Piece::Value(value) => size_of::<Piece>() + value.key.len(),
        };
        self.0.iter().skip(1).map(bytes).sum::<usize>() as u64
    }

    pub fn push(&mut self, text: impl Into<Bytes>) {
        let text = text.into();
        if !text.is_empty() {
            self.0.push_back(Piece::Text(text));
        }
    }

    /// Adds JSON in which some fields named `value` are empty. `values` has one entry for each of
    /// them, in their order. `None`: it stays empty.
    pub fn push_json(
        &mut self,
        json: impl Into<Bytes>,
        values: impl IntoIterator<Item = Option<LongValue>>,
    ) {
        let mut rest = json.into();
        let mut from = 0;
        for value in values {
            // Inside of a string each quote follows a backslash, so this is a field.
            let tail = rest.get(from..).unwrap_or_default();
            let Some(at) = tail.windows(EMPTY.len()).position(|part| part == EMPTY) else { break };
            from += at + EMPTY.len();
            if let Some(value) = value {
                self.push(rest.split_to(from - 1));
                self.0.push_back(Piece::Value(value));
                from = 1;
            }
        }
        self.push(rest);
    }

    /// The next text, if it can be sent as it is.
    pub fn pop_text(&mut self) -> Option<Bytes> {
        match self.0.pop_front()? {
            Piece::Text(text) => Some(text),
            value @ Piece::Value(_) => {
                self.0.push_front(value);
                None
            }
        }
    }

    /// Makes the next piece, reading values from `view`. It is empty at the end.
    ///
    /// # Errors
    /// `Compacted`: the history no longer has a value. `Damaged`.
    pub fn next(&mut self, view: &View) -> Result<Vec<u8>, ApiError> {
        let mut out = Vec::new();
        while out.len() < PIECE
            && let Some(first) = self.0.front_mut()
        {
            match first {
                Piece::Text(text) => out.extend_from_slice(text),
                Piece::Value(value) => {
                    value.write(view, &mut out)?;
                    if value.at < value.len {
                        continue;
                    }
                }
            }
            self.0.pop_front();
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_go_where_they_are_missing() {
        let json = br#"{"key":"\"value\":\"\"","value":"","prev":{"value":""},"more":1}"#;
        let value = LongValue::new(b"k", 7, b"long");
        let mut pieces = Pieces::default();
        pieces.push_json(&json[..], [None, Some(value.clone())]);
        let mut texts = Vec::new();
        while !pieces.is_empty() {
            match pieces.pop_text() {
                Some(text) => texts.push(String::from_utf8(text.to_vec()).expect("text")),
                None => texts.push(format!("{:?}", pieces.0.pop_front().is_some())),
            }
        }
        let before = r#"{"key":"\"value\":\"\"","value":"","prev":{"value":""#;
        assert_eq!(texts, [before, "true", r#""},"more":1}"#]);
        pieces.push_json(&json[..], [Some(value.clone()), Some(value)]);
        assert_eq!(pieces.0.len(), 5);
    }
}
