//! Ends a connection whose handshake would no longer succeed.
//!
//! | event | a client's connection | a link between members |
//! |---|---|---|
//! | a reload removes its CA, or `tls.also_plain` | closed at once | closed at once |
//! | its CA-signed certificate expires | ends gracefully | stays, because it may be all that keeps a quorum |

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use super::stream::Stream;
use credentials::auth::Certificate;
use credentials::tls::{Handshake, Tls, TlsIdentity};

/// How long requests may continue after an expiry. Watches would never end by themselves.
const GRACE: Duration = Duration::from_secs(5);
/// The wall clock may jump, and timers do not follow it.
const CLOCK_CHECK: Duration = Duration::from_mins(1);

pub(super) struct Validity {
    tls: Tls,
    identity: Arc<TlsIdentity>,
    handshake: Handshake,
    /// Since 1970.
    expiry: Option<Duration>,
}

impl Validity {
    pub(super) fn new(
        tls: Tls,
        identity: Arc<TlsIdentity>,
        stream: &Stream,
        certificate: Option<&Certificate>,
        is_member: bool,
    ) -> Box<Self> {
        // The certificate of a token has no dates. Its token decides.
        let end = certificate.map(Certificate::end).filter(|end| *end > 0);
        let end = end.map(|end| Duration::from_secs(end.into()));
        let handshake = match stream.client_chain() {
            None => Handshake::Plain,
            Some([]) => Handshake::Anonymous,
            Some(chain) => Handshake::Certified {
                chain: chain.iter().cloned().map(CertificateDer::into_owned).collect(),
                // The certificate may have expired since the handshake.
                at: UnixTime::since_unix_epoch(now().min(end.unwrap_or(Duration::MAX))),
            },
        };
        // A certificate is valid during the second that it names.
        let expiry = if is_member { None } else { end.map(|it| it + Duration::from_secs(1)) };
        Box::new(Self { tls, identity, handshake, expiry })
    }

    fn has_expired(&self) -> bool {
        self.expiry.is_some_and(|expiry| now() >= expiry)
    }

    async fn until_expired(&self) {
        let Some(expiry) = self.expiry else { return pending().await };
        while !self.has_expired() {
            sleep(expiry.saturating_sub(now()).min(CLOCK_CHECK)).await;
        }
    }
}

/// Waits until the connection must end, and returns how long its requests may still run.
pub(super) async fn until_invalid(validity: Option<Box<Validity>>) -> Duration {
    let Some(validity) = validity else { return pending().await };
    // Boxed, so that plain connections do not pay for its size.
    Box::pin(async move {
        let Validity { tls, identity, handshake, .. } = &*validity;
        tokio::select! {
            () = tls.until_refused(Arc::clone(identity), handshake) => Duration::ZERO,
            () = validity.until_expired() => GRACE,
        }
    })
    .await
}

/// The clock that verifies certificates, in whole seconds.
fn now() -> Duration {
    Duration::from_secs(UnixTime::now().as_secs())
}
