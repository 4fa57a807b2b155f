//! The CAs that a client trusts, and its own certificate.

use std::sync::Arc;

use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore};

use super::error::Error;

/// A client certificate with its key. It is kept in DER, because a parsed key is not unwind-safe.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
}

impl Identity {
    pub(super) fn load(&self) -> Result<CertifiedKey, Error> {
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
pub(super) fn malformed(error: &pem::Error) -> &'static str {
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
