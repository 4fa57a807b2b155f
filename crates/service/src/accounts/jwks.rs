//! Downloads an issuer's keys.

use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use reqwest::header::ACCEPT;
use reqwest::redirect::Policy;
use reqwest::{StatusCode, Url};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;

use crate::auth::quoted;
use api::text::{read_pem, read_utf8};
use credentials::auth::KeySource;
use credentials::auth::jwt::{PublicKey, has_only_unsupported_keys, parse_keys};
use replica::tasks;
use settings::Auth;

const TIMEOUT: Duration = Duration::from_secs(10);
const DOCUMENT_MAX: usize = 256 << 10;
const URL_MAX: usize = 2048;
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
const KUBERNETES_KEYS_PATH: &str = "/openid/v1/jwks";

/// Rejects a source that could never be fetched.
pub(super) fn check(iss: &str, source: &KeySource) -> Result<(), String> {
    first_url(iss, source)?;
    source.ca.as_ref().map_or(Ok(()), |ca| trusting(ca.as_bytes()).map(drop))
}

/// Returns no keys if the issuer publishes only unsupported ones.
pub(super) async fn fetch(
    settings: &Auth,
    iss: &str,
    source: &KeySource,
) -> Result<Vec<PublicKey>, String> {
    let mut url = first_url(iss, source)?;
    let kubernetes =
        Url::parse(&settings.kubernetes_url).and_then(|it| it.join(KUBERNETES_KEYS_PATH)).ok();
    if source.url.is_none() {
        // The API server advertises its keys at its external address.
        url = match kubernetes.clone().filter(|it| it.origin() == url.origin()) {
            Some(keys) => keys,
            None => discover(&url, iss, source).await?,
        };
    }
    // No issuer can direct the node's own token to another URL, or choose the CA for it.
    let access = if Some(&url) == kubernetes.as_ref() {
        Access::ServiceAccount(Box::new(settings.clone()))
    } else {
        Access::Anonymous { ca: source.ca.clone() }
    };
    let keys = get(&url, access).await.and_then(|text| {
        if has_only_unsupported_keys(&text) { Ok(Vec::new()) } else { parse_keys(&text) }
    });
    keys.map_err(|why| format!("{}: {why}", without_query(url.as_str())))
}

/// A URL for messages. Its query may contain a secret.
pub(super) fn without_query(url: &str) -> &str {
    url.split(['?', '#']).next().unwrap_or_default()
}

/// The URL of the keys, or else that of the discovery document.
fn first_url(iss: &str, source: &KeySource) -> Result<Url, String> {
    match &source.url {
        Some(url) => parse_url(url).map_err(|why| format!("the URL of the keys {why}")),
        None => {
            parse_url(&format!("{}{DISCOVERY_PATH}", iss.trim_end_matches('/'))).map_err(|why| {
                format!("for discovery, iss {why}; otherwise give the keys or their URL")
            })
        }
    }
}

fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).map_err(|_| "must be a URL that begins with https://")?;
    if text.len() > URL_MAX {
        Err("must have at most 2048 bytes")
    } else if !url.username().is_empty() || url.password().is_some() {
        Err("must not contain a user name or password")
    } else if url.scheme() == "https" || (url.scheme() == "http" && is_loopback(&url)) {
        Ok(url)
    } else {
        Err("must use https, except on loopback")
    }
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// Returns the URL of the keys (OpenID Connect Discovery 1.0, section 4).
async fn discover(url: &Url, iss: &str, source: &KeySource) -> Result<Url, String> {
    #[derive(Deserialize)]
    struct Document {
        issuer: String,
        jwks_uri: String,
    }
    let text = get(url, Access::Anonymous { ca: source.ca.clone() }).await;
    let shown = without_query(url.as_str());
    let text = text.map_err(|why| format!("{shown}: {why}"))?;
    let Document { issuer, jwks_uri } = serde_json::from_str(&text)
        .map_err(|_| format!("{shown}: expected JSON with the fields issuer and jwks_uri"))?;
    if issuer != iss {
        return Err(format!("{shown}: its issuer {} differs from iss", quoted(issuer.as_bytes())));
    }
    let keys = parse_url(&jwks_uri).map_err(|why| format!("{shown}: its jwks_uri {why}"))?;
    if is_loopback(&keys) && !is_loopback(url) {
        return Err(format!("{shown}: its jwks_uri must not be on loopback"));
    }
    Ok(keys)
}

