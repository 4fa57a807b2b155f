//! File operations of the store: write at an offset, read through a map, make a range durable.
//! There are two implementations: [`LinuxDisk`] here, and `SimDisk` in `mmapd-testing`, which
//! keeps files in memory and can lose, tear and refuse writes that were not synced.
//!
//! Both keep these rules. Bytes enter a file only through [`Region::write_at`]. They are readable
//! in [`Region::memory`] when that call returns, and durable when a [`Region::sync`] of their range
//! has returned. A file is mapped once, for the largest size it may reach, and the map never moves.
//!
//! Any call that changes a file or a name can fail on a full disk, see [`is_no_space`]. A failed write
//! may have stored its first part. Linux copies a write block by block, so that part ends at a sector
//! boundary. Retries are left to the caller.

mod anchor;
pub mod draft;
pub(crate) mod heap;
pub(crate) mod lock;
pub mod map;
pub mod marker;
pub(crate) mod owner;
pub(crate) mod page_cache;
pub mod reserve;
pub(crate) mod resident;
pub(crate) mod threads;
pub mod throttle;
#[cfg(not(miri))]
mod unmap;
pub(crate) mod unreadable;

use std::cell::Cell;
use std::fmt;
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustix::fs::{OFlags, RenameFlags};

use super::error::{StoreError, is_no_space};
use crate::platform::{allocate, allocate_range, drop_cache, open_direct};
use anchor::Anchors;
use lock::{LockFiles, lock_directory};
use map::Memory;
pub use owner::give_to_folder;
pub use unreadable::read_around;
use unreadable::read_around_cached;

/// What a file is for; the label of its metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileKind {
    /// A segment of the log, or the hard state beside it.
    Log,
    /// The database, or one that is being received.
    Db,
    /// A marker file, or the reserve of disk space. It is mapped only while it is read or written.
    Auxiliary,
}

/// A file system.
pub trait Disk: Send + Sync + fmt::Debug {
    /// Creates a new, empty file with `reserve` bytes of address space.
    ///
    /// # Errors
    /// `Io`, also when the file exists.
    fn create(
        &self,
        path: &Path,
        kind: FileKind,
        reserve: u64,
    ) -> Result<Box<dyn Region>, StoreError>;

    /// Opens a file with at least `reserve` bytes of address space; `None`: the file does not
    /// exist. Drops the file from the page cache first, so that reads come from the disk.
    fn open(
        &self,
        path: &Path,
        kind: FileKind,
        reserve: u64,
    ) -> Result<Option<Box<dyn Region>>, StoreError>;

    /// As [`Disk::open`], but keeps the page cache. Only for files whose content is trusted only
    /// after a record proves that it was synced: after a successful sync the cache equals the disk.
    /// Reading hundreds of megabytes again would dominate the startup time.
    fn open_proven(
        &self,
        path: &Path,
        kind: FileKind,
        reserve: u64,
    ) -> Result<Option<Box<dyn Region>>, StoreError> {
        self.open(path, kind, reserve)
    }

    /// Names of the files in `dir`, sorted. Empty if `dir` does not exist.
    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError>;

    /// Whether the file `path` exists.
    fn exists(&self, path: &Path) -> Result<bool, StoreError> {
        let Some(name) = path.file_name() else { return Ok(false) };
        let names = self.list(&parent(path))?;
        Ok(names.iter().any(|entry| entry.as_str() == name.to_string_lossy()))
    }

    /// Creates `dir` and its parents durably, readable by the owner only.
    ///
    /// # Errors
    /// `Io`, or `Invalid` if `dir` exists and is not a directory.
    fn make_dir(&self, dir: &Path) -> Result<(), StoreError>;

    /// Renames a file, also to another directory of the same file system. Replaces an existing
    /// file. To make it durable, call [`Disk::sync_dir`] for the new directory and then for the old
    /// one: in the other order a crash could lose both names.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError>;

    /// As [`Disk::rename`], but never replaces a file.
    ///
    /// # Errors
    /// `Io`, with the kind `AlreadyExists` if `to` exists.
    fn rename_new(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        rename_if_absent(self, from, to)
    }

    /// Removes a file; maps of it stay valid. Durable after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> Result<(), StoreError>;

    /// Removes `dir` if it is empty. A failure is ignored.
    fn remove_empty_dir(&self, _dir: &Path) {}

    /// Makes created, renamed and removed names in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> Result<(), StoreError>;

