//! Lists and changes the cluster settings, and compares the members' own values.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::catalog::{self, Rows};
use super::context::RequestContext;
use super::error::ApiError;
use super::operation::Operation;
use super::peer_requests::{OwnSettingsRequest, ask_others};
use super::reads::{ReadOptions, Reader};
use super::{audit, backup_probe, backups};
use api::settings::{MemberSetting, Setting, SettingChanges, SettingSource, Settings};
use credentials::auth::Permission;
use credentials::pki::Hosts;
use replica::node::{Consistency, Handle, wall_ms};
use settings::Backup;
use settings::cluster::{EXTRA_HOSTS, Stored, decode, extra_hosts_in, has_secret, is_usable};
use state::{ClusterEvent, EventKind, Table, View};

/// Replaces a value that contains a secret.
pub(crate) const HIDDEN: &str = "(a secret)";
/// A longer `backup.interval` would come close to disabling backups.
const OPERATOR_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The members of a cluster that is starting need a moment to respond.
const FIRST_COMPARISON: Duration = Duration::from_secs(2);
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);

/// The settings about which the members' own values disagreed at the last comparison.
#[derive(Debug, Default)]
pub(crate) struct Disagreements(Mutex<Compared>);

#[derive(Debug, Default)]
struct Compared {
    differing: BTreeSet<String>,
    /// Those without a stored value, which the log has named.
    logged: BTreeSet<String>,
}

impl Disagreements {
    fn lock(&self) -> MutexGuard<'_, Compared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, listing: &[Setting]) {
        let mut compared = self.lock();
        let differing = listing.iter().filter(|setting| !setting.members.is_empty());
        compared.differing = differing.map(|setting| setting.name.clone()).collect();
        let logged = std::mem::take(&mut compared.logged);
        for Setting { name, members, .. } in listing.iter().filter(|setting| setting.differs()) {
            compared.logged.insert(name.clone());
            if !logged.contains(name) {
                let values: Vec<_> = members.iter().map(|it| (it.id, &it.value)).collect();
                telemetry::log!(
                    WARN,
                    setting = %name,
                    members = ?values,
                    "members disagree about a cluster setting; store it with `mmapctl settings set`"
                );
            }
        }
    }
}

/// Whether to raise the alarm `settings-differ`. Storing a value clears it at once.
pub(crate) fn differ(context: &RequestContext) -> bool {
    let is_unset = |name: &String| {
        let view = context.handle.stale_view();
        view.catalog_row(Table::Settings, name.as_bytes()).is_ok_and(|row| row.is_none())
    };
    context.disagreements.lock().differing.iter().any(is_unset)
}

/// Compares the members' own values periodically.
pub async fn compare_members(context: RequestContext) {
    sleep(FIRST_COMPARISON).await;
    loop {
        if context.handle.is_initialized()
            && let Ok(stored) = stored_locally(&context)
        {
            compare(&context, &stored).await;
        }
        sleep(COMPARE_INTERVAL).await;
    }
}

fn stored_locally(context: &RequestContext) -> Result<Stored, ApiError> {
    Ok(decode(&context.handle.local_view()?.catalog(Table::Settings)?.rows))
}

/// `None` if the cluster stores no value for `tls.extra_hosts`.
pub fn stored_extra_hosts(view: &View) -> Result<Option<Hosts>, ApiError> {
    let row = view.catalog_row(Table::Settings, EXTRA_HOSTS.as_bytes())?;
    Ok(row.and_then(|row| str::from_utf8(row).ok()).map(extra_hosts_in))
}

/// Whether `tls.extra_hosts` has this host, which may have a port.
pub fn is_extra_host(context: &RequestContext, host: &str) -> bool {
    // A managed certificate keeps the extra hosts while the database is empty or behind.
    let is_certified = || {
        let identity = context.certificates.now();
        identity.is_some_and(|identity| identity.is_for(&format!("https://{host}")))
    };
    context.handle.has_extra_host(host) || (context.config.tls.managed && is_certified())
}

/// Stores a value that the caller has validated and authorized.
pub async fn store(
    handle: &Handle,
    name: &str,
    text: &str,
    timeout: Duration,
) -> Result<(), ApiError> {
    update(handle, "", timeout, |rows| {
        rows.insert(name.to_owned().into(), text.to_owned().into());
        Ok(())
    })
    .await
}

