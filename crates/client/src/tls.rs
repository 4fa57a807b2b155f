//! The CAs that a client trusts, and its own certificate.

use std::sync::Arc;
use std::time::Instant;

use rustls::crypto::ring;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use super::error::Error;
use super::pin::PinnedCa;
use super::reload::Reloaded;
use api::text::read_pem;

type Certificates = Vec<CertificateDer<'static>>;

#[derive(Clone, Debug, Default)]
pub(super) struct TlsSettings {
    pub(super) authorities: Certificates,
    pub(super) authority_file: Option<Arc<Reloaded<Certificates>>>,
    pub(super) pin: Option<[u8; 32]>,
    pub(super) identity: Option<Arc<Identity>>,
    pub(super) identity_files: Option<Arc<Reloaded<Identity>>>,
}

/// The contents of the files of [`TlsSettings`] at one time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TlsFiles {
    authorities: Option<Arc<Certificates>>,
    identity: Option<Arc<Identity>>,
}

impl TlsSettings {
    pub(super) fn files(&self) -> TlsFiles {
        TlsFiles {
            authorities: self.authority_file.as_deref().map(Reloaded::get),
            identity: self.identity_files.as_deref().map(Reloaded::get),
        }
    }

    /// Reads the files now, and returns whether one has changed after `time`.
    pub(super) fn changed_since(&self, time: Instant) -> bool {
        let authorities = self.authority_file.as_ref().is_some_and(|it| it.changed_since(time));
        let identity = self.identity_files.as_ref().is_some_and(|it| it.changed_since(time));
        authorities || identity
    }

    pub(super) fn config(&self, files: &TlsFiles) -> Result<ClientConfig, Error> {
        let mut authorities = self.authorities.clone();
        authorities.extend(files.authorities.as_deref().into_iter().flatten().cloned());
        let mut tls =
            tls_config(&authorities).map_err(|error| Error::Invalid(error.to_string()))?;
        if let Some(pin) = self.pin {
            tls.dangerous().set_certificate_verifier(Arc::new(PinnedCa::new(pin)));
        }
        if let Some(identity) = files.identity.as_ref().or(self.identity.as_ref()) {
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity.load()?));
        }
        Ok(tls)
    }
}

pub(super) fn parse_authorities(pem: &[u8]) -> Result<Certificates, Error> {
    let wrong = |why| Error::Invalid(format!("the file {why}"));
    let pem = read_pem(pem).map_err(wrong)?;
    let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
    let all = all.map_err(|error| wrong(malformed(&error)))?;
    if all.is_empty() {
        return Err(wrong(malformed(&pem::Error::NoItemsFound)));
    }
    tls_config(&all).map_err(|error| Error::Invalid(error.to_string()))?;
    Ok(all)
}

/// A client certificate with its key. It is kept in DER, because a parsed key is not unwind-safe.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Identity {
    chain: Certificates,
    key: PrivateKeyDer<'static>,
}

impl Identity {
    pub(super) fn parse(chain: &[u8], key: &[u8]) -> Result<Self, Error> {
        let missing = |what| Error::Invalid(format!("no valid {what} in PEM format was found"));
        let chain = read_pem(chain).ok().and_then(|pem| {
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().ok()
        });
        let key =
            read_pem(key).ok().and_then(|pem| PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok());
        let identity = Self {
            chain: chain
                .filter(|it| !it.is_empty())
                .ok_or_else(|| missing("client certificate"))?,
            key: key.ok_or_else(|| missing("private key"))?,
        };
        identity.load()?;
        Ok(identity)
    }

    fn load(&self) -> Result<CertifiedKey, Error> {
        CertifiedKey::from_der(self.chain.clone(), self.key.clone_key(), &ring::default_provider())
            .map_err(|error| {
                Error::Invalid(format!("the client certificate and key are unusable: {error}"))
            })
    }
}

/// A TLS configuration that trusts only these certificate authorities. It is for programs that
/// connect to nodes themselves.
///
/// # Errors
/// A certificate is invalid.
pub fn tls_config(authorities: &[CertificateDer<'static>]) -> Result<ClientConfig, rustls::Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    let mut tls = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(tls)
}

/// Describes an error in a CA file. The parser's own messages quote the file, which may contain a
/// private key.
fn malformed(error: &pem::Error) -> &'static str {
    let is_torn = matches!(
        error,
        pem::Error::MissingSectionEnd { .. } | pem::Error::IllegalSectionStart { .. }
    );
    if matches!(error, pem::Error::NoItemsFound) {
        "contains no PEM certificate; specify the CA certificate's file"
    } else if is_torn {
        "contains an incomplete certificate: it must keep its line breaks, from BEGIN to END"
    } else {
        "contains an incomplete certificate: copy the file again"
    }
}
