//! Stores objects as files, on a local or a network file system.
//!
//! Files are private to their owner, unless their directory is shared with its group. So nodes can
//! have different user IDs, and the operator decides who reads the archive and who may change it.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use rustix::fs::Mode;
use rustix::io::Errno;
use rustix::process::umask;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::limits::{Purpose, buffer_for, time_to_drain};
use archive_engine::Fault;
use archive_engine::inventory::Listed;
use files::Draft;
use replica::tasks;
use store::disk::give_to_folder;

/// A directory may share its disk with a node, so this much stays free, or a tenth of a small disk.
const FREE_BYTES: u64 = 1 << 30;
/// Reads report their progress in steps of this size.
const READ_BYTES: u64 = 256 << 10;
/// Writes are synced, and report their progress, in steps of this size.
const SYNC_BYTES: usize = 4 << 20;
/// How many of the witness's operations may run or hang at once.
const WITNESS_OPERATIONS: usize = 32;
const SET_GROUP_ID: u32 = 0o2000;
const GROUP_ALL: u32 = 0o070;
const GROUP_READ_ONLY: u32 = 0o050;

#[derive(Clone, Debug)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    stall: Duration,
    /// Limits the operations, including those that were abandoned and still block a thread.
    slots: Option<Arc<Semaphore>>,
}

/// Set by blocking work whenever it has completed a step.
#[derive(Default)]
struct Progress(AtomicBool);

impl Progress {
    fn report(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Directory {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, stall: Purpose::Backups.stall(), slots: None }
    }

    pub(crate) fn for_witness(&self) -> Self {
        let slots = Some(Arc::new(Semaphore::new(WITNESS_OPERATIONS)));
        Self { path: self.path.clone(), stall: Purpose::Witness.stall(), slots }
    }

    /// Another directory with the same limits.
    pub(crate) fn at(&self, path: PathBuf) -> Self {
        Self { path, stall: self.stall, slots: self.slots.clone() }
    }

    pub(crate) async fn create(&self) -> Result<(), Fault> {
        self.run("create", self.stall, |root, _| {
            let missing: Vec<_> = root.ancestors().take_while(|it| !it.is_dir()).collect();
            missing.into_iter().rev().try_for_each(create_directory)
        })
        .await
    }

    pub(crate) async fn put(&self, name: &str, content: &Bytes) -> Result<(), Fault> {
        self.store(name, content, |root, name, content, progress| {
            check_space(root, content.len() as u64)?;
            write(root, name, content, progress)?.replace()
        })
        .await
    }

    /// Returns `false` if the object exists. It may use the space that [`Self::put`] keeps free.
    pub(crate) async fn try_put_new(&self, name: &str, content: &Bytes) -> Result<bool, Fault> {
        self.store(name, content, |root, name, content, progress| {
            match write(root, name, content, progress)?.publish_exclusively() {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
                published => published.map(|()| true),
            }
        })
        .await
    }

