//! Reads an archive: selects a full backup for the target, unpacks it, and replays the log.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use bytes::Bytes;

use crate::archives::Archives;
use crate::bucket::Bucket;
use crate::clocks::{SKEW_MS, Side, Taken};
use crate::destination::Destination;
use crate::encryption::Identities;
use crate::error::{Error, Remedy};
use crate::forks::Forks;
use crate::limits::Budget;
use crate::listing::Listing;
use crate::parts;
use crate::replay::{Point, Replay, Target};
use crate::source::{Progress, ReadAhead, Report, Source};
use api::answers::BackupsBody;
use api::moment;
use archive_engine::Fault;
use archive_engine::inventory::{Full, Inventory, Listed, Span};
use archive_engine::layout::{Manifest, OBJECT_MAX, Segment, index_in};
use replica::node::offline::restore::{Draft, RestoreError};
use state::{View, is_stamped_after};
use store::{Db, StoreError};

/// One cluster's archive, opened for reading.
#[derive(Clone)]
pub struct Archive<'a> {
    pub(crate) source: Source<'a>,
    pub(crate) listing: Listing,
    pub(crate) identities: Identities,
}

impl fmt::Debug for Archive<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Archive").field(&self.url()).finish()
    }
}

/// The result of a restore.
#[derive(Clone, Copy, Debug)]
pub struct Reached {
    pub point: Point,
    /// The last entry in the full backup that the restore began with.
    pub full: u64,
    /// The archive has no later entry.
    pub is_latest: bool,
}

/// A finished restore, with what is needed to replay more of the log.
pub(crate) struct Base<'a> {
    pub(crate) reached: Reached,
    pub(crate) full: Full,
    pub(crate) forks: Forks<'a>,
}

impl<'a> Archive<'a> {
    /// Opens the archive of each cluster at `destination`, which may end with a cluster's ID.
    pub fn all(destination: Destination, report: Report<'a>) -> Result<Vec<Self>, Error> {
        let root = Source::new(Bucket::open(destination)?, report);
        let archives = Self::below(&root)?;
        if archives.is_empty() {
            return Err(Error::not_covered(format!("there are no backups at {}", root.bucket.url)));
        }
        Ok(archives)
    }

    pub(crate) fn below(root: &Source<'a>) -> Result<Vec<Self>, Error> {
        let mut archives = Vec::new();
        for source in root.archives()? {
            let listing = Listing::new(source.list()?);
            if listing.newest().is_some() {
                archives.push(Self { source, listing, identities: Identities::NONE });
            }
        }
        Ok(archives)
    }

    /// The cluster's ID in hexadecimal.
    pub(crate) fn cluster(&self) -> &str {
        self.source.bucket.name()
    }

    pub(crate) fn warn(&self, text: String) {
        self.source.warn(text);
    }

    /// Keeps a restore within this much anonymous memory. 0 is no limit.
    #[must_use]
    pub fn with_memory(mut self, limit: u64) -> Self {
        self.source.budget = Budget::within(limit);
        self
    }

    pub(crate) fn last_entry(&self) -> u64 {
        self.listing.newest().unwrap_or(0)
    }

    /// Decrypts with the private `age` keys in this file.
    pub(crate) fn with_identity(self, file: &Path, option: &'static str) -> Result<Self, Error> {
        Ok(Self { identities: Identities::read(file, option)?, ..self })
    }

    /// Opens the archive at `destination` from which [`Self::at`] finds `target`.
    /// `identity` is a file with private `age` keys.
    pub fn open(
        destination: Destination,
        identity: Option<&Path>,
        target: Target,
        report: Report<'a>,
    ) -> Result<Self, Error> {
        let identities = Identities::read(identity.unwrap_or(Path::new("")), "--identity")?;
        let archive = match <[Self; 1]>::try_from(Self::all(destination, report)?) {
            Ok([only]) => only,
            Err(all) => Archives::of(all)?.into_only_lineage(target)?,
        };
        Ok(Self { identities, ..archive }.with_records(None)?)
    }

    #[must_use]
    pub fn url(&self) -> &str {
        &self.source.bucket.url
    }

    pub fn describe(&self) -> Result<BackupsBody, Error> {
        Ok(self.clone().with_records(None)?.inventory()?.describe(self.url()))
    }

