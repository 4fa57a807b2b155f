//! What the other members know: their accounts, tokens files, settings, and the last uses of tokens.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::FetchReport;
use crate::RequestContext;
use crate::peer_requests::{AuthStatusRequest, PeerRequest, ask_others};
use api::accounts::AuthStatus;
use credentials::auth::{LastUses, Requirement};

/// How long a change waits for the other members to apply it.
const SPREAD_WAIT: Duration = Duration::from_millis(300);
const SPREAD_POLL: Duration = Duration::from_millis(10);
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);
/// Enough to tell files apart.
const DIGEST_DIGITS: usize = 16;

pub fn status(context: &RequestContext) -> AuthStatus {
    let access = context.access.current();
    AuthStatus {
        node: context.handle.id(),
        enabled: access.is_enabled(),
        required: access.is_required(),
        version: access.accounts_version(),
        tokens_file: access.file_digest().map(|it| it.to_string()[..DIGEST_DIGITS].to_owned()),
    }
}

/// What a member has only in its settings and memory.
#[derive(Debug, Deserialize, Serialize)]
pub struct MemberAuth {
    node: u64,
    cluster_id: String,
    pub(super) requirement: Requirement,
    #[serde(flatten)]
    activity: AuthActivity,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct AuthActivity {
    pub last_uses: LastUses,
    /// Uses before this time may have been forgotten in a restart.
    #[serde(default)]
    pub(crate) since_ms: u64,
    /// By issuer name.
    pub fetches: BTreeMap<String, FetchReport>,
}

pub fn member_auth(context: &RequestContext) -> MemberAuth {
    let access = context.access.current();
    MemberAuth {
        node: context.handle.id(),
        cluster_id: context.handle.status().cluster_id.clone(),
        requirement: access.requirement(),
        activity: AuthActivity {
            last_uses: access.last_uses(),
            since_ms: context.started_ms,
            fetches: context.key_fetches.reports(),
        },
    }
}

pub(super) struct MemberAuthRequest;

impl PeerRequest for MemberAuthRequest {
    type Response = MemberAuth;

    fn path(&self) -> String {
        "/v1/raft/auth".into()
    }

    fn is_from(response: &MemberAuth, id: u64, cluster_id: &str) -> bool {
        response.node == id && response.cluster_id == cluster_id
    }
}

/// The activity on all members that respond.
pub async fn activity(context: &RequestContext) -> AuthActivity {
    let mut all = member_auth(context).activity;
    for MemberAuth { activity, .. } in ask_others(context, MemberAuthRequest).await.responses {
        all.last_uses.merge(activity.last_uses);
        all.since_ms = all.since_ms.max(activity.since_ms);
        all.fetches.extend(activity.fetches);
    }
    all
}

/// Leaves out members that are unreachable.
async fn others(context: &RequestContext) -> Vec<AuthStatus> {
    ask_others(context, AuthStatusRequest).await.responses
}

/// Gives the other members a moment to apply a change, so that a new permission works on all of
/// them at once. Revocations do not rely on this.
pub(super) async fn wait_for_others(context: &RequestContext) {
    let version = context.access.current().accounts_version();
    let applied = async {
        while others(context).await.iter().any(|it| it.version < version) {
            sleep(SPREAD_POLL).await;
        }
    };
    timeout(SPREAD_WAIT, applied).await.unwrap_or_default();
}

/// Maintains the alarm `tokens-differ`, periodically and after each reload. Only nodes with a tokens
/// file raise it.
pub(super) async fn compare_tokens_files(context: &RequestContext) {
    let mut reloads = context.access.changes();
    loop {
        drop(timeout(COMPARE_INTERVAL, reloads.changed()).await);
        let (own, mut members) = (status(context).tokens_file, Vec::new());
        if own.is_some() {
            members.extend(
                others(context).await.iter().filter(|it| it.tokens_file != own).map(|it| it.node),
            );
        }
        let differ = !members.is_empty();
        if !context.tokens_differ.swap(differ, Ordering::Relaxed) && differ {
            telemetry::log!(WARN, ?members, "other members have a different tokens file, or none");
        }
    }
}
