//! Writes a configuration file in one transaction if it fits, and anything else in batches.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use tokio::runtime::Handle;

use super::{Counts, Load};
use crate::key_file::KeyFile;
use crate::plan::{self, Change};
use crate::retyping::Retyping;
use crate::revisions::Revisions;
use crate::shape::FileShape;
use crate::{Failure, Output, show};
use api::exported::Exported;
use client::{Client, Done, Entry, Error, If, Op, OpResult, Outcome};

/// Maximum keys in a batch.
const BATCH: usize = 2048;
/// Maximum reads in a transaction, unless the server allows fewer. It is the limit of `mmapd etcd`.
pub(super) const READS: usize = 128;
/// Maximum value bytes in a batch.
const BATCH_BYTES: usize = 1 << 20;
/// How many keys with conflicting values are listed by name.
const NAMED: u64 = 10;
/// The delay before retrying a batch on an overloaded node.
const PAUSE: Duration = Duration::from_millis(100);

/// A key whose write is not confirmed yet.
struct Pending {
    key: Exported,
    /// An earlier write of this key has an unknown outcome.
    was_sent: bool,
}

#[derive(Default)]
struct Batch {
    keys: Vec<Pending>,
    names: HashSet<Vec<u8>>,
    bytes: usize,
}

pub(super) struct Loader<'a> {
    pub(super) options: &'a Load,
    pub(super) client: Client,
    /// How long to keep retrying without progress.
    pub(super) timeout: Duration,
    pub(super) counts: Counts,
    /// Whether to print each key that would be written.
    pub(super) lists_keys: bool,
    pub(super) retyping: Retyping,
    /// The keys that have the file's bytes with another type, and stay so without `--overwrite`.
    pub(super) mistyped: Vec<Vec<u8>>,
    /// The most reads in a transaction. It is learned from the server's rejection.
    pub(super) reads_max: usize,
    /// Whether a read has found one of the file's keys.
    pub(super) has_found_key: bool,
    /// The revisions of the confirmed writes.
    pub(super) revisions: Revisions,
}