    /// Free bytes on the file system of `dir`; `None`: unknown.
    fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// Total size of the file system of `dir`, if known.
    fn total_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// Preallocates `len` bytes of disk space for the file `path`. Its content is unspecified.
    ///
    /// # Errors
    /// `Io`; [`is_no_space`] tells whether the disk is too full for it.
    fn occupy(&self, path: &Path, len: u64) -> Result<(), StoreError> {
        let region = match self.open(path, FileKind::Auxiliary, len)? {
            Some(region) => region,
            None => self.create(path, FileKind::Auxiliary, len)?,
        };
        grow_with_zeros(&*region, len)
    }

    /// Takes an exclusive lock on the file `path`. Dropping the guard releases it.
    ///
    /// # Errors
    /// `Locked` if another process holds the lock, and `BeingRead` if it only reads the files.
    fn lock(&self, path: &Path) -> Result<Box<dyn Send + Sync>, StoreError>;

    /// As [`Disk::lock`], for the directory of a lock file, so that deleting the file admits nobody.
    /// Does nothing if the file system cannot lock directories.
    fn lock_parent(&self, _lock_file: &Path) -> Result<Box<dyn Send + Sync>, StoreError> {
        Ok(Box::new(()))
    }

    /// An anchored directory, or a file that is open in one, whose path now leads elsewhere or
    /// nowhere. A path that cannot be examined counts as unchanged. A deleted lock file is recreated
    /// and locked, and counts only if another writer has taken it first.
    fn displaced(&self) -> Option<PathBuf> {
        None
    }
}

/// Not atomic, so it relies on the directory's lock. A link followed by an unlink would be, but a
/// crash between the two would leave both names.
fn rename_if_absent<D: Disk + ?Sized>(disk: &D, from: &Path, to: &Path) -> Result<(), StoreError> {
    if disk.exists(to)? {
        let exists = std::io::ErrorKind::AlreadyExists.into();
        return Err(StoreError::io("rename to", to.display().to_string())(exists));
    }
    disk.rename(from, to)
}

/// One open file.
pub trait Region: Send + Sync + fmt::Debug {
    /// File name, for messages.
    fn name(&self) -> &str;

    /// Length in bytes.
    fn len(&self) -> u64;

    /// Is it empty?
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Writes all of `bytes` at `offset` and extends the file if they reach beyond its end.
    ///
    /// # Errors
    /// `Io`. The first sectors of `bytes` may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), StoreError>;

    /// Reads through the page cache instead of the map. Unreadable sectors cause no error: they are
    /// filled with bytes that fail any checksum (`unreadable.rs`).
    ///
    /// # Errors
    /// `Io`, also at the end of the file.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), StoreError>;

    /// Reads from the disk, bypassing the page cache. Returns `false` if the file system does not
    /// support that, so the bytes may be cached. Unreadable sectors are handled as in
    /// [`Region::read_at`].
    ///
    /// # Errors
    /// `Io`, also at the end of the file.
    fn read_disk(&self, offset: u64, into: &mut [u8]) -> Result<bool, StoreError>;

    /// Makes a range durable with one `msync`.
    ///
    /// # Errors
    /// `Io`; then the process must exit, and no write to this file may be trusted.
    fn sync(&self, offset: u64, len: u64) -> Result<(), StoreError>;

    /// Makes the whole file and its length durable. Needed after the file grew.
    ///
    /// # Errors
    /// As for `sync`.
    fn sync_all(&self) -> Result<(), StoreError>;

    /// Extends the file to `len` with blocks that are allocated but not written, and read as zeros. That
    /// takes no time, but the first sync of each block must also write metadata. The new length is durable
    /// after [`Region::sync_all`]. `false`: the file system is unsuitable, and the file is unchanged.
    ///
    /// # Errors
    /// `Io`. The file may have grown by a part.
    fn allocate(&self, _len: u64) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Truncates the file, or extends it with a hole.
    fn set_len(&self, len: u64) -> Result<(), StoreError>;

    /// Whether this range can be read through the map without raising SIGBUS.
    fn is_readable(&self, offset: u64, len: u64) -> bool {
        self.memory().is_readable(offset, len)
    }

    /// Whether this range can be read without waiting for the disk. The result is only a hint.
    fn is_cached(&self, offset: u64, len: usize) -> bool {
        self.memory().is_cached(offset, len)
    }

    /// Starts to read this range into the page cache. A page fault would read its surroundings too.
    fn request(&self, offset: u64, len: usize) {
        self.memory().request(offset, len);
    }

