//! Writes the archive and the survivor of a model, and runs the real recovery on them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use tempfile::TempDir;

use crate::model::{Cluster, Full, Object, Survivor};
use archive::layout::{self, Manifest, PLAIN_FORMAT, Predecessor, Segment};
use archive::recovery::{ArchiveUrl, Inputs, PlanError, plan};
use archive::{Archive, Destination, Error, Point, Progress, Target};
use engine::data_dir::Beginning;
use raft::message::IoToken;
use raft::types::{ClusterId, EntryKind, HardState, Index, LogId, NodeId, Rules, Term};
use replica::node::offline::restore::Draft;
use replica::node::offline::{Files, Survey};
use settings::Config;
use state::{Command, Conditions, Lifetime, Limits, Range, Request};
use store::disk::LinuxDisk;
use store::log::frame;
use store::{Db, DbOptions, Disk, Entry, Identity, Log, LogOptions, Shrink};

const MAP_MAX: u64 = 64 << 20;

/// A database's contents.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct State {
    cluster: ClusterId,
    applied: LogId,
    chain: u64,
    keys: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) point: Point,
    pub(crate) state: State,
    /// The latest point according to the plan.
    pub(crate) planned: Point,
    pub(crate) warnings: Vec<String>,
}

/// The entries up to `last` of a log that differs from the cluster's after `shared`.
struct History<'a> {
    cluster: &'a Cluster,
    entries: Vec<Entry>,
    frames: Vec<Vec<u8>>,
    keys: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl<'a> History<'a> {
    fn new(cluster: &'a Cluster, shared: u64, last: u64) -> Self {
        let mut log =
            Self { cluster, entries: Vec::new(), frames: Vec::new(), keys: BTreeMap::new() };
        let mut chain = 0;
        for index in cluster.base + 1..=last {
            // The cluster's terms are odd, and those of the other branch are even.
            let elections = cluster.elections.iter().filter(|it| **it <= index).count() as u64;
            let term = Term(1 + 2 * elections + u64::from(index > shared));
            let id = LogId { term, index: Index(index) };
            let (kind, payload) = if cluster.is_write(index) {
                let (key, value) = (index.to_string().into_bytes(), term.to_string().into_bytes());
                log.keys.insert(key.clone(), value.clone());
                (EntryKind::Command, put(key, value, cluster.time_ms(index)))
            } else if index == cluster.base + 1 {
                let rules = if cluster.is_old { Rules(6) } else { state::RULES };
                (EntryKind::Rules, Bytes::copy_from_slice(&rules.encode()))
            } else {
                (EntryKind::Noop, Bytes::new())
            };
            let time_ms = cluster.time_ms(index) - cluster.time_ms(cluster.base);
            let mut encoded = Vec::new();
            chain = frame::encode(id, kind, time_ms, chain, &payload, &mut encoded);
            log.entries.push(Entry { id, kind, time_ms, chain, payload });
            log.frames.push(encoded);
        }
        log
    }

    fn into_state(self) -> State {
        let last = self.entries.last().unwrap();
        State { cluster: self.cluster.id(), applied: last.id, chain: last.chain, keys: self.keys }
    }

    /// How many entries there are up to this one.
    fn count(&self, index: u64) -> usize {
        usize::try_from(index - self.cluster.base).unwrap()
    }

    /// Creates a node's files in `dir`, and reads them as `mmapd recover` does.
    fn survey(&self, dir: &Path, node: Survivor) -> Survey {
        let disk: Arc<dyn Disk> = Arc::new(LinuxDisk::new(None));
        let identity = Identity { cluster: self.cluster.id(), node: NodeId(1), incarnation: 1 };
        let (db_path, log_path) = (dir.join("db"), dir.join("log"));
        fs::create_dir_all(&log_path).unwrap();

        let options = DbOptions {
            path: db_path.clone(),
            map_max: MAP_MAX,
            patch_from: store::db::PATCH_FROM,
            grow_step: 1 << 18,
            shrink: Shrink::default(),
        };
        let mut db = Db::open(disk.clone(), options, identity).unwrap();
        let applied = &self.entries[..self.count(node.checkpoint)];
        if !applied.is_empty() {
            let mut txn = db.begin();
            state::apply_all(&mut txn, applied, &Limits::PRODUCTION).unwrap();
            txn.commit().unwrap();
            testing::checkpoint(&mut db);
        }
        drop(db);

        if node.has_log {
            let options =
                LogOptions { dir: log_path.clone(), segment_bytes: 1 << 16, repairable: true };
            let (compacted, entries) = self.entries.split_at(self.count(node.compacted));
            if let Some(&Entry { id: base, chain, .. }) = compacted.last() {
                let beginning = Beginning { identity, base, chain, membership: Vec::new() };
                beginning.make_log(&disk, options.clone()).unwrap();
            }
            let (mut log, _) = Log::open(disk, options, identity.node, || identity).unwrap();
            let term = self.entries.last().unwrap().id.term;
            log.stage_hard_state(HardState { term, vote: None });
            entries.iter().for_each(|it| log.stage_own(it.id, it.kind, &it.payload, it.time_ms));
            log.set_commit(Index(node.committed));
            let job = log.write(IoToken(1)).unwrap().unwrap();
            log.synced(job.run().unwrap());
        }

        let members = (1..=3).map(|id| (NodeId(id), format!("http://node{id}"))).collect();
        let survey = Files::open(&db_path, &log_path).unwrap().survey(&members, MAP_MAX).unwrap();
        assert_eq!((survey.committed.index.0, survey.last.index.0), (node.committed, node.last));
        survey
    }
}

