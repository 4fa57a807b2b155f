//! Inspection of a database file that is not in use and may be corrupt.
//!
//! `db/walk.rs` verifies everything. A corrupt page loses only the keys below it, and every intact
//! key is reported on the way.

use std::path::Path;

use crate::checksum::crc32c;
use crate::db::allocator::Bitmap;
use crate::db::meta::{Meta, SLOTS};
use crate::db::walk::{Checkpoint, DbVisitor, DbWalk};
use crate::db::{DbState, Snapshot, Tree};
use crate::disk::map::{FileWriter, PAGE, PageMap};
use crate::disk::{Disk, FileKind};
use crate::error::StoreError;
use crate::finding::{Finding, Findings, Severity};
use crate::identity::Identity;

/// One of the two checkpoints in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhichCheckpoint {
    /// The one that a node would use.
    Newest,
    /// The one before it, a spare.
    Older,
}

/// The content of a meta page.
#[derive(Clone, Debug)]
pub enum MetaSlot {
    /// Never written.
    Empty,
    /// Written, but not intact.
    Damaged,
    /// An intact checkpoint.
    Checkpoint {
        /// Grows with every checkpoint.
        seq: u64,
        /// The state of the state machine, except for its trees.
        state: DbState,
    },
}

/// An open database file.
#[derive(Debug)]
pub struct DbInspector {
    name: String,
    len: u64,
    slots: [MetaSlot; 2],
    newest: Option<Meta>,
    older: Option<Meta>,
    map: FileWriter,
}

impl DbInspector {
    /// Opens the file; `None`: it does not exist. Reports damage of the meta pages to `findings`.
    ///
    /// # Errors
    /// `Io` if the file cannot be read. Invalid content is a finding, never an error.
    pub fn open(
        disk: &dyn Disk,
        path: &Path,
        findings: &mut Findings,
    ) -> Result<Option<Self>, StoreError> {
        let Some(region) = disk.open(path, FileKind::Db, 0)? else { return Ok(None) };
        let (name, len) = (region.name().to_owned(), region.len());
        let mut slots = [MetaSlot::Empty, MetaSlot::Empty];
        let (mut metas, mut unknown) = (Vec::new(), None);
        for (about, slot) in slots.iter_mut().zip(SLOTS) {
            let mut bytes = vec![0; PAGE];
            if len >= (slot + 1) * PAGE as u64 {
                region.read_at(slot * PAGE as u64, &mut bytes)?;
            }
            match Meta::decode(&bytes).filter(|meta| meta.slot() == slot) {
                Some(meta) => {
                    *about = MetaSlot::Checkpoint { seq: meta.seq, state: meta.state.clone() };
                    metas.push(meta);
                }
                None if bytes.iter().any(|byte| *byte != 0) => {
                    *about = MetaSlot::Damaged;
                    unknown = unknown.or_else(|| Meta::unknown(&bytes));
                }
                None => {}
            }
        }
        metas.sort_by_key(|meta| meta.seq);
        let newest = metas.pop();
        let older = metas.pop();
        let mut wrong = |offset, why: &str, harm| {
            let (file, why, what) = (name.clone(), why.to_owned(), "meta page");
            findings.push(Finding { file, offset, what, why, harm, ..Finding::default() });
        };
        for (about, slot) in slots.iter().zip(SLOTS).filter(|_| unknown.is_none()) {
            let (harm, why) = match newest {
                Some(_) => (Severity::Spare, "is corrupt; the other checkpoint is used instead"),
                None => (Severity::Keys, "is corrupt"),
            };
            if matches!(about, MetaSlot::Damaged) {
                wrong(slot * PAGE as u64, why, harm);
            }
        }
        if let Some(found) = unknown {
            wrong(0, &format!("the database belongs to {found}"), Severity::Keys);
        } else if newest.is_none() {
            wrong(0, "neither of the two is intact: the tree roots are lost", Severity::Keys);
        }
        // All pages become readable, whatever the bitmap says, because the bitmap is verified too.
        let map = PageMap::open(region, 0..len / PAGE as u64);
        Ok(Some(Self { name, len, slots, newest, older, map }))
    }

