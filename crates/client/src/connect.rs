//! Why a connection to a node failed.
//!
//! [`Error::Unreachable`] is released with only a text, so this module both writes and reads that
//! text. Each endpoint contributes `URL: CAUSE`, and the cause begins with the label of its kind.

use std::error::Error as StdError;
use std::io::{self, ErrorKind};

use rustls::{AlertDescription as Alert, CertificateError, InvalidMessage, OtherError};

use super::error::Error;
use super::pin::PinMismatch;

const BETWEEN_ENDPOINTS: &str = "; ";
const AFTER_URL: &str = ": ";

/// The alerts with which a server rejects a client's certificate, or the lack of one.
const CERTIFICATE_ALERTS: [Alert; 11] = [
    Alert::BadCertificate,
    Alert::BadCertificateHashValue,
    Alert::BadCertificateStatusResponse,
    Alert::CertificateExpired,
    Alert::CertificateRequired,
    Alert::CertificateRevoked,
    Alert::CertificateUnknown,
    Alert::CertificateUnobtainable,
    Alert::NoCertificate,
    Alert::UnknownCA,
    Alert::UnsupportedCertificate,
];

/// Why a connection to one endpoint failed; see [`Error::connect_failures`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectFailure {
    /// Nothing listens on the port.
    Refused,
    /// The connection was not established in time.
    TimedOut,
    /// The URL has `https`, but the server does not use TLS.
    ServerLacksTls,
    /// The URL has `http`, but the server uses TLS or another protocol.
    ServerUsesTls,
    /// No trusted CA has signed the server's certificate.
    UnknownCa,
    /// The server's CA does not match [`Builder::authority_pin`](crate::Builder::authority_pin).
    PinMismatch,
    /// The server's certificate is invalid for another reason, such as its names or its expiry.
    ServerCertificate,
    /// The server requires a client certificate, or rejects the one that it got.
    ClientCertificate,
    /// Any other cause, such as a failed DNS lookup. Later versions may classify more of them.
    Other,
}

/// The first match applies, so a label comes before any label that is its prefix.
const LABELS: [(ConnectFailure, &str); 8] = [
    (ConnectFailure::Refused, "Connection refused"),
    (ConnectFailure::TimedOut, "the connection timed out"),
    (ConnectFailure::ServerLacksTls, "this port does not speak https"),
    (ConnectFailure::ServerUsesTls, "this port does not speak http"),
    (ConnectFailure::UnknownCa, "TLS verification failed: unknown CA"),
    (ConnectFailure::PinMismatch, "the node's CA does not match the pin"),
    (ConnectFailure::ServerCertificate, "TLS verification failed"),
    (ConnectFailure::ClientCertificate, "the node requires a valid client certificate"),
];

impl ConnectFailure {
    /// Classifies an error of reqwest or hyper, for programs that connect to nodes themselves.
    #[must_use]
    pub fn of(error: &(dyn StdError + 'static)) -> Self {
        let (failure, _) = classify(error);
        failure
    }

    /// The error for one endpoint. `detail` follows the label; `Other` has no label.
    pub(super) fn at(self, url: &str, detail: &str) -> Error {
        let label = LABELS.iter().find(|(kind, _)| *kind == self).map_or("", |(_, label)| label);
        Error::Unreachable(format!("{url}{AFTER_URL}{label}{detail}"))
    }

    fn parse(cause: &str) -> Self {
        let found = LABELS.iter().find(|(_, label)| cause.starts_with(label));
        found.map_or(Self::Other, |(kind, _)| *kind)
    }
}

impl Error {
    /// For [`Error::Unreachable`], the URL of each endpoint that was tried, and why the connection
    /// failed. Empty for other errors.
    #[must_use]
    pub fn connect_failures(&self) -> Vec<(&str, ConnectFailure)> {
        let Self::Unreachable(text) = self else { return Vec::new() };
        // A part without a URL continues the previous cause.
        let endpoints = text.split(BETWEEN_ENDPOINTS).filter_map(|it| it.split_once(AFTER_URL));
        endpoints.map(|(url, cause)| (url, ConnectFailure::parse(cause))).collect()
    }
}

/// Combines the texts of several endpoints' [`Error::Unreachable`].
pub(super) fn combine(texts: impl Iterator<Item = String>) -> Error {
    Error::Unreachable(texts.collect::<Vec<_>>().join(BETWEEN_ENDPOINTS))
}

/// Returns [`Error::Unreachable`] if the server cannot have processed the failed request.
pub(super) fn unreachable(url: &str, error: &reqwest::Error) -> Option<Error> {
    let (failure, detail) = classify(error);
    let is_plain = error.url().is_some_and(|url| url.scheme() == "http");
    // These two can arrive after the request was sent, but the server has not read it.
    let is_unread = failure == ConnectFailure::ClientCertificate
        || (failure == ConnectFailure::ServerUsesTls && is_plain);
    (error.is_connect() || is_unread).then(|| failure.at(url, &detail))
}

/// The innermost cause of an error. The outer messages only repeat the URL.
pub(super) fn root_cause(error: &(dyn StdError + 'static)) -> String {
    causes(error).last().map(ToString::to_string).unwrap_or_default()
}

/// `error` and its sources, including those that an `io::Error` wraps.
fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&it| match it.downcast_ref::<io::Error>() {
        Some(wrapper) => wrapper.get_ref().map(|inner| inner as &dyn StdError),
        None => it.source(),
    })
}

