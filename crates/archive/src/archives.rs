//! The archives of all clusters at one URL, for a restore that has to choose among them.

use crate::bucket::Bucket;
use crate::destination::{Destination, Service};
use crate::error::Error;
use crate::replay::Target;
use crate::restore::Archive;
use crate::source::{Report, Source};
use archive_engine::lineage::{self, Choice, Summary};

#[derive(Debug)]
pub(crate) struct Archives<'a> {
    all: Vec<Archive<'a>>,
    pub(crate) summaries: Vec<Summary>,
}

impl<'a> Archives<'a> {
    /// There may be no archive, but a missing directory is an error: it may not be mounted yet.
    pub(crate) fn open(destination: Destination, report: Report<'a>) -> Result<Self, Error> {
        if matches!(&destination.service, Service::Directory(path) if !path.is_dir()) {
            let url = destination.url;
            let why = format!("the directory {url} does not exist; mount or create it");
            return Err(Error::config(why));
        }
        Self::of(Archive::below(&Source::new(Bucket::open(destination)?, report))?)
    }

    pub(crate) fn of(all: Vec<Archive<'a>>) -> Result<Self, Error> {
        let mut summaries = Vec::new();
        for archive in &all {
            summaries.extend(Summary::of(archive.cluster(), &archive.inventory()?));
        }
        Ok(Self { all, summaries })
    }

    /// The archive of the cluster with this hexadecimal ID.
    pub(crate) fn into_cluster(self, cluster: &str) -> Option<Archive<'a>> {
        self.all.into_iter().find(|it| it.cluster() == cluster)
    }

    /// The archive that nodes with this `cluster.name` restore. `None` if there is no archive.
    pub(crate) fn into_latest(self, name: &str) -> Result<Option<Archive<'a>>, Error> {
        let cluster = match lineage::choose(&self.summaries, name) {
            Choice::Empty => return Ok(None),
            Choice::Restore(chosen) => chosen.cluster.clone(),
            Choice::Ambiguous(latest) => {
                let archives = latest.into_iter().filter_map(|it| self.find(it));
                let described = archives.map(|it| format!("{} has {}", it.url(), it.coverage()));
                return Err(Error::config(format!(
                    "several archives have no successor, so move all but one elsewhere: {}",
                    described.collect::<Vec<_>>().join("; ")
                )));
            }
        };
        let skipped = self.summaries.iter().filter(|it| !it.has_backup && it.cluster != cluster);
        for archive in skipped.filter_map(|it| self.find(it)) {
            archive.warn(format!("skipping {}, which has log but no full backup", archive.url()));
        }
        Ok(self.into_cluster(&cluster))
    }

    /// The archive whose cluster has succeeded all others. Unless a recovery created that cluster, it
    /// may be a copy, and only a `target` from before the copy has one meaning.
    pub(crate) fn into_only_lineage(mut self, target: Target) -> Result<Archive<'a>, Error> {
        let complete = || self.summaries.iter().filter(|it| it.has_backup);
        if let Choice::Restore(newest) = lineage::latest(complete().collect())
            && let Some(at) = self.all.iter().position(|it| it.cluster() == newest.cluster)
        {
            let holder = self.all[at].at(target)?.cluster().to_owned();
            let is_copy = |it: &Summary| {
                complete()
                    .any(|other| it.descends_from(&other.cluster) && !it.replaces(&other.cluster))
            };
            if complete().any(|it| it.cluster == holder && !is_copy(it)) && complete().count() > 1 {
                return Ok(self.all.swap_remove(at));
            }
        }
        let line = |it: &Archive<'_>| format!("\n  --from {} has {}", it.url(), it.coverage());
        let lines: String = self.all.iter().map(line).collect();
        Err(Error::config(format!("several clusters have backups there; choose one:{lines}")))
    }

    fn find(&self, summary: &Summary) -> Option<&Archive<'a>> {
        self.all.iter().find(|it| it.cluster() == summary.cluster)
    }
}