/// Stores the backup settings that `next` adds to `current`. The caller has tested them.
pub(crate) async fn store_tested(
    operation: &Operation<'_>,
    current: &Stored,
    next: &Stored,
) -> Result<(), ApiError> {
    let config = &operation.context.config;
    update(&operation.context.handle, operation.author(), operation.time_left(), |rows| {
        let found = config.with_stored(&decode(rows)).backup;
        if [current, next].iter().all(|it| config.with_stored(it).backup != found) {
            return Err(changed_meanwhile());
        }
        let added = next.iter().filter(|(name, _)| !current.contains_key(*name));
        rows.extend(added.map(|(name, text)| (name.clone().into(), text.clone().into())));
        Ok(())
    })
    .await
}

fn changed_meanwhile() -> ApiError {
    let why = "another request changed the backup settings meanwhile; review them and retry";
    ApiError::Conflict(why.into())
}

async fn update<T>(
    handle: &Handle,
    author: &str,
    timeout: Duration,
    change: impl FnMut(&mut Rows) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    catalog::update_with_event(handle, Table::Settings, timeout, change, |old, new| {
        let detail = describe_difference(&decode(old), &decode(new));
        Some(ClusterEvent::new(EventKind::SettingsChanged, wall_ms(), author, &detail))
    })
    .await
}

fn describe_difference(old: &Stored, new: &Stored) -> String {
    let show = |text: &String| if has_secret(text) { HIDDEN.into() } else { format!("{text:?}") };
    let describe = |name: &String| {
        let was = old.get(name).map(|text| format!(" (was {})", show(text))).unwrap_or_default();
        match new.get(name) {
            Some(text) => format!("set {name} to {}{was}", show(text)),
            None => format!("unset {name}{was}"),
        }
    };
    let names: BTreeSet<_> = old.keys().chain(new.keys()).collect();
    let changed = names.into_iter().filter(|name| old.get(*name) != new.get(*name));
    changed.map(describe).collect::<Vec<_>>().join(", ")
}

/// The values that this node was started with, regardless of what the cluster stores.
pub fn own(context: &RequestContext) -> Settings {
    let setting = |(name, value): (String, String)| Setting {
        source: context.origins.get(&name).copied().unwrap_or_default(),
        name,
        value: if has_secret(&value) { HIDDEN.into() } else { value },
        members: Vec::new(),
    };
    let settings = context.config.cluster_values().into_iter().map(setting).collect();
    Settings { node: context.handle.id(), settings, missing: Vec::new(), ignored: Vec::new() }
}

pub async fn list(
    context: &RequestContext,
    reader: &Reader,
    options: ReadOptions,
) -> Result<Settings, ApiError> {
    let stored = decode(&reader.view(context, options).await?.catalog(Table::Settings)?.rows);
    Ok(compare(context, &stored).await)
}

/// Combines the stored values with every member's own, and updates the alarm.
async fn compare(context: &RequestContext, stored: &Stored) -> Settings {
    let mut listing = own(context);
    let others = ask_others(context, OwnSettingsRequest).await;
    listing.missing = others.missing();
    let mut members = others.responses;
    members.push(listing.clone());
    members.sort_by_key(|member| member.node);

    let ignored = stored.iter().filter(|(name, text)| !is_usable(name, text));
    listing.ignored = ignored.map(|(name, _)| name.clone()).collect();
    let effective = context.config.with_stored(stored).cluster_values();
    let in_use = used_by_archive(context);
    for setting in &mut listing.settings {
        let own_value = |member: &Settings| {
            let Setting { value, source, .. } = member.get(&setting.name)?;
            Some(MemberSetting { id: member.node, value: value.clone(), source: *source })
        };
        let values: Vec<_> = members.iter().filter_map(own_value).collect();
        if values.iter().any(|it| it.value != setting.value) {
            setting.members = values;
        }
        if stored.contains_key(&setting.name) && !listing.ignored.contains(&setting.name) {
            setting.value.clone_from(&effective[&setting.name]);
            setting.source = SettingSource::Cluster;
        } else if let Some(value) = in_use.get(&setting.name)
            && !is_equivalent(value, &setting.value)
        {
            setting.value.clone_from(value);
            setting.source = SettingSource::Archive;
        }
    }
    context.disagreements.record(&listing.settings);
    listing
}

/// The destination and recipients, which the archive's record supplies where files do not.
fn used_by_archive(context: &RequestContext) -> Stored {
    let Some(target) = context.backup_threads.target() else { return Stored::new() };
    let mut values = target.access;
    values.insert("backup.url".into(), target.url);
    values.insert("backup.encrypt_to".into(), target.recipients);
    values
}