    /// The name of the file.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The length of the file.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.len
    }

    /// The two meta pages.
    #[must_use]
    pub fn slots(&self) -> &[MetaSlot; 2] {
        &self.slots
    }

    /// The node and cluster that own the database.
    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        self.newest.as_ref().map(|meta| meta.identity)
    }

    /// The state of the state machine at the newest checkpoint, except for its trees.
    #[must_use]
    pub fn state(&self) -> Option<&DbState> {
        self.newest.as_ref().map(|meta| &meta.state)
    }

    pub(crate) fn meta(&self, which: WhichCheckpoint) -> Option<&Meta> {
        match which {
            WhichCheckpoint::Newest => self.newest.as_ref(),
            WhichCheckpoint::Older => self.older.as_ref(),
        }
    }

    /// The state of a checkpoint, whose pages may be corrupt. `None`: there is no such checkpoint.
    #[must_use]
    pub fn snapshot(&self, which: WhichCheckpoint) -> Option<Snapshot> {
        Some(Snapshot::at(self.map.map(), self.meta(which)?))
    }

    /// Reads and verifies a whole checkpoint. `None`: there is no such checkpoint.
    pub fn walk(&self, which: WhichCheckpoint, visitor: &mut dyn DbVisitor) -> Option<Checkpoint> {
        let (meta, snapshot) = (self.meta(which)?, self.snapshot(which)?);
        let used = self.bitmap(meta, &snapshot);
        let mut walk = self.begin(which, &snapshot, used.as_ref(), visitor);
        let file_pages = self.len / PAGE as u64;
        if meta.pages > file_pages {
            let missing = meta.pages - file_pages;
            let why = format!("the file is too short: {missing} pages are missing");
            walk.wrong("database", file_pages, &why);
        }
        if used.is_none() {
            walk.wrong("bitmap", meta.bitmap.page, "is corrupt, or out of bounds");
        }
        walk.all(meta.bitmap);
        let keys = meta.roots.first();
        let keys = keys.map_or(0, |root| root.entries.saturating_sub(meta.state.deleted_keys));
        Some(Checkpoint { seq: meta.seq, pages: meta.pages, keys, ..walk.about })
    }

    /// Reads the keys of `tree` from `low` on and below `high`, in the newest checkpoint. `None`:
    /// there is none.
    pub fn read_range(
        &self,
        tree: Tree,
        (low, high): (&[u8], Option<&[u8]>),
        visitor: &mut dyn DbVisitor,
    ) -> Option<()> {
        let which = WhichCheckpoint::Newest;
        let (meta, snapshot) = (self.meta(which)?, self.snapshot(which)?);
        let mut walk = self.begin(which, &snapshot, None, visitor);
        walk.only = (Some(low), high);
        let number = tree as usize;
        walk.tree(number, meta.roots.get(number)?);
        Some(())
    }

    fn begin<'a, 's>(
        &self,
        which: WhichCheckpoint,
        snapshot: &'a Snapshot,
        used: Option<&'a Bitmap>,
        visitor: &'s mut dyn DbVisitor,
    ) -> DbWalk<'a, 's> {
        let harm = match which {
            WhichCheckpoint::Newest => Severity::Keys,
            WhichCheckpoint::Older => Severity::Spare,
        };
        DbWalk::new(snapshot, self.len / PAGE as u64, used, harm, visitor)
    }

    /// The pages that are marked as used; `None`: the bitmap is corrupt.
    fn bitmap(&self, meta: &Meta, snapshot: &Snapshot) -> Option<Bitmap> {
        let run = meta.bitmap;
        let len = usize::try_from(run.pages).ok()?.checked_mul(PAGE)?;
        run.page.checked_add(run.pages).filter(|end| *end <= self.len / PAGE as u64)?;
        let (bytes, _) = snapshot.pin.bytes(run.page, len)?;
        let bitmap = (crc32c(bytes) == run.crc).then(|| Bitmap::from_bytes(bytes))?;
        let is_possible = bitmap.iter().all(|page| page < meta.pages);
        is_possible.then_some(bitmap)
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::sync::Arc;

    use super::*;
    use crate::db::page::{self, KeyCount, Kind, View};
    use crate::testing::SimDisk;
    use crate::{Db, DbOptions};
    use raft::types::{ClusterId, Index, LogId, NodeId, Rules, Term};

    const FILE: &str = "/data/db";

    fn open(disk: &Arc<SimDisk>) -> Db {
        let options = DbOptions {
            path: PathBuf::from(FILE),
            map_max: 64 << 20,
            patch_from: 0,
            grow_step: 64 << 10,
            shrink: crate::Shrink::default(),
        };
        let identity = Identity { cluster: ClusterId(7), node: NodeId(1), incarnation: 3 };
        Db::open(disk.clone(), options, identity).unwrap()
    }

    /// Two checkpoints of a few thousand keys, some with values of several pages.
    fn disk() -> Arc<SimDisk> {
        let disk = Arc::new(SimDisk::new(1));
        let mut db = open(&disk);
        for (round, keys) in [(1, 0..800_u32), (2, 700..900)] {
            let mut txn = db.begin();
            for number in keys {
                let len = if number % 40 == 0 { 10_000 } else { 30 };
                let key = format!("key-{number:05}");
                txn.put(Tree::Kv, key.as_bytes(), &vec![round; len]).unwrap();
            }
            let id = LogId { term: Term(1), index: Index(u64::from(round)) };
            txn.state_mut().applied = id;
            txn.state_mut().rules = Rules(2);
            txn.commit().unwrap();
            let job = db.begin_checkpoint().unwrap().unwrap();
            db.finish_checkpoint(job.run().unwrap()).unwrap();
        }
        disk
    }

    #[derive(Default)]
    struct Heard {
        keys: Vec<Vec<u8>>,
        findings: Findings,
    }

    impl DbVisitor for Heard {
        fn pair(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> bool {
            assert!(tree == Tree::Kv && value.iter().all(|byte| *byte == value[0]));
            self.keys.push(key.to_vec());
            true
        }

        fn wrong(&mut self, finding: Finding) -> bool {
            self.findings.push(finding);
            true
        }

        fn read(&mut self, _: u64) {}
    }

    fn look(disk: &SimDisk) -> (Heard, Heard, Findings) {
        let mut findings = Findings::default();
        let file = DbInspector::open(disk, Path::new(FILE), &mut findings).unwrap().unwrap();
        let (mut newest, mut older) = (Heard::default(), Heard::default());
        let _ = file.walk(WhichCheckpoint::Newest, &mut newest);
        let _ = file.walk(WhichCheckpoint::Older, &mut older);
        (newest, older, findings)
    }

    #[test]
    fn a_damaged_page_is_found_and_costs_what_hangs_on_it() {
        let disk = disk();
        let (newest, older, findings) = look(&disk);
        assert!(findings.is_empty() && newest.findings.is_empty() && older.findings.is_empty());
        assert_eq!((newest.keys.len(), older.keys.len()), (900, 800));
        assert!(newest.keys.is_sorted());
        let len = disk.open(Path::new(FILE), FileKind::Db, 0).unwrap().unwrap().len();
        let (mut costly, mut unused) = (0, 0);
        for page in 0..len / PAGE as u64 {
            let at = page * PAGE as u64 + 5;
            let region = disk.open(Path::new(FILE), FileKind::Db, 0).unwrap().unwrap();
            let mut byte = [0];
            region.read_at(at, &mut byte).unwrap();
            drop(region);
            disk.damage(Path::new(FILE), at, &[byte[0] ^ 1]);
            let (damaged, spare, meta) = look(&disk);
            disk.damage(Path::new(FILE), at, &byte);
            if SLOTS.contains(&page) {
                assert!(!meta.is_empty() && damaged.findings.is_empty(), "page {page}");
                continue;
            }
            for heard in [&damaged, &spare] {
                // A value of three pages has one checksum.
                let near = at.saturating_sub(5 + 2 * PAGE as u64)..at;
                let there = heard.findings.list.iter().all(|f| near.contains(&f.offset));
                assert!(there, "page {page}: {:?}", heard.findings.list);
            }
            let found = !damaged.findings.is_empty() || !spare.findings.is_empty();
            unused += usize::from(!found);
            if !damaged.findings.is_empty() && damaged.keys.len() < newest.keys.len() {
                costly += 1;
                assert!(damaged.keys.is_sorted());
            }
            assert!(found || damaged.keys == newest.keys, "page {page} is not in use");
        }
        assert!(costly > 20 && unused > 0, "{costly} costly, {unused} unused");
    }

    #[test]
    fn a_wrong_number_of_keys_is_found() {
        let (disk, path) = (disk(), Path::new(FILE));
        let region = disk.open(path, FileKind::Db, 0).unwrap().unwrap();
        let read = |page: u64| {
            let mut bytes = vec![0; PAGE];
            region.read_at(page * PAGE as u64, &mut bytes).unwrap();
            bytes
        };
        let metas = SLOTS.into_iter().filter_map(|slot| Meta::decode(&read(slot)));
        let mut meta = metas.max_by_key(|meta| meta.seq).unwrap();
        let root = &mut meta.roots[0];
        let mut branch = read(root.page);
        assert_eq!(View::new(&branch).keys(Kind::Branch), Some(KeyCount::of(900)));
        page::set_keys(&mut branch, 2, KeyCount::of(5)).unwrap();
        root.crc = page::seal(&mut branch, meta.seq).unwrap();
        drop(region);
        disk.damage(path, root.page * PAGE as u64, &branch);
        disk.damage(path, meta.slot() * PAGE as u64, &meta.encode(Rules::FIRST));

        let (newest, older, findings) = look(&disk);
        assert!(findings.is_empty() && older.findings.is_empty());
        assert_eq!(newest.keys.len(), 900, "no key is lost");
        let [finding] = &newest.findings.list[..] else { panic!("{:?}", newest.findings) };
        assert_eq!(finding.harm, Severity::Contradiction);
        assert!(finding.why.starts_with("counts 5 of the keys from "), "{}", finding.why);
        let error = open(&disk).check().unwrap_err().to_string();
        assert!(error.contains("counts 5 of the keys from "), "{error}");
    }

    #[test]
    fn any_bytes_at_all_are_survived() {
        let mut random = 7_u64;
        for round in 0..100_u64 {
            let disk = disk();
            for _ in 0..=round % 5 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let noise = vec![random.to_le_bytes()[4]; 9000];
                // The meta pages are left alone, or nothing would be walked.
                disk.damage(Path::new(FILE), 17 * 4096 + (random >> 40) % 200_000, &noise);
            }
            let (newest, ..) = look(&disk);
            assert!(newest.keys.is_sorted(), "round {round}");
        }
    }
}
