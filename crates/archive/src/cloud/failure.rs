//! Why a request to a bucket failed, and whether a retry may help.

use std::error::Error as StdError;
use std::io;

use object_store::client::{HttpError, HttpErrorKind};
use reqwest::StatusCode;
use serde::Deserialize;

/// The most characters that are quoted from a response.
const QUOTED_MAX: usize = 500;
/// These come with a status of 4xx, or inside a successful response to a bulk delete.
const TRANSIENT_CODES: [&str; 11] = [
    "BadDigest",
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
];
/// S3 and Azure reject a token with these codes and a status of 400 or 403.
const UNAUTHENTICATED_CODES: [&str; 5] = [
    "AuthenticationFailed",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "TokenRefreshRequired",
];
/// Azure's responses to the creation of a blob that exists. S3 and Google respond with 412.
const EXISTS_CODES: [&str; 4] = [
    "BlobAlreadyExists",
    "BlobImmutableDueToLegalHold",
    "BlobImmutableDueToPolicy",
    "UnauthorizedBlobOverwrite",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Transient,
    Permanent,
    /// Permanent, unless the credentials are replaced.
    Unauthenticated,
    Missing,
    /// The object would have been created, but it exists.
    Exists,
    ColdStorage,
}

/// Travels through `object_store` as the source of its error.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct Failure {
    pub(super) kind: Kind,
    pub(super) text: String,
}

/// The root of a response: an error, or for STS and bulk deletes a list of errors.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Document {
    code: String,
    message: String,
    /// Google names the missing permission here.
    details: String,
    /// Azure says only here why it rejects a token.
    authentication_error_detail: String,
    error: Vec<Reason>,
}

/// The error of an OAuth token service.
#[derive(Deserialize)]
struct TokenError {
    error: String,
    #[serde(default)]
    error_description: String,
}

impl Document {
    fn parse(body: &[u8]) -> Self {
        let mut document = match serde_json::from_slice(body) {
            Ok(TokenError { error: code, error_description: message }) => {
                Self { code, message, ..Self::default() }
            }
            Err(_) => quick_xml::de::from_reader(body).unwrap_or_default(),
        };
        // Azure appends an ID and the time, which would make each repetition a new error.
        truncate_at(&mut document.message, &["\nRequestId:", "Trace ID:"]);
        // Its reason ends with the time, or with the signed request.
        let ends = [" - Current [", "String to sign", "Server used following"];
        truncate_at(&mut document.authentication_error_detail, &ends);
        document
    }
}

fn truncate_at(text: &mut String, markers: &[&str]) {
    let end = markers.iter().filter_map(|marker| text.find(*marker)).min();
    text.truncate(end.unwrap_or(text.len()));
}

/// The other fields of an error are ignored, because they quote the signed request.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Reason {
    code: String,
    message: String,
}

impl Failure {
    pub(super) fn transient(text: impl Into<String>) -> Self {
        Self { kind: Kind::Transient, text: text.into() }
    }

    /// The failure that a response reports, if any. Its text omits the request's `secrets`.
    pub(super) fn of_response(status: StatusCode, body: &[u8], secrets: &[String]) -> Option<Self> {
        let Document { code, message, details, authentication_error_detail, error } =
            Document::parse(body);
        let reasons = error.into_iter().chain([Reason { code, message }]);
        let reason =
            reasons.filter(|it| !it.code.is_empty()).min_by_key(|it| it.code == "NoSuchKey");
        if reason.is_none() && status.is_success() {
            return None;
        }
        let Reason { code, message } = reason.unwrap_or_default();
        let kind = match (status.as_u16(), code.as_str()) {
            (_, "NoSuchKey" | "BlobNotFound") => Kind::Missing,
            (404, _) if body.is_empty() => Kind::Missing,
            (412, _) => Kind::Exists,
            (_, code) if EXISTS_CODES.contains(&code) => Kind::Exists,
            (_, "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated") => Kind::ColdStorage,
            (408 | 429 | 500 | 502.., _) => Kind::Transient,
            (_, code) if TRANSIENT_CODES.contains(&code) => Kind::Transient,
            (401, _) => Kind::Unauthenticated,
            (_, code) if UNAUTHENTICATED_CODES.contains(&code) => Kind::Unauthenticated,
            _ => Kind::Permanent,
        };
        let status = if status.is_success() { String::new() } else { status.to_string() };
        let mut parts = vec![status, code, message];
        parts.retain(|part| !part.is_empty());
        let text = format!("{} {details} {authentication_error_detail}", parts.join(": "));
        Some(Self { kind, text: quote(&text, secrets) })
    }

    /// A failure below HTTP.
    pub(super) fn of_connection(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let cause = root_cause(&error);
        let permanent = |text| Self { kind: Kind::Permanent, text };
        match causes(&error).find_map(|it| it.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => permanent(format!(
                "TLS verification failed: {cause}; for a private CA, set AWS_CA_BUNDLE or \
                 backup.ca_bundle"
            )),
            Some(_) if error.is_connect() => permanent(format!("TLS handshake failed: {cause}")),
            // The type of a proxy's error is private.
            _ if cause.contains("proxy authorization required") => permanent(cause),
            _ => Self::transient(cause),
        }
    }
}

