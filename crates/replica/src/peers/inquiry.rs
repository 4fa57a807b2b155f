//! Finds out what runs at a member's address, which may no longer be that member.

use std::time::Duration;

use reqwest::{Method, RequestBuilder, StatusCode};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Dialer;
use super::dialer::{builder, describe};
use credentials::Credentials;
use credentials::pki::{Roster, Succession};

/// The address may lead to any server.
const BODY_MAX: usize = 64 << 10;

/// The result of a request to a member's address.
#[derive(Clone, Debug)]
pub enum Inquired<T> {
    Responded(T),
    /// The node wants other credentials.
    Unauthorized,
    /// No usable response, with the reason.
    Silent(String),
}

/// The part of a status that every release has. A recovery must find an old member of any release.
#[derive(Clone, Debug, Deserialize)]
pub struct RunningNode {
    pub cluster_id: String,
    pub term: u64,
    pub last_log_index: u64,
    pub leader: Option<u64>,
}

/// Requests a node's status as one of its peers.
pub async fn status_as_peer(
    url: &str,
    credentials: &Credentials,
    timeout: Duration,
) -> Inquired<RunningNode> {
    match Dialer::new(credentials) {
        Ok(dialer) => fetch(dialer.request(Method::GET, format!("{url}/v1/status")), timeout).await,
        Err(error) => Inquired::Silent(describe(&error)),
    }
}

/// Requests a node's status without credentials, trusting the roster's CA.
pub async fn status_as_stranger(
    url: &str,
    roster: &Roster,
    timeout: Duration,
) -> Inquired<RunningNode> {
    fetch_as_stranger(&format!("{url}/v1/status"), roster, timeout).await
}

/// `None` unless the node at `url` proves that its cluster has replaced that of `roster`.
pub async fn succession(url: &str, roster: &Roster, timeout: Duration) -> Option<Succession> {
    // The successor rejects an old member's certificate once it has expired, or after a rotation.
    let url = format!("{url}/v1/cluster/succession");
    let proofs = fetch_as_stranger::<Vec<String>>(&url, roster, timeout).await;
    let Inquired::Responded(proofs) = proofs else { return None };
    roster.verify_succession(&proofs)
}

async fn fetch_as_stranger<T: DeserializeOwned>(
    url: &str,
    roster: &Roster,
    timeout: Duration,
) -> Inquired<T> {
    let pem = roster.trusted();
    let authorities: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    let client = client::tls_config(&authorities).map_err(|it| describe(&it)).and_then(|tls| {
        builder().tls_backend_preconfigured(tls).build().map_err(|it| describe(&it))
    });
    match client {
        Ok(client) => fetch(client.get(url), timeout).await,
        Err(why) => Inquired::Silent(why),
    }
}

async fn fetch<T: DeserializeOwned>(request: RequestBuilder, timeout: Duration) -> Inquired<T> {
    let mut response = match request.timeout(timeout).send().await {
        Ok(response) => response,
        Err(error) => return Inquired::Silent(describe(&error)),
    };
    match response.status() {
        StatusCode::OK => {}
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => return Inquired::Unauthorized,
        status => return Inquired::Silent(format!("it responds with {status}")),
    }
    let mut body = Vec::new();
    while body.len() <= BODY_MAX
        && let Ok(Some(bytes)) = response.chunk().await
    {
        body.extend_from_slice(&bytes);
    }
    let invalid = |_| Inquired::Silent("its response is not that of an mmapd node".into());
    serde_json::from_slice(&body).map_or_else(invalid, Inquired::Responded)
}
