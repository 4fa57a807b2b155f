//! Memory maps that lend out slices. All `unsafe` access to memory is in this file.
//!
//! A slice of a shared map is sound as long as its bytes are not written. The two map types
//! guarantee that by themselves, whatever their callers do:
//!
//! * [`AppendMap`], for log segments: bytes below the mark `written` can be read and are never
//!   written again. Bytes above it can be written and are never lent out.
//! * [`PageMap`], for the database: a page is either readable or writable. A page that was readable
//!   becomes writable again only when every reader that may have seen it is gone.
//!
//! Both own their [`Region`], so this process has no other handle of the file. The lock on the data
//! directory keeps other processes away.

#![expect(unsafe_code, reason = "the one place where mapped memory becomes a slice")]

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, PoisonError};

use super::heap::{HeapPage, HeapPages};
use super::page_cache::{PageCache, RecentMisses};
use super::{Region, grow_with_zeros, undo_growth_if_full};
use crate::error::StoreError;
use crate::sync::{AtomicPtr, Mutex, MutexGuard};

/// SIGBUS: reading a mapped page fails with this signal, not with an error, if the disk cannot
/// deliver the page or if the file was truncated. Pages are therefore probed before they are read
/// for the first time, see [`Region::is_readable`]. If a page is lost later, the handler prints the
/// name of the file and the offset and ends the process. After the restart, the probe detects the
/// page.
///
/// A signal handler may run at any moment on any thread, so it must neither lock nor allocate. The
/// maps are therefore registered in a static table of atomics, together with the names of their
/// files.
#[cfg(not(miri))]
mod faults {
    use std::ptr;
    use std::sync::Once;
    use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

    /// Size of the table. If it is full, faults in further maps are reported without a file name.
    const SLOTS: usize = 2048;
    /// File names are truncated to this many trailing bytes.
    const NAME: usize = 120;
    /// Exit code for disk errors.
    const EXIT: i32 = 74;

    struct Slot {
        /// Address of the map. 0: the slot is free. 1: the slot is being filled in.
        start: AtomicUsize,
        len: AtomicUsize,
        name: [AtomicU8; NAME],
    }

    static MAPS: [Slot; SLOTS] = [const {
        Slot {
            start: AtomicUsize::new(0),
            len: AtomicUsize::new(0),
            name: [const { AtomicU8::new(0) }; NAME],
        }
    }; SLOTS];

    /// The slot of a map in the table. Dropping it frees the slot.
    #[derive(Debug)]
    pub(crate) struct RegisteredMap(Option<usize>);

    /// Registers the map of the file `name`, which begins at address `start`.
    pub(crate) fn register(start: usize, len: usize, name: &str) -> RegisteredMap {
        let free = |slot: &Slot| {
            slot.start.compare_exchange(0, 1, Ordering::AcqRel, Ordering::Relaxed).is_ok()
        };
        let Some(place) = MAPS.iter().position(free) else { return RegisteredMap(None) };
        let slot = &MAPS[place];
        // A segment is created as `.tmp` and renamed to `.seg` before it is read.
        let tail = if name.ends_with(".tmp") { &b".seg"[..] } else { &[] };
        let name = name.strip_suffix(".tmp").unwrap_or(name).as_bytes();
        let name = &name[name.len().saturating_sub(NAME - tail.len())..];
        let bytes = name.iter().chain(tail).copied().chain(std::iter::repeat(0));
        for (to, byte) in slot.name.iter().zip(bytes) {
            to.store(byte, Ordering::Relaxed);
        }
        slot.len.store(len, Ordering::Relaxed);
        slot.start.store(start, Ordering::Release);
        RegisteredMap(Some(place))
    }

    impl Drop for RegisteredMap {
        fn drop(&mut self) {
            if let Some(place) = self.0 {
                MAPS[place].start.store(0, Ordering::Release);
            }
        }
    }

    /// A line of text in a fixed buffer, because a signal handler cannot allocate.
    pub(crate) struct Line {
        bytes: [u8; 320],
        len: usize,
    }

    impl Line {
        fn push(&mut self, bytes: impl IntoIterator<Item = u8>) {
            for byte in bytes {
                if let Some(to) = self.bytes.get_mut(self.len) {
                    *to = byte;
                    self.len += 1;
                }
            }
        }

        pub(crate) fn text(&self) -> &[u8] {
            self.bytes.get(..self.len).unwrap_or_default()
        }

        fn number(&mut self, number: usize) {
            let mut power = 1;
            while number / power >= 10 {
                power *= 10;
            }
            while power > 0 {
                self.push([b'0' + u8::try_from(number / power % 10).unwrap_or(0)]);
                power /= 10;
            }
        }
    }

    /// The message for a fault at `address`; `None`: the address is in no registered map.
    pub(crate) fn describe(address: usize) -> Option<Line> {
        let holds = |slot: &&Slot| {
            let start = slot.start.load(Ordering::Acquire);
            start > 1 && address >= start && address - start < slot.len.load(Ordering::Relaxed)
        };
        let slot = MAPS.iter().find(holds)?;
        let mut line = Line { bytes: [0; 320], len: 0 };
        line.push(*b"mmapd: fatal: reading ");
        let name = slot.name.iter().map(|byte| byte.load(Ordering::Relaxed));
        line.push(name.take_while(|byte| *byte != 0));
        line.push(*b" at byte ");
        line.number(address - slot.start.load(Ordering::Relaxed));
        line.push(*b" failed (SIGBUS): the page is unreadable, or the file was truncated; ");
        line.push(*b"start again to recover\n");
        Some(line)
    }

