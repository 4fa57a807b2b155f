//! TLS certificates of a node, for its server and for its connections to other nodes.
//!
//! Clients and nodes use the same port. Clients verify the node's certificate and may present
//! their own. Other nodes present a certificate signed by the cluster's CA, whose names identify
//! them in [`crate::auth`]. Keys and certificates are reloaded together. Open connections keep the
//! old ones, unless the new ones would have refused them (`handshake.rs`).
//!
//! The cryptography is that of rustls with ring. The caller reads the files.

mod diagnosis;
mod handshake;
mod issuers;
mod token_verifier;

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, NamedGroup, RootCertStore, ServerConfig, SupportedCipherSuite,
};
use tokio::sync::watch;

use crate::auth::Certificate;
use crate::pki::{Authority, PrivateKey, host_of};
use api::text::read_pem;
use diagnosis::explained;
pub use diagnosis::log_failed_handshake;
pub use handshake::Handshake;
use handshake::Trust;
use token_verifier::TokenVerifier;

/// The protocol between nodes. Clients may be offered HTTP/2 too.
const ALPN: &[u8] = b"http/1.1";
/// Nodes also offer this name, which no server selects. It identifies their connections before the
/// handshake, and grants no permission. The slash distinguishes it from a host name.
pub const NODE_ALPN: &[u8] = b"mmapd/peer-1";

/// Why the certificates are unusable. The message never contains key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {why}")]
pub struct TlsError {
    /// The setting that names the file.
    pub setting: &'static str,
    /// What is wrong with the file, and how to correct it.
    pub why: String,
}

const CERT: &str = "tls.cert";
const KEY: &str = "tls.key";
const CA: &str = "tls.ca";

fn wrong(setting: &'static str, why: impl Into<String>) -> TlsError {
    TlsError { setting, why: why.into() }
}

/// What is wrong with a PEM file. The parser's own messages quote the file, which may hold a key.
fn malformed(setting: &'static str, what: &str, error: &pem::Error) -> TlsError {
    let is_torn = matches!(
        error,
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. }
    );
    let why = if matches!(error, pem::Error::NoItemsFound) {
        format!("contains no PEM {what}")
    } else if is_torn {
        format!("contains an incomplete {what}: it must keep its line breaks, from BEGIN to END")
    } else {
        format!("contains an incomplete {what}: copy the file again")
    };
    wrong(setting, why)
}

/// The text of a PEM file.
fn pem(setting: &'static str, file: &[u8]) -> Result<String, TlsError> {
    read_pem(file).map_err(|why| wrong(setting, why))
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The IANA name. rustls has its own prefix for the suites of TLS 1.3.
fn suite_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// The names of all supported cipher suites.
#[must_use]
pub fn cipher_suites() -> Vec<String> {
    provider().cipher_suites.iter().map(suite_name).collect()
}

/// As in Go, the list does not restrict TLS 1.3. An empty list allows all suites.
fn provider_with(suites: &[String]) -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(provider());
    provider.cipher_suites.retain(|suite| {
        suites.is_empty() || suite.tls13().is_some() || suites.contains(&suite_name(suite))
    });
    Arc::new(provider)
}

fn is_fast(group: &NamedGroup) -> bool {
    matches!(group, NamedGroup::X25519 | NamedGroup::secp256r1)
}

/// The content of the files, all in PEM format.
#[derive(Clone)]
pub struct Files {
    /// The certificate, followed by the intermediate ones.
    pub cert: Vec<u8>,
    /// The private key of the certificate.
    pub key: Vec<u8>,
    /// The CA that signs node certificates.
    pub ca: Option<Vec<u8>>,
    /// Whether plain HTTP is used as well, on the same port and to other nodes.
    pub also_plain: bool,
    /// Whether handshakes without a client certificate fail.
    pub require_client_cert: bool,
    pub require_tls13: bool,
    /// The cipher suites that TLS 1.2 may use; all if empty.
    pub cipher_suites: Vec<String>,
    /// The node renews the certificate itself, so it may start with an expired one. Clients may
    /// present the certificates of tokens.
    pub managed: bool,
}

/// Hides the private key.
impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Files").finish_non_exhaustive()
    }
}

/// A configuration without HTTP/2, and one with it.
#[derive(Clone, Debug)]
struct ServerConfigs([Arc<ServerConfig>; 2]);

