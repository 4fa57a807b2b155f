//! Selects the HTTP proxy for a request, from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
//!
//! A proxy is never used for this machine or for the metadata service. It would reach its own, and
//! could read the credentials.

use std::fmt;
use std::net::IpAddr;

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::Url;

use super::access::{Lookup, invalid};
use archive_engine::Fault;

/// Loopback, and the clouds' metadata services.
const ALWAYS_DIRECT: &str =
    "localhost,127.0.0.0/8,::1,0.0.0.0,169.254.0.0/16,fd00:ec2::/32,metadata.google.internal";
/// The variables that move a metadata service to another address. Google's have no scheme.
const METADATA_URLS: [&str; 6] = [
    "AWS_METADATA_ENDPOINT",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "IDENTITY_ENDPOINT",
    "GCE_METADATA_HOST",
    "GCE_METADATA_ROOT",
    "GCE_METADATA_IP",
];

#[derive(Clone)]
pub(super) struct Proxies {
    http: Option<String>,
    https: Option<String>,
    /// In the format of `NO_PROXY`.
    direct: String,
}

/// Describes the proxy that applies to a bucket. It has no credentials.
#[derive(Clone, Debug)]
pub(crate) struct ProxyUse {
    pub(super) origin: String,
    /// The variable that selects the proxy, and how to bypass it.
    pub(crate) advice: String,
}

impl ProxyUse {
    pub(super) fn new(proxy: &Url, target: &Url, env: Lookup<'_>) -> Self {
        let cause = spelling(&format!("{}_PROXY", target.scheme().to_ascii_uppercase()), env);
        let exceptions = spelling("NO_PROXY", env);
        let host = target.host_str().unwrap_or_default().trim_matches(['[', ']']);
        Self {
            origin: proxy.origin().ascii_serialization(),
            advice: format!("{cause} is set; to connect directly, add {host} to {exceptions}"),
        }
    }
}

/// The lowercase name of a variable takes precedence.
fn spelling(name: &str, env: Lookup<'_>) -> String {
    let lowercase = name.to_ascii_lowercase();
    if env(&lowercase).is_some() { lowercase } else { name.to_owned() }
}

/// A proxy's URL may contain a password.
impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proxies")
    }
}

impl Proxies {
    pub(super) fn new(env: Lookup<'_>) -> Self {
        let either = |name: &str| env(&spelling(name, env));
        let metadata = METADATA_URLS.iter().filter_map(|name| {
            let url = parse_address(&env(name)?)?;
            Some(url.host_str()?.trim_matches(['[', ']']).to_owned())
        });
        let direct: Vec<_> =
            metadata.chain(either("NO_PROXY")).chain([ALWAYS_DIRECT.into()]).collect();
        Self { http: either("HTTP_PROXY"), https: either("HTTPS_PROXY"), direct: direct.join(",") }
    }

    /// The proxy for `url`. An invalid proxy is an error only if it would be used.
    pub(super) fn route(&self, url: &Url) -> Result<Option<Url>, Fault> {
        let (name, proxy) = match url.scheme() {
            "https" => ("HTTPS_PROXY", &self.https),
            _ => ("HTTP_PROXY", &self.http),
        };
        let Some(proxy) = proxy.as_ref().filter(|_| !self.is_direct(url)) else { return Ok(None) };
        let proxy = parse_address(proxy).filter(|it| matches!(it.scheme(), "http" | "https"));
        let why =
            || invalid(format!("invalid {name}: use a URL such as http://proxy.example:3128"));
        proxy.map(Some).ok_or_else(why)
    }

    fn is_direct(&self, url: &Url) -> bool {
        let matcher = Matcher::builder().all("proxy").no(&self.direct).build();
        // The matcher applies `*` only to names, not to IP addresses.
        self.direct.split(',').any(|it| it.trim() == "*")
            || url.as_str().parse().is_ok_and(|uri| matcher.intercept(&uri).is_none())
    }
}

fn parse_address(text: &str) -> Option<Url> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    Url::parse(&format!("{scheme}{text}")).ok()
}

pub(super) fn ip_address(url: &Url) -> Option<IpAddr> {
    url.host_str()?.trim_matches(['[', ']']).parse().ok()
}

/// These tests only select a route. They send nothing.
#[cfg(test)]
mod tests {
    use super::*;

    fn route(url: &str, no_proxy: &str) -> Option<String> {
        let variables = [
            ("http_proxy", "plain.test:1"),
            ("HTTPS_PROXY", "http://secure.test:2"),
            ("NO_PROXY", no_proxy),
            ("AWS_METADATA_ENDPOINT", "http://metadata.test:3"),
            ("GCE_METADATA_HOST", "google.test:4"),
        ];
        let env = |name: &str| Some(variables.iter().find(|(it, _)| *it == name)?.1.to_owned());
        Proxies::new(&env).route(&url.parse().unwrap()).unwrap().map(String::from)
    }

    #[test]
    fn the_scheme_selects_the_proxy_unless_the_host_is_excepted() {
        assert_eq!(route("http://s3.test", "other.test").unwrap(), "http://plain.test:1/");
        assert_eq!(route("https://192.0.2.1", "s3.test").unwrap(), "http://secure.test:2/");
        assert_eq!(route("https://b.s3.test", "other.test, s3.test"), None);
        assert_eq!(route("https://192.0.2.1", "192.0.2.0/24"), None);
        assert_eq!(route("https://192.0.2.1", "*"), None);
    }

    #[test]
    fn loopback_and_the_metadata_service_are_never_proxied() {
        let local = ["localhost", "b.localhost", "127.0.0.2:9", "[::1]"];
        let metadata = ["169.254.169.254", "169.254.170.2", "[fd00:ec2::23]", "metadata.test:3"];
        for host in
            local.iter().chain(&metadata).chain(&["metadata.google.internal", "google.test:4"])
        {
            assert_eq!(route(&format!("http://{host}"), ""), None, "{host}");
        }
    }
}
