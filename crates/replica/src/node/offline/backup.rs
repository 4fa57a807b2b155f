//! Makes a backup from the files of a node that is not running, for `mmapd backup`. The result has
//! the format of `GET /v1/backup`.

use std::path::Path;
use std::sync::Arc;

use super::survey::Survey;
use crate::node::backup::Backup;
use store::StoreError;
use store::disk::LinuxDisk;

impl Survey {
    /// Makes a backup of the state after [`Self::last`]. It is read from a new database at `draft`,
    /// which the caller has to remove in any case.
    pub fn backup(&self, draft: &Path) -> Result<Backup, StoreError> {
        if !self.has_log {
            return Err(StoreError::Corrupt {
                file: self.options.path.display().to_string(),
                what: "log and database",
                offset: 0,
                why: "the database exists, but the log does not".into(),
            });
        }
        let mut db = self.copy(Arc::new(LinuxDisk::new(None)), draft, self.last.index)?;
        let empty = || super::absent(&self.options.path, "nothing was ever written to it");
        Ok(Backup::new(self.identity.cluster, db.pin().ok_or_else(empty)?, &self.view))
    }
}
