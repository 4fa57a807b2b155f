//! What a restore or a recovery reads: the files of a stopped node, and the archive.
//!
//! An archive here is a copy of a leader's disk with its commit index. `cluster/archive` simulates
//! the uploads themselves.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use archive_engine::lineage::{self, Choice, Summary};
use engine::bootstrap::{InitialMember, Source};
use engine::data_dir::{Beginning, DataDir, DraftKind, checkpoint};
use engine::recovery_source::{self, ArchivedLog, RecoverySource, SurvivorEnd};
use engine::{LaterAccounts, OpenOptions};
use raft::types::{ClusterId, Index, LogId, Membership, NodeId, Term};
use state::backup::{Ancestor, InheritedBackups, change_rows, record_ancestors, restart_archive};
use state::{Limits, Table, View};
use store::inspect::{DbInspector, Findings, LogReport, inspect_log};
use store::{Db, DbOptions, Identity, LogOptions, Receiver, StoreError};
use testing::{SimDisk, Survival};

use super::World;
use super::machine::data_dir;
use crate::scripted::url;

/// How far the log of a restored cluster begins after that of its source.
const BUMP: u64 = 1_000_000;

/// A copy of a database, with its log applied.
pub(super) struct Replayed {
    pub(super) db: Db,
    pub(super) log: LogReport,
    pub(super) end: SurvivorEnd,
}

#[derive(Clone)]
pub(super) struct Archived {
    disk: SimDisk,
    pub(super) summary: Summary,
}

impl Replayed {
    pub(super) fn has(&self, key: &str) -> bool {
        self.view().get(key.as_bytes()).unwrap().is_some()
    }

    fn view(&self) -> View {
        View::new(self.db.published().snapshot())
    }

    /// Withdraws the access that `newest` no longer grants.
    fn withdraw_access(&mut self, newest: &Self) {
        let mut later = LaterAccounts::default();
        later.add(Some(&newest.view()), newest.end.last.index.0).unwrap();
        let withdrawal = later.withdraw_from(&self.view(), 0).unwrap();
        change_rows(&mut self.db, Table::Accounts, &withdrawal.rows).unwrap();
    }

    /// Writes this state as the draft of a new cluster, and returns its first index.
    fn write_draft(
        mut self,
        dir: &DataDir,
        options: OpenOptions,
        archived: u64,
        replaced_ms: Option<u64>,
    ) -> Result<u64, StoreError> {
        let OpenOptions { fresh: identity, db, log, .. } = options;
        let last = self.end.last;
        let index = archived.max(last.index.0);
        let source = Ancestor { cluster: self.db.identity().cluster, index, replaced_ms };
        let ancestors = source.with_older(self.view().ancestors()?);
        restart_archive(&mut self.db, &InheritedBackups::default())?;
        record_ancestors(&mut self.db, &ancestors)?;
        checkpoint(&mut self.db)?;
        let files = dir.begin_draft(DraftKind::Restore)?;
        let pinned = self.db.pin().unwrap();
        let receiver = Receiver::create(dir.disk().clone(), &files.db, identity, db.map_max)?;
        let mut receiver = receiver.from_cluster(self.db.identity().cluster);
        for number in 0..pinned.chunks() {
            receiver.push(&pinned.chunk(number)?.unwrap())?;
        }
        receiver.finish()?;
        let members = Membership::of([(identity.node, url(identity.node.0))].into());
        let base = LogId { term: Term(last.term.0 + 1), index: Index(last.index.0 + BUMP) };
        let beginning =
            Beginning { identity, base, chain: 1, membership: wire::encode_membership(&members) };
        beginning.rebase(dir.disk(), DbOptions { path: files.db, ..db })?;
        beginning.make_log(dir.disk(), LogOptions { dir: files.log, ..log })?;
        Ok(base.index.0)
    }
}

impl World {
    /// Reads the data in the subdirectory `below`, up to the entry `last`.
    fn replay(&self, disk: &SimDisk, below: &str, last: u64) -> Option<Replayed> {
        let path: PathBuf = ["/", below, "db.mmapd"].iter().collect();
        let identity =
            DbInspector::open(disk, &path, &mut Findings::default()).unwrap()?.identity()?;
        let disk = disk.image(Survival::All);
        let log = inspect_log(&disk, &Path::new("/log").join(below), &mut |_| {}).unwrap();
        let options = DbOptions { path, ..self.lab.open_options(1).db };
        let mut db = Db::open(Arc::new(disk), options, identity).unwrap();
        let applied = db.state().applied;
        let mut txn = db.begin();
        for entry in (applied.index.0 + 1..=last).map_while(|index| log.entry(Index(index))) {
            state::apply(&mut txn, &entry, &Limits::PRODUCTION).unwrap();
        }
        txn.commit().unwrap();
        let committed = log.identity(log.commit).map_or(applied, |(id, _)| id.max(applied));
        let end = SurvivorEnd { last: db.state().applied, committed };
        Some(Replayed { db, log, end })
    }

