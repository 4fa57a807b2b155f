//! Records a clean shutdown.

use super::Log;
use super::segment::MARK_SPACE;
use crate::error::{StoreError, is_no_space};

impl Log {
    /// Durably records a clean shutdown and the commit index. The next recovery then treats any
    /// damage as corruption instead of a torn write.
    ///
    /// # Errors
    /// `Io`. The next recovery then treats the shutdown as a crash.
    pub fn mark_clean(&mut self) -> Result<(), StoreError> {
        assert!(self.syncing.is_none() && !self.has_staged(), "everything is durable");
        match self.record_commit() {
            Err(error) if is_no_space(&error) || error.is_about_path() => {}
            recorded => recorded?,
        }
        if let Some(active) = &mut self.active {
            active.clear_leftovers()?;
        }
        self.hard.saved.clean = true;
        self.note_durable();
        self.save_hard_state().inspect_err(|_| self.hard.saved.clean = false)
    }

    /// Makes the commit index durable. Entries are committed after their batch is written, so this
    /// takes another batch.
    fn record_commit(&mut self) -> Result<(), StoreError> {
        if self.commit <= self.written_commit {
            return Ok(());
        }
        let next = self.reader.lock().last().next();
        self.ensure_space(next, MARK_SPACE)?;
        self.write_mark()?.expect("the segment has room for a mark").sync()?;
        self.synced = self.position();
        Ok(())
    }
}
