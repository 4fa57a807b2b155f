//! Tests of the state machine without a log or a cluster.

mod allowances;
mod awaited;
mod backup;
mod bounded_work;
mod catalog;
mod contenders;
mod deletions;
mod events;
mod expiry;
mod limits;
mod lines;
mod model;
mod outcomes;
mod owners;
mod quiet_watches;
mod quotas;
mod random;
mod reference;
mod reference_lines;
mod rules;
mod space;

use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use super::*;
use raft::types::{ClusterId, EntryKind, Index, LogId, NodeId, Rules, Term};
use reference::{Keys, SMALL_LIMITS, found, succeeds};
use store::disk::map::PAGE;
use store::{Db, DbOptions, Identity, Shrink, Snapshot};
use testing::SimDisk;

/// A state machine with a database of its own.
struct Machine {
    disk: Arc<SimDisk>,
    db: Db,
    /// The time of entries for which a test sets none.
    time_ms: u64,
    limits: Limits,
    /// The steps that the last batch took.
    steps: u64,
}

const IDENTITY: Identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 1 };

fn options() -> DbOptions {
    DbOptions {
        path: Path::new("/d/db").to_owned(),
        map_max: 1 << 30,
        patch_from: 0,
        grow_step: 1 << 20,
        shrink: Shrink::default(),
    }
}

fn open(disk: &Arc<SimDisk>) -> Db {
    Db::open(Arc::<SimDisk>::clone(disk), options(), IDENTITY).unwrap()
}

impl Machine {
    fn new() -> Self {
        let disk = Arc::new(SimDisk::new(1));
        let db = open(&disk);
        Self { disk, db, time_ms: 1000, limits: SMALL_LIMITS, steps: 0 }
    }

    /// A state machine that applies all entries by these rules.
    fn with_rules(rules: Rules) -> Self {
        let mut machine = Self::new();
        machine.begin_rules(rules);
        machine
    }

    fn begin_rules(&mut self, rules: Rules) {
        let mut txn = self.db.begin();
        txn.state_mut().rules = rules;
        txn.commit().unwrap();
    }

    /// Checks the pages, the indexes and the digest.
    fn assert_consistent(&self) {
        let (found, snapshot) = (self.db.check().unwrap(), self.snapshot());
        let total = (found.tree_pages + found.run_pages) * PAGE as u64;
        let bytes =
            |trees: &[Tree]| trees.iter().map(|tree| snapshot.tree_bytes(*tree)).sum::<u64>();
        assert_eq!(bytes(&Tree::ALL) + snapshot.patch_bytes(), total);
        assert_eq!(
            total - self.view().past_bytes(),
            bytes(&[Tree::Kv, Tree::Ttl, Tree::Meta]),
            "the quota counts exactly the current data"
        );
        let (mut sum, mut indexes) = (0_u128, Indexes::new(&snapshot));
        for tree in Tree::ALL {
            for (key, value) in self.tree(tree) {
                indexes.pair(tree, &key, &value);
                sum = sum.wrapping_add(digest(tree, &key, &value));
            }
        }
        assert_eq!(self.digest(), sum, "the digest is that of all trees");
        assert_eq!(indexes.wrong(), [""; 0]);
    }

    /// The index of the next entry.
    fn next(&self) -> u64 {
        self.db.state().applied.index.0 + 1
    }

    /// Applies entries, given as time and request, in one batch.
    fn apply_all(&mut self, entries: &[(u64, Request)]) -> Vec<Applied> {
        let next = self.next();
        let mut txn = self.db.begin();
        let entry = |(index, (time_ms, request)): (u64, &(u64, Request))| {
            let id = LogId { term: Term(1), index: Index(index) };
            let payload = request.encode();
            Entry { id, kind: EntryKind::Command, time_ms: *time_ms, chain: 0, payload }
        };
        let entries: Vec<Entry> = (next..).zip(entries).map(entry).collect();
        let outcomes = apply_all(&mut txn, &entries, &self.limits).unwrap();
        self.steps = txn.steps().taken();
        txn.commit().unwrap();
        outcomes.into_iter().map(Option::unwrap).collect()
    }

    fn ask(&mut self, request: Request) -> Applied {
        self.apply_all(&[(self.time_ms, request)]).pop().unwrap()
    }

    fn run(&mut self, command: Command) -> Applied {
        self.ask(command.into())
    }

