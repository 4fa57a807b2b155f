//! Room on the disk that is kept for the time when everything else is full.
//!
//! A full disk must not end a node, and deleting must still be possible. But a deletion is an entry
//! of the log, and the next checkpoint writes the pages that it changed. So a file without any
//! content occupies some room, and is removed when a checkpoint or the log finds none.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Disk, parent};
use crate::error::{StoreError, is_no_space};

/// The largest reserve.
const MOST: u64 = 32 << 20;
/// A small disk gives at most one `PART`th of itself.
const PART: u64 = 8;

/// A file that occupies room.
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

    /// How much room it occupies. `None`: the disk does not say how large it is.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        self.disk.total_bytes(&parent(&self.path)).map(|total| (total / PART).min(MOST))
    }

    /// Occupies the room. `false`: the disk is too full. It has to have twice as much, so that the
    /// room that somebody has just freed is not taken away at once. A disk that does not say how
    /// large it is needs no reserve.
    ///
    /// # Errors
    /// `Io`, except for a full disk.
    pub fn hold(&self) -> Result<bool, StoreError> {
        let dir = parent(&self.path);
        let (Some(len), Some(free)) = (self.bytes(), self.disk.free_bytes(&dir)) else {
            return Ok(true);
        };
        // What an earlier process occupied counts. It may be a part only.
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

    /// Frees the room. `false`: there was none.
    ///
    /// # Errors
    /// `Io`.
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
