//! The settings of a client.

use std::sync::Arc;
use std::time::Duration;

use reqwest::redirect::Policy;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::SingleCertAndKey;

use super::error::Error;
use super::names::Names;
use super::pin::PinnedCa;
use super::tls::{Identity, malformed, tls_config};
use super::transport::{Client, PAUSE_MAX, url_without_user};
use api::text::read_pem;

/// The settings of a [`Client`]. [`Client::builder`] creates it.
#[derive(Clone, Debug)]
pub struct Builder {
    pub(super) endpoints: Vec<String>,
    pub(super) timeout: Duration,
    pub(super) response_timeout: Duration,
    pub(super) deadline: Duration,
    pub(super) connect_deadline: Duration,
    pub(super) attempts: u32,
    pub(super) pause: Duration,
    pub(super) idle_timeout: Duration,
    pub(super) idempotency_keys: bool,
    pub(super) authorities: Vec<CertificateDer<'static>>,
    pub(super) pin: Option<[u8; 32]>,
    pub(super) identity: Option<Arc<Identity>>,
    pub(super) token: Option<Token>,
}

impl Client {
    /// Creates a client with the default settings. `nodes` are URLs of nodes of one cluster.
    ///
    /// # Errors
    /// See [`Builder::build`].
    pub fn new<U: Into<String>>(nodes: impl IntoIterator<Item = U>) -> Result<Self, Error> {
        Self::builder(nodes).build()
    }

    /// Creates a client with other settings.
    pub fn builder<U: Into<String>>(nodes: impl IntoIterator<Item = U>) -> Builder {
        let url = |url: U| url.into().trim_end_matches('/').to_owned();
        Builder {
            endpoints: nodes.into_iter().map(url).collect(),
            timeout: Duration::from_secs(5),
            response_timeout: Duration::ZERO,
            connect_deadline: Duration::MAX,
            deadline: Duration::from_secs(30),
            attempts: u32::MAX,
            pause: Duration::from_millis(50),
            idle_timeout: Duration::from_secs(30),
            idempotency_keys: true,
            authorities: Vec::new(),
            pin: None,
            identity: None,
            token: None,
        }
    }
}

/// A token that `Debug` does not print.
#[derive(Clone)]
pub(super) struct Token(pub(super) String);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl Builder {
    /// Sets how long one attempt may take. The server gets the same limit (`timeout=`). The
    /// default is 5 s. Bodies add about 4 s for each MiB. A streamed body has no limit as long as
    /// bytes arrive; see [`Builder::idle_timeout`].
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long the client waits for a response, if that is longer than
    /// [`Builder::timeout`]. This helps when there is no other node to try.
    #[must_use]
    pub fn response_timeout(mut self, response_timeout: Duration) -> Self {
        self.response_timeout = response_timeout;
        self
    }

    /// See [`Builder::response_timeout`].
    #[deprecated(since = "0.2.0", note = "use `response_timeout`")]
    #[must_use]
    pub fn patience(self, patience: Duration) -> Self {
        self.response_timeout(patience)
    }

    /// Sets the time after which the client makes no new attempt. The default is 30 s.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets the time after which the client gives up if it could connect to no node at all. By
    /// default only [`Builder::deadline`] counts.
    #[must_use]
    pub fn connect_deadline(mut self, connect_deadline: Duration) -> Self {
        self.connect_deadline = connect_deadline;
        self
    }