    /// The map of the file.
    fn memory(&self) -> &Arc<Memory>;
}

/// Extends `region` to `len` by writing zeros, and makes them durable. The file system then has
/// allocated all blocks, so a later sync of this range need not wait for its metadata.
pub fn grow_with_zeros(region: &dyn Region, len: u64) -> Result<(), StoreError> {
    const CHUNK: u64 = 1 << 20;
    let mut at = region.len();
    let zeros = vec![0; usize::try_from(len.saturating_sub(at).min(CHUNK)).expect("it is small")];
    while at < len {
        let step = usize::try_from(len - at).map_or(zeros.len(), |left| left.min(zeros.len()));
        region.write_at(at, &zeros[..step])?;
        at += step as u64;
    }
    region.sync_all()
}

/// Returns `written`, the result of a write that extended `region`. If the write failed because the
/// disk is full, first truncates the file back to its `old` length.
pub fn undo_growth_if_full<T>(
    region: &dyn Region,
    old: u64,
    written: Result<T, StoreError>,
) -> Result<T, StoreError> {
    if written.as_ref().is_err_and(is_no_space) {
        region.set_len(old)?;
    }
    written
}

/// Callbacks for every sync and every map, used for metrics.
pub trait Observer: Send + Sync + fmt::Debug {
    /// A range was made durable.
    fn synced(&self, kind: FileKind, bytes: u64, took: Duration);
    /// A sync failed; the process is about to end.
    fn sync_failed(&self, kind: FileKind);
    /// A file was mapped with `bytes` of address space.
    fn mapped(&self, kind: FileKind, bytes: u64);
    /// A map was released.
    fn unmapped(&self, kind: FileKind, bytes: u64);
}

/// The file system of this machine.
#[derive(Clone, Debug)]
pub struct LinuxDisk {
    anchors: Arc<Anchors>,
    locks: Arc<LockFiles>,
    observer: Option<Arc<dyn Observer>>,
}

impl LinuxDisk {
    /// The file system; `observer` is called for every sync and every map.
    #[must_use]
    pub fn new(observer: Option<Arc<dyn Observer>>) -> Self {
        Self { anchors: Arc::default(), locks: Arc::default(), observer }
    }

    /// As [`LinuxDisk::new`], but opens the existing directories `dirs` once. Every operation on a
    /// path in or below one of them reaches that directory, wherever the path leads later.
    pub fn anchored(
        observer: Option<Arc<dyn Observer>>,
        dirs: &[&Path],
    ) -> Result<Self, StoreError> {
        let mut anchors = Anchors::default();
        for dir in dirs {
            anchors.add(dir).map_err(StoreError::io("open", dir.display().to_string()))?;
        }
        Ok(Self { anchors: Arc::new(anchors), locks: Arc::default(), observer })
    }

    fn open_file(&self, path: &Path) -> Result<Option<Arc<File>>, StoreError> {
        match self.anchors.open_file(path, OFlags::empty()) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::io("open", path.display().to_string())(error)),
        }
    }

    fn region(
        &self,
        path: &Path,
        kind: FileKind,
        reserve: u64,
        file: Arc<File>,
    ) -> Result<Box<dyn Region>, StoreError> {
        let name = path.display().to_string();
        let len = file.metadata().map_err(StoreError::io("stat", &name))?.len();
        let reserve = reserve.max(len).max(4096);
        let memory =
            Memory::of_file(&file, reserve, &name).map_err(StoreError::io("mmap", &name))?;
        if let Some(observer) = &self.observer {
            observer.mapped(kind, reserve);
        }
        Ok(Box::new(LinuxRegion {
            name,
            kind,
            file,
            len: AtomicU64::new(len),
            allocated_from: AtomicU64::new(u64::MAX),
            memory: Arc::new(memory),
            reserve,
            direct: OnceLock::new(),
            observer: self.observer.clone(),
        }))
    }
}

/// Whether this is how a read-only file system, such as squashfs or erofs, rejects a sync.
fn cannot_sync(error: &std::io::Error) -> bool {
    [libc::EINVAL, libc::EROFS].map(Some).contains(&error.raw_os_error())
}

/// Whether this is how NFS, some FUSE file systems and sandboxes reject the flags of a rename.
fn lacks_rename_flags(error: &std::io::Error) -> bool {
    let codes = [libc::EINVAL, libc::ENOSYS, libc::ENOTSUP, libc::EPERM];
    codes.map(Some).contains(&error.raw_os_error())
}

