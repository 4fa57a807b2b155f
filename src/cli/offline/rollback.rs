//! Removes the files and directories that a failed command has created.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use replica::node::Marker;
use settings::Storage;
use store::disk::beside;

/// The extensions of the files that a new node creates beside its database, other than markers.
const BESIDE_DB: [&str; 2] = ["new", "reserve"];

/// Paths that did not exist when they were added. They are removed when this is dropped, unless
/// [`Rollback::cancel`] was called. A directory is removed only if it is empty.
#[derive(Debug, Default)]
pub(crate) struct Rollback {
    paths: Vec<PathBuf>,
    /// The store's lock files.
    locks: BTreeSet<PathBuf>,
    /// Files of the store. They stay if another process has begun to use it.
    store_files: Vec<PathBuf>,
    /// The log directory, if it was empty.
    new_log: Option<PathBuf>,
}

impl Rollback {
    /// Adds a file or directory that is about to be created, and its missing parents.
    pub(crate) fn add(&mut self, path: &Path) {
        self.paths.extend(path.ancestors().filter(|it| is_absent(it)).map(Path::to_owned));
    }

    /// Adds what locking a store creates.
    pub(crate) fn add_locks(&mut self, Storage { db, log, .. }: &Storage) {
        for lock in [beside(db, "lock"), log.join("LOCK")] {
            self.add(&store::disk::parent(&lock));
            self.store_files.extend(is_absent(&lock).then(|| lock.clone()));
            self.locks.insert(lock);
        }
    }

    /// Adds the files of a store, unless it has data already.
    pub(crate) fn add_store(&mut self, storage: &Storage) {
        self.add_locks(storage);
        let Storage { db, log, .. } = storage;
        let is_empty = entries(log).is_ok_and(|all| all.iter().all(|it| self.locks.contains(it)));
        if is_absent(db) && (is_absent(log) || is_empty) {
            let extensions = BESIDE_DB.into_iter().chain(Marker::ALL.map(Marker::extension));
            let files = extensions.map(|it| beside(db, it)).chain([db.clone()]);
            self.store_files.extend(files.filter(|it| is_absent(it)));
            self.new_log = Some(log.clone());
        }
    }

    /// Keeps everything that has been added so far.
    pub(crate) fn cancel(&mut self) {
        self.paths.clear();
        self.store_files.clear();
        self.new_log = None;
    }

    fn remove_store_files(&self) {
        let locks: Vec<_> = self.locks.iter().filter_map(|path| File::open(path).ok()).collect();
        if locks.iter().any(|lock| lock.try_lock().is_err()) {
            return;
        }
        let log = self.new_log.iter().flat_map(|log| entries(log).unwrap_or_default());
        let log: Vec<_> = log.filter(|it| !self.locks.contains(it)).collect();
        for path in log.iter().chain(self.store_files.iter().rev()) {
            let _ = fs::remove_file(path);
        }
    }
}

/// Errors are ignored: most paths were never created, and the command reports its own failure.
impl Drop for Rollback {
    fn drop(&mut self) {
        if !self.store_files.is_empty() {
            self.remove_store_files();
        }
        self.paths.sort_by_key(|path| std::path::absolute(path).ok());
        for path in self.paths.iter().rev() {
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
        }
    }
}

/// Omits `lost+found`, which the root of a new file system has.
fn entries(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    paths
        .filter(|path| !path.as_ref().is_ok_and(|it: &PathBuf| it.ends_with("lost+found")))
        .collect()
}

/// `missing/../file` does not count, because it may name an existing file once `missing` exists.
fn is_absent(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
        && path.ancestors().all(|it| !it.ends_with("..") || it.exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_store(storage: &Storage) {
        fs::create_dir_all(&storage.log).unwrap();
        for path in [&storage.db, &storage.log.join("LOCK"), &storage.log.join("hard.state")] {
            fs::write(path, "").unwrap();
        }
    }

    #[test]
    fn only_a_new_and_unused_store_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let storage = |dir: &str| {
            let dir = root.path().join(dir);
            Storage { db: dir.join("db"), log: dir.join("log"), ..Storage::default() }
        };
        let begin = |storage: &Storage| {
            let mut rollback = Rollback::default();
            rollback.add_locks(storage);
            rollback.add_store(storage);
            create_store(storage);
            rollback
        };
        drop(begin(&storage("a/b")));
        assert!(entries(root.path()).unwrap().is_empty());

        let used = storage("used");
        let rollback = begin(&used);
        let lock = File::open(used.log.join("LOCK")).unwrap();
        lock.try_lock().unwrap();
        drop(rollback);
        drop(lock);
        drop(begin(&used));
        drop(begin(&storage("missing/../used")));
        assert!(used.db.exists() && used.log.join("hard.state").exists());
    }
}
