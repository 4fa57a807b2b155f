//! Disk space that is reserved for when the disk fills up.
//!
//! A full disk must not stop the node, and deletes must still work. But a delete needs space for
//! its log entry and for the pages that the next checkpoint writes. A ballast file therefore holds
//! some space, and is removed when a checkpoint or the log runs out.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Disk, parent};
use crate::error::{StoreError, is_no_space};

/// The largest initial reserve, and the step in which it is extended.
const MOST: u64 = 32 << 20;
/// The reserve takes at most 1/`PART` of the disk.
const PART: u64 = 8;

/// A ballast file that holds disk space.
#[derive(Debug)]
pub struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Reserve {
    /// The reserve at `path`. It occupies nothing before [`Reserve::hold`].
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        Self { disk, path }
    }

    /// The size of the reserve, or `None` if the disk size is unknown.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        self.disk.total_bytes(&parent(&self.path)).map(|total| (total / PART).min(MOST))
    }

    /// Allocates the reserve. Returns `false` if the disk is too full: twice the reserve must be
    /// free, so that newly freed space is not taken away immediately. A disk of unknown size needs
    /// no reserve.
    ///
    /// # Errors
    /// `Io`, except for a full disk.
    pub fn hold(&self) -> Result<bool, StoreError> {
        let dir = parent(&self.path);
        let (Some(len), Some(free)) = (self.bytes(), self.disk.free_bytes(&dir)) else {
            return Ok(true);
        };
        // Reuse the file of an earlier process, which may be only partly allocated.
        let is_there = self.is_there(&dir)?;
        if !is_there && free < 2 * len {
            return Ok(false);
        }
        match self.disk.occupy(&self.path, len) {
            Err(error) if is_no_space(&error) => {
                self.give_up()?;
                Ok(false)
            }
            occupied => occupied.map(|()| true),
        }
    }

    /// The size to which a reserve should be extended for checkpoints of `checkpoint_bytes`, or 0.
    #[must_use]
    pub fn extension_for(checkpoint_bytes: u64) -> u64 {
        let len = (checkpoint_bytes / 3 * 4).next_multiple_of(MOST);
        if len > MOST { len } else { 0 }
    }

    /// Extends a held reserve to `len`. Returns `false` unless that is a small part of the free space.
    pub fn extend(&self, len: u64) -> bool {
        self.disk.free_bytes(&parent(&self.path)).is_some_and(|free| len <= free / PART)
            && self.disk.occupy(&self.path, len).is_ok()
    }

    /// Releases the reserve. Returns `false` if there was none.
    pub fn give_up(&self) -> Result<bool, StoreError> {
        let is_there = self.is_there(&parent(&self.path))?;
        if is_there {
            self.disk.remove(&self.path)?;
        }
        Ok(is_there)
    }

    fn is_there(&self, dir: &Path) -> Result<bool, StoreError> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        Ok(self.disk.list(dir)?.iter().any(|found| *found == name))
    }
}
