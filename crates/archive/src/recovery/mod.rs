//! Plans the recovery of a cluster that has lost its majority, and writes its successor to a draft.
//! Planning changes nothing.
//!
//! | module | role |
//! |---|---|
//! | `find` | finds the cluster's archive, and watches whether it still grows |
//! | `sources` | compares the archive with a survivor, and combines the two |
//! | `destination` | where the successor's backups go |
//! | `witness` | stops a solo leader of the old cluster |

mod destination;
mod find;
mod sources;
mod witness;

use std::path::Path;
use std::time::Duration;

use crate::error::{Error, Remedy};
use crate::replay::{Point, Target};
use crate::safeguards::withdraw_access;
use crate::source::{Progress, Report};
use archive_engine::Fault;
pub use archive_engine::second_cluster::Growth;
pub use destination::backup_settings;
use engine::LaterAccounts;
use engine::recovery_source::Choice;
pub use engine::recovery_source::RecoverySource;
pub use engine::witness::READ_VALIDITY;
pub use find::FoundArchive;
use raft::types::ClusterId;
use replica::node::offline::Survey;
use replica::node::offline::restore::Draft;
use replica::node::restore_note::RestoreNote;
use replica::node::wall_ms;
use settings::Config;
use state::View;
use state::backup::{Ancestor, InheritedBackups};

/// Where to look for the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveUrl<'a> {
    /// The URL in the survivor's data or in the settings, if there is one.
    Stored,
    /// This URL, which may end with a cluster's ID.
    Given(&'a str),
    Ignored,
}

/// What a recovery may use.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    pub config: &'a Config,
    pub survivor: Option<&'a Survey>,
    /// The cluster to recover if there is no survivor. By default, the only one without a successor.
    pub cluster: Option<ClusterId>,
    pub url: ArchiveUrl<'a>,
    /// A file with private `age` keys, or an empty path, and the flag or setting that errors name.
    pub identity: (&'a Path, &'static str),
    /// An earlier point needs the archive, and may be in that of a predecessor.
    pub target: Target,
    /// The result is a copy without backups, and nobody's successor.
    pub is_rehearsal: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error("there is no surviving data and no archive to recover from")]
    NoSource,
    #[error("cannot use the archive: {0}")]
    Archive(#[from] Error),
    #[error("cluster {cluster} already has a successor, whose archive is {url}")]
    Successor {
        cluster: ClusterId,
        url: String,
        /// The cluster has archived entries that its successor lacks.
        has_continued: bool,
    },
    #[error(
        "the cluster has two histories at revision {0}, because a copy of its disks has run, or a \
         majority of them was rolled back"
    )]
    Fork(u64),
}

impl From<Fault> for PlanError {
    fn from(fault: Fault) -> Self {
        Self::Archive(fault.into())
    }
}

#[derive(Debug)]
pub struct Plan<'a> {
    pub inputs: Inputs<'a>,
    /// Which one has the newest entry.
    pub source: RecoverySource,
    pub archive: Option<FoundArchive<'a>>,
    /// If the survivor is the result of a restore, the original's archive. It is only watched.
    pub original: Option<FoundArchive<'a>>,
    /// The newest point that can be recovered. A survivor's time may be unknown, and is 0 then.
    pub latest: Point,
    /// `None` without a survivor, or after a fork.
    choice: Option<Choice>,
}

/// The result of [`Plan::fill`].
#[derive(Debug)]
pub struct Filled<T> {
    pub point: Point,
    /// The cluster that is replaced.
    pub cluster: ClusterId,
    /// Its `backup.interval`.
    pub interval: Duration,
    pub inspected: T,
}

/// What a successor takes from its predecessor's newest state, whichever point it begins at.
struct Inheritance<T> {
    cluster: ClusterId,
    ancestors: Vec<Ancestor>,
    backups: InheritedBackups,
    interval: Duration,
    inspected: T,
}

/// Chooses the source of a recovery.
pub fn plan<'a>(inputs: Inputs<'a>, report: Report<'a>) -> Result<Plan<'a>, PlanError> {
    let note = inputs.survivor.and_then(|it| it.restore_note.as_ref());
    let Some(note) = note.filter(|it| !it.details.is_recovery && !inputs.config.cluster.automatic)
    else {
        return Plan::new(inputs, find::find(inputs, report)?);
    };
    let find = |url| {
        find::find(Inputs { survivor: None, cluster: Some(note.source), url, ..inputs }, report)
    };
    let original = match (inputs.url, &note.details.archive_url) {
        (ArchiveUrl::Given(_), _) => find(inputs.url)?,
        (ArchiveUrl::Stored, Some(url)) => {
            let warn = |error: &PlanError| {
                report(Progress::Warning(format!("the original cluster is not watched: {error}")))
            };
            let found = find(ArchiveUrl::Given(url)).inspect_err(warn).unwrap_or_default();
            // Only `--from` continues backups there.
            found.map(|it| FoundArchive { given: None, ..it })
        }
        (ArchiveUrl::Stored | ArchiveUrl::Ignored, _) => None,
    };
    Ok(Plan { original, ..Plan::new(inputs, None)? })
}

