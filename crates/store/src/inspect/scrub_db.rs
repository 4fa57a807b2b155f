//! The scrubber's pass over the database.
//!
//! A pass takes hours, and a checkpoint that was pinned for so long would double a busy file. So each
//! step pins the newest checkpoint, and continues at the key where the previous step ended.
//!
//! * Keys are visited in descending order, so that a tree whose end keeps growing is finished too.
//! * The trees are visited in the order of their numbers. A value that moves from `Kv` to `Replaced`
//!   meanwhile is therefore read in one of them.
//! * Pages that are written during the pass may be left to the next one.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use super::scrub::{Finding, ScrubProgress, is_lost};
use crate::db::Tree;
use crate::db::meta::Meta;
use crate::db::newest::{FileCheckpoint, NewestCheckpoint};
use crate::db::page::{Key, Kind, OverflowRun, View};
use crate::db::page_check::{ReadFile, TreePage, run_is_whole};
use crate::db::tree::value_run;
use crate::disk::map::PAGE;
use crate::error::StoreError;

const _: () = assert!((Tree::Kv as usize) < Tree::Replaced as usize);

#[derive(Debug)]
pub(super) struct DbScrub {
    newest: NewestCheckpoint,
    /// The checkpoint that `todo` refers to. `None` before the first step.
    checkpoint: Option<Weak<FileCheckpoint>>,
    /// The number of the current tree's root.
    tree: usize,
    /// The tree's keys from this one on have been read.
    passed: Option<Vec<u8>>,
    /// A stack.
    todo: Vec<Pending>,
    /// Corrupt pages, which a later step may meet again on its way to `passed`.
    reported: BTreeSet<u64>,
}

#[derive(Debug)]
enum Pending {
    Page(TreePage),
    Value(OverflowRun),
    /// The next value of [`DbScrub::passed`].
    Passed(Vec<u8>),
}

impl DbScrub {
    pub(super) fn new(newest: NewestCheckpoint) -> Self {
        Self {
            newest,
            checkpoint: None,
            tree: 0,
            passed: None,
            todo: Vec::new(),
            reported: BTreeSet::new(),
        }
    }

    /// Reads until `done` has `budget` bytes, but at least until the position has advanced.
    pub(super) fn step(&mut self, budget: u64, done: &mut ScrubProgress) -> Result<(), StoreError> {
        let pinned = self.newest.pin();
        if self.checkpoint.is_none() {
            self.read_meta_and_bitmap(&pinned, done)?;
        }
        let previous = self.checkpoint.replace(Arc::downgrade(&pinned));
        if previous.is_none_or(|it| it.as_ptr() != Arc::as_ptr(&pinned)) {
            self.start_at_root(&pinned.meta);
        }
        while self.tree < pinned.meta.roots.len() {
            match self.todo.pop() {
                Some(Pending::Page(page)) => self.read_page(&pinned, page, done)?,
                Some(Pending::Value(run)) => {
                    self.verify(&pinned, (run.page, run.pages()), done, |it| {
                        run_is_whole(&run, it)
                    })?;
                }
                Some(Pending::Passed(key)) => {
                    self.passed = Some(key);
                    if done.log_bytes + done.db_bytes >= budget {
                        return Ok(());
                    }
                }
                None => {
                    (self.tree, self.passed) = (self.tree + 1, None);
                    self.start_at_root(&pinned.meta);
                }
            }
        }
        done.done = true;
        Ok(())
    }

    fn start_at_root(&mut self, meta: &Meta) {
        let root = meta.roots.get(self.tree).and_then(TreePage::root);
        self.todo = root.map(Pending::Page).into_iter().collect();
    }

    fn read_meta_and_bitmap(
        &mut self,
        pinned: &FileCheckpoint,
        done: &mut ScrubProgress,
    ) -> Result<(), StoreError> {
        // A single transfer may fail.
        if !meta_is_whole(pinned, done)? && !meta_is_whole(pinned, done)? {
            let file = pinned.map.name().to_owned();
            done.findings.push(Finding::Meta { file, slot: pinned.meta.slot() });
        }
        let bitmap = pinned.meta.bitmap;
        let len = usize::try_from(bitmap.pages.saturating_mul(PAGE as u64)).unwrap_or(usize::MAX);
        let run = OverflowRun { page: bitmap.page, len, crc: bitmap.crc };
        self.verify(pinned, (run.page, run.pages()), done, |it| run_is_whole(&run, it)).map(drop)
    }

