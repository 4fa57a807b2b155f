//! `PageMap` between the node's thread, a checkpoint and a reader.
//!
//! Each page's bytes in the file, and on the heap, have a witness that every access touches. loom
//! fails a model if a write to a witness is not ordered with each other access.

use std::sync::Arc;

use loom::cell::UnsafeCell;
use loom::thread::spawn;
use mmapd_loom::HeapPage;
use mmapd_loom::disk::Region;
use mmapd_loom::disk::map::{FileWriter, Memory, PAGE, PageMap};
use mmapd_loom::error::StoreError;

const PAGES: u64 = 2;
const BYTES: u64 = PAGES * PAGE as u64;
/// The two copies of page 0 differ, so that a reader can tell which one it has.
const IN_FILE: u8 = 1;
const ON_HEAP: u8 = 2;

/// loom's cell is not `Sync`, but its threads take turns, so a mutex of `std` hides nothing from it.
#[derive(Debug, Default)]
struct Witness(std::sync::Mutex<UnsafeCell<()>>);

impl Witness {
    fn read(&self) {
        self.0.lock().unwrap().with(drop);
    }

    fn write(&self) {
        self.0.lock().unwrap().with_mut(drop);
    }
}

#[derive(Debug, Default)]
struct Witnesses {
    file: [Witness; PAGES as usize],
    heap: Witness,
}

#[derive(Debug)]
struct File {
    memory: Arc<Memory>,
    witnesses: Arc<Witnesses>,
}

impl Region for File {
    fn name(&self) -> &str {
        "db"
    }

    fn len(&self) -> u64 {
        BYTES
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let pages = self.witnesses.file.iter().skip(offset as usize / PAGE);
        pages.take(bytes.len() / PAGE).for_each(Witness::write);
        self.memory.store(offset, bytes);
        Ok(())
    }

    /// Only counts as a write to the pages that are cut off.
    fn set_len(&self, len: u64) -> Result<(), StoreError> {
        self.witnesses.file.iter().skip(len as usize / PAGE).for_each(Witness::write);
        Ok(())
    }

    fn read_at(&self, _: u64, _: &mut [u8]) -> Result<(), StoreError> {
        unreachable!("the models read through the map")
    }

    fn read_disk(&self, _: u64, _: &mut [u8]) -> Result<bool, StoreError> {
        unreachable!("the models read through the map")
    }

    fn sync(&self, _: u64, _: u64) -> Result<(), StoreError> {
        Ok(())
    }

    fn sync_all(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }
}

/// A map whose page 0 is in the file, or else on the heap.
#[derive(Clone)]
struct Model {
    map: Arc<PageMap>,
    witnesses: Arc<Witnesses>,
}

impl Model {
    fn new(is_in_file: bool) -> (Self, FileWriter) {
        let (memory, witnesses) = (Arc::new(Memory::anonymous(BYTES).unwrap()), Arc::default());
        memory.store(0, &[if is_in_file { IN_FILE } else { 0 }; PAGE]);
        let file = File { memory, witnesses: Arc::clone(&witnesses) };
        let writer = PageMap::open(Box::new(file), is_in_file.then_some(0).into_iter());
        let map = Arc::clone(writer.map());
        if !is_in_file {
            map.put(0, HeapPage::run(&[ON_HEAP; PAGE]));
        }
        (Self { map, witnesses }, writer)
    }

    fn beside<T: 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + 'static,
    ) -> loom::thread::JoinHandle<T> {
        let model = self.clone();
        spawn(move || work(&model))
    }

    /// Reads page 0 as a snapshot does. Returns whether it was readable.
    fn read(&self) -> bool {
        let pin = self.map.pin();
        let Some((bytes, is_verified)) = pin.bytes(0, PAGE) else { return false };
        if !is_verified {
            pin.set_verified(0);
        }
        match bytes[0] {
            IN_FILE => self.witnesses.file[0].read(),
            ON_HEAP => self.witnesses.heap.read(),
            other => panic!("a borrowed page was overwritten with {other}"),
        }
        true
    }

    /// Frees what no pin can reach. Returns whether page 0 became free.
    fn reclaim(&self) -> bool {
        let mut is_free = false;
        let freed = self.map.reclaim(|_, _| is_free = true);
        if !freed.is_empty() {
            self.witnesses.heap.write();
        }
        is_free
    }
}

/// A checkpoint fills the gaps between its pages while the node's thread hides replaced ones.
#[test]
fn the_place_of_a_heap_page_stays_writable_while_the_page_is_hidden() {
    loom::model(|| {
        let (model, mut writer) = Model::new(false);
        let node = model.beside(|model| {
            model.map.hide([(0, 1)]);
            assert!(model.reclaim());
        });
        writer.extend(0, &[0; PAGE]).unwrap();
        node.join().unwrap();
    });
}

#[test]
fn a_hidden_page_is_reused_only_after_its_readers() {
    for is_in_file in [false, true] {
        loom::model(move || {
            let (model, mut writer) = Model::new(is_in_file);
            let reader = model.beside(Model::read);
            model.map.hide([(0, 1)]);
            let is_free = model.reclaim();
            if is_free {
                writer.write(0, &[0; PAGE]).unwrap();
            }
            reader.join().unwrap();
            assert!(is_free != model.reclaim(), "the page is freed exactly once");
        });
    }
}

#[test]
fn a_page_stays_readable_while_it_moves_to_the_file() {
    loom::model(|| {
        let (model, mut writer) = Model::new(false);
        let reader = model.beside(Model::read);
        writer.write(0, &[IN_FILE; PAGE]).unwrap();
        assert!(writer.settle(0, 1));
        assert!(!model.reclaim());
        assert!(reader.join().unwrap());
    });
}

#[test]
fn the_file_is_not_truncated_under_a_reader() {
    let mut builder = loom::model::Builder::new();
    // `shrink` reads every slot of a piece of the table.
    builder.max_branches = 20_000;
    builder.preemption_bound = Some(2);
    builder.check(|| {
        let (model, mut writer) = Model::new(true);
        let reader = model.beside(Model::read);
        let node = model.beside(|model| {
            model.map.hide([(0, 1)]);
            model.reclaim();
        });
        writer.shrink(0).unwrap();
        reader.join().unwrap();
        node.join().unwrap();
    });
}
