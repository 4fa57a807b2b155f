//! Fills the files of a new node without threads and sockets, for `mmapd import`.
//!
//! It runs a real node: a [`Core`] without peers leads, and every key is a proposal that is written
//! to the log, synced, applied and checkpointed like any other. The files are made beside the
//! configured ones, and renamed when everything is durable: the database first and `hard.state`
//! last. A node that starts in between finds files that do not belong together, and rejects them.
//!
//! As after a restore, the log begins at the current number of microseconds since 1970. If the input
//! names a revision that is not below that, the log begins again [`DEFAULT_BUMP`] after that revision. A
//! client that resumes with a revision of an earlier store is therefore told that it is compacted.

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::restore::DEFAULT_BUMP;
use crate::node::clock::{Clock, wall_ms};
use crate::node::options::{core_options, lock, open_options, peek};
use crate::node::random::random_u64;
use api::exported::{ReadError, Refusal, Shape, Summary, read_with_revisions};
use engine::data_dir::{Beginning, DataDir, DraftKind, checkpoint};
use engine::{Actions, Answer, Core, Event, OpenOptions};
use raft::types::{Index, LogId, Term};
use settings::Config;
use state::backup::drop_history;
use state::{Applied, Command, Conditions, KEY_MAX, Lifetime, RULES, TTL_MAX_MS};
use store::{Db, Disk, StoreError};

/// Proposals that share a sync.
const BATCH: usize = 512;
/// Bytes of proposals that share a sync.
const BATCH_BYTES: usize = 1 << 20;
/// A generous bound on ticks for conditions that normally need only a few.
const TICKS_MAX: u64 = 1_000_000;
/// Leaves room for later revisions, which are signed in etcd's API.
const REVISION_MAX: u64 = 1 << 62;

#[derive(Debug)]
pub struct Importer {
    core: Core<()>,
    actions: Actions<()>,
    clock: Clock,
    dir: DataDir,
    config: Config,
    options: OpenOptions,
    /// The revision after which the log begins.
    base: u64,
    batch: Vec<((), Bytes)>,
    batch_bytes: usize,
    repeated: u64,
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
    let files = peek(config).draft(DraftKind::Import);
    (files.log, files.db)
}

/// Whether a log directory with these entries has data. Lock files and temporary directories
/// may be left by failed commands.
pub(crate) fn has_data(names: &[String]) -> bool {
    names.iter().any(|name| {
        !["LOCK", super::paired_db::NOTE, "quarantine", "lost+found"].contains(&name.as_str())
            && DraftKind::ALL.iter().all(|draft| draft.name() != name)
    })
}

/// Fails if the directory has data.
pub(super) fn check_empty(dir: &DataDir) -> Result<(), ImportError> {
    dir.finish()?;
    if dir.disk().exists(dir.db())? {
        return Err(ImportError::NotEmpty(dir.db().display().to_string()));
    }
    if has_data(&dir.disk().list(dir.log())?) {
        return Err(ImportError::NotEmpty(dir.log().display().to_string()));
    }
    Ok(())
}

fn create_database(disk: &Arc<dyn Disk>, options: &OpenOptions) -> Result<(), StoreError> {
    let mut db = Db::open(disk.clone(), options.db.clone(), options.fresh)?;
    db.promise(RULES)?;
    let mut txn = db.begin();
    txn.state_mut().rules = RULES;
    txn.commit()?;
    checkpoint(&mut db)
}

/// Creates a log that begins after the revision `base`, and makes the database continue from there.
fn create_log(disk: &Arc<dyn Disk>, options: &OpenOptions, base: u64) -> Result<(), StoreError> {
    let mut db = Db::take_over(disk.clone(), options.db.clone(), options.fresh)?;
    drop_history(&mut db)?;
    checkpoint(&mut db)?;
    let term = Term(db.state().applied.term.0 + 1);
    drop(db);
    for name in disk.list(&options.log.dir)? {
        disk.remove(&options.log.dir.join(name))?;
    }
    let beginning = Beginning {
        identity: options.fresh,
        base: LogId { term, index: Index(base) },
        chain: random_u64(),
        // As in any new store, the settings of the first start name the member.
        membership: Vec::new(),
    };
    beginning.rebase(disk, options.db.clone())?;
    beginning.make_log(disk, options.log.clone())
}