    /// Sets the maximum number of attempts, at least 1. By default only [`Builder::deadline`]
    /// limits the attempts.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts.max(1);
        self
    }

    /// Sets the initial retry backoff. The default is 50 ms. It doubles with each retry, up to 2 s,
    /// and is shortened by random jitter so that clients do not all retry at once.
    #[must_use]
    pub fn pause(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    /// Sets how long a stream may be idle. After that a watch continues on another node, and any
    /// other streamed body fails. The default is 30 s. Keep the server's `watch.progress` well
    /// below it.
    #[must_use]
    pub fn idle_timeout(mut self, idle_timeout: Duration) -> Self {
        self.idle_timeout = idle_timeout;
        self
    }

    /// See [`Builder::idle_timeout`].
    #[deprecated(since = "0.2.0", note = "use `idle_timeout`")]
    #[must_use]
    pub fn silence(self, silence: Duration) -> Self {
        self.idle_timeout(silence)
    }

    /// Sets the token that the client authenticates with.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(Token(token.into()));
        self
    }

    /// Adds certificate authorities to trust, in PEM. Without any, `https` to a node fails. An empty
    /// text adds none.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `pem` holds no certificate, or a corrupt one.
    pub fn authority(mut self, pem: &[u8]) -> Result<Self, Error> {
        if pem.is_empty() {
            return Ok(self);
        }
        let wrong = |why| Error::Invalid(format!("the file {why}"));
        let pem = read_pem(pem).map_err(wrong)?;
        let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        let all = all.map_err(|error| wrong(malformed(&error)))?;
        if all.is_empty() {
            return Err(wrong(malformed(&pem::Error::NoItemsFound)));
        }
        self.authorities.extend(all);
        Ok(self)
    }

    /// Trusts only the CA whose `SubjectPublicKeyInfo` has this SHA-256, instead of
    /// [`Builder::authority`]. Nodes must send that CA's certificate, as those of `mmapd init` do.
    #[must_use]
    pub fn authority_pin(mut self, pin: [u8; 32]) -> Self {
        self.pin = Some(pin);
        self
    }

    /// Sets the client's certificate chain and private key, both in PEM.
    ///
    /// # Errors
    /// [`Error::Invalid`] if either is corrupt, or they do not belong together.
    pub fn certificate(mut self, chain: &[u8], key: &[u8]) -> Result<Self, Error> {
        let missing = |what| Error::Invalid(format!("no valid {what} in PEM format was found"));
        let chain = read_pem(chain).ok().and_then(|pem| {
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok()
        });
        let key =
            read_pem(key).ok().and_then(|pem| PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok());
        let identity = Identity {
            chain: chain
                .filter(|it| !it.is_empty())
                .ok_or_else(|| missing("client certificate"))?,
            key: key.ok_or_else(|| missing("private key"))?,
        };
        identity.load()?;
        self.identity = Some(Arc::new(identity));
        Ok(self)
    }

    /// Sends writes without an `Idempotency-Key`. Then the client does not retry a write whose
    /// outcome is unknown.
    #[must_use]
    pub fn without_idempotency_keys(mut self) -> Self {
        self.idempotency_keys = false;
        self
    }

    /// See [`Builder::without_idempotency_keys`].
    #[deprecated(since = "0.2.0", note = "use `without_idempotency_keys`")]
    #[must_use]
    pub fn unnamed(self) -> Self {
        self.without_idempotency_keys()
    }

    /// Builds the client. It does not connect yet.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the list of nodes is empty or contains an invalid URL.
    pub fn build(self) -> Result<Client, Error> {
        if self.endpoints.is_empty() {
            return Err(Error::Invalid("a client needs the URL of a node".into()));
        }
        for url in &self.endpoints {
            let parsed = reqwest::Url::parse(url);
            let known = |url: &reqwest::Url| matches!(url.scheme(), "http" | "https");
            if !parsed.is_ok_and(|url| url.has_host() && known(&url)) {
                let url = url_without_user(url);
                return Err(Error::Invalid(format!("{url:?} is not http(s)://host:port")));
            }
        }
        let mut tls =
            tls_config(&self.authorities).map_err(|error| Error::Invalid(error.to_string()))?;
        if let Some(pin) = self.pin {
            tls.dangerous().set_certificate_verifier(Arc::new(PinnedCa::new(pin)));
        }
        if let Some(identity) = &self.identity {
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity.load()?));
        }
        // An unreachable node must fail fast, even if `response_timeout` is long.
        let http = reqwest::Client::builder()
            .no_proxy()
            .tls_backend_preconfigured(tls)
            .https_only(self.pin.is_some())
            .redirect(Policy::none())
            .dns_resolver(Arc::new(Names::shared()))
            .connect_timeout(self.timeout.min(PAUSE_MAX))
            .build()
            .map_err(|error| Error::Invalid(error.to_string()))?;
        Ok(Client::with_settings(self, http))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_are_refused() {
        assert!(Client::new(Vec::<String>::new()).is_err());
        assert!(Client::new(["127.0.0.1:3001"]).is_err());
        assert!(Client::new(["http://127.0.0.1:3001/"]).is_ok());
    }

    #[test]
    #[expect(deprecated, reason = "programs that use the old names still compile")]
    fn deprecated_names_set_the_same_options() {
        let (idle, response) = (Duration::from_secs(1), Duration::from_secs(2));
        let old = Client::builder(["http://a"]).silence(idle).patience(response).unnamed();
        assert_eq!((old.idle_timeout, old.response_timeout), (idle, response));
        assert!(!old.idempotency_keys);
    }

    #[test]
    fn no_authority_may_be_given_as_an_empty_text() {
        let client = Client::builder(["https://a"]);
        assert!(client.clone().authority(b"").expect("none").authorities.is_empty());
        assert!(client.authority(b"\n").is_err());
    }
}