impl Plan<'_> {
    /// Writes the recovered state to `draft`. `inspect` receives the newest state that can be read.
    pub fn fill<T>(
        &self,
        draft: &mut Draft,
        inspect: impl Fn(&View) -> T,
    ) -> Result<Filled<T>, Error> {
        let Inputs { config, target, .. } = self.inputs;
        let is_earlier = target != Target::Latest;
        let mut later = LaterAccounts::default();
        let mut newest = None;
        if let Some(found) = self.archive.as_ref().filter(|_| is_earlier) {
            found.archive.add_predecessors_accounts(&mut later, target, draft)?;
            let state = self.newest_state(found, draft)?;
            later.add(state.as_ref().map(|(_, view)| view), self.last_entry())?;
            newest = state
                .map(|(cluster, view)| self.inheritance(cluster, &view, &inspect))
                .transpose()?;
        }
        let point = self.restore(draft, target)?;
        self.check_time(point)?;
        let view = draft.view()?;
        let Inheritance { cluster, ancestors, backups, interval, inspected } = match newest {
            Some(newest) => newest,
            None => self.inheritance(draft.source, &view, &inspect)?,
        };
        draft.point_ms = Some(point.time_ms).filter(|it| *it != 0);
        draft.ancestors = Some(ancestors);
        draft.backups = destination::changes_to(&view, backups)?;
        draft.details.is_recovery = true;
        draft.details.recover_setting =
            config.cluster.automatic.then(|| config.cluster.recover.clone());
        if is_earlier {
            withdraw_access(draft, &view, &later)?;
        } else if let Some(note) = self.restore_note() {
            draft.details.has_earlier_accounts = note.details.has_earlier_accounts;
            draft.details.access = note.details.access.clone();
            draft.original = Some((note.source, note.revision));
            draft.point_ms = note.point_ms;
        }
        Ok(Filled { point, cluster, interval, inspected })
    }

    /// The archive to which the old cluster would upload if it were running.
    #[must_use]
    pub fn watched_archive(&self) -> Option<&FoundArchive<'_>> {
        self.archive.as_ref().or(self.original.as_ref())
    }

    /// Set if the survivor is the unused result of a restore.
    #[must_use]
    pub fn restore_note(&self) -> Option<&RestoreNote> {
        self.inputs.survivor?.restore_note.as_ref()
    }

    /// The newest entry that is known to exist.
    #[must_use]
    pub fn last_entry(&self) -> u64 {
        self.archive.as_ref().map_or(0, FoundArchive::last_entry).max(self.latest.index)
    }

    /// The cluster's ID and its newest readable state. It overwrites `draft`.
    fn newest_state(
        &self,
        found: &FoundArchive<'_>,
        draft: &mut Draft,
    ) -> Result<Option<(ClusterId, View)>, Error> {
        if self.source == RecoverySource::Archive
            && let Some(view) =
                found.archive.restore_newest(draft, |draft, target| self.restore(draft, target))?
        {
            return Ok(Some((draft.source, view)));
        }
        Ok(self.inputs.survivor.map(|it| (it.identity.cluster, it.view.clone())))
    }

    fn inheritance<T>(
        &self,
        cluster: ClusterId,
        view: &View,
        inspect: &impl Fn(&View) -> T,
    ) -> Result<Inheritance<T>, Error> {
        Ok(Inheritance {
            cluster,
            ancestors: self.ancestors(cluster, view.ancestors()?),
            backups: destination::inherit(self, view)?,
            interval: backup_settings(self.inputs.config, view)?.interval,
            inspected: inspect(view),
        })
    }

    fn ancestors(&self, cluster: ClusterId, mut older: Vec<Ancestor>) -> Vec<Ancestor> {
        if self.inputs.is_rehearsal {
            return Vec::new();
        }
        // Empty nodes recover independently, and must reach the same state.
        let now_ms = self.inputs.survivor.map_or(0, |_| wall_ms());
        let archived_ms = self.archive.as_ref().map_or(0, |it| it.summary.written_ms);
        let replaced_ms = Some(now_ms.max(archived_ms));
        // The recovery of a restored directory replaces the original.
        let archived = self.restore_note().and_then(|note| note.details.archived);
        let archived = self.original.as_ref().map(FoundArchive::last_entry).or(archived);
        if let Some((original, index)) = older.first_mut().zip(archived) {
            *original = Ancestor { index, replaced_ms, ..*original };
        }
        Ancestor { cluster, index: self.last_entry(), replaced_ms }.with_older(older)
    }

    /// Fails if the archive may lack writes from before the requested time that a survivor has.
    fn check_time(&self, reached: Point) -> Result<(), Error> {
        let Inputs { target: Target::Time(at), survivor: Some(survivor), .. } = self.inputs else {
            return Ok(());
        };
        let is_at_end = self.archive.as_ref().is_some_and(|it| reached.index >= it.last_entry());
        let kept = self.choice.map_or(u64::MAX, |it| it.kept);
        if (is_at_end && survivor.view.revision().min(kept) > reached.index) || at > wall_ms() {
            return Err(Error::NotCovered {
                why: format!("the archive ends at {reached}, before that time"),
                remedy: Some(Remedy::AwaitUploads),
            });
        }
        Ok(())
    }
}
