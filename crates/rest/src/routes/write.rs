//! Parses what all writes share: idempotency keys, fences and lifetimes.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use utoipa::PartialSchema;
use utoipa::openapi::path::{Parameter, ParameterBuilder, ParameterIn};

use api::parse_duration;
use mmapd_http::request::extract::percent_decode;
use service::{ApiError, WriteOptions};
use state::{Fence, IDEMPOTENCY_KEY_MAX, LOCK_NAME_MAX, Lifetime, TTL_MAX_MS};

pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
const FENCE: HeaderName = HeaderName::from_static("mmapd-fence");

/// The options of a write, with the idempotency key and the fence from its headers.
pub(crate) fn write_options(
    headers: &HeaderMap,
    timeout: Duration,
) -> Result<WriteOptions, ApiError> {
    Ok(WriteOptions {
        fence: fence(headers)?,
        idempotency_key: idempotency_key(headers)?,
        ..WriteOptions::new(timeout)
    })
}

/// The headers of a write.
pub(crate) enum WriteHeaders {}

impl utoipa::IntoParams for WriteHeaders {
    fn into_params(of: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let idempotency = header(
            "Idempotency-Key",
            "1 to 255 bytes that identify the request: a retry is not executed, but gets the \
             first response, with `Idempotency-Replayed: true`",
        );
        [vec![idempotency], <FenceHeader as utoipa::IntoParams>::into_params(of)].concat()
    }
}

/// The header of a write that does not support an idempotency key.
pub(crate) enum FenceHeader {}

impl utoipa::IntoParams for FenceHeader {
    fn into_params(_: impl Fn() -> Option<ParameterIn>) -> Vec<Parameter> {
        let about = "`NAME;TOKEN`: execute the request only if this lock is held with this token";
        vec![header("Mmapd-Fence", about)]
    }
}

fn header(name: &str, about: &str) -> Parameter {
    let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Header);
    parameter.description(Some(about)).schema(Some(String::schema())).build()
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<Bytes>, ApiError> {
    let Some(value) = single(headers, &IDEMPOTENCY_KEY)? else { return Ok(None) };
    if value.is_empty() || value.len() > IDEMPOTENCY_KEY_MAX {
        return Err(ApiError::BadRequest(format!(
            "header idempotency-key: expected 1 to {IDEMPOTENCY_KEY_MAX} bytes"
        )));
    }
    Ok(Some(Bytes::copy_from_slice(value)))
}

/// Reads `Mmapd-Fence: NAME;TOKEN`. The name is percent-encoded as in a path.
pub(crate) fn fence(headers: &HeaderMap) -> Result<Option<Fence>, ApiError> {
    let Some(value) = single(headers, &FENCE)? else { return Ok(None) };
    let wrong = || {
        ApiError::BadRequest(
            "header mmapd-fence: expected the lock's name, a semicolon and its token".into(),
        )
    };
    let text = std::str::from_utf8(value).map_err(|_| wrong())?;
    let (name, token) = text.rsplit_once(';').ok_or_else(wrong)?;
    let name = percent_decode(name.trim(), false)?;
    let token = token.trim().parse().map_err(|_| wrong())?;
    if name.is_empty() || name.len() > LOCK_NAME_MAX {
        return Err(wrong());
    }
    Ok(Some(Fence { name: name.into_owned().into(), token }))
}

pub(super) fn single<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Result<Option<&'a [u8]>, ApiError> {
    let mut values = headers.get_all(name).iter();
    let first = values.next().map(HeaderValue::as_bytes);
    if values.next().is_some() {
        return Err(ApiError::BadRequest(format!("header {name} is given twice")));
    }
    Ok(first)
}

/// Parses a TTL of at least a millisecond.
pub(crate) fn ttl_ms(text: &str) -> Result<u64, ApiError> {
    let given = parse_duration(text).map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    given.filter(|ms| (1..=TTL_MAX_MS).contains(ms)).ok_or_else(|| {
        ApiError::BadRequest(format!(
            "ttl must be a duration such as 500ms, 30s or 12h, not {text:?}"
        ))
    })
}

/// Parses the TTL of a lease. A lease shorter than a leader election could not be kept alive.
pub(crate) fn lease_ttl_ms(text: &str) -> Result<u64, ApiError> {
    let ttl_ms = ttl_ms(text)?;
    if ttl_ms < 1000 {
        return Err(ApiError::BadRequest(format!("a lease's ttl must be at least 1s, not {text}")));
    }
    Ok(ttl_ms)
}

/// The lifetime that a request gives: `ttl`, `lease` or neither.
pub(crate) fn lifetime(ttl: Option<&str>, lease: Option<u64>) -> Result<Lifetime, ApiError> {
    match (ttl, lease) {
        (None, None) => Ok(Lifetime::Endless),
        (Some(ttl), None) => ttl_ms(ttl).map(Lifetime::Ttl),
        (None, Some(0)) => Err(ApiError::NoLease(0)),
        (None, Some(id)) => Ok(Lifetime::Lease(id)),
        (Some(_), Some(_)) => Err(ApiError::BadRequest("ttl cannot be combined with lease".into())),
    }
}
