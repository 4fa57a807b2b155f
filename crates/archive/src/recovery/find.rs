//! Finds the archive of the cluster to recover, and watches whether that cluster still writes to it.

use std::fmt;
use std::time::{Duration, Instant};

use super::destination::{SourceUrl, access_to};
use super::{ArchiveUrl, Inputs, PlanError, backup_settings};
use crate::archives::Archives;
use crate::bucket::runtime;
use crate::destination::Destination;
use crate::error::Error;
use crate::listing::Listing;
use crate::replay::Point;
use crate::restore::Archive;
use crate::source::Report;
use crate::witness_records::records_in;
use archive_engine::Fault;
use archive_engine::inventory::{Inventory, Listed};
use archive_engine::lineage::{Summary, successors};
use archive_engine::second_cluster::{Growth, growth, window_ms};
use engine::witness;
use raft::types::ClusterId;

/// The archive of the cluster to recover.
pub struct FoundArchive<'a> {
    /// The last point that it can restore alone. `None` without a complete backup.
    pub latest: Option<Point>,
    pub summary: Summary,
    pub(super) archive: Archive<'a>,
    pub(super) inventory: Inventory,
    /// Set for [`ArchiveUrl::Given`].
    pub(super) given: Option<SourceUrl>,
    pub(super) listed_at: Instant,
}

impl fmt::Debug for FoundArchive<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.archive.fmt(f)
    }
}

impl<'a> FoundArchive<'a> {
    pub(crate) fn new(archive: Archive<'a>) -> Result<Self, Fault> {
        let inventory = archive.inventory()?;
        Ok(Self {
            latest: inventory.spans().pop().map(|it| Point { index: it.last, time_ms: it.to_ms }),
            summary: Summary::of(archive.cluster(), &inventory).unwrap_or_default(),
            archive,
            inventory,
            given: None,
            listed_at: Instant::now(),
        })
    }

    #[must_use]
    pub fn url(&self) -> &str {
        self.archive.url()
    }

    /// It is after [`Self::latest`] if objects are missing.
    #[must_use]
    pub fn last_entry(&self) -> u64 {
        self.archive.last_entry()
    }

    /// Looks for new uploads of a cluster with this `backup.interval`. The first window began with the
    /// listing, so it overlaps the restore. A witness's new records count too.
    pub fn watch(&self, interval: Duration) -> Result<Growth, Error> {
        let window =
            Duration::from_millis(window_ms(interval.as_millis().try_into().unwrap_or(u64::MAX)));
        let Listing { objects, recorded, .. } = &self.archive.listing;
        let archived = objects.iter().filter(|it| !recorded.contains_key(&it.name));
        let archived = Listing::new(archived.cloned().collect());
        let mut ends =
            vec![archived.newest().unwrap_or(0).saturating_add(appended_records(objects))];
        let mut pause = window.saturating_sub(self.listed_at.elapsed());
        loop {
            runtime().block_on(async { tokio::time::sleep(pause).await });
            ends.push(self.current_end(&archived)?);
            if let Some(growth) = growth(&ends) {
                return Ok(growth);
            }
            pause = window;
        }
    }

    /// A number that grows with each upload since the listing `before`.
    fn current_end(&self, before: &Listing) -> Result<u64, Fault> {
        let source = &self.archive.source;
        let after = before.inventory.segments.last().map(|it| format!("log/{:020}", it.first));
        let mut listed = source.retry(|| source.bucket.list_in("full", None))?;
        listed.extend(source.retry(|| source.bucket.list_in("log", after.as_deref()))?);
        let mut end = Listing::new(listed).newest().max(before.newest()).unwrap_or(0);
        if appended_records(&before.objects) > 0 {
            let records = source.retry(|| source.bucket.list_in(witness::DIRECTORY, None))?;
            end = end.saturating_add(appended_records(&records));
        }
        Ok(end)
    }
}

/// How many records all witnesses have had, including the pruned ones.
fn appended_records(objects: &[Listed]) -> u64 {
    let records = records_in(objects);
    let sequences = records.chunk_by(|(a, _), (b, _)| a.id == b.id);
    sequences.map(|it| it[0].0.number).fold(0, u64::saturating_add)
}

pub(super) fn find<'a>(
    inputs: Inputs<'a>,
    report: Report<'a>,
) -> Result<Option<FoundArchive<'a>>, PlanError> {
    let Inputs { config, survivor, .. } = inputs;
    let mut settings = match survivor {
        Some(survivor) => backup_settings(config, &survivor.view)?,
        None => config.backup.clone(),
    };
    let url = match inputs.url {
        ArchiveUrl::Given(url) => {
            settings = access_to(url, config, settings);
            url
        }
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
        let whose = cluster.map(|id| format!(" of cluster {id}")).unwrap_or_default();
        Error::not_covered(format!("{url} has no complete backup{whose}"))
    };
    let archive = select(archives, cluster, &config.cluster.name)?.ok_or_else(missing)?;
    let (file, option) = inputs.identity;
    let archive = archive.with_memory(config.limits.memory).with_identity(file, option)?;
    let archive = archive.with_records(survivor)?;
    let is_given = matches!(inputs.url, ArchiveUrl::Given(_));
    let given =
        is_given.then(|| SourceUrl::new(named.map_or(url, |(parent, _)| parent), &settings));
    Ok(Some(FoundArchive { given, ..FoundArchive::new(archive)? }))
}

/// The archive of `cluster`, or else the one that an automatic restore under this name would take.
fn select<'a>(
    archives: Archives<'a>,
    cluster: Option<ClusterId>,
    name: &str,
) -> Result<Option<Archive<'a>>, PlanError> {
    let Some(cluster) = cluster else { return Ok(archives.into_latest(name)?) };
    let id = cluster.to_string();
    let next = successors(&archives.summaries, &id).into_iter().max_by_key(|it| it.last);
    let own = archives.summaries.iter().find(|it| it.cluster == id);
    let has_continued = next.zip(own).is_some_and(|(next, own)| !next.supersedes(own));
    match next.map(|it| it.cluster.clone()) {
        None => Ok(archives.into_cluster(&id)),
        Some(next) => {
            let url = archives.into_cluster(&next).map_or(next, |it| it.url().into());
            Err(PlanError::Successor { cluster, url, has_continued })
        }
    }
}

/// Splits a URL that ends with a cluster's ID.
fn split_cluster(url: &str) -> Option<(&str, ClusterId)> {
    let url = url.trim().trim_end_matches('/');
    let (parent, name) = url.rsplit_once('/').unwrap_or((".", url));
    let cluster = name.parse::<ClusterId>().ok()?;
    Some((parent, cluster))
}