    /// Writes a checkpoint and opens the database again.
    fn reopen(&mut self) {
        if let Some(job) = self.db.begin_checkpoint().unwrap() {
            let done = job.run().unwrap();
            self.db.finish_checkpoint(done).unwrap();
        }
        let state = self.db.state().clone();
        self.db = open(&self.disk);
        assert_eq!(*self.db.state(), state);
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        self.db.published().snapshot()
    }

    fn view(&self) -> View {
        View::new(self.snapshot())
    }

    fn digest(&self) -> u128 {
        self.db.state().digest
    }

    fn get(&self, key: &[u8]) -> Option<OwnedRecord> {
        self.view().get(key).unwrap().map(|record| record.to_owned())
    }

    /// A trimmed history leaves only its bounded record of deletions.
    fn assert_only_spans_are_replaced(&self) {
        let pairs = self.tree(Tree::Replaced);
        assert!(pairs.iter().all(|(key, value)| history::trimmed::is_own_pair(key, value)));
        assert!(pairs.len() <= self.limits.trimmed_spans);
    }

    /// All pairs of a tree.
    fn tree(&self, tree: Tree) -> Vec<(Vec<u8>, Vec<u8>)> {
        let snapshot = self.snapshot();
        let mut scan = snapshot.scan(tree, Bound::Unbounded, Bound::Unbounded, false);
        let mut found = Vec::new();
        while let Some((key, value)) = scan.next().unwrap() {
            found.push((key.to_vec(), value.to_vec()));
        }
        found
    }
}

fn content(value: &[u8], lifetime: Lifetime) -> Content {
    Content { value: Bytes::copy_from_slice(value), content_type: String::new(), lifetime }
}

fn put(key: &[u8], value: &[u8], lifetime: Lifetime) -> Command {
    Command::Put {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        content_type: String::new(),
        lifetime,
        conditions: Conditions::default(),
        prev: false,
    }
}

fn delete(key: &[u8]) -> Command {
    Command::Delete {
        key: Bytes::copy_from_slice(key),
        conditions: Conditions::default(),
        prev: false,
    }
}

/// Removes what has expired, and nothing else.
fn expire() -> Command {
    Command::Sweep(Sweep { expire: true, ..keep_all() })
}

fn keep_all() -> Sweep {
    let most = u64::MAX;
    Sweep {
        expire: false,
        history_events: most,
        history_bytes: most,
        young: None,
        idempotency_ms: most,
        idempotency_min_ms: None,
        idempotency_count: most,
        idempotency_bytes: most,
    }
}

#[test]
fn past_reads_cross_the_gaps_of_a_rarely_written_key() {
    for (rules, lists) in [(Rules(5), 1), (Rules(6), 8)] {
        let (mut machine, mut written) = (Machine::with_rules(rules), Vec::new());
        for nth in 0..1600_u32 {
            let key = if nth % 200 < 20 { b"rare" } else { b"busy" };
            written.push((machine.next(), key, nth.to_le_bytes()));
            machine.run(put(key, &nth.to_le_bytes(), Lifetime::Endless));
        }
        machine.assert_consistent();
        let snapshot = machine.snapshot();
        let arena = store::Arena::default();
        let (history, mut starts) = (history::History::new(&snapshot).unwrap(), 0);
        for (revision, key, value) in written {
            assert_eq!(history.at(key, revision, &arena).unwrap().unwrap().value, value);
            starts += u32::from(
                key == b"rare" && history.event((revision, 0), &arena).unwrap().link.depth == 1,
            );
        }
        assert_eq!(starts, lists);
    }
}

#[test]
fn the_digest_of_a_pair_is_one_hash_whatever_its_length() {
    for len in 0..2 * digest::COPIED_MAX {
        let stored: Vec<u8> = (0..=250).cycle().take(len).collect();
        let mut hash = Xxh3::new();
        hash.update(b"\x01\x03\0\0\0\0\0\0\0key");
        hash.update(&stored);
        assert_eq!(digest(Tree::History, b"key", &stored), hash.digest128(), "{len} bytes");
    }
}

impl View {
    /// Returns the changes after `revision`, in order. It stops after `events` changes, or once
    /// they take `bytes`, but never within a revision. The caller has checked the revision with
    /// [`View::kept`].
    fn changes(
        &self,
        revision: u64,
        events: usize,
        bytes: usize,
    ) -> Result<Vec<Change>, StoreError> {
        let budget =
            ChangeBudget { between: ChangeLimit { events, bytes }, within: ChangeLimit::NONE };
        Ok(self.changes_of(&ChangePosition::after(revision), |_| true, budget)?.0)
    }
}
