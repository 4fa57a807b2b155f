//! Operator requests: defragmentation, scrubs, backups, and finalizing an upgrade.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Handle;
use crate::node::backup::Backup;
use crate::node::restore_note::RestoreNote;
use crate::node::runtime::scrub::{ScrubError, ScrubRequest, Scrubbed};
use crate::node::runtime::task::{Task, Waiter};
use engine::{ArchiveLog, DefragError, Defragmented, Event};

/// How long a backup waits for a durable checkpoint, and how often it asks for one.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(30);
const CHECKPOINT_POLL: Duration = Duration::from_millis(5);

/// How often the request to finalize an upgrade is repeated, in case it was lost.
const FINALIZE_POLL: Duration = Duration::from_millis(200);

/// Why a defragmentation failed. The database is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefragRequestError {
    Refused(DefragError),
    /// The node is stopping or has stopped.
    Stopping,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupUnavailable {
    /// This node's database was corrupt and is being rebuilt.
    Rebuilding,
    /// The node is stopping or has stopped.
    Stopping,
    /// No checkpoint became durable in time.
    TooSlow,
    /// The checkpoint waits for disk space.
    NoSpace,
}

impl Handle {
    /// The restore of this node's data, until [`Handle::delete_restore_note`].
    #[must_use]
    pub fn restore_note(&self) -> Option<RestoreNote> {
        let shared = &self.shared;
        RestoreNote::load(&*shared.disk, &shared.db, shared.us.incarnation)
            .inspect_err(|error| telemetry::log!(WARN, %error, "cannot report the restore"))
            .ok()?
    }

    /// A failure is harmless: the next start finds that the event exists, and tries again.
    pub fn delete_restore_note(&self) {
        drop(RestoreNote::delete(&*self.shared.disk, &self.shared.db));
    }

    /// Defragments this node's database and waits for the result.
    pub async fn defragment(&self) -> Result<Defragmented, DefragRequestError> {
        let (waiter, answer) = Waiter::new(Waiter::Defrag);
        let task = Task::Event(Event::Defragment(waiter));
        self.shared.inbox.send(task).await.map_err(|_| DefragRequestError::Stopping)?;
        let mut stopping = self.shared.stopping.subscribe();
        let answer = tokio::select! {
            answer = answer => answer,
            // Shutdown aborts the defragmentation.
            _ = stopping.wait_for(|stopping| *stopping) => return Err(DefragRequestError::Stopping),
        };
        match answer {
            Ok(outcome) => outcome.map_err(DefragRequestError::Refused),
            Err(_) => Err(DefragRequestError::Stopping),
        }
    }

    /// Reads the whole disk and verifies all checksums. Corruption is repaired if possible.
    pub async fn scrub(&self) -> Result<Scrubbed, ScrubError> {
        if self.shared.scrubbing.swap(true, Ordering::AcqRel) {
            return Err(ScrubError::Busy);
        }
        let (reply, answer) = oneshot::channel();
        self.shared.scrubs.send(ScrubRequest::Run(reply)).map_err(|_| ScrubError::Stopping)?;
        let mut stopping = self.shared.stopping.subscribe();
        tokio::select! {
            answer = answer => answer.unwrap_or(Err(ScrubError::Stopping)),
            _ = stopping.wait_for(|stopping| *stopping) => Err(ScrubError::Stopping),
        }
    }

    #[must_use]
    pub fn archive_log(&self) -> &ArchiveLog {
        &self.shared.archive_log
    }

    /// A backup of everything that this replica has applied by now.
    pub async fn backup(&self) -> Result<Backup, BackupUnavailable> {
        let deadline = Instant::now() + CHECKPOINT_TIMEOUT;
        let upto = self.stale_view().applied();
        loop {
            if self.is_draining() {
                return Err(BackupUnavailable::Stopping);
            }
            if self.shared.published.is_withheld() {
                return Err(BackupUnavailable::Rebuilding);
            }
            let (reply, answer) = oneshot::channel();
            let sent = self.shared.inbox.send(Task::Backup(upto, reply)).await;
            sent.map_err(|_| BackupUnavailable::Stopping)?;
            match answer.await {
                Ok(Some(pinned)) => {
                    return Ok(Backup::new(self.shared.us.cluster, pinned, &self.stale_view()));
                }
                Ok(None) if self.shared.space.get().has(engine::Shortage::Checkpoint) => {
                    return Err(BackupUnavailable::NoSpace);
                }
                Ok(None) if Instant::now() >= deadline => return Err(BackupUnavailable::TooSlow),
                Ok(None) => tokio::time::sleep(CHECKPOINT_POLL).await,
                Err(_) => return Err(BackupUnavailable::Stopping),
            }
        }
    }

    /// Finalizes an upgrade that members hold. Returns `false` if the newest rules have not begun
    /// within `timeout`. The caller has checked that all members know them.
    pub async fn finalize_upgrade(&self, author: &str, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let mut status = self.shared.status.clone();
        while Instant::now() < deadline {
            drop(self.shared.inbox.send(Task::Event(Event::FinalizeUpgrade(author.into()))).await);
            let begun = status.wait_for(|status| status.rules == state::RULES.0);
            if timeout_at(deadline.min(Instant::now() + FINALIZE_POLL), begun).await.is_ok() {
                return self.status().rules == state::RULES.0;
            }
        }
        false
    }
}
