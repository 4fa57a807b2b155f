//! Reads the directory of `apply`. Anything that cannot be read is an error, because `--prune` would
//! take it for a deleted file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::filter::{Exclusions, Filter};
use crate::folder::{VALUE_MAX, is_reserved};
use crate::{Failure, show};

/// What a key should hold.
pub(super) struct Wanted {
    pub(super) value: Bytes,
    /// The content type if the key is new, or the file changes its type.
    pub(super) content_type: String,
}

/// In a Kubernetes volume, such as a `ConfigMap`, this link leads to the current version of the files.
/// The visible names are links through it, and all of Kubernetes' own names begin with `..`.
const VOLUME_DATA: &str = "..data";

pub(super) struct Source {
    /// The content of each file, by its path below the directory, or the settings of a single file.
    pub(super) files: BTreeMap<Vec<u8>, Wanted>,
    /// What was left out because git ignores it, or the target of its link.
    pub(super) skipped: BTreeSet<Vec<u8>>,
    /// The files that are stored although git ignores them, or the target of their link.
    ignored: BTreeSet<Vec<u8>>,
    /// Whether the keys are the settings of one file. git's rules apply to that file, not to them.
    is_single_file: bool,
    filter: Filter,
    root: PathBuf,
    /// The real paths of the directories that are being read.
    ancestors: Vec<PathBuf>,
}

impl Source {
    pub(super) fn read(dir: &Path, exclusions: &Exclusions) -> Result<Self, Failure> {
        let root = dir.canonicalize().map_err(|error| failure(dir, &error))?;
        let mut source = Self {
            files: BTreeMap::new(),
            skipped: BTreeSet::new(),
            ignored: BTreeSet::new(),
            is_single_file: false,
            filter: Filter::new(&root, exclusions)?,
            ancestors: vec![root.clone()],
            root,
        };
        source
            .filter
            .check_given_path(Path::new(""), true)
            .map_err(|error| failure(dir, &error))?;
        source.directory(dir, b"")?;
        Ok(source)
    }

    /// The source for the settings of one file, which may be a pipe.
    pub(super) fn of_file(
        path: &Path,
        settings: BTreeMap<Vec<u8>, Wanted>,
        exclusions: &Exclusions,
    ) -> Result<Self, Failure> {
        let failed = |error| failure(path, &error);
        let real = path.canonicalize().ok().filter(|it| it.is_file() && path.as_os_str() != "-");
        let root = real.as_deref().and_then(Path::parent).unwrap_or(Path::new("/"));
        let mut source = Self {
            files: settings,
            skipped: BTreeSet::new(),
            ignored: BTreeSet::new(),
            is_single_file: true,
            filter: Filter::new(root, exclusions)?,
            root: root.into(),
            ancestors: Vec::new(),
        };
        source.files.retain(|key, _| !source.filter.matches_pattern(as_path(key), false));
        if let Some(name) = real.as_deref().and_then(Path::file_name)
            && source.filter.check_given_path(Path::new(name), false).map_err(failed)?
        {
            source.ignored.insert(name.as_bytes().to_vec());
        }
        Ok(source)
    }

    /// Whether a key is excluded. `path` is its name without the prefix.
    pub(super) fn is_excluded(&mut self, path: &[u8]) -> Result<bool, Failure> {
        if self.is_single_file {
            return Ok(self.filter.matches_pattern(as_path(path), false));
        }
        let (name, is_dir) = (as_path(path), path.ends_with(b"/"));
        let is_skipped =
            name.ancestors().any(|it| self.skipped.contains(it.as_os_str().as_bytes()));
        if is_skipped || self.filter.matches_pattern(name, is_dir) {
            return Ok(true);
        }
        self.filter.skips(name, is_dir).map_err(|error| failure(name, &error))
    }

    /// Whether an excluded key has a file with other content, which only git's rules have left out.
    pub(super) fn is_stale(&self, path: &[u8], value: &[u8]) -> bool {
        let read = || content(&self.resolve(&self.root.join(as_path(path)))?);
        !self.is_single_file
            && !self.filter.matches_pattern(as_path(path), false)
            && read().is_ok_and(|content| content != value)
    }

    /// Whether a key's values must not be printed, even if its file is gone.
    pub(super) fn is_secret(&mut self, path: &[u8]) -> bool {
        if self.is_single_file {
            return !self.ignored.is_empty();
        }
        self.ignored.contains(path) || self.filter.is_ignored(as_path(path), false).unwrap_or(true)
    }

    fn directory(&mut self, dir: &Path, prefix: &[u8]) -> Result<(), Failure> {
        let volume_version = || fs::read_link(dir.join(VOLUME_DATA)).ok();
        let version = volume_version();
        for entry in fs::read_dir(dir).map_err(|error| failure(dir, &error))? {
            let name = entry.map_err(|error| failure(dir, &error))?.file_name();
            let is_internal = version.is_some() && name.as_bytes().starts_with(b"..");
            if is_internal || is_reserved(name.as_bytes()) {
                continue;
            }
            let path = dir.join(&name);
            let key = [prefix, name.as_bytes()].concat();
            let failed = |error| failure(&path, &error);
            let is_dir = path.is_dir();
            if self.filter.matches_pattern(as_path(&key), is_dir) {
                continue;
            }
            if self.filter.skips(as_path(&key), is_dir).map_err(failed)? {
                self.skipped.insert(key);
                continue;
            }
            let real = self.resolve(&path).map_err(failed)?;
            let target = real.strip_prefix(&self.root).unwrap_or(&real);
            if !self.filter.includes(as_path(&key), is_dir)
                && self.filter.skips(target, is_dir).map_err(failed)?
            {
                self.skipped.insert(key);
                continue;
            }
            if is_dir {
                self.ancestors.push(real);
                self.directory(&path, &[&key[..], b"/"].concat())?;
                self.ancestors.pop();
            } else {
                if self.is_secret(&key) || self.is_secret(target.as_os_str().as_bytes()) {
                    self.ignored.insert(key.clone());
                }
                let content_type = if key.ends_with(b".json") { "application/json" } else { "" };
                let value = content(&real).map_err(failed)?;
                self.files.insert(key, Wanted { value, content_type: content_type.into() });
            }
        }
        if volume_version() != version {
            return Err(failure(
                dir,
                &io::Error::other("the volume was updated while it was read"),
            ));
        }
        Ok(())
    }

    /// Follows links. A link in a repository must not publish other files of this machine.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let real = path.canonicalize()?;
        let is_source = |inner: &Path| !inner.iter().any(|name| is_reserved(name.as_bytes()));
        if !real.strip_prefix(&self.root).is_ok_and(is_source) {
            return Err(io::Error::other("the link leads out of the directory, or into .git"));
        }
        if self.ancestors.contains(&real) {
            return Err(io::Error::other("the link leads to a directory that contains it"));
        }
        Ok(real)
    }
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn content(path: &Path) -> io::Result<Bytes> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if metadata.len() > VALUE_MAX {
        let size = show::size(metadata.len());
        return Err(io::Error::other(format!("{size} is too large for a value")));
    }
    fs::read(path).map(Bytes::from)
}

fn failure(path: &Path, error: &io::Error) -> Failure {
    Failure::other(format!("{}: {error}", show::text(path.as_os_str().as_bytes())))
}