    /// Reads all manifests.
    pub(crate) fn inventory(&self) -> Result<Inventory, Fault> {
        let listed = self.listing.manifests();
        let mut reader = self.read_manifests(&listed, listed.len());
        let mut manifests = BTreeMap::new();
        for (_, Listed { name, .. }) in &listed {
            match read_manifest(&mut reader, name) {
                Ok(manifest) => drop(manifests.insert(name.clone(), manifest)),
                Err(fault @ (Fault::Unavailable(_) | Fault::Config(_))) => return Err(fault),
                Err(error) => self.source.warn(error.to_string()),
            }
        }
        let objects = self.listing.objects.iter().cloned();
        let mut inventory = Inventory::new(objects, manifests, &BTreeSet::new());
        inventory.fork = Forks::new(&inventory).shared;
        Ok(inventory)
    }

    pub(crate) fn coverage(&self) -> String {
        let text = |span: &Span| {
            let from = Point { index: span.first, time_ms: span.from_ms };
            format!("{from} to {}", Point { index: span.last, time_ms: span.to_ms })
        };
        match self.inventory().map(|it| it.spans()) {
            Ok(spans) if spans.is_empty() => "no complete backup".into(),
            Ok(spans) => spans.iter().map(text).collect::<Vec<_>>().join(", and "),
            Err(error) => format!("an unknown range ({error})"),
        }
    }

    pub(crate) fn not_covered(&self) -> Error {
        let coverage = self.coverage();
        Error::not_covered(format!("the archive does not cover that point: it has {coverage}"))
    }

    /// Writes the database as of `target` to `draft`. If a full backup cannot be read, the one
    /// before it is used with more of the log.
    pub(crate) fn restore(&self, draft: &mut Draft, target: Target) -> Result<Reached, Error> {
        Ok(self.restore_base(draft, target)?.reached)
    }

