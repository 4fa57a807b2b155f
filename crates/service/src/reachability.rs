//! Keeps a starting node unready until the voters reach it, as [`Round`] decides.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;

use crate::peer_requests::{StatusRequest, ask_within};
use crate::{ApiError, RequestContext};
use replica::node::reachability::{Round, WAIT_MAX};
use replica::node::{NodeId, RoleName};

const PAUSE: Duration = Duration::from_millis(250);
/// For the request back to the starting node.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until the node waits for no voter.
pub async fn wait(context: RequestContext) {
    let (obstacle, begun) = (&context.reachability_obstacle, Instant::now());
    while obstacle.get().is_some() {
        let status = context.handle.status();
        // Before that, the node may not know the voters.
        if status.caught_up {
            let others = status.members.iter().filter(|it| it.voter && !it.is_self);
            let other_voters: BTreeSet<_> = others.map(|it| it.id).collect();
            let responses =
                join_all(other_voters.iter().map(|id| confirmation(&context, *id))).await;
            let round = Round {
                uptime: begun.elapsed(),
                is_leader: status.role == RoleName::Leader,
                other_voters,
                confirmed: responses.into_iter().flatten().collect(),
            };
            obstacle.set(round.awaited().map(|id| {
                format!(
                    "node {id} has not confirmed that it reaches this node; waiting up to \
                     {WAIT_MAX:?} for DNS caches to expire"
                )
            }));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns `id` if this node need not wait for that member.
async fn confirmation(context: &RequestContext, id: u64) -> Option<u64> {
    let path = format!("/v1/raft/reach?from={id}&to={}", context.handle.id());
    let response = context.handle.relay(NodeId(id), "GET", &path, Bytes::new(), 2 * TIMEOUT).await;
    (response.ok()?.status == 204).then_some(id)
}

/// Confirms that this node is `from`, and that it reaches the member `to`.
pub async fn confirm(context: &RequestContext, from: u64, to: u64) -> Result<(), ApiError> {
    if from != context.handle.id() {
        return Err(ApiError::Unprocessable(format!("this is not node {from}")));
    }
    let status = ask_within(context, to, &StatusRequest, TIMEOUT).await;
    status.map(drop).map_err(|why| ApiError::Unprocessable(format!("node {to} {why}")))
}
