//! The state that a node's two loops share, and the status that follows from it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::fault::Fault;
use crate::host::{Bucket, Observed};
use crate::inventory::{Inventory, Span};
use crate::layout::Segment;
use crate::lineage::Summary;
use crate::target::{self, Target};
use api::answers::{BackupVerification, BackupsBody};
use api::moment;

/// The alarm is raised when an upload or a check is this late.
const LATE_MS: u64 = 60_000;

/// A node's continuous backups.
#[derive(Debug)]
pub struct Archiver<B>(Mutex<State<B>>);

/// Never locked during I/O.
#[derive(Debug)]
pub(crate) struct State<B> {
    pub(crate) permit: Option<Permit<B>>,
    /// Only a leader has evidence, and only from its own term.
    pub(crate) evidence: Option<Evidence>,
    /// Everything that was applied before this time can be restored.
    pub(crate) current_at: Option<u64>,
    /// The uploader has seen something that a check has to judge.
    pub(crate) wants_check: bool,
    problems: BTreeMap<Job, Fault>,
}

/// Lets this node upload the log. A leader gets it by its claim, and a follower from the leader.
#[derive(Clone, Debug)]
pub(crate) struct Permit<B> {
    pub(crate) bucket: B,
    pub(crate) target: Target,
    /// The term of this node's claim.
    pub(crate) term: Option<u64>,
    /// The next upload begins after this entry.
    pub(crate) position: u64,
}

/// What the leader's checks have found.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    pub(crate) term: u64,
    pub(crate) target: Target,
    pub(crate) inventory: Inventory,
    /// The segments that were uploaded since the last listing began, which it may have missed.
    pub(crate) unlisted: Vec<Segment>,
    pub(crate) checked: Option<Checked>,
    /// The last attempt to list the archive failed, or it has another cluster's history.
    pub(crate) hides_ranges: bool,
    /// The wall-clock time of the last verification, and whether it could only check hashes.
    pub(crate) verified: Option<(u64, bool)>,
    /// A recent loss, and when its alarm ends.
    pub(crate) loss: Option<(String, u64)>,
    /// What the other voters report as failing.
    pub(crate) voter_problems: Vec<String>,
    /// The last request for a full backup that the leader has acted on.
    pub(crate) attempted_request: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Checked {
    pub(crate) at: u64,
    pub(crate) wall_ms: u64,
}

/// In the order in which their problems are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    Check,
    Full,
    Log,
    Prune,
    Follow,
    /// A follower looks for the newest manifest and log object.
    Lookup,
}

impl<B> Default for Archiver<B> {
    fn default() -> Self {
        Self(Mutex::new(State {
            permit: None,
            evidence: None,
            current_at: None,
            wants_check: false,
            problems: BTreeMap::new(),
        }))
    }
}

impl<B: Bucket> Archiver<B> {
    pub(crate) fn state(&self) -> MutexGuard<'_, State<B>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a job's result, and logs when it begins or ceases to fail.
    pub(crate) fn report(&self, job: Job, result: Result<(), Fault>) {
        match result {
            Err(Fault::Interrupted) => {}
            Ok(()) => {
                if self.state().problems.remove(&job).is_some() {
                    telemetry::log!(INFO, ?job, "backup error cleared");
                }
            }
            Err(fault) => {
                if self.state().problems.insert(job, fault.clone()).is_some() {
                    return;
                }
                let error = fault.to_string();
                if is_tolerated(job, &fault) {
                    telemetry::log!(WARN, error, "expired backups cannot be deleted");
                } else {
                    telemetry::log!(ERROR, ?job, error, "backups are failing");
                }
            }
        }
    }

    /// Forgets the problems of jobs that this node no longer has.
    pub(crate) fn forget(&self, jobs: &[Job]) {
        self.state().problems.retain(|job, _| !jobs.contains(job));
    }

    /// Where backups go, as far as this node knows.
    pub fn target(&self, seen: &Observed) -> Option<Target> {
        let state = self.state();
        let checked = state.evidence(seen).map(|evidence| evidence.target.clone());
        checked.or_else(|| target::choose_locally(seen))
    }

    /// Whether this node leads, and is about to claim the archive or to make it restorable at all.
    pub fn is_starting(&self, seen: &Observed) -> bool {
        let state = self.state();
        let has_claimed = state.permit.as_ref().is_some_and(|permit| permit.term == seen.leads);
        let has_full = state.inventory(seen).is_some_and(|it| it.usable_fulls().next().is_some());
        let has_failed = [Job::Check, Job::Full].iter().any(|job| state.problems.contains_key(job));
        let is_enabled = target::choose_locally(seen).is_some();
        seen.leads.is_some() && is_enabled && !has_failed && !(has_claimed && has_full)
    }

    /// Why this node raises the `backup` alarm, if it does.
    pub fn problem(&self, seen: &Observed, now: u64) -> Option<String> {
        target::choose_locally(seen)?;
        self.state().problem(seen, now)
    }

    /// The newest restorable range, on the leader.
    pub fn newest_span(&self, seen: &Observed) -> Option<Span> {
        self.state().inventory(seen)?.spans().pop()
    }

    /// The archive as a restore would see it, on the leader. `cluster` is this cluster's ID.
    pub fn summary(&self, seen: &Observed, cluster: &str) -> Option<Summary> {
        Summary::of(cluster, self.state().inventory(seen)?)
    }

