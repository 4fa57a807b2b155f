//! A copy of a prefix in memory, which a watch keeps current.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::clock;
use super::diff::Difference;
use super::error::Error;
use super::history::Change;
use super::origin::{ClusterId, SeenClusters};
use super::task::Task;
use super::transport::Client;
use super::types::Entry;
use super::watch::Probe;
use api::answers::ChangeKind;
use api::document::{assemble, folder_of};

/// The pause after an error.
const PAUSE: Duration = Duration::from_millis(500);

/// The keys of a prefix at one revision. It never changes, and is cheap to clone.
///
/// The entries have no `lease` or `ttl`.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    prefix: Bytes,
    revision: u64,
    cluster: Option<ClusterId>,
    entries: Arc<BTreeMap<Bytes, Entry>>,
}

impl Snapshot {
    /// The revision that the snapshot shows.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The cluster that the revision belongs to. `None` if the response did not name it.
    #[must_use]
    pub fn cluster(&self) -> Option<&ClusterId> {
        self.cluster.as_ref()
    }

    /// Looks up a key by its full name, including the prefix.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Entry> {
        self.entries.get(key.as_ref())
    }

    /// All entries, ordered by key.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.values()
    }

    /// Deserializes the nested document that `mmapctl export` would print for the prefix.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// #[derive(serde::Deserialize)]
    /// struct Settings {
    ///     debug: bool,
    /// }
    /// let settings: Settings = client.cache("app/").await?.snapshot().deserialize()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] names the setting that is invalid or does not fit `T`. Serde's part of the
    /// message may quote its value.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let invalid = |why: &dyn std::fmt::Display| Error::Invalid(why.to_string());
        let entries = self.entries().map(|it| (&*it.key, &*it.value, &*it.content_type));
        let document = assemble(&folder_of(&self.prefix), entries).map_err(|it| invalid(&it))?;
        let json = serde_json::to_value(document).map_err(|it| invalid(&it))?;
        serde_path_to_error::deserialize(json).map_err(|it| invalid(&it))
    }

    /// The keys that were written or deleted since an earlier snapshot, in order. This compares all
    /// entries.
    ///
    /// ```no_run
    /// # async fn example(mut cache: mmapd_client::Cache) {
    /// let mut seen = cache.snapshot();
    /// loop {
    ///     cache.changed().await;
    ///     let earlier = std::mem::replace(&mut seen, cache.snapshot());
    ///     println!("{:?}", seen.changes_since(&earlier));
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn changes_since(&self, earlier: &Self) -> Vec<Difference> {
        let keys = earlier.entries.keys().chain(self.entries.keys());
        let changed: BTreeSet<_> = keys.filter(|key| earlier.get(key) != self.get(key)).collect();
        let difference = |key| Difference::new(earlier.get(key).cloned(), self.get(key).cloned());
        changed.into_iter().map(difference).collect()
    }

    fn apply(&mut self, change: Change) {
        let entries = Arc::make_mut(&mut self.entries);
        if change.kind != ChangeKind::Put {
            entries.remove(&change.key);
            return;
        }
        let entry = Entry {
            key: change.key.clone(),
            size: change.value.len() as u64,
            value: change.value,
            content_type: change.content_type,
            create_revision: change.create_revision.unwrap_or_default(),
            mod_revision: change.revision,
            version: change.version.unwrap_or_default(),
            lease: None,
            ttl: None,
        };
        entries.insert(change.key, entry);
    }
}

#[derive(Debug)]
struct State {
    snapshot: Snapshot,
    /// The snapshot has every write that was acknowledged before this time, by [`clock::now`].
    current_at: Duration,
    error: Option<Arc<Error>>,
    /// Counts the changes of the entries and of `error`, but not those of the revision alone.
    changes: u64,
}

/// The background task's end of the state. It reports an error if the task ends before the cache.
struct Publisher(watch::Sender<State>);

impl Publisher {
    fn fail(&self, error: Error) {
        if self.0.borrow().error.is_none() {
            log::warn!("a cache is not being updated: {error}");
        }
        self.0.send_modify(|state| {
            state.error = Some(Arc::new(error));
            state.changes += 1;
        });
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        if !self.0.is_closed() {
            self.fail(Error::Broken("the cache's task or runtime has stopped".into()));
        }
    }
}

/// The keys of a prefix, kept current by a background task until the last clone is dropped.
///
/// During an outage the cache keeps its contents, and [`Cache::age`] grows. If another cluster
/// replaces its own, the cache lists the keys again.
#[derive(Clone, Debug)]
pub struct Cache {
    state: watch::Receiver<State>,
    /// [`State::changes`] when [`Self::changed`] last returned.
    seen: u64,
    clusters: Arc<SeenClusters>,
    _task: Arc<Task<()>>,
}

impl Client {
    /// Reads all keys with this prefix into memory, and follows their changes.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// let config = client.cache("config/").await?;
    /// let written = client.put("config/workers", "4").await?;
    /// let snapshot = config.wait_for(written.revision).await;
    /// assert!(snapshot.get("config/workers").is_some());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first listing failed; see [`Error`]. Later errors are retried.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub async fn cache(&self, prefix: impl AsRef<[u8]>) -> Result<Cache, Error> {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        let (sender, state) = watch::channel(list(self, &prefix).await?);
        let task = Task::spawn(maintain(self.without_timeout(), prefix, Publisher(sender)));
        Ok(Cache { state, seen: 0, clusters: Arc::clone(self.clusters()), _task: Arc::new(task) })
    }
}

