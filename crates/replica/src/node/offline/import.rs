//! Fills the files of a new node without threads and sockets, for `mmapd import`.
//!
//! It runs a real node: a [`Core`] without peers leads, and every key is a proposal that is written
//! to the log, synced, applied and checkpointed like any other. The files are made beside the
//! configured ones, and renamed when everything is durable: the database first and `hard.state`
//! last. A node that starts in between finds files that do not belong together, and rejects them.

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::node::clock::Clock;
use crate::node::options::{Locks, core_options, lock, open_options};
use api::exported::{ReadError, Refusal, Shape, Summary, read_exported};
use engine::{Actions, Answer, Core, Event};
use settings::Config;
use state::{Applied, Command, Conditions, KEY_MAX, Lifetime, TTL_MAX_MS};
use store::db::discard;
use store::disk::{LinuxDisk, beside, parent};
use store::{Disk, StoreError};

/// Proposals that share a sync.
const BATCH: usize = 512;
/// Bytes of proposals that share a sync.
const BATCH_BYTES: usize = 1 << 20;
/// The directory, inside that of the log, in which the new log is made.
const DRAFT: &str = "importing";
/// The temporary directories of import and restore. They do not count as data.
const DRAFTS: [&str; 2] = [DRAFT, "restoring"];
/// A generous bound on ticks for conditions that normally need only a few.
const TICKS_MAX: u64 = 1_000_000;

#[derive(Debug)]
pub struct Importer {
    core: Core<()>,
    actions: Actions<()>,
    clock: Clock,
    disk: Arc<dyn Disk>,
    files: DraftFiles,
    quota: u64,
    value_max: u64,
    batch: Vec<((), Bytes)>,
    batch_bytes: usize,
    repeated: u64,
    _locks: Locks,
}

/// Temporary and final paths of a new node's files.
#[derive(Clone, Debug)]
pub(crate) struct DraftFiles {
    db: PathBuf,
    log: PathBuf,
    pub(crate) draft_db: PathBuf,
    pub(crate) draft_log: PathBuf,
}

#[derive(Clone, Copy, Debug)]
pub struct Imported {
    /// Number of keys in the store.
    pub keys: u64,
    /// How many keys came more than once.
    pub repeated: u64,
    pub revision: u64,
    /// Length of the database file.
    pub bytes: u64,
}

/// Why the import failed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The key or the value exceeds a limit.
    #[error("{0}")]
    Limit(String),
    /// There is a store already.
    #[error("{0}: data already exists; choose an empty location")]
    NotEmpty(String),
    /// The files cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Files that an interrupted import may have left: a directory to remove with its content, and a
/// file. They are not part of a store.
#[must_use]
pub fn leftovers(config: &Config) -> (PathBuf, PathBuf) {
    let files = DraftFiles::of(config, DRAFT);
    (files.draft_log, files.draft_db)
}

impl DraftFiles {
    pub(crate) fn of(config: &Config, name: &str) -> Self {
        let (db, log) = (&config.storage.db, &config.storage.log);
        Self {
            db: db.clone(),
            log: log.clone(),
            draft_db: beside(db, name),
            draft_log: log.join(name),
        }
    }

    /// Makes the directory of the draft log, and removes what an earlier attempt left in it.
    pub(crate) fn empty_log(&self, disk: &dyn Disk) -> Result<(), StoreError> {
        disk.make_dir(&self.draft_log)?;
        for name in disk.list(&self.draft_log)? {
            disk.remove(&self.draft_log.join(name))?;
        }
        Ok(())
    }

    /// Renames the complete and closed files to their final names.
    pub(crate) fn publish(&self, disk: &dyn Disk) -> Result<(), StoreError> {
        disk.rename(&self.draft_db, &self.db)?;
        disk.sync_dir(&parent(&self.db))?;
        self.publish_log(disk)
    }

    /// Renames the files of the log, `hard.state` last.
    pub(crate) fn publish_log(&self, disk: &dyn Disk) -> Result<(), StoreError> {
        let (state, rest): (Vec<_>, Vec<_>) =
            disk.list(&self.draft_log)?.into_iter().partition(|name| name == "hard.state");
        for names in [rest, state] {
            for name in names {
                disk.rename(&self.draft_log.join(&name), &self.log.join(&name))?;
            }
            disk.sync_dir(&self.log)?;
        }
        Ok(())
    }
}

/// Whether this entry of the log directory belongs to a store. Lock files and temporary directories
/// may be left by failed commands.
pub(crate) fn is_data(name: &str) -> bool {
    !["LOCK", "quarantine", "lost+found"].contains(&name) && !DRAFTS.contains(&name)
}

/// Takes the locks of a node, and makes sure that it has no data yet.
pub(super) fn claim(disk: &dyn Disk, config: &Config) -> Result<Locks, ImportError> {
    let locks = lock(disk, config)?;
    let (db, log) = (&config.storage.db, &config.storage.log);
    let data = disk.list(log)?.iter().any(|name| is_data(name));
    if disk.exists(db)? {
        return Err(ImportError::NotEmpty(db.display().to_string()));
    }
    if data {
        return Err(ImportError::NotEmpty(log.display().to_string()));
    }
    Ok(locks)
}