    async fn store<T: Send + 'static>(
        &self,
        name: &str,
        content: &Bytes,
        work: fn(&Path, &str, &[u8], &Progress) -> io::Result<T>,
    ) -> Result<T, Fault> {
        let patience = self.stall + time_to_drain(content.len().min(SYNC_BYTES));
        let name = name.to_owned();
        let content = content.clone();
        self.run("write to", patience, move |root, progress| {
            work(root, &name, &content, progress).map_err(|error| match root.try_exists() {
                Ok(false) => missing_root(),
                Ok(true) | Err(_) => error,
            })
        })
        .await
    }

    /// Like [`Self::get`], but the result survives a power loss, even if the object's writer has failed
    /// before it synced the name. A missing root is an error.
    pub(crate) async fn get_durable(&self, name: &str) -> Result<Vec<u8>, Fault> {
        let found = self.get(name).await;
        let parent = match found {
            Ok(_) => Some(store::disk::parent(&self.path.join(name))),
            Err(Fault::Missing(_)) => None,
            Err(_) => return found,
        };
        self.run("read", self.stall, |root, _| {
            let Some(parent) = parent else { return check_root(root) };
            match rustix::fs::fsync(File::open(parent)?) {
                // A read-only file system has nothing to sync.
                Ok(()) | Err(Errno::INVAL | Errno::ROFS) => Ok(()),
                Err(errno) => Err(errno.into()),
            }
        })
        .await?;
        found
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Vec<u8>, Fault> {
        let object = self.at(self.path.join(name));
        let opened = object.run("read", self.stall, |path, _| {
            let Some(file) = existing(File::open(path))? else { return Ok(None) };
            let metadata = file.metadata()?;
            Ok(metadata.is_file().then(|| file.take(metadata.len())))
        });
        let mut file = opened.await?.ok_or_else(|| Fault::Missing(name.into()))?;
        let mut content = buffer_for(name, file.limit())?;
        let read = object.run("read", self.stall, move |_, progress| {
            while file.by_ref().take(READ_BYTES).read_to_end(&mut content)? > 0 {
                progress.report();
            }
            Ok(content)
        });
        read.await
    }

    pub(crate) async fn list(
        &self,
        directory: &str,
        after: Option<&str>,
    ) -> Result<Vec<Listed>, Fault> {
        let directory = PathBuf::from(directory);
        let after = after.unwrap_or_default().to_owned();
        self.run("list", self.stall, move |root, progress| {
            let mut listed = Vec::new();
            walk(root, directory, progress, |name| {
                if *name > *after
                    && let Some(metadata) = existing(fs::metadata(root.join(name)))?
                {
                    let age = metadata.modified()?.duration_since(UNIX_EPOCH);
                    let stored_ms = age.unwrap_or_default().as_millis().try_into().unwrap_or(0);
                    listed.push(Listed { name: name.into(), bytes: metadata.len(), stored_ms });
                }
                Ok(())
            })?;
            Ok(listed)
        })
        .await
    }

    /// The names below `directory` that `parse` accepts, in no order. A missing root is an error.
    pub(crate) async fn names<T: Send + 'static>(
        &self,
        directory: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, Fault> {
        let directory = PathBuf::from(directory);
        self.run("list", self.stall, move |root, progress| {
            let mut names = Vec::new();
            walk(root, directory, progress, |name| {
                names.extend(parse(name));
                Ok(())
            })?;
            check_root(root)?;
            Ok(names)
        })
        .await
    }

    pub(crate) async fn children(&self) -> Result<Vec<String>, Fault> {
        self.run("list", self.stall, |root, progress| {
            let mut names = Vec::new();
            for entry in existing(fs::read_dir(root))?.into_iter().flatten() {
                progress.report();
                let entry = entry?;
                names
                    .extend(entry.file_name().into_string().ok().filter(|_| entry.path().is_dir()));
            }
            names.sort_unstable();
            Ok(names)
        })
        .await
    }

    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), Fault> {
        let names = names.to_vec();
        self.run("delete from", self.stall, move |root, progress| {
            let paths: Vec<_> = names.iter().map(|name| root.join(name)).collect();
            for path in &paths {
                existing(fs::remove_file(path))?;
                progress.report();
            }
            // A manifest must not reappear after a crash, once its parts are deleted.
            let mut parents: Vec<_> = paths.iter().filter_map(|path| path.parent()).collect();
            parents.dedup();
            for parent in parents {
                existing(File::open(parent).and_then(|it| it.sync_all()))?;
            }
            Ok(())
        })
        .await
    }

    /// Runs `work` on another thread, and abandons it if it reports no progress for `patience`.
    async fn run<T: Send + 'static>(
        &self,
        verb: &str,
        patience: Duration,
        work: impl FnOnce(&Path, &Progress) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        self.run_watched(patience, work).await.map_err(|error| {
            let why = format!("cannot {verb} {}: {error}", self.path.display());
            match Errno::from_io_error(&error) {
                Some(Errno::ACCESS | Errno::PERM) => Fault::Denied(format!(
                    "{why}; users with different IDs need a common group that owns the archive, \
                     and mode 2770 on its directories, or 2750 if the group only reads"
                )),
                Some(Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG | Errno::ROFS) => {
                    Fault::Denied(why)
                }
                Some(_) | None => Fault::Unavailable(why),
            }
        })
    }

    async fn run_watched<T: Send + 'static>(
        &self,
        patience: Duration,
        work: impl FnOnce(&Path, &Progress) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let stalled = || io::Error::other(format!("it did not respond in {}s", patience.as_secs()));
        let mut slot = None;
        if let Some(slots) = &self.slots {
            let acquired = timeout(patience, Arc::clone(slots).acquire_owned()).await;
            slot = Some(acquired.map_err(|_| stalled())?.expect("it is never closed"));
        }
        let progress = Arc::new(Progress::default());
        let reported = Arc::clone(&progress);
        let path = self.path.clone();
        let mut done = std::pin::pin!(tasks::spawn_blocking(move || {
            let _slot = slot;
            work(&path, &reported)
        }));
        loop {
            match timeout(patience, &mut done).await {
                Ok(result) => return result.map_err(io::Error::other)?,
                Err(_) if progress.0.swap(false, Ordering::Relaxed) => {}
                Err(_) => return Err(stalled()),
            }
        }
    }
}

