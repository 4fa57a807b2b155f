//! The leader's slow work: full backups, verification and retention.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{Job, Phase, Shared};
use crate::bucket::runtime;
use crate::encryption::Identities;
use crate::error::Error;
use crate::inventory::{Full, Inventory};
use crate::layout::{self, Manifest, OBJECT_BYTES, PLAIN_FORMAT};
use crate::restore::read_full;
use ::archiver::retention;
use replica::node::{Alarm, Consistency, wall_ms};

const POLL: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(300);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
/// A full backup may pin its checkpoint for this long, plus one second per uploaded MiB.
const PIN_GRACE: Duration = Duration::from_secs(30);

pub(super) fn run(shared: &Shared) {
    let (mut leader, mut failing_since) = (None::<Leader<'_>>, None::<Instant>);
    // A retry may pin a checkpoint and upload a lot, so retries slow down as an outage lasts.
    let pause = |since: Option<Instant>| {
        let backoff = since.map_or(Duration::ZERO, |since| since.elapsed() / 4);
        backoff.clamp(POLL.min(shared.settings.interval), RETRY_MAX)
    };
    while runtime().block_on(shared.pause(pause(failing_since))) {
        leader = shared.leadership().map(|term| {
            let new = Leader { shared, term, listed_at: None, is_verified: false };
            leader.take().filter(|leader| leader.term == term).unwrap_or(new)
        });
        let result = leader.as_mut().map_or(Ok(()), Leader::maintain);
        let was_interrupted = leader.as_ref().is_some_and(|it| it.check_leadership().is_err());
        let result = if was_interrupted { Ok(()) } else { result };
        failing_since = result.is_err().then(|| failing_since.unwrap_or_else(Instant::now));
        shared.record(Job::Full, result);
    }
}

struct Leader<'a> {
    shared: &'a Shared,
    term: u64,
    listed_at: Option<Instant>,
    is_verified: bool,
}