/// Ignores a trailing slash, and the order of a list.
fn is_equivalent(a: &str, b: &str) -> bool {
    fn items(text: &str) -> BTreeSet<&str> {
        text.trim().trim_end_matches('/').split([',', ' ']).filter(|it| !it.is_empty()).collect()
    }
    items(a) == items(b)
}

/// Stores and removes values atomically. Returns the new listing.
pub async fn change(
    operation: &Operation<'_>,
    changes: &SettingChanges,
) -> Result<Settings, ApiError> {
    let context = operation.context;
    let handle = &context.handle;
    audit::describe(context, "change", || "settings".into());
    let options = ReadOptions::new(Consistency::Linearizable, operation.time_left());
    let rows = operation.reader().view(context, options).await?.catalog(Table::Settings)?.rows;
    let checked = plan(operation, &rows, changes)?;
    // Checking the destination does not count against the request's timeout.
    let timeout = operation.time_left();
    let changes_backups = changes.keys().any(|name| name.starts_with("backup."));
    if changes_backups {
        backup_probe::check_change(context, changes, &checked.stored).await?;
    }
    let stored = update(handle, operation.author(), timeout, |rows| {
        let Plan { stored, next_backup } = plan(operation, rows, changes)?;
        if changes_backups && next_backup != checked.next_backup {
            return Err(changed_meanwhile());
        }
        for (name, text) in changes {
            rows.remove(name.as_bytes());
            rows.extend(text.clone().map(|text| (Bytes::from(name.clone()), Bytes::from(text))));
        }
        Ok(stored)
    })
    .await?;
    if changes.contains_key("backup.url") {
        // An error would claim that the settings are unchanged. The advice just stays.
        drop(backups::confirm_url(handle, timeout).await);
    }
    context.backup_threads.wake();
    Ok(compare(context, &stored).await)
}

/// The result of a valid and authorized change.
struct Plan {
    stored: Stored,
    next_backup: Backup,
}

fn plan(
    operation: &Operation<'_>,
    rows: &Rows,
    changes: &SettingChanges,
) -> Result<Plan, ApiError> {
    let context = operation.context;
    operation.reader().check(context)?;
    let current = decode(rows);
    let stored = context.config.change_stored(&current, changes);
    let stored = stored.map_err(|error| ApiError::Unprocessable(error.to_string()))?;
    // Only valid changes are known to have no secret.
    audit::describe(context, "change", || describe(changes));
    let backup = context.config.with_stored(&current).backup;
    let next_backup = context.config.with_stored(&stored).backup;
    let exposes_backups = |(name, text): &(&String, &Option<String>)| match name.as_str() {
        "backup.full_interval" | "backup.verify_interval" | "backup.log_retain" => false,
        "backup.interval" => next_backup.interval > backup.interval.max(OPERATOR_INTERVAL_MAX),
        // Without a stored value, another member's shorter one may apply.
        "backup.retention" => text.is_none() || next_backup.retention < backup.retention,
        name => name.starts_with("backup."),
    };
    if let Some((name, _)) = changes.iter().find(exposes_backups) {
        context.precheck(&Permission::administer()).map_err(|error| {
            let ApiError::Forbidden(why) = error else { return error };
            ApiError::Forbidden(format!("{why}; this change to {name} needs all permissions"))
        })?;
    }
    check_witness_stays(context, &current, &stored)?;
    Ok(Plan { stored, next_backup })
}

/// Rejects a move of the archive while it holds a witness. The nodes would apply the change at different
/// times, and use different stores meanwhile.
fn check_witness_stays(
    context: &RequestContext,
    current: &Stored,
    next: &Stored,
) -> Result<(), ApiError> {
    if context.handle.status().witness.is_none() {
        return Ok(());
    }
    let in_use = used_by_archive(context);
    let is_moved = |name: &&str| {
        let used = in_use.get(*name).map_or("", String::as_str);
        let text = next.get(*name);
        text != current.get(*name) && !text.is_some_and(|text| is_equivalent(text, used))
    };
    match ["backup.url", "backup.endpoint"].into_iter().find(is_moved) {
        Some(name) => Err(ApiError::Unprocessable(format!(
            "backups cannot be moved or disabled while they hold the witness, and this would change \
             {name}; run `mmapctl witness disable` first"
        ))),
        None => Ok(()),
    }
}

fn describe(changes: &SettingChanges) -> String {
    let change = |(name, text): (&String, &Option<String>)| match text {
        Some(text) => format!("{name} = {text:?}"),
        None => format!("{name} unset"),
    };
    format!("settings {}", changes.iter().map(change).collect::<Vec<_>>().join(", "))
}
