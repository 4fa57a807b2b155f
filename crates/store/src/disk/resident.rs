//! How much of the mapped files is in memory, according to the kernel.

use std::fs;
use std::path::Path;

/// Resident bytes of all maps of this process whose file is `path` or lies below it. Reads
/// `/proc/self/smaps`, which is slow: do not call it on a hot path. 0 without that file, as on macOS.
#[must_use]
pub fn resident_bytes(path: &Path) -> u64 {
    let Ok(path) = fs::canonicalize(path) else { return 0 };
    let Ok(maps) = fs::read_to_string("/proc/self/smaps") else { return 0 };
    let (mut ours, mut kibibytes) = (false, 0_u64);
    for line in maps.lines() {
        if let Some(size) = line.strip_prefix("Rss:") {
            let size = size.trim().trim_end_matches(" kB").parse().unwrap_or(0);
            kibibytes += if ours { size } else { 0 };
        } else if let Some(at) = line.find('/')
            && line.split_ascii_whitespace().next().is_some_and(|range| range.contains('-'))
        {
            ours = line.get(at..).is_some_and(|file| Path::new(file).starts_with(&path));
        } else if line.split_ascii_whitespace().next().is_some_and(|word| word.contains('-')) {
            ours = false; // a map without a file
        }
    }
    kibibytes * 1024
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