    extern "C" fn on_fault(
        signal: libc::c_int,
        info: *mut libc::siginfo_t,
        _context: *mut libc::c_void,
    ) {
        // SAFETY: the handler is installed with SA_SIGINFO. So the kernel passes a pointer to an
        // initialised structure, which is valid until the handler returns.
        let info = unsafe { &*info };
        // SAFETY: for SIGBUS the kernel sets this field of the union.
        let address = unsafe { info.si_addr() };
        let Some(line) = describe(address.addr()) else {
            // The address is in none of our maps. With the default action restored, the fault
            // happens again when the handler returns, and ends the process as if there were no
            // handler.
            // SAFETY: `signal` is async-signal-safe (POSIX), and SIG_DFL is a valid action.
            unsafe { libc::signal(signal, libc::SIG_DFL) };
            return;
        };
        let text = line.text();
        // SAFETY: `write` is async-signal-safe (POSIX). Pointer and length are those of a live
        // slice.
        unsafe { libc::write(2, text.as_ptr().cast(), text.len()) };
        // SAFETY: `_exit` is async-signal-safe (POSIX) and does not return.
        unsafe { libc::_exit(EXIT) }
    }

    /// Installs the signal handler.
    pub(crate) fn watch() {
        static ONCE: Once = Once::new();
        ONCE.call_once(|| {
            // SAFETY: the members are integers, pointers, arrays of these, and an optional function
            // pointer. For all of them zero bytes are a valid value.
            let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
            action.sa_sigaction = on_fault as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            // SAFETY: `action` is initialised and outlives the call. The handler has the signature
            // that SA_SIGINFO requires, and it calls only async-signal-safe functions.
            let set = unsafe { libc::sigaction(libc::SIGBUS, &raw const action, ptr::null_mut()) };
            assert!(set == 0, "SIGBUS can be handled");
        });
    }
}

/// Installs a handler for SIGBUS. When reading a map fails, the process then prints the name of the
/// file and the offset and exits with code 74.
pub fn name_faults() {
    #[cfg(not(miri))]
    faults::watch();
}

/// Address ranges from the operating system.
#[cfg(not(miri))]
mod raw {
    use memmap2::{Advice, MmapOptions, MmapRaw, UncheckedAdvice};

    use super::{Arc, File, faults, io};
    use crate::c_runtime::ALLOWS_MINCORE;
    use crate::disk::unmap::unmap_in_steps;
    use crate::platform;

    #[derive(Debug)]
    pub(crate) struct Raw {
        /// Declared first, so that it is dropped before the addresses are released.
        _noted: Option<faults::RegisteredMap>,
        map: MmapRaw,
        /// The mapped file. Only the part of the map within its length can have resident pages.
        file: Option<Arc<File>>,
    }

    impl Drop for Raw {
        fn drop(&mut self) {
            let Some(file) = &self.file else { return };
            // SAFETY: no data is lost, because the map is shared and read-only: what was written is
            // in the file or in the page cache. No slice of the map exists, because its owner is
            // being dropped.
            let unmap = |at, len| unsafe {
                self.map.unchecked_advise_range(UncheckedAdvice::DontNeed, at, len)
            };
            drop(unmap_in_steps(file, self.map.len(), unmap));
        }
    }

    impl Raw {
        pub(crate) fn of_file(file: &Arc<File>, len: usize, name: &str) -> io::Result<Self> {
            // It may fork, which is cheap only while the process is small.
            std::sync::LazyLock::force(&ALLOWS_MINCORE);
            let map = MmapOptions::new().len(len).map_raw_read_only(&**file)?;
            platform::exclude_from_dumps(&map)?;
            let noted = faults::register(map.as_ptr().addr(), len, name);
            Ok(Self { map, _noted: Some(noted), file: Some(file.clone()) })
        }

        pub(crate) fn anonymous(len: usize) -> io::Result<Self> {
            let map = MmapOptions::new().len(len).no_reserve_swap().map_anon()?;
            Ok(Self { map: MmapRaw::from(map), _noted: None, file: None })
        }

        pub(crate) fn flush(&self, offset: usize, len: usize) -> io::Result<()> {
            self.file.as_ref().map_or(Ok(()), |file| platform::flush(&self.map, file, offset, len))
        }

        /// Brings the pages into memory. `false`: reading one of them would raise SIGBUS.
        pub(crate) fn is_readable(&self, offset: usize, len: usize) -> bool {
            self.file
                .as_ref()
                .is_none_or(|file| platform::is_readable(&self.map, file, offset, len))
        }

        /// Whether the page cache has the whole range. `true` if the system does not tell.
        pub(crate) fn is_cached(&self, offset: usize, len: usize) -> bool {
            const PAGES: usize = 64;
            if !*ALLOWS_MINCORE {
                return true;
            }
            let size = rustix::param::page_size();
            let end = offset.saturating_add(len).min(self.map.len());
            (offset - offset % size..end).step_by(PAGES * size).all(|at| {
                let mut resident = [1_u8; PAGES];
                let (start, len) =
                    (self.as_mut_ptr().wrapping_add(at), (end - at).min(PAGES * size));
                // SAFETY: `mincore` does not access the range, which lies within the map. It writes
                // one byte for each page of the range, and `len` covers at most PAGES pages.
                let code =
                    unsafe { libc::mincore(start.cast(), len, resident.as_mut_ptr().cast()) };
                code != 0 || resident.iter().all(|page| page & 1 == 1)
            })
        }

        /// Starts to read exactly this range into the page cache.
        pub(crate) fn request(&self, offset: usize, len: usize) {
            // For one call, Linux may read no more than the device's readahead window.
            const PIECE: usize = 128 << 10;
            let end = offset.saturating_add(len).min(self.map.len());
            for at in (offset..end).step_by(PIECE) {
                // After a failure, a page fault reads the range.
                drop(self.map.advise_range(Advice::WillNeed, at, PIECE.min(end - at)));
            }
        }

        pub(crate) fn as_mut_ptr(&self) -> *mut u8 {
            self.map.as_mut_ptr()
        }

        pub(crate) fn len(&self) -> usize {
            self.map.len()
        }
    }
}

