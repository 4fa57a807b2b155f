//! What must hold for every status, upload, deletion and change of the record.

use std::ops::RangeInclusive;

use api::answers::BackupsBody;
use archive_engine::{Observed, layout};

use super::bucket::Route;
use super::copy::ClusterCopy;
use super::host::SimHost;
use super::oracle::{Content, Object, Points, Volume};
use super::{COPY, Sim};

/// A large archive is listed completely at least once in this many checks.
const CHECKS_PER_LISTING: u64 = 20;

fn is_before(event_us: Option<u64>, time_us: u64) -> bool {
    event_us.is_some_and(|event_us| event_us < time_us)
}

/// The entry of the newest full backup that the volume ever had.
fn newest_full(volume: &Volume) -> u64 {
    let indexes = volume.objects.values().filter_map(|object| match object.content {
        Content::Manifest { index, .. } => Some(index),
        _ => None,
    });
    indexes.max().unwrap_or(0)
}

impl Sim {
    pub(super) fn violate(&mut self, machine: usize, what: &str) {
        let who =
            if machine == COPY { "the copy".into() } else { self.nodes[machine].id.to_string() };
        self.wrong.get_or_insert(format!("at {} ms, {who} {what}", self.now / 1000));
    }

    /// Every reported point can be restored, and is the history of the cluster that reports it.
    ///
    /// The status may still count on what its last check could not know:
    /// - an object that disappeared, or whose upload was acknowledged, after the check began;
    /// - in a large archive, a segment before the newest full backup that disappeared, or that a copy
    ///   stored, within [`CHECKS_PER_LISTING`] checks before that;
    /// - a corrupt object, unless a status has named it before the check began. `settle.rs` checks
    ///   that all corruption is found in the end.
    ///
    /// Nothing is checked between a change of the mount and the next check, or
    /// if a copy has written and a claim was lost.
    pub(super) fn check_status(&mut self, machine: usize, status: &BackupsBody) {
        let Some((url, checked_at)) = status.url.as_ref().zip(status.checked_at.as_ref()) else {
            return assert!(status.ranges.is_empty(), "ranges without a check");
        };
        let began = self.host(machine).expect("it responds").process.listing_us(checked_at);
        let mount = self.archive.machines[machine].mount;
        // The status describes the previous volume until the next check.
        if self.archive.machines[machine].mounted_us >= began {
            return;
        }
        let is_recorded = self.archive.history.last().tables.url() == Some(url);
        if is_recorded && machine != COPY {
            self.note_reported(url, mount, &status.corrupt);
        }
        if status.ranges.is_empty() {
            return;
        }
        self.count("checked statuses");
        self.archive.volume(url, mount);
        let has_foreign = !self.foreign_points(machine, url, |_| began).is_empty();
        let is_excused = |copy: &ClusterCopy| copy.has_lost_claim && has_foreign;
        if self.archive.copy.as_ref().is_some_and(is_excused) {
            return;
        }
        let foreign = self.foreign_points(machine, url, self.listing_time(machine, url, began));
        let points = self.trusted_points(machine, url, began);
        for range in status.ranges.iter().map(|it| it.from_revision..=it.to_revision) {
            if foreign.iter().any(|it| it.start().max(range.start()) <= it.end().min(range.end())) {
                let objects = self.archive.volume(url, mount).existing();
                let objects: Vec<_> = objects.map(|(name, it)| (name, it.stored_us)).collect();
                let why = format!(
                    "reports {range:?} at {url}, with another cluster's {foreign:?}; its listing began \
                     at {began} us, and these objects exist: {objects:?}"
                );
                return self.violate(machine, &why);
            }
            if !points.contains(range.clone()) {
                let why = format!("reports {range:?} at {url}, but it restores only {points:?}");
                return self.violate(machine, &why);
            }
        }
    }

    /// The earliest time at which an object was last listed, after a check that `began` at this time.
    fn listing_time(
        &self,
        machine: usize,
        url: &str,
        began: u64,
    ) -> impl Fn(&Object) -> u64 + Copy {
        let timing = self.archive_plan().timing;
        let volume = &self.archive.volumes[&(url.to_owned(), self.archive.machines[machine].mount)];
        let is_large = volume.objects.len() > timing.listed_segments;
        let unlisted_before = if is_large { newest_full(volume) } else { 0 };
        let listed_whole = began.saturating_sub(CHECKS_PER_LISTING * timing.check() * 1000);
        move |object| match object.content {
            Content::Segment { last, .. } if last < unlisted_before => listed_whole,
            _ => began,
        }
    }

