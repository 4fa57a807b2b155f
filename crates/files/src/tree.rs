//! A directory tree whose paths come from someone else.
//!
//! Each step of a path is opened relative to the previous one, without following symbolic links. So
//! no path leaves the tree, even if another process changes the tree meanwhile.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, mkdirat, openat, renameat, statat, unlinkat};
use rustix::io::Errno;

const NAME_MAX: usize = 255;
const SET_GROUP_ID: u32 = 0o2000;
const NO_FOLLOW: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);

/// A tree that this process has locked. Its paths are relative, with `/` between the names.
///
/// A path that cannot name a regular file in the tree fails with `InvalidFilename`.
#[derive(Debug)]
pub struct Tree {
    root: File,
    directory_mode: u32,
}

impl Tree {
    /// The temporary name of a file that is being written.
    const DRAFT: &str = ".mmapd-sync.part";

    /// Opens `root`, and creates it if it is missing. New directories get `directory_mode`.
    ///
    /// # Errors
    /// `WouldBlock` if another process has locked the tree, or those of the file system.
    pub fn lock(root: &Path, directory_mode: u32) -> io::Result<Self> {
        create_root(root, directory_mode)?;
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = File::from(rustix::fs::open(root, flags, Mode::empty())?);
        match root.try_lock() {
            Err(TryLockError::WouldBlock) => Err(ErrorKind::WouldBlock.into()),
            // Network file systems may be unable to lock a directory.
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Self { root, directory_mode }),
        }
    }

    /// Whether `root` still leads to this tree.
    #[must_use]
    pub fn is_at(&self, root: &Path) -> bool {
        let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let own = self.root.metadata().map(id);
        own.is_ok_and(|own| fs::metadata(root).is_ok_and(|found| id(found) == own))
    }

    /// Checks a path without looking at the file system.
    pub fn check(path: &str) -> io::Result<()> {
        for name in path.split('/') {
            if ["", ".", ".."].contains(&name) {
                return Err(invalid("the path has an empty, `.` or `..` component"));
            }
            if name.len() > NAME_MAX || name.contains('\0') {
                return Err(invalid("a file name is longer than 255 bytes, or has a NUL byte"));
            }
        }
        Ok(())
    }

    /// Opens a regular file for reading. `None` if it does not exist.
    pub fn open(&self, path: &str) -> io::Result<Option<File>> {
        let found = self.parent(path, false).and_then(|(parent, name)| {
            let stat = statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
            if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
                return Err(invalid("a directory, link or special file has that name"));
            }
            Ok(openat(&parent, name, NO_FOLLOW | OFlags::NONBLOCK, Mode::empty())?.into())
        });
        match found {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// The directories that [`Self::write`] would create for `path`.
    pub fn missing_directories<'a>(&self, path: &'a str) -> impl Iterator<Item = &'a str> {
        let is_missing = move |end: &usize| {
            let inner = self.parent(&format!("{}/_", &path[..*end]), false).map(drop);
            inner.is_err_and(|error| error.kind() == ErrorKind::NotFound)
        };
        path.rmatch_indices('/').map(|(end, _)| end).take_while(is_missing).map(|end| &path[..end])
    }

    /// Replaces a file atomically and durably. It keeps its owner and group, as far as this process
    /// may set them.
    pub fn write(&self, path: &str, bytes: &[u8], mode: u32) -> io::Result<()> {
        let (parent, name) = self.parent(path, true)?;
        // A crash may have left one behind.
        let _ = unlinkat(&parent, Self::DRAFT, AtFlags::empty());
        let flags = NO_FOLLOW | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let mut file = File::from(openat(&parent, Self::DRAFT, flags, Mode::RUSR | Mode::WUSR)?);
        let written = file
            .write_all(bytes)
            .and_then(|()| file.set_permissions(Permissions::from_mode(mode)))
            .map(|()| copy_owner(&parent, name, &file))
            .and_then(|()| file.sync_all())
            .and_then(|()| Ok(renameat(&parent, Self::DRAFT, &parent, name)?));
        if written.is_err() {
            let _ = unlinkat(&parent, Self::DRAFT, AtFlags::empty());
        }
        written.and_then(|()| parent.sync_all())
    }

    /// Removes a file durably.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        let (parent, name) = self.parent(path, false)?;
        unlinkat(&parent, name, AtFlags::empty())?;
        parent.sync_all()
    }

    /// Removes a directory that is empty, except for a temporary file that a crash left behind.
    pub fn remove_directory(&self, path: &str) -> io::Result<()> {
        let (parent, name) = self.parent(path, false)?;
        let _ = unlinkat(open_directory(&parent, name)?, Self::DRAFT, AtFlags::empty());
        Ok(unlinkat(&parent, name, AtFlags::REMOVEDIR)?)
    }

    /// The directory of `path`, and its last name. With `create`, creates missing directories.
    fn parent<'a>(&self, path: &'a str, create: bool) -> io::Result<(File, &'a str)> {
        Self::check(path)?;
        let mut directory = self.root.try_clone()?;
        let mut names = path.split('/');
        let last = names.next_back().unwrap_or(path);
        for name in names {
            directory = match open_directory(&directory, name) {
                Err(error) if create && error.kind() == ErrorKind::NotFound => {
                    self.create_directory(&directory, name)?
                }
                opened => opened?,
            };
        }
        Ok((directory, last))
    }

    fn create_directory(&self, parent: &File, name: &str) -> io::Result<File> {
        mkdirat(parent, name, Mode::RWXU)?;
        let directory = open_directory(parent, name)?;
        let inherited = directory.metadata()?.permissions().mode() & SET_GROUP_ID;
        directory.set_permissions(Permissions::from_mode(self.directory_mode | inherited))?;
        parent.sync_all()?;
        Ok(directory)
    }
}

/// Creates `root` and its missing ancestors with `mode`, regardless of the umask.
fn create_root(root: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing: Vec<_> = root.ancestors().take_while(is_missing).collect();
    for path in missing.into_iter().rev() {
        match DirBuilder::new().mode(mode).create(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            created => created?,
        }
        let inherited = fs::metadata(path)?.permissions().mode() & SET_GROUP_ID;
        fs::set_permissions(path, Permissions::from_mode(mode | inherited))?;
    }
    Ok(())
}

fn open_directory(parent: &File, name: &str) -> io::Result<File> {
    match openat(parent, name, NO_FOLLOW | OFlags::DIRECTORY, Mode::empty()) {
        Err(Errno::NOTDIR | Errno::LOOP) => Err(invalid("the path leads through a link or a file")),
        opened => Ok(opened?.into()),
    }
}

/// Any user may set one of their own groups, but only root may set the owner.
fn copy_owner(parent: &File, name: &str, to: &File) {
    if let Ok(old) = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) {
        let _ = fchown(to, None, Some(old.st_gid));
        let _ = fchown(to, Some(old.st_uid), None);
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidFilename, why)
}
