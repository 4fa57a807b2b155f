//! The objects below one prefix, in a directory or a cloud. An operation fails once it has made
//! no progress for 30 s, or 2 s for the witness, however large its object is.
//!
//! The calling thread both allocates and frees the buffer of an object. The allocator is slow to
//! reuse large blocks that another thread has freed, so memory would grow with the backup.

use std::sync::OnceLock;

use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

use crate::cloud;
use crate::destination::{Destination, Service};
use crate::directory::Directory;
use archive_engine::inventory::Listed;
use archive_engine::{Fault, layout};
use engine::witness;
use raft::types::ClusterId;

const DELETE_BATCH: usize = 32;

/// The archive has its own threads, so that a hung destination cannot occupy those of the node.
pub(crate) fn runtime() -> &'static Runtime {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    RUNTIME.get_or_init(|| {
        let mut builder = Builder::new_multi_thread();
        // Each concurrent read from a directory needs a thread. They are started on demand.
        builder.thread_name("backup-io").worker_threads(1).max_blocking_threads(72).enable_all();
        builder.build().expect("a thread can be started")
    })
}

/// The methods that are not `async` block.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    pub(crate) url: String,
    store: Store,
}

#[derive(Clone, Debug)]
enum Store {
    Directory(Directory),
    Cloud(cloud::Prefix),
}

impl Bucket {
    /// Contacts nothing and creates nothing.
    pub(crate) fn open(Destination { url, service }: Destination) -> Result<Self, Fault> {
        let store = match service {
            Service::Directory(path) => Store::Directory(Directory::new(path)),
            Service::Cloud(access) => Store::Cloud(cloud::Prefix::open(*access)?),
        };
        Ok(Self { url, store })
    }

    pub(crate) fn below(&self, name: &str) -> Self {
        let store = match &self.store {
            Store::Directory(it) => Store::Directory(it.at(it.path.join(name))),
            Store::Cloud(prefix) => Store::Cloud(prefix.below(name)),
        };
        Self { url: format!("{}/{name}", self.url), store }
    }