impl ServerConfigs {
    fn new(mut server: ServerConfig, verifies_clients: bool) -> Self {
        if verifies_clients {
            // A resumed session would keep a certificate that its client has renewed since.
            server.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
        }
        server.alpn_protocols = vec![ALPN.to_vec()];
        let mut both = server.clone();
        both.alpn_protocols.insert(0, b"h2".to_vec());
        Self([server, both].map(Arc::new))
    }

    fn get(&self, http2: bool) -> Arc<ServerConfig> {
        Arc::clone(&self.0[usize::from(http2)])
    }
}

/// The loaded certificates and key, ready for use.
#[derive(Clone, Debug)]
pub struct TlsIdentity {
    server: ServerConfigs,
    /// Without P-384, whose key exchange costs several times as much as the rest of a handshake.
    fast_server: ServerConfigs,
    client: ClientConfig,
    /// The certificate of this node.
    certificate: CertificateDer<'static>,
    first_to_expire: CertificateDer<'static>,
    /// The private key of a managed node's certificate.
    member_key: Option<PrivateKey>,
    client_problem: Option<String>,
    /// `None` with `tls.managed`, where the roster and the tokens decide for each request.
    trust: Option<Trust>,
    knows_nodes: bool,
    also_plain: bool,
}

impl TlsIdentity {
    /// Reads the files and checks that they belong together.
    ///
    /// # Errors
    /// A file has the wrong content, the key belongs to another certificate, or
    /// the certificate is expired, not valid yet or not signed by the authority.
    pub fn read(files: &Files) -> Result<Self, TlsError> {
        Self::build(files, !files.managed)
    }

    /// Like [`Self::read`], where the CA verifies only clients and need not have signed the server's certificate.
    pub fn read_for_clients(files: &Files) -> Result<Self, TlsError> {
        Self::read(&Files { ca: None, ..files.clone() })?;
        Self::build(files, false)
    }