/// Heap memory in place of maps, for Miri. Miri cannot map files, but it reports each access to
/// this memory that is out of bounds, races with another thread, or writes bytes that are lent out.
#[cfg(miri)]
mod raw {
    use std::sync::atomic::{AtomicPtr, Ordering};

    use super::{Arc, File, PAGE, io};

    #[repr(align(4096))]
    #[derive(Clone, Debug)]
    struct Page([u8; PAGE]);

    /// The vector only frees the pages. All accesses go through one pointer that is taken once, as
    /// for a real map.
    #[derive(Debug)]
    pub(crate) struct Raw {
        start: AtomicPtr<u8>,
        len: usize,
        _pages: Vec<Page>,
    }

    impl Raw {
        pub(crate) fn of_file(_: &Arc<File>, _: usize, _: &str) -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(crate) fn anonymous(len: usize) -> io::Result<Self> {
            let mut pages = vec![Page([0; PAGE]); len.div_ceil(PAGE)];
            Ok(Self { start: AtomicPtr::new(pages.as_mut_ptr().cast()), len, _pages: pages })
        }

        pub(crate) fn flush(&self, _: usize, _: usize) -> io::Result<()> {
            Ok(())
        }

        pub(crate) fn is_readable(&self, _: usize, _: usize) -> bool {
            true
        }

        pub(crate) fn is_cached(&self, _: usize, _: usize) -> bool {
            true
        }

        pub(crate) fn request(&self, _: usize, _: usize) {}

        pub(crate) fn as_mut_ptr(&self) -> *mut u8 {
            self.start.load(Ordering::Relaxed)
        }

        pub(crate) fn len(&self) -> usize {
            self.len
        }
    }
}

use raw::Raw;

/// A reserved address range that maps a file, or anonymous memory for the simulated disk. Only the
/// types of this module access its bytes.
#[derive(Debug)]
pub struct Memory {
    raw: Raw,
    anonymous: bool,
}

impl Memory {
    /// Maps `file` read-only with `reserve` bytes of address space. Bytes beyond the end of the
    /// file become readable when the file grows. `name` is used in error messages.
    pub(crate) fn of_file(file: &Arc<File>, reserve: u64, name: &str) -> io::Result<Self> {
        let len = usize::try_from(reserve).map_err(io::Error::other)?;
        Ok(Self { raw: Raw::of_file(file, len, name)?, anonymous: false })
    }

    /// Maps zeroed memory without a file.
    #[doc(hidden)]
    pub fn anonymous(reserve: u64) -> io::Result<Self> {
        let len = usize::try_from(reserve).map_err(io::Error::other)?;
        Ok(Self { raw: Raw::anonymous(len)?, anonymous: true })
    }

    /// Writes to anonymous memory, as `pwrite` writes to a file. The caller must not write bytes
    /// that are lent out as slices. Only [`AppendMap`] and [`PageMap`] lend slices, and they own
    /// the region, so every write goes through them. The one exception is `db/promise.rs`. It
    /// writes the meta pages, which a [`PageMap`] never lends out.
    ///
    /// Public only so that the simulated disk can implement [`Region::write_at`].
    ///
    /// # Panics
    /// If the range is out of bounds, or if the memory belongs to a file.
    #[doc(hidden)]
    pub fn store(&self, offset: u64, bytes: &[u8]) {
        let at = usize::try_from(offset).expect("offset fits memory");
        assert!(self.anonymous, "a file is written by pwrite");
        assert!(
            at.checked_add(bytes.len()).is_some_and(|end| end <= self.raw.len()),
            "out of reserve"
        );
        let to = self.raw.as_mut_ptr().wrapping_add(at);
        // SAFETY:
        // - In bounds of one allocation: asserted above.
        // - Writable: the memory is anonymous (asserted above), and that is mapped for reading and
        //   writing.
        // - Not borrowed: the caller owns the region (`AppendMap` or `PageMap`) and writes only
        //   bytes that it does not lend out. The SAFETY comments of these types show it.
        // - No overlap with `bytes`: that is a live shared slice, and by the previous point the
        //   range to be written is not borrowed.
        unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len()) }
    }

    /// One `msync(MS_SYNC)` of the pages that contain the range.
    pub(crate) fn flush(&self, offset: u64, len: u64) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let len = usize::try_from(len).map_err(io::Error::other)?;
        self.raw.flush(offset, len)
    }

    /// Can these bytes be read? Always true of memory without a file.
    pub(crate) fn is_readable(&self, offset: u64, len: u64) -> bool {
        let (Ok(offset), Ok(len)) = (usize::try_from(offset), usize::try_from(len)) else {
            return false;
        };
        self.anonymous || len == 0 || self.raw.is_readable(offset, len)
    }

    /// See [`Region::is_cached`].
    pub(crate) fn is_cached(&self, offset: u64, len: usize) -> bool {
        self.anonymous || usize::try_from(offset).ok().is_none_or(|at| self.raw.is_cached(at, len))
    }

    /// See [`Region::request`].
    pub(crate) fn request(&self, offset: u64, len: usize) {
        if let (false, Ok(at)) = (self.anonymous, usize::try_from(offset)) {
            self.raw.request(at, len);
        }
    }

    /// Bytes of address space.
    #[must_use]
    pub fn reserved(&self) -> usize {
        self.raw.len()
    }
}

/// A file that is appended to by one [`Appender`] and read by any thread at the same time.
#[derive(Debug)]
pub struct AppendMap {
    region: Box<dyn Region>,
    memory: Arc<Memory>,
    /// Bytes below this mark have their final value. The mark only grows.
    written: AtomicUsize,
}

/// The only writer of an [`AppendMap`]. It cannot be cloned.
#[derive(Debug)]
pub struct Appender {
    map: Arc<AppendMap>,
}

impl AppendMap {
    /// A map whose whole file is readable. Nothing can be appended to it.
    #[must_use]
    pub fn sealed(region: Box<dyn Region>) -> Self {
        let memory = Arc::clone(region.memory());
        let len = usize::try_from(region.len()).expect("length fits memory");
        let written = AtomicUsize::new(len.min(memory.reserved()));
        Self { region, memory, written }
    }

