//! The names and addresses for which a member's certificate is valid.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// DNS names and IP addresses, each in its canonical spelling.
pub type Hosts = BTreeSet<String>;

/// The host of `scheme://host:port`, without the brackets of an IPv6 address.
#[must_use]
pub fn host_of(url: &str) -> &str {
    let authority = url.split_once("://").map_or(url, |(_, authority)| authority);
    authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']'])
}

/// The canonical spelling of a host. `None` unless a certificate can name it, and others can
/// connect to it.
#[must_use]
pub fn certifiable_host(host: &str) -> Option<String> {
    let unbracketed = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    if let Ok(ip) = unbracketed.parse::<IpAddr>() {
        return (!ip.is_unspecified()).then(|| ip.to_string());
    }
    ServerName::try_from(host).ok()?;
    Some(host.trim_end_matches('.').to_ascii_lowercase())
}

/// Whether a certificate can name the host of this URL, and others can connect to it.
#[must_use]
pub fn is_certifiable(url: &str) -> bool {
    url.starts_with("https://") && !url.ends_with(":0") && certifiable_host(host_of(url)).is_some()
}

/// The hosts of the first certificate in a PEM chain. `None` if it is corrupt.
pub(crate) fn hosts_in(chain: &str) -> Option<Hosts> {
    let der = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    let host = |name: &GeneralName<'_>| {
        if let GeneralName::DNSName(name) = name {
            return certifiable_host(name);
        }
        let GeneralName::IPAddress(bytes) = *name else { return None };
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
        ip.ok().map(|ip| ip.to_string())
    };
    let names = certificate.subject_alternative_name().ok()??;
    Some(names.value.general_names.iter().filter_map(host).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{PrivateKey, roster_of};

    /// Otherwise a member would renew its certificate in every round.
    #[test]
    fn a_certificate_has_exactly_the_hosts_that_it_was_issued_for() {
        let key = PrivateKey::generate().unwrap().public();
        let (mut roster, ca_key) = roster_of(std::slice::from_ref(&key));
        let spellings = ["KV.example.", "a_b", "10.0.0.1", "[FD00:0::1]", "::ffff:10.0.0.2"];
        roster.extra_hosts = spellings.into_iter().map(certifiable_host).collect();
        let url = "https://[0::1]:3001";
        let hosts = hosts_in(&roster.issue(&ca_key, 1, url, &key).unwrap()).unwrap();
        assert_eq!(hosts, roster.hosts(url, &Hosts::new()));
        assert!(hosts.iter().eq([
            "10.0.0.1",
            "::1",
            "::ffff:10.0.0.2",
            "a_b",
            "fd00::1",
            "kv.example"
        ]));
    }

    #[test]
    fn only_single_reachable_hosts_are_certifiable() {
        for host in
            ["", ".", "*.a", "a:1", "https://a", "a b", "a..b", "[a]", "0.0.0.0", "[::]", "1.2.3"]
        {
            assert_eq!(certifiable_host(host), None, "{host}");
        }
    }
}
