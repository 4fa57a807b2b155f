//! Fetches the bootstrap state of the other initial members.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;

use super::Dialer;
use credentials::Credentials;

const BOOTSTRAP_ROUTE: &str = "/v1/raft/founder";
/// Request timeout. The caller retries.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A header that only nodes with a cluster send.
const NODE: &str = "mmapd-node";

#[derive(Clone, Debug)]
pub struct BootstrapClient(Dialer);

/// The result of polling an initial member.
#[derive(Clone, Debug)]
pub enum Asked<T> {
    /// No usable response, with the reason.
    Nothing(String),
    /// The member's bootstrap state.
    Told(T),
    /// The node is already serving and has no bootstrap state.
    Serves,
}

impl BootstrapClient {
    /// Uses the credentials of this node.
    ///
    /// # Errors
    /// The HTTP client cannot be created.
    pub fn new(credentials: &Credentials) -> Result<Self, reqwest::Error> {
        Dialer::new(credentials).map(Self)
    }

    /// Fetches the bootstrap state from `url`.
    pub async fn ask<T: DeserializeOwned>(&self, url: &str) -> Asked<T> {
        // The host name may have resolved to another node before.
        self.0.forget_connections();
        let request = self.0.request(Method::GET, format!("{url}{BOOTSTRAP_ROUTE}"));
        let response = match request.timeout(TIMEOUT).send().await {
            Ok(response) => response,
            Err(error) if error.is_connect() || error.is_timeout() => {
                return Asked::Nothing("does not respond".into());
            }
            Err(error) => return Asked::Nothing(format!("does not respond: {error}")),
        };
        match response.status() {
            StatusCode::OK => response.json().await.map_or_else(
                |error| Asked::Nothing(format!("sent an invalid bootstrap response: {error}")),
                Asked::Told,
            ),
            StatusCode::NOT_FOUND if response.headers().contains_key(NODE) => Asked::Serves,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Asked::Nothing(
                "rejects this node's credentials: compare auth.peer_secret and tls.ca".into(),
            ),
            StatusCode::SERVICE_UNAVAILABLE => {
                Asked::Nothing("is not bootstrapping a cluster: see its /readyz".into())
            }
            status => {
                Asked::Nothing(format!("responds with {status}: check that it is an mmapd node"))
            }
        }
    }
}
