//! Explains why a certificate or a handshake was rejected, and how to fix it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Anyone can cause a handshake to fail, so each cause is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) const KEY_TYPES: &str = "use P-256, P-384, Ed25519 or RSA (2048 to 4096 bits), not P-521, as with \
     `openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256`";

/// Advice by the name of the error. rustls wraps several of these in an opaque type.
const ADVICE: [(&str, &str); 11] = [
    (
        "UnsupportedCertVersion",
        "X.509 version 1 is not supported: reissue the certificate with an extension, as with \
         `openssl req -x509 -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE`",
    ),
    (
        "CaUsedAsEndEntity",
        "a CA cannot be its own end-entity certificate: issue a separate one, as with \
         `openssl req -x509 -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE`",
    ),
    ("UnsupportedSignatureAlgorithm", KEY_TYPES),
    (
        "NoCertificatesPresented",
        "tls.require_client_cert is set. A client also withholds a certificate of another CA, or \
         one with a P-521 key: reissue that with `-newkey ec -pkeyopt ec_paramgen_curve:P-256`",
    ),
    ("InvalidPurpose", "reissue it with `-addext extendedKeyUsage=serverAuth,clientAuth`"),
    ("AlertReceived", "the client aborted; check that it trusts this node's CA and host name"),
    ("UnknownIssuer", "the certificate must be signed by tls.ca"),
    ("Expired", "renew the certificate"),
    ("NotValidYet", "check the clocks"),
    ("InvalidContentType", "the client does not use TLS; change its URL to https"),
    ("PeerIncompatible", "the client must offer TLS 1.2 or 1.3 with ECDHE and an AEAD cipher"),
];

fn advice(error: &rustls::Error) -> Option<&'static str> {
    let name = format!("{error:?}");
    ADVICE.iter().find(|(cause, _)| name.contains(cause)).map(|(_, advice)| *advice)
}

pub(super) fn explained(error: &rustls::Error) -> String {
    advice(error).map_or_else(|| error.to_string(), |advice| format!("{error}; {advice}"))
}

/// Warns about a TLS error. Disconnects and timeouts, which TCP health checks cause, are ignored.
pub fn log_failed_handshake(remote: SocketAddr, error: &io::Error) {
    static LOGGED: Mutex<BTreeMap<Option<&str>, Instant>> = Mutex::new(BTreeMap::new());
    let Some(error) = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>()) else {
        return;
    };
    let advice = advice(error);
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    if logged.get(&advice).is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
        logged.insert(advice, Instant::now());
        telemetry::log!(WARN, %remote, %error, advice, "TLS handshake failed");
    }
}
