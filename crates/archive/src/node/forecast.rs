//! Finds out what a restore would do, as often as the leader checks the archive.
//!
//! Every node restores for itself, so each tests its own key and directory. The leader also lists
//! the other archives. This runs on its own thread, so that they cannot delay this cluster's backups.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, absolute};
use std::sync::{MutexGuard, PoisonError};
use std::thread::{self, Scope};

use super::Shared;
use super::neighbours::Neighbours;
use super::predecessors::Listings;
use crate::bucket::Bucket;
use crate::destination::{Destination, local_path};
use crate::encryption::{Identities, Recipients};
use api::answers::{ArchiveRelation, Archives, ClusterArchive};
use api::health::RestoreEvidence;
use api::moment;
use archive_engine::lineage::{self, Choice, Summary};
use archive_engine::second_cluster::{ConflictingCluster, Relationship};
use archive_engine::{Fault, Host, Observed, Target, Timing};
use settings::Config;

/// A listing counts until the next one is this late.
const LATE_MS: u64 = 60_000;

/// The last observations.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    /// The target and the term of leadership that they apply to.
    subject: Option<(Target, Option<u64>)>,
    identity_problem: Option<String>,
    enclosing_directory: Option<String>,
    others: Option<OtherArchives>,
    /// Why the last listing failed.
    error: Option<String>,
    /// The last successful listing of each predecessor's URL. No restore looks there.
    pub(super) at_predecessor_urls: BTreeMap<String, Vec<(String, Summary)>>,
    /// Why those URLs have refused their last listing.
    pub(super) refused_predecessors: BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
struct OtherArchives {
    found: Vec<(String, Summary)>,
    wall_ms: u64,
    valid_until: u64,
}

impl Shared {
    pub(super) fn keep_forecast(&self) {
        thread::scope(|scope| self.keep_forecast_in(scope));
    }

    fn keep_forecast_in<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        let mut predecessors = Listings::new();
        let mut neighbours = Neighbours::default();
        let mut root = None;
        let mut due = 0;
        let mut wakeups = 0;
        while !self.host.is_stopping() {
            if let Ok(seen) = self.host.observe() {
                let subject = self.subject(&seen);
                if self.forecast().subject != subject {
                    *self.forecast() = Forecast { subject: subject.clone(), ..Forecast::default() };
                    root = None;
                    due = 0;
                }
                let now = self.host.now_ms();
                if let Some((target, leads)) = subject.filter(|_| now >= due) {
                    self.test_node(&target);
                    due = now + seen.timing.check();
                    if leads.is_some() {
                        self.list_predecessors(scope, &target, &mut predecessors);
                        let listed = self.list_others(&target, &mut root, &mut neighbours);
                        if matches!(listed, Err(Fault::Unavailable(_))) {
                            due = now + seen.timing.check() / 10;
                        }
                        self.accept(listed, &seen.timing);
                        self.listed.notify_one();
                    }
                }
            }
            self.sleep(self.period(Timing::round), &mut wakeups);
        }
    }

    fn subject(&self, seen: &Observed) -> Option<(Target, Option<u64>)> {
        Some((self.archiver.target(seen)?, seen.leads))
    }

    pub(super) fn forecast(&self) -> MutexGuard<'_, Forecast> {
        self.forecast.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn test_node(&self, target: &Target) {
        let config = &self.host.config;
        let test = || test_identity(&config.backup.identity, &target.recipients).err();
        let identity_problem = config.backup.restore.then(test).flatten();
        let enclosing_directory = enclosing_directory(config, &target.url);
        let mut forecast = self.forecast();
        forecast.identity_problem = identity_problem;
        forecast.enclosing_directory = enclosing_directory;
    }

    /// `root` keeps the connections between calls.
    fn list_others(
        &self,
        target: &Target,
        root: &mut Option<Bucket>,
        neighbours: &mut Neighbours,
    ) -> Result<Vec<(String, Summary)>, Fault> {
        let config = &self.host.config;
        let root = match root {
            Some(root) => root,
            None => {
                // Empty nodes have no stored settings.
                let stored = (!config.backup.restore).then(|| config.with_stored(&target.access));
                let settings = &stored.as_ref().unwrap_or(config).backup;
                root.insert(Bucket::open(Destination::new(&target.url, settings)?)?)
            }
        };
        neighbours.update(root, &self.host.node.cluster_id())
    }

    fn accept(&self, listed: Result<Vec<(String, Summary)>, Fault>, timing: &Timing) {
        let mut forecast = self.forecast();
        forecast.error = listed.as_ref().err().map(Fault::to_string);
        // A restore would retry too.
        if !matches!(listed, Err(Fault::Unavailable(_))) {
            forecast.others = listed.ok().map(|found| OtherArchives {
                found,
                wall_ms: self.host.wall_ms(),
                valid_until: self.host.now_ms() + timing.check() + LATE_MS,
            });
        }
    }

    /// The conflicting clusters in the last listings. This also works while the cluster cannot write
    /// its own archive.
    pub(super) fn conflicting_clusters(&self) -> Vec<ConflictingCluster> {
        let Ok(predecessors) = self.host.predecessors() else { return Vec::new() };
        let own =
            Summary { cluster: self.host.node.cluster_id(), predecessors, ..Summary::default() };
        let forecast = self.forecast();
        let at_own_url = forecast.others.iter().map(|it| &it.found);
        let others = at_own_url.chain(forecast.at_predecessor_urls.values()).flatten();
        ConflictingCluster::among(&own, others.map(|(_, summary)| summary))
    }

    pub(super) fn restore_evidence(&self, seen: &Observed) -> RestoreEvidence {
        let archives = seen.leads.map(|_| self.archives(seen));
        let forecast = self.forecast();
        RestoreEvidence {
            automatic: self.host.config.backup.restore,
            identity_problem: forecast.identity_problem.clone(),
            enclosing_directory: forecast.enclosing_directory.clone(),
            archives,
        }
    }

    /// Empty until this node has listed its own archive and the others as the leader.
    pub(super) fn archives(&self, seen: &Observed) -> Archives {
        let mut body = Archives::default();
        let own = self.archiver.summary(seen, &self.host.node.cluster_id());
        let subject = self.subject(seen);
        let forecast = self.forecast();
        let Some((target, _)) = subject.as_ref().filter(|_| subject == forecast.subject) else {
            return body;
        };
        match (forecast.others.clone().filter(|it| self.host.now_ms() < it.valid_until), own) {
            (Some(OtherArchives { mut found, wall_ms, .. }), Some(own)) => {
                found.push((format!("{}/{}", target.url, own.cluster), own.clone()));
                body.archives = describe(found, &own, self.host.cluster_name());
                body.checked_at = Some(moment::utc(wall_ms));
            }
            (Some(_), None) => {}
            (None, _) => body.error.clone_from(&forecast.error),
        }
        body
    }
}

