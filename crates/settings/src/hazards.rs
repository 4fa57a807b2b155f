//! Settings that are valid, but with which a node would lose or expose data.

use std::path::Path;

use api::text::bare;

use super::load::variable_of;
use super::{Loaded, Sources};

/// Stands for `--config` among the settings of [`INEFFECTIVE`].
const CONFIG_FILE: &str = "--config";
/// The database of the image and the Debian package, which their users have not chosen.
const PACKAGED_DB: &str = "/var/lib/mmapd/db.mmapd";

/// Variables that have no effect, with the setting that their author meant.
const INEFFECTIVE: [(&str, &str); 10] = [
    ("MMAPD_AUDIT", "log.audit"),
    ("MMAPD_CONFIG", CONFIG_FILE),
    ("MMAPD_CONFIG_FILE", CONFIG_FILE),
    ("MMAPD_DATA_DIR", "storage.db"),
    ("MMAPD_DB", "storage.db"),
    ("MMAPD_DB_PATH", "storage.db"),
    ("MMAPD_ENCRYPT_TO", "backup.encrypt_to"),
    ("MMAPD_HOLD_UPGRADE", "cluster.hold_upgrade"),
    ("MMAPD_JOIN", "cluster.join"),
    ("MMAPD_TOKENS", "auth.tokens"),
];

/// The first such mistake.
pub(super) fn find(loaded: &Loaded, sources: &Sources) -> Option<String> {
    ineffective_variable(loaded, sources).or_else(|| unnamed_members(loaded, sources))
}

/// Whether [`find`] judges this variable, so that it needs no warning.
pub(super) fn checks(name: &str) -> bool {
    meant_setting(name).is_some()
}

/// Also recognizes these names, and the settings' real variables, in lower case.
fn meant_setting(name: &str) -> Option<&'static str> {
    let upper = name.to_uppercase();
    let found = INEFFECTIVE.into_iter().find(|(ineffective, key)| {
        upper == *ineffective || (upper != name && upper == variable_of(key))
    });
    found.map(|(_, key)| key)
}

/// Whether the node gets from elsewhere what a variable with this `value` was meant to set.
fn is_given(key: &str, value: &str, loaded: &Loaded, sources: &Sources) -> bool {
    let db = &loaded.config.storage.db;
    match key {
        CONFIG_FILE => !sources.files.is_empty(),
        "storage.db" => {
            let is_there = std::path::absolute(db).is_ok_and(|db| db.starts_with(value));
            is_there || (loaded.is_explicit(key) && db != Path::new(PACKAGED_DB))
        }
        "cluster.join" => {
            [key, "cluster.peers", "cluster.id"].iter().any(|key| loaded.is_explicit(key))
        }
        _ => loaded.is_explicit(key),
    }
}

fn ineffective_variable(loaded: &Loaded, sources: &Sources) -> Option<String> {
    sources.env.iter().find_map(|(name, value)| {
        let (key, value) = (meant_setting(name)?, bare(value));
        if value.is_empty() || is_given(key, value, loaded, sources) {
            return None;
        }
        let remedy = match key {
            CONFIG_FILE => "name the file with --config".to_owned(),
            _ => format!("set {}", variable_of(key)),
        };
        // Removal comes first, because a node that has run so far has its data at the default paths.
        Some(format!(
            "environment variable {name} has no effect: remove it to keep this node as it is, or \
             {remedy} to apply its value"
        ))
    })
}

/// `mmapd etcd` is exempt, because etcd trusts all certificates of its peers' CA too.
fn unnamed_members(loaded: &Loaded, sources: &Sources) -> Option<String> {
    let tls = &loaded.config.tls;
    let is_etcd = sources.flags.iter().any(|flag| flag.name == super::etcd::flags::MODE);
    let admits_all = !tls.ca.as_os_str().is_empty() && tls.node_names().is_empty();
    (admits_all && !tls.managed && !is_etcd).then(|| {
        "tls.names: without it, every certificate of tls.ca is a member and has full access; list a \
         common name or DNS name of every member's certificate, not only this node's"
            .to_owned()
    })
}
