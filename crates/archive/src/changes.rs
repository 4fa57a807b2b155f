//! Lists the changes of a key range that an archive has, in one pass over its log.

use std::collections::BTreeSet;
use std::path::Path;

use crate::change_reader::{ChangeReader, Visitor};
use crate::clocks::{NEVER, Taken};
use crate::error::Error;
use crate::replay::{Point, Replay, Target};
use crate::restore::{Archive, Base};
use crate::source::Progress;
use archive_engine::Fault;
use raft::types::ClusterId;
use replica::node::offline::restore::Draft;
use state::{ChangePosition, KeyRange};

/// A part of the log that was replayed without a gap.
#[derive(Clone, Copy, Debug)]
pub struct Replayed {
    /// The ID of the cluster that wrote the archive.
    pub cluster: ClusterId,
    /// The state before the first visited change.
    pub from: Point,
    /// The last replayed entry.
    pub to: Point,
}

impl Archive<'_> {
    /// Visits the changes of `range` after the point `from`, up to the revision `to` or the archive's
    /// end. `file` is the path for a temporary database.
    pub fn changes(
        &self,
        file: &Path,
        range: &KeyRange,
        from: Target,
        to: Option<u64>,
        visit: Visitor<'_>,
    ) -> Result<Replayed, Error> {
        if let Some(predecessor) = self.predecessor_at(from)? {
            if to.is_none() {
                self.warn(
                    "the cluster was restored after that point, and the changes since \
                     the restore are not included"
                        .into(),
                );
            }
            return predecessor.changes(file, range, from, to, visit);
        }
        if to.is_some_and(|to| to > self.last_entry()) {
            return Err(self.not_covered());
        }
        let mut draft = self.scratch(file);
        let base = self.restore_base(&mut draft, from)?;
        let from = base.reached.point;
        if let Some(to) = to.filter(|to| *to < from.index) {
            return Err(Error::config(format!("revision {to} is before {from}")));
        }
        let to = self.follow(&draft, base, range, to, visit)?;
        Ok(Replayed { cluster: draft.source, from, to })
    }

    /// Like [`Self::changes`], from the oldest full backup of the oldest predecessor on, and without the
    /// changes that recoveries have discarded. After a gap it reports a warning, and continues with the
    /// next full backup. Returns the parts without a gap, oldest first. There is at least one.
    pub fn all_changes(
        &self,
        file: &Path,
        range: &KeyRange,
        to: Option<u64>,
        visit: Visitor<'_>,
    ) -> Result<Vec<Replayed>, Error> {
        let mut parts = Vec::new();
        if let Some((predecessor, known)) = self.predecessor(|it| it.kept != Some(0))? {
            let url = predecessor.url();
            if known.kept.is_none() && known.replaced_ms.is_some() {
                self.warn(format!(
                    "an older release did not record the recovered point, so the changes of the \
                     predecessor {url} include any that the recovery has discarded"
                ));
            }
            let last = known.kept.unwrap_or(known.index);
            let end = to.unwrap_or(last).min(last);
            let replayed = predecessor.all_changes(file, range, Some(end), visit);
            if to.is_some_and(|to| to < self.first_entry()) {
                return replayed;
            }
            match replayed {
                Ok(earlier) => {
                    parts = earlier;
                    self.warn(format!(
                        "any changes between the predecessor {url} and its successor's oldest full \
                         backup are missing"
                    ));
                }
                Err(error) => self.warn(format!("cannot read the predecessor {url}: {error}")),
            }
        }
        parts.extend(self.own_changes(file, range, to, visit)?);
        Ok(parts)
    }

    fn own_changes(
        &self,
        file: &Path,
        range: &KeyRange,
        to: Option<u64>,
        visit: Visitor<'_>,
    ) -> Result<Vec<Replayed>, Error> {
        let to = to.filter(|to| *to < self.last_entry());
        let fulls: BTreeSet<_> = self.listing.manifests().iter().map(|(index, _)| *index).collect();
        let mut parts: Vec<Replayed> = Vec::new();
        let mut failure = None;
        for &full in fulls.range(..=to.unwrap_or(u64::MAX)) {
            if parts.last().is_some_and(|it| full <= it.to.index) {
                continue;
            }
            let mut draft = self.scratch(file);
            let base = match self.restore_base(&mut draft, Target::Revision(full)) {
                // The cluster may also have pruned this backup since the listing.
                Err(
                    error @ (Error::Gap { .. }
                    | Error::Fault(Fault::Missing(_) | Fault::Corrupt { .. })),
                ) => {
                    failure = Some(error);
                    continue;
                }
                base => base?,
            };
            let (cluster, from) = (draft.source, base.reached.point);
            match self.follow(&draft, base, range, to, visit) {
                Err(Error::Gap { fault, reached }) => {
                    self.warn(format!(
                        "{fault}, so the changes from {reached} to the next full backup are missing"
                    ));
                    parts.push(Replayed { cluster, from, to: reached });
                }
                end => {
                    parts.push(Replayed { cluster, from, to: end? });
                    break;
                }
            }
        }
        if parts.is_empty() {
            return Err(failure.unwrap_or_else(|| self.not_covered()));
        }
        Ok(parts)
    }

    /// Continues the restore that ended at `base`. Returns the last replayed entry.
    fn follow(
        &self,
        draft: &Draft,
        Base { reached, full, mut forks }: Base<'_>,
        range: &KeyRange,
        to: Option<u64>,
        visit: Visitor<'_>,
    ) -> Result<Point, Error> {
        let (from, target) = (reached.point, Target::new(to, None));
        (self.source.report)(Progress::Started(self.listing.log_bytes(from.index, target)));
        let db = draft.open()?;
        let age_ms = u64::try_from(from.age().as_millis()).unwrap_or(u64::MAX);
        let reader = ChangeReader {
            range,
            position: ChangePosition::after(db.state().revision),
            now_ms: db.state().time_ms.saturating_add(age_ms),
            visit,
            report: self.source.report,
        };
        let taken = Taken { began_ms: from.time_ms, stored_ms: NEVER, stamp_ms: from.time_ms };
        let replay = Replay::new(db, taken, target, self.source.budget)?.with_reader(reader);
        self.replay(&full, replay, target, &mut forks)
    }
}