    pub(crate) fn restore_base(
        &self,
        draft: &mut Draft,
        target: Target,
    ) -> Result<Base<'_>, Error> {
        let newest = self.last_entry();
        let mut manifests = self.listing.manifests();
        if manifests.is_empty() {
            return Err(Error::not_covered(format!(
                "the archive has log up to revision {newest}, but no full backup to apply it to: \
                 the first one did not finish, or the objects below {}/full/ were deleted",
                self.url()
            )));
        }
        let mut forks = Forks::new(&self.listing.inventory);
        match target {
            Target::Latest => self.check_fork(&forks, u64::MAX)?,
            Target::Revision(index) if index > newest => return Err(self.not_covered()),
            Target::Revision(index) => self.check_fork(&forks, index)?,
            Target::Time(_) => {}
        }
        let horizon = self.listing.horizon(target);
        manifests
            .retain(|(index, _)| *index < horizon && forks.shared.is_none_or(|it| *index <= it));
        let mut reader = self.read_manifests(&manifests, 1);
        let mut failure = None;
        for (number, (_, Listed { name, stored_ms, .. })) in manifests.iter().enumerate() {
            let manifest = read_manifest(&mut reader, name).map_err(Error::from);
            let has_manifest = manifest.is_ok();
            let unpacked = manifest.and_then(|manifest| {
                forks.name(manifest.index, manifest.chain);
                let full =
                    Full { name: name.clone(), manifest, stored_ms: *stored_ms, is_usable: true };
                Ok(self.unpack(&full, draft, target)?.map(|replay| (full, replay)))
            });
            match unpacked {
                Ok(None) => {}
                Ok(Some((full, replay))) => {
                    let index = full.manifest.index;
                    let twins = manifests[number + 1..].iter().take_while(|it| it.0 == index);
                    for (_, Listed { name, .. }) in twins {
                        let content = self.source.bucket.get(name).unwrap_or_default();
                        if let Ok(twin) = Manifest::decode(name, &content) {
                            forks.name(index, twin.chain);
                        }
                    }
                    let point = self.replay(&full, replay, target, &mut forks)?;
                    if let Some(warning) = self.listing.inventory.copy_warning(point.index) {
                        self.source.warn(warning);
                    }
                    draft.point_ms = Some(point.time_ms);
                    let reached = Reached { point, full: index, is_latest: point.index == newest };
                    return Ok(Base { reached, full, forks });
                }
                // A missing key or a full disk would fail an older backup too.
                Err(error @ (Error::Fault(Fault::Config(_)) | Error::Local(_))) if has_manifest => {
                    return Err(error);
                }
                // An older backup is the usual choice for a time that close to this one.
                Err(doubt @ Error::NotCovered { .. }) => drop(failure.get_or_insert(doubt)),
                Err(error) => {
                    self.source.warn(format!("{error}; looking for an older full backup"));
                    failure.get_or_insert(error);
                }
            }
        }
        Err(failure.unwrap_or_else(|| self.not_covered()))
    }

    /// Restores `target` into the new database `file`, and calls `read` with its state.
    pub fn inspect<T>(
        &self,
        file: &Path,
        target: Target,
        read: impl FnOnce(&View) -> Result<T, StoreError>,
    ) -> Result<(Reached, T), Error> {
        let mut draft = self.scratch(file);
        let reached = self.restore(&mut draft, target)?;
        Ok((reached, read(&draft.view()?)?))
    }

    /// A draft in `file` that can hold any point of the archive.
    pub(crate) fn scratch(&self, file: &Path) -> Draft {
        // Parts may be compressed, so only their number bounds the size of the database.
        let mut sizes = BTreeMap::new();
        for index in self.listing.objects.iter().filter_map(|it| index_in("parts", &it.name)) {
            *sizes.entry(index).or_insert(0) += OBJECT_MAX;
        }
        let largest = sizes.into_values().max().unwrap_or(0);
        Draft::scratch(file, settings::Storage::default().map_max.max(largest))
    }

    fn read_manifests<'s>(&'s self, all: &[(u64, &'s Listed)], expected: usize) -> ReadAhead<'s> {
        let objects = all.iter().map(|(_, it)| (it.name.as_str(), it.bytes));
        self.source.read_ahead(objects.collect(), expected)
    }

    pub(crate) fn read_segment(&self, segment: &Segment) -> Result<Bytes, Fault> {
        let objects = Vec::from_iter(self.listing.object_of(segment));
        self.read(&mut self.source.read_ahead(objects, 1), &segment.name)
    }

    /// The plaintext of an object.
    fn read(&self, reader: &mut ReadAhead<'_>, name: &str) -> Result<Bytes, Fault> {
        let stored = match self.listing.recorded.get(name) {
            Some(recorded) => recorded.read(reader)?,
            None => reader.read(name)?,
        };
        (self.source.report)(Progress::Read(stored.len() as u64));
        self.identities.open(name, stored)
    }

    /// Returns `None` if the backup is later than `target`.
    fn unpack(
        &self,
        full: &Full,
        draft: &mut Draft,
        target: Target,
    ) -> Result<Option<Replay<'static>>, Error> {
        let manifest = &full.manifest;
        let mut taken = self.listing.taken(full);
        if !is_before(manifest, taken, target)? {
            return Ok(None);
        }
        let log_bytes = self.listing.log_bytes(manifest.index, target);
        (self.source.report)(Progress::Started(manifest.bytes.saturating_add(log_bytes)));

        let parts = manifest.parts.iter().map(|name| (name.as_str(), self.listing.bytes(name)));
        let mut reader = self.source.read_ahead(parts.collect(), manifest.parts.len());
        read_full(full, |name| self.read(&mut reader, name), draft)?;
        let db = draft.open()?;
        if let (0, Target::Time(at)) = (manifest.stamp_ms, target) {
            taken.stamp_ms = taken.stamp_ms.max(late_stamp(&db, taken, at)?);
            is_before(manifest, taken, target)?;
        }
        Replay::new(db, taken, target, self.source.budget).map(Some)
    }

    pub(crate) fn replay(
        &self,
        full: &Full,
        mut replay: Replay<'_>,
        target: Target,
        forks: &mut Forks<'_>,
    ) -> Result<Point, Error> {
        let mut log = self.listing.log_after(full);
        log.retain(|(segment, _)| segment.last > replay.reached.index);
        let end =
            if let Target::Revision(index) = target { index } else { self.listing.horizon(target) };
        let objects = log.iter().filter_map(|(it, _)| self.listing.object_of(it)).collect();
        let mut reader =
            self.source.read_ahead(objects, log.partition_point(|(it, _)| it.first <= end));
        let mut unreadable = Vec::new();
        let mut rest = log.iter().peekable();
        while !replay.is_done
            && let (index, chain) = replay.position()
            && let Some((segment, upload)) = rest.next_if(|(it, _)| it.first <= index + 1)
        {
            if segment.last <= index {
                continue;
            }
            let entries = self.read(&mut reader, &segment.name).and_then(|frames| {
                forks.check_segment(&frames, index, chain);
                segment.entries_after(&frames, index, chain)
            });
            match entries {
                // An overlapping segment may have the same entries.
                Err(error) => unreadable.push((segment.last, error)),
                Ok(entries) => {
                    forks.check_entries(&entries);
                    replay.apply(&entries, *upload)?;
                }
            }
            self.check_fork(forks, replay.reached.index)?;
        }
        drop(reader);

        // The names of these segments say nothing about the entries up to the point.
        let reached = replay.reached;
        for (segment, _) in rest.take_while(|(it, _)| it.first <= reached.index) {
            let name = &segment.name;
            if segment.last > reached.index
                && let Ok(stored) = self.source.bucket.get(name)
                && let Ok(frames) = self.identities.open(name, stored)
            {
                forks.check_segment(&frames, reached.index, replay.reached_chain);
            }
        }
        self.check_fork(forks, reached.index)?;
        if let Target::Time(at) = target {
            self.check_time(&replay, at, forks)?;
        }

        let (index, _) = replay.position();
        if !replay.is_reached() && Some(index) < self.listing.newest() {
            let found = unreadable.into_iter().find(|(last, _)| *last > index);
            let missing = || Fault::Missing(format!("log/{:020}-*", index + 1));
            let fault = found.map_or_else(missing, |(_, fault)| fault);
            let is_transient = matches!(fault, Fault::Unavailable(_));
            return Err(if is_transient { fault.into() } else { Error::Gap { fault, reached } });
        }
        if let Target::Time(at) = target {
            if self.listing.is_clock_slow(full) {
                self.source.warn("the destination's clock is behind the nodes'; using theirs");
            }
            if !replay.is_reached() {
                self.source.warn(format!("the archive ends before {}", moment::local(at)));
            }
        }
        Ok(replay.finish()?)
    }

    /// Fails unless the replay ended at the only point that the time `at` can mean.
    fn check_time(&self, replay: &Replay<'_>, at: u64, forks: &Forks<'_>) -> Result<(), Error> {
        let index = replay.reached.index;
        let is_timely = |it: &&Segment| {
            it.first > index && it.time_ms != 0 && !is_stamped_after(it.time_ms, at)
        };
        let timely = self.listing.inventory.segments.iter().rfind(is_timely);
        if timely.is_some() || !replay.is_reached() {
            self.check_fork(forks, index + 1)?;
        }
        if let Some(why) = &replay.undecided {
            let last_stamped = timely.map(|it| it.last);
            return Err(Error::NotCovered {
                why: format!("that time is ambiguous, because {why}"),
                remedy: Some(Remedy::BeforeChange { before: index, last_stamped }),
            });
        }
        replay.wrong_clock.iter().for_each(|text| self.source.warn(text));
        Ok(())
    }

    /// Fails if entry `index` is past a fork.
    fn check_fork(&self, forks: &Forks<'_>, index: u64) -> Result<(), Error> {
        let Some(shared) = forks.shared.filter(|shared| index > *shared) else { return Ok(()) };
        let why = format!(
            "the archive has a fork after revision {shared}: two clusters with the same ID, such \
             as a copy of the disks and the original, wrote different histories to it"
        );
        Err(if self.listing.manifests().iter().any(|(full, _)| *full <= shared) {
            Error::NotCovered { why, remedy: Some(Remedy::BeforeFork(shared)) }
        } else {
            Error::not_covered(format!("{why}; there is no full backup from before the fork"))
        })
    }
}

