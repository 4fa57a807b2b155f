//! Compares the archive with a survivor. Where the archive's log continues the survivor's, it is
//! applied to a copy of the survivor, so that earlier gaps and corruption in the archive cost nothing.

use std::ops::RangeInclusive;

use super::{FoundArchive, Inputs, Plan, PlanError, RecoverySource};
use crate::error::Error;
use crate::forks::Forks;
use crate::replay::{Point, Replay, Target};
use archiver::Fault;
use archiver::inventory::{Full, Inventory};
use archiver::layout::Manifest;
use engine::recovery_source::{ArchiveEnd, Diverged, choose, continuation};
use raft::types::Index;
use replica::node::offline::Survey;
use replica::node::offline::restore::Draft;
use store::log::frame::{Frame, Frames};

impl<'a> Plan<'a> {
    pub(crate) fn new(
        inputs: Inputs<'a>,
        archive: Option<FoundArchive<'a>>,
    ) -> Result<Self, PlanError> {
        let Inputs { survivor, target, .. } = inputs;
        let bridge = match &archive {
            Some(found) => match found.bridge(survivor) {
                // The restore of an earlier point checks that it is before the fork.
                Err(PlanError::Fork(_)) if target != Target::Latest => None,
                bridge => bridge?,
            },
            None => {
                let last = survivor.ok_or(PlanError::NoSource)?.last.index.0;
                if target != Target::Latest {
                    return Err(needs_archive().into());
                }
                Some(last..=last)
            }
        };
        let bridged = survivor.zip(bridge.as_ref()).map(|(survivor, entries)| {
            let segments = archive.iter().flat_map(|it| &it.inventory.segments);
            let stamps = segments.filter(|it| entries.contains(&it.last)).map(|it| it.time_ms);
            Point { index: *entries.end(), time_ms: stamps.fold(survivor.changed_ms, u64::max) }
        });
        let archived = archive.as_ref().and_then(|it| it.latest);
        let latest =
            archived.into_iter().chain(bridged).max_by_key(|it| it.index).ok_or_else(|| {
                let url = archive.as_ref().map_or("", FoundArchive::url);
                Error::NotCovered(format!("{url} has no complete backup"))
            })?;
        let is_survivor = bridge.as_ref().is_some_and(|it| *it.start() == latest.index);
        let source = if is_survivor { RecoverySource::Survivor } else { RecoverySource::Archive };
        Ok(Self { inputs, source, archive, original: None, latest, bridge })
    }

    pub(super) fn restore(&self, draft: &mut Draft, target: Target) -> Result<Point, Error> {
        let index = match target {
            Target::Latest => self.latest.index,
            Target::Revision(index) => index,
            Target::Time(_) => return self.found()?.restore(draft, target),
        };
        let bridge = self.bridge.clone().filter(|it| *it.start() <= index);
        let Some((survivor, (first, last))) =
            self.inputs.survivor.zip(bridge.map(RangeInclusive::into_inner))
        else {
            return self.found()?.restore(draft, Target::Revision(index));
        };
        let mut fulls = self.archive.iter().flat_map(|it| it.inventory.usable_fulls());
        if index <= last && !fulls.any(|it| (first + 1..=index).contains(&it.manifest.index)) {
            return self.continue_survivor(survivor, draft, first, index);
        }
        let fault = match self.found()?.restore(draft, Target::Revision(index)) {
            Err(Error::Gap { fault, reached }) if reached.index < first => fault,
            Err(Error::Fault(fault @ (Fault::Missing(_) | Fault::Corrupt { .. }))) => fault,
            restored => return restored,
        };
        let reached = self.continue_survivor(survivor, draft, first, index.min(last))?;
        if reached.index == index { Ok(reached) } else { Err(Error::Gap { fault, reached }) }
    }

