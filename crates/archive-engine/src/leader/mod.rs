//! The leader's work. A check (`check.rs`) comes first, and is repeated between the requests of the
//! long jobs (`jobs.rs`), so that the status stays recent.

mod check;
mod jobs;

use std::collections::BTreeSet;

use crate::fault::Fault;
use crate::host::{Host, Observed};
use crate::layout::Claim;
use crate::record::Record;
use crate::status::{Archiver, Evidence, Job, is_current};
use crate::target::{self, Target};
use state::{ClusterEvent, EventKind};

/// How often a change of the record is retried after a concurrent one.
const COMMIT_ATTEMPTS: usize = 5;

/// What outlasts a term, but not a restart.
#[derive(Debug, Default)]
pub(crate) struct ProcessState {
    /// The URL that the cluster has used since this process started.
    used_url: Option<String>,
    /// When pruning may begin.
    prune_from: Option<u64>,
}

impl ProcessState {
    pub(crate) fn has_used(&mut self, target: &Target) {
        if self.used_url.as_ref() != Some(&target.url) {
            self.used_url = Some(target.url.clone());
        }
    }
}

/// A leader's state during one term.
#[derive(Debug)]
pub(crate) struct Leader<B> {
    term: u64,
    /// The record as of the last read.
    record: Record,
    session: Option<Session<B>>,
    /// When the next check is due.
    check_at: u64,
    /// Whether the last check found `backup.url` in any settings.
    was_configured: bool,
}

/// The work on one target.
#[derive(Debug)]
struct Session<B> {
    target: Target,
    bucket: B,
    /// The last check succeeded.
    is_healthy: bool,
    /// It is committed, and uploaded unless that failed.
    claim: Option<Claim>,
    listed_whole_at: Option<u64>,
    /// Retained objects were lost since the last full backup.
    has_lost: bool,
    /// Describes a loss until the next change of the record, which carries its event.
    unreported_loss: Option<String>,
    jobs: jobs::Progress,
    /// Parts of this session's failed full backups.
    abandoned: BTreeSet<String>,
}

impl<B> Leader<B> {
    pub(crate) fn new(term: u64, seen: &Observed, now: u64) -> Self {
        let record = seen.record.as_deref().cloned().unwrap_or_default();
        Self { term, record, session: None, check_at: now, was_configured: true }
    }

    pub(crate) fn continues(&self, seen: &Observed) -> bool {
        seen.leads == Some(self.term)
    }
}

/// Drops the URL from the record after backups were disabled. The next round retries a failure.
pub(crate) async fn record_end(host: &impl Host, seen: &Observed) {
    let Some(record) = seen.record.as_ref().filter(|it| !it.target.url.is_empty()) else { return };
    // The recipients stay, so that the next archive is not in clear text by accident.
    let target = Target { recipients: record.target.recipients.clone(), ..Target::default() };
    if host.read().await.is_ok_and(|current| target::choose_locally(&current).is_none()) {
        drop(host.commit(seen.record_version, &record.moved_to(&target), None).await);
    }
}

pub(crate) struct Round<'a, H: Host> {
    pub(crate) host: &'a H,
    pub(crate) archiver: &'a Archiver<H::Bucket>,
    pub(crate) leader: &'a mut Leader<H::Bucket>,
    pub(crate) process: &'a mut ProcessState,
    pub(crate) seen: Observed,
}

