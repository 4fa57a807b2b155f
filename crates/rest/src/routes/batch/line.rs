//! One line of a batch, and its result.

use std::fmt::Display;

use crate::routes::write::lifetime;
use api::answers::{BatchAnswer, BatchRefused};
use api::requests::{BatchLine, GivenTags};
use api::text::{NotText, read_utf8};
use mmapd_http::request::problem::ToProblem;
use mmapd_http::request::{extract, json_body};
use service::ApiError;
use service::keys::{BatchWrite, Deletion};
use state::{CONTENT_TYPE_MAX, Conditions, Content, Tags, Write, Written};

/// Most revisions in one condition.
const TAGS_MAX: u64 = 1024;
/// Upper bound for the bytes of a write in an entry besides its key, value and conditions.
const WRITE_BYTES: usize = 64;

pub(crate) fn line_result(
    line: u64,
    result: Result<BatchWrite, ApiError>,
    request_id: &str,
) -> BatchAnswer {
    match result {
        Ok(BatchWrite::Put(Written { revision, create_revision, version, .. })) => {
            let status = if version == 1 { 201 } else { 200 };
            BatchAnswer::Put { line, status, revision, create_revision, version }
        }
        Ok(BatchWrite::Delete(Deletion { deleted, revision, .. })) => {
            BatchAnswer::Deleted { line, status: 200, deleted, revision }
        }
        Err(error) => line_refused(line, &error, request_id),
    }
}

pub(crate) fn line_refused(line: u64, error: &ApiError, request_id: &str) -> BatchAnswer {
    BatchAnswer::Refused(Box::new(BatchRefused { line, problem: error.problem(request_id) }))
}

/// The error for a malformed line. With curl, several writes on one line are a common mistake.
fn not_a_line(error: &serde_json::Error) -> ApiError {
    let hint = if error.to_string().starts_with("trailing characters") {
        "; each write needs its own line, but `curl -d @FILE` removes the line breaks: use \
         --data-binary @FILE"
    } else {
        ""
    };
    ApiError::BadRequest(format!("not a write: {error}{hint}"))
}

/// Parses one line. [`ApiError::BadRequest`] means that the line is malformed, which ends the
/// batch. All other errors concern only this line.
pub(crate) fn read(line: &[u8], value_max: u64) -> Result<Write, ApiError> {
    let malformed = |error: &dyn Display| ApiError::BadRequest(format!("not a write: {error}"));
    // A file that was joined from others can have a byte-order mark on any line.
    let text = read_utf8(line).map_err(|why| {
        malformed(match why {
            NotText::Utf16 | NotText::BrokenUtf16 => &"it is in UTF-16; send UTF-8",
            NotText::Other { .. } => &"it is not in UTF-8, but perhaps in Windows-1252; send UTF-8",
        })
    })?;
    match serde_json::from_str(&text).map_err(|error| not_a_line(&error))? {
        BatchLine::Put(put) => {
            let lifetime = lifetime(put.ttl.as_deref(), put.lease)?;
            let value = json_body::value(put.value, put.encoding)?;
            let content_type = content_type(put.content_type)?;
            let conditions = conditions(put.if_match, put.if_none_match)?;
            let key = json_body::key(put.key, put.key_b64)?;
            extract::check_size(value.len(), value_max)?;
            Ok(Write { key, put: Some(Content { value, content_type, lifetime }), conditions })
        }
        BatchLine::Delete(delete) => Ok(Write {
            conditions: conditions(delete.if_match, delete.if_none_match)?,
            key: json_body::key(delete.key, delete.key_b64)?,
            put: None,
        }),
    }
}

/// The approximate size of a write in an entry, in bytes.
pub(crate) fn weight(write: &Write) -> usize {
    let tags = |tags: &Option<Tags>| match tags {
        Some(Tags::Revisions(list)) => 8 * list.len(),
        Some(Tags::Any) | None => 0,
    };
    let content = |put: &Content| put.value.len() + put.content_type.len();
    let conditions = tags(&write.conditions.if_match) + tags(&write.conditions.if_none_match);
    WRITE_BYTES + write.key.len() + write.put.as_ref().map_or(0, content) + conditions
}

fn content_type(given: Option<String>) -> Result<String, ApiError> {
    let given = given.unwrap_or_default();
    // It is later sent as a header value.
    let visible = given.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
    if given.len() > CONTENT_TYPE_MAX || !visible {
        return Err(ApiError::BadRequest(format!(
            "content_type: expected at most {CONTENT_TYPE_MAX} bytes of visible ASCII"
        )));
    }
    Ok(given)
}

fn conditions(
    if_match: Option<GivenTags>,
    if_none_match: Option<GivenTags>,
) -> Result<Conditions, ApiError> {
    let tags = |given: Option<GivenTags>| match given {
        None => Ok(None),
        Some(GivenTags::Any(text)) if text == "*" => Ok(Some(Tags::Any)),
        Some(GivenTags::Any(text)) => Err(ApiError::BadRequest(format!(
            "a condition must be \"*\" or a list of revisions, not {text:?}"
        ))),
        Some(GivenTags::Revisions(list)) if list.len() as u64 > TAGS_MAX => Err(ApiError::Beyond {
            what: "revisions in a condition",
            limit: TAGS_MAX,
            actual: list.len() as u64,
        }),
        Some(GivenTags::Revisions(list)) => Ok(Some(Tags::Revisions(list))),
    };
    Ok(Conditions { if_match: tags(if_match)?, if_none_match: tags(if_none_match)? })
}
