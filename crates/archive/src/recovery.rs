//! Plans the recovery of a cluster that has lost its majority: finds its archive, compares that with
//! a survivor, and writes the newer state to a draft. Planning changes nothing.

use std::fmt;
use std::path::Path;

use crate::archives::Archives;
use crate::destination::Destination;
use crate::error::Error;
use crate::replay::{Point, Target};
use crate::restore::Archive;
use crate::source::Report;
use archiver::inventory::Inventory;
use archiver::lineage::{Summary, successors};
use archiver::{Fault, Record};
pub use engine::recovery_source::RecoverySource;
use engine::recovery_source::{ArchiveEnd, Diverged, choose};
use raft::types::Index;
use replica::node::offline::Survey;
use replica::node::offline::restore::Draft;
use settings::Config;
use settings::cluster::{Stored, decode};
use state::{Table, View};
use store::log::frame::Frames;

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
    pub cluster: Option<u128>,
    pub url: ArchiveUrl<'a>,
    /// A file with private `age` keys, or an empty path, and the flag or setting that errors name.
    pub identity: (&'a Path, &'static str),
    /// An earlier point always comes from the archive.
    pub target: Target,
}

#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    #[error("there is no surviving data and no archive to recover from")]
    NoSource,
    #[error("cannot use the archive: {0}")]
    Archive(#[from] Error),
    #[error("cluster {cluster:032x} already has a successor, whose archive is {url}")]
    Successor { cluster: u128, url: String },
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

/// The archive of the cluster to recover.
pub struct FoundArchive<'a> {
    /// The last restorable point.
    pub latest: Point,
    /// `None` up to version 0.4.0. Only a cluster with the same name counts as the successor.
    pub cluster_name: Option<String>,
    archive: Archive<'a>,
    inventory: Inventory,
}

impl fmt::Debug for FoundArchive<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.archive.fmt(f)
    }
}

#[derive(Debug)]
pub struct Plan<'a> {
    pub source: RecoverySource,
    pub survivor: Option<&'a Survey>,
    pub archive: Option<FoundArchive<'a>>,
    config: &'a Config,
    target: Target,
}

/// Chooses the source of a recovery.
pub fn plan<'a>(inputs: Inputs<'a>, report: Report<'a>) -> Result<Plan<'a>, PlanError> {
    let Inputs { config, survivor, target, .. } = inputs;
    let archive = find(inputs, report)?;
    let source = match (survivor, &archive) {
        (_, Some(_)) if target != Target::Latest => RecoverySource::Archive,
        (_, Some(found)) => found.compare(survivor)?,
        (Some(_), None) if target == Target::Latest => RecoverySource::Survivor,
        (Some(_), None) => {
            return Err(Fault::Config("there is none, but an earlier point needs it".into()).into());
        }
        (None, None) => return Err(PlanError::NoSource),
    };
    Ok(Plan { source, survivor, archive, config, target })
}

impl Plan<'_> {
    /// The newest point of the chosen source. A survivor's time may be unknown, and is 0 then.
    #[must_use]
    pub fn latest(&self) -> Point {
        match (self.source, self.survivor, &self.archive) {
            (RecoverySource::Survivor, Some(survivor), _) => {
                Point { index: survivor.last.index.0, time_ms: survivor.changed_ms }
            }
            (_, _, found) => found.as_ref().expect("a plan has its source").latest,
        }
    }

    /// Writes the recovered state to `draft`, and returns the point that it has reached.
    pub fn fill(&self, draft: &mut Draft) -> Result<Point, Error> {
        let point = match (self.source, self.survivor, &self.archive) {
            (RecoverySource::Survivor, Some(survivor), _) => {
                survivor.fill(draft)?;
                self.latest()
            }
            (_, _, found) => {
                found.as_ref().expect("a plan has its source").restore(draft, self.target)?
            }
        };
        let archived = self.archive.as_ref().map(FoundArchive::last_entry);
        draft.supersedes = archived.filter(|last| *last > point.index);
        draft.point_ms = Some(point.time_ms).filter(|it| *it != 0);
        // With automatic membership, the settings alone say where backups go.
        if !self.config.cluster.automatic {
            let db = draft.open()?;
            let recorded = recorded_settings(self.config, &View::new(db.published().snapshot()))?;
            draft.settings = recorded.into_iter().collect();
        }
        Ok(point)
    }
}

