//! Helpers for JSON bodies. Their types reject unknown fields. Bytes that are not UTF-8 are sent in
//! base64.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::DeserializeOwned;

use api::requests::ValueEncoding;
use api::text::read_utf8;
use service::ApiError;
use state::KEY_MAX;

/// Decodes a body as text, accepting byte-order marks.
pub fn text(body: &[u8]) -> Result<Cow<'_, str>, ApiError> {
    read_utf8(body).map_err(|why| ApiError::BadRequest(format!("the body is invalid: {why}")))
}

/// Parses a JSON object.
pub fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    let body = text(body)?;
    // serde would accept a list of the fields in place of an object.
    if body.trim_ascii_start().starts_with('[') {
        return Err(ApiError::BadRequest("the body must be a JSON object".into()));
    }
    serde_json::from_str(&body)
        .map_err(|error| ApiError::BadRequest(format!("the body is invalid: {error}")))
}

pub fn value(text: String, encoding: ValueEncoding) -> Result<Bytes, ApiError> {
    match encoding {
        ValueEncoding::Utf8 => Ok(text.into()),
        ValueEncoding::Base64 => base64("value", &text),
    }
}

/// The bytes of a field that is given as `name` or in base64 as `name_b64`, but not as both.
pub fn bytes(
    name: &str,
    text: Option<String>,
    encoded: Option<String>,
) -> Result<Option<Bytes>, ApiError> {
    match (text, encoded) {
        (Some(_), Some(_)) => {
            Err(ApiError::BadRequest(format!("give {name} or {name}_b64, not both")))
        }
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(encoded)) => base64(&format!("{name}_b64"), &encoded).map(Some),
        (None, None) => Ok(None),
    }
}

/// A key that is given as `key` or `key_b64`.
pub fn key(text: Option<String>, encoded: Option<String>) -> Result<Bytes, ApiError> {
    let key = bytes("key", text, encoded)?;
    fitting(key.ok_or_else(|| ApiError::BadRequest("key or key_b64 is required".into()))?)
}

/// Checks the length of a key.
pub fn fitting(key: Bytes) -> Result<Bytes, ApiError> {
    if key.is_empty() {
        return Err(ApiError::BadRequest("the key must not be empty".into()));
    }
    if key.len() > KEY_MAX {
        return Err(ApiError::KeyTooLarge { limit: KEY_MAX as u64, actual: key.len() as u64 });
    }
    Ok(key)
}

/// Checks the length of a bound. The end of a range may be one byte longer than the longest key.
pub fn bound(bytes: Bytes) -> Result<Bytes, ApiError> {
    if bytes.len() > KEY_MAX + 1 {
        return Err(ApiError::KeyTooLarge { limit: KEY_MAX as u64, actual: bytes.len() as u64 });
    }
    Ok(bytes)
}

fn base64(field: &str, text: &str) -> Result<Bytes, ApiError> {
    let decoded = STANDARD.decode(text).map_err(|error| {
        ApiError::BadRequest(format!("{field} is not in standard base64: {error}"))
    })?;
    Ok(decoded.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_given_once() {
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(bytes("key", some("a"), None), Ok(Some("a".into())));
        assert_eq!(bytes("key", None, some("/w==")), Ok(Some(Bytes::from_static(b"\xff"))));
        assert_eq!(bytes("key", None, None), Ok(None));
        for (text, encoded) in [(some("a"), some("YQ==")), (None, some("/w")), (None, some("a b"))]
        {
            assert!(bytes("key", text.clone(), encoded.clone()).is_err(), "{text:?} {encoded:?}");
        }
        assert_eq!(value("/w==".into(), ValueEncoding::Utf8), Ok("/w==".into()));
        assert_eq!(value("/w==".into(), ValueEncoding::Base64), Ok(Bytes::from_static(b"\xff")));
    }
}