    /// The reverse of [`Self::below`].
    pub(crate) fn parent(&self) -> Self {
        let store = match &self.store {
            Store::Directory(it) => Store::Directory(it.at(store::disk::parent(&it.path))),
            Store::Cloud(prefix) => Store::Cloud(prefix.parent()),
        };
        Self { url: self.url.rsplit_once('/').map_or(".", |(parent, _)| parent).into(), store }
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.store, Store::Directory(_))
    }

    /// Creates the bucket's own directory and its parents. A cloud needs none.
    pub(crate) fn create(&self) -> Result<(), Fault> {
        match &self.store {
            Store::Directory(directory) => runtime().block_on(directory.create()),
            Store::Cloud(_) => Ok(()),
        }
    }

    /// Stores an object. The bucket's own directory must exist, because it may be on a mount.
    pub(crate) fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Fault> {
        let content = Bytes::from(content);
        match &self.store {
            Store::Directory(directory) => runtime().block_on(directory.put(name, &content)),
            Store::Cloud(prefix) => runtime().block_on(prefix.put(name, &content)),
        }
    }

    /// Reads an object and checks it against the hash in its name. A witness's record has a checksum
    /// instead, which its decoder checks.
    pub(crate) fn get(&self, name: &str) -> Result<Bytes, Fault> {
        runtime().block_on(self.fetch(name))
    }

    /// Like [`Self::get`]. The future must run on [`runtime`], as a task or in `block_on`.
    pub(crate) async fn fetch(&self, name: &str) -> Result<Bytes, Fault> {
        let content = match &self.store {
            Store::Directory(directory) => directory.get(name).await?,
            Store::Cloud(prefix) => prefix.get(name).await?,
        };
        if witness::Name::parse(name).is_none() && !layout::matches_hash(name, &content) {
            return Err(Fault::corrupt(name, "its content does not match its hash"));
        }
        Ok(content.into())
    }

    pub(crate) fn list(&self) -> Result<Vec<Listed>, Fault> {
        self.list_in("", None)
    }

    /// The objects below `directory` whose names are greater than `after`, sorted by name. Names
    /// are relative to the bucket. A missing directory is empty.
    pub(crate) fn list_in(
        &self,
        directory: &str,
        after: Option<&str>,
    ) -> Result<Vec<Listed>, Fault> {
        let mut listed = Vec::new();
        self.list_into(directory, after, &mut listed).map(|()| listed)
    }

    /// Like [`Self::list`]. After an error, `listed` has the first objects, and the next call
    /// continues after them.
    pub(crate) fn continue_listing(&self, listed: &mut Vec<Listed>) -> Result<(), Fault> {
        // The directory buckets of Amazon S3 list in no particular order.
        if !listed.is_sorted_by(|a, b| a.name < b.name) {
            listed.clear();
        }
        let after = listed.last().map(|it| it.name.clone());
        self.list_into("", after.as_deref(), listed)
    }

    fn list_into(
        &self,
        directory: &str,
        after: Option<&str>,
        listed: &mut Vec<Listed>,
    ) -> Result<(), Fault> {
        match &self.store {
            Store::Directory(root) => {
                listed.extend(runtime().block_on(root.list(directory, after))?)
            }
            Store::Cloud(prefix) => runtime().block_on(prefix.list(directory, after, listed))?,
        }
        listed.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    /// Whether a cloud has sent any response, even an error.
    pub(crate) fn has_responded(&self) -> bool {
        matches!(&self.store, Store::Cloud(prefix) if prefix.has_responded())
    }

    /// The bucket's region, if S3 has refused a request that was meant for another one.
    pub(crate) fn other_region(&self) -> Option<&str> {
        match &self.store {
            Store::Directory(_) => None,
            Store::Cloud(prefix) => prefix.other_region(),
        }
    }

    /// When the Azure SAS token in use expires. It does no I/O.
    pub(crate) fn sas_expires_ms(&self) -> Option<u64> {
        match &self.store {
            Store::Directory(_) => None,
            Store::Cloud(prefix) => prefix.sas_expires_ms(),
        }
    }

    /// The last part of the URL. For an archive, that is its cluster's ID.
    pub(crate) fn name(&self) -> &str {
        self.url.rsplit('/').next().unwrap_or_default()
    }

    /// The archives directly below this prefix, and the prefix itself if it is one.
    pub(crate) fn archives(&self) -> Result<Vec<Self>, Fault> {
        let is_id = |name: &&String| name.parse::<ClusterId>().is_ok();
        let children = self.children()?;
        let own = children.iter().any(|name| name == "full" || name == "log").then(|| self.clone());
        Ok(children.iter().filter(is_id).map(|id| self.below(id)).chain(own).collect())
    }

    /// The names of the prefixes directly below this one.
    fn children(&self) -> Result<Vec<String>, Fault> {
        match &self.store {
            Store::Directory(directory) => runtime().block_on(directory.children()),
            Store::Cloud(prefix) => runtime().block_on(prefix.children()),
        }
    }

    /// Removes a subdirectory and then the bucket's own directory, if they are empty.
    pub(crate) fn remove_empty(&self, directory: &str) {
        if let Store::Directory(Directory { path, .. }) = &self.store {
            drop(std::fs::remove_dir(path.join(directory)));
            drop(std::fs::remove_dir(path));
        }
    }

    /// Deletes the objects that exist.
    pub(crate) fn delete(&self, names: &[String]) -> Result<(), Fault> {
        runtime().block_on(self.remove(names))
    }

    async fn remove(&self, names: &[String]) -> Result<(), Fault> {
        match &self.store {
            Store::Directory(directory) => directory.delete(names).await,
            Store::Cloud(prefix) => prefix.delete(names).await,
        }
    }
}