fn check_root(root: &Path) -> io::Result<()> {
    if root.try_exists()? { Ok(()) } else { Err(missing_root()) }
}

fn missing_root() -> io::Error {
    io::Error::other("the directory does not exist; is it mounted?")
}

/// Calls `visit` with the name of each file below `directory`. It follows symbolic links.
fn walk(
    root: &Path,
    directory: PathBuf,
    progress: &Progress,
    mut visit: impl FnMut(&str) -> io::Result<()>,
) -> io::Result<()> {
    let mut pending = vec![directory];
    while let Some(directory) = pending.pop() {
        for entry in existing(fs::read_dir(root.join(&directory)))?.into_iter().flatten() {
            progress.report();
            let entry = entry?;
            let path = directory.join(entry.file_name());
            let Some(name) = path.to_str() else { continue };
            let kind = match entry.file_type() {
                Ok(kind) if !kind.is_symlink() => Some(kind),
                Ok(_) | Err(_) => existing(fs::metadata(entry.path()))?.map(|it| it.file_type()),
            };
            if kind.is_some_and(|it| it.is_dir()) {
                pending.push(path);
            } else if kind.is_some_and(|it| it.is_file()) {
                visit(name)?;
            }
        }
    }
    Ok(())
}

fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Writes and syncs the object under a temporary name.
fn write(root: &Path, name: &str, content: &[u8], progress: &Progress) -> io::Result<Draft> {
    for (end, _) in name.match_indices('/') {
        create_directory(&root.join(&name[..end]))?;
        progress.report();
    }
    let path = root.join(name);
    // A temporary name that began with the object's name would be listed as that object.
    let (draft, mut file) = Draft::create_as(&path.with_file_name("incomplete"), &path)?;
    let mut directory = fs::metadata(path.parent().unwrap_or(root))?;
    // Version 0.3.0 left the subdirectories readable, so that one `chmod` of `root` shared them.
    if !is_shared(directory.mode()) && directory.mode() & GROUP_READ_ONLY == GROUP_READ_ONLY {
        directory = fs::metadata(root)?;
    }
    give_to_folder(draft.path());
    share(&directory, &file, 0o640)?;
    for step in content.chunks(SYNC_BYTES) {
        file.write_all(step)?;
        file.sync_all()?;
        progress.report();
    }
    if content.is_empty() {
        file.sync_all()?;
    }
    Ok(draft)
}

/// Creates a directory durably, if it is missing. Its parent must exist.
fn create_directory(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    let above = fs::metadata(parent)?;
    let shared_mode = 0o700 | (above.mode() & GROUP_ALL);
    let inherits_group = is_shared(above.mode()) && above.mode() & SET_GROUP_ID != 0;
    if inherits_group {
        // The systemd unit forbids a `chmod` that keeps the inherited setgid bit, so the mode must
        // pass the umask. That exposes nothing else, because mmapd creates all data with mode 0600.
        static RELAXED: Once = Once::new();
        RELAXED.call_once(|| _ = umask(umask(Mode::RWXG | Mode::RWXO) - Mode::RWXG));
    }
    match DirBuilder::new().mode(if inherits_group { shared_mode } else { 0o700 }).create(path) {
        // Another node has just created it.
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => return Ok(()),
        created => created?,
    }
    give_to_folder(path);
    if !inherits_group {
        share(&above, &File::open(path)?, shared_mode)?;
    }
    File::open(parent)?.sync_all()
}

/// Gives a new `file` the directory's group and `mode`, if the directory is shared.
fn share(directory: &Metadata, file: &File, mode: u32) -> io::Result<()> {
    // The file stays private if this user is not in the group. Some file systems have no modes.
    if is_shared(directory.mode())
        && (file.metadata()?.gid() == directory.gid()
            || std::os::unix::fs::fchown(file, None, Some(directory.gid())).is_ok())
    {
        drop(file.set_permissions(Permissions::from_mode(mode)));
    }
    Ok(())
}

/// Whether a directory's mode shows that it was set up for its group. The 775, 750 and 2755 that
/// common umasks produce do not, nor does the 1777 of `/tmp`.
fn is_shared(mode: u32) -> bool {
    let sets_group = mode & SET_GROUP_ID != 0;
    let excludes_others = mode & 0o007 == 0;
    match mode & GROUP_ALL {
        GROUP_ALL => sets_group || excludes_others,
        GROUP_READ_ONLY => sets_group && excludes_others,
        _ => false,
    }
}

fn check_space(directory: &Path, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(directory)?;
    let [size, free] = [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
    if size > 0 && free < bytes + FREE_BYTES.min(size / 10) {
        return Err(io::Error::other("the disk is almost full"));
    }
    Ok(())
}