/// Every request of a backup is idempotent, because an object's name determines its content. The
/// witness's client never retries.
impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        let is_retried = failure.kind == Kind::Transient;
        Self::new(if is_retried { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, failure)
    }
}

/// `error` and its sources, including those that an `io::Error` wraps.
pub(super) fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&it| match it.downcast_ref::<io::Error>() {
        Some(wrapper) => wrapper.get_ref().map(|inner| inner as &dyn StdError),
        None => it.source(),
    })
}

/// The outer errors may quote a URL that contains a token.
pub(super) fn root_cause(error: &(dyn StdError + 'static)) -> String {
    quote(&causes(error).last().map(ToString::to_string).unwrap_or_default(), &[])
}

/// Makes a service's text safe to log: one short line, without any word that has part of a secret.
pub(super) fn quote(text: &str, secrets: &[String]) -> String {
    // These parts survive if the service truncates or escapes a secret.
    let runs = secrets.iter().flat_map(|it| it.split(|c: char| !c.is_ascii_alphanumeric()));
    let whole = secrets.iter().map(String::as_str).filter(|it| !it.is_empty());
    let parts: Vec<_> = runs.filter_map(|run| run.get(..12)).chain(whole).collect();
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let words = words.filter(|word| !word.is_empty()).take(QUOTED_MAX);
    let redact = |word| if parts.iter().any(|it| str::contains(word, it)) { "***" } else { word };
    let line = words.map(redact).collect::<Vec<_>>().join(" ");
    line.chars().take(QUOTED_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(code: &str, message: &str) -> String {
        format!("<Error><Key>k</Key><Code>{code}</Code><Message>{message}</Message></Error>")
    }

    fn failure(status: u16, body: &str) -> Option<Failure> {
        let secrets = ["IQoJb3JpZ2luX2Vj/EXAMPLE+0123456789abcdef==".to_owned()];
        Failure::of_response(StatusCode::from_u16(status).unwrap(), body.as_bytes(), &secrets)
    }

    #[test]
    fn only_failures_that_may_pass_are_transient() {
        let deleted = |errors: &[&str]| {
            let items = errors.iter().map(|it| error(it, "") + "<Deleted><Key>k</Key></Deleted>");
            format!("<DeleteResult>{}</DeleteResult>", items.collect::<String>())
        };
        for (status, body, kind) in [
            (503, error("SlowDown", ""), Some(Kind::Transient)),
            (502, "<html><p>Bad gateway".into(), Some(Kind::Transient)),
            (429, String::new(), Some(Kind::Transient)),
            (400, error("RequestTimeout", ""), Some(Kind::Transient)),
            (400, error("ExpiredToken", ""), Some(Kind::Unauthenticated)),
            (401, String::new(), Some(Kind::Unauthenticated)),
            (301, error("PermanentRedirect", ""), Some(Kind::Permanent)),
            (501, error("NotImplemented", ""), Some(Kind::Permanent)),
            (404, error("NoSuchBucket", ""), Some(Kind::Permanent)),
            (404, "<html>Not found</html>".into(), Some(Kind::Permanent)),
            (404, error("NoSuchKey", ""), Some(Kind::Missing)),
            (403, error("InvalidObjectState", ""), Some(Kind::ColdStorage)),
            (200, deleted(&[]), None),
            (200, deleted(&["NoSuchKey", "AccessDenied"]), Some(Kind::Permanent)),
            (200, deleted(&["InternalError"]), Some(Kind::Transient)),
        ] {
            assert_eq!(failure(status, &body).map(|it| it.kind), kind, "{status} {body}");
        }
    }

    #[test]
    fn azures_reason_is_quoted_without_the_time_or_the_signed_request() {
        for (reason, rest) in [
            ("Start [Mon] - Expiry [Tue]", " - Current [Wed]"),
            ("Signature did not match.", " String to sign used was rwdl"),
        ] {
            let tag = "AuthenticationErrorDetail";
            let body = format!("<Error><Code>Failed</Code><{tag}>{reason}{rest}</{tag}></Error>");
            assert_eq!(
                failure(403, &body).unwrap().text,
                format!("403 Forbidden: Failed {reason}")
            );
        }
    }

    #[test]
    fn a_message_is_one_short_line_without_secrets() {
        let text = |message| failure(403, &error("Denied", message)).unwrap().text;
        assert_eq!(
            text("no &quot;s3:Put&quot;\n\u{9b}here"),
            "403 Forbidden: Denied: no \"s3:Put\" here"
        );
        assert_eq!(
            text("'IQoJb3JpZ2luX...' %2B0123456789abcdef%3D"),
            "403 Forbidden: Denied: *** ***"
        );
        assert_eq!(text(&"\u{e9}".repeat(9999)).chars().count(), QUOTED_MAX);
    }
}
