//! Membership changes and leadership transfer. Only the leader executes them; other nodes relay.

use std::net::IpAddr;

use super::context::RequestContext;
use super::error::ApiError;
use super::operation::{Operation, Relay};
use super::{audit, cluster};
use api::answers::{ClusterBody, Leader};
use api::requests::{AdmittedIds, HandoverRequest, MemberPatch, MemberRole, MemberSet, NewMember};
use replica::node::{HandoverError, MemberChange, MembershipError, NodeId, TransferError};

const MEMBERS: &str = "/v1/cluster/members";

/// Changes the membership and returns the new cluster. Without `force`, a voter that gets a new URL
/// must be reachable there.
pub async fn change(
    operation: &Operation<'_>,
    change: MemberChange,
    force: bool,
) -> Result<ClusterBody, ApiError> {
    let context = operation.context;
    describe(context, &change);
    operation.confirm().await?;
    let is_addition = matches!(change, MemberChange::Add { .. });
    if is_addition && !context.access.current().allows_peers() {
        return Err(ApiError::Unprocessable(
            "authentication is enabled, but nodes have no credentials for each other: set \
             auth.peer_secret or tls.ca first"
                .into(),
        ));
    }
    if !is_addition && !force {
        context.handle.check_addresses(&change).await?;
    }
    loop {
        let author = operation.author();
        match context.handle.change_members(change.clone(), author, operation.time_left()).await {
            Ok(_) => return Ok(cluster::local(context)),
            Err(MembershipError::NotLeader(leader)) => {
                if let Some(cluster) = operation.relay(leader, &encode(&change, force)).await? {
                    return Ok(cluster);
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}

fn describe(context: &RequestContext, change: &MemberChange) {
    let member = |id: &NodeId, voter: Option<bool>, url: Option<&String>| {
        let role = voter.map_or("", |voter| if voter { " as voter" } else { " as learner" });
        format!("member {}{role}{}", id.0, url.map(|url| format!(" at {url}")).unwrap_or_default())
    };
    let (action, members) = match change {
        MemberChange::Add { id, url, promote, .. } => {
            ("add", vec![member(id, Some(*promote), Some(url))])
        }
        MemberChange::Set { id, voter, url } => ("update", vec![member(id, *voter, url.as_ref())]),
        MemberChange::Remove { id } => ("remove", vec![member(id, None, None)]),
        MemberChange::Replace { members } => (
            "replace",
            members.iter().map(|(id, url, voter)| member(id, Some(*voter), Some(url))).collect(),
        ),
        MemberChange::Retain { ids } => {
            ("admit only", ids.iter().map(|id| member(id, None, None)).collect())
        }
        MemberChange::Admit(it) => ("admit", vec![member(&NodeId(it.id), None, Some(&it.url))]),
        MemberChange::SetWitness(id) => {
            (if id.is_some() { "enable" } else { "disable" }, vec!["witness".into()])
        }
    };
    audit::describe(context, action, || members.join(", "));
}

pub(super) fn encode(change: &MemberChange, force: bool) -> Relay {
    let role = |voter| if voter { MemberRole::Voter } else { MemberRole::Learner };
    let member = |(NodeId(id), url, voter)| NewMember {
        id,
        url,
        role: Some(role(voter)),
        incarnation: None,
    };
    match change.clone() {
        MemberChange::Add { id, url, incarnation, promote } => {
            let incarnation = incarnation.map(|number| format!("{number:016x}"));
            Relay::new("POST", MEMBERS, &NewMember { incarnation, ..member((id, url, promote)) })
        }
        MemberChange::Set { id, voter, url } => Relay::new(
            "PATCH",
            format!("{MEMBERS}/{}", id.0),
            &MemberPatch { role: voter.map(role), url, force },
        ),
        MemberChange::Remove { id } => Relay::new("DELETE", format!("{MEMBERS}/{}", id.0), &()),
        MemberChange::Replace { members } => Relay::new(
            "PUT",
            MEMBERS,
            &MemberSet { members: members.into_iter().map(member).collect(), force },
        ),
        MemberChange::Retain { ids } => {
            let ids = ids.iter().map(|id| id.0).collect();
            Relay::new("POST", "/v1/cluster/admitted", &AdmittedIds { ids, only: true })
        }
        MemberChange::Admit(applicant) => Relay::new("POST", "/v1/raft/admit", &applicant),
        MemberChange::SetWitness(id) => {
            Relay::new(if id.is_some() { "PUT" } else { "DELETE" }, "/v1/cluster/witness", &())
        }
    }
}

/// Transfers leadership to `to`, or to the most up-to-date voter. Returns once this node knows the
/// new leader.
pub async fn transfer_leadership(
    operation: &Operation<'_>,
    to: Option<u64>,
) -> Result<Leader, ApiError> {
    let (context, handle) = (operation.context, &operation.context.handle);
    let describe =
        |id| audit::describe(context, "transfer", || format!("leadership to member {id}"));
    to.into_iter().for_each(describe);
    operation.confirm().await?;
    if to == Some(0) {
        return Err(ApiError::NotFound("no member has the id 0".into()));
    }
    let request = Relay::new("POST", "/v1/cluster/leader", &HandoverRequest { to });
    let id = loop {
        match handle.hand_over(to.map(NodeId), operation.time_left()).await {
            Ok(NodeId(id)) => break id,
            Err(HandoverError::Refused(TransferError::NotLeader(leader))) => {
                match operation.relay(leader, &request).await {
                    Ok(Some(Leader { id, .. })) => break id,
                    Ok(None) => {}
                    // Without a response, the next leader gets the request.
                    Err(ApiError::OutcomeUnknown(_)) if !operation.time_left().is_zero() => {}
                    Err(error) => return Err(error),
                }
            }
            // A solo leader keeps leading, so a retry would not help.
            Err(HandoverError::Refused(TransferError::AllUnreachable))
                if handle.status().witness.is_some() =>
            {
                let why = "the other node is unreachable, and the witness cannot lead";
                return Err(ApiError::Unprocessable(why.into()));
            }
            Err(error) => return Err(error.into()),
        }
    };
    describe(id);
    handle.wait_until_leads(NodeId(id), operation.time_left()).await?;
    let status = handle.status();
    let url = status.members.iter().find(|member| member.id == id).map(|member| &member.url);
    Ok(Leader { id, url: url.cloned().unwrap_or_default(), term: status.term })
}

/// Checks an address. It has only a host and a port, so that no node can be made to fetch
/// another path.
pub fn checked_url(context: &RequestContext, url: &str) -> Result<String, ApiError> {
    let url = url.trim_end_matches('/');
    let refused = |why: String| Err(ApiError::BadRequest(format!("url: {why}")));
    if let Some(problem) = settings::url_problem(url) {
        return refused(problem);
    }
    if !context.config.allows_url(&context.certificates, url) {
        let scheme = context.config.tls.scheme();
        return refused(format!("{url} does not begin with {scheme}://, which this cluster uses"));
    }
    match host(url) {
        Some(host) if is_link_local(&host) => refused(format!("{url} is a link-local address")),
        Some(_) => Ok(url.to_owned()),
        None => refused(format!("{url} names no host")),
    }
}

/// The host as the HTTP client will read it: 2852039166 and 0xa9fea9fe are IP addresses too.
fn host(url: &str) -> Option<String> {
    let url = reqwest::Url::parse(url).ok()?;
    Some(url.host_str()?.trim_matches(['[', ']']).to_owned())
}

/// Link-local addresses belong to metadata services of clouds, never to nodes.
fn is_link_local(host: &str) -> bool {
    match host.trim_end_matches('.').parse::<IpAddr>().map(|address| address.to_canonical()) {
        Ok(IpAddr::V4(address)) => address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_unicast_link_local(),
        Err(_) => false,
    }
}

impl From<MembershipError> for ApiError {
    fn from(why: MembershipError) -> Self {
        match why {
            MembershipError::NotLeader(_) => Self::NoLeader("no leader could be reached in time"),
            MembershipError::Busy(why) => Self::Conflict(why.into()),
            MembershipError::Conflict(why) => Self::Conflict(why),
            MembershipError::NotYet(why) => Self::NotAdded(why),
            MembershipError::NoSuchMember(id) => {
                Self::NotFound(format!("node {} is not a member", id.0))
            }
            MembershipError::Denied(_)
            | MembershipError::NoEvidence(_)
            | MembershipError::Refused(_)
            | MembershipError::TooMany
            | MembershipError::Unchanged => Self::Unprocessable(why.to_string()),
            MembershipError::Unknown(why) => Self::OutcomeUnknown(why),
        }
    }
}

impl From<HandoverError> for ApiError {
    fn from(error: HandoverError) -> Self {
        match error {
            HandoverError::NoLeader | HandoverError::Refused(TransferError::NotLeader(_)) => {
                Self::NoLeader("no leader could be reached in time")
            }
            HandoverError::Draining => Self::shutting_down(),
            HandoverError::TooLate(to) => {
                Self::NotTransferred(format!("node {} did not become leader in time", to.0))
            }
            HandoverError::Refused(TransferError::NotAMember(to)) => {
                Self::NotFound(format!("no member has the id {}", to.0))
            }
            HandoverError::Refused(TransferError::Learner(to)) => {
                Self::Unprocessable(format!("node {} is a learner, which cannot lead", to.0))
            }
            HandoverError::Refused(TransferError::Unreachable(to)) => Self::Unprocessable(format!(
                "node {} did not respond for an election timeout",
                to.0
            )),
            HandoverError::Refused(TransferError::Behind(to, entries)) => Self::Unprocessable(
                format!("node {} lacks {entries} entries, too many to catch up now", to.0),
            ),
            HandoverError::Refused(TransferError::Alone) => {
                Self::Unprocessable("there is no other voter".into())
            }
            HandoverError::Refused(TransferError::AllUnreachable) => {
                Self::NotTransferred("no other voter responded for an election timeout".into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn link_local_addresses_of_both_families_are_recognized() {
        assert_eq!(
            ["169.254.1.1", "fe80::1", "10.0.0.1"].map(super::is_link_local),
            [true, true, false]
        );
    }
}
