//! The service `Cluster`, and the move of the leader. Each change is the request of REST, because
//! that is what a follower relays to its leader.

use axum::body::{Body, to_bytes};
use axum::extract::{Path, Request};
use axum::http::Method;
use axum::response::Response;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::call::{Call, Reply};
use super::error::{
    BAD_TRANSFEREE, BAD_URLS, Error, LEARNER_BEHIND, MEMBER_NOT_FOUND, NOT_A_LEARNER, Result,
    Status, TOO_FEW_MEMBERS, URL_EXISTS,
};
use crate::http::request::{ApiError, Edge, Need, Verb};
use crate::http::routes::{handover, members};
use api::answers::{ClusterBody, Leader};
use etcd::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, MoveLeaderRequest, MoveLeaderResponse,
};

const MEMBERS: &str = "/v1/cluster/members";

pub(super) async fn list(
    call: Call,
    request: MemberListRequest,
) -> Result<Reply<MemberListResponse>> {
    call.allow(&[Need::all(Verb::Observe)])?;
    if request.linearizable {
        call.handle.wait_for_members(call.timeout).await?;
    }
    Ok(call.reply(&MemberListResponse {
        header: call.newest_header(),
        members: shown(call.cluster()),
    }))
}

pub(super) async fn add(call: Call, request: MemberAddRequest) -> Result<Reply<MemberAddResponse>> {
    let known = current(&call).await?;
    let url = only(&request.peer_urls)?;
    if known.iter().any(|member| member.peer_urls == request.peer_urls) {
        return Err(URL_EXISTS.into());
    }
    // With the id of a removed member, a repeated MemberRemove would remove the new one.
    let highest = call.view(false).await?.highest_member_id()?;
    let id = known.iter().map(|member| member.id).fold(highest, u64::max).saturating_add(1);
    let role = if request.is_learner { "learner" } else { "voter" };
    let rest = rest(Method::POST, MEMBERS, &json!({"id": id, "url": url, "role": role}));
    let done = members::add(Edge::clone(&call), rest).await;
    let members = changed(&call, done, ("bad-request", BAD_URLS)).await?;
    let member = members.iter().find(|member| member.id == id).cloned();
    Ok(call.reply(&MemberAddResponse { header: call.newest_header(), member, members }))
}

pub(super) async fn remove(
    call: Call,
    request: MemberRemoveRequest,
) -> Result<Reply<MemberRemoveResponse>> {
    let id = member(&call, request.id).await?.id.to_string();
    let rest = rest(Method::DELETE, &format!("{MEMBERS}/{id}"), &json!({}));
    let done = members::remove(Edge::clone(&call), Path(id), rest).await;
    let members = changed(&call, done, ("unprocessable", TOO_FEW_MEMBERS)).await?;
    Ok(call.reply(&MemberRemoveResponse { header: call.newest_header(), members }))
}

pub(super) async fn update(
    call: Call,
    request: MemberUpdateRequest,
) -> Result<Reply<MemberUpdateResponse>> {
    let id = member(&call, request.id).await?.id;
    // With etcd a member moves after its address has changed, so it cannot answer there yet.
    let patch = json!({"url": only(&request.peer_urls)?, "force": true});
    let members = change(&call, id, &patch, ("bad-request", BAD_URLS)).await?;
    Ok(call.reply(&MemberUpdateResponse { header: call.newest_header(), members }))
}

pub(super) async fn promote(
    call: Call,
    request: MemberPromoteRequest,
) -> Result<Reply<MemberPromoteResponse>> {
    if !member(&call, request.id).await?.is_learner {
        return Err(NOT_A_LEARNER.into());
    }
    let members =
        change(&call, request.id, &json!({"role": "voter"}), ("unprocessable", LEARNER_BEHIND))
            .await?;
    Ok(call.reply(&MemberPromoteResponse { header: call.newest_header(), members }))
}

pub(super) async fn move_leader(
    call: Call,
    request: MoveLeaderRequest,
) -> Result<Reply<MoveLeaderResponse>> {
    let rest = rest(Method::POST, "/v1/cluster/leader", &json!({"to": request.target_id}));
    let done = handover::hand_over(Edge::clone(&call), rest).await;
    let _: Leader =
        answer(done, &[("not-found", BAD_TRANSFEREE), ("unprocessable", BAD_TRANSFEREE)]).await?;
    Ok(call.reply(&MoveLeaderResponse {}))
}

/// The members, for a caller that wants to change them.
async fn current(call: &Call) -> Result<Vec<Member>> {
    call.precheck(&[Need::all(Verb::Operate)])?;
    call.handle.wait_for_members(call.timeout).await?;
    Ok(shown(call.cluster()))
}

async fn member(call: &Call, id: u64) -> Result<Member> {
    Ok(current(call).await?.into_iter().find(|member| member.id == id).ok_or(MEMBER_NOT_FOUND)?)
}

async fn change(call: &Call, id: u64, patch: &Value, known: (&str, Status)) -> Result<Vec<Member>> {
    let rest = rest(Method::PATCH, &format!("{MEMBERS}/{id}"), patch);
    changed(call, members::set(Edge::clone(call), Path(id.to_string()), rest).await, known).await
}

/// The members after a change.
async fn changed(
    call: &Call,
    done: std::result::Result<Response, ApiError>,
    known: (&str, Status),
) -> Result<Vec<Member>> {
    let cluster = answer(done, &[known]).await?;
    // The next list of this node should have it. That fails if this node was removed.
    drop(call.handle.wait_for_members(call.config.raft.election_timeout).await);
    Ok(shown(cluster))
}

fn only(urls: &[String]) -> Result<&str> {
    let [url] = urls else {
        return Err(
            Error::from(ApiError::BadRequest("a member has one URL".into())).shown_as(BAD_URLS)
        );
    };
    Ok(url)
}

fn rest(method: Method, path: &str, body: &Value) -> Request {
    let request = Request::builder().method(method).uri(path).body(Body::from(body.to_string()));
    request.expect("the path has only letters and digits")
}

/// The body of a response of REST. `known` has etcd's errors for some codes of problems.
async fn answer<T: DeserializeOwned>(
    done: std::result::Result<Response, ApiError>,
    known: &[(&str, Status)],
) -> Result<T> {
    let error = match done {
        Ok(response) => {
            let body = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
            if let Ok(answer) = serde_json::from_slice(&body) {
                return Ok(answer);
            }
            let unknown = |_| ApiError::OutcomeUnknown("the answer of the leader cannot be read");
            Error::of_problem(serde_json::from_slice(&body).map_err(unknown)?)
        }
        Err(error) => error.into(),
    };
    match known.iter().find(|(code, _)| *code == error.problem.code) {
        Some((_, status)) => Err(error.shown_as(status.clone())),
        None => Err(error),
    }
}

fn shown(cluster: ClusterBody) -> Vec<Member> {
    let shown = |member: api::answers::Member| {
        let (id, peer_urls) = (member.id, vec![member.url.clone()]);
        let unstarted = Member { id, peer_urls, is_learner: !member.voter, ..Member::default() };
        // In etcd a member gets its name and its client URLs when it starts.
        if member.incarnation.is_none() && id != cluster.node {
            return unstarted;
        }
        Member { name: format!("node{id}"), client_urls: vec![member.url], ..unstarted }
    };
    cluster.members.into_iter().map(shown).collect()
}