fn describe(mut found: Vec<(String, Summary)>, own: &Summary, name: &str) -> Vec<ClusterArchive> {
    found.sort_by_key(|(_, summary)| summary.last);
    let (urls, summaries): (Vec<_>, Vec<_>) = found.into_iter().unzip();
    let successors = lineage::successors(&summaries, &own.cluster);
    let latest = match lineage::choose(&summaries, name) {
        Choice::Empty => Vec::new(),
        Choice::Restore(only) => vec![only],
        Choice::Ambiguous(all) => all,
    };
    let entry = |(url, summary): (String, &Summary)| {
        let mut archive = ClusterArchive::default();
        archive.url = url;
        archive.name.clone_from(&summary.name);
        archive.last_revision = summary.last;
        archive.has_backup = summary.has_backup;
        archive.latest = latest.contains(&summary);
        archive.sibling = ConflictingCluster::of(own, summary)
            .is_some_and(|it| it.relationship == Relationship::Sibling);
        if summary == own {
            archive.relation = ArchiveRelation::Own;
        } else if own.descends_from(&summary.cluster) {
            archive.relation = ArchiveRelation::Predecessor;
        } else if successors.contains(&summary) {
            archive.relation = ArchiveRelation::Successor;
        }
        archive
    };
    urls.into_iter().zip(&summaries).map(entry).collect()
}

/// Encrypts an empty object as a backup would, and decrypts it as a restore would.
fn test_identity(file: &Path, recipients: &str) -> Result<(), String> {
    let explain = |fault: Fault| fault.to_string();
    let identities = Identities::read(file, Identities::SETTING).map_err(explain)?;
    let problem = if file.as_os_str().is_empty() {
        "the backups are encrypted, but backup.identity is not set"
    } else {
        "backup.identity has no private key for backup.encrypt_to"
    };
    let sealed = Recipients::parse(recipients).and_then(|it| it.seal("", &[]));
    let (name, stored) = sealed.map_err(explain)?;
    identities.open(&name, stored.into()).map(drop).map_err(|_| problem.to_owned())
}

/// The node's directory that contains the archive, unless another volume is mounted in between.
fn enclosing_directory(config: &Config, url: &str) -> Option<String> {
    let device = |path: &Path| fs::metadata(path).ok().map(|it| it.dev());
    // The leader may not have created it yet.
    let archive = absolute(local_path(url)?).ok()?;
    let archive = archive.ancestors().find_map(|it| it.canonicalize().ok())?;
    let db = absolute(&config.storage.db).ok()?;
    let directories = db.parent().into_iter().chain([config.storage.log.as_path()]);
    let enclosing = directories
        .filter_map(|it| it.canonicalize().ok())
        .find(|it| archive.starts_with(it) && device(it) == device(&archive))?;
    Some(enclosing.display().to_string())
}
