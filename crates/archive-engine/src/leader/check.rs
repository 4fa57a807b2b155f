//! The check: lists the archive, judges whose it is, and replaces the evidence with what it found.

use std::collections::{BTreeMap, BTreeSet};

use super::{Round, Session};
use crate::fault::Fault;
use crate::host::{Bucket, Host};
use crate::inventory::{Inventory, Listed};
use crate::layout::{Claim, Manifest, Note, Segment, index_in};
use crate::record::{Halt, Record};
use crate::schedule::{self, Coverage};
use crate::status::{Checked, Evidence, Job, Permit};
use crate::writers::{self, Extent};
use crate::{retention, target};
use api::answers::NodeBackups;

/// The result of the requests that list the archive.
struct Listing {
    found: Inventory,
    /// The segments before this one were not listed.
    first_listed: Option<Segment>,
}

impl<H: Host> Round<'_, H> {
    pub(super) async fn check(&mut self) -> Result<(), Fault> {
        let voters = self.host.ask_voters().await;
        self.confirm().await?;
        let chosen = target::choose(&self.seen, Some(&self.leader.record), &voters);
        let target = chosen.ok_or(Fault::Interrupted)?;
        self.warn_if_unconfigured(&target.url, &voters);
        if self.leader.session.as_ref().is_none_or(|session| session.target != target) {
            // The voters' problems may be those of the previous target.
            self.open(target)?;
        } else {
            let problem =
                |it: &NodeBackups| Some(format!("node {}: {}", it.node, it.error.as_ref()?));
            self.evidence(|it| it.voter_problems = voters.iter().filter_map(problem).collect());
        }

        let checked = Checked { at: self.host.now_ms(), wall_ms: self.host.wall_ms() };
        let listing = self.list().await;
        self.evidence(|evidence| evidence.hides_ranges |= listing.is_err());
        let listing = listing?;
        self.confirm().await?;
        let halt = self.judge(&listing.found).await;
        let is_empty = listing.found.is_empty();
        let note = halt.and_then(|halt| self.note_for(halt, &listing.found));
        let resized = self.evidence(|evidence| evidence.inventory.resized(&listing.found));
        if !resized.is_empty() {
            self.update(|record| resized.iter().for_each(|name| record.add_damage(name))).await?;
        }
        self.accept(listing, checked, halt);

        if let Some(halt) = halt {
            return self.halt(halt, note).await;
        }
        // Uploads stop first, because recording a loss may be slow or fail.
        let permitted = self.may_write(is_empty).await;
        if permitted.is_err() {
            self.archiver.state().permit = None;
        }
        if self.session().unreported_loss.is_some() {
            self.update(|_| {}).await?;
        }
        permitted?;
        if is_empty {
            self.bucket().create().await?;
        }
        self.claim(is_empty).await
    }

    fn warn_if_unconfigured(&mut self, url: &str, voters: &[NodeBackups]) {
        let is_configured = target::is_configured(&self.seen, voters);
        if self.leader.was_configured && !is_configured {
            telemetry::log!(
                WARN,
                url,
                "backup.url is no longer set, but backups continue at the last URL; set it again, \
                 or end them with `mmapctl backups disable`"
            );
        }
        self.leader.was_configured = is_configured;
    }

    fn open(&mut self, target: target::Target) -> Result<(), Fault> {
        if self.leader.session.take().is_some() {
            self.archiver.forget(&[Job::Check, Job::Full, Job::Log, Job::Prune]);
        }
        let mut state = self.archiver.state();
        state.evidence = Some(Evidence {
            term: self.leader.term,
            target: target.clone(),
            ..Evidence::default()
        });
        state.permit.take_if(|permit| permit.target != target);
        drop(state);
        self.leader.session = Some(Session {
            bucket: self.host.open(&target)?,
            target,
            is_healthy: false,
            claim: None,
            listed_whole_at: None,
            has_lost: false,
            unreported_loss: None,
            jobs: super::jobs::Progress::default(),
            abandoned: BTreeSet::new(),
        });
        Ok(())
    }

    async fn list(&mut self) -> Result<Listing, Fault> {
        let bucket = self.bucket();
        let now = self.host.now_ms();
        let since = self.session().listed_whole_at.map_or(u64::MAX, |at| now - at);
        let mut first_listed = self.evidence(|evidence| {
            evidence.unlisted.clear();
            schedule::first_listed(&evidence.inventory, &self.seen.timing, since).cloned()
        });
        let mut listed = Vec::new();
        if let Some(first) = &first_listed {
            let after = format!("log/{:020}", first.first);
            for directory in ["claims", "full", "parts"] {
                listed.extend(bucket.list_in(directory, None).await?);
            }
            listed.extend(bucket.list_in("log", Some(&after)).await?);
            // Whatever removed these objects may have removed older segments too.
            let names: BTreeSet<_> = listed.iter().map(|object| &object.name).collect();
            let has_all = self.evidence(|Evidence { inventory, .. }| {
                let fulls = inventory.fulls.iter().map(|full| &full.name);
                let segments = inventory.segments.range(first..).take(1).map(|it| &it.name);
                fulls.chain(inventory.parts.keys()).chain(segments).all(|name| names.contains(name))
            });
            first_listed.take_if(|_| !has_all);
        }
        if first_listed.is_none() {
            listed = bucket.list().await?;
        }
        // A copy uploads its claim first, but may have done so after the claims were listed. Only
        // the claim tells which of the objects are the copy's, if this node has dropped that log.
        if self.has_unknown_history(&listed) {
            listed.extend(bucket.list_in("claims", None).await?);
        }
        let manifests = self.read_manifests(&listed).await?;
        Ok(Listing { found: Inventory::new(listed, manifests, &BTreeSet::new()), first_listed })
    }

    /// Whether a listing has a segment or a manifest that the evidence lacks.
    fn has_unknown_history(&self, listed: &[Listed]) -> bool {
        self.evidence(|Evidence { inventory, .. }| {
            let is_new = |Listed { name, bytes, .. }: &Listed| match Segment::parse(name, *bytes) {
                Some(segment) => !inventory.segments.contains(&segment),
                None => {
                    index_in("full", name).is_some() && !inventory.manifest_bytes.contains_key(name)
                }
            };
            listed.iter().any(is_new)
        })
    }

    /// Reads the recorded manifest, and those that are new or have changed their size.
    async fn read_manifests(&self, listed: &[Listed]) -> Result<BTreeMap<String, Manifest>, Fault> {
        let recorded = self.record().full.map(|full| full.name);
        let mut manifests = BTreeMap::new();
        for Listed { name, bytes, .. } in
            listed.iter().filter(|it| index_in("full", &it.name).is_some())
        {
            let known = self.evidence(|Evidence { inventory, .. }| {
                let full = inventory.fulls.iter().find(|full| full.name == *name)?;
                let is_unchanged = inventory.manifest_bytes.get(name) == Some(bytes);
                is_unchanged.then(|| full.manifest.clone())
            });
            if let Some(manifest) = known.filter(|_| recorded.as_ref() != Some(name)) {
                manifests.insert(name.clone(), manifest);
                continue;
            }
            let content = self.bucket().get(name).await;
            match content.and_then(|content| Manifest::decode(name, &content)) {
                Ok(manifest) => drop(manifests.insert(name.clone(), manifest)),
                Err(Fault::Corrupt { .. } | Fault::Missing(_)) => {}
                // Keys that can read nothing would cause one full backup after another.
                Err(Fault::Denied(_)) if recorded.as_ref().is_some_and(|newest| newest != name) => {
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(manifests)
    }

    async fn judge(&self, found: &Inventory) -> Option<Halt> {
        let is_foreign = async |Extent { last, chain, .. }| {
            last > self.seen.applied || self.host.chain(last).await.is_some_and(|own| own != chain)
        };
        let foreign = writers::first_foreign(found, is_foreign).await;
        let has_written = self.process.used_url.as_ref() == Some(&self.session().target.url);
        writers::judge(found, &self.record(), foreign, has_written)
    }

    /// Replaces the evidence with a listing.
    fn accept(&mut self, listing: Listing, checked: Checked, halt: Option<Halt>) {
        let Listing { mut found, first_listed } = listing;
        if first_listed.is_none() {
            self.session_mut().listed_whole_at = Some(checked.at);
        }
        if let Some(Halt::Fork(position)) = halt {
            found.fork = Some(position.min(found.fork.unwrap_or(position)));
        }
        self.revise(|evidence| {
            let old = &mut evidence.inventory;
            if let Some(first) = first_listed {
                old.segments.retain(|segment| segment.first < first.first);
                found.segments.append(&mut old.segments);
                let is_older =
                    |name: &&String| index_in("log", name).is_some_and(|it| it < first.first);
                found.corrupt.extend(old.corrupt.iter().filter(is_older).cloned());
            }
            found.segments.extend(evidence.unlisted.drain(..));
            evidence.inventory = found;
            evidence.checked = Some(checked);
            evidence.hides_ranges = halt == Some(Halt::Outdated);
        });
    }

    /// Changes the evidence, excludes the recorded damage, and reports what was lost.
    pub(super) fn revise(&mut self, change: impl FnOnce(&mut Evidence)) {
        let record = self.record();
        let timing = self.seen.timing;
        let now = self.host.now_ms();
        let is_directory = self.bucket().is_directory();
        let loss = self.evidence(|evidence| {
            let is_first = evidence.inventory.newest().is_none();
            let retained = record.full.as_ref().map_or(0, |full| {
                retention::oldest_retained(&evidence.inventory, full.index, timing.retention)
            });
            let before = Coverage::of(&evidence.inventory, retained);
            change(evidence);
            evidence.inventory.exclude(&record.damaged);
            for full in &mut evidence.inventory.fulls {
                full.is_usable &= full.manifest.index >= record.intact_from;
            }
            // A missing directory has an alarm of its own, and may return intact.
            if is_directory && evidence.inventory.is_empty() {
                return None;
            }
            let before = if is_first {
                Coverage::recorded(&record, &evidence.inventory, &timing)
            } else {
                before
            };
            let loss = before.loss(&evidence.inventory, &record)?;
            // Later findings are usually consequences of the first one.
            let first =
                evidence.loss.take().filter(|(_, until)| now < *until).map(|(loss, _)| loss);
            if first.is_none() {
                telemetry::log!(ERROR, loss, "objects in the archive are missing or corrupt");
            }
            evidence.loss =
                Some((first.unwrap_or_else(|| loss.clone()), now + timing.loss_alarm()));
            Some(loss)
        });
        if let Some(loss) = loss {
            let session = self.session_mut();
            session.has_lost = true;
            session.unreported_loss.get_or_insert(loss);
        }
    }

    /// The note that the archive lacks, with its position.
    fn note_for(&self, halt: Halt, found: &Inventory) -> Option<(Note, u64)> {
        let record = self.record();
        match halt {
            Halt::Fork(position) if found.fork.is_some_and(|noted| noted <= position) => None,
            Halt::Fork(position) => Some((Note::Fork, position)),
            // It expires with the points that it concerns, so it is written only once.
            Halt::Outdated if record.halt.is_some() => None,
            Halt::Outdated => {
                Some((Note::Outdated, writers::doubtful_from(found, &record, self.seen.applied)?))
            }
        }
    }

    /// Stops writing for good. The note comes first, because it protects a restore.
    async fn halt(&mut self, halt: Halt, note: Option<(Note, u64)>) -> Result<(), Fault> {
        self.archiver.state().permit = None;
        // Report it first, because the requests below may be slow or fail.
        self.archiver.report(Job::Check, Err(Fault::Config(halt.explain())));
        let mut written = Ok(());
        if let Some((name, content)) = note.map(|(note, position)| note.encode(position)) {
            written = self.bucket().put(&name, content).await;
        }
        self.update(|record| record.halt = Some(halt)).await?;
        // Nothing will be uploaded from this log.
        self.host.retain_log(None).await;
        let unwritten =
            written.err().map(|fault| format!(" (restores do not know it yet: {fault})"));
        Err(Fault::Config(halt.explain() + &unwritten.unwrap_or_default()))
    }

    /// Whether the destination lacks an archive that was there, given that this cluster's is empty.
    async fn is_archive_missing(&self) -> Result<bool, Fault> {
        let Record { full, is_inherited, .. } = self.record();
        Ok(full.is_some() || (is_inherited && !self.bucket().has_neighbour().await?))
    }

    async fn may_write(&self, is_empty: bool) -> Result<(), Fault> {
        let Record { requested_after, target, .. } = self.record();
        let bucket = self.bucket();
        // A request that has failed must not fill a mount point that is empty much later.
        let is_requested = requested_after > self.evidence(|evidence| evidence.attempted_request);
        if is_empty && bucket.is_directory() && !is_requested && self.is_archive_missing().await? {
            return Err(Fault::Config(format!(
                "the archive {} is missing or empty: mount its volume, or start a new archive there with \
                 `mmapctl backups now`",
                bucket.url()
            )));
        }
        if target.recipients.is_empty() && self.evidence(|it| it.inventory.is_encrypted()) {
            return Err(Fault::encrypted_archive());
        }
        Ok(())
    }

    /// Commits a claim, uploads it, and only then permits other uploads. So a claim that the record
    /// lacks is another cluster's, and every writer has one.
    async fn claim(&mut self, is_empty: bool) -> Result<(), Fault> {
        let applied = self.seen.applied;
        let (newest, uploaded) = self.evidence(|Evidence { inventory, .. }| {
            // Resume after the last segment, because a full backup may have overtaken the log.
            let oldest = inventory.fulls.first().map(|full| full.manifest.index);
            let uploaded = inventory.segments.iter().map(|segment| segment.last).max().max(oldest);
            (inventory.newest().map_or(0, |(index, _)| index), uploaded)
        });
        if self.session().claim.is_none() {
            let id = self.host.random();
            let sequence = self.update(|record| record.add_claim(id)).await?;
            self.session_mut().claim = Some(Claim { position: newest, sequence, id });
            let hold = if is_empty { 0 } else { self.seen.timing.prune_hold };
            self.process.prune_from.get_or_insert(self.host.now_ms() + hold);
        }
        if let Some((name, content)) = self.session().claim.as_ref().map(Claim::encode)
            && !self.evidence(|evidence| evidence.inventory.claims.contains_key(&name))
        {
            self.bucket().put(&name, content).await?;
        }
        let term = Some(self.leader.term);
        let Session { target, bucket, .. } = self.leader.session.as_ref().expect("it is open");
        self.process.has_used(target);
        let position = {
            let permit = &mut self.archiver.state().permit;
            let own = permit.as_ref().filter(|permit| permit.term == term);
            let position = own.map(|permit| permit.position).or(uploaded).unwrap_or(applied);
            *permit =
                Some(Permit { bucket: bucket.clone(), target: target.clone(), term, position });
            position
        };
        self.host.retain_log(Some(position)).await;
        Ok(())
    }
}