impl Disk for LinuxDisk {
    fn create(
        &self,
        path: &Path,
        kind: FileKind,
        reserve: u64,
    ) -> Result<Box<dyn Region>, StoreError> {
        let file = self
            .anchors
            .open_file(path, OFlags::CREATE | OFlags::EXCL)
            .map_err(StoreError::io("create", path.display().to_string()))?;
        self.region(path, kind, reserve, file)
    }

    fn open(
        &self,
        path: &Path,
        kind: FileKind,
        reserve: u64,
    ) -> Result<Option<Box<dyn Region>>, StoreError> {
        let Some(file) = self.open_file(path)? else { return Ok(None) };
        // After a failed sync the kernel marks the pages clean, although the disk never got them.
        // An earlier process may have left such pages in the cache.
        drop_cache(&file, 0, 0).map_err(StoreError::io("fadvise", path.display().to_string()))?;
        self.region(path, kind, reserve, file).map(Some)
    }

    fn open_proven(
        &self,
        path: &Path,
        kind: FileKind,
        reserve: u64,
    ) -> Result<Option<Box<dyn Region>>, StoreError> {
        let file = self.open_file(path)?;
        file.map(|file| self.region(path, kind, reserve, file)).transpose()
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError> {
        match self.anchors.list(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(StoreError::io("list", dir.display().to_string())),
        }
    }

    fn make_dir(&self, dir: &Path) -> Result<(), StoreError> {
        let above = parent(dir);
        if self.anchors.is_dir(dir) {
            // A process that was killed may have created `dir` without syncing its parent. If the
            // parent cannot even be opened, this program did not create `dir` in it.
            return match self.anchors.open_dir(&above).map(|_| self.sync_dir(&above)) {
                // The same holds if the parent is on a read-only file system, such as a container
                // image. `dir` is then a separate volume.
                Ok(Err(StoreError::Io { source, .. })) if cannot_sync(&source) => Ok(()),
                Ok(synced) => synced,
                Err(_) => Ok(()),
            };
        }
        if self.anchors.exists(dir) {
            return Err(StoreError::Invalid {
                file: dir.display().to_string(),
                why: "is a file, but a directory is required; move it away or use another path"
                    .into(),
            });
        }
        if !self.anchors.is_dir(&above) {
            self.make_dir(&above)?;
        }
        match self.anchors.make_dir(dir) {
            // Another process has just created it. The lock decides which of the two uses it.
            Err(_) if self.anchors.is_dir(dir) => {}
            made => made.map_err(StoreError::io("mkdir", dir.display().to_string()))?,
        }
        self.sync_dir(&above)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        self.anchors
            .rename(from, to, RenameFlags::empty())
            .map_err(StoreError::io("rename", from.display().to_string()))
    }

    fn rename_new(&self, from: &Path, to: &Path) -> Result<(), StoreError> {
        match self.anchors.rename(from, to, RenameFlags::NOREPLACE) {
            Err(error) if lacks_rename_flags(&error) => rename_if_absent(self, from, to),
            renamed => renamed.map_err(StoreError::io("rename to", to.display().to_string())),
        }
    }

    fn remove(&self, path: &Path) -> Result<(), StoreError> {
        self.anchors.remove(path).map_err(StoreError::io("unlink", path.display().to_string()))
    }

    fn remove_empty_dir(&self, dir: &Path) {
        self.anchors.remove_empty_dir(dir);
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), StoreError> {
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        self.anchors
            .open_dir(dir)
            .and_then(|dir| dir.sync_all())
            .map_err(StoreError::io("fsync", dir.display().to_string()))
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        let found = rustix::fs::fstatvfs(self.anchors.open_dir(dir).ok()?).ok()?;
        found.f_bavail.checked_mul(found.f_frsize)
    }

    fn total_bytes(&self, dir: &Path) -> Option<u64> {
        let found = rustix::fs::fstatvfs(self.anchors.open_dir(dir).ok()?).ok()?;
        found.f_blocks.checked_mul(found.f_frsize)
    }

    /// The file system allocates the blocks without writing them, if it can.
    fn occupy(&self, path: &Path, len: u64) -> Result<(), StoreError> {
        let failed = |action| StoreError::io(action, path.display().to_string());
        let file = self.anchors.open_file(path, OFlags::CREATE).map_err(failed("create"))?;
        if !allocate(&file, len).map_err(failed("fallocate"))? {
            let zeros = vec![0; 1 << 20];
            for at in (0..len).step_by(zeros.len()) {
                let left = usize::try_from(len - at).map_or(zeros.len(), |n| n.min(zeros.len()));
                file.write_all_at(&zeros[..left], at).map_err(failed("pwrite"))?;
            }
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn Send + Sync>, StoreError> {
        Ok(Box::new(self.locks.acquire(&self.anchors, path)?))
    }

    fn lock_parent(&self, lock_file: &Path) -> Result<Box<dyn Send + Sync>, StoreError> {
        lock_directory(self.anchors.open_dir(&parent(lock_file)), lock_file, File::try_lock)
    }

    fn displaced(&self) -> Option<PathBuf> {
        self.anchors.displaced().or_else(|| self.locks.renew(&self.anchors))
    }
}

/// The absolute path of an existing file, without symbolic links.
pub fn resolve(path: &Path) -> Result<PathBuf, StoreError> {
    path.canonicalize().map_err(StoreError::io("resolve", path.display().to_string()))
}

/// Whether both paths lead to one existing file, also through a hard link or a bind mount.
#[must_use]
pub fn is_same_file(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| path.metadata().map(|it| (it.dev(), it.ino())).ok();
    id(a).is_some() && id(a) == id(b)
}

/// A file next to `path` that belongs to it: its name, a dot and `extension`.
#[must_use]
pub fn beside(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(extension);
    name.into()
}

/// The directory of a path, `.` for a bare name.
#[must_use]
pub fn parent(path: &Path) -> PathBuf {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir.to_owned(),
        _ => PathBuf::from("."),
    }
}

#[derive(Debug)]
struct LinuxRegion {
    name: String,
    kind: FileKind,
    /// Shared with `memory`, so that a region takes one file descriptor.
    file: Arc<File>,
    len: AtomicU64,
    /// From this offset on, a write may be the first of its blocks, and so creates their folios.
    allocated_from: AtomicU64,
    memory: Arc<Memory>,
    reserve: u64,
    observer: Option<Arc<dyn Observer>>,
    /// The same file opened with `O_DIRECT` on first use; `None`: the file system refuses that.
    direct: OnceLock<Option<File>>,
}

/// Alignment of `O_DIRECT` reads, in memory and in the file.
const SECTORS: usize = 4096;

/// Reads the sectors that hold the range; `None`: the file system refuses `O_DIRECT` after all.
fn read_sectors(file: &File, offset: u64, into: &mut [u8]) -> std::io::Result<Option<()>> {
    let ahead = usize::try_from(offset % SECTORS as u64).map_err(std::io::Error::other)?;
    let wanted = ahead + into.len();
    let len = wanted.next_multiple_of(SECTORS);
    let mut unaligned = vec![0; len + SECTORS];
    let start = unaligned.as_ptr().align_offset(SECTORS);
    let Some(buffer) = unaligned.get_mut(start..start.saturating_add(len)) else { return Ok(None) };
    let from = offset - ahead as u64;
    let mut have = 0;
    while have < wanted {
        let Some(rest) = buffer.get_mut(have..) else { break };
        match file.read_at(rest, from + have as u64) {
            // A partial sector is the end of the file.
            Ok(got) if got == 0 || got % SECTORS != 0 => {
                have += got;
                break;
            }
            Ok(got) => have += got,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == std::io::ErrorKind::InvalidInput => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    let found = buffer.get(ahead..wanted).filter(|_| have >= wanted);
    into.copy_from_slice(found.ok_or(std::io::ErrorKind::UnexpectedEof)?);
    Ok(Some(()))
}

/// Implements [`Region::read_at`] for a real file.
pub(crate) fn read_file_at(file: &File, offset: u64, into: &mut [u8]) -> std::io::Result<()> {
    let cached = |offset, into: &mut [u8]| file.read_exact_at(into, offset);
    let direct = |offset, into: &mut [u8]| {
        open_direct(file).map_or(Ok(None), |direct| read_sectors(&direct, offset, into))
    };
    read_around_cached(offset, into, cached, direct)
}

impl LinuxRegion {
    fn measured(
        &self,
        bytes: u64,
        sync: impl FnOnce() -> std::io::Result<()>,
    ) -> Result<(), StoreError> {
        let start = Instant::now();
        if let Err(error) = sync() {
            if let Some(observer) = &self.observer {
                observer.sync_failed(self.kind);
            }
            return Err(StoreError::io("msync", &self.name)(error));
        }
        if let Some(observer) = &self.observer {
            observer.synced(self.kind, bytes, start.elapsed());
        }
        Ok(())
    }
}

impl Drop for LinuxRegion {
    fn drop(&mut self) {
        if let Some(observer) = &self.observer {
            observer.unmapped(self.kind, self.reserve);
        }
    }
}

/// Maximum size of a write that extends a file, which determines its folio size in the page cache.
const FOLIO: u64 = 16 << 10;

/// How many of `len` bytes to write at once, at offset `at` of a file whose written part ends at `end`.
///
/// Writes beyond the end of a file create new folios in the page cache, and the kernel makes them
/// as long as the write. Later it checks every block of a folio whenever one page of it is written
/// or synced. A page in a long folio costs ten times as much as one in a short folio.
fn piece(at: u64, len: usize, end: u64) -> usize {
    let old = end.saturating_sub(at);
    let most = if old > 0 { old } else { FOLIO - at % FOLIO };
    usize::try_from(most).map_or(len, |most| most.min(len))
}

impl Region for LinuxRegion {
    fn name(&self) -> &str {
        &self.name
    }

    fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), StoreError> {
        let (mut at, mut left) = (offset, bytes);
        while !left.is_empty() {
            let end = self.len().min(self.allocated_from.load(Ordering::Relaxed));
            let (piece, others) = left.split_at(piece(at, left.len(), end));
            self.file.write_all_at(piece, at).map_err(StoreError::io("pwrite", &self.name))?;
            at += piece.len() as u64;
            left = others;
        }
        self.len.fetch_max(at, Ordering::AcqRel);
        Ok(())
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), StoreError> {
        read_file_at(&self.file, offset, into).map_err(StoreError::io("pread", &self.name))
    }

    fn read_disk(&self, offset: u64, into: &mut [u8]) -> Result<bool, StoreError> {
        // A log may have thousands of segments, so they do not keep the second descriptor.
        let direct = if self.kind == FileKind::Log { &OnceLock::new() } else { &self.direct };
        if let Some(direct) = direct.get_or_init(|| open_direct(&self.file)) {
            let is_direct = Cell::new(true);
            let read = |offset, into: &mut [u8]| {
                let read = read_sectors(direct, offset, into)?;
                is_direct.set(is_direct.get() && read.is_some());
                Ok(())
            };
            read_around(offset, into, read).map_err(StoreError::io("direct read", &self.name))?;
            if is_direct.get() {
                return Ok(true);
            }
        }
        // Fallback: drop the range from the page cache. That works for clean pages that are not
        // mapped by any process.
        drop_cache(&self.file, offset, into.len() as u64)
            .map_err(StoreError::io("fadvise", &self.name))?;
        self.read_at(offset, into).map(|()| false)
    }

    fn sync(&self, offset: u64, len: u64) -> Result<(), StoreError> {
        self.measured(len, || self.memory.flush(offset, len))
    }

    fn sync_all(&self) -> Result<(), StoreError> {
        // `msync` does not cover the length of the file, so this is an fsync.
        let len = self.len();
        self.measured(len, || self.file.sync_all())
    }

    fn allocate(&self, len: u64) -> Result<bool, StoreError> {
        let old = self.len();
        let is_allocated = old < len
            && allocate_range(&self.file, old, len - old)
                .map_err(StoreError::io("fallocate", &self.name))?;
        if is_allocated {
            self.allocated_from.fetch_min(old, Ordering::Relaxed);
            self.len.fetch_max(len, Ordering::AcqRel);
        }
        Ok(is_allocated)
    }

    fn set_len(&self, len: u64) -> Result<(), StoreError> {
        self.file.set_len(len).map_err(StoreError::io("ftruncate", &self.name))?;
        self.len.store(len, Ordering::Release);
        Ok(())
    }

    fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_makes_a_file_longer_is_written_a_folio_at_a_time() {
        assert_eq!(piece(0, 1 << 20, 0), 16 << 10);
        assert_eq!(piece(100, 1 << 20, 100), (16 << 10) - 100, "up to the next folio");
        assert_eq!(piece(8192, 1 << 20, 12_288), 4096, "up to the end");
        assert_eq!(piece(12_288, 1 << 20, 12_288), 4096, "and then to the next folio");
        assert_eq!(piece(0, 1 << 20, 4 << 20), 1 << 20, "what is there has its folios");
        assert_eq!(piece(1 << 20, 300, 0), 300);
    }
}
