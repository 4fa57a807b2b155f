//! Cluster settings: those that must agree on all members.
//!
//! The cluster stores each as text, written as in an environment variable. A stored value takes
//! precedence over a node's own files, variables and flags, even if it is empty.

use std::collections::BTreeMap;

use serde::Deserialize as _;
use serde_json::Value;

use super::check::{check_backup, check_extra_hosts, check_storage};
use super::{Config, ConfigError, Loaded, listed};
use api::settings::{SettingChanges, SettingSource};
use api::text::bare;
use credentials::auth::is_secret;
use credentials::pki::{Hosts, certifiable_host};

pub const EXTRA_HOSTS: &str = "tls.extra_hosts";
/// Every TLS handshake carries all of them.
pub const EXTRA_HOSTS_MAX: usize = 100;

/// The stored values, by the name of their setting.
pub type Stored = BTreeMap<String, String>;

/// Where a node's own value of each cluster setting comes from.
pub type Origins = BTreeMap<String, SettingSource>;

/// How similar a name must be to a misspelt one to be suggested, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.6;

/// Whether a setting is a cluster setting. A path never is, because it describes one machine.
pub(super) fn is_declared(name: &str) -> bool {
    let is_path = || Config::default().paths().iter().any(|(path, _)| *path == name);
    match name {
        "backup.instance_credentials" | "backup.restore" | "backup.restore_from" => false,
        EXTRA_HOSTS
        | "storage.quota"
        | "storage.lease_bytes"
        | "storage.history"
        | "storage.history_bytes"
        | "storage.history_age"
        | "storage.auto_compaction" => true,
        _ => name.starts_with("backup.") && !is_path(),
    }
}

/// Parses one entry of `tls.extra_hosts`.
///
/// # Errors
/// What is expected instead.
pub fn parse_extra_host(text: &str) -> Result<String, &'static str> {
    certifiable_host(text.trim()).ok_or(
        "expected a DNS name or an IP address without scheme, port or wildcard, such as kv.example",
    )
}

/// The valid entries in a value of `tls.extra_hosts`.
#[must_use]
pub fn extra_hosts_in(text: &str) -> Hosts {
    listed(bare(text)).filter_map(certifiable_host).collect()
}

/// Converts the rows of the cluster's table. It omits those that are not text.
#[must_use]
pub fn decode<B: AsRef<[u8]>>(rows: &BTreeMap<B, B>) -> Stored {
    let text = |bytes: &B| str::from_utf8(bytes.as_ref()).ok().map(str::to_owned);
    rows.iter().filter_map(|(name, value)| Some((text(name)?, text(value)?))).collect()
}

/// Whether this binary knows a stored setting and can parse its value.
#[must_use]
pub fn is_usable(name: &str, text: &str) -> bool {
    is_declared(name) && Config::default().with(name, text).is_ok()
}

/// Whether a value has a private key, a token, or a URL with credentials.
#[must_use]
pub fn has_secret(text: &str) -> bool {
    let has_password = text.split_once('@').is_some_and(|(before, _)| before.contains(':'));
    has_password
        || text.contains("://") && text.contains('?')
        || text.to_uppercase().contains("AGE-SECRET-KEY")
        || is_secret(&text.replace(['\n', '\r'], " "))
}

impl Config {
    /// These settings with the stored values in place of the node's own. Values that this binary
    /// does not know or cannot parse are ignored.
    #[must_use]
    pub fn with_stored(&self, stored: &Stored) -> Self {
        let known = stored.iter().filter(|(name, _)| is_declared(name) && !self.overrides(name));
        known.fold(self.clone(), |config, (name, text)| config.with(name, text).unwrap_or(config))
    }

    /// Whether the node's own value takes precedence over a stored one. Empty nodes with automatic
    /// membership look for the archive at their own URL, so that is where backups must go.
    #[must_use]
    pub fn overrides(&self, name: &str) -> bool {
        matches!(name, "backup.url" | "backup.endpoint")
            && self.cluster.automatic
            && !self.backup.url.is_empty()
    }

    /// Whether this value would lead to another archive than the one that empty nodes look for.
    fn hides_archive(&self, name: &str, text: &str) -> bool {
        let own = match name {
            "backup.url" => &self.backup.url,
            "backup.endpoint" => &self.backup.endpoint,
            _ => return false,
        };
        self.cluster.automatic && bare(text).trim_end_matches('/') != own.trim_end_matches('/')
    }

    /// The value of each cluster setting. Equal values have equal text.
    #[must_use]
    pub fn cluster_values(&self) -> BTreeMap<String, String> {
        let mut values = self.values();
        values.retain(|name, _| is_declared(name));
        values
    }

    /// Validates `changes` like the settings in a file, and returns `stored` with them applied.
    ///
    /// # Errors
    /// The first mistake. The message never quotes a secret.
    pub fn change_stored(
        &self,
        stored: &Stored,
        changes: &SettingChanges,
    ) -> Result<Stored, ConfigError> {
        let mut next = stored.clone();
        for (name, text) in changes {
            match text {
                Some(text) => {
                    self.check_value(name, text)?;
                    next.insert(name.clone(), text.clone());
                }
                // A setting that only a newer release knows can be removed too.
                None if next.remove(name).is_some() => {}
                None => check_name(name)?,
            }
        }
        let loaded = Loaded::with_changes(self.with_stored(&next), changes.keys());
        // A stored quota that exceeds this node's memory map must not block other changes.
        if matches!(changes.get("storage.quota"), Some(Some(_))) {
            check_storage(&loaded).map_err(without_origin)?;
        }
        if changes.keys().any(|name| name.starts_with("backup.")) {
            check_backup(&loaded).map_err(without_origin)?;
        }
        if matches!(changes.get(EXTRA_HOSTS), Some(Some(_))) {
            check_extra_hosts(&loaded).map_err(without_origin)?;
        }
        Ok(next)
    }