impl<H: Host> Round<'_, H> {
    pub(crate) async fn run(mut self) {
        let checked = self.check_if_due().await;
        let is_healthy = self.leader.session.as_ref().is_some_and(|it| it.is_healthy);
        let request = self.leader.record.requested_after;
        if checked.is_ok() && is_healthy {
            self.run_jobs().await;
        }
        if let Some(evidence) = &mut self.archiver.state().evidence {
            evidence.attempted_request = request.or(evidence.attempted_request);
        }
    }

    /// Checks the archive if that is due. Fails if the work in progress must not go on.
    async fn check_if_due(&mut self) -> Result<(), Fault> {
        self.seen = self.host.local().await.map_err(|_| Fault::Interrupted)?;
        if self.host.is_stopping() || !self.leader.continues(&self.seen) {
            return Err(Fault::Interrupted);
        }
        let recorded = self.seen.record.as_deref().unwrap_or(&self.leader.record);
        let is_requested = recorded.requested_after > self.leader.record.requested_after;
        let session = self.leader.session.as_ref();
        let is_outdated = session.is_some_and(|session| {
            let chosen = target::choose_after(&self.seen, &session.target);
            chosen.as_ref() != Some(&session.target)
                || (session.is_healthy && !is_current(&session.target, &self.seen))
        });
        let is_wanted = std::mem::take(&mut self.archiver.state().wants_check);
        if is_requested || is_outdated || is_wanted || self.host.now_ms() >= self.leader.check_at {
            self.check_now().await?;
        }
        Ok(())
    }

    /// Fails if the check does, or if the target has changed.
    async fn check_now(&mut self) -> Result<(), Fault> {
        let began = self.host.now_ms();
        let before = self.leader.session.as_ref().map(|session| session.target.clone());
        let result = self.check().await;
        let timing = self.seen.timing;
        let is_retried = result.is_err() && self.leader.record.halt.is_none();
        self.leader.check_at =
            began + if is_retried { timing.check() / 10 } else { timing.check() };
        if let Some(session) = &mut self.leader.session {
            session.is_healthy = result.is_ok();
        }
        self.archiver.report(Job::Check, result.clone());
        let after = self.leader.session.as_ref().map(|session| &session.target);
        let has_moved = before.is_some() && before.as_ref() != after;
        if result.is_err() || has_moved { Err(Fault::Interrupted) } else { Ok(()) }
    }

    /// Reads linearizably. If this succeeds, no successor has uploaded anything so far.
    async fn confirm(&mut self) -> Result<(), Fault> {
        let seen = self.host.read().await?;
        if !self.leader.continues(&seen) {
            return Err(Fault::Interrupted);
        }
        self.leader.record = seen.record.as_deref().cloned().unwrap_or_default();
        self.seen = seen;
        Ok(())
    }

    /// Changes the record of the session's target.
    async fn update<T>(&mut self, mut change: impl FnMut(&mut Record) -> T) -> Result<T, Fault> {
        for _ in 0..COMMIT_ATTEMPTS {
            self.confirm().await?;
            let mut record = self.record();
            let loss = self.session().unreported_loss.as_ref().filter(|_| !record.is_loss_reported);
            let event = loss.map(|loss| {
                ClusterEvent::new(EventKind::RestorePointsLost, self.host.wall_ms(), "", loss)
            });
            record.is_loss_reported |= event.is_some();
            let result = change(&mut record);
            let is_stored = record == self.leader.record;
            if is_stored || self.host.commit(self.seen.record_version, &record, event).await? {
                self.session_mut().unreported_loss = None;
                self.leader.record = record;
                return Ok(result);
            }
        }
        Err(Fault::Unavailable("the archive's record keeps changing".into()))
    }

    /// The record as it applies to the session's target.
    fn record(&self) -> Record {
        self.leader.record.moved_to(&self.session().target)
    }

    fn session(&self) -> &Session<H::Bucket> {
        self.leader.session.as_ref().expect("a check opens the session first")
    }

    fn session_mut(&mut self) -> &mut Session<H::Bucket> {
        self.leader.session.as_mut().expect("a check opens the session first")
    }

    fn bucket(&self) -> H::Bucket {
        self.session().bucket.clone()
    }

    fn evidence<T>(&self, access: impl FnOnce(&mut Evidence) -> T) -> T {
        access(self.archiver.state().evidence.as_mut().expect("a session has evidence"))
    }
}
