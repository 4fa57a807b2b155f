//! The file `<db>.restored`, which describes a restore until the cluster has recorded its event.
//!
//! The event cannot be in the restored database: nodes restore a backup independently, perhaps with
//! different releases, and must get identical states. The note names the incarnation of the restored
//! data, so one that a failed restore left behind is ignored.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use credentials::auth::RestoredAccess;
use raft::types::ClusterId;
use store::disk::beside;
use store::disk::marker::{read_marker, write_marker};
use store::{Disk, StoreError};

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RestoreNote {
    pub(crate) incarnation: u64,
    /// The command or setting that caused the restore.
    pub author: String,
    /// The cluster that was backed up.
    #[serde(with = "engine::bootstrap::cluster_number")]
    pub source: ClusterId,
    /// The source's last restored entry.
    pub revision: u64,
    /// The time of the restored state, in Unix milliseconds. A backup file has none.
    pub point_ms: Option<u64>,
    #[serde(default)]
    pub details: RestoreDetails,
}

/// What releases before 0.6.0 do not record.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct RestoreDetails {
    /// The source's last archived entry, if the data came from its archive.
    pub archived: Option<u64>,
    pub archive_url: Option<String>,
    /// The accounts are those of an earlier point, without the access that was revoked since.
    pub has_earlier_accounts: bool,
    pub access: RestoredAccess,
    /// The cluster replaces its source, instead of being a copy of it.
    pub is_recovery: bool,
    /// The value of `cluster.recover` that was carried out.
    pub recover_setting: Option<String>,
}

impl RestoreNote {
    fn path(db: &Path) -> PathBuf {
        beside(db, "restored")
    }

    pub(crate) fn save(&self, disk: &dyn Disk, db: &Path) -> Result<(), StoreError> {
        write_marker(disk, &Self::path(db), &serde_json::to_vec(self).expect("plain data"))
    }

    pub(crate) fn load(
        disk: &dyn Disk,
        db: &Path,
        incarnation: u64,
    ) -> Result<Option<Self>, StoreError> {
        let bytes = read_marker(disk, &Self::path(db))?;
        let note = bytes.and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        Ok(note.filter(|note| note.incarnation == incarnation))
    }

    pub(crate) fn delete(disk: &dyn Disk, db: &Path) -> Result<(), StoreError> {
        disk.remove(&Self::path(db))
    }
}
