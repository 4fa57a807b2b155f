//! The members of the cluster, and changes to them.

use axum::Json;
use axum::extract::{Path, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::operator::{self, read_operation};
use super::witness;
use crate::declared::{Declared, routes};
use api::answers::ClusterBody;
use api::requests::{AdmittedIds, MemberPatch, MemberRole, MemberSet, NewMember};
use mmapd_http::request::json_body;
use mmapd_http::request::parameters::Waiting;
use mmapd_http::request::problem::HttpError;
use replica::node::bootstrap::Applicant;
use replica::node::{MemberChange, NodeId};
use service::auto_join::{self, JoinResponse};
use service::{ApiError, Operation, RequestContext, members};

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::cluster(routes!(add, replace)).needing_leader(),
        Declared::cluster(routes!(set, remove)).needing_leader(),
        Declared::cluster(routes!(admit)).needing_leader(),
        Declared::cluster(routes!(witness::enable, witness::disable)).needing_leader(),
    ]
}

/// Add a member
///
/// The node receives the log from now on. With `"role":"voter"` it votes once it has caught up.
/// Until then, and with `"role":"learner"`, it does not count for majorities. A learner that lost
/// its data can be added again under its id, once the old process no longer responds. A voter must
/// be removed first, because its new incarnation does not know how the old one voted. Any node
/// accepts the request.
#[utoipa::path(
    post, path = "/v1/cluster/members", operation_id = "addMember", tag = "cluster",
    params(Waiting),
    request_body = NewMember,
    responses(
        (status = 201, body = ClusterBody, description = "the member was added"),
        (status = 409, description = "`conflict`: the id or the URL already belongs to a member, or another change is in progress"),
        (status = 422, description = "`unprocessable`: the cluster would have no quorum afterwards"),
        (status = 503, description = "`no-leader`; `out-of-time`: a learner with this id and another incarnation still responds, or too few voters stored an entry in time"),
    ),
)]
pub(crate) async fn add(context: RequestContext, request: Request) -> Result<Response, HttpError> {
    let (operation, body) = read_operation(&context, request).await?;

    let member: NewMember = json_body::json(&body)?;
    let change = MemberChange::Add {
        id: node_id(member.id)?,
        url: members::checked_url(&context, &member.url)?,
        incarnation: member.incarnation.as_deref().map(parse_incarnation).transpose()?,
        promote: member.role == Some(MemberRole::Voter),
    };
    Ok((StatusCode::CREATED, Json(members::change(&operation, change, false).await?))
        .into_response())
}

/// Change a member
///
/// `{"role":"voter"}` promotes a learner that is caught up, `{"role":"learner"}` takes the vote
/// from a member, and `{"url":...}` changes its address. A voter must answer at its new address,
/// unless `"force":true` says that it is still off.
#[utoipa::path(
    patch, path = "/v1/cluster/members/{id}", operation_id = "changeMember", tag = "cluster",
    params(
        ("id" = u64, Path, description = "the id of the member"),
        Waiting,
    ),
    request_body = MemberPatch,
    responses(
        (status = 200, body = ClusterBody, description = "done"),
        (status = 404, description = "`not-found`: there is no such member"),
        (status = 409, description = "`conflict`: another change is in progress"),
        (status = 422, description = "`unprocessable`: the member is not caught up or does not respond at its new address, or the cluster would have no quorum afterwards"),
    ),
)]
pub(crate) async fn set(
    context: RequestContext,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, HttpError> {
    let (operation, body) = read_operation(&context, request).await?;
    let MemberPatch { role, url, force } = json_body::json(&body)?;
    let change = MemberChange::Set {
        id: path_id(&id)?,
        voter: role.map(|role| role == MemberRole::Voter),
        url: url.as_deref().map(|url| members::checked_url(&context, url)).transpose()?,
    };
    Ok(Json(members::change(&operation, change, force).await?).into_response())
}

/// Remove a member
///
/// The member gets no more entries, does not count for majorities and cannot disturb the others.
/// The request is rejected if too few of the remaining voters respond and store entries. The leader
/// can be removed too: it transfers leadership first.
#[utoipa::path(
    delete, path = "/v1/cluster/members/{id}", operation_id = "removeMember", tag = "cluster",
    params(
        ("id" = u64, Path, description = "the id of the member"),
        Waiting,
    ),
    responses(
        (status = 200, body = ClusterBody, description = "the member was removed"),
        (status = 404, description = "`not-found`: there is no such member"),
        (status = 409, description = "`conflict`: another change is in progress"),
        (status = 422, description = "`unprocessable`: the cluster would have no quorum afterwards"),
    ),
)]
pub(crate) async fn remove(
    context: RequestContext,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, HttpError> {
    let (operation, _) = read_operation(&context, request).await?;
    let change = MemberChange::Remove { id: path_id(&id)? };
    Ok(Json(members::change(&operation, change, false).await?).into_response())
}

/// Replace the members
///
/// Replaces the whole list of members in one change. While it is in progress, decisions need a
/// majority of the old voters and a majority of the new ones (joint consensus). New voters must
/// have been added as learners and be caught up.
#[utoipa::path(
    put, path = "/v1/cluster/members", operation_id = "replaceMembers", tag = "cluster",
    params(Waiting),
    request_body = MemberSet,
    responses(
        (status = 200, body = ClusterBody, description = "the members were replaced"),
        (status = 409, description = "`conflict`: another change is in progress"),
        (status = 422, description = "`unprocessable`: a voter is not caught up or does not respond at its new address, or the cluster would have no quorum afterwards"),
    ),
)]
pub(crate) async fn replace(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (operation, body) = read_operation(&context, request).await?;
    let MemberSet { members, force } = json_body::json(&body)?;
    let mut wanted: Vec<(NodeId, String, bool)> = Vec::new();
    for member in members {
        let id = node_id(member.id)?;
        if wanted.iter().any(|(other, ..)| *other == id) {
            return Err(ApiError::BadRequest(format!("member {} is listed twice", id.0)).into());
        }
        wanted.push((
            id,
            members::checked_url(&context, &member.url)?,
            member.role != Some(MemberRole::Learner),
        ));
    }
    let change = MemberChange::Replace { members: wanted };
    Ok(Json(members::change(&operation, change, force).await?).into_response())
}