fn read_manifest(reader: &mut ReadAhead<'_>, name: &str) -> Result<Manifest, Fault> {
    Manifest::decode(name, &reader.read(name)?)
}

/// Whether a full backup is not later than `target`. Fails if the clocks disagree about that.
fn is_before(manifest: &Manifest, taken: Taken, target: Target) -> Result<bool, Error> {
    let Target::Time(at) = target else { return Ok(true) };
    let side = taken.side(at);
    if side != Side::Unknown {
        return Ok(side == Side::Before);
    }
    let backup = Point { index: manifest.index, time_ms: manifest.time_ms };
    let why = if taken.began_ms > at {
        "was stored before that time, so the leader's clock was ahead"
    } else {
        "has a change stamped after that time, because a node's clock was ahead"
    };
    let why = format!("the full backup at {backup} {why}");
    Err(Error::NotCovered { why, remedy: Some(Remedy::LaterTime) })
}

/// For an older manifest, which lacks the newest stamp: a lower bound on it from the backup's
/// history that is good enough for [`Taken::side`].
fn late_stamp(db: &Db, taken: Taken, at: u64) -> Result<u64, StoreError> {
    let view = View::new(db.published().snapshot());
    for time_ms in [at.max(taken.began_ms.saturating_add(SKEW_MS)), at] {
        if view.changes_around(time_ms, &mut || true)?.1.is_some() {
            return Ok(time_ms + 1);
        }
    }
    Ok(0)
}

fn read_full(
    full: &Full,
    fetch: impl FnMut(&str) -> Result<Bytes, Fault>,
    draft: &mut Draft,
) -> Result<(), Error> {
    let mut reader = parts::open(full, fetch)?;
    draft.unpack(&mut reader).map_err(|error| match error {
        RestoreError::Backup(error) => parts::explain(&full.name, error).into(),
        RestoreError::Unfit(_) | RestoreError::Place(_) => error.into(),
    })
}
