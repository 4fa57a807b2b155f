//! Cluster settings: those that must agree on all members.
//!
//! The cluster stores each as text, written as in an environment variable. A stored value takes
//! precedence over a node's own files, variables and flags, even if it is empty.

use std::collections::BTreeMap;

use serde::Deserialize as _;
use serde_json::Value;

use super::Config;
use super::spelling::bare;

/// The stored values, by the name of their setting.
pub type Stored = BTreeMap<String, String>;

/// Whether a setting is a cluster setting. A path never is, because it describes one machine.
fn is_declared(name: &str) -> bool {
    match name {
        "backup.instance_credentials" => false,
        "storage.quota"
        | "storage.history"
        | "storage.history_bytes"
        | "storage.history_age"
        | "storage.auto_compaction" => true,
        _ => {
            name.starts_with("backup.") && !Config::default().paths().iter().any(|it| it.0 == name)
        }
    }
}

/// Converts the rows of the cluster's table. It omits those that are not text.
#[must_use]
pub fn decode<B: AsRef<[u8]>>(rows: &BTreeMap<B, B>) -> Stored {
    let text = |bytes: &B| str::from_utf8(bytes.as_ref()).ok().map(str::to_owned);
    rows.iter().filter_map(|(name, value)| Some((text(name)?, text(value)?))).collect()
}

impl Config {
    /// These settings with the stored values in place of the node's own. Values that this binary
    /// does not know or cannot parse are ignored.
    #[must_use]
    pub fn with_stored(&self, stored: &Stored) -> Self {
        let known = stored.iter().filter(|(name, _)| is_declared(name));
        known.fold(self.clone(), |config, (name, text)| config.with(name, text).unwrap_or(config))
    }

    /// These settings with one value replaced.
    fn with(&self, name: &str, text: &str) -> Result<Self, serde_json::Error> {
        let mut tree = self.tree();
        let (section, key) = name.split_once('.').unwrap_or((name, ""));
        tree[section][key] = bare(text).into();
        let Self { storage, backup, .. } = Self::deserialize(tree)?;
        let mut changed = Self { storage, backup, ..self.clone() };
        for ((_, path), (_, own)) in changed.paths_mut().into_iter().zip(self.paths()) {
            own.clone_into(path);
        }
        Ok(changed)
    }

    /// The sections that have cluster settings, without the paths, which need not be UTF-8.
    fn tree(&self) -> Value {
        let mut config = self.clone();
        for (_, path) in config.paths_mut() {
            path.clear();
        }
        serde_json::json!({ "storage": config.storage, "backup": config.backup })
    }
}
