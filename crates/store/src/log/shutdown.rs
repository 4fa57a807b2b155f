//! Records a clean shutdown.

use super::Log;
use super::segment::MARK_SPACE;
use crate::error::{StoreError, is_no_space};

impl Log {
    /// Durably records a clean shutdown and the commit index. The next recovery then treats any
    /// damage as corruption instead of a torn write.
    ///
    /// # Errors
    /// `Io`: the process must exit.
    pub fn mark_clean(&mut self) -> Result<(), StoreError> {
        assert!(self.syncing.is_none() && !self.has_staged(), "everything is durable");
        self.record_commit()?;
        self.hard.saved.clean = true;
        self.note_durable();
        self.hard.save()
    }

    /// Makes the commit index durable. Entries are committed after their batch is written, so this
    /// takes another batch. Does nothing if that needs a new segment and none can be created.
    fn record_commit(&mut self) -> Result<(), StoreError> {
        if self.commit <= self.written_commit {
            return Ok(());
        }
        let next = self.reader.lock().last().next();
        match self.ensure_space(next, MARK_SPACE) {
            Err(error) if is_no_space(&error) || error.is_about_path() => return Ok(()),
            result => result?,
        }
        let (map, offset, len) = self.write_mark()?.expect("the segment has room for a mark");
        map.sync(offset, len)?;
        self.synced = self.position();
        Ok(())
    }
}
