//! Unmaps large files in steps.
//!
//! Unmapping a hundred megabytes at once, or deleting the blocks of such a file, takes the kernel
//! some ten milliseconds. Meanwhile this process cannot change its maps and no process can change
//! files of that file system: writes to the log would wait until an old database is gone.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

/// Bytes that are unmapped or truncated at a time.
const PIECE: usize = 2 << 20;

/// Unmaps the first `mapped` bytes of `file` by calling `unmap(offset, len)` for each piece. No
/// reader may use the map any more. If the file has been unlinked, truncates it in steps as well.
/// Errors need no handling: the kernel then does the rest at once, when the map and the file are
/// closed.
pub(crate) fn unmap_in_steps(
    file: &File,
    mapped: usize,
    unmap: impl Fn(usize, usize) -> io::Result<()>,
) -> io::Result<()> {
    let data = file.metadata()?;
    let len = usize::try_from(data.len()).map_or(mapped, |len| len.min(mapped));
    for at in (0..len).step_by(PIECE) {
        unmap(at, PIECE.min(len - at))?;
    }
    if data.nlink() == 0 {
        // No other process reads the file: a file is mapped once, and the database of a running
        // node is locked. A file that was opened read-only cannot be truncated; the kernel frees it
        // when it is closed.
        for piece in (1..data.len().div_ceil(PIECE as u64)).rev() {
            file.set_len(piece * PIECE as u64)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn a_file_without_a_name_is_cut_and_one_with_a_name_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = File::create(&path).unwrap();
        let len = 3 * PIECE + 5;
        file.set_len(len as u64).unwrap();
        let seen = RefCell::new(Vec::new());
        let unmap = |at, len| {
            seen.borrow_mut().push((at, len));
            Ok(())
        };
        unmap_in_steps(&file, 4 * len, unmap).unwrap();
        let pieces = [(0, PIECE), (PIECE, PIECE), (2 * PIECE, PIECE), (3 * PIECE, 5)];
        assert_eq!(seen.take(), pieces, "to the end of the file, not of the map");
        assert_eq!(file.metadata().unwrap().len(), len as u64, "it has a name");
        std::fs::remove_file(&path).unwrap();
        unmap_in_steps(&file, PIECE, unmap).unwrap();
        assert_eq!(seen.take(), [(0, PIECE)]);
        assert_eq!(file.metadata().unwrap().len(), PIECE as u64, "the last piece ends with it");
    }
}