    /// Verifies a page and its long keys, and queues what it references below `passed`.
    fn read_page(
        &mut self,
        pinned: &FileCheckpoint,
        page: TreePage,
        done: &mut ScrubProgress,
    ) -> Result<(), StoreError> {
        let mut bytes = [0; PAGE];
        if !self.verify(pinned, (page.page, 1), done, |read| page.read(&mut bytes, read))? {
            return Ok(());
        }
        for cell in page.cells(View::new(&bytes)) {
            let below = match page.kind() {
                Kind::Branch => Some(Pending::Page(page.child(&cell))),
                Kind::Leaf => value_run(&cell).map(Pending::Value),
            };
            let key = match cell.key {
                Key::Short(_) if below.is_none() => continue,
                // The first key of a branch is empty, and its parent has the real bound.
                Key::Short(key) => (!key.is_empty()).then(|| key.to_vec()),
                Key::Long { run, .. } => self.read_key(pinned, &run, done)?,
            };
            if self.passed.is_some() && key >= self.passed {
                break;
            }
            self.todo.extend(key.map(Pending::Passed).into_iter().chain(below));
        }
        Ok(())
    }

    /// `None` if the key is corrupt.
    fn read_key(
        &mut self,
        pinned: &FileCheckpoint,
        run: &OverflowRun,
        done: &mut ScrubProgress,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let mut key = Vec::new();
        let is_intact = self.verify(pinned, (run.page, run.pages()), done, |read| {
            key.clear();
            run_is_whole(run, &mut |at, into| read(at, into).map(|()| key.extend_from_slice(into)))
        })?;
        Ok(is_intact.then_some(key))
    }

    /// Runs `is_intact` on the disk's content, and reports these pages if it does not hold.
    fn verify(
        &mut self,
        pinned: &FileCheckpoint,
        (page, pages): (u64, u64),
        done: &mut ScrubProgress,
        mut is_intact: impl FnMut(ReadFile<'_>) -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        let mut read = |at, into: &mut [u8]| {
            done.cached |= !pinned.map.read_disk(at, into)?;
            done.db_bytes += into.len() as u64;
            Ok(())
        };
        // A single transfer may fail.
        for _ in 0..2 {
            match is_intact(&mut read) {
                Ok(true) => return Ok(true),
                Err(error) if !is_lost(&error) => return Err(error),
                Ok(false) | Err(_) => {}
            }
        }
        if self.reported.insert(page) {
            done.findings.push(Finding::Db { file: pinned.map.name().to_owned(), page, pages });
        }
        Ok(false)
    }
}

/// Is the meta page intact, or replaced by that of a later checkpoint?
fn meta_is_whole(pinned: &FileCheckpoint, done: &mut ScrubProgress) -> Result<bool, StoreError> {
    let mut bytes = [0; PAGE];
    let at = pinned.meta.slot() * PAGE as u64;
    done.db_bytes += PAGE as u64;
    let read = pinned.map.read_disk(at, &mut bytes);
    let good = |bytes: &[u8]| Meta::decode(bytes).filter(|meta| meta.seq >= pinned.meta.seq);
    match read {
        Ok(direct) => done.cached |= !direct,
        Err(error) if is_lost(&error) => return Ok(false),
        Err(error) => return Err(error),
    }
    if good(&bytes).is_some_and(|meta| meta.seq > pinned.meta.seq || meta == pinned.meta) {
        return Ok(true);
    }
    // A later checkpoint may be writing the page right now. A write changes the cache before it
    // changes the disk. So if the cache still has the old page, no write was in progress and the
    // disk is corrupt.
    pinned.map.read_at(at, &mut bytes)?;
    Ok(good(&bytes).is_some_and(|meta| meta.seq > pinned.meta.seq))
}
