//! Salvages an intact database from several corrupt replicas.
//!
//! Disks fail in different places, so another node can usually read the keys that one node has
//! lost. The other databases may be slightly older or newer, so the digest verifies that the result
//! is exactly the state at the corrupt database's last entry.

use std::sync::Arc;

use super::defrag::{NewFile, NewTree};
use super::meta::{ROOTS, Root};
use super::walk::DbVisitor;
use super::{DbOptions, DbState, Tree, discard};
use crate::disk::Disk;
use crate::disk::throttle::Throttle;
use crate::error::StoreError;
use crate::finding::Finding;
use crate::identity::Identity;
use crate::inspect::{DbInspector, WhichCheckpoint};

/// An item that a source reports while reading a key range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found<'a> {
    /// A key and its value.
    Pair(&'a [u8], &'a [u8]),
    /// A range of lost keys: inclusive start, exclusive end. The source may still report some keys
    /// within it.
    Gap(&'a [u8], Option<&'a [u8]>),
}

/// A callback that receives a source's items in key order.
pub type Take<'t> = &'t mut dyn FnMut(Found<'_>) -> Result<(), StoreError>;

/// A database that may be corrupt, here or on another node.
pub trait KeySource {
    /// Passes the source's items of `tree` in `low..high` to `take`. Returns `false` if the read
    /// was incomplete, for instance because the connection to another node broke.
    ///
    /// # Errors
    /// Propagates errors from `take`.
    fn read(
        &mut self,
        tree: Tree,
        low: &[u8],
        high: Option<&[u8]>,
        take: Take<'_>,
    ) -> Result<bool, StoreError>;
}

impl KeySource for &DbInspector {
    fn read(
        &mut self,
        tree: Tree,
        low: &[u8],
        high: Option<&[u8]>,
        take: Take<'_>,
    ) -> Result<bool, StoreError> {
        let mut reading = Reading { take, result: Ok(()) };
        let read = self.read_range(tree, (low, high), &mut reading);
        reading.result.map(|()| read.is_some())
    }
}

struct Reading<'t> {
    take: Take<'t>,
    result: Result<(), StoreError>,
}

impl Reading<'_> {
    fn take(&mut self, found: Found<'_>) -> bool {
        self.result = (self.take)(found);
        self.result.is_ok()
    }
}

impl DbVisitor for Reading<'_> {
    fn pair(&mut self, _: Tree, key: &[u8], value: &[u8]) -> bool {
        self.take(Found::Pair(key, value))
    }

    fn wrong(&mut self, _: Finding) -> bool {
        true
    }

    fn lost(&mut self, _: Tree, low: &[u8], high: Option<&[u8]>) -> bool {
        self.take(Found::Gap(low, high))
    }

    fn read(&mut self, _: u64) {}
}

/// The destination of a salvaged database.
#[derive(Debug)]
pub struct Salvage {
    /// The disk to write to.
    pub disk: Arc<dyn Disk>,
    /// The settings of the new file, with its path.
    pub options: DbOptions,
    /// The node and cluster that own the new file.
    pub identity: Identity,
    /// Computes a pair's contribution to the database digest.
    pub digest: fn(Tree, &[u8], &[u8]) -> u128,
}

impl Salvage {
    /// Writes a new database with the state of the corrupt one. Takes the keys that it has lost
    /// from the first of `others` that has them.
    ///
    /// # Errors
    /// `Corrupt` if some keys are lost in all databases, or changed between their last applied
    /// entries. `Io` if the disk fails. No new file remains after an error.
    pub fn run(
        self,
        damaged: &DbInspector,
        others: &mut [&mut dyn KeySource],
        throttle: &dyn Throttle,
    ) -> Result<DbState, StoreError> {
        let result = self.write(damaged, others, throttle);
        if result.is_err() {
            discard(&*self.disk, &self.options.path)?;
        }
        result
    }

