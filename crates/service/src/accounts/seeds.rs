//! Stores the first administrator from `auth.admin_token` and `auth.root_password`.

use std::time::Duration;

use super::{decode, update};
use crate::error::ApiError;
use crate::resources::Resources;
use credentials::auth::{AdminSecrets, AppliedSecrets};
use replica::node::{Consistency, Handle};
use replica::tasks;
use state::Table;

const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Applies the secret files at startup and after each reload. The node is not ready until those
/// from its startup work on it.
pub async fn seed(handle: Handle, resources: Resources) {
    let mut reloads = resources.admin_secrets.subscribe();
    loop {
        let secrets = reloads.borrow_and_update().clone();
        if !secrets.is_empty() {
            tokio::select! {
                () = apply_with_retries(&handle, &secrets, &resources) => {}
                _ = reloads.changed() => continue,
            }
        }
        resources.administrator_obstacle.set(None);
        drop(reloads.changed().await);
    }
}

/// Applies the secrets that the cluster has not applied yet, and retries until there is a quorum.
async fn apply_with_retries(handle: &Handle, secrets: &AdminSecrets, resources: &Resources) {
    let obstacle = &resources.administrator_obstacle;
    let mut logged = String::new();
    while let Err(error) = apply(handle, secrets).await {
        let why = format!("the administrator is not stored yet: {}", error.detail());
        if obstacle.get().is_some() {
            obstacle.set(Some(why.clone()));
        }
        if why != logged {
            telemetry::log!(WARN, %why, "the secret files are not applied yet");
            logged = why;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn apply(handle: &Handle, secrets: &AdminSecrets) -> Result<(), ApiError> {
    loop {
        let view = handle.view(Consistency::Linearizable, TIMEOUT).await?;
        let applied = decode(&view.catalog(Table::Accounts)?.rows)?.seeds;
        drop(view);
        let hashed = tasks::spawn_blocking({
            let secrets = secrets.clone();
            let applied = applied.clone();
            move || secrets.pending(&applied)
        });
        let pending = hashed.await.map_err(|_| ApiError::shutting_down())??;
        if !pending.new.is_empty() {
            let is_stored = update(handle, TIMEOUT, |accounts| {
                // Another node may have been faster.
                let is_first = accounts.seeds == applied;
                if is_first {
                    if applied == AppliedSecrets::default() {
                        accounts.required = true;
                    }
                    accounts.apply_seeds(&pending);
                }
                Ok(is_first)
            });
            if !is_stored.await? {
                continue;
            }
        }
        for setting in &pending.new {
            telemetry::log!(INFO, %setting, "stored an administrator's secret from its file");
        }
        for setting in &pending.outdated {
            telemetry::log!(WARN, %setting, "ignoring the file, whose secret was replaced");
        }
        return Ok(());
    }
}
