//! Requests and responses for cluster settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// New values by the name of their setting, written as in an environment variable. `None` removes
/// the stored value.
pub type SettingChanges = BTreeMap<String, Option<String>>;

/// The settings that must agree on all members.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "node": 1,
    "settings": [{"name": "storage.quota", "value": "8GiB", "source": "cluster", "members": []}],
    "missing": [],
    "ignored": []
})))]
pub struct Settings {
    /// The member that responded.
    pub node: u64,
    /// Ordered by name.
    pub settings: Vec<Setting>,
    /// The members whose own values are unknown, because they are unreachable.
    pub missing: Vec<u64>,
    /// The stored settings that this member does not know or cannot parse.
    pub ignored: Vec<String>,
}

impl Settings {
    /// The setting with this name, such as `storage.quota`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.settings.iter().find(|setting| setting.name == name)
    }
}

/// One cluster setting.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Setting {
    /// Its section and key, such as `storage.quota`.
    pub name: String,
    /// The value in use on the responding member.
    pub value: String,
    /// Where that value comes from.
    pub source: SettingSource,
    /// Each member's own value, if they are not all equal. A stored value overrides them.
    pub members: Vec<MemberSetting>,
}

impl Setting {
    /// Whether the members use different values, which raises the alarm `settings-differ`.
    #[must_use]
    pub fn differs(&self) -> bool {
        self.source != SettingSource::Cluster && !self.members.is_empty()
    }
}

/// The value that a member was started with.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MemberSetting {
    /// The member's ID.
    pub id: u64,
    /// Its own value.
    pub value: String,
    /// Where that value comes from.
    pub source: SettingSource,
}

/// Where the value of a setting comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum SettingSource {
    /// The cluster stores it.
    Cluster,
    /// The archive was begun with it, and the members' files have not agreed on another value.
    Archive,
    /// A config file of the node.
    File,
    /// An environment variable of the node.
    Environment,
    /// A flag of the node.
    Flag,
    /// Nothing sets it.
    #[default]
    Default,
}

impl SettingSource {
    /// The name in JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Archive => "archive",
            Self::File => "file",
            Self::Environment => "environment",
            Self::Flag => "flag",
            Self::Default => "default",
        }
    }
}

/// Asks a member to test the backup destination that these settings name.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "settings": {"backup.url": "s3://backups/mmapd"}, "node": 1,
    "object": "probes/7-5f0c1e7a9b3d4c2e8a6f0b1d2c3e4f50"
})))]
pub struct BackupProbe {
    /// All stored settings, as they would be after the change.
    pub settings: BTreeMap<String, String>,
    /// The member that asks.
    pub node: u64,
    /// The object that it has written.
    pub object: String,
}

/// A member's result of a test in which two nodes create the same objects at once.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "errors": [null, "the object already exists"]
})))]
pub struct RaceResult {
    /// For each object, why the member did not create it, or `null` if it did.
    pub errors: Vec<Option<String>>,
}