impl Loader<'_> {
    /// Blocks the thread.
    pub(super) fn load(&mut self, file: KeyFile<'_>, bar: &ProgressBar) -> Result<(), Failure> {
        let (runtime, mut batch) = (Handle::current(), Batch::default());
        if file.is_export() {
            file.for_each(bar, &mut |key| self.add(key, &mut batch))?;
        } else {
            let mut settings = Vec::new();
            file.for_each(&ProgressBar::hidden(), &mut |key| {
                settings.push(key);
                Ok(())
            })?;
            if self.options.typed {
                runtime.block_on(self.check_shape(&settings))?;
            }
            if !self.options.dry_run && runtime.block_on(self.write_atomically(&settings))? {
                return Ok(());
            }
            bar.wrap_iter(settings.into_iter()).try_for_each(|key| self.add(key, &mut batch))?;
        }
        runtime.block_on(self.write(batch.keys))
    }

    /// Adds a key to the batch, after writing the batch if it is full.
    fn add(&mut self, key: Exported, batch: &mut Batch) -> Result<(), Failure> {
        if key.leased && !self.options.leased {
            self.counts.leased += 1;
            return Ok(());
        }
        let is_full = batch.keys.len() == BATCH || batch.bytes + key.value.len() > BATCH_BYTES;
        // A duplicate key starts a new batch, so that it is written after its first occurrence.
        if is_full || batch.names.contains(&key.key) {
            Handle::current().block_on(self.write(std::mem::take(batch).keys))?;
        }
        batch.bytes += key.value.len();
        batch.names.insert(key.key.clone());
        batch.keys.push(Pending { key, was_sent: false });
        Ok(())
    }

    async fn check_shape(&self, settings: &[Exported]) -> Result<(), Failure> {
        let shape = FileShape::of(
            settings.iter().map(|it| (it.key.clone(), &*it.value, &*it.content_type)),
        );
        let prefix = self.options.prefix.as_deref().unwrap_or_default();
        let (mut stored, mut affected) = (self.client.list().prefix(prefix).items(), Vec::new());
        while let Some(entry) = stored.next().await.map_err(Failure::of_read)? {
            affected.extend((shape.displaces(&entry) || shape.empties(&entry)).then_some(entry));
        }
        shape.check(&affected)?;
        shape.warn_about_emptied(&affected);
        Ok(())
    }

    /// Without `--typed`, another type alone is no conflict, so a file that was loaded as text can be
    /// loaded again.
    fn is_unchanged(&self, key: &Exported, stored: &Entry) -> bool {
        let compares_types = self.options.typed || self.options.overwrite;
        stored.value == key.value && !(compares_types && self.changes_type(key, stored))
    }

    fn changes_type(&self, key: &Exported, stored: &Entry) -> bool {
        self.retyping.applies(&key.value, &key.content_type, stored)
    }

    /// For a key that is left unchanged.
    fn note_type(&mut self, key: &Exported, stored: &Entry) {
        if self.changes_type(key, stored) {
            self.mistyped.push(key.key.clone());
        }
    }

    /// Returns `false`, and writes nothing, if the changes do not fit in one transaction.
    async fn write_atomically(&mut self, settings: &[Exported]) -> Result<bool, Failure> {
        let start = Instant::now();
        loop {
            self.mistyped.clear();
            let (changes, differing) = self.compare(settings).await.map_err(Failure::of_read)?;
            if !plan::fits_default_size(&changes) {
                break;
            }
            if !changes.is_empty() {
                match plan::transaction(&self.client, &changes, None).commit().await {
                    Ok(done) if done.succeeded => self.revisions = done.revision.into(),
                    Ok(_) if start.elapsed() < self.timeout => continue,
                    Ok(_) => {
                        return Err(Failure::precondition(
                            "other clients keep changing these keys",
                        ));
                    }
                    Err(error) if plan::is_too_large(&error) => break,
                    Err(error) => return Err(error.into()),
                }
            }
            self.counts.written = changes.len() as u64;
            self.counts.unchanged = (settings.len() - changes.len() - differing.len()) as u64;
            differing.into_iter().for_each(|key| self.differs(key));
            return Ok(true);
        }
        self.mistyped.clear();
        show::aside("warning: the changes exceed one transaction, so they are not atomic");
        Ok(false)
    }

    /// Returns the changes to make, and the keys that keep another value.
    async fn compare<'k>(
        &mut self,
        settings: &'k [Exported],
    ) -> Result<(Vec<Change>, Vec<&'k [u8]>), Error> {
        let (mut changes, mut differing) = (Vec::new(), Vec::new());
        for chunk in settings.chunks(READS) {
            for (setting, stored) in chunk.iter().zip(self.read(chunk.iter()).await?) {
                match &stored {
                    Some(stored) if self.is_unchanged(setting, stored) => {
                        self.note_type(setting, stored)
                    }
                    Some(_) if !self.options.overwrite => differing.push(&*setting.key),
                    Some(_) | None => {
                        let Exported { key, value, content_type, .. } = setting.clone();
                        let new = plan::new_entry(key.into(), value.into(), content_type);
                        changes.push(Change::put(new, stored.as_ref()));
                    }
                }
            }
        }
        Ok((changes, differing))
    }

    /// Writes distinct keys. Each write is conditional on the state that was just read or is expected, so retries
    /// are safe and concurrent updates are not lost.
    async fn write(&mut self, mut left: Vec<Pending>) -> Result<(), Failure> {
        let mut last_success = Instant::now();
        // If all keys so far were new, these probably are too.
        let mut expects_absent =
            self.counts.written > 0 && !self.has_found_key && !self.options.dry_run;
        while !left.is_empty() {
            let found = if std::mem::take(&mut expects_absent) {
                vec![None; left.len()]
            } else {
                self.read(left.iter().map(|it| &it.key)).await.map_err(Failure::of_read)?
            };
            let (mut batch, mut sent) = (self.client.batch(), Vec::new());
            for (pending, found) in left.drain(..).zip(found) {
                let key = &pending.key;
                let when = match found {
                    None => If::Absent,
                    Some(entry) if self.is_unchanged(key, &entry) => {
                        self.note_type(key, &entry);
                        let was_sent = pending.was_sent;
                        let counts = &mut self.counts;
                        *(if was_sent { &mut counts.written } else { &mut counts.unchanged }) += 1;
                        continue;
                    }
                    Some(entry) if self.options.overwrite => If::Revision(entry.mod_revision),
                    Some(_) => {
                        self.differs(&key.key);
                        continue;
                    }
                };
                if self.lists_keys {
                    let action = if matches!(when, If::Absent) { "create" } else { "update" };
                    plan::print(Output::Table, action, &key.key, None)?;
                }
                let mut put = Op::put(&key.key, &key.value).content_type(&key.content_type);
                if let Some(ttl) = key.ttl {
                    put = put.ttl(ttl);
                }
                batch = batch.op_if(&put, when);
                sent.push(pending);
            }
            if self.options.dry_run {
                self.counts.written += sent.len() as u64;
                return Ok(());
            }
            if sent.is_empty() {
                return Ok(());
            }
            let (done, mut trouble) = match batch.send().await {
                Ok(result) => (result.done, result.broken),
                Err(error) => (Vec::new(), Some(error)),
            };
            let mut done = done.into_iter();
            let mut refused = None;
            for mut pending in sent {
                match done.next() {
                    Some(Done::Put { revision, .. } | Done::Deleted { revision, .. }) => {
                        self.revisions.insert(revision..=revision);
                        self.counts.written += 1;
                        last_success = Instant::now();
                        continue;
                    }
                    // Another client has just written the key.
                    Some(Done::Refused(problem))
                        if problem.code == "precondition-failed" && !problem.is_fenced() => {}
                    Some(Done::Refused(problem)) => {
                        pending.was_sent |= problem.outcome == Outcome::Unknown;
                        let error = Error::Refused(problem);
                        if error.is_retryable() {
                            trouble = Some(error);
                        } else {
                            refused.get_or_insert((show::text(&pending.key.key), error));
                        }
                    }
                    None => pending.was_sent = true,
                }
                left.push(pending);
            }
            if let Some((key, error)) = refused {
                return Err(Failure::from(error).about(&format!("the key {key:?}")));
            }
            if let Some(error) = trouble {
                if !error.is_retryable() || last_success.elapsed() > self.timeout {
                    return Err(error.into());
                }
                let asked = error.problem().map_or(Duration::ZERO, |problem| problem.retry_after);
                tokio::time::sleep(asked.max(PAUSE)).await;
            }
        }
        Ok(())
    }

    /// Reads the current entries of these keys.
    async fn read(
        &mut self,
        keys: impl Iterator<Item = &Exported>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let keys: Vec<_> = keys.map(|it| &*it.key).collect();
        let mut found = Vec::new();
        while found.len() < keys.len() {
            let left = &keys[found.len()..];
            let next = &left[..left.len().min(self.reads_max)];
            match self.read_at_once(next).await {
                Err(error) if next.len() > 1 && plan::is_too_large(&error) => {
                    self.reads_max = next.len() / 2;
                }
                entries => found.extend(entries?),
            }
        }
        self.has_found_key |= found.iter().any(Option::is_some);
        Ok(found)
    }

    /// Returns one result for each key.
    async fn read_at_once(&self, keys: &[&[u8]]) -> Result<Vec<Option<Entry>>, Error> {
        let request = keys.iter().fold(self.client.txn(), |txn, key| txn.then(Op::get(key)));
        let mut results = request.commit().await?.results.into_iter();
        let mut found = Vec::new();
        for key in keys {
            found.push(match results.next() {
                // The value did not fit in the response.
                Some(OpResult::Get { items, more: true }) if items.is_empty() => {
                    self.client.get(key).await?
                }
                Some(OpResult::Get { items, .. }) => items.into_iter().next(),
                Some(OpResult::Put(_) | OpResult::Delete { .. } | OpResult::Lease(_)) | None => {
                    return Err(Error::Unexpected("the response to a read".into()));
                }
            });
        }
        Ok(found)
    }

    fn differs(&mut self, key: &[u8]) {
        self.counts.differing += 1;
        if self.counts.differing <= NAMED {
            show::aside(&format!("{:?} has another value", show::text(key)));
        } else if self.counts.differing == NAMED + 1 {
            show::aside("and more");
        }
    }
}
