//! The certificates of clients and nodes, and which of them are nodes.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::store::PeerAuth;
use super::{AuthStore, Caller, Hash, PrincipalId};
use crate::pki::{PublicKey, Roster, TOKEN_ISSUER};

/// The names and the expiry of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    names: Vec<String>,
    common_name: Option<String>,
    start: u32,
    end: u32,
    key: Option<PublicKey>,
    /// The hash of the key, if this is the certificate of a token.
    token: Option<Hash>,
}

impl Certificate {
    /// Reads a certificate in DER. Its names are its DNS names and its common name.
    #[must_use]
    pub fn read(der: &[u8]) -> Self {
        // If this parser is stricter than the one of the handshake, the certificate has no names.
        let Ok((_, certificate)) = X509Certificate::from_der(der) else { return Self::default() };
        if certificate.issuer().as_raw() == TOKEN_ISSUER {
            // No CA vouches for its names. The key comes from the parser that the handshake uses.
            let der = CertificateDer::from(der);
            let key = ParsedCertificate::try_from(&der).map(|it| it.subject_public_key_info());
            return Self { token: key.ok().map(|key| Hash::of(&key)), ..Self::default() };
        }
        let common = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok());
        let mut names: Vec<String> = common.map(str::to_owned).collect();
        let common_name = names.last().cloned();
        if let Ok(Some(others)) = certificate.subject_alternative_name() {
            names.extend(others.value.general_names.iter().filter_map(|name| {
                let GeneralName::DNSName(name) = name else { return None };
                Some((*name).to_owned())
            }));
        }
        let validity = certificate.validity();
        let [start, end] = [validity.not_before, validity.not_after]
            .map(|time| u32::try_from(time.timestamp().max(0)).unwrap_or(u32::MAX));
        let key = PublicKey::new(&certificate.public_key().subject_public_key.data);
        Self { names, common_name, key, token: None, start, end }
    }

    /// Whether this is the certificate of a token, which may be unknown. It is never a node's.
    #[must_use]
    pub fn is_for_token(&self) -> bool {
        self.token.is_some()
    }

    /// The public key, if it is of the kind that the cluster's CA signs.
    #[must_use]
    pub fn key(&self) -> Option<&PublicKey> {
        self.key.as_ref()
    }

    /// The start of its validity in seconds since 1970.
    #[must_use]
    pub fn start(&self) -> u32 {
        self.start
    }

    /// The expiry in seconds since 1970, capped at the year 2105.
    #[must_use]
    pub fn end(&self) -> u32 {
        self.end
    }

    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }

    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }

    pub(super) fn common_name(&self) -> Option<&str> {
        self.common_name.as_deref()
    }
}

/// Which certificates of the CA identify nodes.
#[derive(Clone, Debug)]
pub(super) enum Nodes {
    /// Those with one of these names, or all if there are none.
    Named(Vec<String>),
    /// Those for one of the roster's keys. A former member has the CA's key, so it could sign any name.
    Enrolled(Arc<Roster>),
}

impl Nodes {
    pub(super) fn include(&self, certificate: &Certificate) -> bool {
        match self {
            _ if certificate.is_for_token() => false,
            Self::Named(names) => {
                names.is_empty() || names.iter().any(|name| certificate.has_name(name))
            }
            Self::Enrolled(roster) => certificate.key().and_then(|key| roster.id_of(key)).is_some(),
        }
    }

    pub(super) fn include_all(&self) -> bool {
        matches!(self, Self::Named(names) if names.is_empty())
    }
}

impl AuthStore {
    /// Accepts exactly the members of this roster as nodes.
    pub fn set_members(&mut self, roster: &Roster) {
        self.peers = PeerAuth::Certificates(Nodes::Enrolled(Arc::new(roster.clone())));
    }

    /// The roster whose members are accepted. `None` unless the cluster has its own CA.
    #[must_use]
    pub fn roster(&self) -> Option<&Roster> {
        match self.peers.nodes()? {
            Nodes::Enrolled(roster) => Some(roster),
            Nodes::Named(_) => None,
        }
    }

    /// The token that has this certificate's key, unless it has expired.
    pub(super) fn token_of(&self, certificate: &Certificate, now_ms: u64) -> Option<Caller> {
        self.caller(PrincipalId::AccountToken(certificate.token.clone()?), now_ms)
    }

    /// Whether the names in certificates may identify clients. With the cluster's own CA they never do.
    pub(super) fn certifies_clients(&self) -> bool {
        self.roster().is_none()
    }
}