    fn found(&self) -> Result<&FoundArchive<'a>, Fault> {
        self.archive.as_ref().ok_or_else(needs_archive)
    }

    /// Copies the survivor up to the entry `first`, and applies the archive's log up to `last`.
    fn continue_survivor(
        &self,
        survivor: &Survey,
        draft: &mut Draft,
        first: u64,
        last: u64,
    ) -> Result<Point, Error> {
        survivor.fill(draft, Index(first))?;
        let time_ms = survivor.changed_ms;
        if first == last {
            return Ok(Point { index: first, time_ms });
        }
        let FoundArchive { archive, inventory, .. } = self.found()?;
        // The copy takes the place of a full backup.
        let manifest = Manifest { index: first, time_ms, ..Manifest::default() };
        let base = Full { name: String::new(), manifest, stored_ms: time_ms, is_usable: true };
        let target = Target::Revision(last);
        let replay = Replay::new(
            draft.open()?,
            archive.listing.taken(&base),
            target,
            archive.source.budget,
        )?;
        archive.replay(&base, replay, target, &mut Forks::new(inventory))
    }
}

fn needs_archive() -> Fault {
    Fault::Config("there is none, but an earlier point needs it".into())
}

impl FoundArchive<'_> {
    fn restore(&self, draft: &mut Draft, target: Target) -> Result<Point, Error> {
        let predecessor = self.archive.predecessor_at(target)?;
        Ok(predecessor.as_ref().unwrap_or(&self.archive).restore(draft, target)?.point)
    }

    /// The survivor's last entry that the archive does not contradict, and those that its log adds.
    fn bridge(&self, survivor: Option<&Survey>) -> Result<Option<RangeInclusive<u64>>, PlanError> {
        let Inventory { segments, fulls, fork, .. } = &self.inventory;
        if let Some(shared) = fork {
            return Err(PlanError::Fork(shared + 1));
        }
        let Some(survivor) = survivor else { return Ok(None) };
        let in_fulls = fulls.iter().map(|it| (Index(it.manifest.index), it.manifest.chain));
        let chains = segments.iter().map(|it| (Index(it.last), it.chain)).chain(in_fulls).collect();
        let mut end = ArchiveEnd { last: Index(self.last_entry()), chains };
        let decide = |end: &ArchiveEnd| {
            choose(survivor.end(), |index| survivor.chain(index), end)
                .map_err(|Diverged(index)| PlanError::Fork(index.0))
        };
        let from = |Index(index)| {
            index..=continuation(index, segments.iter().map(|it| it.first..=it.last))
        };
        let (committed, last) = (survivor.committed.index, survivor.last.index);
        if decide(&end)? == RecoverySource::Survivor {
            return Ok(Some(from(last)));
        }
        // Names show only where segments end. Looking inside one needs the decryption key.
        for index in [committed, last] {
            end.chains.extend(self.read_entry(index, |entry| (index, entry.chain))?);
        }
        decide(&end)?;
        let follows = |entry: Frame<'_>| survivor.chain(last).is_none_or(|it| entry.continues(it));
        let is_replaced = self.read_entry(last.next(), follows)? == Some(false)
            || end
                .chains
                .iter()
                .any(|(index, chain)| survivor.chain(*index).is_some_and(|own| own != *chain));
        if !is_replaced {
            return Ok(Some(from(last)));
        }
        if committed == last {
            return Err(PlanError::Fork(last.0));
        }
        // Without their replacements, the survivor's later entries are the only copy of any that were
        // acknowledged.
        let reach = self.latest.map_or(0, |it| it.index).max(*from(committed).end());
        Ok(Some(if reach > committed.0 { from(committed) } else { last.0..=last.0 }))
    }

    /// `None` unless an intact segment has the entry.
    fn read_entry<T>(
        &self,
        index: Index,
        read: impl FnOnce(Frame<'_>) -> T,
    ) -> Result<Option<T>, Fault> {
        let mut segments = self.inventory.segments.iter();
        let Some(segment) = segments.find(|it| (it.first..=it.last).contains(&index.0)) else {
            return Ok(None);
        };
        let frames = match self.archive.read_segment(segment) {
            // The restore reports the segment if it needs it.
            Err(Fault::Missing(_) | Fault::Corrupt { .. }) => return Ok(None),
            read => read?,
        };
        Ok(Frames::new(&frames).map_while(Result::ok).find(|it| it.id.index == index).map(read))
    }
}
