//! What must hold once the faults have ended and the clients are done.

use engine::Event;
use state::{Command, KeyRange};

use super::history::Halt;
use super::oracle::Points;
use super::{COPY, SHARED};
use crate::cluster::{Sim, Violation, Wait};

/// How long each stage may take. It covers a complete listing and the slow pass over all objects.
const SETTLE_US: u64 = 40_000_000;

impl Sim {
    pub(in crate::cluster) fn settle_archive(&mut self) -> Result<(), Violation> {
        if self.plan.archive.is_none() {
            return Ok(());
        }
        if let Some(host) = self.host(COPY).cloned() {
            self.await_archive(Self::check_copy_noticed)?;
            host.process.is_stopping.set(true);
        }
        self.await_archive(|sim| sim.check_idle().and_then(|()| sim.check_healthy()))?;
        self.check_orderly_stop()
    }

    fn await_archive(
        &mut self,
        check: fn(&mut Self) -> Result<(), String>,
    ) -> Result<(), Violation> {
        let deadline = self.now + SETTLE_US;
        while let Err(why) = check(self) {
            if self.now >= deadline {
                return Err(Violation(format!("in a healed cluster, {why}")));
            }
            self.run_until(self.now + 200_000)?;
        }
        self.wrong.take().map_or(Ok(()), |why| Err(Violation(why)))
    }

    /// If the copy has written to the cluster's archive, then both halt and leave a note, up to
    /// which all entries are shared. Only a cluster that has restarted since is merely outdated.
    fn check_copy_noticed(&mut self) -> Result<(), String> {
        // The record keeps the previous URL if the leader refuses to write to a new one.
        let status = self.leader().and_then(|leader| self.backup_status(leader));
        let url = &status.ok_or("no leader responds")?.url.unwrap_or_default();
        let copy = self.archive.copy.as_ref().expect("it was started");
        let own = &self.archive.history.last().tables;
        let halts = (own.halt(), copy.history.last().tables.halt());
        let is_left_to_copy = own.url().is_some_and(|it| it != url && copy.written.contains(it));
        let volume = self.archive.volumes.get(&(url.to_owned(), SHARED));
        let volume = volume.filter(|volume| volume.existing().next().is_some());
        let Some(volume) = volume.filter(|_| copy.written.contains(url)) else {
            if halts.1 == Some(Halt::Outdated) {
                self.count("outdated copies");
            }
            if is_left_to_copy {
                self.count("archives left to a copy");
            }
            return Ok(());
        };
        let extents = volume.existing().filter_map(|(_, object)| object.content.extent());
        let foreign =
            extents.filter(|(range, chain)| !self.archive.history.has(*range.end(), *chain));
        let is_own = foreign.count() == 0;
        let situation = match (halts, volume.note()) {
            // Nothing is left of what the copy wrote.
            ((None, Some(Halt::Outdated)), None) if is_own && copy.has_lost_claim => {
                "outdated copies"
            }
            ((Some(Halt::Outdated), _), None) => "clusters that a copy has outdated",
            ((Some(_), Some(_)), Some(note)) if note <= copy.last_shared || copy.has_lost_claim => {
                "forks"
            }
            (_, note) => {
                let shared = copy.last_shared;
                return Err(format!("a fork after {shared} has the note {note:?}, and {halts:?}"));
            }
        };
        self.count(situation);
        Ok(())
    }

    /// Nothing is uploaded or committed for longer than the interval between full backups.
    fn check_idle(&self) -> Result<(), String> {
        let timing = self.archive_plan().timing;
        let active_us = self.archive.uploaded_us.max(self.archive.history.last().at_us);
        let is_idle = self.now > active_us + (timing.full_interval + 2 * timing.check()) * 1000;
        is_idle.then_some(()).ok_or_else(|| "uploads or changes of the record never end".into())
    }

    /// The points that a restore from `url` would find now.
    fn restorable(&self, url: &str) -> Points {
        let volume = self.archive.volumes.get(&(url.to_owned(), SHARED));
        let objects = volume.iter().flat_map(|it| &it.objects).filter(|(_, it)| it.is_intact());
        Points::of(objects, &self.archive.history)
    }

    /// No voter has an alarm, and the status is exact and includes the latest point.
    fn check_healthy(&mut self) -> Result<(), String> {
        let status = self.leader().and_then(|leader| self.backup_status(leader));
        let status = status.ok_or("no leader responds")?;
        if let Some(error) = status.error {
            return Err(format!("the alarm stays: {error}"));
        }
        let points = self.restorable(&status.url.ok_or("backups stay disabled")?);
        let ranges: Vec<_> =
            status.ranges.iter().map(|it| it.from_revision..=it.to_revision).collect();
        let applied = self.archive.history.applied();
        if ranges.last().is_none_or(|range| *range.end() != applied) {
            return Err(format!("the status reports {ranges:?}, which lacks {applied}"));
        }
        if !ranges.iter().all(|range| points.contains(range.clone())) {
            return Err(format!("the status reports {ranges:?}, but {points:?} can be restored"));
        }
        Ok(())
    }

    /// A write that is applied just before all nodes stop reaches the archive.
    fn check_orderly_stop(&mut self) -> Result<(), Violation> {
        let leader = self.leader().expect("the cluster is healthy");
        let written = self.archive.history.applied() + 1;
        let payload = Command::DeleteRange { range: KeyRange::prefix(b"afresh") }.encode();
        self.event(leader, Event::Propose(vec![(Wait::Fresh, payload)]))?;
        let deadline = self.now + SETTLE_US;
        while self.archive.history.applied() < written && self.now < deadline {
            self.run_until(self.now + 1_000)?;
        }
        (0..COPY).for_each(|node| self.begin_orderly_stop(node));
        self.await_archive(|sim| {
            let is_stopped = sim.nodes.iter().all(|node| node.core.is_none());
            is_stopped.then_some(()).ok_or_else(|| "an orderly stop does not end".into())
        })?;
        let points = self.restorable(self.archive.history.last().tables.url().unwrap_or_default());
        if !points.contains(written..=written) {
            return Err(Violation(format!("an orderly stop leaves {points:?}, without {written}")));
        }
        Ok(())
    }
}
