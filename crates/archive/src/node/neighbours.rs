//! Follows the archives of the other clusters at the backup URL.
//!
//! They can have a week of log and rarely change, so an update reads only the new manifests and
//! lists only the end of each log.

use std::collections::{BTreeMap, BTreeSet};

use crate::bucket::Bucket;
use archive_engine::Fault;
use archive_engine::inventory::Inventory;
use archive_engine::layout::{Manifest, index_in};
use archive_engine::lineage::Summary;

/// What was read from each archive, by its URL.
#[derive(Debug, Default)]
pub(super) struct Neighbours(BTreeMap<String, Neighbour>);

#[derive(Debug, Default)]
struct Neighbour {
    manifests: BTreeMap<String, Manifest>,
    /// The prefix of the newest segment's name.
    log_end: Option<String>,
    /// [`Summary::written_ms`], which the end of the log may lack.
    written_ms: u64,
}

impl Neighbours {
    /// The URL and summary of each archive at `root`, except that of the cluster `own`.
    pub(super) fn update(
        &mut self,
        root: &Bucket,
        own: &str,
    ) -> Result<Vec<(String, Summary)>, Fault> {
        let buckets = root.archives()?;
        self.0.retain(|url, _| buckets.iter().any(|it| it.url == *url));
        let mut found = Vec::new();
        for bucket in buckets.into_iter().filter(|it| it.name() != own) {
            let summary = self.0.entry(bucket.url.clone()).or_default().update(&bucket)?;
            found.extend(summary.map(|summary| (bucket.url, summary)));
        }
        Ok(found)
    }
}

impl Neighbour {
    fn update(&mut self, bucket: &Bucket) -> Result<Option<Summary>, Fault> {
        let fulls = bucket.list_in("full", None)?;
        let names: BTreeSet<_> = fulls.iter().map(|it| &it.name).collect();
        self.manifests.retain(|name, _| names.contains(name));
        for name in names {
            if index_in("full", name).is_none() || self.manifests.contains_key(name) {
                continue;
            }
            match bucket.get(name).and_then(|content| Manifest::decode(name, &content)) {
                Ok(manifest) => drop(self.manifests.insert(name.clone(), manifest)),
                // A restore skips such a manifest too.
                Err(Fault::Corrupt { .. } | Fault::Missing(_) | Fault::Denied(_)) => {}
                Err(fault) => return Err(fault),
            }
        }
        let mut log = bucket.list_in("log", self.log_end.as_deref())?;
        if log.is_empty() && self.log_end.is_some() {
            log = bucket.list_in("log", None)?;
        }
        let listed = fulls.into_iter().chain(log);
        let inventory = Inventory::new(listed, self.manifests.clone(), &BTreeSet::new());
        let newest = inventory.segments.iter().max_by_key(|it| it.last);
        self.log_end = newest.map(|it| format!("log/{:020}", it.first));
        Ok(Summary::of(bucket.name(), &inventory).map(|summary| {
            self.written_ms = self.written_ms.max(summary.written_ms);
            Summary { written_ms: self.written_ms, ..summary }
        }))
    }
}