    /// The points that a machine may report after a check that `began` at this time.
    fn trusted_points(&self, machine: usize, url: &str, began: u64) -> Points {
        let mount = self.archive.machines[machine].mount;
        let listing_time = self.listing_time(machine, url, began);
        let is_trusted = move |object: &Object, is_mounted: bool| {
            let listed = listing_time(object);
            let is_known = machine != COPY && is_before(object.reported_us, began);
            object.acknowledged_us >= Some(listed)
                || (is_mounted && !is_before(object.removed_us, listed) && !is_known)
        };
        let volumes = self.archive.volumes.iter().filter(|(key, _)| key.0 == url);
        let trusted = volumes.flat_map(|(key, volume)| {
            volume.objects.iter().filter(move |(_, object)| is_trusted(object, key.1 == mount))
        });
        Points::of(trusted, self.archive.history_of(machine))
    }

    /// The points for which a restore could take the other cluster's objects from before `time`.
    fn foreign_points(
        &self,
        machine: usize,
        url: &str,
        time: impl Fn(&Object) -> u64,
    ) -> Vec<RangeInclusive<u64>> {
        let Some(copy) = &self.archive.copy else { return Vec::new() };
        let volume = &self.archive.volumes[&(url.to_owned(), self.archive.machines[machine].mount)];
        let objects = volume.existing().map(|(_, object)| object);
        let listed =
            objects.filter(|it| it.stored_us < time(it) && !matches!(it.content, Content::Part(_)));
        listed
            .filter_map(|object| object.content.extent())
            .filter(|(range, chain)| !self.archive.history_of(machine).has(*range.end(), *chain))
            .map(|(range, _)| (copy.last_shared + 1).max(*range.start())..=*range.end())
            .collect()
    }

    /// Remembers the corruption that a status has named.
    fn note_reported(&mut self, url: &str, mount: usize, corrupt: &[String]) {
        let now = self.now;
        let objects = &mut self.archive.volume(url, mount).objects;
        let mut names = corrupt.to_vec();
        // Nobody reads the parts of an unreadable manifest, and another one may have them too.
        for object in corrupt.iter().filter_map(|it| objects.get(it)).filter(|it| it.is_intact()) {
            if let Content::Manifest { parts, .. } = &object.content {
                names.extend_from_slice(parts);
            }
        }
        let mut is_new = false;
        for name in &names {
            if let Some(object) = objects.get_mut(name).filter(|it| it.corrupted_us.is_some()) {
                is_new |= object.reported_us.is_none();
                object.reported_us.get_or_insert(now);
            }
        }
        if is_new {
            self.count("reported corruptions");
        }
    }

    /// A deletion leaves every point restorable that was current within the retention period.
    ///
    /// Objects count as intact if they disappeared after the sender's last check began, or if their
    /// corruption began within its term and is still unknown.
    pub(super) fn check_deletion(&mut self, route: &Route, names: &[String]) {
        let Some(began) = route.checked_us else { return };
        self.count("deletions");
        if self.surprises_slower_leader(route, names) {
            self.count("deletions under a next leader with a slow clock");
        }
        self.archive.volume(&route.url, route.mount);
        let volume = &self.archive.volumes[&(route.url.clone(), route.mount)];
        let history = self.archive.history_of(route.machine);
        let trusted = volume.objects.iter().filter(|(_, object)| {
            !is_before(object.removed_us, began)
                && !is_before(object.corrupted_us, route.leads_since_us)
                && (route.machine == COPY || !is_before(object.reported_us, began))
        });
        let before = Points::of(trusted.clone(), history);
        let after = Points::of(trusted.filter(|(name, _)| !names.contains(name)), history);
        // Clocks have a resolution of a millisecond.
        let retention_us = (self.archive_plan().timing.retention - 1) * 1000;
        let oldest = history.index_at(self.now.saturating_sub(retention_us));
        if !before.0.iter().all(|range| after.contains(oldest.max(*range.start())..=*range.end())) {
            let why = format!("prunes {before:?} to {after:?}, but must retain {oldest} and later");
            self.violate(route.machine, &why);
        }
    }