/// Admit node IDs
///
/// With `cluster.automatic`, a node whose ID was removed stays out until this request admits it.
/// With `"only":true`, all other members are removed in one change. The request is safe to retry,
/// and does not wait for the admitted nodes.
#[utoipa::path(
    post, path = "/v1/cluster/admitted", operation_id = "admitMembers", tag = "cluster",
    params(Waiting),
    request_body = AdmittedIds,
    responses(
        (status = 200, body = ClusterBody, description = "done"),
        (status = 409, description = "`conflict`: another change is in progress"),
        (status = 422, description = "`unprocessable`: the cluster would have no quorum afterwards"),
    ),
)]
pub(crate) async fn admit(
    context: RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (operation, body) = read_operation(&context, request).await?;
    let AdmittedIds { ids, only } = json_body::json(&body)?;
    if ids.is_empty() {
        return Err(ApiError::BadRequest("ids: expected at least one node ID".into()).into());
    }
    let ids = ids.into_iter().map(node_id).collect::<Result<_, _>>()?;
    Ok(Json(auto_join::admit(&operation, ids, only).await?).into_response())
}

/// A request for admission
///
/// A node with `cluster.automatic` asks to join, or to replace the member with its ID.
#[utoipa::path(
    post, path = "/v1/raft/admit", operation_id = "raftAdmit", tag = "raft (internal)",
    params(Waiting),
    request_body(content = Object, content_type = "application/json"),
    responses(
        (status = 200, body = Object, content_type = "application/json", description = "the members, and the reason if the node is not admitted"),
        (status = 409, description = "`conflict`: the URL belongs to another member, or another change is in progress"),
        (status = 422, description = "`unprocessable`: the cluster would have no quorum afterwards"),
        (status = 503, description = "`no-leader`"),
    ),
)]
pub(crate) async fn answer_applicant(
    context: RequestContext,
    request: Request,
) -> Result<Json<JoinResponse>, HttpError> {
    let (operation, body) =
        operator::read(Operation::of_peer(&context)?, &context, request).await?;
    let mut applicant: Applicant = json_body::json(&body)?;
    node_id(applicant.id)?;
    applicant.url = members::checked_url(&context, &applicant.url)?;
    Ok(Json(auto_join::answer(&operation, applicant).await?))
}

fn path_id(text: &str) -> Result<NodeId, ApiError> {
    let id = text.parse().map_err(|_| {
        ApiError::BadRequest(format!("{text:?} is not a node id; expected an integer"))
    })?;
    node_id(id)
}

fn node_id(id: u64) -> Result<NodeId, ApiError> {
    if id == 0 {
        return Err(ApiError::BadRequest("0 is reserved; node ids start at 1".into()));
    }
    Ok(NodeId(id))
}

fn parse_incarnation(text: &str) -> Result<u64, ApiError> {
    u64::from_str_radix(text, 16)
        .map_err(|_| ApiError::BadRequest("an incarnation must be 16 hexadecimal digits".into()))
}