impl Cache {
    /// The current contents.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        self.state.borrow().snapshot.clone()
    }

    /// An upper bound on staleness: the cache has every write that was acknowledged longer ago. On
    /// a healthy cluster it stays below about twice the server's `watch.progress`.
    #[must_use]
    pub fn age(&self) -> Duration {
        let current_at = self.state.borrow().current_at;
        clock::now().saturating_sub(current_at)
    }

    /// Why the cache cannot follow the cluster, such as a lost quorum or a rejected token.
    #[must_use]
    pub fn error(&self) -> Option<Arc<Error>> {
        self.state.borrow().error.clone()
    }

    /// Whether the background task has ended, because it panicked or its runtime was shut down.
    /// Unlike other errors this is permanent, so create a new cache.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.state.has_changed().is_err()
    }

    /// Waits until the entries or [`Self::error`] may have changed since this method last returned,
    /// or since the cache was created. Several changes may be reported as one. Each clone keeps track
    /// of its own calls. Cancel safe.
    pub async fn changed(&mut self) {
        let seen = self.seen;
        let changes = self.state.wait_for(|it| it.changes != seen).await.map(|it| it.changes);
        // This fails only if the runtime has stopped.
        let Ok(changes) = changes else { return std::future::pending().await };
        self.seen = changes;
    }

    /// Waits until the cache has reached a revision, such as that of a write to its prefix.
    pub async fn wait_for(&self, revision: u64) -> Snapshot {
        let mut state = self.state.clone();
        // The revisions of a replaced cluster are not comparable.
        let is_current =
            |it: &Snapshot| it.cluster.is_none() || it.cluster == self.clusters.current();
        // This fails only if the runtime has stopped.
        drop(
            state.wait_for(|it| it.snapshot.revision >= revision && is_current(&it.snapshot)).await,
        );
        self.snapshot()
    }
}

async fn list(client: &Client, prefix: &Bytes) -> Result<State, Error> {
    let current_at = clock::now();
    let mut entries = BTreeMap::new();
    let mut revision = 0;
    let mut cluster = None;
    let mut next = Some(client.list().prefix(prefix));
    while let Some(list) = next {
        let (page, origin) = list.page_with_origin().await?;
        cluster = origin.or(cluster);
        next = list.after_at(&page, cluster.clone());
        revision = page.revision;
        let keyed = |entry: Entry| (entry.key.clone(), Entry { lease: None, ttl: None, ..entry });
        entries.extend(page.items.into_iter().map(keyed));
    }
    let snapshot =
        Snapshot { prefix: prefix.clone(), revision, cluster, entries: Arc::new(entries) };
    Ok(State { snapshot, current_at, error: None, changes: 0 })
}

async fn maintain(client: Client, prefix: Bytes, state: Publisher) -> Result<(), Error> {
    loop {
        let listed = match follow(&client, &prefix, &state).await {
            Err(error) if !error.is("compacted") => Err(error),
            Ok(()) | Err(_) => list(&client, &prefix).await,
        };
        match listed {
            Ok(listed) => {
                state.0.send_modify(|it| *it = State { changes: it.changes + 1, ..listed })
            }
            Err(error) => state.fail(error),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Applies changes. Returns `Ok` if the store is behind the cache, because its data was replaced.
async fn follow(client: &Client, prefix: &Bytes, state: &Publisher) -> Result<(), Error> {
    let after = state.0.borrow().snapshot.revision;
    let origin = state.0.borrow().snapshot.cluster.clone();
    let mut watch = client.watch().prefix(prefix).after_at(after, origin).start().await?;
    // The oldest probe whose revision the watch has not reached.
    let mut pending: Option<Probe> = None;
    // The watch's revision at the last probe, if that failed. A node without a quorum still sends
    // messages, so only a new revision or a successful probe clears the error.
    let mut stalled_at = None;
    loop {
        let event = watch.step().await?;
        let revision = watch.revision();
        let probe = match watch.probe.take().transpose() {
            Ok(probe) => probe,
            Err(error) => {
                stalled_at = Some(revision);
                state.fail(error);
                continue;
            }
        };
        stalled_at.take_if(|it| probe.is_some() || *it != revision);
        if probe.is_some_and(|it| it.revision < it.position) {
            return Ok(());
        }
        pending = pending.or(probe);
        state.0.send_modify(|state| {
            if state.error.take_if(|_| stalled_at.is_none()).is_some() || event.is_some() {
                state.changes += 1;
            }
            for change in event.into_iter().flat_map(|it| it.changes) {
                state.snapshot.apply(change);
            }
            state.snapshot.revision = revision;
            state.snapshot.cluster.clone_from(&watch.origin);
            if let Some(reached) = pending.take_if(|it| it.revision <= revision) {
                state.current_at = reached.asked;
            }
        });
    }
}
