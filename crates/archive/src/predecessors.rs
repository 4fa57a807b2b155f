//! Follows a restored or recovered cluster's archive to those of its predecessors and successors,
//! which are beside it. Revisions increase from each cluster to the next.

use std::borrow::Cow;

use crate::error::Error;
use crate::listing::Listing;
use crate::replay::Target;
use crate::restore::Archive;
use crate::source::Source;
use archive_engine::Fault;
use archive_engine::layout::{Manifest, Predecessor};
use archive_engine::lineage::{Summary, successors};
use raft::types::ClusterId;

/// The archives of the clusters that have taken a cluster's place.
#[derive(Debug, Default)]
pub(crate) struct Successors<'a> {
    /// Oldest first.
    pub(crate) archives: Vec<Archive<'a>>,
    /// Why there may be more.
    pub(crate) unreadable: Option<Fault>,
}

impl<'a> Archive<'a> {
    /// A copy that was restored while this cluster kept running is no successor. Only an outage is an
    /// error, because the credentials may reach only this archive.
    pub(crate) fn successors(&self) -> Result<Successors<'a>, Fault> {
        let mut found = Successors::default();
        if self.cluster().parse::<ClusterId>().is_err() {
            return Ok(found);
        }
        let mut skip = |fault| match fault {
            Fault::Unavailable(_) | Fault::Interrupted => Err(fault),
            Fault::Config(_) | Fault::Denied(_) | Fault::Missing(_) | Fault::Corrupt { .. } => {
                found.unreadable = Some(fault);
                Ok(())
            }
        };
        let mut parent = self.source.clone();
        parent.bucket = parent.bucket.parent();
        let sources = parent.archives().or_else(|fault| skip(fault).map(|()| Vec::new()))?;
        let mut later = Vec::new();
        for source in sources.into_iter().filter(|it| it.bucket.name() != self.cluster()) {
            match self.later_archive(source) {
                Ok(archive) => later.extend(archive),
                Err(fault) => skip(fault)?,
            }
        }
        if later.is_empty() {
            return Ok(found);
        }
        let inventory = self.source.without_warnings(|| self.inventory())?;
        let own = Summary::of(self.cluster(), &inventory).unwrap_or_default();
        for (archive, summary) in later {
            let has_taken_over = summary.replaces(&own.cluster) || summary.supersedes(&own);
            if has_taken_over && !successors(&[own.clone(), summary], &own.cluster).is_empty() {
                found.archives.push(archive);
            }
        }
        found.archives.sort_by_key(Self::first_entry);
        Ok(found)
    }

    /// The archive at `source`, if it has a full backup and begins after this one.
    fn later_archive(&self, source: Source<'a>) -> Result<Option<(Self, Summary)>, Fault> {
        let listing = Listing::new(source.list()?);
        let archive = Self { source, listing, identities: self.identities.clone() };
        if !(self.first_entry()..u64::MAX).contains(&archive.first_entry()) {
            return Ok(None);
        }
        let archive = archive.with_records(None)?;
        let inventory = archive.source.without_warnings(|| archive.inventory())?;
        if inventory.fulls.is_empty() {
            return Err(Fault::corrupt(archive.url(), "no manifest can be read"));
        }
        Ok(Summary::of(archive.cluster(), &inventory).map(|summary| (archive, summary)))
    }

    /// The archive that has `target`: this one, or a predecessor's.
    pub fn at(&self, target: Target) -> Result<Cow<'_, Self>, Error> {
        Ok(self.predecessor_at(target)?.map_or(Cow::Borrowed(self), Cow::Owned))
    }

    /// The predecessor's archive that has `target`, if that is from before this cluster began.
    pub(crate) fn predecessor_at(&self, target: Target) -> Result<Option<Self>, Error> {
        let Some(nearest) = self.step_towards(target)? else { return Ok(None) };
        Ok(Some(nearest.predecessor_at(target)?.unwrap_or(nearest)))
    }

    /// The nearest predecessor's archive, if `target` is from before this cluster began.
    pub(crate) fn step_towards(&self, target: Target) -> Result<Option<Self>, Error> {
        let first = self.first_entry();
        let is_earlier = match target {
            Target::Latest => false,
            Target::Revision(index) => index < first,
            // A successor's revisions begin at its creation time in microseconds, or later. That
            // tells a predecessor's point from an expired one.
            Target::Time(at) => {
                at <= first / 1000 && self.oldest_manifest()?.is_some_and(|it| at < it.time_ms)
            }
        };
        match (is_earlier.then(|| self.predecessor(|_| true)).transpose()?.flatten(), target) {
            (Some((_, known)), Target::Revision(index)) if index > known.index => Ok(None),
            (found, _) => Ok(found.map(|(archive, _)| archive)),
        }
    }

    /// The nearest predecessor that is wanted and has an archive here.
    pub(crate) fn predecessor(
        &self,
        is_wanted: impl Fn(&Predecessor) -> bool,
    ) -> Result<Option<(Self, Predecessor)>, Fault> {
        let mut all = self.oldest_manifest()?.unwrap_or_default().predecessors;
        all.retain(|it| is_wanted(it) && it.cluster.bytes().all(|it| it.is_ascii_hexdigit()));
        for known in all {
            let mut source = self.source.clone();
            source.bucket = source.bucket.parent().below(&known.cluster);
            let listing = match source.list() {
                // The credentials may reach only this archive.
                Err(Fault::Denied(_)) => continue,
                listed => Listing::new(listed?),
            };
            let archive = Self { source, listing, identities: self.identities.clone() };
            if archive.first_entry() < self.first_entry() {
                return Ok(Some((archive.with_records(None)?, known)));
            }
        }
        Ok(None)
    }

    /// The last entry of the oldest full backup; `u64::MAX` without one.
    pub(crate) fn first_entry(&self) -> u64 {
        self.listing.manifests().last().map_or(u64::MAX, |(index, _)| *index)
    }

    fn oldest_manifest(&self) -> Result<Option<Manifest>, Fault> {
        for (_, listed) in self.listing.manifests().into_iter().rev() {
            let content = self.source.retry(|| self.source.bucket.get(&listed.name));
            match content.and_then(|content| Manifest::decode(&listed.name, &content)) {
                Ok(manifest) => return Ok(Some(manifest)),
                Err(outage @ Fault::Unavailable(_)) => return Err(outage),
                Err(_) => {}
            }
        }
        Ok(None)
    }
}