    /// Makes the bytes from `written` on writable, for instance to overwrite what a crash left
    /// there. No slice of them exists, because `self` is taken by value.
    #[must_use]
    pub fn into_appender(mut self, written: u64) -> Appender {
        *self.written.get_mut() = usize::try_from(written).expect("offset fits memory");
        Appender { map: Arc::new(self) }
    }

    /// Borrows `len` bytes at `offset`; `None`: some of them are above the mark.
    #[must_use]
    pub fn bytes(&self, offset: u64, len: usize) -> Option<&[u8]> {
        let at = usize::try_from(offset).ok()?;
        let end = at.checked_add(len)?;
        if end > self.written.load(Ordering::Acquire) {
            return None;
        }
        let start = self.memory.raw.as_mut_ptr().wrapping_add(at);
        // SAFETY:
        // - In bounds: `end <= written`. That mark never exceeds the length of the file nor the
        //   reserved address space: `sealed` takes it from the file, and `append` raises it after
        //   the write. The returned slice borrows `self`, which keeps the map alive.
        // - Not written while borrowed: the only writer is the one `Appender`. It writes at or
        //   above the mark, and the mark never falls while a slice exists, because `into_appender`
        //   takes `self` by value.
        // - Not truncated while borrowed: no code calls `set_len` on the region of an `AppendMap`,
        //   and the lock on the data directory keeps other processes away.
        // - `u8` has alignment 1 and no invalid bit pattern.
        Some(unsafe { std::slice::from_raw_parts(start, len) })
    }

    /// Number of readable bytes.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire) as u64
    }

    /// Reads from the disk, bypassing the page cache; see [`Region::read_disk`].
    pub fn read_disk(&self, offset: u64, into: &mut [u8]) -> Result<bool, StoreError> {
        self.region.read_disk(offset, into)
    }

    /// Makes a range durable with one `msync`.
    ///
    /// # Errors
    /// `Io`; then the process must exit.
    pub fn sync(&self, offset: u64, len: u64) -> Result<(), StoreError> {
        self.region.sync(offset, len)
    }

    /// File name, for messages.
    #[must_use]
    pub fn name(&self) -> &str {
        self.region.name()
    }

    /// Length of the file, which includes bytes above the mark.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.region.len()
    }

    /// Is the file empty?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.region.is_empty()
    }
}

impl Appender {
    /// Writes `bytes` at the mark and makes them readable.
    ///
    /// # Errors
    /// `Io`. The mark has not moved, but some bytes may have been written above it.
    ///
    /// # Panics
    /// If they do not fit the reserved address space. The log begins a new segment before that.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.append_parts(bytes, bytes.len(), &[])
    }

    /// Like [`Appender::append`] for `head` followed by `rest`. If `head` starts a new page, pads that
    /// page with zeros. For a partial write to an uncached page, the kernel would first read the rest
    /// from disk.
    ///
    /// # Errors
    /// As for [`Appender::append`].
    pub fn append_padded(&mut self, mut head: Vec<u8>, rest: &[u8]) -> Result<(), StoreError> {
        let (at, len) = (self.map.written(), head.len());
        let end = at + len as u64;
        if at.next_multiple_of(PAGE as u64) < end {
            let zeros = end.next_multiple_of(PAGE as u64).min(self.map.len()).saturating_sub(end);
            head.resize(len + usize::try_from(zeros).expect("below a page"), 0);
        }
        self.append_parts(&head, len, rest)
    }

    /// Writes `head` at the mark, and `rest` after its first `len` bytes. Only then does it make those
    /// bytes and `rest` readable.
    fn append_parts(&mut self, head: &[u8], len: usize, rest: &[u8]) -> Result<(), StoreError> {
        let at = self.map.written.load(Ordering::Relaxed); // no other writer
        let end = |len: usize| at.checked_add(len).expect("no overflow");
        let len = len.min(head.len());
        let mark = end(len + rest.len());
        assert!(
            mark.max(end(head.len())) <= self.map.memory.reserved(),
            "the caller rolls segments"
        );
        self.map.region.write_at(at as u64, head)?;
        if !rest.is_empty() {
            self.map.region.write_at(end(len) as u64, rest)?;
        }
        self.map.written.store(mark, Ordering::Release);
        Ok(())
    }

    /// Copies bytes from the file, also those above the mark.
    pub(crate) fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), StoreError> {
        self.map.region.read_at(offset, into)
    }

    /// Overwrites bytes above the mark without moving it: clears what a crash or a failed append
    /// left there.
    ///
    /// # Errors
    /// `Io`.
    ///
    /// # Panics
    /// If `offset` is below the mark.
    pub fn scrub(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        assert!(offset >= self.map.written(), "finished bytes never change");
        self.map.region.write_at(offset, bytes)
    }

    /// The map, for readers.
    #[must_use]
    pub fn map(&self) -> &Arc<AppendMap> {
        &self.map
    }
}

/// Bytes of a page, the unit in which the database reads, writes and allocates.
pub const PAGE: usize = 4096;
/// The page table is allocated lazily, in chunks of this many slots.
const PIECE: usize = 4096;

type Piece = Box<[AtomicPtr<HeapPage>]>;

// Marks: the values of a slot that are not pointers to a `HeapPage`. They are null or small odd
// numbers. A real pointer is aligned, so it never equals one of them.

/// The page has no content. It can be written.
const FREE: *mut HeapPage = ptr::null_mut();
/// The page is in the file. Its checksum was not verified yet.
const FILE: *mut HeapPage = ptr::without_provenance_mut(1);
/// The page is in the file, and its checksum was verified.
const VERIFIED: *mut HeapPage = ptr::without_provenance_mut(3);
/// The page left the table, but readers may still have slices of it in the file.
const LIMBO_FILE: *mut HeapPage = ptr::without_provenance_mut(5);
/// The page left the table, but readers may still have slices of it on the heap.
const LIMBO_HEAP: *mut HeapPage = ptr::without_provenance_mut(7);
const _: () = assert!(align_of::<HeapPage>() > 7, "marks are not addresses");

