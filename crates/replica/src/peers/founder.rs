//! Asks the other founders of a cluster for their state.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;

use super::Dialer;
use settings::Config;

/// The route with the state of a founder.
const FOUNDER_ROUTE: &str = "/v1/raft/founder";
/// How long a founder may take to answer. The caller tries again later.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A header that only nodes with a cluster send.
const NODE: &str = "mmapd-node";

/// Asks other founders.
#[derive(Clone, Debug)]
pub struct FounderAsker(Dialer);

/// The answer of a founder.
#[derive(Clone, Debug)]
pub enum Asked<T> {
    /// There is no useful answer, for this reason.
    Nothing(String),
    /// The state of the founder.
    Told(T),
    /// The node serves already, and did not found its cluster with others.
    Serves,
}

impl FounderAsker {
    /// Uses the credentials of this node.
    ///
    /// # Errors
    /// The HTTP client cannot be created.
    pub fn new(config: &Config) -> Result<Self, reqwest::Error> {
        Dialer::new(config).map(Self)
    }

    /// Asks the founder at `url`.
    pub async fn ask<T: DeserializeOwned>(&self, url: &str) -> Asked<T> {
        // The name may have led to another node so far.
        self.0.forget_connections();
        let request = self.0.request(Method::GET, format!("{url}{FOUNDER_ROUTE}"));
        let response = match request.timeout(TIMEOUT).send().await {
            Ok(response) => response,
            Err(error) if error.is_connect() || error.is_timeout() => {
                return Asked::Nothing("does not answer".into());
            }
            Err(error) => return Asked::Nothing(format!("does not answer: {error}")),
        };
        match response.status() {
            StatusCode::OK => response.json().await.map_or_else(
                |error| Asked::Nothing(format!("does not answer as a founder: {error}")),
                Asked::Told,
            ),
            StatusCode::NOT_FOUND if response.headers().contains_key(NODE) => Asked::Serves,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Asked::Nothing(
                "does not take this one for a node: compare auth.peer_secret and tls.ca".into(),
            ),
            StatusCode::SERVICE_UNAVAILABLE => Asked::Nothing(
                "does not found a cluster now: its /readyz says what it waits for".into(),
            ),
            status => Asked::Nothing(format!("answers {status}: is it a node of mmapd?")),
        }
    }
}
