//! Writes a file under a temporary name, and renames it once it is complete.

use std::fs::{self, File};
use std::hash::BuildHasher;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

pub(crate) const MODE: u32 = 0o600;
/// The last two are the same number on Linux, but not on macOS.
const UNSUPPORTED: [Errno; 4] = [Errno::INVAL, Errno::NOSYS, Errno::OPNOTSUPP, Errno::NOTSUP];

/// Replaces a file atomically and durably.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (draft, mut file) = Draft::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    draft.replace()
}

/// Whether `path` is a temporary file for `target`, which a crash may have left behind.
#[must_use]
pub fn is_draft_of(path: &Path, target: &Path) -> bool {
    path.extension().is_some_and(|it| it == "part")
        && path.with_extension("").with_extension("") == target
}

pub(crate) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// An incomplete file. If it is dropped before it is published, it is deleted.
#[derive(Debug)]
pub struct Draft {
    to: PathBuf,
    part: PathBuf,
}

impl Draft {
    /// Creates a temporary file for the later `to`. Only its owner can read it. The temporary name
    /// is unique, so that two processes with the same target do not write into one file. The caller
    /// syncs the file before publishing it.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn create(to: &Path) -> io::Result<(Self, File)> {
        Self::create_as(to, to)
    }

    /// Like [`Self::create`], with a temporary name that begins with `stem`.
    pub fn create_as(stem: &Path, to: &Path) -> io::Result<(Self, File)> {
        loop {
            let mut part = stem.as_os_str().to_owned();
            part.push(format!(".{:08x}.part", std::hash::RandomState::new().hash_one(0) >> 32));
            match File::options().write(true).create_new(true).mode(MODE).open(&part) {
                Ok(file) => return Ok((Self { to: to.to_owned(), part: part.into() }, file)),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.part
    }

    /// Renames the file durably. An existing file is never replaced.
    ///
    /// # Errors
    /// `AlreadyExists`, or those of the file system.
    pub fn publish(self) -> io::Result<()> {
        self.publish_or(publish_in_steps)
    }

    /// Like [`Self::publish`], for processes that race for one name: at most one succeeds.
    ///
    /// # Errors
    /// Also fails on a file system that has neither an exclusive rename nor hard links.
    pub fn publish_exclusively(self) -> io::Result<()> {
        self.publish_or(|part, to| fs::hard_link(part, to))
    }

    fn publish_or(self, fallback: fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
        match renameat_with(CWD, &self.part, CWD, &self.to, RenameFlags::NOREPLACE) {
            // The file system does not support a rename that fails for an existing file.
            Err(errno) if UNSUPPORTED.contains(&errno) => fallback(&self.part, &self.to)?,
            renamed => renamed?,
        }
        self.sync_directory()
    }

    /// Like [`Self::publish`], but replaces an existing file.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn replace(self) -> io::Result<()> {
        self.rename()
    }

    pub(crate) fn target(&self) -> &Path {
        &self.to
    }

    pub(crate) fn rename(&self) -> io::Result<()> {
        fs::rename(&self.part, &self.to)?;
        self.sync_directory()
    }

    fn sync_directory(&self) -> io::Result<()> {
        match File::open(directory_of(&self.to)) {
            // A write-only directory cannot be synced.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
            directory => directory?.sync_all(),
        }
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // After publishing, there is no temporary file any more.
        let _ = fs::remove_file(&self.part);
    }
}

/// Does the same in two steps, since a hard link never replaces a file. On a file system without
/// hard links, a file that another process creates between the check and the rename is lost.
fn publish_in_steps(part: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(part, to) {
        Ok(()) => fs::remove_file(part),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(error),
        Err(_) if fs::symlink_metadata(to).is_ok() => Err(ErrorKind::AlreadyExists.into()),
        Err(_) => fs::rename(part, to),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let name = |entry: io::Result<fs::DirEntry>| {
            entry.expect("an entry").file_name().to_string_lossy().into_owned()
        };
        fs::read_dir(dir).expect("a folder").map(name).collect()
    }

    #[test]
    fn a_draft_has_its_name_when_it_is_published() {
        let dir = tempfile::tempdir().expect("a folder");
        let to = dir.path().join("file");
        let (one, mut file) = Draft::create(&to).expect("a draft");
        let (two, _) = Draft::create(&to).expect("another");
        assert_ne!(one.path(), two.path(), "they do not share a file");
        assert!(is_draft_of(one.path(), &to) && !is_draft_of(&to, &to));
        file.write_all(b"one").expect("it is written");
        one.publish().expect("nobody has that name");
        let refused = two.publish().expect_err("somebody has");
        assert_eq!(refused.kind(), ErrorKind::AlreadyExists);
        drop(Draft::create(&to).expect("a third"));
        assert_eq!(
            (fs::read(&to).expect("a file"), names(dir.path())),
            (b"one".into(), vec!["file".into()])
        );
    }

    #[test]
    fn where_nothing_is_renamed_without_replacing_nothing_is_replaced_either() {
        let dir = tempfile::tempdir().expect("a folder");
        let (part, to) = (dir.path().join("part"), dir.path().join("file"));
        fs::write(&part, "one").expect("a file");
        publish_in_steps(&part, &to).expect("nobody has that name");
        assert_eq!(names(dir.path()), ["file"]);
        fs::write(&part, "two").expect("a file");
        let refused = publish_in_steps(&part, &to).expect_err("somebody has");
        assert_eq!(refused.kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&to).expect("a file"), b"one");
    }
}
