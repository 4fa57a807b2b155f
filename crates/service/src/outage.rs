//! Advice for the operator of a node without a leader, in `/readyz` and in the health checks.

use super::context::RequestContext;
use credentials::agent::NewerMember;
use replica::node::bootstrap::recovery_hint;

/// `None` if the only remedies are to start the other nodes, or to run `mmapd recover`.
pub(crate) fn outage_hint(context: &RequestContext) -> Option<String> {
    recovery_hint(&context.handle, &context.config).or_else(|| newer_members_hint(context))
}

/// Names the newer members that this node has rejected, and the remedy. A removed voter can pose as one.
fn newer_members_hint(context: &RequestContext) -> Option<String> {
    let access = context.access.current();
    let roster = access.roster()?;
    let newer = context.unlisted_peers.newer_members();
    let describe = |(id, it): (u64, &NewerMember)| {
        let version = it.roster_version.map(|it| format!(" with roster version {it}"));
        format!("node {id} at {}{}", it.url, version.unwrap_or_default())
    };
    let members: Vec<_> = newer.newer_than(roster).map(describe).collect();
    let id = context.handle.id();
    (!members.is_empty()).then(|| {
        format!(
            "Node {id} has roster version {}, and rejects nodes that claim to have joined since: {}. \
             If you added them, stop node {id}, replace its tls/roster.json with theirs, and start it. \
             Never copy that file from a removed machine. Run `mmapd recover` on node {id} only if \
             the newer members are lost for good.",
            roster.version,
            members.join(", ")
        )
    })
}