fn put(key: Vec<u8>, value: Vec<u8>, wall_ms: u64) -> Bytes {
    let command = Command::Put {
        key: key.into(),
        value: value.into(),
        content_type: String::new(),
        lifetime: Lifetime::default(),
        conditions: Conditions::default(),
        prev: false,
    };
    Request { wall_ms, ..command.into() }.encode()
}

impl Cluster {
    /// The state that a recovery of this point must have.
    pub(crate) fn state_at(&self, index: u64) -> State {
        History::new(self, self.shared_at(index), index).into_state()
    }

    /// The cluster's state at this point, whatever a survivor has.
    pub(crate) fn own_state_at(&self, index: u64) -> State {
        History::new(self, index, index).into_state()
    }

    /// These entries of a log that differs from the cluster's after `shared`, and the last of them.
    pub(crate) fn frames(&self, shared: u64, range: &RangeInclusive<u64>) -> (Vec<u8>, Entry) {
        let mut log = History::new(self, shared, *range.end());
        (log.frames[log.count(range.start() - 1)..].concat(), log.entries.pop().unwrap())
    }
}

/// The files of a [`Cluster`].
pub(crate) struct Site {
    pub(crate) survivor: Option<Survey>,
    pub(crate) config: Config,
    cluster: ClusterId,
    dir: TempDir,
}

