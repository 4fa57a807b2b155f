//! Compares the archive with a survivor. Where the archive's log continues the survivor's, it is
//! applied to a copy of the survivor, so that earlier gaps and corruption in the archive cost nothing.
//!
//! The first row that applies gives the state at the target:
//!
//! | case | state | later entries |
//! |---|---|---|
//! | there is no survivor, or it is on another branch of a fork | full backup | archive |
//! | the target includes the survivor, and no full backup is a better start | survivor | archive |
//! | the target is from before the cluster began | predecessor's full backup | its archive |
//! | the archive reaches the target | full backup | archive |
//! | the target includes the survivor, and the archive has an earlier gap or no intact full backup | survivor | archive |
//! | the target is before the survivor's end, and after a gap | full backup | archive, then the survivor's log |
//!
//! Corruption shows only when an object is read, and a time's revision only during the replay. The
//! last two rows are therefore chosen by the archive's error.

use std::ops::RangeInclusive;

use super::{FoundArchive, Inputs, Plan, PlanError, RecoverySource};
use crate::clocks::Upload;
use crate::error::Error;
use crate::forks::Forks;
use crate::replay::{Point, Replay, Target};
use archive_engine::Fault;
use archive_engine::inventory::{Full, Inventory};
use archive_engine::layout::Manifest;
use engine::recovery_source::{ArchivedLog, Choice, Diverged, choose, entries_to_read};
use raft::types::Index;
use replica::node::offline::Survey;
use replica::node::offline::restore::Draft;
use store::Entry;
use store::log::frame::{Frame, Frames};

/// How many of the survivor's entries are in memory at once.
const BATCH: usize = 64;

impl<'a> Plan<'a> {
    pub(crate) fn new(
        inputs: Inputs<'a>,
        archive: Option<FoundArchive<'a>>,
    ) -> Result<Self, PlanError> {
        let Inputs { survivor, target, .. } = inputs;
        let choice = match &archive {
            Some(found) => match found.compare(survivor) {
                // The restore of an earlier point checks that it is before the fork.
                Err(PlanError::Fork(_)) if target != Target::Latest => None,
                choice => choice?,
            },
            None => {
                let last = survivor.ok_or(PlanError::NoSource)?.last.index.0;
                if target != Target::Latest {
                    return Err(needs_archive().into());
                }
                Some(Choice { source: RecoverySource::Survivor, kept: last, continued: last })
            }
        };
        let combined = survivor.zip(choice).map(|(survivor, choice)| {
            let Choice { kept, continued, .. } = choice;
            let segments = archive.iter().flat_map(|it| &it.inventory.segments);
            let stamps =
                segments.filter(|it| (kept..=continued).contains(&it.last)).map(|it| it.time_ms);
            Point {
                index: continued,
                time_ms: stamps.fold(kept_point(survivor, choice).time_ms, u64::max),
            }
        });
        let archived = archive.as_ref().and_then(|it| it.latest);
        let latest =
            archived.into_iter().chain(combined).max_by_key(|it| it.index).ok_or_else(|| {
                let url = archive.as_ref().map_or("", FoundArchive::url);
                Error::not_covered(format!("{url} has no complete backup"))
            })?;
        let source = choice.map_or(RecoverySource::Archive, |it| it.source);
        Ok(Self { inputs, source, archive, original: None, latest, choice })
    }

    /// Writes the state at `target` to `draft`, as the module's table describes.
    pub(super) fn restore(&self, draft: &mut Draft, target: Target) -> Result<Point, Error> {
        let target =
            if target == Target::Latest { Target::Revision(self.latest.index) } else { target };
        let Some((survivor, choice)) = self.inputs.survivor.zip(self.choice) else {
            return Ok(self.found()?.archive.at(target)?.restore(draft, target)?.point);
        };
        let kept = kept_point(survivor, choice);
        let includes_survivor = match target {
            Target::Latest => true,
            Target::Revision(index) => kept.index <= index,
            Target::Time(at) => (1..=at).contains(&kept.time_ms),
        };
        if includes_survivor && !self.prefers_archive(choice, target) {
            return self.continue_survivor(survivor, kept, draft, target);
        }
        let found = self.found()?;
        if let Some(predecessor) = found.archive.predecessor_at(target)? {
            return Ok(predecessor.restore(draft, target)?.point);
        }
        match found.archive.restore(draft, target) {
            Err(error) if includes_survivor && fails_before(&error, kept.index) => {
                self.continue_survivor(survivor, kept, draft, target)
            }
            Err(Error::Gap { fault, reached }) if reached.index < kept.index => {
                found.archive.restore(draft, Target::Revision(reached.index))?;
                if survivor.chain(Index(reached.index)) != Some(draft.open()?.state().chain) {
                    return Err(Error::Gap { fault, reached });
                }
                let missing = reached.index + 1..=kept.index.min(found.last_entry());
                let entries = missing.map_while(|it| survivor.entry(Index(it)));
                found.replay(draft, reached, entries, target)
            }
            restored => Ok(restored?.point),
        }
    }