impl Importer {
    /// Begins a store at the configured place.
    ///
    /// # Errors
    /// `NotEmpty`; those of the store, including `Locked`.
    pub fn begin(config: &Config) -> Result<Self, ImportError> {
        let dir = lock(config)?;
        check_empty(&dir)?;
        let files = dir.begin_draft(DraftKind::Import)?;
        let mut options = open_options(config, dir.place()?);
        options.db.path = files.db;
        options.log.dir = files.log;
        create_database(dir.disk(), &options)?;
        Ok(Self::start(dir, config.clone(), options, wall_ms().saturating_mul(1000))?)
    }

    fn start(
        dir: DataDir,
        config: Config,
        options: OpenOptions,
        base: u64,
    ) -> Result<Self, StoreError> {
        create_log(dir.disk(), &options, base)?;
        let (parts, _) = engine::open(dir.disk().clone(), options.clone())?;
        let mut importer = Self {
            core: Core::new(parts, core_options(&config)),
            actions: Actions::default(),
            clock: Clock::new(),
            dir,
            config,
            options,
            base,
            batch: Vec::new(),
            batch_bytes: 0,
            repeated: 0,
        };
        importer.tick_until(|core| core.raft().is_leader() && core.is_caught_up())?;
        Ok(importer)
    }

    /// Continues above a `revision` that the input names, and above what its store may have written
    /// after the export. The keys that were already put keep their revisions.
    fn skip_past(mut self, revision: u64) -> Result<Self, ImportError> {
        if revision < self.base {
            return Ok(self);
        }
        if revision > REVISION_MAX {
            let why = format!("the revision {revision} is too high to continue from");
            return Err(ImportError::Limit(why));
        }
        self.stop()?;
        let base = revision.max(self.core.db().state().applied.index.0) + DEFAULT_BUMP;
        let Self { core, dir, config, options, repeated, .. } = self;
        drop(core);
        Ok(Self { repeated, ..Self::start(dir, config, options, base)? })
    }

    /// Puts the keys of an export. Also returns the number of leased keys that were skipped.
    ///
    /// Not generic, so that the parser is compiled with this crate's optimisation.
    pub fn read(
        self,
        input: &mut dyn Read,
        prefer: Option<Shape>,
        includes_leased: bool,
    ) -> Result<(Self, Summary, u64), ReadError<ImportError>> {
        let mut skipped = 0;
        // Empty only after an error, which ends the reading.
        let mut slot = Some(self);
        let summary = read_with_revisions(input, prefer, &mut |key, revision| {
            if key.leased && !includes_leased {
                skipped += 1;
                return Ok(());
            }
            let importer = slot.take().expect("no error so far").skip_past(revision);
            let put = importer.and_then(|importer| {
                slot.insert(importer).put(&key.key, &key.value, &key.content_type, key.ttl)
            });
            put.map_err(|error| match error {
                ImportError::Limit(why) => Refusal::Unfit(why),
                ImportError::NotEmpty(_) | ImportError::Store(_) => Refusal::Failed(error),
            })
        })?;
        let importer = slot.expect("no error so far").skip_past(summary.revision);
        Ok((importer.map_err(ReadError::Failed)?, summary, skipped))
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
        if value.len() as u64 > self.config.limits.value {
            return Err(ImportError::Limit(format!(
                "the value of key \"{}\" has {} bytes, and limits.value allows {}",
                key.escape_ascii(),
                value.len(),
                self.config.limits.value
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
            let Answer::Write { result: Ok(Applied::Put(written)), .. } = answer else {
                return None;
            };
            Some(written.version)
        });
        let versions: Vec<u64> = versions.collect();
        assert_eq!(versions.len(), proposed, "a node alone carries out what it is asked");
        self.repeated += versions.iter().filter(|version| **version == 2).count() as u64;
        let limit = self.config.storage.quota;
        if self.core.db().live_bytes() > limit {
            return Err(StoreError::Full { limit });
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

    /// Makes everything durable.
    fn stop(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        self.tick_until(|core| core.is_idle() && core.db().dirty_bytes() == 0)?;
        self.core.stop()
    }

    /// Makes everything durable and renames the files to their final names.
    pub fn finish(mut self) -> Result<Imported, StoreError> {
        self.stop()?;
        let db = self.core.db();
        let imported = Imported {
            keys: state::keys(&db.published().snapshot()),
            repeated: self.repeated,
            revision: db.state().revision,
            bytes: db.size_bytes(),
        };
        let Self { core, dir, .. } = self;
        drop(core);
        dir.publish_draft(DraftKind::Import)?;
        Ok(imported)
    }
}