impl Site {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        // Syncs would take most of the time on a disk.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let survivor = cluster.survivor.map(|it| {
            History::new(cluster, it.shared, it.last).survey(&dir.path().join("survivor"), it)
        });
        let mut site = Self { survivor, config: Config::default(), cluster: cluster.id(), dir };
        site.config.storage.db = site.path("node/db");
        site.config.storage.log = site.path("node/log");
        if cluster.archive_end().is_some() {
            site.config.backup.url = site.path("archive").to_str().unwrap().into();
            site.upload(cluster);
            cluster.predecessor.iter().for_each(|it| site.upload(it));
        }
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The file of an object in the cluster's archive.
    pub(crate) fn object(&self, name: &str) -> PathBuf {
        self.path(&format!("archive/{}/{name}", self.cluster))
    }

    fn upload(&self, cluster: &Cluster) {
        let log = History::new(cluster, cluster.last, cluster.last);
        for (range, object) in &cluster.segments {
            let frames = log.frames[log.count(range.start() - 1)..log.count(*range.end())].concat();
            let name = layout::name(&Segment::stem(&frames).unwrap(), &frames, "");
            self.store(cluster, &name, frames, *object, *range.end());
        }
        cluster
            .fulls
            .iter()
            .for_each(|it| self.upload_full(cluster, it, cluster.time_ms(it.index)));
    }

    /// `time_ms` is the leader's clock.
    pub(crate) fn upload_full(&self, cluster: &Cluster, full: &Full, time_ms: u64) {
        let index = full.index;
        let leader = Survivor {
            compacted: index,
            checkpoint: index,
            committed: index,
            shared: index,
            last: index,
            has_log: true,
        };
        let dir = tempfile::tempdir_in(self.dir.path()).unwrap();
        let survey = History::new(cluster, index, index).survey(dir.path(), leader);
        let mut backup = survey.backup(&dir.path().join("backup")).unwrap();
        let part: Vec<_> = std::iter::from_fn(|| backup.piece().unwrap()).flatten().collect();
        let part_name = layout::name(&format!("parts/{index:020}-0"), &part, "");
        let predecessor = |it: &Cluster| Predecessor {
            cluster: it.id().to_string(),
            index: it.last,
            kept: None,
            replaced_ms: Some(cluster.time_ms(cluster.base)),
        };
        let manifest = Manifest {
            format: PLAIN_FORMAT,
            index,
            chain: backup.description().chain,
            time_ms,
            stamp_ms: backup.newest_stamp_ms(),
            bytes: part.len() as u64,
            parts: vec![part_name.clone()],
            predecessors: Vec::from_iter(cluster.predecessor.as_deref().map(predecessor)),
            ..Manifest::default()
        };
        let manifest = serde_json::to_vec(&manifest).unwrap();
        let name = layout::name(&format!("full/{index:020}"), &manifest, ".json");
        self.store(cluster, &part_name, part, full.part, index);
        self.store(cluster, &name, manifest, full.manifest, index);
    }

    /// Stores an object soon after its `last` entry was written.
    fn store(&self, cluster: &Cluster, name: &str, mut content: Vec<u8>, it: Object, last: u64) {
        let middle = content.len() / 2;
        match it {
            Object::Intact => {}
            Object::Deleted => return,
            Object::Corrupt => content[middle] ^= 1,
            Object::Truncated => content.truncate(middle),
        }
        let path = self.path(&format!("archive/{}/{name}", cluster.id()));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        let stored = UNIX_EPOCH + Duration::from_millis(cluster.time_ms(last) + 10);
        File::open(path).unwrap().set_modified(stored).unwrap();
    }

    pub(crate) fn inputs(&self, target: Target) -> Inputs<'_> {
        Inputs {
            config: &self.config,
            survivor: self.survivor.as_ref(),
            cluster: Some(self.cluster),
            url: ArchiveUrl::Stored,
            identity: (&self.config.backup.identity, "--identity"),
            target,
            is_rehearsal: false,
        }
    }

    /// Restores a copy from the archive alone, as `mmapd restore` does.
    pub(crate) fn restore(&self, target: Target) -> Result<Recovered, Error> {
        let backup = &self.config.backup;
        let destination = Destination::new(&backup.url, backup)?;
        let archive = Archive::open(destination, Some(&backup.identity), target, &drop)?;
        let dir = tempfile::tempdir_in(self.dir.path()).unwrap();
        let mut draft = Draft::scratch(&dir.path().join("db"), MAP_MAX);
        let point = archive.restore_copy(&mut draft, target)?;
        Ok(Recovered { point, state: read(&draft), planned: point, warnings: Vec::new() })
    }

    /// The errors of `fill` are returned as [`PlanError::Archive`].
    pub(crate) fn recover(&self, target: Target) -> Result<Recovered, PlanError> {
        let warnings = RefCell::new(Vec::new());
        let report = |progress| {
            if let Progress::Warning(text) = progress {
                warnings.borrow_mut().push(text);
            }
        };
        let plan = plan(self.inputs(target), &report)?;
        let dir = tempfile::tempdir_in(self.dir.path()).unwrap();
        let mut draft = Draft::scratch(&dir.path().join("db"), MAP_MAX);
        let point = plan.fill(&mut draft, |_| ())?.point;
        Ok(Recovered {
            point,
            state: read(&draft),
            planned: plan.latest,
            warnings: warnings.take(),
        })
    }
}

fn read(draft: &Draft) -> State {
    let db = draft.open().unwrap();
    let mut keys = BTreeMap::new();
    let view = state::View::new(db.published().snapshot());
    view.scan(&Range::prefix(&[]), |it| {
        keys.insert(it.key.to_vec(), it.record.value.to_vec());
        true
    })
    .unwrap();
    State { cluster: draft.source, applied: db.state().applied, chain: db.state().chain, keys }
}
