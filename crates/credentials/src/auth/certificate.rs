//! The certificates of clients and nodes, and which of them are nodes.

use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// The names and the expiry of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    names: Vec<String>,
    end: u32,
}

impl Certificate {
    /// Reads a certificate in DER. Its names are its DNS names and its common name.
    #[must_use]
    pub fn read(der: &[u8]) -> Self {
        // The caller has verified the certificate. If this parser is stricter, it has no names.
        let Ok((_, certificate)) = X509Certificate::from_der(der) else { return Self::default() };
        let common = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok());
        let mut names: Vec<String> = common.map(str::to_owned).collect();
        if let Ok(Some(others)) = certificate.subject_alternative_name() {
            names.extend(others.value.general_names.iter().filter_map(|name| {
                let GeneralName::DNSName(name) = name else { return None };
                Some((*name).to_owned())
            }));
        }
        let end = certificate.validity().not_after.timestamp().max(0);
        Self { names, end: u32::try_from(end).unwrap_or(u32::MAX) }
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
}

/// The certificate names that identify nodes.
#[derive(Clone, Debug)]
pub(super) struct NodeNames(pub(super) Vec<String>);

impl NodeNames {
    /// If no names are configured, every certificate identifies a node.
    pub(super) fn include(&self, certificate: &Certificate) -> bool {
        self.0.is_empty() || self.0.iter().any(|name| certificate.has_name(name))
    }
}