/// The witness's objects, whose names have no hash. If the bucket's own directory is missing, it is
/// an error to create, read or list them.
impl Bucket {
    /// The same objects, with a short timeout and no retries. It shares no connection with `self`.
    pub(crate) fn for_witness(self) -> Result<Self, Fault> {
        let store = match self.store {
            Store::Directory(directory) => Store::Directory(directory.for_witness()),
            Store::Cloud(prefix) => Store::Cloud(prefix.for_witness()?),
        };
        Ok(Self { url: self.url, store })
    }

    /// Stores an object atomically, and fails if it exists.
    pub(crate) async fn put_new(&self, name: &str, content: &Bytes) -> Result<(), Fault> {
        if self.try_put_new(name, content).await? {
            return Ok(());
        }
        Err(Fault::Denied(format!("cannot create {}/{name}: it exists", self.url)))
    }

    /// Creates an empty object unless it exists. Fails without write access, even if it exists.
    pub(crate) async fn touch(&self, name: &str) -> Result<(), Fault> {
        self.try_put_new(name, &Bytes::new()).await.map(drop)
    }

    async fn try_put_new(&self, name: &str, content: &Bytes) -> Result<bool, Fault> {
        match &self.store {
            Store::Directory(directory) => directory.try_put_new(name, content).await,
            Store::Cloud(prefix) => prefix.try_put_new(name, content).await,
        }
    }

    /// Deletes the objects that exist. A service responds to a bulk delete only when it is done, so
    /// the short timeout needs small batches.
    pub(crate) async fn delete_in_batches(&self, names: &[String]) -> Result<(), Fault> {
        for batch in names.chunks(DELETE_BATCH) {
            self.remove(batch).await?;
        }
        Ok(())
    }

    /// Reads an object, which is durable afterwards.
    pub(crate) async fn fetch_durably(&self, name: &str) -> Result<Vec<u8>, Fault> {
        match &self.store {
            Store::Directory(directory) => directory.get_durable(name).await,
            Store::Cloud(prefix) => prefix.get(name).await,
        }
    }

    /// The first `limit` names below `directory` that `parse` accepts. `parse` must preserve their order.
    pub(crate) async fn first_names<T: Ord + Send + 'static>(
        &self,
        directory: &str,
        limit: usize,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, Fault> {
        let mut names = match &self.store {
            Store::Directory(root) => root.names(directory, parse).await?,
            Store::Cloud(prefix) => prefix.names(directory, limit, parse).await?,
        };
        names.sort_unstable();
        names.truncate(limit);
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &std::path::Path) -> Bucket {
        let destination = Destination::new(path.to_str().unwrap(), &Default::default());
        Bucket::open(destination.unwrap()).unwrap()
    }

    #[test]
    fn only_create_makes_the_buckets_own_directory() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = open(dir.path()).below("mount").below("cluster");
        let name = layout::name("log/1", b"x", "");
        let error = bucket.put(&name, b"x".into()).unwrap_err();
        assert!(error.to_string().ends_with("does not exist; is it mounted?"), "{error}");
        assert!(open(dir.path()).children().unwrap().is_empty());
        assert!(matches!(bucket.get(&name), Err(Fault::Missing(_))));
        bucket.create().unwrap();
        bucket.put(&name, b"x".into()).unwrap();
        assert_eq!(bucket.get(&name).unwrap(), "x");
    }

    #[test]
    fn a_listing_can_be_limited_to_the_end_of_one_directory() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = open(dir.path());
        for name in ["log/3", "log/1", "log/2", "logs/4", "file"] {
            bucket.put(name, Vec::new()).unwrap();
        }
        let names = |directory, after| -> Vec<_> {
            bucket.list_in(directory, after).unwrap().into_iter().map(|it| it.name).collect()
        };
        assert_eq!(names("log", Some("log/1")), ["log/2", "log/3"]);
        assert!(names("full", None).is_empty());
        assert!(matches!(bucket.list_in("file", None), Err(Fault::Denied(_))));
        bucket.delete(&["log/2".into(), "full/1".into()]).unwrap();
        assert_eq!(names("", None), ["file", "log/1", "log/3", "logs/4"]);
    }
}