    pub(super) fn survey(&self, disk: &SimDisk) -> Option<Replayed> {
        self.replay(disk, "", u64::MAX)
    }

    /// The data on a disk, including that in quarantine.
    pub(super) fn all_data(&self, disk: &SimDisk) -> Vec<Replayed> {
        let names = ["recovered-0", "replaced-0", "replaced-0-2", "replaced-0-3"];
        let kept = names.map(|name| self.replay(disk, &format!("quarantine/{name}"), u64::MAX));
        kept.into_iter().flatten().chain(self.survey(disk)).collect()
    }

    pub(super) fn download(&self, archived: &Archived) -> Replayed {
        self.replay(&archived.disk, "", archived.summary.last).unwrap()
    }

    /// Archives what a leader has applied.
    pub(super) fn upload(&mut self) {
        if let Some(id) = self.leader() {
            self.upload_from(id);
        }
    }

    pub(super) fn upload_from(&mut self, id: u64) {
        let cluster = self.lab.clusters[&id];
        let summary = self.summary(id);
        if self.archives.get(&cluster).is_none_or(|it| it.summary.last < summary.last) {
            let disk = self.lab.nodes[&id].disk.image(Survival::All);
            self.archives.insert(cluster, Archived { disk, summary });
        }
    }

    /// The archive of everything that this node has applied. Ticks stand for milliseconds.
    pub(super) fn summary(&self, id: u64) -> Summary {
        let view = View::new(self.lab.nodes[&id].core.published().snapshot());
        let newest = self.writes.iter().rfind(|it| view.get(it.key.as_bytes()).unwrap().is_some());
        Summary {
            cluster: self.lab.clusters[&id].to_string(),
            name: Some(String::new()),
            last: self.lab.nodes[&id].core.applied().0,
            written_ms: newest.map_or(0, |it| it.sent_at),
            has_backup: true,
            predecessors: view.ancestors().unwrap().into_iter().map(Into::into).collect(),
        }
    }

    fn new_cluster_options(&mut self, id: u64) -> OpenOptions {
        let fresh = Identity {
            cluster: ClusterId(self.rng.draw().into()),
            node: NodeId(id),
            incarnation: self.rng.draw(),
        };
        OpenOptions { fresh, ..self.lab.open_options(id) }
    }

    /// The automatic restore of an empty node. `None` if its machine crashes.
    pub(super) fn prepare(&mut self, id: u64) -> Option<()> {
        let summaries: Vec<_> = self.archives.values().map(|it| it.summary.clone()).collect();
        let chosen = match lineage::choose(&summaries, "") {
            Choice::Empty => return Some(()),
            Choice::Restore(chosen) => chosen,
            Choice::Ambiguous(all) => panic!("no archive is the latest: {all:?}"),
        };
        let point = format!("{}@{}", chosen.cluster, chosen.last);
        if data_dir(&self.disk(id)).inspect().unwrap().restored_archive() == Some(&point) {
            return Some(());
        }
        self.count("restored");
        let source = self.download(self.archives.values().find(|it| it.summary == *chosen)?);
        let options = self.new_cluster_options(id);
        let member = self.machines[&id].settings.new_member(options.fresh.incarnation);
        self.change_dir(id, |dir| {
            dir.delete_restored()?;
            let first = source.write_draft(dir, options, 0, None)?;
            let source = Source {
                backup: point.clone(),
                revision: chosen.last,
                first,
                settled: false,
                archive: Some(point),
            };
            dir.publish_restored(&InitialMember { restored: Some(source), ..member })
        })
    }

    /// Writes the draft of a survivor's successor. `None` if its machine crashes.
    pub(super) fn draft_recovery(&mut self, id: u64) -> Option<()> {
        let disk = self.disk(id);
        let survivor = self.survey(&disk).unwrap();
        let archive = self.download(&self.archives[&survivor.db.identity().cluster]);
        let last = archive.end.last.index;
        let chains = [(last, archive.db.state().chain)].into();
        let log = ArchivedLog { restorable: last, chains, ..ArchivedLog::default() };
        let chain = |index| survivor.log.identity(index).map(|(_, chain)| chain);
        let newer = recovery_source::choose(survivor.end, chain, &log).unwrap().source;
        let (mut name, mut source) = match newer {
            RecoverySource::Survivor => ("recovered from a survivor", survivor),
            RecoverySource::Archive => ("recovered from the archive", archive),
        };
        let options = self.new_cluster_options(id);
        if let Some(point) = &self.earlier_point {
            let mut earlier = self.download(point);
            self.note_tokens(options.fresh.cluster, &earlier.view(), &source.view());
            earlier.withdraw_access(&source);
            name = "recovered to a point";
            source = earlier;
        }
        self.count(name);
        self.note_recovery(options.fresh.cluster);
        let replaced_ms = Some(self.now);
        self.change_dir(id, |dir| source.write_draft(dir, options, last.0, replaced_ms).map(drop))
    }
}
