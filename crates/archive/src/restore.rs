//! Reads an archive: selects a full backup for the target, unpacks it, and replays the log.

use std::io::{self, Read};
use std::path::Path;

use bytes::{Buf, Bytes};

use crate::bucket::Bucket;
use crate::destination::Destination;
use crate::encryption::Identities;
use crate::error::Error;
use crate::inventory::{Full, Inventory, Span};
use crate::layout::{Manifest, Segment, index_in};
use crate::replay::{Point, Replay, Target};
use api::answers::BackupsBody;
use api::moment;
use replica::node::backup::BackupReader;
use replica::node::offline::restore::{Draft, RestoreError};
use state::{View, is_stamped_after};

/// What a restore reports while it runs.
#[derive(Debug)]
pub enum Progress {
    /// About this many bytes will be read. It starts again after a corrupt full backup.
    Started(u64),
    Read(u64),
    Warning(String),
}

type Report<'a> = &'a dyn Fn(Progress);

/// One cluster's archive, opened for reading.
#[derive(Debug)]
pub struct Archive {
    bucket: Bucket,
    inventory: Inventory,
    identities: Identities,
}

impl Archive {
    /// Opens the archive of each cluster at `destination`, which may end with a cluster's ID.
    pub fn all(destination: Destination) -> Result<Vec<Self>, Error> {
        let root = Bucket::open(destination)?;
        let is_id = |name: &&String| name.len() == 32 && u128::from_str_radix(name, 16).is_ok();
        let children = root.children()?;
        let own = children.iter().any(|name| name == "full").then(|| root.clone());
        let mut archives = Vec::new();
        for bucket in children.iter().filter(is_id).map(|id| root.below(id)).chain(own) {
            let inventory = load_inventory(&bucket)?;
            archives.push(Self { bucket, inventory, identities: Identities::default() });
        }
        if archives.is_empty() {
            return Err(Error::NotCovered(format!("there are no backups at {}", root.url)));
        }
        Ok(archives)
    }

    /// Opens the only archive at `destination`. `identity` is a file with private `age` keys.
    pub fn open(destination: Destination, identity: Option<&Path>) -> Result<Self, Error> {
        let identities = identity.map(Identities::read).transpose()?.unwrap_or_default();
        match <[Self; 1]>::try_from(Self::all(destination)?) {
            Ok([only]) => Ok(Self { identities, ..only }),
            Err(all) => {
                let line =
                    |it: &Self| format!("\n  --from {} has {}", it.bucket.url, it.coverage());
                let lines: String = all.iter().map(line).collect();
                Err(Error::Config(format!(
                    "several clusters have backups there; choose one:{lines}"
                )))
            }
        }
    }

    #[must_use]
    pub fn describe(&self) -> BackupsBody {
        self.inventory.describe(&self.bucket.url)
    }

    fn coverage(&self) -> String {
        let text = |span: &Span| {
            let from = Point { index: span.first, time_ms: span.from_ms };
            format!("{from} to {}", Point { index: span.last, time_ms: span.to_ms })
        };
        let spans: Vec<_> = self.inventory.spans().iter().map(text).collect();
        if spans.is_empty() { "no complete backup".into() } else { spans.join(", and ") }
    }

    /// Writes the database as of `target` to `draft`. If a full backup is corrupt, the one before
    /// it is used with more of the log.
    pub fn restore(
        &self,
        draft: &mut Draft,
        target: Target,
        report: Report<'_>,
    ) -> Result<Point, Error> {
        let mut corruption = None;
        for name in &self.inventory.corrupt {
            let error = corruption.insert(Error::corrupt(name, "it is not a valid manifest"));
            report(Progress::Warning(error.to_string()));
        }
        let (base, end) = self.bounds(target).unwrap_or_default();
        for full in self.inventory.fulls.iter().rev().filter(|it| it.manifest.index <= base) {
            let is_needed = |it: &&Segment| it.last > full.manifest.index && it.first <= end;
            let log = self.inventory.segments.iter().filter(is_needed).map(|it| it.bytes);
            report(Progress::Started(log.fold(full.manifest.bytes, u64::saturating_add)));
            match read_full(full, &|name| self.read(name, report), &mut |it| draft.unpack(it)) {
                Err(error @ Error::Corrupt { .. }) => {
                    report(Progress::Warning(format!("{error}; looking for an older full backup")));
                    corruption = Some(error);
                }
                unpacked => {
                    unpacked?;
                    let replay = Replay::new(draft.open()?, full.manifest.time_ms, target)?;
                    return self.replay(replay, target, report);
                }
            }
        }
        Err(corruption.unwrap_or_else(|| {
            Error::NotCovered(format!(
                "the archive does not cover that point: it has {}",
                self.coverage()
            ))
        }))
    }

    /// Restores `target` into a temporary directory, and calls `read` with its state.
    pub fn inspect<T>(
        &self,
        target: Target,
        report: Report<'_>,
        read: impl FnOnce(&View) -> Result<T, store::StoreError>,
    ) -> Result<(Point, T), Error> {
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let scratch = tempfile::Builder::new().prefix("mmapd-").permissions(private).tempdir();
        let scratch = scratch.map_err(Error::unavailable)?;
        let largest = self.inventory.fulls.iter().map(|it| it.manifest.bytes).max().unwrap_or(0);
        let map_max =
            settings::Storage::default().map_max.max(largest.saturating_mul(4) & !0xfffff);
        let mut draft = Draft::scratch(&scratch.path().join("db"), map_max);
        let point = self.restore(&mut draft, target, report)?;
        let db = draft.open()?;
        Ok((point, read(&View::new(db.published().snapshot()))?))
    }

