//! Stores that clients must authenticate once the settings of all members require it, and clears
//! that once all have `auth.optional`.

use std::time::Duration;

use tokio::time::timeout;

use super::members::MemberAuthRequest;
use super::update;
use crate::peer_requests::ask_others;
use crate::{ApiError, RequestContext};
use credentials::auth::Requirement;
use replica::node::Consistency;

/// How often the leader asks the members while its own settings differ from the stored value.
const INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn maintain(context: &RequestContext) {
    let mut changes = context.access.changes();
    let mut was_overruled = false;
    loop {
        let (own, stored) = {
            let access = changes.borrow_and_update();
            (access.requirement(), access.accounts().required)
        };
        let is_overruled = stored && own != Requirement::Required;
        if is_overruled && !was_overruled {
            telemetry::log!(
                WARN,
                "the cluster requires authentication, although this node's settings do not; set \
                 auth.required, or end it with `mmapctl auth disable` or auth.optional on all members"
            );
        }
        was_overruled = is_overruled;
        if Requirement::agreed([Some(own)]) != Some(!stored) {
            drop(changes.changed().await);
            continue;
        }
        if context.handle.status().leader == Some(context.handle.id())
            && let Err(error) = reconcile(context).await
        {
            telemetry::log!(DEBUG, error = error.detail(), "cannot store the requirement yet");
        }
        drop(timeout(INTERVAL, changes.changed()).await);
    }
}

async fn reconcile(context: &RequestContext) -> Result<(), ApiError> {
    let timeout = context.config.limits.request_timeout;
    context.handle.view(Consistency::Linearizable, timeout).await?;
    let before = context.access.current();
    let others = ask_others(context, MemberAuthRequest).await;
    let responses = others.responses.iter().map(|it| Some(it.requirement));
    let members = responses.chain(others.failures.iter().map(|_| None));
    let Some(required) = Requirement::agreed(members.chain([Some(before.requirement())])) else {
        return Ok(());
    };
    let changed = update(&context.handle, timeout, |accounts| {
        // Responses from before a change must not undo it.
        let is_current = context.access.current().accounts_version() == before.accounts_version();
        Ok(is_current && std::mem::replace(&mut accounts.required, required) != required)
    });
    if changed.await? {
        telemetry::log!(INFO, required, "stored whether the cluster requires authentication");
    }
    Ok(())
}
