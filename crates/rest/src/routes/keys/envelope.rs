//! Keys and values as JSON.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::time::Duration;

use memchr::memmem::Finder;
use utoipa::ToSchema;

use api::answers::{Envelope, Written};
use api::document::Kind;
use api::encoding::{Encoding, encode, encode_key, id_text};
use api::moment::format_time;
use api::show_duration;
use service::ApiError;
use state::Record;

/// The content type of a value that was written without one.
pub(crate) const BYTES: &str = "application/octet-stream";

/// Any bytes.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(crate) struct RawValue(#[expect(dead_code, reason = "only described, never built")] Vec<u8>);

/// A key with its value. `now_ms` is the clock of the log. Without `with_value` the envelope has only
/// the metadata.
pub(crate) fn entry_json(
    key: &[u8],
    record: &Record<'_>,
    now_ms: u64,
    with_value: bool,
) -> Envelope {
    let (key, key_b64) = encode_key(key);
    let (value, encoding) = with_value.then(|| encode(record.value)).unzip();
    Envelope {
        key,
        key_b64,
        value: value.map(Cow::into_owned),
        encoding,
        content_type: content_type(record).to_owned(),
        size: record.value.len() as u64,
        create_revision: record.create_revision,
        mod_revision: record.mod_revision,
        version: record.version,
        changed_at: format_time(record.wall_ms),
        lease: optional_lease(record.lease),
        lease_text: id_text(record.lease),
        ttl: format_remaining(record.expiry_ms, now_ms),
    }
}

/// Like [`entry_json`], with an empty string for a long value, which is written later.
pub(crate) fn entry_json_with_placeholder(
    key: &[u8],
    record: &Record<'_>,
    now_ms: u64,
    is_text: bool,
) -> Envelope {
    let encoding = if is_text { Encoding::Utf8 } else { Encoding::Base64 };
    let rest = entry_json(key, record, now_ms, false);
    Envelope { value: Some(String::new()), encoding: Some(encoding), ..rest }
}

/// A write, with the previous value if there is one.
pub(crate) fn write_json(key: &[u8], written: &state::Written, now_ms: u64) -> Written {
    let prev = written.prev.as_ref();
    let prev = prev.map(|prev| entry_json(key, &prev.as_record(), now_ms, true));
    let (key, key_b64) = encode_key(key);
    Written {
        key,
        key_b64,
        revision: written.revision,
        create_revision: written.create_revision,
        version: written.version,
        created: written.version == 1,
        lease: optional_lease(written.lease),
        lease_text: id_text(written.lease),
        ttl: format_ttl(written.ttl_ms),
        prev,
    }
}

/// The id of a lease; 0 means none.
pub(crate) fn optional_lease(id: u64) -> Option<u64> {
    (id != 0).then_some(id)
}

/// A TTL in milliseconds; 0 means none.
pub(crate) fn format_ttl(ms: u64) -> Option<String> {
    (ms != 0).then(|| show_duration(Duration::from_millis(ms)))
}

/// The time left until `expiry_ms`; 0 means that the key does not expire. An expired key that was
/// not deleted yet shows 1 ms.
pub(crate) fn format_remaining(expiry_ms: u64, now_ms: u64) -> Option<String> {
    if expiry_ms == 0 { None } else { format_ttl(expiry_ms.saturating_sub(now_ms).max(1)) }
}

pub(crate) fn content_type<'a>(record: &Record<'a>) -> &'a str {
    if record.content_type.is_empty() { BYTES } else { record.content_type }
}

/// Rejects the write of a client that has read the envelope by mistake, as axios does with its default
/// `Accept`, and is about to replace the document with it.
pub(super) fn reject_as_value(
    key: &[u8],
    value: &[u8],
    content_type: &str,
) -> Result<(), ApiError> {
    #[derive(serde::Deserialize)]
    struct EnvelopeFields {
        key: String,
        #[serde(rename = "create_revision")]
        _created: u64,
        #[serde(rename = "mod_revision")]
        _modified: u64,
    }
    static FIELD: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\"create_revision\""));
    let is_envelope = !content_type.is_empty()
        && Kind::of(content_type) == Kind::Json
        && FIELD.find(value).is_some()
        && serde_json::from_slice::<EnvelopeFields>(value).is_ok_and(|it| it.key.as_bytes() == key);
    if is_envelope {
        return Err(ApiError::BadRequest(
            "the body is this key's envelope, which a read with `Accept: application/json` returns; \
             read the document with ?raw=true, or write the envelope's `value`"
                .into(),
        ));
    }
    Ok(())
}
