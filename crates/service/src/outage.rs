//! Advice for the operator of a node without a leader, in `/readyz` and in the health checks.

use super::context::RequestContext;
use credentials::agent::NewerMember;
use replica::node::bootstrap::recovery_hint;

/// `None` if the only remedies are to start the other nodes, or to run `mmapd recover`.
pub(crate) fn outage_hint(context: &RequestContext) -> Option<String> {
    recovery_hint(&context.handle, &context.config).or_else(|| newer_members_hint(context))
}

/// Names the newer members that this node has rejected, and the remedy.
fn newer_members_hint(context: &RequestContext) -> Option<String> {
    let access = context.access.current();
    let roster = access.roster()?;
    let newer = context.unlisted_peers.newer_members();
    let describe = |(id, it): (u64, &NewerMember)| {
        let version = it.roster_version.map(|it| format!(" with roster version {it}"));
        format!("node {id} at {}{}", it.url, version.unwrap_or_default())
    };
    let members: Vec<_> = newer.newer_than(roster).map(describe).collect();
    (!members.is_empty()).then(|| {
        format!(
            "Node {} has roster version {}, and rejects members that have joined since: {}. Stop \
             it, replace its tls/roster.json with a newer member's, and start it. Run `mmapd recover` \
             on it only if those members are lost for good.",
            context.handle.id(),
            roster.version,
            members.join(", ")
        )
    })
}