    /// The wall-clock time of the last check, on the leader.
    pub fn checked_ms(&self, seen: &Observed) -> Option<u64> {
        self.state().evidence(seen)?.checked.map(|checked| checked.wall_ms)
    }

    /// The wall-clock time of the last verification, on the leader.
    pub fn verified_ms(&self, seen: &Observed) -> Option<u64> {
        self.state().evidence(seen)?.verified.map(|(wall_ms, _)| wall_ms)
    }

    /// An upper bound on the age of the oldest write that cannot be restored yet.
    pub fn lag_ms(&self, seen: &Observed, now: u64) -> u64 {
        self.state().lag_ms(seen, now)
    }

    /// The status of the archive at `url`, which is complete only on the leader.
    pub fn describe(&self, seen: &Observed, url: &str, now: u64) -> BackupsBody {
        let state = self.state();
        let evidence = state.evidence(seen);
        let mut body = state.inventory(seen).unwrap_or(&Inventory::default()).describe(url);
        body.lag_ms = Some(state.lag_ms(seen, now));
        body.error = state.problem(seen, now);
        let tolerated = state.problems.iter().find(|(job, fault)| is_tolerated(**job, fault));
        let undeleted = tolerated.map(|(_, fault)| {
            format!(
                "expired backups cannot be deleted, so the bucket needs a lifecycle rule: {fault}"
            )
        });
        body.warning = body.warning.or(undeleted);
        let Some(evidence) = evidence else { return body };
        let newest = state.inventory(seen).and_then(|inventory| inventory.segments.last());
        body.newest_log_object = newest.map(|segment| segment.name.clone());
        body.error = body.error.or_else(|| evidence.voter_problems.first().cloned());
        body.checked_at = evidence.checked.map(|checked| moment::utc(checked.wall_ms));
        body.verified = evidence
            .verified
            .map(|(wall_ms, hash_only)| BackupVerification { at: moment::utc(wall_ms), hash_only });
        body.attempted_after = evidence.attempted_request;
        let permit = state.permit.as_ref().filter(|permit| permit.term == seen.leads);
        body.uploaded_revision = permit.map(|permit| permit.position);
        // A full backup can overtake the log. That is no gap.
        let overtook = |from| body.uploaded_revision.is_some_and(|position| from > position);
        while body.ranges.len() > 1 && body.ranges.pop_if(|it| overtook(it.from_revision)).is_some()
        {
        }
        body
    }
}

/// Keys that may not delete protect the backups, so that raises no alarm.
fn is_tolerated(job: Job, fault: &Fault) -> bool {
    job == Job::Prune && matches!(fault, Fault::Denied(_))
}

/// Whether the settings and the record in `seen` still allow uploads to `target`.
pub(crate) fn is_current(target: &Target, seen: &Observed) -> bool {
    seen.record.as_ref().is_none_or(|record| record.halt.is_none() && record.target.is_like(target))
        && target::choose_after(seen, target).is_some_and(|chosen| chosen.is_like(target))
}

impl<B> State<B> {
    fn evidence(&self, seen: &Observed) -> Option<&Evidence> {
        self.evidence.as_ref().filter(|evidence| {
            let chosen = target::choose_after(seen, &evidence.target);
            seen.leads == Some(evidence.term)
                && chosen.is_some_and(|it| it.is_like(&evidence.target))
        })
    }

    /// Nothing counts as restorable while the destination cannot be read.
    fn inventory(&self, seen: &Observed) -> Option<&Inventory> {
        let evidence = self.evidence(seen)?;
        evidence.checked.filter(|_| !evidence.hides_ranges)?;
        Some(&evidence.inventory)
    }

    pub(crate) fn is_archived(&self, seen: &Observed) -> bool {
        let span = self.inventory(seen).and_then(|inventory| inventory.spans().pop());
        span.is_some_and(|span| span.last >= seen.applied)
    }

    fn lag_ms(&self, seen: &Observed, now: u64) -> u64 {
        let since = self.current_at.filter(|_| !self.is_archived(seen));
        since.map_or(0, |since| now.saturating_sub(since))
    }

    fn problem(&self, seen: &Observed, now: u64) -> Option<String> {
        // The next round forgets the problems of a target that has just been replaced.
        if seen.leads.is_some() && self.evidence.is_some() && self.evidence(seen).is_none() {
            return None;
        }
        let mut failing = self.problems.iter().filter(|(job, fault)| !is_tolerated(**job, fault));
        if let Some((_, fault)) = failing.next() {
            return Some(fault.to_string());
        }
        seen.leads?;
        let is_late =
            |since: u64, period: u64| now.saturating_sub(since) > period.saturating_add(LATE_MS);
        if self.current_at.is_some_and(|at| is_late(at, seen.timing.interval))
            && !self.is_archived(seen)
        {
            return Some(BackupsBody::BEHIND.into());
        }
        let evidence = self.evidence(seen)?;
        if evidence.checked.is_some_and(|checked| is_late(checked.at, seen.timing.check())) {
            return Some("the check of the archive is more than a minute late".into());
        }
        let (loss, _) = evidence.loss.as_ref().filter(|(_, until)| now < *until)?;
        Some(format!("objects in the archive are missing or corrupt: {loss}"))
    }
}