/// The pages of a database. Some are in the file, new ones are still on the heap. Readers take no
/// locks.
///
/// A table has one slot per page, which says where the page is. To read, a thread needs a [`Pin`].
/// Every page that the pin can reach stays as it is until the pin is dropped. This is epoch-based
/// reclamation, and the numbers of the pins are the epochs:
///
/// 1. [`PageMap::hide`] and [`FileWriter::settle`] first change the slot of a page. From then on no
///    new pin can find the old content.
/// 2. Then they put the old content into limbo, together with the number of the newest pin. Only
///    pins up to that number may have slices of it.
/// 3. When all those pins are gone, [`PageMap::reclaim`] frees the memory and lets the page be
///    written again.
///
/// No pin is missed: every pin that can have found the old content has at most the number that was
/// noted with it. A pin with a greater number was created after that number was read. Both happen
/// under the same mutex, so the later pin sees the slot as step 1 left it.
///
/// [`FileWriter::shrink`] truncates the file only after the last page that is in the file or may
/// still be borrowed from it. So no slice ever reaches beyond the end of the file.
#[derive(Debug)]
pub struct PageMap {
    region: Box<dyn Region>,
    memory: Arc<Memory>,
    pieces: Box<[OnceLock<Piece>]>,
    /// The name of the file if it was renamed after it was mapped.
    renamed: OnceLock<String>,
    pins: Mutex<Pins>,
    limbo: Mutex<VecDeque<Limbo>>,
    /// Set when a reader finds a corrupt page.
    suspect: AtomicBool,
    first_reads: AtomicUsize,
    misses: RecentMisses,
}

#[derive(Debug, Default)]
struct Pins {
    newest: u64,
    alive: BTreeSet<u64>,
}

/// Content that left the table and may still be borrowed.
#[derive(Debug)]
struct Limbo {
    /// The newest pin that may have slices of it.
    newest: u64,
    page: u64,
    pages: u64,
    /// The old content if it was on the heap, null if it was in the file.
    heap: AtomicPtr<HeapPage>,
    /// `true`: the page becomes free. `false`: it was copied from the heap to the file and stays in
    /// use.
    frees: bool,
}

/// Keeps all pages that were readable when it was taken, unchanged. A snapshot takes one pin, not
/// one for each read.
#[derive(Debug)]
pub struct Pin {
    map: Arc<PageMap>,
    id: u64,
}

/// The only writer of a [`PageMap`]'s file, except for the meta pages (`db/promise.rs`). It cannot
/// be cloned.
#[derive(Debug)]
pub struct FileWriter {
    map: Arc<PageMap>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No statement leaves the data half-changed, so it is valid even after a panic.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PageMap {
    /// Maps `region`. The pages that `in_file` lists become readable.
    ///
    /// # Panics
    /// If one of them lies beyond the end of the file.
    #[must_use]
    pub fn open(region: Box<dyn Region>, in_file: impl Iterator<Item = u64>) -> FileWriter {
        let memory = Arc::clone(region.memory());
        let mut in_file = in_file.peekable();
        let pieces = (memory.reserved() / PAGE).div_ceil(PIECE);
        let map = Self {
            region,
            memory,
            pieces: (0..pieces).map(|_| OnceLock::new()).collect(),
            renamed: OnceLock::new(),
            pins: Mutex::default(),
            limbo: Mutex::default(),
            suspect: AtomicBool::new(false),
            first_reads: AtomicUsize::new(0),
            // After a reboot, nothing is cached.
            misses: RecentMisses::new(in_file.peek().is_some()),
        };
        for page in in_file {
            assert!(map.backed(page, 1), "a page beyond the end of the file");
            map.slot_for_writing(page).store(FILE, Ordering::Release);
        }
        FileWriter { map: Arc::new(map) }
    }

    /// The file's pages in the page cache.
    #[inline]
    pub(crate) fn cache(&self) -> PageCache<'_> {
        PageCache::new(&*self.region, &self.misses)
    }

    /// Records that a reader found a corrupt page.
    pub fn suspect(&self) {
        self.suspect.store(true, Ordering::Release);
    }

    /// Makes the next reader verify the checksum of the page again.
    pub fn set_doubtful(&self, page: u64) {
        if let Some(slot) = self.slot(page) {
            let _ = slot.compare_exchange(VERIFIED, FILE, Ordering::AcqRel, Ordering::Relaxed);
        }
    }

    /// How many pages were read from the file for the first time. Each may have waited for the disk.
    #[must_use]
    pub fn first_reads(&self) -> usize {
        self.first_reads.load(Ordering::Relaxed)
    }

