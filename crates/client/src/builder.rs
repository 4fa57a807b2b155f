//! The settings of a client.

use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::attempt::with_margin;
use super::error::Error;
use super::reload::Reloaded;
use super::tls::{Identity, TlsSettings, parse_authorities};
use super::token::{Callback, Token, parse_token_file};
use super::token_command::TokenCommand;
use super::transport::{Client, url_without_user};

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
    pub(super) avoids_crowded: bool,
    pub(super) max_connections: usize,
    pub(super) tls: TlsSettings,
    pub(super) token: Option<Token>,
    pub(super) on_no_leader: Option<fn(Duration)>,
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
            avoids_crowded: true,
            max_connections: 64,
            tls: TlsSettings::default(),
            token: None,
            on_no_leader: None,
        }
    }
}

impl Builder {
    /// Shortens a step's timeout, so that the step reports its own failure before the deadline.
    pub(super) fn within_deadline(&self, timeout: Duration) -> Duration {
        if self.deadline.is_zero() { timeout } else { timeout.min(with_margin(self.deadline)) }
    }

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

    /// Sets the time after which a request fails, even during an attempt. The default is 30 s. It does not
    /// count a requested wait or the queue for a connection, and does not interrupt a stream. Zero allows one
    /// whole attempt.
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

    /// Calls `notify` before each retry while a node reports `no-leader`, with the time since the
    /// request began. A program can use it to explain the wait. It must not block.
    #[must_use]
    pub fn on_no_leader(mut self, notify: fn(Duration)) -> Self {
        self.on_no_leader = Some(notify);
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

    /// Sets how many requests may be in progress, at least 1. The default is 64. Further requests
    /// queue for as long as earlier ones get responses.
    ///
    /// Streams, long polls, and requests that acquire, renew or release a lease or lock bypass the
    /// queue, and use additional connections.
    #[must_use]
    pub fn max_connections(mut self, max_connections: usize) -> Self {
        self.max_connections = max_connections;
        self
    }

    /// Keeps the client on the first endpoint that works, even if that node is near its connection
    /// limit. By default, a new client then moves to the next endpoint.
    #[must_use]
    pub fn allow_crowded_nodes(mut self) -> Self {
        self.avoids_crowded = false;
        self
    }

    /// Sets the token that the client authenticates with.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(Token::Fixed(token.into()));
        self
    }

    /// Reads the token from a file, and again within a second of each change. While the file is
    /// missing or invalid, the client keeps the previous token and logs a warning. If the token is
    /// rejected, running watches, long polls and lock requests with a lease wait for a new one until
    /// [`Builder::deadline`].
    ///
    /// # Errors
    /// [`Error::Invalid`] if the file is unreadable or invalid now.
    pub fn token_file(mut self, path: impl AsRef<Path>) -> Result<Self, Error> {
        let file = Reloaded::open(&[path.as_ref()], |files| parse_token_file(&files[0]))?;
        self.token = Some(Token::File(file));
        Ok(self)
    }

    /// Gets the token from a command, and blocks until that has run once. It runs again when half of
    /// a JWT's remaining time has passed, and after a rejection. If it then fails, the client keeps
    /// the previous token and logs a warning.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the first run failed.
    pub fn token_command(mut self, command: TokenCommand) -> Result<Self, Error> {
        command.initialize()?;
        self.token = Some(Token::Command(command));
        Ok(self)
    }

    /// Gets the token from `callback` before each attempt, so the callback should cache it. If the
    /// callback fails or times out, the attempt fails with [`Error::Unreachable`] and is retried.
    #[must_use]
    pub fn token_callback<F, E>(mut self, callback: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Display,
    {
        let callback: Callback = Box::new(move || {
            let token = callback();
            Box::pin(async move { token.await.map_err(|error| error.to_string()) })
        });
        self.token = Some(Token::Callback(Arc::new(AssertUnwindSafe(callback))));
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
        self.tls.authorities.extend(parse_authorities(pem)?);
        Ok(self)
    }

    /// Sets a PEM file with further CAs to trust. It is reloaded like [`Builder::token_file`].
    ///
    /// # Errors
    /// [`Error::Invalid`] if the file is unreadable or invalid now.
    pub fn authority_file(mut self, path: impl AsRef<Path>) -> Result<Self, Error> {
        let file = Reloaded::open(&[path.as_ref()], |files| parse_authorities(&files[0]))?;
        self.tls.authority_file = Some(file);
        Ok(self)
    }

    /// Trusts only the CA whose `SubjectPublicKeyInfo` has this SHA-256, instead of
    /// [`Builder::authority`]. Nodes must send that CA's certificate, as those of `mmapd init` do.
    #[must_use]
    pub fn authority_pin(mut self, pin: [u8; 32]) -> Self {
        self.tls.pin = Some(pin);
        self
    }

    /// Sets the client's certificate chain and private key, both in PEM.
    ///
    /// # Errors
    /// [`Error::Invalid`] if either is corrupt, or they do not belong together.
    pub fn certificate(mut self, chain: &[u8], key: &[u8]) -> Result<Self, Error> {
        self.tls.identity = Some(Arc::new(Identity::parse(chain, key)?));
        self.tls.identity_files = None;
        Ok(self)
    }

    /// Reads the client's certificate chain and private key from PEM files. They are reloaded like
    /// [`Builder::token_file`], once both belong together.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the files are unreadable or invalid now.
    pub fn certificate_files(
        mut self,
        chain: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, Error> {
        let paths = [chain.as_ref(), key.as_ref()];
        let files = Reloaded::open(&paths, |files| Identity::parse(&files[0], &files[1]))?;
        self.tls.identity_files = Some(files);
        Ok(self)
    }

    /// Sends writes without an `Idempotency-Key`. Then the client does not retry a write whose
    /// outcome is unknown.
    #[must_use]
    pub fn without_idempotency_keys(mut self) -> Self {
        self.idempotency_keys = false;
        self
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
        Ok(Client::with_settings(self))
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
    fn no_authority_may_be_given_as_an_empty_text() {
        let client = Client::builder(["https://a"]);
        assert!(client.clone().authority(b"").expect("none").tls.authorities.is_empty());
        assert!(client.authority(b"\n").is_err());
    }
}
