//! How much of the mapped files is in memory, according to the kernel.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The pages that one read of `pagemap` covers.
const WINDOW: u64 = 512;
/// Of a larger map, about this many windows are sampled.
const WINDOWS_MAX: u64 = 1024;

/// Resident bytes of all maps of this process whose file is `path` or lies below it. 0 without `/proc`,
/// as on macOS.
///
/// `/proc/self/smaps` has these sums, but the kernel locks each map while it adds up its pages. In a
/// large store that can stall `mmap` and `msync` for a noticeable time.
#[must_use]
pub fn resident_bytes(path: &Path) -> u64 {
    let Ok(path) = fs::canonicalize(path) else { return 0 };
    let Ok(maps) = fs::read_to_string("/proc/self/maps") else { return 0 };
    let Ok(pagemap) = File::open("/proc/self/pagemap") else { return 0 };
    let page = rustix::param::page_size() as u64;
    let pages_of = |line: &str| {
        let file =
            Some(Path::new(line.get(line.find('/')?..)?)).filter(|it| it.starts_with(&path))?;
        // The start, the end, the permissions, and the offset in the file.
        let mut fields = line.split(' ');
        let ((start, end), offset) = (fields.next()?.split_once('-')?, fields.nth(1)?);
        let [start, end, offset] = [start, end, offset].map(|it| u64::from_str_radix(it, 16).ok());
        let len = (end? - start?).min(fs::metadata(file).ok()?.len().saturating_sub(offset?));
        present_pages(&pagemap, start? / page, len.div_ceil(page))
    };
    maps.lines().filter_map(pages_of).sum::<u64>() * page
}

/// How many of the `count` pages from `first` on are in memory. See proc_pid_pagemap(5).
fn present_pages(pagemap: &File, first: u64, count: u64) -> Option<u64> {
    let stride = WINDOW.max(count / WINDOWS_MAX);
    let (mut entries, mut present) = (Vec::new(), 0);
    for at in (0..count).step_by(usize::try_from(stride).ok()?) {
        let (sampled, covered) = (WINDOW.min(count - at), stride.min(count - at));
        entries.resize(usize::try_from(sampled).ok()?, [0; 8]);
        pagemap.read_exact_at(entries.as_flattened_mut(), (first + at) * 8).ok()?;
        let found: u64 = entries.iter().map(|entry| u64::from_le_bytes(*entry) >> 63).sum();
        present += found * covered / sampled;
    }
    Some(present)
}

/// The page faults of this process that waited for a disk. 0 without `/proc`, as on macOS.
#[must_use]
pub fn major_faults() -> u64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Field 12 of proc_pid_stat(5). Field 2 is a name in parentheses, which may have any characters.
    let field = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(9));
    field.and_then(|it| it.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::disk::map::AppendMap;
    use crate::disk::{Disk, FileKind, LinuxDisk, grow_with_zeros};

    #[test]
    #[cfg_attr(miri, ignore = "a real file")]
    fn a_large_map_is_sampled() {
        let (pagemap, count) = (tempfile::tempfile().unwrap(), 3 * WINDOW * WINDOWS_MAX);
        pagemap.set_len(count * 8).unwrap();
        let quarter = (1_u64 << 63).to_le_bytes().repeat(usize::try_from(count / 4).unwrap());
        pagemap.write_all_at(&quarter, count * 4).unwrap();
        assert_eq!(present_pages(&pagemap, 0, count), Some(count / 4));
    }

    #[test]
    #[cfg_attr(miri, ignore = "a real file")]
    fn pages_that_were_read_are_resident() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let disk = LinuxDisk::new(None);
        let region = disk.create(&path, FileKind::Log, 1 << 20).unwrap();
        grow_with_zeros(&*region, 1 << 20).unwrap();
        let map = AppendMap::sealed(region);
        assert!(map.bytes(0, 1 << 20).unwrap().iter().all(|byte| *byte == 0));
        assert_eq!(resident_bytes(&path), 1 << 20);
        assert_eq!(resident_bytes(dir.path()), 1 << 20, "the directory holds the file");
        drop(map);
        assert_eq!(resident_bytes(&path), 0);
    }
}