    /// The last index that is certainly not beyond `target`, and an estimate of the target's index.
    fn bounds(&self, target: Target) -> Option<(u64, u64)> {
        let (newest, _) = self.inventory.newest()?;
        match target {
            Target::Latest => Some((newest, newest)),
            Target::Revision(index) => (index <= newest).then_some((index, index)),
            Target::Time(at) => {
                let span = self.inventory.spans().into_iter().rfind(|span| span.from_ms <= at)?;
                let is_later =
                    |it: &&Segment| it.last > span.first && is_stamped_after(it.time_ms, at);
                let later = self.inventory.segments.iter().find(is_later);
                let end = later.map_or(newest + 1, |segment| segment.first);
                let mut fulls = self.inventory.fulls.iter().map(|full| &full.manifest);
                let base = fulls.rfind(|it| it.time_ms <= at && it.index < end);
                Some((base.map_or(0, |it| it.index).max(span.first), end))
            }
        }
    }

    fn read(&self, name: &str, report: Report<'_>) -> Result<Bytes, Error> {
        let stored = self.bucket.get(name)?;
        report(Progress::Read(stored.len() as u64));
        self.identities.open(name, stored)
    }

    fn replay(
        &self,
        mut replay: Replay,
        target: Target,
        report: Report<'_>,
    ) -> Result<Point, Error> {
        let mut corrupt = Vec::new();
        for segment in &self.inventory.segments {
            let (index, chain) = replay.position();
            if replay.is_done || segment.first > index + 1 {
                break;
            }
            if segment.last > index {
                let frames = self.read(&segment.name, report);
                match frames.and_then(|frames| Ok(segment.entries_after(&frames, index, chain)?)) {
                    // An overlapping segment may have the same entries.
                    Err(Error::Corrupt { object, why }) => {
                        corrupt.push((segment.last, object, why))
                    }
                    entries => replay.apply(&entries?)?,
                }
            }
        }
        let ((index, _), reached) = (replay.position(), replay.reached);
        let is_reached =
            replay.is_done || replay.is_tentative || target == Target::Time(reached.time_ms);
        if !is_reached && self.inventory.newest().is_some_and(|(newest, _)| index < newest) {
            let found = corrupt.into_iter().find(|(last, ..)| *last > index);
            let (_, object, why) = found
                .unwrap_or_else(|| (0, format!("log/{:020}-*", index + 1), "is missing".into()));
            let why = format!("{why}; the latest restorable point before it is {reached}");
            return Err(Error::Corrupt { object, why });
        }
        if let (false, Target::Time(at)) = (is_reached, target) {
            report(Progress::Warning(format!("the archive ends before {}", moment::local(at))));
        }
        Ok(replay.finish()?)
    }
}

pub(crate) fn load_inventory(bucket: &Bucket) -> Result<Inventory, Error> {
    let listed = bucket.list()?;
    let mut manifests = std::collections::BTreeMap::new();
    for name in listed.iter().map(|it| &it.name).filter(|name| index_in("full", name).is_some()) {
        match bucket.get(name).and_then(|content| Ok(Manifest::decode(name, &content)?)) {
            Err(Error::Corrupt { .. }) => {}
            manifest => drop(manifests.insert(name.clone(), manifest?)),
        }
    }
    Ok(Inventory::new(listed, manifests, &Default::default()))
}

type Fetch<'a> = &'a dyn Fn(&str) -> Result<Bytes, Error>;
type Consume<'a> = &'a mut dyn FnMut(&mut BackupReader<&mut dyn Read>) -> Result<(), RestoreError>;

/// Passes a full backup to `consume`, with one part in memory at a time.
pub(crate) fn read_full(full: &Full, fetch: Fetch<'_>, consume: Consume<'_>) -> Result<(), Error> {
    let mut parts =
        Parts { names: full.manifest.parts.iter(), fetch, rest: Bytes::new(), error: None };
    let reader = BackupReader::open(&mut parts as &mut dyn Read).map_err(RestoreError::from);
    let index =
        reader.and_then(|mut it| consume(&mut it).map(|()| it.description().applied.index.0));
    match (parts.error, index) {
        (Some(error), _) => Err(error),
        (None, Ok(index)) if index == full.manifest.index => Ok(()),
        (None, Ok(_)) => Err(Error::corrupt(&full.name, "it describes another backup")),
        (None, Err(RestoreError::Backup(why))) => Err(Error::corrupt(&full.name, why)),
        (None, Err(error)) => Err(error.into()),
    }
}

struct Parts<'a> {
    names: std::slice::Iter<'a, String>,
    fetch: Fetch<'a>,
    rest: Bytes,
    error: Option<Error>,
}

impl Read for Parts<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty()
            && let Some(name) = self.names.next()
        {
            let part = (self.fetch)(name);
            self.rest =
                part.map_err(|error| io::Error::other(self.error.insert(error).to_string()))?;
        }
        (&mut self.rest).reader().read(into)
    }
}
