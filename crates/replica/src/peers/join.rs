//! Asks the members of a running cluster to add this node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::Dialer;
use credentials::Credentials;
use raft::types::{ClusterId, Membership, NodeId};

/// How long a member may take to answer. It has to commit the change first.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Pause before the same reason is logged again.
const WARNING_PAUSE: Duration = Duration::from_secs(30);

/// The body of `POST /v1/cluster/members`.
#[derive(Clone, Debug, Serialize)]
pub struct JoinRequest {
    pub id: u64,
    pub url: String,
    /// `voter`, which takes effect once the node is caught up, or `learner`.
    pub role: &'static str,
    /// The incarnation of its data directory, in hexadecimal.
    pub incarnation: String,
    /// If an operator has added this node, the role chosen then overrides `role`, as in etcd.
    #[serde(skip)]
    pub keeps_role: bool,
}

/// The cluster rejects this node, and will do so until the configuration changes.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct JoinError(String);

#[derive(Debug, Deserialize)]
pub(super) struct Cluster {
    cluster_id: String,
    members: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    id: u64,
    url: String,
    voter: bool,
    incarnation: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Refusal {
    pub(super) code: String,
    pub(super) detail: String,
}

/// Asks the members at `urls`, one after the other, until one of them has added the node. Returns
/// the id of the cluster and its members.
///
/// # Errors
/// The cluster refuses for a permanent reason.
pub async fn join(
    urls: &[String],
    request: &JoinRequest,
    credentials: &Credentials,
) -> Result<(ClusterId, Membership), JoinError> {
    let client = Dialer::new(credentials).map_err(|error| JoinError(error.to_string()))?;
    let mut warned = BTreeMap::new();
    loop {
        for url in urls {
            let url = url.trim_end_matches('/');
            let why = match ask(&client, url, request).await? {
                Ok(answer) => return Ok(answer),
                Err(why) => why,
            };
            let is_repeated =
                |(last, at): &(String, Instant)| *last == why && at.elapsed() < WARNING_PAUSE;
            if !warned.get(url).is_some_and(is_repeated) {
                telemetry::log!(WARN, %url, %why, "not joined yet; retrying");
                warned.insert(url, (why, Instant::now()));
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        client.forget_connections();
    }
}

/// Makes one attempt. The inner error is temporary.
async fn ask(
    client: &Dialer,
    url: &str,
    request: &JoinRequest,
) -> Result<Result<(ClusterId, Membership), String>, JoinError> {
    if request.keeps_role {
        let is_added = |it: &Member| it.id == request.id && !it.voter && it.incarnation.is_none();
        match fetch_cluster(client, url).await {
            // The leader learns the incarnation from this node's first message.
            Ok(cluster) if cluster.members.iter().any(is_added) => {
                return Ok(cluster.into_membership(request.id).ok_or("invalid cluster id".into()));
            }
            Ok(cluster) if cluster.members.iter().any(|it| it.id == request.id) => {}
            Ok(_) => return Ok(Err("this node has not been added as a member".into())),
            Err(why) => return Ok(Err(why)),
        }
    }
    let sent = client
        .post(format!("{url}/v1/cluster/members"))
        .timeout(TIMEOUT)
        .json(request)
        .send()
        .await;
    let response = match sent {
        Ok(response) => response,
        Err(error) => return Ok(Err(super::dialer::describe(&error))),
    };
    let status = response.status();
    if status.is_success() {
        let cluster: Cluster = match response.json().await {
            Ok(cluster) => cluster,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let answer = cluster.into_membership(request.id);
        return answer.map(Ok).ok_or_else(|| JoinError(format!("{url} is not an mmapd node")));
    }
    let refusal = response.json().await.unwrap_or_else(|_| Refusal {
        code: status.to_string(),
        detail: "no reason was given".into(),
    });
    let why = format!("{} ({})", refusal.detail, refusal.code);
    let is_temporary = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
    if is_temporary { Ok(Err(why)) } else { Err(JoinError(format!("{url} refuses: {why}"))) }
}

/// The id of the member that was added with `own_url` and has not started yet.
pub async fn find_member_id(
    urls: &[String],
    own_url: &str,
    credentials: &Credentials,
) -> Result<u64, JoinError> {
    let client = Dialer::new(credentials).map_err(|error| JoinError(error.to_string()))?;
    let mut reasons = Vec::new();
    for url in urls {
        let cluster = fetch_cluster(&client, url).await;
        let why = match cluster.map(|it| it.members.into_iter().find(|it| it.url == own_url)) {
            Ok(Some(Member { id, incarnation: None, .. })) => return Ok(id),
            Ok(Some(Member { id, .. })) => format!(
                "member {id:x} has started before; mount its data, or remove it and add it again"
            ),
            Ok(None) => format!("no member has the URL {own_url}; run `etcdctl member add` first"),
            Err(why) => why,
        };
        reasons.push(format!("\n  {url}: {why}"));
    }
    Err(JoinError(reasons.concat()))
}

async fn fetch_cluster(client: &Dialer, url: &str) -> Result<Cluster, String> {
    let request =
        client.request(reqwest::Method::GET, format!("{url}/v1/cluster")).timeout(TIMEOUT);
    let fetch = async { request.send().await?.error_for_status()?.json().await };
    fetch.await.map_err(|error| super::dialer::describe(&error))
}

impl Cluster {
    pub(super) fn into_membership(self, us: u64) -> Option<(ClusterId, Membership)> {
        let cluster = self.cluster_id.parse::<ClusterId>().ok()?;
        let mut membership = Membership::default();
        let mut addresses = BTreeMap::new();
        for Member { id, url, voter, .. } in self.members {
            // An initial member that joins late is already a voter.
            let list = if voter { &mut membership.voters } else { &mut membership.learners };
            if voter || id == us {
                list.push(NodeId(id));
            }
            if !url.is_empty() {
                addresses.insert(NodeId(id), url);
            }
        }
        membership.voters.sort_unstable();
        membership.addresses = addresses;
        Some((cluster, membership))
    }
}
