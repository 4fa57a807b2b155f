//! The file and memory operations that differ between Linux and macOS.
//!
//! Apple silicon has 16 KiB pages, and Linux on arm64 up to 64 KiB. No code here depends on that:
//! `memmap2` aligns each range to the system's pages, and the store writes only with `pwrite`.
//! A bad sector fails a whole page, however: see `disk/unreadable.rs`.

// Miri has no maps of files.
#![cfg_attr(miri, allow(dead_code, unused_imports, reason = "the maps are replaced"))]

pub(crate) use os::{
    UNREADABLE, allocate, allocate_range, drop_cache, exclude_from_dumps, flush, is_readable,
    open_direct, thread_id,
};

#[cfg(target_os = "linux")]
mod os {
    use std::fs::{File, OpenOptions};
    use std::io;
    use std::num::NonZeroU64;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::OpenOptionsExt;

    use memmap2::{Advice, MmapRaw};
    use rustix::fs::{AtFlags, FallocateFlags, FsWord, OFlags, StatxFlags};
    use rustix::io::{Errno, retry_on_intr};

    /// The errors of a bad sector. EIO: most disks. ENODATA: medium errors of newer kernels. EILSEQ:
    /// protection information. EFAULT: a mapped page. EBADMSG and EUCLEAN: checksums of the file
    /// system itself.
    pub(crate) const UNREADABLE: &[i32] =
        &[libc::EIO, libc::ENODATA, libc::EILSEQ, libc::EFAULT, libc::EBADMSG, libc::EUCLEAN];

    pub(crate) fn thread_id() -> u32 {
        rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned()
    }

    /// Drops the clean, unmapped pages of a range from the page cache. A `len` of 0 means all.
    pub(crate) fn drop_cache(file: &File, offset: u64, len: u64) -> io::Result<()> {
        Ok(rustix::fs::fadvise(file, offset, NonZeroU64::new(len), rustix::fs::Advice::DontNeed)?)
    }

    /// Allocates `len` bytes without writing them. `false`: the file system cannot do that.
    pub(crate) fn allocate(file: &File, len: u64) -> io::Result<bool> {
        match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(true),
            Err(Errno::OPNOTSUPP) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Allocates blocks that read as zeros, and extends the file to cover them. `false`: nothing was done,
    /// because the file system would not guarantee space for later writes. ZFS, for example, reports success
    /// without reserving any.
    pub(crate) fn allocate_range(file: &File, offset: u64, len: u64) -> io::Result<bool> {
        const EXT4: FsWord = 0xef53;
        const XFS: FsWord = 0x5846_5342;
        if !rustix::fs::fstatfs(file).is_ok_and(|found| [EXT4, XFS].contains(&found.f_type)) {
            return Ok(false);
        }
        match retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), offset, len)) {
            Ok(()) => Ok(true),
            // ext2 and ext3 have the magic number of ext4.
            Err(Errno::OPNOTSUPP) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Reopens the file with `O_DIRECT`, by descriptor because it may have been renamed or removed.
    /// Returns `None` if the file system rejects or ignores the flag.
    pub(crate) fn open_direct(file: &File) -> Option<File> {
        if !reads_directly(file) {
            return None;
        }
        OpenOptions::new()
            .read(true)
            .custom_flags(OFlags::DIRECT.bits().cast_signed())
            .open(format!("/proc/self/fd/{}", file.as_raw_fd()))
            .ok()
    }

    /// ext4 accepts but ignores `O_DIRECT` with `data=journal`, encryption or fs-verity. Since Linux
    /// 6.1, statx(2) reports an alignment of 0 in these cases.
    fn reads_directly(file: &File) -> bool {
        let wanted = StatxFlags::DIOALIGN;
        rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, wanted).map_or(true, |found| {
            found.stx_mask & wanted.bits() == 0 || found.stx_dio_offset_align > 0
        })
    }

    pub(crate) fn exclude_from_dumps(map: &MmapRaw) -> io::Result<()> {
        map.advise(Advice::DontDump)
    }

    /// Makes a range of a mapped file durable.
    #[inline]
    pub(crate) fn flush(map: &MmapRaw, _: &File, offset: usize, len: usize) -> io::Result<()> {
        map.flush_range(offset, len)
    }

    /// Brings the pages into memory. `false`: reading one of them would raise SIGBUS.
    #[inline]
    pub(crate) fn is_readable(map: &MmapRaw, _: &File, offset: usize, len: usize) -> bool {
        // Kernels before 5.14 do not support this advice and return a different error.
        let advised = map.advise_range(Advice::PopulateRead, offset, len);
        let lost = [libc::EFAULT, libc::EHWPOISON];
        advised.err().and_then(|error| error.raw_os_error()).is_none_or(|e| !lost.contains(&e))
    }
}

#[cfg(target_os = "macos")]
mod os {
    use std::fs::File;
    use std::io;
    use std::os::unix::fs::FileExt;

    use memmap2::MmapRaw;
    use rustix::fs::FallocateFlags;
    use rustix::io::Errno;

    pub(crate) const UNREADABLE: &[i32] = &[libc::EIO, libc::EFAULT];

    /// macOS has no `/proc` in which an ID could be looked up.
    pub(crate) fn thread_id() -> u32 {
        0
    }

    /// macOS has no `posix_fadvise`, so reads may come from the cache.
    pub(crate) fn drop_cache(_: &File, _offset: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }

    /// rustix calls `F_PREALLOCATE`, which adds to the blocks that the file already has, and then
    /// sets the length. So a file of this length is complete, and any other starts from nothing.
    pub(crate) fn allocate(file: &File, len: u64) -> io::Result<bool> {
        if file.metadata()?.len() >= len {
            return Ok(true);
        }
        file.set_len(0)?;
        match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(true),
            Err(Errno::NOTSUP | Errno::OPNOTSUPP) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// APFS is a copy-on-write file system.
    pub(crate) fn allocate_range(_: &File, _offset: u64, _len: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// macOS has no `O_DIRECT`, and `F_NOCACHE` does not promise to bypass pages that are cached.
    pub(crate) fn open_direct(_: &File) -> Option<File> {
        None
    }

    /// macOS has no `MADV_DONTDUMP`.
    pub(crate) fn exclude_from_dumps(_: &MmapRaw) -> io::Result<()> {
        Ok(())
    }

    /// `msync` and `fsync` leave the data in the drive's cache, and only `F_FULLFSYNC` flushes that.
    /// `File::sync_all` uses it too, so all other syncs need no change.
    pub(crate) fn flush(map: &MmapRaw, file: &File, offset: usize, len: usize) -> io::Result<()> {
        // This kernel rejects an empty range.
        if len > 0 {
            map.flush_range(offset, len)?;
        }
        file.sync_all()
    }

    /// macOS has no `MADV_POPULATE_READ`. `pread` fills the same cache, and reports errors.
    pub(crate) fn is_readable(_: &MmapRaw, file: &File, offset: usize, len: usize) -> bool {
        const PIECE: usize = 1 << 20;
        let mut buffer = vec![0; len.min(PIECE)];
        (0..len).step_by(PIECE).all(|at| {
            let piece = &mut buffer[..PIECE.min(len - at)];
            file.read_exact_at(piece, (offset + at) as u64).is_ok()
        })
    }
}