/// The kind of failure, and the text that follows its label.
fn classify(error: &(dyn StdError + 'static)) -> (ConnectFailure, String) {
    let io_error = |kind: ErrorKind| {
        causes(error).filter_map(|it| it.downcast_ref::<io::Error>()).find(|it| it.kind() == kind)
    };
    let cause = root_cause(error);
    if let Some(classified) = classify_tls(error) {
        classified
    } else if let Some(refused) = io_error(ErrorKind::ConnectionRefused) {
        let code = refused.raw_os_error().map(|code| format!(" (os error {code})"));
        (ConnectFailure::Refused, code.unwrap_or_default())
    } else if io_error(ErrorKind::TimedOut).is_some()
        || error.downcast_ref().is_some_and(reqwest::Error::is_timeout)
    {
        (ConnectFailure::TimedOut, String::new())
    } else if cause.starts_with("invalid HTTP version") {
        // hyper keeps this kind private. Its `is_parse` also covers a malformed response from a
        // server that has processed the request.
        (ConnectFailure::ServerUsesTls, "; write https:// in its URL".into())
    } else {
        (ConnectFailure::Other, cause)
    }
}

fn classify_tls(error: &(dyn StdError + 'static)) -> Option<(ConnectFailure, String)> {
    use rustls::Error as Tls;

    Some(match causes(error).find_map(|it| it.downcast_ref::<Tls>()) {
        Some(Tls::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            (ConnectFailure::ServerLacksTls, "; write http:// in its URL".into())
        }
        // A CA that has the issuer's name but another key yields a bad signature.
        Some(Tls::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => (ConnectFailure::UnknownCa, String::new()),
        Some(Tls::InvalidCertificate(why)) => {
            (ConnectFailure::ServerCertificate, format!(": {why}"))
        }
        Some(Tls::Other(OtherError(why))) if why.is::<PinMismatch>() => {
            (ConnectFailure::PinMismatch, String::new())
        }
        Some(Tls::AlertReceived(alert)) if CERTIFICATE_ALERTS.contains(alert) => {
            (ConnectFailure::ClientCertificate, format!(" ({alert:?})"))
        }
        Some(_) | None => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_round_trips_through_the_text() {
        use ConnectFailure as Kind;

        // hyper-rustls wraps the `io::Error` of tokio-rustls in another one.
        let tls = |error: rustls::Error| io::Error::other(io::Error::other(error));
        let cases = [
            (Kind::Refused, rustix::io::Errno::CONNREFUSED.into()),
            (Kind::TimedOut, ErrorKind::TimedOut.into()),
            (Kind::ServerLacksTls, tls(InvalidMessage::InvalidContentType.into())),
            (Kind::ServerUsesTls, io::Error::other("invalid HTTP version parsed")),
            (Kind::UnknownCa, tls(CertificateError::UnknownIssuer.into())),
            (Kind::UnknownCa, tls(CertificateError::BadSignature.into())),
            (Kind::PinMismatch, tls(PinMismatch.into())),
            (Kind::ServerCertificate, tls(CertificateError::Expired.into())),
            (Kind::ClientCertificate, tls(rustls::Error::AlertReceived(Alert::UnknownCA))),
            (Kind::Other, tls(rustls::Error::AlertReceived(Alert::InternalError))),
            (Kind::Other, io::Error::other("DNS: Connection refused; try again")),
        ];
        for url in ["http://db1", "https://[::1]:3001/unknown CA"] {
            let texts = cases.iter().map(|(_, error)| {
                let (failure, detail) = classify(error);
                let Error::Unreachable(text) = failure.at(url, &detail) else { panic!("{error}") };
                text
            });
            let expected: Vec<_> = cases.iter().map(|(kind, _)| (url, *kind)).collect();
            assert_eq!(combine(texts).connect_failures(), expected);
        }
    }
}