impl FoundArchive<'_> {
    #[must_use]
    pub fn url(&self) -> &str {
        self.archive.url()
    }

    /// It is after [`Self::latest`] if objects are missing.
    #[must_use]
    pub fn last_entry(&self) -> u64 {
        self.archive.last_entry()
    }

    fn compare(&self, survivor: Option<&Survey>) -> Result<RecoverySource, PlanError> {
        let Inventory { segments, fulls, fork, .. } = &self.inventory;
        if let Some(shared) = fork {
            return Err(PlanError::Fork(shared + 1));
        }
        let Some(survivor) = survivor else { return Ok(RecoverySource::Archive) };
        let in_fulls = fulls.iter().map(|it| (Index(it.manifest.index), it.manifest.chain));
        let chains = segments.iter().map(|it| (Index(it.last), it.chain)).chain(in_fulls).collect();
        let mut end = ArchiveEnd { last: Index(self.latest.index), chains };
        let decide = |end: &ArchiveEnd| {
            choose(survivor.end(), |index| survivor.chain(index), end)
                .map_err(|Diverged(index)| PlanError::Fork(index.0))
        };
        if decide(&end)? == RecoverySource::Survivor {
            return Ok(RecoverySource::Survivor);
        }
        // Names show only where segments end. Looking inside one needs the decryption key.
        let committed = survivor.committed.index;
        end.chains.extend(self.chain(committed)?.map(|chain| (committed, chain)));
        decide(&end)
    }

    /// The chain hash of an entry, if an intact segment has it.
    fn chain(&self, index: Index) -> Result<Option<u64>, Fault> {
        let mut segments = self.inventory.segments.iter();
        let Some(segment) = segments.find(|it| (it.first..=it.last).contains(&index.0)) else {
            return Ok(None);
        };
        let frames = match self.archive.read_segment(segment) {
            // The restore reports the segment if it needs it.
            Err(Fault::Missing(_) | Fault::Corrupt { .. }) => return Ok(None),
            read => read?,
        };
        let entry = Frames::new(&frames).map_while(Result::ok).find(|it| it.id.index == index);
        Ok(entry.map(|it| it.chain))
    }

    fn restore(&self, draft: &mut Draft, target: Target) -> Result<Point, Error> {
        let ends_at_gap = target == Target::Latest && self.latest.index < self.last_entry();
        let target = if ends_at_gap { Target::Revision(self.latest.index) } else { target };
        Ok(self.archive.restore(draft, target)?.point)
    }
}

/// The backup settings of a cluster with this state. Their URL is empty if it has no backups.
pub fn backup_settings(config: &Config, view: &View) -> Result<settings::Backup, Error> {
    let mut stored = decode(&view.catalog(Table::Settings)?.rows);
    stored.extend(recorded_settings(config, view)?);
    Ok(config.with_stored(&stored).backup)
}

/// The backup settings that only the archive's record has, because they were in the lost nodes' files.
fn recorded_settings(config: &Config, view: &View) -> Result<Stored, Error> {
    let record = view.catalog_row(Table::Archive, Record::ROW)?.map(Record::decode).transpose()?;
    let target = record.unwrap_or_default().target;
    let stored = decode(&view.catalog(Table::Settings)?.rows);
    let mut recorded = Stored::from([("backup.encrypt_to".into(), target.recipients)]);
    if config.backup.url.is_empty() && stored.get("backup.url").is_none_or(|url| *url == target.url)
    {
        recorded.extend(target.access);
        recorded.insert("backup.url".into(), target.url);
    }
    let defaults = Config::default().cluster_values();
    let values = config.cluster_values();
    recorded.retain(|name, value| {
        !value.is_empty() && !stored.contains_key(name) && values.get(name) == defaults.get(name)
    });
    Ok(recorded)
}

fn find<'a>(inputs: Inputs<'a>, report: Report<'a>) -> Result<Option<FoundArchive<'a>>, PlanError> {
    let Inputs { config, survivor, .. } = inputs;
    let settings = match survivor {
        Some(survivor) => backup_settings(config, &survivor.view)?,
        None => config.backup.clone(),
    };
    let url = match inputs.url {
        ArchiveUrl::Given(url) => url,
        ArchiveUrl::Stored if !settings.url.is_empty() => &settings.url,
        ArchiveUrl::Stored | ArchiveUrl::Ignored => return Ok(None),
    };
    let named = split_cluster(url);
    // A successor's archive is beside the named one, where the credentials may not reach.
    let open = |url| Archives::open(Destination::new(url, &settings)?, report);
    let archives = match named.map(|(parent, _)| open(parent)) {
        Some(Ok(archives)) => archives,
        Some(Err(_)) | None => open(url)?,
    };
    let cluster = survivor.map(|it| it.identity.cluster);
    let cluster = cluster.or(named.map(|(_, cluster)| cluster)).or(inputs.cluster);
    let missing = || {
        let whose = cluster.map(|id| format!(" of cluster {id:032x}")).unwrap_or_default();
        Error::NotCovered(format!("{url} has no complete backup{whose}"))
    };
    let archive = select(archives, cluster, &config.cluster.name)?.ok_or_else(missing)?;
    let (file, option) = inputs.identity;
    let archive = archive.with_memory(config.limits.memory).with_identity(file, option)?;
    let inventory = archive.inventory()?;
    let span = inventory.spans().pop().ok_or_else(missing)?;
    let latest = Point { index: span.last, time_ms: span.to_ms };
    let cluster_name = Summary::of(archive.cluster(), &inventory).and_then(|it| it.name);
    Ok(Some(FoundArchive { latest, cluster_name, archive, inventory }))
}

/// The archive of `cluster`, or else the one that an automatic restore under this name would take.
fn select<'a>(
    archives: Archives<'a>,
    cluster: Option<u128>,
    name: &str,
) -> Result<Option<Archive<'a>>, PlanError> {
    let Some(cluster) = cluster else { return Ok(archives.into_latest(name)?) };
    let id = format!("{cluster:032x}");
    match successors(&archives.summaries, &id).first().map(|it| it.cluster.clone()) {
        None => Ok(archives.into_cluster(&id)),
        Some(next) => {
            let url = archives.into_cluster(&next).map_or(next, |it| it.url().into());
            Err(PlanError::Successor { cluster, url })
        }
    }
}

/// Splits a URL that ends with a cluster's ID.
fn split_cluster(url: &str) -> Option<(&str, u128)> {
    let url = url.trim().trim_end_matches('/');
    let (parent, name) = url.rsplit_once('/').unwrap_or((".", url));
    let cluster = u128::from_str_radix(name, 16).ok().filter(|_| name.len() == 32)?;
    Some((parent, cluster))
}