    /// Whether a deletion removes a full backup that the leader has listed, and by its clock retains.
    fn surprises_slower_leader(&mut self, route: &Route, names: &[String]) -> bool {
        let mut existing = self.archive.volume(&route.url, route.mount).existing();
        let has_full = existing.any(|(name, _)| name.starts_with("full/") && names.contains(name));
        drop(existing);
        let Some((leader, sender)) = self.leader().zip(self.nodes.get(route.machine)) else {
            return false;
        };
        let has_listed = |SimHost { process, .. }: &SimHost| {
            process.listed_us.get() > process.leads_since.get().1
        };
        has_full
            && sender.skew_ms - self.nodes[leader].skew_ms > 10_000
            && self.host(leader).is_some_and(has_listed)
    }

    /// An upload has committed entries, and goes where the settings as of its last entry say, or
    /// later ones. An archive that the last check found encrypted receives no clear text.
    pub(super) fn check_upload(
        &mut self,
        route: &Route,
        name: &str,
        content: &Content,
        keys: &str,
    ) {
        self.archive.uploaded_us = self.now;
        let history = self.archive.history_of(route.machine);
        let Some((range, chain)) = content.extent() else { return };
        let url = &route.url;
        // A full backup waits for each check, but the log does not.
        let is_log = matches!(content, Content::Segment { .. });
        let checked_us = if is_log { route.listed_us } else { route.checked_us };
        let volume = self.archive.volumes.get(&(url.clone(), route.mount));
        // A stopping follower has time to list the parts, but not to read the manifests.
        let is_stopping = self.host(route.machine).is_some_and(|it| it.process.is_stopping.get());
        let is_visible = |part: &String| {
            !is_stopping || volume.and_then(|it| it.objects.get(part)).is_some_and(Object::exists)
        };
        let is_encrypted = |(_, object): (_, &Object)| {
            let Content::Manifest { parts, .. } = &object.content else { return false };
            let is_known = object.is_intact() && Some(object.stored_us) < checked_us;
            is_known
                && parts.iter().any(|part| part.ends_with(layout::ENCRYPTED) && is_visible(part))
        };
        let is_data = !matches!(content, Content::Manifest { .. });
        let why = if !history.has(*range.end(), chain) {
            format!("uploads {name}, which is not committed")
        } else if !history.since(*range.end()).iter().any(|it| it.tables.allow(url, keys)) {
            format!("uploads {name} to {url} for {keys:?}, after those settings were changed")
        } else if is_data
            && keys.is_empty()
            && volume.is_some_and(|it| it.existing().any(is_encrypted))
        {
            format!("uploads {name} in clear text to the encrypted archive {url}")
        } else {
            let is_clear = keys.is_empty();
            let has_encrypted = volume
                .is_some_and(|it| it.existing().any(|(name, _)| name.ends_with(layout::ENCRYPTED)));
            return self.count(match content {
                Content::Manifest { .. } => "full backups",
                _ if is_clear && has_encrypted => "clear text beside encrypted objects",
                _ if is_clear => "uploads in clear text",
                _ => "encrypted uploads",
            });
        };
        self.violate(route.machine, &why);
    }

    /// Once the record has a full backup in a directory, only a request creates that directory.
    pub(super) fn check_creation(&mut self, route: &Route) {
        let is_created = self.archive.volume(&route.url, route.mount).is_created;
        if is_created || !self.archive_plan().is_directory {
            return;
        }
        let history = self.archive.history_of(route.machine);
        let known = history.since(history.index_at(route.read_us.saturating_sub(1)));
        let is_established = known.iter().all(|entry| {
            entry.tables.record.as_ref().is_some_and(|record| {
                let has_full = record.target.url == route.url && record.full.is_some();
                has_full && record.requested_after.is_none()
            })
        });
        if is_established {
            self.violate(route.machine, &format!("creates {} again without a request", route.url));
        }
        self.count("created directories");
    }

    /// Runs after each committed entry. The cluster halts only if a copy has written to its URL.
    pub(super) fn check_record(&mut self) {
        let history = &self.archive.history;
        let tables = &history.last().tables;
        if tables.record_version != history.applied() {
            return;
        }
        let url = tables.url().unwrap_or_default();
        // The record has no room for the damage at other URLs.
        let others = self.archive.volumes.iter_mut().filter(|(key, _)| key.0 != url);
        others.flat_map(|(_, it)| it.objects.values_mut()).for_each(|it| it.reported_us = None);
        let is_shared = self.archive.copy.as_ref().is_some_and(|copy| copy.written.contains(url));
        if let Some(halt) = tables.halt().filter(|_| !is_shared) {
            self.wrong = Some(format!("the cluster halts ({halt:?}), but no copy wrote to {url}"));
        }
    }
}
