//! etcd's `Cluster` service, and `MoveLeader`.

use super::call::{Call, Reply};
use super::error::{
    BAD_TRANSFEREE, BAD_URLS, Error, LEARNER_BEHIND, MEMBER_NOT_FOUND, NOT_A_LEARNER, Result,
    Status, TOO_FEW_MEMBERS, URL_EXISTS,
};
use api::answers::ClusterBody;
use credentials::auth::{Permission, Verb};
use etcd_proto::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, MoveLeaderRequest, MoveLeaderResponse,
};
use replica::node::{MemberChange, NodeId};
use service::{ApiError, Operation, cluster, member_names, members};
use settings::MemberStart;

pub(super) async fn list(
    call: Call,
    request: MemberListRequest,
) -> Result<Reply<MemberListResponse>> {
    call.allow(&[Permission::all(Verb::Discover)])?;
    if request.linearizable || !call.node().is_initialized() {
        cluster::catch_up(&call, call.timeout).await?;
    }
    Ok(call.reply(&MemberListResponse {
        header: call.newest_header(),
        members: to_proto(&call, cluster::local(&call)),
    }))
}

pub(super) async fn add(call: Call, request: MemberAddRequest) -> Result<Reply<MemberAddResponse>> {
    let operation = Operation::authorize(&call)?;
    let known = current(&call, &operation).await?;
    let url = only_url(&call, &request.peer_urls)?;
    if known.iter().any(|member| member.peer_urls == request.peer_urls) {
        return Err(URL_EXISTS.into());
    }
    // With the id of a removed member, a repeated MemberRemove would remove the new one.
    let highest = call.view(operation.reader(), false).await?.highest_member_id()?;
    let id = known.iter().map(|member| member.id).fold(highest, u64::max).saturating_add(1);
    let add =
        MemberChange::Add { id: NodeId(id), url, incarnation: None, promote: !request.is_learner };
    let members = change(&call, &operation, add, None).await?;
    let member = members.iter().find(|member| member.id == id).cloned();
    Ok(call.reply(&MemberAddResponse { header: call.newest_header(), member, members }))
}

pub(super) async fn remove(
    call: Call,
    request: MemberRemoveRequest,
) -> Result<Reply<MemberRemoveResponse>> {
    let operation = Operation::authorize(&call)?;
    let id = NodeId(member(&call, &operation, request.id).await?.id);
    let members =
        change(&call, &operation, MemberChange::Remove { id }, Some(TOO_FEW_MEMBERS)).await?;
    Ok(call.reply(&MemberRemoveResponse { header: call.newest_header(), members }))
}

pub(super) async fn update(
    call: Call,
    request: MemberUpdateRequest,
) -> Result<Reply<MemberUpdateResponse>> {
    let operation = Operation::authorize(&call)?;
    let id = NodeId(member(&call, &operation, request.id).await?.id);
    let url = Some(only_url(&call, &request.peer_urls)?);
    let members =
        change(&call, &operation, MemberChange::Set { id, voter: None, url }, None).await?;
    Ok(call.reply(&MemberUpdateResponse { header: call.newest_header(), members }))
}

pub(super) async fn promote(
    call: Call,
    request: MemberPromoteRequest,
) -> Result<Reply<MemberPromoteResponse>> {
    let operation = Operation::authorize(&call)?;
    if !member(&call, &operation, request.id).await?.is_learner {
        return Err(NOT_A_LEARNER.into());
    }
    let promotion = MemberChange::Set { id: NodeId(request.id), voter: Some(true), url: None };
    let members = change(&call, &operation, promotion, Some(LEARNER_BEHIND)).await?;
    Ok(call.reply(&MemberPromoteResponse { header: call.newest_header(), members }))
}

pub(super) async fn move_leader(
    call: Call,
    request: MoveLeaderRequest,
) -> Result<Reply<MoveLeaderResponse>> {
    let operation = Operation::authorize(&call)?;
    if let Err(error) = members::transfer_leadership(&operation, Some(request.target_id)).await {
        let is_bad_target = matches!(error, ApiError::NotFound(_) | ApiError::Unprocessable(_));
        return Err(if is_bad_target {
            Error::from(error).with_status(BAD_TRANSFEREE)
        } else {
            error.into()
        });
    }
    Ok(call.reply(&MoveLeaderResponse {}))
}

/// The members, for a caller that wants to change them.
async fn current(call: &Call, operation: &Operation<'_>) -> Result<Vec<Member>> {
    cluster::catch_up(call, call.timeout).await?;
    operation.reader().check(call)?;
    Ok(to_proto(call, cluster::local(call)))
}

async fn member(call: &Call, operation: &Operation<'_>, id: u64) -> Result<Member> {
    Ok(current(call, operation)
        .await?
        .into_iter()
        .find(|member| member.id == id)
        .ok_or(MEMBER_NOT_FOUND)?)
}

/// Returns the members after a change. `if_rejected` is etcd's error if the change would endanger
/// the quorum.
async fn change(
    call: &Call,
    operation: &Operation<'_>,
    change: MemberChange,
    if_rejected: Option<Status>,
) -> Result<Vec<Member>> {
    // In etcd a member moves after its URL has changed, so it cannot be reachable there yet.
    let force = matches!(change, MemberChange::Set { url: Some(_), .. });
    let cluster =
        members::change(operation, change, force).await.map_err(|error| match if_rejected {
            Some(status) if matches!(error, ApiError::Unprocessable(_)) => {
                Error::from(error).with_status(status)
            }
            Some(_) | None => error.into(),
        })?;
    // The next MemberList on this node should include the change. That fails if this node was removed.
    drop(cluster::catch_up(call, call.config.raft.election_timeout).await);
    Ok(to_proto(call, cluster))
}

fn only_url(call: &Call, urls: &[String]) -> Result<String> {
    let url = match urls {
        [url] => members::checked_url(call, url),
        _ => Err(ApiError::BadRequest("a member must have exactly one URL".into())),
    };
    url.map_err(|error| Error::from(error).with_status(BAD_URLS))
}

fn to_proto(call: &Call, cluster: ClusterBody) -> Vec<Member> {
    let to_proto = |member: api::answers::Member| {
        let (id, peer_urls) = (member.id, vec![member.url.clone()]);
        let unstarted = Member { id, peer_urls, is_learner: !member.voter, ..Member::default() };
        // In etcd a member gets its name and its client URLs when it starts.
        let published = member_names::of(call, id);
        let has_started = match call.config.policies().member_start {
            MemberStart::Published => published.is_some(),
            MemberStart::Joined => member.incarnation.is_some() || id == cluster.node,
        };
        if !has_started {
            return unstarted;
        }
        let member_names::Published { name, client_urls, .. } = published.unwrap_or_default();
        Member {
            name: if name.is_empty() { format!("node{id}") } else { name },
            client_urls: if client_urls.is_empty() { vec![member.url] } else { client_urls },
            ..unstarted
        }
    };
    cluster.members.into_iter().map(to_proto).collect()
}