enum Access {
    Anonymous {
        ca: Option<String>,
    },
    /// With the node's own token and CA.
    ServiceAccount(Box<Auth>),
}

async fn get(url: &Url, access: Access) -> Result<String, String> {
    let url = url.clone();
    let if_denied = match access {
        Access::Anonymous { .. } => {
            "; a Kubernetes API server needs auth.kubernetes_url, with this host, on every node"
        }
        Access::ServiceAccount(_) => {
            "; the token in auth.kubernetes_credentials needs the API server's default audience"
        }
    };
    let request = tasks::spawn_blocking(move || prepare(url, &access)).await;
    let request = request.map_err(|error| root_cause(&error))??;
    let mut response = request.send().await.map_err(|error| root_cause(&error.without_url()))?;
    let status = response.status();
    if status != StatusCode::OK {
        let remedy = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => if_denied,
            _ if status.is_redirection() => "; redirects are not followed, so give the final URL",
            _ => "",
        };
        return Err(format!("the response has status {}{remedy}", status.as_u16()));
    }
    let mut body = Vec::new();
    while let Some(chunk) =
        response.chunk().await.map_err(|error| root_cause(&error.without_url()))?
    {
        body.extend(chunk);
        if body.len() > DOCUMENT_MAX {
            return Err("the response is larger than 256 KiB".into());
        }
    }
    read_utf8(&body).map(Into::into).map_err(|why| why.to_string())
}

/// Blocks while it reads files, including the system's CA certificates.
fn prepare(url: Url, access: &Access) -> Result<reqwest::RequestBuilder, String> {
    let (tls, token) = match access {
        Access::Anonymous { ca: Some(ca) } => (Some(trusting(ca.as_bytes())?), None),
        // Plain HTTP must work on a machine without CA certificates.
        Access::Anonymous { .. } if url.scheme() == "http" => (client::tls_config(&[]).ok(), None),
        Access::Anonymous { .. } => (None, None),
        Access::ServiceAccount(settings) => {
            let failed =
                |name, why: &dyn Error| format!("{name} in auth.kubernetes_credentials: {why}");
            let read =
                |name| settings.read_kubernetes_credential(name).map_err(|why| failed(name, &why));
            let token =
                client::parse_token_file(&read("token")?).map_err(|why| failed("token", &why))?;
            (Some(trusting(&read("ca.crt")?)?), Some(token))
        }
    };
    // This fails only if the provider is already installed.
    drop(rustls::crypto::ring::default_provider().install_default());
    let mut builder = reqwest::Client::builder()
        .redirect(Policy::none())
        .dns_resolver(Arc::new(client::Names::shared()))
        .user_agent(concat!("mmapd/", env!("CARGO_PKG_VERSION")))
        .timeout(TIMEOUT);
    if let Some(tls) = tls {
        builder = builder.tls_backend_preconfigured(tls);
    }
    if token.is_some() || is_loopback(&url) {
        builder = builder.no_proxy();
    }
    let client = builder.build().map_err(|error| {
        format!(
            "{}; install the package ca-certificates, or give the issuer's CA",
            root_cause(&error)
        )
    })?;
    let request = client.get(url).header(ACCEPT, "application/json, application/jwk-set+json");
    Ok(match token {
        Some(token) => request.bearer_auth(token),
        None => request,
    })
}

fn trusting(ca: &[u8]) -> Result<ClientConfig, String> {
    let pem = read_pem(ca).map_err(|why| format!("the CA {why}"))?;
    if api::jwt::has_private_key(&pem) {
        return Err("the CA contains a private key; give only its certificate".into());
    }
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let certificates = certificates.ok().filter(|all| !all.is_empty());
    certificates
        .and_then(|all| client::tls_config(&all).ok())
        .ok_or_else(|| "the CA must be one or more valid certificates in PEM".into())
}

/// The outer errors only repeat the URL.
fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
