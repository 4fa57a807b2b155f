//! Keeps a client that has the current keys, and no token that the cloud has rejected.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::access::Access;
use super::google;
use super::keys::Keys;
use super::provider::{Client, Options, Secret};
use super::transport::Transport;
use crate::limits::Purpose;
use archive_engine::Fault;

/// Token services throttle their callers, and may return the rejected token again.
const RENEWAL_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Connection {
    pub(super) access: Arc<Access>,
    /// Its pool outlasts a change of the keys.
    pub(super) transport: Transport,
    current: Mutex<Current>,
    /// Separate from `current`, which is locked while the credentials file is read.
    sas_expires_ms: Mutex<Option<u64>>,
}

struct Current {
    secret: Option<Arc<Secret>>,
    client: Arc<Client>,
    is_token_rejected: bool,
    renewed_at: Option<Instant>,
}

/// The clients of `object_store` would print their keys.
impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.access.fmt(f)
    }
}

impl Connection {
    pub(super) fn new(access: Arc<Access>, purpose: Purpose) -> Result<Self, Fault> {
        let transport = Transport::new(&access, purpose)?;
        let secret = access.keys.as_ref().map(Keys::current);
        let client = connect(&access, secret.as_deref(), &transport)?;
        let sas_expires_ms = Mutex::new(secret.as_deref().and_then(Secret::sas_expires_ms));
        let current = Current { secret, client, is_token_rejected: false, renewed_at: None };
        Ok(Self { access, transport, current: Mutex::new(current), sas_expires_ms })
    }

    pub(super) fn client(&self) -> Result<Arc<Client>, Fault> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let secret = self.access.keys.as_ref().map(Keys::current);
        // `object_store` cannot clear its cached token, so a new token needs a new client.
        let needs_token = current.is_token_rejected
            && current.renewed_at.is_none_or(|at| at.elapsed() >= RENEWAL_PAUSE);
        if needs_token || secret != current.secret {
            let client = connect(&self.access, secret.as_deref(), &self.transport)?;
            *self.sas_expires_ms.lock().unwrap_or_else(PoisonError::into_inner) =
                secret.as_deref().and_then(Secret::sas_expires_ms);
            let renewed_at = needs_token.then(Instant::now);
            *current = Current { secret, client, is_token_rejected: false, renewed_at };
        }
        Ok(Arc::clone(&current.client))
    }

    /// Makes a later operation fetch a new token. Returns whether that is likely to help: the
    /// credentials yield tokens, and an earlier token has worked.
    pub(super) fn discard_token(&self) -> bool {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        current.is_token_rejected = current.secret.as_deref().is_none_or(Secret::yields_tokens);
        current.is_token_rejected && self.transport.was_authenticated()
    }

    /// The expiry of the SAS token that the last operation used.
    pub(super) fn sas_expires_ms(&self) -> Option<u64> {
        *self.sas_expires_ms.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Without a secret, the client uses the machine's or pod's identity.
fn connect(
    access: &Access,
    secret: Option<&Secret>,
    transport: &Transport,
) -> Result<Arc<Client>, Fault> {
    let client = match &access.options {
        Options::S3(options) => options.connect(access, secret, transport),
        Options::Azure(options) => options.connect(access, secret, transport),
        Options::Google => google::connect(access, secret, transport),
    };
    let name = access.provider.name();
    let reads_gcloud_file = matches!(access.options, Options::Google) && secret.is_none();
    let advice = if reads_gcloud_file { google::GCLOUD_FILE_ADVICE } else { "" };
    client
        .map(Arc::new)
        .map_err(|why| Fault::Config(format!("cannot create the {name} client: {why}{advice}")))
}
