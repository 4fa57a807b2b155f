//! Directories that are opened once, and the files that are open in them.
//!
//! A mount, a rename or `rm` changes where a path leads, while open files stay as they were. Paths
//! below an anchored directory are therefore resolved relative to its handle, so that a process
//! never writes to a directory other than the one that it locked.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, RenameFlags, Stat};
use rustix::io::{Errno, retry_on_intr};

use super::owner::inherit_owner;
use super::parent;

/// Without any directory, all paths are resolved as usual and no file is watched.
#[derive(Debug, Default)]
pub(super) struct Anchors {
    dirs: Vec<Anchor>,
    /// Locked while a name changes, so that this process's own changes never look foreign.
    files: Mutex<Vec<WatchedFile>>,
}

#[derive(Debug)]
struct Anchor {
    path: PathBuf,
    /// A relative path would not reveal a mount over the working directory.
    absolute: PathBuf,
    handle: File,
}

/// An open file directly in an anchored directory. Subdirectories hold only drafts and quarantined
/// files, which an operator may delete.
#[derive(Clone, Debug)]
struct WatchedFile {
    path: PathBuf,
    file: Weak<File>,
}

impl Anchors {
    pub(super) fn add(&mut self, dir: &Path) -> io::Result<()> {
        let handle = self.open_dir(dir)?;
        let absolute = std::path::absolute(or_dot(dir))?;
        self.dirs.push(Anchor { path: without_dot(dir).to_owned(), absolute, handle });
        Ok(())
    }

