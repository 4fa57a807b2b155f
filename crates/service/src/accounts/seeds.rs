//! Stores the first administrator from `auth.admin_token` and `auth.root_password`.

use std::time::Duration;

use super::{decode, require_if_supported, update};
use crate::error::ApiError;
use crate::resources::Resources;
use credentials::auth::{AdminSecrets, AppliedSecrets};
use replica::node::{Consistency, Handle};
use replica::tasks;
use state::{Table, View, rules};

const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// An older version cannot record that a secret was applied, so a revoked one would return.
const NEEDS_UPGRADE: &str = "auth.admin_token and auth.root_password need feature version 7; \
                             upgrade all members, without cluster.hold_upgrade";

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
    let has_seeds = |view: &View| view.rules() >= rules::ACCOUNT_SEEDS;
    let mut logged = String::new();
    loop {
        let why = match apply(handle, secrets).await {
            Ok(true) => return,
            Ok(false) => {
                // A cluster that has other credentials must be able to finish its rolling upgrade.
                let access = resources.credentials.access.current();
                let is_locked = access.is_empty() && access.accounts_version() == 0;
                obstacle.set(is_locked.then(|| NEEDS_UPGRADE.to_owned()));
                if handle.until(TIMEOUT, has_seeds).await {
                    continue;
                }
                NEEDS_UPGRADE.to_owned()
            }
            Err(error) => {
                let why = format!("the administrator is not stored yet: {}", error.detail());
                if obstacle.get().is_some() {
                    obstacle.set(Some(why.clone()));
                }
                why
            }
        };
        if why != logged {
            telemetry::log!(WARN, %why, "the secret files are not applied yet");
            logged = why;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Returns `false` if the feature version is too old.
async fn apply(handle: &Handle, secrets: &AdminSecrets) -> Result<bool, ApiError> {
    loop {
        let view = handle.view(Consistency::Linearizable, TIMEOUT).await?;
        if view.rules() < rules::ACCOUNT_SEEDS {
            return Ok(false);
        }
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
                        require_if_supported(handle, accounts);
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
        return Ok(true);
    }
}
