//! Keeps a node alive after its files were deleted, replaced or hidden by a mount.
//!
//! The open files may then be the only copy, so the process must not exit. A restart would not find
//! what it writes, so it must not promise anything either:
//!
//! * It accepts no new entries or snapshots, and neither votes nor campaigns.
//! * A leader offers its leadership to each voter in turn (`leadership`). It stays until one accepts, because only
//!   a leader can confirm reads.
//! * Checkpoints continue in the open file, because backups need them.
//!
//! The node resumes if the paths lead to its files again.

use std::path::PathBuf;

use super::Core;
use crate::write::{Unavailable, WriteError};
use raft::message::Message;
use store::StoreError;

#[derive(Debug, Default)]
pub(super) struct Displacement {
    /// This node has dropped a leader's entries.
    is_behind: bool,
    /// The log could not create its next segment, so the staged entries wait.
    is_log_blocked: bool,
}

impl<W> Core<W> {
    pub(super) fn is_displaced(&self) -> bool {
        self.displacement.is_some()
    }

    /// Takes a result of [`store::Disk::displaced`].
    pub(super) fn set_displaced(&mut self, path: Option<PathBuf>) {
        if path.is_some() == self.is_displaced() {
            return;
        }
        self.displacement = path.is_some().then(Displacement::default);
        match path {
            Some(path) => telemetry::log!(
                ERROR,
                ?path,
                "data files were deleted, replaced or hidden by a mount; this process may have the \
                 only copy, so run `mmapctl health` before you stop it"
            ),
            None => telemetry::log!(INFO, "the data files are back in place; resuming"),
        }
    }

    /// Examines the paths now, before a rare step that must not rely on the last periodic check.
    pub(super) fn check_displaced(&mut self) -> bool {
        self.set_displaced(self.disk.displaced());
        self.is_displaced()
    }

    /// Suspends log writes if displaced files explain `error`, and returns whether they do.
    pub(super) fn block_log_if_displaced(&mut self, error: &StoreError) -> bool {
        if !error.is_about_path() || !self.check_displaced() {
            return false;
        }
        self.displacement.get_or_insert_default().is_log_blocked = true;
        true
    }

    pub(super) fn is_log_blocked(&self) -> bool {
        self.displacement.as_ref().is_some_and(|it| it.is_log_blocked)
    }

    /// Whether this is a follower that cannot reach a read index any more.
    pub(super) fn lags_while_displaced(&self) -> bool {
        self.displacement.as_ref().is_some_and(|it| it.is_behind || it.is_log_blocked)
            && !self.raft.is_leader()
    }

    /// Whether to drop a message that asks this node for a promise.
    pub(super) fn drops_while_displaced(&mut self, message: &Message) -> bool {
        if matches!(message, Message::TimeoutNow) {
            // The leader may be handing over because all nodes have just lost their files.
            return self.check_displaced();
        }
        let Some(displacement) = &mut self.displacement else { return false };
        if let Message::Append { prev, entries, .. } = message {
            displacement.is_behind |= entries.last > self.raft.last().index;
            return entries.last > prev.index;
        }
        matches!(message, Message::PreVote { .. } | Message::Vote { .. })
    }

    /// The response of a displaced leader to a write. Writes wait for the next leader until every voter
    /// has had an offer.
    pub(super) fn displaced_write_error(&self) -> Option<WriteError> {
        if !self.is_displaced() || !self.raft.is_leader() {
            return None;
        }
        Some(if self.has_no_target() {
            WriteError::Unavailable(Unavailable::FilesDisplaced)
        } else {
            WriteError::NotLeader(None)
        })
    }
}
