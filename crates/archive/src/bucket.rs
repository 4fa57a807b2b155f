//! Blocking access to the objects below one prefix. Every operation has a deadline.
//!
//! The calling thread both allocates and frees the buffer of an object. The allocator is slow to
//! reuse large blocks that another thread has freed, so memory would grow with the backup.

use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetResult, GetResultPayload, ObjectStore, ObjectStoreExt};
use tokio::runtime::{Builder, Runtime};

use crate::destination::{Destination, Service};
use crate::error::Error;
use crate::inventory::Listed;
use crate::layout;
use crate::s3;
use files::Draft;
use replica::tasks;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A directory may share its disk with a node, so this much stays free, or a tenth of a small disk.
const FREE_BYTES: u64 = 1 << 30;

/// The archive has its own threads, so that a hung destination cannot occupy those of the node.
pub(crate) fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        let mut builder = Builder::new_multi_thread();
        builder.thread_name("backup-io").worker_threads(1).max_blocking_threads(8).enable_all();
        builder.build().expect("a thread can be started")
    })
}

fn wait<T>(operation: impl Future<Output = T>) -> Result<T, Error> {
    let timed = runtime().block_on(async { tokio::time::timeout(TIMEOUT, operation).await });
    timed.map_err(|_| Error::unavailable(format!("the archive did not respond in {TIMEOUT:?}")))
}

#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    pub(crate) url: String,
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    directory: Option<PathBuf>,
}

impl Bucket {
    pub(crate) fn open(Destination { url, service, prefix }: Destination) -> Result<Self, Error> {
        let (store, directory): (Arc<dyn ObjectStore>, _) = match service {
            Service::Directory(path) => {
                (Arc::new(LocalFileSystem::new().with_fsync(true)), Some(path))
            }
            Service::S3(s3) => (Arc::new(s3::client(s3)?), None),
        };
        Ok(Self { url, store, prefix, directory })
    }

    pub(crate) fn below(&self, name: &str) -> Self {
        Self {
            url: format!("{}/{name}", self.url),
            store: Arc::clone(&self.store),
            prefix: self.path(name),
            directory: self.directory.as_ref().map(|path| path.join(name)),
        }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    pub(crate) fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        let content = Bytes::from(content);
        if let Some(directory) = self.directory.clone() {
            let name = name.to_owned();
            let content = content.clone();
            let write = move || write_object(&directory, &name, &content);
            return wait(async { tasks::spawn_blocking(write).await })?
                .map_err(Error::unavailable)?
                .map_err(|why| Error::unavailable(format!("cannot write to {}: {why}", self.url)));
        }
        wait(self.store.put(&self.path(name), content.clone().into()))?
            .map(drop)
            .map_err(Error::unavailable)
    }

    /// Reads an object and checks it against the hash in its name.
    pub(crate) fn get(&self, name: &str) -> Result<Bytes, Error> {
        let found = match wait(self.store.get(&self.path(name)))? {
            Err(object_store::Error::NotFound { .. }) => return Err(Error::missing(name)),
            found => found.map_err(Error::unavailable)?,
        };
        if found.meta.size > layout::OBJECT_MAX {
            return Err(Error::corrupt(name, "it is too large"));
        }
        let content = wait(download(found))?.map_err(Error::unavailable)?;
        if !layout::matches_hash(name, &content) {
            return Err(Error::corrupt(name, "its content does not match its hash"));
        }
        Ok(content.into())
    }

    pub(crate) fn list(&self) -> Result<Vec<Listed>, Error> {
        let _context = runtime().enter();
        let (mut objects, mut listed) = (self.store.list(Some(&self.prefix)), Vec::new());
        while let Some(object) = wait(objects.try_next())?.map_err(Error::unavailable)? {
            let name: Path =
                object.location.prefix_match(&self.prefix).into_iter().flatten().collect();
            let stored_ms = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
            listed.push(Listed { name: name.into(), bytes: object.size, stored_ms });
        }
        Ok(listed)
    }

    /// The names of the prefixes directly below this one.
    pub(crate) fn children(&self) -> Result<Vec<String>, Error> {
        let found = wait(self.store.list_with_delimiter(Some(&self.prefix)))?;
        let prefixes = found.map_err(Error::unavailable)?.common_prefixes;
        Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) fn delete(&self, names: &[String]) -> Result<(), Error> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut results = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = wait(results.next())? {
            if !matches!(result, Err(object_store::Error::NotFound { .. })) {
                result.map_err(Error::unavailable)?;
            }
        }
        Ok(())
    }
}

fn write_object(directory: &std::path::Path, name: &str, content: &[u8]) -> io::Result<()> {
    let path = directory.join(name);
    create_directory(path.parent().unwrap_or(directory))?;
    check_space(directory, content.len() as u64)?;
    // A temporary name that began with the object's name would be listed as that object.
    let (draft, mut file) = Draft::create_as(&path.with_file_name("incomplete"), &path)?;
    file.write_all(content)?;
    file.sync_all()?;
    draft.replace()
}

/// Creates a private directory and its parents durably.
fn create_directory(directory: &std::path::Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.is_dir()) else { return Ok(()) };
    create_directory(parent)?;
    // `recursive` accepts a directory that another node has just created.
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    File::open(parent)?.sync_all()
}

fn check_space(directory: &std::path::Path, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::statvfs(directory)?;
    let [size, free] = [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
    if size > 0 && free < bytes + FREE_BYTES.min(size / 10) {
        return Err(io::Error::other("the disk is almost full"));
    }
    Ok(())
}

async fn download(found: GetResult) -> io::Result<Vec<u8>> {
    let size = found.meta.size;
    let mut content = Vec::with_capacity(size.try_into().unwrap_or(0));
    match found.payload {
        GetResultPayload::File(file, _) => {
            tasks::spawn_blocking(move || {
                file.take(size).read_to_end(&mut content).map(|_| content)
            })
            .await?
        }
        GetResultPayload::Stream(mut chunks) => {
            while let Some(chunk) = chunks.try_next().await? {
                content.extend_from_slice(&chunk);
            }
            Ok(content)
        }
    }
}
