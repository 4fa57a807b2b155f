//! The state of this node, and the cluster as it knows it.

use axum::Json;
use axum::extract::Request;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use utoipa_axum::routes;

use super::{handover, upgrade};
use crate::http::declared::Declared;
use crate::http::request::parameters::query;
use crate::http::request::{ApiError, Edge, Need, Verb};
use crate::node::{MemberStatus, NodeId, RELAYED, WaitsFor};
use api::answers::{ClusterBody, ClusterStatus, Leader, Member, Replaced, Role, StatusBody};
use state::{PREVIOUS_RULES, RULES};

pub(crate) fn routes() -> Vec<Declared> {
    vec![
        Declared::other(routes!(status)),
        Declared::other(routes!(cluster)),
        Declared::other(routes!(statuses)),
        Declared::other(routes!(leader, handover::hand_over)),
        Declared::other(routes!(upgrade::finalize)),
    ]
}

/// Status of this node
#[utoipa::path(
    get, path = "/v1/status", operation_id = "getStatus", tag = "cluster",
    responses(
        (status = 200, body = StatusBody, description = "this node"),
    ),
)]
pub(crate) async fn status(edge: Edge, request: Request) -> Result<Json<StatusBody>, ApiError> {
    edge.allow(&[Need::all(Verb::Observe)])?;
    query::<()>(request.uri())?;
    Ok(Json(own_status(&edge)))
}

/// Status of all members
///
/// The node asks each member for its `/v1/status`, and waits for one election time-out at most.
#[utoipa::path(
    get, path = "/v1/cluster/status", operation_id = "getClusterStatus", tag = "cluster",
    responses(
        (status = 200, body = ClusterStatus, description = "what the members say of themselves"),
    ),
)]
pub(crate) async fn statuses(
    edge: Edge,
    request: Request,
) -> Result<Json<ClusterStatus>, ApiError> {
    edge.allow(&[Need::all(Verb::Observe)])?;
    query::<()>(request.uri())?;
    let (mut members, missing) = edge.statuses_of_others().await;
    members.push(own_status(&edge));
    members.sort_by_key(|member| member.id);
    Ok(Json(ClusterStatus { members, missing }))
}

fn own_status(edge: &Edge) -> StatusBody {
    let status = edge.handle.status();
    StatusBody {
        id: edge.handle.id(),
        cluster_id: status.cluster_id.clone(),
        role: status.role.into(),
        term: status.term,
        leader: status.leader,
        commit_index: status.commit_index,
        applied_index: status.applied_index,
        revision: status.revision,
        last_log_index: status.last_log_index,
        first_log_index: status.first_log_index,
        log_size_bytes: status.log_size_bytes,
        db_size_bytes: status.db_size_bytes,
        db_live_bytes: status.db_live_bytes,
        keys: status.keys,
        alarms: edge.alarms(),
        replaced: status.replaced.iter().map(Replaced::from).collect(),
        version: api::VERSION.to_owned(),
        rules: status.rules,
        knows_rules: if status.upgrade_held { PREVIOUS_RULES.0 } else { RULES.0 },
        upgrade_held: status.upgrade_held,
        uptime_seconds: status.uptime_ms / 1000,
    }
}

impl Edge {
    /// Gets `path` from the other members that are wanted, from all at once. Returns their answers,
    /// and the ids of those without one. `is_from` notices another node at a member's address.
    pub(crate) async fn ask_others<T: DeserializeOwned>(
        &self,
        path: &str,
        is_wanted: impl Fn(u64) -> bool,
        is_from: impl Fn(&T, u64) -> bool,
    ) -> (Vec<T>, Vec<u64>) {
        let (status, timeout) = (self.handle.status(), self.config.raft.election_timeout);
        let mut asked = JoinSet::new();
        for member in status.members.iter().filter(|it| !it.is_self && is_wanted(it.id)) {
            let (id, handle, path) = (member.id, self.handle.clone(), path.to_owned());
            asked.spawn(async move {
                (id, handle.relay(NodeId(id), "GET", &path, Bytes::new(), timeout).await)
            });
        }
        let (mut answers, mut missing) = (Vec::new(), Vec::new());
        while let Some(Ok((id, answer))) = asked.join_next().await {
            let answer = answer.ok().and_then(|it| serde_json::from_slice(&it.body).ok());
            match answer.filter(|answer| is_from(answer, id)) {
                Some(answer) => answers.push(answer),
                None => missing.push(id),
            }
        }
        missing.sort_unstable();
        (answers, missing)
    }

