//! Treats unreadable sectors as corruption, like bytes with a wrong checksum.
//!
//! A bad sector fails every read, with one of several error codes. Callers already detect and
//! handle corruption through checksums. So instead of failing, a read fills the bad sector with
//! bytes that match no checksum, and returns the surrounding data intact.

use std::io;

use crate::platform::UNREADABLE;

/// The unit of data loss. No disk has larger sectors.
const SECTOR: usize = 4096;
/// The filler for unreadable bytes. Zeros would mean "never written".
const LOST: u8 = 0xee;

/// Does the error mean that the disk, or the file system, cannot deliver these bytes?
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| UNREADABLE.contains(&code))
}

/// Fills `into` from `offset` by calling `read`. Unreadable sectors are replaced with filler bytes.
///
/// # Errors
/// All other errors of `read`.
pub fn read_around(
    offset: u64,
    into: &mut [u8],
    read: impl Fn(u64, &mut [u8]) -> io::Result<()>,
) -> io::Result<()> {
    match read(offset, into) {
        Err(error) if is_unreadable(&error) => {}
        done => return done,
    }
    let (mut at, mut left) = (offset, into);
    while !left.is_empty() {
        let within = usize::try_from(at % SECTOR as u64).map_err(io::Error::other)?;
        let (sector, rest) = left.split_at_mut(left.len().min(SECTOR - within));
        match read(at, sector) {
            Err(error) if is_unreadable(&error) => sector.fill(LOST),
            done => done?,
        }
        at += sector.len() as u64;
        left = rest;
    }
    Ok(())
}

/// Like [`read_around`], for reads through the page cache.
///
/// One bad sector fails its whole page of the cache. With 16 KiB pages, that is all four slots of
/// `hard.state`. Bytes that `cached` cannot deliver are therefore read with `direct`, which bypasses
/// the cache, or returns `None` if the file system does not support that.
pub(crate) fn read_around_cached(
    offset: u64,
    into: &mut [u8],
    cached: impl Fn(u64, &mut [u8]) -> io::Result<()>,
    direct: impl Fn(u64, &mut [u8]) -> io::Result<Option<()>>,
) -> io::Result<()> {
    read_around(offset, into, |offset, into| match cached(offset, into) {
        Err(error) if is_unreadable(&error) => direct(offset, into)?.ok_or(error),
        done => done,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_sector_does_not_hide_the_rest_of_a_large_page() {
        let read = |bad: std::ops::Range<usize>, offset: u64, into: &mut [u8]| {
            let at = usize::try_from(offset).unwrap();
            if at < bad.end && at + into.len() > bad.start {
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            into.fill(1);
            Ok(())
        };
        let cached = |offset, into: &mut [u8]| read(0..4 * SECTOR, offset, into);
        let direct = |offset, into: &mut [u8]| read(SECTOR..2 * SECTOR, offset, into).map(Some);
        let mut found = vec![0; 5 * SECTOR];
        read_around_cached(0, &mut found, cached, direct).unwrap();
        assert_eq!(found, [1, LOST, 1, 1, 1].map(|byte| vec![byte; SECTOR]).concat());
        // Without direct reads, the whole page is lost.
        read_around_cached(0, &mut found, cached, |_, _| Ok(None)).unwrap();
        assert_eq!(found, [LOST, LOST, LOST, LOST, 1].map(|byte| vec![byte; SECTOR]).concat());
    }

    #[test]
    fn only_the_bad_sectors_are_lost_whatever_the_disk_calls_them() {
        let file: Vec<u8> = (0..5 * SECTOR).map(|at| u8::try_from(at % 199).unwrap()).collect();
        for &code in UNREADABLE {
            let bad = 2 * SECTOR..3 * SECTOR;
            let read = |offset: u64, into: &mut [u8]| {
                let at = usize::try_from(offset).unwrap();
                if at < bad.end && at + into.len() > bad.start {
                    return Err(io::Error::from_raw_os_error(code));
                }
                into.copy_from_slice(&file[at..at + into.len()]);
                Ok(())
            };
            let mut found = vec![0; 4 * SECTOR];
            read_around(100, &mut found, read).unwrap();
            let (start, end) = (bad.start - 100, bad.end - 100);
            assert_eq!(found[..start], file[100..bad.start]);
            assert!(found[start..end].iter().all(|byte| *byte == LOST));
            assert_eq!(found[end..], file[bad.end..4 * SECTOR + 100]);
        }
        let refused = |_: u64, _: &mut [u8]| Err(io::ErrorKind::PermissionDenied.into());
        read_around(0, &mut [0], refused).unwrap_err();
    }
}
