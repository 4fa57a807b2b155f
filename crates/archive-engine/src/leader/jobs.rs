//! The leader's long jobs: pruning, full backups and verification.

use std::collections::BTreeSet;

use super::Round;
use crate::fault::Fault;
use crate::host::{Bucket, Host};
use crate::inventory::Full;
use crate::layout::{self, COMPACT_FORMAT, ENCRYPTED, Manifest, index_in};
use crate::record::RecordedFull;
use crate::retention::{self, Expired};
use crate::schedule;
use crate::status::{Evidence, Job};

/// How many older objects one round reads at most.
const OLDER_PER_ROUND: usize = 64;
/// How many of the newest restorable ranges the record has.
const RECORDED_RANGES: usize = 16;
/// Pruning interrupts itself for a check after this many objects.
const DELETE_BATCH: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Progress {
    prune: Backoff,
    upload: Backoff,
    /// The request that has last reset the backoff.
    request: Option<u64>,
    /// When the newest full backup and its log are read back next.
    verify_at: u64,
    /// The full backups that this session has read back.
    verified: BTreeSet<String>,
    /// The last object that the slow pass has read, and when it reads the next.
    cursor: String,
    older_at: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    failing_since: Option<u64>,
    retry_at: u64,
}

impl<H: Host> Round<'_, H> {
    pub(super) async fn run_jobs(&mut self) {
        let request = self.leader.record.requested_after;
        let jobs = &mut self.session_mut().jobs;
        if request > jobs.request {
            jobs.request = request;
            jobs.upload = Backoff::default();
        }
        // Pruning comes first, in case the destination is full. Its failure does not stop backups.
        let backoff = jobs.prune;
        if self.host.now_ms() >= backoff.retry_at {
            let result = self.prune().await;
            if result == Err(Fault::Interrupted) {
                return;
            }
            let mut next = self.after(backoff, &result);
            if matches!(result, Err(Fault::Denied(_))) {
                next.retry_at = self.host.now_ms().saturating_add(self.seen.timing.verify_interval);
            }
            self.session_mut().jobs.prune = next;
            self.archiver.report(Job::Prune, result);
        }
        let backoff = self.session().jobs.upload;
        if self.host.now_ms() >= backoff.retry_at {
            let result = self.upload_and_verify().await;
            if result != Err(Fault::Interrupted) {
                self.session_mut().jobs.upload = self.after(backoff, &result);
                self.archiver.report(Job::Full, result);
            }
        }
    }

    fn after(&self, backoff: Backoff, result: &Result<(), Fault>) -> Backoff {
        let now = self.host.now_ms();
        let failing_since = result.is_err().then(|| backoff.failing_since.unwrap_or(now));
        let pause = failing_since.map_or(0, |since| self.seen.timing.retry(now - since));
        Backoff { failing_since, retry_at: now + pause }
    }

    async fn upload_and_verify(&mut self) -> Result<(), Fault> {
        if let Some(reason) = self.full_reason() {
            self.upload_full(reason).await?;
        }
        if self.host.now_ms() >= self.session().jobs.verify_at {
            self.verify_newest().await?;
        }
        self.verify_older().await
    }

    fn full_reason(&self) -> Option<&'static str> {
        let position = self.archiver.state().permit.as_ref().map_or(0, |permit| permit.position);
        let progress = schedule::Progress {
            applied: self.seen.applied,
            position,
            wall_ms: self.host.wall_ms(),
        };
        let (record, timing) = (&self.leader.record, &self.seen.timing);
        let reason =
            self.evidence(|it| schedule::full_reason(&it.inventory, record, timing, progress));
        // Without the name, an automatic restore could prefer a rehearsal's archive.
        let lacks_name = self.evidence(|it| {
            schedule::recorded_full(&it.inventory, record).is_some_and(|full| {
                full.manifest.cluster_name.as_deref() != Some(self.host.cluster_name())
            })
        });
        reason
            .or(self.session().has_lost.then_some("objects were lost"))
            .or(lacks_name.then_some("the archive lacks cluster.name"))
    }

    async fn upload_full(&mut self, reason: &str) -> Result<(), Fault> {
        let bucket = self.bucket();
        let (snapshot, mut backup) = self.host.begin_backup().await?;
        // A successor could upload parts with the same names, which this node might delete.
        if snapshot.term != self.leader.term {
            return Err(Fault::Interrupted);
        }
        // The backup may have writes from after a change of the URL or the recipients.
        self.check_if_due().await?;
        let index = snapshot.index;
        let mut manifest = Manifest {
            format: COMPACT_FORMAT,
            index,
            chain: snapshot.chain,
            time_ms: self.host.wall_ms(),
            stamp_ms: snapshot.stamp_ms,
            bytes: 0,
            parts: Vec::new(),
            predecessors: self.host.predecessors()?,
            cluster_name: Some(self.host.cluster_name().to_owned()),
            url: Some(self.session().target.url.clone()),
        };
        while let Some(part) = self.host.next_part(&mut backup).await? {
            let stem = format!("parts/{index:020}-{:06}", manifest.parts.len());
            let (name, bytes) = bucket.upload(&stem, part).await?;
            self.session_mut().abandoned.insert(name.clone());
            manifest.parts.push(name);
            manifest.bytes += bytes;
            self.check_if_due().await?;
        }
        // The manifest may be stored even if its request fails.
        self.session_mut().abandoned.retain(|name| !manifest.parts.contains(name));
        let content = serde_json::to_vec_pretty(&manifest).expect("plain data");
        let name = layout::name(&format!("full/{index:020}"), &content, ".json");
        bucket.put(&name, content).await?;
        telemetry::log!(
            INFO,
            revision = index,
            bytes = manifest.bytes,
            reason,
            "full backup uploaded"
        );

        let spans = self.evidence(|evidence| evidence.inventory.spans());
        let ranges = spans.iter().rev().take(RECORDED_RANGES).map(|span| (span.first, span.last));
        let retention_ms = self.seen.timing.retention;
        let is_requested = self.leader.record.requested_after.is_some();
        self.update(|record| {
            record.ranges = ranges.clone().collect();
            record.retention_ms = retention_ms;
            record.is_loss_reported = false;
            let recipients = record.target.recipients.clone();
            record.full = Some(RecordedFull { name: name.clone(), index, recipients });
            record.requested_after.take_if(|after| *after < index);
            // The upload has replaced the parts of an earlier backup of the same entry.
            record.damaged.retain(|name| !manifest.parts.contains(name));
        })
        .await?;
        if is_requested {
            // An operator has dealt with it.
            self.evidence(|evidence| evidence.loss = None);
        }
        let session = self.session_mut();
        session.has_lost = false;
        session.jobs.verify_at = 0;
        self.check_now().await?;
        if self.evidence(|it| schedule::recorded_full(&it.inventory, &self.leader.record).is_none())
        {
            return Err(Fault::Missing(name));
        }
        Ok(())
    }

    /// Reads back everything that a restore of the latest point needs.
    async fn verify_newest(&mut self) -> Result<(), Fault> {
        let needed = self.evidence(|Evidence { inventory, .. }| {
            let full = schedule::recorded_full(inventory, &self.leader.record)?.clone();
            let segments = inventory.segments.iter().filter(|it| it.last > full.manifest.index);
            let segments: Vec<_> = segments.map(|segment| segment.name.clone()).collect();
            Some((full, segments))
        });
        let Some((full, segments)) = needed else { return Ok(()) };
        for name in [&full.name].into_iter().chain(&segments) {
            self.verify(name).await?;
            // A full backup is more urgent.
            if self.leader.record.requested_after.is_some() || self.session().has_lost {
                return Ok(());
            }
        }
        let verified = (self.host.wall_ms(), full.manifest.is_encrypted());
        self.evidence(|evidence| evidence.verified = Some(verified));
        let next = self.host.now_ms().saturating_add(self.seen.timing.verify_interval);
        self.session_mut().jobs.verify_at = next;
        Ok(())
    }

    /// Continues the slow pass over the rest of the archive.
    async fn verify_older(&mut self) -> Result<(), Fault> {
        let now = self.host.now_ms();
        let gap = self.evidence(|evidence| self.seen.timing.older_gap(&evidence.inventory));
        let newest = self.leader.record.full.as_ref().map_or(0, |full| full.index);
        for _ in 0..OLDER_PER_ROUND {
            let jobs = &mut self.session_mut().jobs;
            // The settings or the number of objects may have changed since.
            let due = jobs.older_at.unwrap_or(u64::MAX).min(now.saturating_add(gap));
            jobs.older_at = Some(if due > now { due } else { due.saturating_add(gap) });
            if due > now {
                break;
            }
            let cursor = std::mem::take(&mut jobs.cursor);
            let next = self.evidence(|it| {
                schedule::next_older(&it.inventory, newest, &cursor).map(str::to_owned)
            });
            let Some(name) = next else { break };
            self.session_mut().jobs.cursor.clone_from(&name);
            match self.verify(&name).await {
                // The latest point does not need it, and the status reports the loss.
                Err(Fault::Corrupt { .. } | Fault::Missing(_)) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Reads a segment or a full backup, and records whether it is damaged.
    async fn verify(&mut self, name: &str) -> Result<(), Fault> {
        self.check_if_due().await?;
        let mut result = self.read_back(name).await;
        if matches!(result, Err(Fault::Denied(_))) && self.can_read_recorded_manifest().await {
            result = result.map_err(|why| Fault::corrupt(name, why));
        }
        let damaged = &self.leader.record.damaged;
        match &result {
            Err(Fault::Corrupt { object, .. }) => {
                // Other full backups may have the same part.
                let object = if index_in("parts", object).is_some() { object } else { name };
                if !damaged.contains(object) {
                    self.update(|record| record.add_damage(object)).await?;
                    self.revise(|_| {});
                }
            }
            Ok(intact) if !damaged.is_disjoint(intact) => {
                self.update(|record| record.damaged.retain(|it| !intact.contains(it))).await?;
                self.check_whole().await?;
            }
            // This is no damage: the object may return with its volume.
            Err(Fault::Missing(_)) => self.check_whole().await?,
            Ok(_) | Err(_) => {}
        }
        result.map(drop)
    }

    /// Tells an unreadable object from keys that can read nothing.
    async fn can_read_recorded_manifest(&self) -> bool {
        let Some(full) = &self.leader.record.full else { return false };
        self.bucket().get(&full.name).await.is_ok()
    }

    /// Returns the names of all objects that it has read.
    async fn read_back(&mut self, name: &str) -> Result<BTreeSet<String>, Fault> {
        let bucket = self.bucket();
        let content = bucket.get(name).await?;
        if index_in("full", name).is_none() {
            return Ok([name.to_owned()].into());
        }
        let manifest = Manifest::decode(name, &content)?;
        let full = Full { name: name.to_owned(), manifest, stored_ms: 0, is_usable: true };
        let mut reading = bucket.begin_reading(&full).await?;
        while bucket.read_more(&mut reading).await? {
            self.check_if_due().await?;
        }
        self.session_mut().jobs.verified.insert(name.to_owned());
        Ok(full.objects().cloned().collect())
    }

    async fn check_whole(&mut self) -> Result<(), Fault> {
        self.session_mut().listed_whole_at = None;
        self.check_now().await
    }

    /// The full backup that the oldest retained points need, and the objects to delete.
    fn expired(&self) -> (Option<String>, Expired) {
        self.evidence(|Evidence { inventory, .. }| {
            let (now, retention) = (self.host.wall_ms(), self.seen.timing.retention);
            let recorded = self.leader.record.full.as_ref();
            let base = recorded.and_then(|it| retention::base(inventory, it.index, now, retention));
            let mut expired = retention::expired(inventory, base.map_or(0, |it| it.manifest.index));
            let is_used = |name| inventory.fulls.iter().any(|it| it.manifest.parts.contains(name));
            // A retry at the same entry stores clear text under the same names, and a deletion that
            // has timed out could take effect after that.
            let may_recur = |name: &str| {
                !name.ends_with(ENCRYPTED) && index_in("parts", name) >= Some(self.seen.applied)
            };
            let abandoned = self.session().abandoned.iter();
            expired.data.extend(abandoned.filter(|it| !is_used(*it) && !may_recur(it)).cloned());
            (base.map(|full| full.name.clone()), expired)
        })
    }

    async fn prune(&mut self) -> Result<(), Fault> {
        let is_held = self.process.prune_from.is_none_or(|from| self.host.now_ms() < from);
        let (base, expired) = self.expired();
        if is_held || expired.is_empty() {
            return Ok(());
        }
        if let Some(name) = base.as_ref().filter(|it| !self.session().jobs.verified.contains(*it)) {
            self.verify(name).await?;
        }
        // Only a fresh listing shows that the base is still there, and that no copy has appeared.
        self.check_whole().await?;
        let (current, Expired { manifests, data }) = self.expired();
        if current != base {
            return Ok(());
        }
        let deleted = self.delete(&manifests).await;
        if matches!(deleted, Err(Fault::Denied(_))) {
            // A bucket that locks objects for longer than `backup.retention` always has a locked
            // manifest among the expired ones. The data before that manifest must not pile up.
            let (current, left) = self.expired();
            let oldest = left.manifests.first().and_then(|name| index_in("full", name));
            if let Some(oldest) = oldest.filter(|_| current == base) {
                let older = self.evidence(|it| retention::expired(&it.inventory, oldest));
                self.delete(&older.data).await?;
            }
        }
        deleted?;
        self.delete(&data).await
    }

    async fn delete(&mut self, objects: &[String]) -> Result<(), Fault> {
        let bucket = self.bucket();
        for names in objects.chunks(DELETE_BATCH) {
            let deleted = bucket.delete(names).await;
            // A request that fails may have deleted some of them.
            if deleted.is_err() {
                self.check_whole().await?;
                return deleted;
            }
            let names: BTreeSet<_> = names.iter().cloned().collect();
            self.evidence(|evidence| evidence.inventory.remove(&names));
            let session = self.session_mut();
            session.abandoned.retain(|name| !names.contains(name));
            session.jobs.verified.retain(|name| !names.contains(name));
            // A damaged object that is merely not listed may return with its volume.
            if !self.leader.record.damaged.is_disjoint(&names) {
                self.update(|record| record.damaged.retain(|name| !names.contains(name))).await?;
            }
            self.check_if_due().await?;
        }
        Ok(())
    }
}