    /// Did a reader find a corrupt page?
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Acquire)
    }

    /// Number of pages that fit the reserved address space.
    #[must_use]
    pub fn capacity(&self) -> u64 {
        (self.memory.reserved() / PAGE) as u64
    }

    /// Are these pages inside both the file and the reserved address space?
    fn backed(&self, page: u64, pages: u64) -> bool {
        let end = page.checked_add(pages).and_then(|end| end.checked_mul(PAGE as u64));
        end.is_some_and(|end| end <= self.region.len() && end <= self.memory.reserved() as u64)
    }

    #[inline]
    fn slot(&self, page: u64) -> Option<&AtomicPtr<HeapPage>> {
        let page = usize::try_from(page).ok()?;
        self.pieces.get(page / PIECE)?.get()?.get(page % PIECE)
    }

    fn slot_for_writing(&self, page: u64) -> &AtomicPtr<HeapPage> {
        let page = usize::try_from(page).expect("page fits memory");
        assert!(page / PIECE < self.pieces.len(), "a page beyond the reserve");
        let piece = self.pieces[page / PIECE]
            .get_or_init(|| (0..PIECE).map(|_| AtomicPtr::new(FREE)).collect());
        &piece[page % PIECE]
    }

    /// Takes a pin. It keeps every page that is readable now or becomes readable later.
    #[must_use]
    pub fn pin(self: &Arc<Self>) -> Pin {
        let mut pins = lock(&self.pins);
        pins.newest += 1;
        let id = pins.newest;
        pins.alive.insert(id);
        Pin { map: Arc::clone(self), id }
    }

    /// The number of the oldest pin in use, or that of the next pin if there is none.
    #[must_use]
    pub fn oldest_pin(&self) -> u64 {
        let pins = lock(&self.pins);
        pins.alive.first().copied().unwrap_or(pins.newest + 1)
    }

    fn newest_pin(&self) -> u64 {
        lock(&self.pins).newest
    }

    /// Makes `bytes`, one page or a run of pages, readable at a free page.
    ///
    /// # Panics
    /// If the page is not free.
    pub fn put(&self, page: u64, bytes: Box<HeapPage>) {
        assert!(!bytes.is_empty() && bytes.len().is_multiple_of(PAGE), "whole pages");
        let heap = Box::into_raw(bytes);
        let was = self.slot_for_writing(page).compare_exchange(
            FREE,
            heap,
            Ordering::AcqRel,
            Ordering::Acquire,
        );
        assert!(was.is_ok(), "page {page} is not free");
    }

    /// Removes pages and runs from the table. [`PageMap::reclaim`] reports later that they are
    /// free.
    ///
    /// # Panics
    /// If one of them is not readable.
    pub fn hide(&self, pages: impl IntoIterator<Item = (u64, u64)>) {
        let hidden =
            pages.into_iter().map(|(page, pages)| (page, pages, self.unpublish(page, pages)));
        let hidden: Vec<_> = hidden.collect();
        // The newest pin is read after all slots were changed, so no later pin can find the pages.
        let mut limbo = lock(&self.limbo);
        let newest = self.newest_pin();
        limbo.extend(hidden.into_iter().map(|(page, pages, heap)| {
            let heap = AtomicPtr::new(heap);
            Limbo { newest, page, pages, heap, frees: true }
        }));
    }

    /// Empties the slots of a page or a run. Returns the heap page if there was one.
    fn unpublish(&self, page: u64, pages: u64) -> *mut HeapPage {
        let slot = self.slot_for_writing(page);
        // One atomic step, because readers may change FILE to VERIFIED at any time, and a checkpoint
        // may fill a heap page's place in the file with zeros.
        let was = slot.fetch_update(Ordering::AcqRel, Ordering::Acquire, |was| {
            if is_mark(was) {
                is_readable_in_file(was).then_some(LIMBO_FILE)
            } else {
                Some(LIMBO_HEAP)
            }
        });
        let was = was.unwrap_or_else(|_| panic!("page {page} is not readable"));
        if !is_mark(was) {
            return was;
        }
        for tail in page + 1..page + pages {
            let was = self.slot_for_writing(tail).swap(LIMBO_FILE, Ordering::AcqRel);
            assert!(is_readable_in_file(was), "page {tail} is not readable");
        }
        FREE
    }

    /// Calls `freed` for each page and run that no pin can reach any more: they can be written
    /// again. Returns the heap pages among them, to be dropped by the caller.
    pub fn reclaim(&self, mut freed: impl FnMut(u64, u64)) -> HeapPages {
        let oldest = self.oldest_pin();
        let mut pages = HeapPages::default();
        let mut limbo = lock(&self.limbo);
        while limbo.front().is_some_and(|entry| entry.newest < oldest) {
            let entry = limbo.pop_front().expect("looked at it");
            if entry.frees {
                let in_file = entry.heap.load(Ordering::Relaxed).is_null();
                let slots = if in_file { entry.pages } else { 1 };
                for page in entry.page..entry.page + slots {
                    self.slot_for_writing(page).store(FREE, Ordering::Release);
                }
                freed(entry.page, entry.pages);
            }
            pages.0.extend(release(entry.heap.into_inner()));
        }
        pages
    }

    /// Reads from the file, not from the map.
    pub fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), StoreError> {
        self.region.read_at(offset, into)
    }

    /// Reads from the disk, bypassing the page cache; see [`Region::read_disk`].
    pub fn read_disk(&self, offset: u64, into: &mut [u8]) -> Result<bool, StoreError> {
        self.region.read_disk(offset, into)
    }

    /// File name, for messages.
    #[must_use]
    pub fn name(&self) -> &str {
        self.renamed.get().map_or_else(|| self.region.name(), String::as_str)
    }

    /// Sets the name for messages after the file was renamed. Only the first call counts.
    pub(crate) fn set_name(&self, name: String) {
        let _ = self.renamed.set(name);
    }

    /// Whether all pages from `page` on are neither in the file nor still borrowed from it.
    fn is_clear_from(&self, page: u64) -> bool {
        let first = usize::try_from(page).expect("page fits memory");
        let mut slots =
            self.pieces.iter().enumerate().skip(first / PIECE).flat_map(|(at, piece)| {
                let skip = first.saturating_sub(at * PIECE);
                piece.get().into_iter().flatten().skip(skip)
            });
        slots.all(|slot| {
            // A page in limbo keeps its mark until it is free.
            let slot = slot.load(Ordering::Acquire);
            !is_readable_in_file(slot) && slot != LIMBO_FILE
        })
    }

    /// Length of the file in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.region.len()
    }

    /// Is the file empty?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.region.is_empty()
    }
}

#[inline]
fn is_mark(heap: *mut HeapPage) -> bool {
    heap.addr() < align_of::<HeapPage>()
}

#[inline]
fn is_readable_in_file(slot: *mut HeapPage) -> bool {
    slot == FILE || slot == VERIFIED
}

