//! The status of continuous backups.

use serde::{Deserialize, Serialize};

/// What a cluster's archive can restore, and how current it is.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "url": "s3://backups/mmapd/5f0c1e7a9b3d4c2e8a6f0b1d2c3e4f50",
    "ranges": [{
        "from_revision": 4, "to_revision": 90,
        "from": "2026-12-26T08:00:00.000Z", "to": "2026-12-26T14:05:00.000Z"
    }],
    "full": [{"revision": 4, "at": "2026-12-26T08:00:00.000Z", "bytes": 20480, "encrypted": false}],
    "log_bytes": 9200, "corrupt": [], "lag_ms": 0, "error": null,
    "uploaded_revision": 90, "checked_at": "2026-12-26T14:05:10.000Z",
    "verified": {"at": "2026-12-26T14:00:00.000Z", "hash_only": false}
})))]
pub struct BackupsBody {
    /// This cluster's archive, for `restore --from`. `null` if continuous backups are disabled.
    pub url: Option<String>,
    /// The URL of the S3-compatible service, if the settings name one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The bucket's region, if the settings name one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// The public keys that new objects are encrypted to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub encrypt_to: Vec<String>,
    /// The restorable ranges, oldest first. There is a gap between any two.
    pub ranges: Vec<BackupRange>,
    /// The full backups, oldest first.
    pub full: Vec<FullBackup>,
    /// The size of the archived log.
    pub log_bytes: u64,
    /// Objects that failed verification. `ranges` does not rely on them.
    pub corrupt: Vec<String>,
    /// Set if two clusters have written to this archive: the last revision that both have. Later
    /// points cannot be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork_revision: Option<u64>,
    /// The maximum age of a write that cannot be restored yet.
    pub lag_ms: Option<u64>,
    /// When the leader last listed the archive, in RFC 3339. `ranges` is what it found then, plus
    /// what it has uploaded since.
    #[serde(default)]
    pub checked_at: Option<String>,
    /// The leader's last successful verification.
    pub verified: Option<BackupVerification>,
    /// Why backups are failing, if they are.
    pub error: Option<String>,
    /// A problem that endangers no backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Members retain their log after this revision. `null` while the leader cannot upload.
    #[serde(default)]
    pub uploaded_revision: Option<u64>,
    /// The name of the newest log object. Followers look for it, to show that they share the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_log_object: Option<String>,
    /// The `after_revision` of the last request for a full backup that the leader has acted on. If
    /// `full` has no later revision, the attempt failed with `error`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempted_after: Option<u64>,
}

impl BackupsBody {
    /// The error if no upload has failed, but recent writes cannot be restored yet.
    #[doc(hidden)]
    pub const BEHIND: &str = "uploads are more than a minute behind";
}

/// The archives of all clusters at this cluster's backup URL.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "archives": [{
        "url": "s3://backups/mmapd/5f0c1e7a9b3d4c2e8a6f0b1d2c3e4f50", "name": "production",
        "relation": "own", "sibling": false, "last_revision": 90, "has_backup": true, "latest": true
    }],
    "checked_at": "2026-12-26T14:05:10.000Z", "error": null
})))]
#[non_exhaustive]
pub struct Archives {
    /// The archives, in the order of their last revisions.
    pub archives: Vec<ClusterArchive>,
    /// When the leader last listed them, in RFC 3339. `null` if it has no recent listing.
    pub checked_at: Option<String>,
    /// Why the leader cannot list them, if it cannot.
    pub error: Option<String>,
}

/// One cluster's archive.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ClusterArchive {
    /// The URL for `restore --from`, which ends with the cluster's ID.
    pub url: String,
    /// That cluster's `cluster.name`. `null` if the archive does not record it.
    pub name: Option<String>,
    /// How that cluster is related to this one.
    pub relation: ArchiveRelation,
    /// Whether another recovery of a predecessor created that cluster. Its relation is then `other`.
    #[serde(default)]
    pub sibling: bool,
    /// The newest revision in the archive.
    pub last_revision: u64,
    /// Whether a full backup was completed.
    pub has_backup: bool,
    /// Whether an automatic restore would take this archive. If several have it set, the restore waits.
    pub latest: bool,
}

/// How an archive's cluster is related to this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ArchiveRelation {
    /// It is this cluster.
    Own,
    /// This cluster was restored from it, directly or through others.
    Predecessor,
    /// It was restored from this cluster, under the same name.
    Successor,
    /// Any other cluster.
    #[default]
    #[serde(other)]
    Other,
}

/// One member's own backup settings, and whether it can use the archive.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "node": 2, "url": "s3://backups/mmapd", "encrypt_to": "", "error": null
})))]
pub struct NodeBackups {
    /// The member's ID.
    pub node: u64,
    /// `backup.url` in its configuration.
    pub url: String,
    /// `backup.encrypt_to` in its configuration.
    pub encrypt_to: String,
    /// Why it raises the `backup` alarm, if it does.
    pub error: Option<String>,
}

/// A request for a full backup, which the leader now takes.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"after_revision": 90})))]
pub struct BackupRequested {
    /// The request is fulfilled once `GET /v1/backups` lists a full backup of a later revision.
    pub after_revision: u64,
}

/// A range in which every revision can be restored.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BackupRange {
    /// The first revision.
    pub from_revision: u64,
    /// The last revision. It also counts log entries that changed no key.
    pub to_revision: u64,
    /// The earliest time, in RFC 3339.
    pub from: String,
    /// The time of the last archived write or full backup.
    pub to: String,
}

/// A full backup in the archive.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct FullBackup {
    /// The last log entry that it includes.
    pub revision: u64,
    /// When it began, in RFC 3339.
    pub at: String,
    /// Its stored size.
    pub bytes: u64,
    /// Whether restoring it needs a private key.
    pub encrypted: bool,
}

/// A read-back of the newest full backup and the log after it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BackupVerification {
    /// When it finished, in RFC 3339.
    pub at: String,
    /// Whether only hashes were checked, because nodes cannot decrypt the backup.
    pub hash_only: bool,
}
