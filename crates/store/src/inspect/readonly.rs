//! A disk that cannot write, for inspecting the files of a stopped node.
//!
//! Files are opened read-only, so not even a bug can change them. Every changing operation is an
//! error. Syncs do nothing, because there is nothing to sync. A database can be opened on this disk
//! as on any other, since its changes stay on the heap until a checkpoint.
//!
//! The only file it may create is an empty lock file, if there is none. So a node that starts
//! during the inspection is refused. If the lock file cannot be created, the inspection goes on
//! without it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use crate::disk::lock::lock_directory;
use crate::disk::map::Memory;
use crate::disk::owner::give_to_folder;
use crate::disk::{Disk, FileKind, LinuxDisk, Region, parent, read_file_at};
use crate::error::StoreError;
use crate::platform::drop_cache;

/// The file system, read-only.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOnlyDisk;

#[derive(Debug)]
struct ReadOnlyRegion {
    name: String,
    file: Arc<File>,
    len: u64,
    memory: Arc<Memory>,
}

fn refused(action: &'static str, file: &str) -> StoreError {
    let why = "the files were opened read-only";
    StoreError::io(action, file)(io::Error::new(io::ErrorKind::PermissionDenied, why))
}

fn format_path(path: &Path) -> String {
    path.display().to_string()
}

/// Copies a file into memory, replacing unreadable sectors with filler bytes.
fn copy(file: &File, reserve: u64, len: u64) -> io::Result<Memory> {
    const PIECE: usize = 1 << 20;
    let memory = Memory::anonymous(reserve)?;
    let mut bytes = vec![0; PIECE];
    for at in (0..len).step_by(PIECE) {
        bytes.truncate(usize::try_from(len - at).unwrap_or(PIECE));
        read_file_at(file, at, &mut bytes)?;
        memory.store(at, &bytes);
    }
    Ok(memory)
}

impl Disk for ReadOnlyDisk {
    fn create(&self, path: &Path, _: FileKind, _: u64) -> Result<Box<dyn Region>, StoreError> {
        Err(refused("create", &format_path(path)))
    }

    fn open(
        &self,
        path: &Path,
        kind: FileKind,
        reserve: u64,
    ) -> Result<Option<Box<dyn Region>>, StoreError> {
        let name = format_path(path);
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(StoreError::io("open", name)(error)),
        };
        let about = file.metadata().map_err(StoreError::io("stat", &name))?;
        if !about.is_file() {
            let why = "is not a regular file".to_owned();
            return Err(StoreError::Invalid { file: name, why });
        }
        let len = about.len();
        // Drops the file from the page cache, so that reads come from the disk.
        drop_cache(&file, 0, 0).map_err(StoreError::io("fadvise", &name))?;
        let (reserve, file) = (reserve.max(len).max(4096), Arc::new(file));
        let mut memory =
            Memory::of_file(&file, reserve, &name).map_err(StoreError::io("mmap", &name))?;
        // The pages of a database are probed one by one, when they are first read.
        if kind == FileKind::Log && !memory.is_readable(0, len) {
            memory = copy(&file, reserve, len).map_err(StoreError::io("pread", &name))?;
        }
        let memory = Arc::new(memory);
        Ok(Some(Box::new(ReadOnlyRegion { name, file, len, memory })))
    }

    fn list(&self, dir: &Path) -> Result<Vec<String>, StoreError> {
        LinuxDisk::new(None).list(dir)
    }

    fn make_dir(&self, dir: &Path) -> Result<(), StoreError> {
        if dir.is_dir() { Ok(()) } else { Err(refused("mkdir", &format_path(dir))) }
    }

    fn free_bytes(&self, _: &Path) -> Option<u64> {
        None
    }

    fn rename(&self, from: &Path, _: &Path) -> Result<(), StoreError> {
        Err(refused("rename", &format_path(from)))
    }

    fn remove(&self, path: &Path) -> Result<(), StoreError> {
        Err(refused("unlink", &format_path(path)))
    }

    fn sync_dir(&self, _: &Path) -> Result<(), StoreError> {
        Ok(())
    }

    fn lock_parent(&self, lock_file: &Path) -> Result<Box<dyn Send + Sync>, StoreError> {
        lock_directory(File::open(parent(lock_file)), lock_file, File::try_lock_shared)
    }

    /// Takes a shared lock, which excludes nodes but not other read-only tools. Does not modify the
    /// lock file.
    fn lock(&self, path: &Path) -> Result<Box<dyn Send + Sync>, StoreError> {
        let name = format_path(path);
        let found = File::open(path).or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                return Err(error);
            }
            let mut options = OpenOptions::new();
            let made = options.read(true).append(true).create(true).mode(0o600).open(path);
            made.inspect(|_| give_to_folder(path))
        });
        let file = match found {
            Ok(file) => file,
            // Either there is no lock file and none can be created: then no node can have the lock.
            // Or only the owner may open it: then the data cannot be read either.
            Err(_) => return Ok(Box::new(())),
        };
        match file.try_lock_shared() {
            Ok(()) => Ok(Box::new(file)),
            Err(fs::TryLockError::WouldBlock) => {
                let holder = fs::read_to_string(path).unwrap_or_default().trim().to_owned();
                Err(StoreError::Locked { file: name, holder })
            }
            Err(fs::TryLockError::Error(error)) => Err(StoreError::io("flock", name)(error)),
        }
    }
}