/// Converts a pointer that was in the table back to its box. `None`: it is a mark. The caller has
/// removed it from the table, and no pin can reach it.
fn release(heap: *mut HeapPage) -> Option<Box<HeapPage>> {
    if is_mark(heap) {
        None
    } else {
        // SAFETY:
        // - The pointer comes from `Box::into_raw`: only `PageMap::put` stores pointers in the
        //   table.
        // - It is converted back once. A pointer is either in one slot or in one entry of `limbo`,
        //   because `unpublish` and `settle` move it from the slot to `limbo` by a swap. `reclaim`
        //   passes what it removed from `limbo`. `PageMap::drop` passes what is left in both.
        // - It is not borrowed. `reclaim` waits until all pins that can have found it are gone; the
        //   documentation of `PageMap` shows which these are. When `PageMap::drop` runs there is no
        //   pin, because a pin holds an `Arc` of the map.
        Some(unsafe { Box::from_raw(heap) })
    }
}

impl Drop for PageMap {
    fn drop(&mut self) {
        for slot in self.pieces.iter_mut().filter_map(OnceLock::take).flatten() {
            drop(release(slot.into_inner()));
        }
        for entry in self.limbo.get_mut().unwrap_or_else(PoisonError::into_inner).drain(..) {
            drop(release(entry.heap.into_inner()));
        }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        lock(&self.map.pins).alive.remove(&self.id);
    }
}

impl Pin {
    /// The number of this pin. Later pins have greater numbers.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The pinned map.
    #[must_use]
    pub fn map(&self) -> &Arc<PageMap> {
        &self.map
    }

    /// Borrows the first `len` bytes of a page or run. Also says whether its checksum is known to
    /// match. `None`: the page is not readable.
    #[inline]
    #[must_use]
    pub fn bytes(&self, page: u64, len: usize) -> Option<(&[u8], bool)> {
        let map = &*self.map;
        let heap = map.slot(page)?.load(Ordering::Acquire);
        if !is_mark(heap) {
            // SAFETY:
            // - The page is alive: `put` stored the pointer with Release ordering, and `release`
            //   frees it only after this pin is dropped (see `PageMap`). The returned slice borrows
            //   the pin.
            // - The page is not written: `put` took it out of its box, and it can be changed again
            //   only after `release` has put it back into one.
            let heap: &HeapPage = unsafe { &*heap };
            return Some((heap.get(..len)?, true));
        }
        if !is_readable_in_file(heap) {
            return None;
        }
        for tail in 1..len.div_ceil(PAGE) as u64 {
            let tail = map.slot(page + tail)?.load(Ordering::Acquire);
            if !is_readable_in_file(tail) {
                return None;
            }
        }
        let at = usize::try_from(page).ok()? * PAGE;
        // A page that was never read may lie in a bad sector.
        if heap == FILE && !map.region.is_readable(at as u64, len as u64) {
            map.suspect();
            return None;
        }
        let start = map.memory.raw.as_mut_ptr().wrapping_add(at);
        // SAFETY:
        // - In bounds: a slot becomes FILE or VERIFIED only in `PageMap::open` and
        //   `FileWriter::settle`, and both check the length of the file and the reserved address
        //   space. The slice borrows the pin, which keeps the map alive.
        // - Not truncated while borrowed: only `FileWriter` shortens the file. `shrink` does so
        //   only behind the last page that is FILE, VERIFIED or LIMBO_FILE. `grow` and `extend`
        //   only undo their own growth, and no page was ever readable there. The lock on the data
        //   directory keeps other processes away.
        // - Not written while borrowed: only `FileWriter::extend` writes pages, and it refuses
        //   those that are FILE, VERIFIED or LIMBO_FILE. These pages were FILE or VERIFIED just
        //   now. `hide` turns them into LIMBO_FILE, and `reclaim` frees them only when all pins
        //   that can have found them are gone, this one included (see `PageMap`).
        // - `u8` has alignment 1 and no invalid bit pattern.
        let bytes = unsafe { std::slice::from_raw_parts(start, len) };
        Some((bytes, heap == VERIFIED))
    }

    /// Is the page readable and in the file, not on the heap?
    #[must_use]
    pub fn is_in_file(&self, page: u64) -> bool {
        let slot = self.map.slot(page).map(|slot| slot.load(Ordering::Acquire));
        slot.is_some_and(is_readable_in_file)
    }

    /// Records that the checksum of a page in the file matches.
    pub fn set_verified(&self, page: u64) {
        self.map.first_reads.fetch_add(1, Ordering::Relaxed);
        if let Some(slot) = self.map.slot(page) {
            // This fails if the page left the file or if another reader was faster. Both are fine.
            let _ = slot.compare_exchange(FILE, VERIFIED, Ordering::AcqRel, Ordering::Relaxed);
        }
    }
}

impl FileWriter {
    /// The map, for readers.
    #[must_use]
    pub fn map(&self) -> &Arc<PageMap> {
        &self.map
    }

    /// Writes whole pages inside the file. Extend it before with [`FileWriter::grow`].
    ///
    /// # Errors
    /// As for [`FileWriter::extend`].
    ///
    /// # Panics
    /// As for [`FileWriter::extend`], and if the pages lie beyond the end of the file.
    pub fn write(&mut self, page: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let pages = bytes.len().div_ceil(PAGE) as u64;
        assert!(self.map.backed(page, pages), "the caller grows the file first");
        self.extend(page, bytes)
    }

