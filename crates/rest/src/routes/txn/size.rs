//! Rejects a transaction with too many parts before they are decoded, because a decoded part takes
//! many times the memory of its text.

use serde::Deserialize;
use serde::de::IgnoredAny;

use mmapd_http::request::{extract, json_body};
use service::ApiError;

/// No comparison or step has more fields, even with all nested and null ones.
const FIELDS_OF_A_STEP: usize = 64;

/// The lists of a transaction. Their items take no memory.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Outline {
    r#if: Vec<IgnoredAny>,
    then: Vec<IgnoredAny>,
    r#else: Vec<IgnoredAny>,
}

/// `limit` is `limits.txn_operations`. A body that passes may still exceed it by a small factor.
pub(super) fn check(json: &[u8], limit: u32) -> Result<(), ApiError> {
    let most = limit as usize;
    if json.len() <= most || memchr::memchr3_iter(b',', b'[', b'{', json).nth(most).is_none() {
        return Ok(());
    }
    let outline: Outline = json_body::json(json)?;
    extract::check_operations(
        outline.r#if.len() + outline.then.len() + outline.r#else.len(),
        limit,
    )?;
    if nested_values(&json_body::text(json)?) > FIELDS_OF_A_STEP * (most + 1) {
        return Err(ApiError::BadRequest("the body is invalid: it has too many fields".into()));
    }
    Ok(())
}

/// An upper bound: each nested value follows a comma or an opening bracket outside of strings.
fn nested_values(json: &str) -> usize {
    let (mut bytes, mut is_in_string, mut count) = (json.bytes(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}
