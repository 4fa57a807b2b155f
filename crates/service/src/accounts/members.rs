//! Compares this node's accounts and tokens file with those of the other members.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::RequestContext;
use crate::peer_requests::{AuthStatusRequest, ask_others};
use api::accounts::AuthStatus;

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

/// Leaves out members that are unreachable or run an older release.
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
pub async fn compare_tokens_files(context: RequestContext) {
    let mut reloads = context.access.changes();
    loop {
        drop(timeout(COMPARE_INTERVAL, reloads.changed()).await);
        let (own, mut members) = (status(&context).tokens_file, Vec::new());
        if own.is_some() {
            members.extend(
                others(&context).await.iter().filter(|it| it.tokens_file != own).map(|it| it.node),
            );
        }
        let differ = !members.is_empty();
        if !context.tokens_differ.swap(differ, Ordering::Relaxed) && differ {
            telemetry::log!(WARN, ?members, "other members have a different tokens file, or none");
        }
    }
}