    fn build(files: &Files, checks_chain: bool) -> Result<Self, TlsError> {
        let chain = certificates(CERT, &files.cert)?;
        let key_pem = pem(KEY, &files.key)?;
        let member_key = files.managed.then(|| PrivateKey::parse_all(&key_pem).pop()).flatten();
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
            .map_err(|error| malformed(KEY, "private key", &error))?;
        let mut roots = RootCertStore::empty();
        let trusted = match &files.ca {
            Some(ca) => certificates(CA, ca)?,
            // Without a CA, a node trusts its own chain, because all nodes share it.
            None => chain.last().cloned().into_iter().collect(),
        };
        let from = if files.ca.is_some() { CA } else { CERT };
        for certificate in &trusted {
            roots
                .add(certificate.clone())
                .map_err(|error| wrong(from, format!("contains no CA certificate: {error}")))?;
        }
        let roots = Arc::new(roots);
        provider().key_provider.load_private_key(key.clone_key()).map_err(|_| {
            wrong(
                KEY,
                format!("the key is corrupt or of an unsupported type: {}", diagnosis::KEY_TYPES),
            )
        })?;
        let client_problem = if checks_chain { check_chain(files, &chain, &roots)? } else { None };
        let tls13 = [&rustls::version::TLS13];
        let offered = if files.require_tls13 { &tls13 } else { rustls::DEFAULT_VERSIONS };
        let versions = "the versions of TLS that rustls has by default are sound";
        let verifier = match &files.ca {
            Some(_) => {
                let mut verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
                if !files.require_client_cert {
                    verifier = verifier.allow_unauthenticated();
                }
                let verifier = verifier.build().map_err(|error| wrong(CA, error.to_string()))?;
                if files.managed { Arc::new(TokenVerifier::new(verifier)) } else { verifier }
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let unfit = |error: rustls::Error| {
            wrong(CERT, format!("does not match the key in tls.key: {error}"))
        };
        let server_with = |offers: fn(&NamedGroup) -> bool| {
            let mut provider = provider_with(&files.cipher_suites);
            Arc::make_mut(&mut provider).kx_groups.retain(|group| offers(&group.name()));
            ServerConfig::builder_with_provider(provider)
                .with_protocol_versions(offered)
                .expect(versions)
                .with_client_cert_verifier(Arc::clone(&verifier))
                .with_single_cert(chain.clone(), key.clone_key())
                .map(|server| ServerConfigs::new(server, files.ca.is_some()))
                .map_err(unfit)
        };
        let (server, fast_server) = (server_with(|_| true)?, server_with(is_fast)?);
        let certificate = chain.first().cloned().ok_or_else(|| wrong(CERT, "is empty"))?;
        let first_to_expire =
            issuers::first_to_expire(&certificate, chain.iter().chain(&trusted)).clone();
        let mut client = ClientConfig::builder_with_provider(provider_with(&files.cipher_suites))
            .with_protocol_versions(offered)
            .expect(versions)
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(unfit)?;
        client.alpn_protocols = vec![ALPN.to_vec(), NODE_ALPN.to_vec()];
        let trust = (!files.managed).then_some(Trust { verifier, authorities: trusted });
        let (knows_nodes, also_plain) = (files.ca.is_some(), files.also_plain);
        Ok(Self {
            server,
            fast_server,
            client,
            certificate,
            first_to_expire,
            member_key,
            client_problem,
            trust,
            knows_nodes,
            also_plain,
        })
    }

    /// The configuration for accepting connections.
    #[must_use]
    pub fn server(&self, http2: bool) -> Arc<ServerConfig> {
        self.server.get(http2)
    }

    /// The configuration for this client. rustls itself would choose the client's favourite key exchange.
    #[must_use]
    pub fn server_for(&self, hello: &ClientHello<'_>, http2: bool) -> Arc<ServerConfig> {
        let has_fast_group = hello.named_groups().is_some_and(|it| it.iter().any(is_fast));
        if has_fast_group { &self.fast_server } else { &self.server }.get(http2)
    }

    /// The configuration for connecting to other nodes.
    #[must_use]
    pub fn client(&self) -> ClientConfig {
        self.client.clone()
    }

    /// The certificate of this node, in DER.
    #[must_use]
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// This node's certificate, or that of a CA above it which expires earlier, in DER.
    #[must_use]
    pub fn first_to_expire(&self) -> &[u8] {
        &self.first_to_expire
    }

    /// Whether the certificate is valid for the host of this URL. Always true for plain HTTP.
    #[must_use]
    pub fn is_for(&self, url: &str) -> bool {
        if !url.starts_with("https://") {
            return true;
        }
        let name = ServerName::try_from(host_of(url));
        let certificate = ParsedCertificate::try_from(&self.certificate);
        name.ok()
            .zip(certificate.ok())
            .is_some_and(|(name, certificate)| verify_server_name(&certificate, &name).is_ok())
    }

    /// Why peers would reject connections from this node, although it can serve clients.
    #[must_use]
    pub fn client_problem(&self) -> Option<&str> {
        self.client_problem.as_deref()
    }

    /// Whether certificates identify nodes.
    #[must_use]
    pub fn knows_nodes(&self) -> bool {
        self.knows_nodes
    }

    /// Whether plain HTTP is used as well, while the cluster moves to TLS.
    #[must_use]
    pub fn also_plain(&self) -> bool {
        self.also_plain
    }

    /// Warns the operator about the risk of `tls.also_plain`, if it is set.
    pub fn warn_of_plain(&self) {
        if self.also_plain {
            telemetry::log!(
                WARN,
                "tls.also_plain: the port also accepts plain HTTP, which can be read and \
                 modified in transit; remove the setting once all nodes and clients use \
                 https"
            );
        }
    }
}

/// Checks that peers which trust `roots` would accept this chain now, both from a server and from a
/// node that connects. If the peers were the first to notice an error, the cluster would lose the
/// node. Returns [`TlsIdentity::client_problem`].
fn check_chain(
    files: &Files,
    chain: &[CertificateDer<'static>],
    roots: &Arc<RootCertStore>,
) -> Result<Option<String>, TlsError> {
    let (cert, intermediates) = chain.split_first().ok_or_else(|| wrong(CERT, "is empty"))?;
    let refused = |error: rustls::Error| {
        let by = if files.ca.is_some() { " by tls.ca" } else { "" };
        wrong(CERT, format!("is not accepted{by}: {}", explained(&error)))
    };
    let now = UnixTime::now();
    let algorithms = provider().signature_verification_algorithms.all;
    let parsed = ParsedCertificate::try_from(cert).map_err(refused)?;
    let as_server =
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms);
    if files.ca.is_none() {
        // The trust of clients is configured elsewhere, but no client accepts an expired
        // certificate.
        return match as_server {
            Err(error) if is_about_dates(&error) => Err(refused(error)),
            Ok(()) | Err(_) => Ok(None),
        };
    }
    as_server.map_err(refused)?;
    let nodes = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider())
        .build()
        .map_err(|error| wrong(CA, error.to_string()))?;
    let as_client = nodes.verify_client_cert(cert, intermediates, now);
    Ok(as_client.err().map(|error| {
        format!("only a node without peers can use this certificate: {}", explained(&error))
    }))
}

fn is_about_dates(error: &rustls::Error) -> bool {
    matches!(
        error,
        rustls::Error::InvalidCertificate(
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        )
    )
}

fn certificates(
    setting: &'static str,
    file: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = CertificateDer::pem_slice_iter(pem(setting, file)?.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| malformed(setting, "certificate", &error))?;
    if all.is_empty() { Err(wrong(setting, "contains no PEM certificate")) } else { Ok(all) }
}

/// The current certificates, shared by all their users and replaced as a whole.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    identity: Arc<RwLock<Option<Arc<TlsIdentity>>>>,
    /// The keys of the cluster's own CA, on a voter. A reload does not change them.
    ca_keys: Arc<RwLock<Vec<PrivateKey>>>,
    reloads: watch::Sender<()>,
}

