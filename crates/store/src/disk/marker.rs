//! Small marker files that are replaced atomically.
//!
//! A file holds `MMNT`, the length and the CRC-32C of the content, and the content. It is written
//! under another name and renamed when it is durable.

use std::path::Path;

use super::draft::{publish, write_draft};
use super::{Disk, FileKind, beside, parent};
use crate::checksum::crc32c;
use crate::error::StoreError;

const MAGIC: &[u8; 4] = b"MMNT";
const HEADER: usize = 12;
/// Largest file.
const MAX: u64 = 64 << 10;

/// Writes the content of the file `path` durably.
pub fn write_marker(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let unfinished = &*beside(path, "new");
    disk.make_dir(&parent(path))?;
    let mut whole = Vec::with_capacity(HEADER + bytes.len());
    whole.extend_from_slice(MAGIC);
    whole.extend(u32::try_from(bytes.len()).expect("a note is small").to_le_bytes());
    whole.extend(crc32c(bytes).to_le_bytes());
    whole.extend_from_slice(bytes);
    write_draft(disk, unfinished, || {
        let region = disk.create(unfinished, FileKind::Auxiliary, MAX)?;
        region.write_at(0, &whole)?;
        region.sync_all()
    })?;
    publish(disk, unfinished, path)
}

/// Reads the content of the file; `None`: the file does not exist.
///
/// # Errors
/// `Io`, or `Corrupt`.
pub fn read_marker(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    let Some(region) = disk.open(path, FileKind::Auxiliary, MAX)? else { return Ok(None) };
    let corrupt = |why: &str| StoreError::Corrupt {
        file: path.display().to_string(),
        what: "note",
        offset: 0,
        why: why.to_owned(),
    };
    if region.len() > MAX || region.len() < HEADER as u64 {
        return Err(corrupt("of an invalid length"));
    }
    let mut whole = vec![0; usize::try_from(region.len()).map_err(|_| corrupt("too long"))?];
    region.read_at(0, &mut whole)?;
    let (head, rest) = whole.split_at(HEADER);
    let number = |at: usize| {
        head.get(at..at + 4).and_then(|four| four.try_into().ok()).map_or(0, u32::from_le_bytes)
    };
    let bytes = usize::try_from(number(4)).ok().and_then(|len| rest.get(..len));
    match bytes {
        Some(bytes) if head.starts_with(MAGIC) && crc32c(bytes) == number(8) => {
            Ok(Some(bytes.to_vec()))
        }
        Some(_) | None => Err(corrupt("checksum mismatch")),
    }
}