    /// The innermost anchored directory that contains `path`, and the rest of the path.
    fn resolve<'a>(&'a self, path: &'a Path) -> (BorrowedFd<'a>, &'a Path) {
        let containing = self.dirs.iter().filter_map(|anchor| {
            let rest = without_dot(path).strip_prefix(&anchor.path).ok()?;
            rest.is_relative().then(|| (anchor.handle.as_fd(), rest))
        });
        let innermost = containing.min_by_key(|(_, rest)| rest.as_os_str().len());
        let (dir, rest) = innermost.unwrap_or((CWD, path));
        (dir, or_dot(rest))
    }

    fn open(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let (dir, rest) = self.resolve(path);
        let mode = Mode::RUSR | Mode::WUSR;
        Ok(retry_on_intr(|| rustix::fs::openat(dir, rest, flags | OFlags::CLOEXEC, mode))?.into())
    }

    pub(super) fn open_dir(&self, dir: &Path) -> io::Result<File> {
        self.open(dir, OFlags::RDONLY | OFlags::DIRECTORY)
    }

    /// Opens a file for reading and writing.
    pub(super) fn open_unwatched(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let file = self.open(path, flags | OFlags::RDWR)?;
        if flags.contains(OFlags::CREATE) {
            let (dir, rest) = self.resolve(path);
            inherit_owner(dir, rest);
        }
        Ok(file)
    }

    /// Opens a file for reading and writing, and watches its name until it is closed.
    pub(super) fn open_file(&self, path: &Path, flags: OFlags) -> io::Result<Arc<File>> {
        let mut files = self.files();
        let file = Arc::new(self.open_unwatched(path, flags)?);
        files.retain(|watched| watched.file.strong_count() > 0);
        if self.is_watched(path) {
            let path = without_dot(path).to_owned();
            files.push(WatchedFile { path, file: Arc::downgrade(&file) });
        }
        Ok(file)
    }

    pub(super) fn stat(&self, path: &Path) -> Result<Stat, Errno> {
        let (dir, rest) = self.resolve(path);
        rustix::fs::statat(dir, rest, AtFlags::empty())
    }

    pub(super) fn exists(&self, path: &Path) -> bool {
        self.stat(path).is_ok()
    }

    pub(super) fn is_dir(&self, path: &Path) -> bool {
        self.stat(path).is_ok_and(|found| FileType::from_raw_mode(found.st_mode).is_dir())
    }

    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_dir(dir)?)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != "." && name != "..");
        names.sort_unstable();
        Ok(names)
    }

    pub(super) fn make_dir(&self, path: &Path) -> io::Result<()> {
        let (dir, rest) = self.resolve(path);
        rustix::fs::mkdirat(dir, rest, Mode::RWXU)?;
        inherit_owner(dir, rest);
        Ok(())
    }

    pub(super) fn rename(&self, from: &Path, to: &Path, flags: RenameFlags) -> io::Result<()> {
        let mut files = self.files();
        self.check_in_place(&files, from)?;
        self.check_in_place(&files, to)?;
        let (from_dir, from_rest) = self.resolve(from);
        let (to_dir, to_rest) = self.resolve(to);
        if flags.is_empty() {
            rustix::fs::renameat(from_dir, from_rest, to_dir, to_rest)?;
        } else {
            rustix::fs::renameat_with(from_dir, from_rest, to_dir, to_rest, flags)?;
        }
        files.retain_mut(|watched| {
            if watched.path != without_dot(from) {
                return watched.path != without_dot(to);
            }
            without_dot(to).clone_into(&mut watched.path);
            self.is_watched(to)
        });
        Ok(())
    }

    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        let mut files = self.files();
        self.check_in_place(&files, path)?;
        files.retain(|watched| watched.path != without_dot(path));
        // Freeing the blocks of a large file takes long, and the log must not wait for that.
        drop(files);
        let (dir, rest) = self.resolve(path);
        Ok(rustix::fs::unlinkat(dir, rest, AtFlags::empty())?)
    }

    pub(super) fn remove_empty_dir(&self, path: &Path) {
        let (dir, rest) = self.resolve(path);
        let _ = rustix::fs::unlinkat(dir, rest, AtFlags::REMOVEDIR);
    }

    /// A directory or an open file whose path now leads elsewhere or nowhere.
    pub(super) fn displaced(&self) -> Option<PathBuf> {
        let is_moved = |dir: &&Anchor| differs(&dir.handle, rustix::fs::stat(&dir.absolute));
        if let Some(dir) = self.dirs.iter().find(is_moved) {
            return Some(dir.absolute.clone());
        }
        // A log may have thousands of segments, so only suspects are examined under the lock.
        let files = self.files().clone();
        let suspects = files.into_iter().filter(|watched| self.is_displaced(watched));
        suspects
            .map(|watched| watched.path)
            .find(|path| self.check_in_place(&self.files(), path).is_err())
    }

    /// Protects a file that another process has put in the place of an open one.
    fn check_in_place(&self, files: &[WatchedFile], path: &Path) -> io::Result<()> {
        let path = without_dot(path);
        if files.iter().any(|watched| watched.path == path && self.is_displaced(watched)) {
            let why = format!("another process has deleted or replaced {}", path.display());
            return Err(io::Error::other(why));
        }
        Ok(())
    }

    fn is_displaced(&self, watched: &WatchedFile) -> bool {
        watched.file.upgrade().is_some_and(|file| differs(&file, self.stat(&watched.path)))
    }

    pub(super) fn is_watched(&self, path: &Path) -> bool {
        let dir = parent(path);
        self.dirs.iter().any(|anchor| anchor.path == without_dot(&dir))
    }

    fn files(&self) -> MutexGuard<'_, Vec<WatchedFile>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a path certainly no longer leads to `open`. One that cannot be examined is unchanged.
pub(super) fn differs(open: &File, at_path: Result<Stat, Errno>) -> bool {
    match at_path {
        Ok(found) => rustix::fs::fstat(open)
            .is_ok_and(|open| (open.st_dev, open.st_ino) != (found.st_dev, found.st_ino)),
        Err(errno) => errno == Errno::NOENT || errno == Errno::NOTDIR,
    }
}

fn without_dot(path: &Path) -> &Path {
    path.strip_prefix(".").unwrap_or(path)
}

fn or_dot(path: &Path) -> &Path {
    if path.as_os_str().is_empty() { Path::new(".") } else { path }
}