    fn write(
        &self,
        damaged: &DbInspector,
        others: &mut [&mut dyn KeySource],
        throttle: &dyn Throttle,
    ) -> Result<DbState, StoreError> {
        let lost = |why: String| StoreError::Corrupt {
            file: damaged.name().to_owned(),
            what: "database",
            offset: 0,
            why,
        };
        let meta = damaged.meta(WhichCheckpoint::Newest);
        let meta = meta.ok_or_else(|| lost("it has no intact meta page".into()))?;
        let mut file = NewFile::create(&*self.disk, &self.options, throttle, meta.seq + 1)?;
        let mut roots = [Root::default(); ROOTS];
        let mut digest = 0_u128;
        for ((tree, new), old) in Tree::ALL.into_iter().zip(&mut roots).zip(&meta.roots) {
            let mut writing = NewTree::new(tree, meta.state.rules);
            let mut own = damaged;
            let mut sources: Vec<&mut dyn KeySource> = vec![&mut own];
            sources.extend(others.iter_mut().map(|other| &mut **other as &mut dyn KeySource));
            let is_found = fill(&mut sources, tree, b"", None, &mut |key, value| {
                digest = digest.wrapping_add((self.digest)(tree, key, value));
                writing.add(&mut file, key, value)
            })?;
            if !is_found {
                return Err(lost(format!("some keys of tree {tree:?} are corrupt on all nodes")));
            }
            *new = writing.finish(&mut file)?;
            if new.entries != old.entries {
                let (found, wanted) = (new.entries, old.entries);
                return Err(lost(format!("found {found} keys, expected {wanted}")));
            }
        }
        if digest != meta.state.digest {
            return Err(lost("the other nodes' copies are at a different entry".into()));
        }
        file.finish(self.identity, roots, &meta.state)?;
        Ok(meta.state.clone())
    }
}

/// Takes a key and its value.
type Add<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), StoreError>;

