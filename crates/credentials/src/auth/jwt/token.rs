//! Parses a JWT, and makes the checks that need no accounts.

use std::fmt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::keys::{Algorithm, PublicKey};
use crate::auth::token::Hash;

const TOKEN_MAX: usize = 16 << 10;
/// OpenID Connect allows 255 characters.
const SUBJECT_MAX: usize = 255;
/// How far the clocks of an issuer and a node may differ.
const SKEW_MS: u64 = 60_000;
/// The year 10000. A later expiry was given in milliseconds, and would never come.
const EXPIRY_MAX_MS: u64 = 253_402_300_800_000;
/// The values of `typ` for ID tokens, access tokens (RFC 9068) and SPIFFE's tokens.
const TYPES: [&str; 3] = ["jwt", "at+jwt", "jose"];

/// The check that a token has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JwtError {
    TooLong,
    Malformed,
    Algorithm,
    Extension,
    Type,
    NoExpiry,
    Expired,
    NotYetValid,
    UnknownIssuer,
    UnknownKey,
    Signature,
    Audience,
    NoBinding,
}

impl JwtError {
    /// The messages are constant, so no part of a token can reach a log through them.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Self::TooLong => "the JWT is longer than 16 KiB",
            Self::Malformed => {
                "the JWT is malformed: expected a header and claims in JSON, and a signature"
            }
            Self::Algorithm => "the JWT's algorithm (alg) must be RS256 or ES256, as its key says",
            Self::Extension => "the JWT uses an unsupported header: crit, cty, enc, zip or b64",
            Self::Type => "the JWT's type (typ or events) is not that of an ID or access token",
            Self::NoExpiry => "the JWT has no valid expiry (exp), in seconds since 1970",
            Self::Expired => "the JWT has expired (exp)",
            Self::NotYetValid => "the JWT is not valid yet (nbf or iat); check the clocks",
            Self::UnknownIssuer => {
                "the JWT's issuer (iss) is unknown; it must equal one in `mmapctl auth issuer ls`, \
                 including any trailing slash"
            }
            Self::UnknownKey => {
                "the JWT's signing key (kid) is unknown; see `mmapctl auth issuer ls`"
            }
            Self::Signature => "the JWT's signature is invalid",
            Self::Audience => {
                "the JWT's audience (aud) does not include the one in `mmapctl auth issuer ls`"
            }
            Self::NoBinding => "the JWT's claims match no binding; see `mmapctl auth binding ls`",
        }
    }
}

/// Whether the text looks like a JWT: three or more parts, of which the first begins a JSON object.
#[must_use]
pub fn is_jwt(text: &str) -> bool {
    let start = text.get(..4).and_then(|start| URL_SAFE_NO_PAD.decode(start).ok());
    matches!(start.as_deref(), Some([b'{', b'"' | b' ' | b'\t' | b'\r' | b'\n', _]))
        && text.split('.').nth(2).is_some()
}

/// A token that is well-formed and current. Its signature has not been verified.
pub struct Jwt {
    pub(crate) hash: Hash,
    pub(crate) algorithm: Algorithm,
    pub(crate) claims: Value,
    /// Includes the allowed clock skew.
    pub(crate) expires_ms: u64,
    key_id: Option<String>,
    message: String,
    signature: Vec<u8>,
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Jwt(..)")
    }
}

impl Jwt {
    /// Keys and URLs in the header (`jwk`, `jku`, `x5c`, `x5u`) are ignored.
    pub fn parse(text: &str, now_ms: u64) -> Result<Self, JwtError> {
        if text.len() > TOKEN_MAX {
            return Err(JwtError::TooLong);
        }
        let (message, signature) = text.rsplit_once('.').ok_or(JwtError::Malformed)?;
        let (header, claims) = message.split_once('.').ok_or(JwtError::Malformed)?;
        let header = object(header)?;
        let algorithm = Algorithm::parse(&header["alg"]).ok_or(JwtError::Algorithm)?;
        let is_nested = header["cty"].as_str().is_some_and(|it| subtype(it) == "jwt");
        if is_nested || ["crit", "enc", "zip", "b64"].iter().any(|it| header.get(it).is_some()) {
            return Err(JwtError::Extension);
        }
        let claims = object(claims)?;
        // Logout tokens and other security events (RFC 8417) need not have their own `typ`.
        if string(&header["typ"])?.is_some_and(|it| !TYPES.contains(&&*subtype(it)))
            || claims["events"].is_object()
        {
            return Err(JwtError::Type);
        }
        string(&claims["sub"])?;
        Ok(Self {
            hash: Hash::of(text.as_bytes()),
            algorithm,
            expires_ms: check_times(&claims, now_ms)?,
            claims,
            key_id: string(&header["kid"])?.map(Into::into),
            message: message.into(),
            signature: URL_SAFE_NO_PAD.decode(signature).map_err(|_| JwtError::Malformed)?,
        })
    }

    #[must_use]
    pub fn key_id(&self) -> Option<&str> {
        self.key_id.as_deref()
    }

    pub(crate) fn is_signed_by(&self, key: &PublicKey) -> bool {
        key.material.algorithm() == self.algorithm
            && key.material.verifies(self.message.as_bytes(), &self.signature)
    }
}

pub(crate) fn has_audience(claims: &Value, audience: &str) -> bool {
    let given = &claims["aud"];
    given == audience || given.as_array().is_some_and(|all| all.iter().any(|it| it == audience))
}

/// The claim `sub`, shortened for the audit log.
#[must_use]
pub fn subject(claims: &Value) -> Option<String> {
    claims["sub"].as_str().map(|it| it[..it.floor_char_boundary(SUBJECT_MAX)].into())
}

fn object(part: &str) -> Result<Value, JwtError> {
    let json = URL_SAFE_NO_PAD.decode(part).map_err(|_| JwtError::Malformed)?;
    serde_json::from_slice(&json).map(Value::Object).map_err(|_| JwtError::Malformed)
}

/// An optional field that must be a string.
fn string(field: &Value) -> Result<Option<&str>, JwtError> {
    if field.is_null() { Ok(None) } else { field.as_str().map(Some).ok_or(JwtError::Malformed) }
}

/// Media types ignore case, and may omit `application/` (RFC 7515, 4.1.9).
fn subtype(media_type: &str) -> String {
    media_type.to_ascii_lowercase().trim_start_matches("application/").into()
}

/// Returns when the token stops being accepted.
fn check_times(claims: &Value, now_ms: u64) -> Result<u64, JwtError> {
    let millis = |seconds: &Value| {
        u64::try_from(Duration::try_from_secs_f64(seconds.as_f64()?).ok()?.as_millis()).ok()
    };
    let expiry = millis(&claims["exp"]).filter(|it| *it < EXPIRY_MAX_MS);
    let expires_ms = expiry.ok_or(JwtError::NoExpiry)? + SKEW_MS;
    if expires_ms <= now_ms {
        return Err(JwtError::Expired);
    }
    for start in ["nbf", "iat"].iter().filter_map(|name| claims.get(name)) {
        if millis(start).ok_or(JwtError::Malformed)? > now_ms.saturating_add(SKEW_MS) {
            return Err(JwtError::NotYetValid);
        }
    }
    Ok(expires_ms)
}