    fn check_value(&self, name: &str, text: &str) -> Result<(), ConfigError> {
        check_name(name)?;
        let problem = if has_secret(text) {
            "the value looks like a private key or has credentials, and secrets are never stored; \
             use the public key that `age-keygen -y` prints, and backup.credentials on each node"
                .to_owned()
        } else if bare(text).contains(char::is_control) {
            "the value has a control character, such as a line break; remove it".to_owned()
        } else if self.hides_archive(name, text) {
            let verb = if bare(text).is_empty() { "remove it from" } else { "set it in" };
            format!(
                "with cluster.automatic, empty nodes must find the archive without stored \
                 settings; first {verb} every node's configuration"
            )
        } else if let Err(error) = self.with(name, text) {
            error.to_string()
        } else {
            return Ok(());
        };
        Err(ConfigError(format!("{name}: {problem}")))
    }

    /// These settings with one cluster setting replaced.
    fn with(&self, name: &str, text: &str) -> Result<Self, serde_json::Error> {
        let mut portable = Self {
            storage: self.storage.clone(),
            backup: self.backup.clone(),
            tls: self.tls.clone(),
            ..Self::default()
        };
        // A path need not be UTF-8.
        for (_, path) in portable.paths_mut() {
            path.clear();
        }
        let mut tree = serde_json::to_value(portable)?;
        let (section, key) = name.split_once('.').unwrap_or((name, ""));
        tree[section][key] = Value::from(bare(text));
        let Self { storage, backup, tls, .. } = Self::deserialize(tree)?;
        let mut changed = Self { storage, backup, tls, ..self.clone() };
        for ((_, path), (_, own)) in changed.paths_mut().into_iter().zip(self.paths()) {
            own.clone_into(path);
        }
        Ok(changed)
    }
}

impl Loaded {
    /// Where the value of each cluster setting comes from.
    #[must_use]
    pub fn cluster_origins(&self) -> Origins {
        let source = |name: &str| match self.origin(name) {
            "default" => SettingSource::Default,
            origin if origin.starts_with("MMAPD_") => SettingSource::Environment,
            origin if origin.starts_with("--") => SettingSource::Flag,
            _ => SettingSource::File,
        };
        self.config.cluster_values().keys().map(|name| (name.clone(), source(name))).collect()
    }
}

fn without_origin(ConfigError(message): ConfigError) -> ConfigError {
    ConfigError(message.split_once(": ").map_or(&*message, |(_, rest)| rest).to_owned())
}

fn check_name(name: &str) -> Result<(), ConfigError> {
    let all = Config::default().values();
    if all.contains_key(name) {
        let why = "is not a cluster setting; set it in each node's config file";
        return if is_declared(name) { Ok(()) } else { Err(ConfigError(format!("{name} {why}"))) };
    }
    let is_name = name.len() <= 64
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    // Other text may be a misplaced value.
    if !is_name || has_secret(name) {
        return Err(ConfigError("a setting's name has the form section.key".into()));
    }
    let similarity = |known: &str| {
        let key = known.split_once('.').map_or(known, |(_, key)| key);
        let to = |text| strsim::normalized_damerau_levenshtein(&name.to_lowercase(), text);
        to(known).max(to(key))
    };
    let scored = all.keys().map(|known| (similarity(known), is_declared(known), known));
    let best = scored.max_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
    let remedy = match best {
        Some((score, _, known)) if score >= SIMILARITY_MIN => format!("did you mean {known}?"),
        Some(_) | None => "see `mmapctl settings list`".to_owned(),
    };
    Err(ConfigError(format!("there is no setting {name:?}; {remedy}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(rows: &[(&str, &str)]) -> Stored {
        rows.iter().map(|(name, text)| ((*name).into(), (*text).into())).collect()
    }

    #[test]
    fn every_cluster_setting_can_be_stored_as_it_is_listed() {
        let config = Config::default();
        let values = config.cluster_values();
        let changes = values.iter().map(|(name, text)| (name.clone(), Some(text.clone())));
        assert_eq!(config.change_stored(&Stored::new(), &changes.collect()).as_ref(), Ok(&values));
        assert_eq!(config.with_stored(&values), config);
    }

    #[test]
    fn only_usable_values_replace_those_of_the_node() {
        let mut own = Config::default();
        own.backup.url = "/archive".into();
        own.backup.credentials = "keys".into();
        let rows = stored(&[
            ("backup.url", ""),
            ("storage.history", "7"),
            ("storage.auto_compaction", "off"),
            ("storage.quota", "plenty"),
            ("backup.future", "1"),
            ("backup.credentials", "other"),
            ("storage.segment", "1MiB"),
        ]);
        let mut expected = own.clone();
        expected.backup.url.clear();
        expected.storage.history = 7;
        expected.storage.auto_compaction = false;
        assert_eq!(own.with_stored(&rows), expected);
        assert_eq!(rows.iter().filter(|(name, text)| is_usable(name, text)).count(), 3);

        let removal = SettingChanges::from([("backup.future".into(), None)]);
        assert_eq!(own.change_stored(&rows, &removal).map(|next| next.len()), Ok(rows.len() - 1));
    }
}
