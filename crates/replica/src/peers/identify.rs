//! Verifies the identity of the node at an address.

use std::time::Duration;

use bytes::BytesMut;
use reqwest::Method;
use serde::Deserialize;

use super::{Dialer, Peers};
use raft::types::{ClusterId, NodeId};

/// How long the node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum response size. A mistyped address may lead to any server.
const BODY_MAX: usize = 64 << 10;

/// The part of `/v1/status` that names a node.
#[derive(Debug, Deserialize)]
struct Status {
    id: u64,
    cluster_id: String,
}

impl Peers {
    /// Whether any response comes from `url`.
    pub async fn is_listening(&self, url: &str) -> bool {
        let request = self.inner.client.separate().request(Method::GET, format!("{url}/livez"));
        request.timeout(TIMEOUT).send().await.is_ok()
    }
}

/// Checks that node `id` of `cluster` responds at `url`. The error describes what responded
/// instead.
pub(super) async fn check(
    client: &Dialer,
    url: &str,
    cluster: ClusterId,
    id: NodeId,
) -> Result<(), String> {
    let request = client.request(Method::GET, format!("{url}/v1/status")).timeout(TIMEOUT);
    let silent = |_| format!("nothing responds at {url}");
    let mut response = request.send().await.map_err(silent)?;
    let mut body = BytesMut::new();
    while let Some(bytes) = response.chunk().await.map_err(silent)? {
        body.extend_from_slice(&bytes);
        if body.len() > BODY_MAX {
            break;
        }
    }
    if !response.status().is_success() {
        return Err(format!("{url} answers {}", response.status()));
    }
    match serde_json::from_slice::<Status>(&body) {
        Ok(found) if found.cluster_id != cluster.to_string() => {
            Err(format!("a node of another cluster responds at {url}"))
        }
        Ok(found) if found.id != id.0 => Err(format!("node {} responds at {url}", found.id)),
        Ok(_) => Ok(()),
        Err(_) => Err(format!("{url} is not an mmapd node")),
    }
}
