//! Requests for the status of other members. Each type knows its path and its response, and its
//! route must be served on the peer port.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use super::context::RequestContext;
use api::accounts::AuthStatus;
use api::answers::{Archives, BackupsBody, ClusterBody, LoadBody, StatusBody};
use api::health::Observations;
use api::quotas::Quotas;
use api::settings::Settings;
use api::usage::{TopOrder, TopReport};
use replica::node::NodeId;

pub trait PeerRequest: Sync {
    type Response: DeserializeOwned + Send;

    /// The path with its query.
    fn path(&self) -> String;

    /// Whether member `id` of this cluster sent the response, and not another node at its address.
    fn is_from(_response: &Self::Response, _id: u64, _cluster_id: &str) -> bool {
        true
    }
}

/// Why a member has not contributed a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("is unreachable")]
    Unreachable,
    /// For example an error, or the response of a release that lacks the route.
    #[error("sent an unexpected response with status {0}")]
    Undecodable(u16),
    #[error("has an address at which another node responds")]
    OtherNode,
}

#[derive(Debug)]
pub struct Responses<T> {
    pub responses: Vec<T>,
    /// Ordered by member.
    pub(crate) failures: Vec<(u64, Failure)>,
}

impl<T> Responses<T> {
    /// The members without a response.
    pub fn missing(&self) -> Vec<u64> {
        self.failures.iter().map(|(id, _)| *id).collect()
    }
}

/// Sends a request to one member.
pub async fn ask<R: PeerRequest>(
    context: &RequestContext,
    id: u64,
    request: &R,
) -> Result<R::Response, Failure> {
    ask_within(context, id, request, context.config.raft.election_timeout).await
}

/// Like [`ask`], with another timeout than the election timeout.
pub(crate) async fn ask_within<R: PeerRequest>(
    context: &RequestContext,
    id: u64,
    request: &R,
    timeout: Duration,
) -> Result<R::Response, Failure> {
    let path = request.path();
    let response = context.handle.relay(NodeId(id), "GET", &path, Bytes::new(), timeout).await;
    let response = response.map_err(|_| Failure::Unreachable)?;
    let decoded = serde_json::from_slice(&response.body);
    let decoded = decoded.map_err(|_| Failure::Undecodable(response.status))?;
    if !R::is_from(&decoded, id, &context.handle.status().cluster_id) {
        return Err(Failure::OtherNode);
    }
    Ok(decoded)
}

/// Sends a request to all other members in parallel.
pub async fn ask_others<R: PeerRequest>(
    context: &RequestContext,
    request: R,
) -> Responses<R::Response> {
    ask_selected(context, None, request).await
}

/// Like [`ask_others`], but with `only` it skips all members except that one.
pub async fn ask_selected<R: PeerRequest>(
    context: &RequestContext,
    only: Option<u64>,
    request: R,
) -> Responses<R::Response> {
    let status = context.handle.status();
    let others = status.members.iter().filter(|member| !member.is_self).map(|member| member.id);
    let mut ids: Vec<u64> = others.filter(|id| only.is_none_or(|only| only == *id)).collect();
    ids.sort_unstable();
    let results = join_all(ids.iter().map(|id| ask(context, *id, &request))).await;
    let mut all = Responses { responses: Vec::new(), failures: Vec::new() };
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(response) => all.responses.push(response),
            Err(failure) => all.failures.push((id, failure)),
        }
    }
    all
}

#[derive(Debug)]
pub struct StatusRequest;

impl PeerRequest for StatusRequest {
    type Response = StatusBody;

    fn path(&self) -> String {
        "/v1/status".into()
    }

    fn is_from(response: &StatusBody, id: u64, cluster_id: &str) -> bool {
        response.id == id && response.cluster_id == cluster_id
    }
}

/// A [`StatusRequest`] that needs several full-sized packets, but fits the lowest `limits.header_bytes`.
/// So does its response: see [`echo_padding`].
pub(super) struct PaddedStatusRequest;

impl PeerRequest for PaddedStatusRequest {
    type Response = StatusBody;

    fn path(&self) -> String {
        format!("{}?{}", StatusRequest.path(), "&".repeat(PADDING))
    }
}

const PADDING: usize = 7000;

/// The header that makes the response to a padded status request as large. A node whose own large packets
/// are lost could not report that itself.
#[must_use]
pub fn echo_padding(query: Option<&str>) -> Option<[(&'static str, String); 1]> {
    (query?.len() == PADDING).then(|| [("mmapd-padding", "&".repeat(PADDING))])
}

pub(super) struct ClusterRequest;

impl PeerRequest for ClusterRequest {
    type Response = ClusterBody;

    fn path(&self) -> String {
        "/v1/cluster".into()
    }
}

pub(super) struct ObservationsRequest;

impl PeerRequest for ObservationsRequest {
    type Response = Observations;

    fn path(&self) -> String {
        "/v1/cluster/health/node".into()
    }

    fn is_from(response: &Observations, id: u64, _: &str) -> bool {
        response.node == id
    }
}

pub(super) struct AuthStatusRequest;

impl PeerRequest for AuthStatusRequest {
    type Response = AuthStatus;

    fn path(&self) -> String {
        "/v1/auth".into()
    }

    fn is_from(response: &AuthStatus, id: u64, _: &str) -> bool {
        response.node == id
    }
}

#[derive(Debug)]
pub struct BackupsRequest;

impl PeerRequest for BackupsRequest {
    type Response = BackupsBody;

    fn path(&self) -> String {
        "/v1/backups".into()
    }
}

#[derive(Debug)]
pub struct ArchivesRequest;

impl PeerRequest for ArchivesRequest {
    type Response = Archives;

    fn path(&self) -> String {
        "/v1/backups/archives".into()
    }
}

/// The values of the cluster settings that a member was started with, regardless of stored ones.
#[derive(Debug)]
pub struct OwnSettingsRequest;

impl PeerRequest for OwnSettingsRequest {
    type Response = Settings;

    fn path(&self) -> String {
        "/v1/settings".into()
    }

    fn is_from(response: &Settings, id: u64, _: &str) -> bool {
        response.node == id
    }
}

pub(super) struct QuotasRequest;

impl PeerRequest for QuotasRequest {
    type Response = Quotas;

    fn path(&self) -> String {
        "/v1/quotas?consistency=stale".into()
    }
}

pub(super) struct TopRequest(pub(super) TopOrder);

impl PeerRequest for TopRequest {
    type Response = TopReport;

    fn path(&self) -> String {
        format!("/v1/cluster/top?limit=1000&sort={}", self.0.as_str())
    }

    fn is_from(response: &TopReport, id: u64, _: &str) -> bool {
        response.nodes == [id]
    }
}

#[derive(Debug)]
pub struct LoadRequest {
    pub last_seconds: u64,
}

impl PeerRequest for LoadRequest {
    type Response = LoadBody;

    fn path(&self) -> String {
        format!("/v1/cluster/load?last={}s&buckets=true", self.last_seconds)
    }

    fn is_from(response: &LoadBody, id: u64, _: &str) -> bool {
        response.nodes == [id]
    }
}