    /// Whether to try the archive first, although `target` includes the survivor's entries.
    fn prefers_archive(&self, Choice { kept, continued, .. }: Choice, target: Target) -> bool {
        let mut fulls = self.archive.iter().flat_map(|it| it.inventory.usable_fulls());
        match target {
            Target::Latest => self.source == RecoverySource::Archive,
            Target::Revision(index) => {
                index > continued || fulls.any(|it| (kept + 1..=index).contains(&it.manifest.index))
            }
            // Only the archive has a second clock, which exposes wrong stamps.
            Target::Time(at) => fulls.any(|it| it.manifest.time_ms <= at),
        }
    }

    fn found(&self) -> Result<&FoundArchive<'a>, Fault> {
        self.archive.as_ref().ok_or_else(needs_archive)
    }

    /// Copies the survivor up to the entry `kept`, and applies the archive's log up to `target`.
    fn continue_survivor(
        &self,
        survivor: &Survey,
        kept: Point,
        draft: &mut Draft,
        target: Target,
    ) -> Result<Point, Error> {
        survivor.fill(draft, Index(kept.index))?;
        if target == Target::Revision(kept.index) {
            return Ok(kept);
        }
        self.found()?.replay(draft, kept, std::iter::empty(), target)
    }
}

/// The survivor's last entry that is kept. Its time is 0 if the history does not have it.
fn kept_point(survivor: &Survey, Choice { kept, .. }: Choice) -> Point {
    Point { index: kept, time_ms: survivor.view.newest_stamp_ms(kept).unwrap_or(0) }
}

/// Whether a restore failed because the archive has lost objects from before the entry `index`.
fn fails_before(error: &Error, index: u64) -> bool {
    matches!(error, Error::Gap { reached, .. } if reached.index < index)
        || matches!(error, Error::Fault(Fault::Missing(_) | Fault::Corrupt { .. }))
}

fn needs_archive() -> Fault {
    Fault::Config("there is none, but an earlier point needs it".into())
}

impl FoundArchive<'_> {
    /// Applies `entries` and then the archive's log to `draft`, which has the state at `from`.
    fn replay(
        &self,
        draft: &mut Draft,
        from: Point,
        entries: impl Iterator<Item = Entry>,
        target: Target,
    ) -> Result<Point, Error> {
        let Self { archive, inventory, .. } = self;
        // The draft takes the place of a full backup.
        let Point { index, time_ms } = from;
        let manifest = Manifest { index, time_ms, ..Manifest::default() };
        let base = Full { name: String::new(), manifest, stored_ms: time_ms, is_usable: true };
        let taken = archive.listing.taken(&base);
        let mut replay = Replay::new(draft.open()?, taken, target, archive.source.budget)?;
        let mut entries = entries.fuse().peekable();
        while !replay.is_done && entries.peek().is_some() {
            replay.apply(&Vec::from_iter(entries.by_ref().take(BATCH)), Upload::UNKNOWN)?;
        }
        archive.replay(&base, replay, target, &mut Forks::new(inventory))
    }

    /// Collects the inputs of [`choose`], and returns its result if there is a survivor.
    fn compare(&self, survivor: Option<&Survey>) -> Result<Option<Choice>, PlanError> {
        let Inventory { segments, fulls, fork, .. } = &self.inventory;
        if let Some(shared) = fork {
            return Err(PlanError::Fork(shared + 1));
        }
        let Some(survivor) = survivor else { return Ok(None) };
        let chain = |index| survivor.chain(index);
        let in_fulls = fulls.iter().map(|it| (Index(it.manifest.index), it.manifest.chain));
        let mut log = ArchivedLog {
            restorable: Index(self.latest.map_or(0, |it| it.index)),
            segments: segments.iter().map(|it| it.first..=it.last).collect(),
            chains: segments.iter().map(|it| (Index(it.last), it.chain)).chain(in_fulls).collect(),
            ..ArchivedLog::default()
        };
        if let Some(wanted) = entries_to_read(survivor.end(), chain, &log) {
            self.read_entries(&wanted, |entry| {
                log.chains.insert(entry.id.index, entry.chain);
                let previous = Index(entry.id.index.0.saturating_sub(1));
                if chain(previous).is_some_and(|it| !entry.continues(it)) {
                    log.not_continued.insert(previous);
                }
            })?;
        }
        let choice = choose(survivor.end(), chain, &log);
        choice.map(Some).map_err(|Diverged(index)| PlanError::Fork(index.0))
    }

    /// Visits the `wanted` entries that are in intact segments.
    fn read_entries(
        &self,
        wanted: &RangeInclusive<u64>,
        mut visit: impl FnMut(Frame<'_>),
    ) -> Result<(), Fault> {
        let segments = self.inventory.segments.iter();
        for segment in segments.filter(|it| it.first <= *wanted.end() && *wanted.start() <= it.last)
        {
            let frames = match self.archive.read_segment(segment) {
                // The restore reports the segment if it needs it.
                Err(Fault::Missing(_) | Fault::Corrupt { .. }) => continue,
                read => read?,
            };
            let entries = Frames::new(&frames).map_while(Result::ok);
            entries.filter(|it| wanted.contains(&it.id.index.0)).for_each(&mut visit);
        }
        Ok(())
    }
}