impl Importer {
    /// Begins a store at the configured place.
    ///
    /// # Errors
    /// `NotEmpty`; those of the store, including `Locked`.
    pub fn begin(config: &Config) -> Result<Self, ImportError> {
        let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
        let locks = claim(&*disk, config)?;
        let files = DraftFiles::of(config, DRAFT);
        discard(&*disk, &files.draft_db)?;
        files.empty_log(&*disk)?;
        let mut options = open_options(config)?;
        options.db.path.clone_from(&files.draft_db);
        options.log.dir.clone_from(&files.draft_log);
        let (parts, _) = engine::open(disk.clone(), options)?;
        let mut importer = Self {
            core: Core::new(parts, core_options(config)),
            actions: Actions::default(),
            clock: Clock::new(),
            disk,
            files,
            quota: config.storage.quota,
            value_max: config.limits.value,
            batch: Vec::new(),
            batch_bytes: 0,
            repeated: 0,
            _locks: locks,
        };
        importer.tick_until(|core| core.raft().is_leader() && core.is_caught_up())?;
        Ok(importer)
    }

    /// Puts the keys of an export. Also returns the number of leased keys that were skipped.
    ///
    /// Not generic, so that the parser is compiled with this crate's optimisation.
    pub fn read(
        &mut self,
        input: &mut dyn Read,
        prefer: Option<Shape>,
        includes_leased: bool,
    ) -> Result<(Summary, u64), ReadError<ImportError>> {
        let mut skipped = 0;
        let summary = read_exported(input, prefer, &mut |key| {
            if key.leased && !includes_leased {
                skipped += 1;
                return Ok(());
            }
            self.put(&key.key, &key.value, &key.content_type, key.ttl).map_err(
                |error| match error {
                    ImportError::Limit(why) => Refusal::Unfit(why),
                    ImportError::NotEmpty(_) | ImportError::Store(_) => Refusal::Failed(error),
                },
            )
        })?;
        Ok((summary, skipped))
    }

    /// Stores a key that expires after `ttl`, if there is one. A later value for the same key
    /// replaces it.
    ///
    /// # Errors
    /// `Limit` if the node would reject the key or the value; those of the store.
    pub fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        content_type: &str,
        ttl: Option<Duration>,
    ) -> Result<(), ImportError> {
        if !(1..=KEY_MAX).contains(&key.len()) {
            let len = key.len();
            return Err(ImportError::Limit(format!(
                "a key has {len} bytes, and 1 to {KEY_MAX} are allowed"
            )));
        }
        if value.len() as u64 > self.value_max {
            return Err(ImportError::Limit(format!(
                "the value of key \"{}\" has {} bytes, and limits.value allows {}",
                key.escape_ascii(),
                value.len(),
                self.value_max
            )));
        }
        let command = Command::Put {
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
            content_type: content_type.to_owned(),
            lifetime: ttl.map_or(Lifetime::Endless, |ttl| {
                Lifetime::Ttl(
                    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).clamp(1, TTL_MAX_MS),
                )
            }),
            conditions: Conditions::default(),
            prev: false,
        };
        let payload = command.encode();
        self.batch_bytes += payload.len();
        self.batch.push(((), payload));
        if self.batch.len() >= BATCH || self.batch_bytes >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Proposes the collected batch, and waits until it is durable and applied.
    fn flush(&mut self) -> Result<(), StoreError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let proposed = batch.len();
        if proposed == 0 {
            return Ok(());
        }
        self.core.set_now(self.clock.now());
        self.core.handle(Event::Propose(batch), &mut self.actions)?;
        self.settle()?;
        let answers = std::mem::take(&mut self.actions.answers);
        let versions = answers.iter().filter_map(|(_, answer)| {
            let Answer::Write(Ok(Applied::Put(written)), _) = answer else { return None };
            Some(written.version)
        });
        let versions: Vec<u64> = versions.collect();
        assert_eq!(versions.len(), proposed, "a node alone carries out what it is asked");
        self.repeated += versions.iter().filter(|version| **version == 2).count() as u64;
        if self.core.db().live_bytes() > self.quota {
            return Err(StoreError::Full { limit: self.quota });
        }
        Ok(())
    }

    /// Runs steps until there is nothing left to do.
    fn settle(&mut self) -> Result<(), StoreError> {
        loop {
            self.core.step(&mut self.actions)?;
            self.actions.packets.clear();
            let (sync, checkpoint) = (self.actions.sync.take(), self.actions.checkpoint.take());
            let idle = sync.is_none() && checkpoint.is_none();
            if let Some(job) = sync {
                self.core.handle(Event::Synced(job.run()?), &mut self.actions)?;
            }
            if let Some(job) = checkpoint {
                self.core.handle(Event::Checkpointed(Box::new(job.run()?)), &mut self.actions)?;
            }
            if idle && !self.actions.again {
                return Ok(());
            }
        }
    }

    fn tick_until(&mut self, done: impl Fn(&Core<()>) -> bool) -> Result<(), StoreError> {
        for _ in 0..TICKS_MAX {
            if done(&self.core) {
                return Ok(());
            }
            self.core.set_now(self.clock.now());
            self.core.handle(Event::Tick, &mut self.actions)?;
            self.settle()?;
        }
        unreachable!("a node alone leads and makes checkpoints as time goes by")
    }

    /// Makes everything durable and renames the files to their final names.
    pub fn finish(mut self) -> Result<Imported, StoreError> {
        self.flush()?;
        self.tick_until(|core| core.is_idle() && core.db().dirty_bytes() == 0)?;
        self.core.stop()?;
        let db = self.core.db();
        let imported = Imported {
            keys: state::keys(&db.published().snapshot()),
            repeated: self.repeated,
            revision: db.state().revision,
            bytes: db.size_bytes(),
        };
        let Self { core, disk, files, .. } = self;
        drop(core);
        files.publish(&*disk)?;
        Ok(imported)
    }
}