impl Region for ReadOnlyRegion {
    fn name(&self) -> &str {
        &self.name
    }

    fn len(&self) -> u64 {
        self.len
    }

    fn write_at(&self, _: u64, _: &[u8]) -> Result<(), StoreError> {
        Err(refused("pwrite", &self.name))
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), StoreError> {
        read_file_at(&self.file, offset, into).map_err(StoreError::io("pread", &self.name))
    }

    fn read_disk(&self, offset: u64, into: &mut [u8]) -> Result<bool, StoreError> {
        self.read_at(offset, into).map(|()| false)
    }

    fn sync(&self, _: u64, _: u64) -> Result<(), StoreError> {
        Ok(())
    }

    fn sync_all(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> Result<(), StoreError> {
        Err(refused("ftruncate", &self.name))
    }

    fn memory(&self) -> &Arc<Memory> {
        &self.memory
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_can_be_changed_through_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, b"as it was").unwrap();
        let disk = ReadOnlyDisk;
        let region = disk.open(&path, FileKind::Db, 0).unwrap().unwrap();
        let refused = [
            region.write_at(0, b"x"),
            region.set_len(0),
            disk.remove(&path),
            disk.rename(&path, &dir.path().join("other")),
            disk.make_dir(&dir.path().join("new")),
            disk.create(&dir.path().join("new"), FileKind::Db, 1).map(drop),
        ];
        for (which, result) in refused.iter().enumerate() {
            assert!(matches!(result, Err(StoreError::Io { .. })), "operation {which}: {result:?}");
        }
        let mut bytes = [0; 9];
        region.read_at(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"as it was");
        assert_eq!(disk.list(dir.path()).unwrap(), ["file"]);
    }

    #[test]
    fn it_takes_the_lock_of_the_daemon_and_leaves_the_file_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let daemon = LinuxDisk::new(None).lock(&path).unwrap();
        let Err(StoreError::Locked { holder, .. }) = ReadOnlyDisk.lock(&path).map(drop) else {
            panic!("the daemon has it");
        };
        assert_eq!(holder, format!("pid {}", std::process::id()));
        drop(daemon);
        let before = fs::read(&path).unwrap();
        let ours = [ReadOnlyDisk.lock(&path).unwrap(), ReadOnlyDisk.lock(&path).unwrap()];
        assert_eq!(fs::read(&path).unwrap(), before);
        assert!(matches!(LinuxDisk::new(None).lock(&path), Err(StoreError::BeingRead { .. })));
        drop(ours);
        assert!(LinuxDisk::new(None).lock(&path).is_ok());
    }
}
