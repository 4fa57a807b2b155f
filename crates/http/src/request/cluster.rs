//! Names the cluster in responses, and rejects requests that are meant for another one.
//!
//! Revisions, lease IDs and fencing tokens repeat in unrelated clusters. A restored cluster continues
//! the numbers of its predecessors, so it accepts theirs. A predecessor does not know that it was
//! restored elsewhere, so the client has to name it.

use std::sync::OnceLock;

use axum::http::{HeaderMap, HeaderName, HeaderValue};

use service::{ApiError, RequestContext};

const CLUSTER: HeaderName = HeaderName::from_static(api::headers::CLUSTER);
const RESTORED_FROM: HeaderName = HeaderName::from_static(api::headers::RESTORED_FROM);
static IF_CLUSTER: HeaderName = HeaderName::from_static(api::headers::IF_CLUSTER);
static UNLESS_CLUSTER: HeaderName = HeaderName::from_static(api::headers::UNLESS_CLUSTER);

const ID_DIGITS: usize = 32;
/// How many predecessors a response names.
const NAMED_MAX: usize = 4;

/// The cluster's ID and predecessors, which never change while a node runs.
pub(super) struct ClusterHeaders {
    id: HeaderValue,
    predecessors: OnceLock<Predecessors>,
}

struct Predecessors {
    ids: Vec<String>,
    header: Option<HeaderValue>,
}

impl ClusterHeaders {
    pub(super) fn new(context: &RequestContext) -> Self {
        let id = HeaderValue::try_from(context.node().cluster_id()).expect("hexadecimal digits");
        Self { id, predecessors: OnceLock::new() }
    }

    pub(super) fn add_to(&self, context: &RequestContext, response: &mut HeaderMap) {
        response.insert(CLUSTER, self.id.clone());
        if let Some(header) = self.predecessors(context).and_then(|it| it.header.clone()) {
            response.insert(RESTORED_FROM, header);
        }
    }

    pub(super) fn check(
        &self,
        context: &RequestContext,
        request: &HeaderMap,
    ) -> Result<(), ApiError> {
        // Most requests have neither header, and one pass is cheaper than two lookups.
        if !request.keys().any(|name| *name == IF_CLUSTER || *name == UNLESS_CLUSTER) {
            return Ok(());
        }
        let is_own = |id: &str| id.as_bytes().eq_ignore_ascii_case(self.id.as_bytes());
        let lists = request.get_all(&UNLESS_CLUSTER).iter();
        for id in lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b',')) {
            if is_own(parse_id(&UNLESS_CLUSTER, id)?) {
                return Err(ApiError::SupersededCluster);
            }
        }
        for id in request.get_all(&IF_CLUSTER) {
            let id = parse_id(&IF_CLUSTER, id.as_bytes())?;
            if is_own(id) {
                continue;
            }
            let predecessors = self.predecessors(context).ok_or(ApiError::NOT_INITIALIZED)?;
            if !predecessors.ids.iter().any(|it| it.eq_ignore_ascii_case(id)) {
                return Err(ApiError::OtherCluster(id.to_owned()));
            }
        }
        Ok(())
    }

    /// `None` until this node can read the cluster's state.
    fn predecessors(&self, context: &RequestContext) -> Option<&Predecessors> {
        self.predecessors.get().or_else(|| {
            let ids = context.node().restored_from()?;
            let named = ids[..ids.len().min(NAMED_MAX)].join(",");
            let header = HeaderValue::try_from(named).ok().filter(|it| !it.is_empty());
            Some(self.predecessors.get_or_init(|| Predecessors { ids, header }))
        })
    }
}

fn parse_id<'a>(header: &HeaderName, id: &'a [u8]) -> Result<&'a str, ApiError> {
    let is_id = |id: &&str| id.len() == ID_DIGITS && id.bytes().all(|it| it.is_ascii_hexdigit());
    str::from_utf8(id.trim_ascii()).ok().filter(is_id).ok_or_else(|| {
        ApiError::BadRequest(format!(
            "header {header}: expected a cluster ID of {ID_DIGITS} hexadecimal digits"
        ))
    })
}