    /// Writes whole pages and extends the file if they lie beyond its end, so that a new file is
    /// written only once. [`FileWriter::sync_all`] makes the new length durable. If the disk is
    /// full, the file keeps its length.
    ///
    /// # Errors
    /// `Io`; then the process must exit, unless [`crate::is_no_space`] is true of it.
    ///
    /// # Panics
    /// If a page is readable in the file or may still be borrowed from it, and if the write would
    /// leave a hole in the file.
    pub fn extend(&mut self, page: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let (at, old) = (page * PAGE as u64, self.map.region.len());
        assert!(at <= old, "without blocks, a hole is a promise that the disk may break");
        for page in page..page + bytes.len().div_ceil(PAGE) as u64 {
            let slot = self.map.slot_for_writing(page).load(Ordering::Acquire);
            // Only this type moves pages into the file, and `&mut self` excludes another call. So
            // the page stays unreadable until the write is done.
            let is_unread = ![FILE, VERIFIED, LIMBO_FILE].contains(&slot);
            assert!(is_unread, "page {page} may be borrowed");
        }
        let region = &*self.map.region;
        undo_growth_if_full(region, old, region.write_at(at, bytes))
    }

    /// Extends the file to `pages` pages without writing them. See [`Region::allocate`].
    ///
    /// # Errors
    /// As for [`FileWriter::extend`].
    pub(crate) fn allocate(&mut self, pages: u64) -> Result<bool, StoreError> {
        let region = &*self.map.region;
        let old = region.len();
        undo_growth_if_full(region, old, region.allocate(pages * PAGE as u64))
    }

    /// Switches readers of a heap page to its copy in the file, which was written before. `false`:
    /// the page is not on the heap.
    ///
    /// # Panics
    /// If the pages are not one whole run, or lie beyond the end of the file.
    pub fn settle(&mut self, page: u64, pages: u64) -> bool {
        let map = &self.map;
        assert!(map.backed(page, pages), "written before");
        let slot = map.slot_for_writing(page);
        let heap = slot.load(Ordering::Acquire);
        if is_mark(heap) {
            return false;
        }
        for tail in page + 1..page + pages {
            let was = map.slot_for_writing(tail).compare_exchange(
                FREE,
                VERIFIED,
                Ordering::AcqRel,
                Ordering::Acquire,
            );
            assert!(was.is_ok(), "page {tail} is part of a run");
        }
        let was = slot.compare_exchange(heap, VERIFIED, Ordering::AcqRel, Ordering::Acquire);
        assert!(was.is_ok(), "only this writer can change the slot of a heap page");
        let mut limbo = lock(&map.limbo);
        let newest = map.newest_pin();
        let heap = AtomicPtr::new(heap);
        limbo.push_back(Limbo { newest, page, pages, heap, frees: false });
        true
    }

    /// Extends the file to at least `len` bytes, durably. If the disk is full, the file keeps its
    /// length; no page was ever beyond its old end.
    ///
    /// # Errors
    /// `Io`; then the process must exit, unless [`crate::is_no_space`] is true of it.
    pub fn grow(&mut self, len: u64) -> Result<(), StoreError> {
        let region = &*self.map.region;
        let old = region.len();
        if old >= len {
            Ok(())
        } else {
            undo_growth_if_full(region, old, grow_with_zeros(region, len))
        }
    }

    /// Truncates the file to `pages` pages. Does nothing and returns `false` if the file is not
    /// longer, or if a later page is in the file or may still be borrowed from it.
    ///
    /// # Errors
    /// `Io`; then the process must exit, unless [`crate::is_no_space`] is true of it.
    pub fn shrink(&mut self, pages: u64) -> Result<bool, StoreError> {
        let len = pages * PAGE as u64;
        // Only this type moves pages into the file, and `&mut self` excludes another call. So no
        // page appears beyond the new end before the file is truncated. Pages on the heap do not
        // depend on its length.
        let cut = self.map.region.len() > len && self.map.is_clear_from(pages);
        if cut {
            self.map.region.set_len(len)?;
        }
        Ok(cut)
    }

    /// Makes a range durable with one `msync`.
    ///
    /// # Errors
    /// `Io`; then the process must exit.
    pub fn sync(&mut self, offset: u64, len: u64) -> Result<(), StoreError> {
        self.map.region.sync(offset, len)
    }

    /// Makes all writes and the length of the file durable.
    ///
    /// # Errors
    /// `Io`; then the process must exit.
    pub fn sync_all(&mut self) -> Result<(), StoreError> {
        self.map.region.sync_all()
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::faults::{describe, register};
    use super::{HeapPage, PAGE, PageMap};
    use crate::disk::{Disk as _, FileKind, LinuxDisk};

    /// A checkpoint fills the gaps between its pages while the node's thread hides replaced ones.
    #[test]
    fn the_place_of_a_heap_page_stays_writable_while_the_page_is_hidden() {
        let dir = tempfile::tempdir().unwrap();
        let file = LinuxDisk::new(None).create(&dir.path().join("db"), FileKind::Db, 1 << 20);
        let mut writer = PageMap::open(file.unwrap(), std::iter::empty());
        let map = std::sync::Arc::clone(writer.map());
        std::thread::scope(|scope| {
            let node = scope.spawn(|| {
                for _ in 0..200_000 {
                    map.put(0, HeapPage::run(&[1]));
                    map.hide([(0, 1)]);
                    map.reclaim(|_, _| {});
                }
            });
            while !node.is_finished() {
                writer.extend(0, &[0; PAGE]).unwrap();
            }
        });
    }

    #[test]
    fn a_fault_is_named_while_its_map_is_noted() {
        let text = |address| {
            describe(address).map(|line| String::from_utf8_lossy(line.text()).into_owned())
        };
        // Addresses that no map of this process can have.
        let noted = register(1 << 20, 4096, "some/dir/0000000000000007.tmp");
        let said = text((1 << 20) + 1234).unwrap();
        assert!(said.contains("some/dir/0000000000000007.seg at byte 1234 failed"), "{said}");
        assert!(text((1 << 20) - 1).is_none() && text((1 << 20) + 4096).is_none());
        drop(noted);
        assert!(text((1 << 20) + 1234).is_none());
        let noted = register(1 << 20, 4096, &"long/".repeat(100));
        assert!(text(1 << 20).unwrap().contains("g/long/ at byte 0 "));
        drop(noted);
    }
}