impl Leader<'_> {
    fn maintain(&mut self) -> Result<(), Error> {
        if self.listed_at.is_none_or(|at| at.elapsed() >= self.shared.settings.verify_interval) {
            self.list()?;
            (self.listed_at, self.is_verified) = (Some(Instant::now()), false);
        }
        let pruned = self.prune();
        if self.is_full_due() {
            self.listed_at = None;
            self.upload_full()?;
            self.list()?;
            (self.listed_at, self.is_verified) = (Some(Instant::now()), false);
        }
        if !self.is_verified {
            self.verify_newest()?;
            self.is_verified = true;
        }
        pruned
    }

    fn check_leadership(&self) -> Result<(), Error> {
        let is_running = *self.shared.phase.borrow() == Phase::Running;
        let leads = is_running && self.shared.leadership() == Some(self.term);
        if leads { Ok(()) } else { Err(Error::unavailable("this node no longer leads")) }
    }

    /// Reads the inventory, and checks that the cluster's log continues the archive.
    fn list(&self) -> Result<(), Error> {
        let Shared { node, bucket, .. } = self.shared;
        if bucket.is_directory() {
            bucket.create()?;
        }
        self.shared.state().unlisted.clear();
        let mut inventory = crate::restore::load_inventory(bucket)?;
        let view = runtime().block_on(node.view(Consistency::Linearizable, QUORUM_TIMEOUT));
        let applied = view.map_err(Error::unavailable)?.applied().0;
        if let Some((index, chain)) = inventory.newest()
            && (index > applied || node.archive_log().chain(index).is_some_and(|own| own != chain))
        {
            return Err(Error::Config(format!(
                "the archive has an entry {index} that this cluster lacks, so the cluster's disks \
                 were rolled back: restore from the archive, or set backup.url to a new location"
            )));
        }
        let mut state = self.shared.state();
        inventory.segments.extend(std::mem::take(&mut state.unlisted));
        // Resume after the last segment, because a full backup may have overtaken the log.
        let oldest = inventory.fulls.first().map(|full| full.manifest.index);
        let uploaded = inventory.segments.iter().map(|segment| segment.last).max().max(oldest);
        let position = uploaded.or(state.position).unwrap_or(applied);
        state.inventory = inventory;
        drop(state);
        self.shared.advance(position);
        Ok(())
    }

    fn is_full_due(&self) -> bool {
        let state = self.shared.state();
        let Some(Full { manifest, .. }) = state.inventory.fulls.last() else { return true };
        let age = Duration::from_millis(wall_ms().abs_diff(manifest.time_ms));
        let is_scheduled = age >= self.shared.settings.full_interval;
        (is_scheduled && self.shared.applied() > manifest.index)
            || state.restorable() < state.position
    }

    fn upload_full(&self) -> Result<(), Error> {
        let Shared { node, bucket, .. } = self.shared;
        let mut backup = runtime()
            .block_on(node.backup())
            .map_err(|why| Error::unavailable(format!("no checkpoint is available: {why:?}")))?;
        let (began, time_ms) = (Instant::now(), wall_ms());
        let (index, chain) = (backup.description().applied.index.0, backup.description().chain);
        let mut manifest = Manifest {
            format: PLAIN_FORMAT,
            index,
            chain,
            time_ms,
            stamp_ms: 0,
            bytes: 0,
            parts: Vec::new(),
        };
        let mut upload = |part: Vec<u8>| {
            self.check_leadership()?;
            if began.elapsed() > PIN_GRACE + Duration::from_secs(manifest.bytes >> 20) {
                return Err(Error::unavailable("full backup aborted: slower than 1 MiB/s"));
            }
            let stem = format!("parts/{index:020}-{:06}", manifest.parts.len());
            let (name, bytes) = self.shared.upload(&stem, part)?;
            manifest.parts.push(name);
            manifest.bytes += bytes;
            Ok(())
        };
        let mut part = Vec::new();
        while let Some(piece) = backup.piece()? {
            if part.len() >= OBJECT_BYTES {
                if node.status().alarms.contains(&Alarm::NoSpace) {
                    return Err(Error::unavailable("full backup aborted: the node's disk is full"));
                }
                upload(std::mem::take(&mut part))?;
            }
            part.extend_from_slice(&piece);
        }
        drop(backup);
        upload(part)?;
        self.check_leadership()?;
        let content = serde_json::to_vec_pretty(&manifest).expect("plain data");
        bucket.put(&layout::name(&format!("full/{index:020}"), &content, ".json"), content)?;
        telemetry::log!(INFO, revision = index, bytes = manifest.bytes, "full backup uploaded");
        Ok(())
    }

    /// Reads back everything that a restore of the latest point needs.
    fn verify_newest(&self) -> Result<(), Error> {
        let Inventory { fulls, segments, .. } = self.shared.state().inventory.clone();
        let Some(full) = fulls.last() else { return Ok(()) };
        self.verify(full)?;
        for segment in segments.iter().filter(|segment| segment.last > full.manifest.index) {
            self.exclude_if_corrupt(&segment.name, self.get(&segment.name).map(drop))?;
        }
        self.shared.state().verified = Some((wall_ms(), full.manifest.is_encrypted()));
        Ok(())
    }

    fn verify(&self, full: &Full) -> Result<(), Error> {
        let result = if full.manifest.is_encrypted() {
            full.manifest.parts.iter().try_for_each(|name| self.get(name).map(drop))
        } else {
            read_full(
                full,
                &|name| Identities::default().open(name, self.get(name)?),
                &mut |reader| {
                    let mut chunk = Vec::new();
                    while reader.next(&mut chunk)? {}
                    Ok(())
                },
            )
        };
        self.exclude_if_corrupt(&full.name, result)
    }

    fn get(&self, name: &str) -> Result<Bytes, Error> {
        self.check_leadership()?;
        self.shared.bucket.get(name)
    }

    /// A full backup becomes due if the latest point needed the excluded object.
    fn exclude_if_corrupt(&self, name: &str, result: Result<(), Error>) -> Result<(), Error> {
        if let Err(Error::Corrupt { .. }) = result {
            let inventory = &mut self.shared.state().inventory;
            inventory.fulls.retain(|full| full.name != name);
            inventory.segments.retain(|segment| segment.name != name);
            inventory.corrupt.insert(name.to_owned());
        }
        result
    }

    fn prune(&self) -> Result<(), Error> {
        let retention_ms =
            self.shared.settings.retention.as_millis().try_into().unwrap_or(u64::MAX);
        let inventory = self.shared.state().inventory.clone();
        let base = retention::base(&inventory, u64::MAX, wall_ms(), retention_ms);
        let Some(base) = base else { return Ok(()) };
        let expired = retention::expired(&inventory, base.manifest.index);
        if expired.is_empty() {
            return Ok(());
        }
        self.verify(base)?;
        self.check_leadership()?;
        self.shared.bucket.delete(&expired.manifests)?;
        self.shared.bucket.delete(&expired.data)?;
        self.list()
    }
}