impl Tls {
    #[must_use]
    pub fn new(identity: TlsIdentity) -> Self {
        Self { identity: Arc::new(RwLock::new(Some(Arc::new(identity)))), ..Self::default() }
    }

    #[must_use]
    pub fn ca_keys(&self) -> Vec<PrivateKey> {
        self.ca_keys.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_ca_keys(&self, keys: Vec<PrivateKey>) {
        *self.ca_keys.write().unwrap_or_else(PoisonError::into_inner) = keys;
    }

    /// The private key of this CA, if this node has it.
    #[must_use]
    pub fn key_of(&self, ca: &Authority) -> Option<PrivateKey> {
        self.ca_keys().into_iter().find(|key| key.public() == ca.key)
    }

    /// The key with which this node vouches for new members, if the cluster has its own CA.
    #[must_use]
    pub fn member_key(&self) -> Option<PrivateKey> {
        self.now()?.member_key.clone()
    }

    /// The current certificates. `None`: TLS is not configured.
    #[must_use]
    pub fn now(&self) -> Option<Arc<TlsIdentity>> {
        self.identity.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for a reload after which this handshake would have failed. `identity` has performed it.
    pub async fn until_refused(&self, mut identity: Arc<TlsIdentity>, handshake: &Handshake) {
        let mut reloads = self.reloads.subscribe();
        loop {
            if let Some(current) = self.now() {
                if let (Some(new), Some(old)) = (&current.trust, &identity.trust)
                    && !new.still_accepts(handshake, old, current.also_plain)
                {
                    return;
                }
                identity = current;
            }
            // The sender is part of `self`.
            let _ = reloads.changed().await;
        }
    }

    /// Replaces the certificates with those of `other`. Whether TLS is used at all cannot change
    /// while the process runs, since the URLs of nodes depend on it.
    pub fn replace_with(&self, other: &Self) {
        let next = other.now();
        if let Some(identity) = &next {
            identity.warn_of_plain();
        }
        let mut mine = self.identity.write().unwrap_or_else(PoisonError::into_inner);
        if mine.is_some() == next.is_some() {
            *mine = next;
        }
        drop(mine);
        self.reloads.send_replace(());
    }
}

/// Whether `root` has signed the first certificate of `chain`, regardless of the current time.
pub(crate) fn is_signed_by(chain: &str, root: &str) -> bool {
    let verify = || {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(root.as_bytes()).ok()?).ok()?;
        let own = certificates(CERT, chain.as_bytes()).ok()?.swap_remove(0);
        let parsed = ParsedCertificate::try_from(&own).ok()?;
        let expiry = std::time::Duration::from_secs(Certificate::read(&own).end().into());
        let at = UnixTime::since_unix_epoch(expiry);
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], at, algorithms).ok()
    };
    verify().is_some()
}

/// The first certificate of a PEM chain, unverified. A corrupt one counts as expired.
#[must_use]
pub fn leaf(chain: &str) -> Certificate {
    CertificateDer::from_pem_slice(chain.as_bytes())
        .map(|der| Certificate::read(&der))
        .unwrap_or_default()
}
