//! The checks of a configuration that depend on this machine. They change nothing and contact
//! nothing, so they are safe beside a running node.

use std::net::{SocketAddr, UdpSocket};

use archive::Destination;

use super::managed::CONFIG_FILE;
use super::path_slips::{check_paths, check_shared_log};
use super::{audit, old_data, open_files};
use crate::exit::{Exit, Fatal};
use replica::node::bootstrap::{StartupAction, StartupError, startup_action};
use replica::node::{check_cluster_id, peek};
use settings::{Config, Storage, show_size};
use store::{Peeked, StoreError};

/// Both the start and `--check-config` run this, so add new checks here. Returns warnings.
pub(crate) fn check(config: &Config) -> Result<Vec<String>, Fatal> {
    audit::check(config)?;
    open_files::check(config)?;
    let about_paths = check_paths(config)?;
    store::refuse_foreign_files(&config.storage.db, &config.storage.log)?;
    old_data::check_hold(config)?;
    archive::check_settings(&config.backup).map_err(archive::Error::from)?;
    Ok(about_paths.into_iter().chain(warnings(config)).collect())
}

/// What the operator should correct in a configuration that passes [`check`].
fn warnings(config: &Config) -> Vec<String> {
    let backup = &config.backup;
    let lacks_identity = if backup.identity.as_os_str().is_empty() {
        !backup.encrypt_to.is_empty()
    } else {
        !backup.identity.is_file()
    };
    let identity = (backup.restore && lacks_identity).then(|| {
        "backup.identity names no file, so backup.restore cannot decrypt the archive".to_owned()
    });
    Destination::warning(&backup.url)
        .into_iter()
        .chain(identity)
        .chain(small_map(&config.storage))
        .chain(ignored_config_file(config))
        .collect()
}

/// `mmapd init` and a plain `mmapd` have the same default directory.
fn ignored_config_file(config: &Config) -> Option<String> {
    let dir = store::disk::parent(&config.storage.db);
    let file = dir.join(CONFIG_FILE);
    (!config.tls.is_on() && file.is_file() && dir.join("tls/roster.json").is_file()).then(|| {
        format!(
            "`mmapd init` or `join` has set up this data, but these settings lack its address and \
             TLS; start the node with `mmapd --config {}`",
            files::shell_word(&file)
        )
    })
}

/// A backup, a snapshot or a defragmentation keeps the old pages of all keys while they change.
fn small_map(storage: &Storage) -> Option<String> {
    let needed = storage.quota.saturating_mul(2).saturating_add(storage.history_bytes);
    (storage.map_max < needed).then(|| {
        format!(
            "storage.map_max is below twice storage.quota plus storage.history_bytes, and the node \
             exits if its database reaches it; raise it to {}",
            show_size(needed)
        )
    })
}

/// For `--check-config`: also finds the mistakes that the start only meets when it binds its ports
/// and opens its data. Returns warnings.
pub(crate) fn check_without_starting(config: &Config) -> Result<Vec<String>, Fatal> {
    let mut found = check(config)?;
    check_data(config)?;
    found.extend(old_data::warning(config));
    check_shared_log(config)?;
    // A running node logs this when it opens the archive, whose URL the cluster may store.
    let destination = Destination::new(&config.backup.url, &config.backup).ok();
    found.extend(destination.and_then(|it| it.proxy_warning()));
    found.extend(check_addresses(config)?);
    Ok(found)
}

/// Unreadable data is not an error here: the node may run as another user, or repair it.
fn check_data(config: &Config) -> Result<(), Fatal> {
    let action = match startup_action(&peek(config), config) {
        Err(StartupError::Store(_)) => return Ok(()),
        action => action?,
    };
    let db = &config.storage.db;
    let (StartupAction::Nothing, Some(Peeked { identity, .. })) =
        (action, store::peek_database(db))
    else {
        return Ok(());
    };
    if identity.node.0 != config.node.id {
        let found = format!("node {}", identity.node.0);
        let wanted = format!("node {}", config.node.id);
        let file = db.display().to_string();
        return Err(StoreError::Foreign { file, found, wanted, from_cluster_id: false }.into());
    }
    Ok(check_cluster_id(identity.cluster, config)?)
}

/// The addresses that a node binds besides `node.listen`, with their settings.
pub(crate) fn other_addresses(config: &Config) -> Vec<(&'static str, SocketAddr)> {
    let Config { node, clients, http, .. } = config;
    let mut all: Vec<_> = node.also_listen.iter().map(|it| ("node.also_listen", *it)).collect();
    all.extend(clients.listen.iter().map(|it| ("clients.listen", it.address)));
    all.extend(http.probe_listen.map(|it| ("http.probe_listen", it)));
    all.extend(http.probe_also_listen.iter().map(|it| ("http.probe_also_listen", *it)));
    all
}

/// A missing address is only a warning, because it may appear later or be another machine's.
fn check_addresses(config: &Config) -> Result<Vec<String>, Fatal> {
    let mut all = vec![("node.listen", config.node.listen)];
    all.extend(other_addresses(config));
    let mut warnings = Vec::new();
    for (at, &(key, address)) in all.iter().enumerate() {
        if let Some((other, _)) = all[..at].iter().find(|(_, it)| overlap(*it, address)) {
            let message = format!("{key}: {other} also listens on {address}; choose another port");
            return Err(Fatal { exit: Exit::Config, message });
        }
        let mut any_port = address;
        any_port.set_port(0);
        if let Err(error) = UdpSocket::bind(any_port) {
            warnings.push(format!("{key}: this machine cannot listen on {address} now: {error}"));
        }
    }
    Ok(warnings)
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let is_wildcard = a.ip().is_unspecified() || b.ip().is_unspecified();
    a.port() != 0 && a.port() == b.port() && (a == b || is_wildcard && a.is_ipv4() == b.is_ipv4())
}