/// Passes all keys in `low..high` to `add`. Reads the first source and fills its gaps from the
/// following ones. Returns whether all keys were found.
fn fill(
    sources: &mut [&mut dyn KeySource],
    tree: Tree,
    low: &[u8],
    high: Option<&[u8]>,
    add: Add<'_>,
) -> Result<bool, StoreError> {
    let Some((first, others)) = sources.split_first_mut() else { return Ok(false) };
    let is_below = |key: &[u8], high: Option<&[u8]>| high.is_none_or(|high| key < high);
    // The key to resume at, or `None` once the range is complete.
    let mut next = Some(low.to_vec());
    let mut is_found = true;
    let is_read = first.read(tree, low, high, &mut |found| {
        if !is_found {
            return Ok(());
        }
        let Some(from) = next.clone() else { return Ok(()) };
        match found {
            Found::Pair(key, value) if *key >= *from && is_below(key, high) => {
                next = Some([key, &[0]].concat());
                add(key, value)
            }
            Found::Pair(..) => Ok(()),
            Found::Gap(begin, end) => {
                let begin = begin.max(&from);
                let end = end.filter(|end| is_below(end, high)).or(high);
                if is_below(begin, end) {
                    is_found = fill(others, tree, begin, end, add)?;
                    next = end.map(<[u8]>::to_vec);
                }
                Ok(())
            }
        }
    })?;
    match next {
        Some(next) if is_found && !is_read && is_below(&next, high) => {
            fill(others, tree, &next, high, add)
        }
        Some(_) | None => Ok(is_found),
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::*;
    use crate::db::meta::SLOTS;
    use crate::db::{Db, Shrink};
    use crate::disk::map::PAGE;
    use crate::disk::throttle::Unthrottled;
    use crate::inspect::Findings;
    use crate::testing::{Rng, SimDisk, patterned, threshold_lens};
    use raft::types::{ClusterId, Index, LogId, NodeId, Rules, Term};

    fn options(path: &str) -> DbOptions {
        DbOptions {
            path: PathBuf::from(path),
            map_max: 64 << 20,
            patch_from: 0,
            grow_step: 64 << 10,
            shrink: Shrink::default(),
        }
    }

    fn identity(node: u64) -> Identity {
        Identity { cluster: ClusterId(7), node: NodeId(node), incarnation: 3 }
    }

    fn digest(tree: Tree, key: &[u8], value: &[u8]) -> u128 {
        let crc = |bytes| u128::from(crate::checksum::crc32c(bytes));
        (crc(key) << 64 | crc(value)).wrapping_mul(tree as u128 + 3)
    }

    fn value(key: u64) -> Vec<u8> {
        let lens = threshold_lens(9);
        let nth = usize::try_from(key / 25).unwrap();
        patterned(key, if key.is_multiple_of(25) { lens[nth % lens.len()] } else { 60 })
    }

    /// The same keys, written in an order of its own, so that pages differ between nodes. Node 2
    /// has the classic layout.
    fn node(id: u64, changes: u64) -> SimDisk {
        let disk = SimDisk::new(id);
        let mut db = Db::open(Arc::new(disk.clone()), options("/db"), identity(id)).unwrap();
        let mut keys: Vec<u64> = (0..900).collect();
        let mut rng = Rng::new(id);
        for at in (1..keys.len()).rev() {
            keys.swap(at, usize::try_from(rng.below(at as u64 + 1)).unwrap());
        }
        let mut txn = db.begin();
        txn.state_mut().rules = Rules(if id == 2 { 6 } else { 7 });
        let mut sum = 0_u128;
        for key in keys {
            let value = value(key);
            for tree in [Tree::Kv, Tree::History] {
                // Some keys are so long that they have pages of their own.
                let len = if key % 100 == 7 { 3_000 } else { 0 };
                let key = format!("key-{key:05}{}", "+".repeat(len));
                txn.put(tree, key.as_bytes(), &value).unwrap();
                sum = sum.wrapping_add(digest(tree, key.as_bytes(), &value));
            }
        }
        for change in 0..changes {
            let old = value(change);
            let (key, value) = (format!("key-{change:05}"), vec![8; 60]);
            txn.put(Tree::Kv, key.as_bytes(), &value).unwrap();
            sum = sum.wrapping_sub(digest(Tree::Kv, key.as_bytes(), &old));
            sum = sum.wrapping_add(digest(Tree::Kv, key.as_bytes(), &value));
        }
        let state = txn.state_mut();
        state.applied = LogId { term: Term(1), index: Index(5 + changes) };
        state.digest = sum;
        state.rules = Rules(7);
        txn.commit().unwrap();
        db.begin_checkpoint().unwrap().unwrap().run().unwrap();
        disk
    }

    fn inspect(disk: &SimDisk) -> DbInspector {
        DbInspector::open(disk, Path::new("/db"), &mut Findings::default()).unwrap().unwrap()
    }

    fn salvage(disks: &[&SimDisk]) -> Result<DbState, StoreError> {
        let files: Vec<DbInspector> = disks.iter().map(|disk| inspect(disk)).collect();
        let (own, others) = files.split_first().unwrap();
        let mut others: Vec<&DbInspector> = others.iter().collect();
        let mut others: Vec<&mut dyn KeySource> =
            others.iter_mut().map(|other| other as &mut dyn KeySource).collect();
        let disk: Arc<dyn Disk> = Arc::new(disks[0].clone());
        let options = options("/new");
        let salvage = Salvage { disk, options, identity: identity(1), digest };
        salvage.run(own, &mut others, &Unthrottled)
    }

    /// One page in 37.
    fn damage(disk: &SimDisk, part: u64) {
        let pages = disk.contents(Path::new("/db")).len() as u64 / PAGE as u64;
        for page in (0..pages).filter(|page| page % 37 == part && !SLOTS.contains(page)) {
            disk.damage(Path::new("/db"), page * PAGE as u64 + 100, &[0xee; 512]);
        }
    }

    #[test]
    fn databases_that_are_damaged_in_different_places_make_a_whole_one() {
        let disks = [node(1, 0), node(2, 0), node(3, 0)];
        let state = inspect(&disks[0]).state().unwrap().clone();
        let mut mended = 0;
        for part in 0..37 {
            let [one, two, three] =
                disks.each_ref().map(|disk| disk.image(crate::testing::Survival::None));
            damage(&one, part);
            damage(&two, (part + 11) % 37);
            damage(&three, (part + 23) % 37);
            let Ok(found) = salvage(&[&one, &two, &three]) else { continue };
            assert_eq!(found, state);
            let db = Db::open(Arc::new(one), options("/new"), identity(1)).unwrap();
            assert_eq!((db.check().unwrap().entries, db.state()), (1800, &state));
            mended += 1;
        }
        println!("{mended} of 37");
        assert!(mended > 20, "{mended}");
    }

    #[test]
    fn keys_of_another_entry_are_not_believed() {
        let (one, newer) = (node(1, 0), node(2, 900));
        for part in 0..37 {
            let one = one.image(crate::testing::Survival::None);
            damage(&one, part);
            if let Ok(found) = salvage(&[&one, &newer]) {
                assert_eq!(Some(&found), inspect(&one).state(), "only the history was damaged");
            }
            assert_eq!(salvage(&[&one]).is_ok(), salvage(&[&one, &one]).is_ok());
        }
        damage(&one, 1);
        assert!(salvage(&[&one]).is_err(), "nobody else has it");
        assert!(!one.list(Path::new("/")).unwrap().contains(&"new".into()), "no half file is left");
    }
}
