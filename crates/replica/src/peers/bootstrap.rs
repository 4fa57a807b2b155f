//! Fetches the bootstrap state of the other initial members, and asks a cluster for admission.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Dialer;
use super::dialer::describe;
use super::join::{Cluster, Refusal};
use credentials::Credentials;
use engine::bootstrap::{Applicant, Denial, RecoveryReport};
use raft::types::{ClusterId, Membership};

const BOOTSTRAP_ROUTE: &str = "/v1/raft/founder";
/// Request timeout. The caller retries.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a member may take to get the leader's answer to an applicant. The caller retries.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);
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

/// The leader's answer to an [`Applicant`].
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "it is only returned, once for each request")]
pub enum JoinOutcome {
    /// Contains the cluster's id and members.
    Member(ClusterId, Membership),
    Denied(Denial),
}

#[derive(Debug, Deserialize)]
struct JoinResponse {
    denial: Option<Denial>,
    cluster: Cluster,
}

impl BootstrapClient {
    /// Uses the credentials of this node.
    ///
    /// # Errors
    /// The HTTP client cannot be created.
    pub fn new(credentials: &Credentials) -> Result<Self, reqwest::Error> {
        Dialer::new(credentials).map(Self)
    }

    /// Asks the member at `url` for admission to its cluster.
    ///
    /// # Errors
    /// Why there is no answer from the leader.
    pub async fn apply(&self, url: &str, applicant: &Applicant) -> Result<JoinOutcome, String> {
        self.0.forget_connections();
        let target = format!("{url}/v1/raft/admit?timeout={}ms", ADMISSION_TIMEOUT.as_millis());
        let request = self.0.post(target).timeout(ADMISSION_TIMEOUT + TIMEOUT).json(applicant);
        let response = request.send().await.map_err(|error| describe(&error))?;
        let status = response.status();
        if !status.is_success() {
            let refusal = response.json::<Refusal>().await.map_err(|_| status.to_string())?;
            return Err(match &*refusal.code {
                "no-leader" => "it has no quorum".into(),
                _ => refusal.detail,
            });
        }
        let JoinResponse { denial, cluster } =
            response.json().await.map_err(|error| describe(&error))?;
        if let Some(denial) = denial {
            return Ok(JoinOutcome::Denied(denial));
        }
        let (id, membership) = cluster.into_membership(applicant.id).ok_or("invalid cluster id")?;
        Ok(JoinOutcome::Member(id, membership))
    }

    /// `None` if the node at `url` does not respond with a report.
    pub async fn recovery_report(&self, url: &str) -> Option<RecoveryReport> {
        self.0.forget_connections();
        let request = self.0.request(Method::GET, format!("{url}/v1/raft/recovery"));
        let response = request.timeout(TIMEOUT).send().await.ok()?;
        response.error_for_status().ok()?.json().await.ok()
    }

    /// Fetches the bootstrap state from `url`.
    pub async fn ask<T: DeserializeOwned>(&self, url: &str) -> Asked<T> {
        // The host name may have resolved to another node before.
        self.0.forget_connections();
        let request = self.0.request(Method::GET, format!("{url}{BOOTSTRAP_ROUTE}"));
        let response = match request.timeout(TIMEOUT).send().await {
            Ok(response) => response,
            Err(error) if error.is_connect() || error.is_timeout() => {
                return Asked::Nothing("is unreachable".into());
            }
            Err(error) => return Asked::Nothing(format!("is unreachable: {error}")),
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