    /// What the other members say of themselves, and the ids of those without an answer.
    pub(crate) async fn statuses_of_others(&self) -> (Vec<StatusBody>, Vec<u64>) {
        let own = self.handle.status();
        let is_from = |it: &StatusBody, id| it.id == id && it.cluster_id == own.cluster_id;
        self.ask_others("/v1/status", |_| true, is_from).await
    }

    /// The alarms of the node, and those about its service.
    pub(crate) fn alarms(&self) -> Vec<String> {
        let status = self.handle.status();
        let own = [
            ("quota", self.handle.within_quota().is_err()),
            ("audit", self.config.audit.problem().is_some()),
        ];
        let raised = own.into_iter().filter(|(_, raised)| *raised).map(|(name, _)| name.to_owned());
        raised.chain(status.alarms.iter().cloned()).collect()
    }
}

/// All members
#[utoipa::path(
    get, path = "/v1/cluster", operation_id = "getCluster", tag = "cluster",
    responses(
        (status = 200, body = ClusterBody, description = "the cluster as this node knows it"),
    ),
)]
pub(crate) async fn cluster(edge: Edge, request: Request) -> Result<Json<ClusterBody>, ApiError> {
    edge.allow(&[Need::all(Verb::Observe)])?;
    query::<()>(request.uri())?;
    let own = edge.cluster();
    let leader = own.leader.filter(|id| *id != own.node);
    let leader = leader.filter(|_| !request.headers().contains_key(RELAYED));
    let Some(leader) = leader else { return Ok(Json(own)) };
    // Only the leader knows how far the members are, and who answers.
    let timeout = edge.config.raft.election_timeout;
    let asked = edge.handle.relay(NodeId(leader), "GET", "/v1/cluster", Bytes::new(), timeout);
    let told = asked.await.ok().and_then(|answer| serde_json::from_slice(&answer.body).ok());
    Ok(Json(match told {
        Some(ClusterBody { node, leader: Some(leader), term, members, .. }) if node == leader => {
            ClusterBody { leader: Some(leader), told_by: node, term, members, ..own }
        }
        Some(_) | None => own,
    }))
}

impl Edge {
    /// The cluster as this node knows it.
    pub(crate) fn cluster(&self) -> ClusterBody {
        let edge = self;
        let status = edge.handle.status();
        let election_ms = edge.config.raft.election_timeout.as_millis();
        let answers = |member: &MemberStatus| match (member.is_self, status.leader) {
            (true, _) => Some(true),
            (false, Some(leader)) if leader == edge.handle.id() => {
                member.last_contact_ms.map(|ms| u128::from(ms) < election_ms)
            }
            (false, Some(leader)) => (member.id == leader).then_some(true),
            (false, None) => member.voter.then(|| !status.silent.contains(&member.id)),
        };
        let members = status.members.iter().map(|member| Member {
            id: member.id,
            url: member.url.clone(),
            role: match (member.is_self, member.leader, member.voter) {
                (true, ..) => status.role.into(),
                (false, true, _) => Role::Leader,
                (false, false, true) => Role::Follower,
                (false, false, false) => Role::Learner,
            },
            voter: member.voter,
            incarnation: member.incarnation.clone(),
            match_index: member.match_index,
            next_index: member.next_index,
            lag: member.lag,
            last_contact_ms: member.last_contact_ms,
            answers: answers(member),
            version: member.version.clone(),
            knows_rules: member.knows_rules,
            waits_for: member.waits_for.map(|it| match it {
                WaitsFor::Log => "log".to_owned(),
                WaitsFor::ThirdMember => "third-member".to_owned(),
            }),
        });
        ClusterBody {
            changing: status.joint,
            cluster_id: status.cluster_id.clone(),
            node: edge.handle.id(),
            term: status.term,
            leader: status.leader,
            rules: status.rules,
            told_by: edge.handle.id(),
            members: members.collect(),
        }
    }
}

/// Who leads
#[utoipa::path(
    get, path = "/v1/cluster/leader", operation_id = "getLeader", tag = "cluster",
    responses(
        (status = 200, body = Leader, description = "the leader that this node knows"),
        (status = 503, description = "`no-leader`"),
    ),
)]
pub(crate) async fn leader(edge: Edge, request: Request) -> Result<Json<Leader>, ApiError> {
    edge.allow(&[Need::all(Verb::Observe)])?;
    query::<()>(request.uri())?;
    let status = edge.handle.status();
    let member = status.members.iter().find(|member| Some(member.id) == status.leader);
    let member = member.ok_or(ApiError::NoLeader("this node knows no leader"))?;
    Ok(Json(Leader { id: member.id, url: member.url.clone(), term: status.term }))
}
