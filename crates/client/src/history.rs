//! The history of keys. Watches use the same type for changes.

use bytes::Bytes;
use reqwest::Method;

use super::call::{Call, Kind};
use super::error::Error;
use super::keys::Answer;
use super::origin::Use;
use super::path;
use super::transport::Client;
use super::types::{Consistency, Entry, value_of};
use api::answers::{self, ChangeKind, PastChange, Reason, RevisionPage};

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// Whether the key was written or deleted.
    pub kind: ChangeKind,
    /// The revision of the change.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// The new value; empty if only keys were requested.
    pub value: Bytes,
    /// The content type of the new value.
    pub content_type: String,
    /// The number of writes since the key's creation. Only a put has it.
    pub version: Option<u64>,
    /// The revision that created the key. Only a put has it.
    pub create_revision: Option<u64>,
    /// The previous value, if the watch requested it and the key existed.
    pub prev: Option<Entry>,
    /// The revision of the previous change of the key. Only the history has it.
    pub prev_revision: Option<u64>,
    /// The cause.
    pub reason: Reason,
    /// The wall-clock time of the change according to one node, such as `2026-01-31T12:00:00Z`. Only
    /// the history has it, except for changes made by version 0.1.0.
    pub at: Option<String>,
    /// The name of the caller who requested the change. Only the history has it, except for anonymous
    /// callers, an expiry, the end of a lease, and changes before feature version 7.
    pub by: Option<String>,
}

impl Change {
    /// A requested change that left the key as `entry`, or deleted it.
    #[must_use]
    pub fn new(key: Bytes, revision: u64, entry: Option<Entry>) -> Self {
        let kind = if entry.is_some() { ChangeKind::Put } else { ChangeKind::Delete };
        let (version, create_revision) =
            entry.as_ref().map(|it| (it.version, it.create_revision)).unzip();
        let (value, content_type) = entry.map(|it| (it.value, it.content_type)).unwrap_or_default();
        Self {
            kind,
            revision,
            key,
            value,
            content_type,
            version,
            create_revision,
            prev: None,
            prev_revision: None,
            reason: Reason::Request,
            at: None,
            by: None,
        }
    }

    /// A change from the history of `key`.
    fn of_past(key: &Bytes, change: PastChange) -> Result<Self, Error> {
        Ok(Self {
            kind: change.kind,
            revision: change.revision,
            key: key.clone(),
            value: value_of(change.value, change.encoding)?,
            content_type: change.content_type.unwrap_or_default(),
            version: change.version,
            create_revision: change.create_revision,
            prev: None,
            prev_revision: change.prev_revision,
            reason: change.reason,
            at: change.at,
            by: change.by,
        })
    }
}

/// One page of the history of a key, newest change first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The changes.
    pub changes: Vec<Change>,
    /// The revision of the store when it was read.
    pub revision: u64,
    /// The argument of [`Past::before`] for the next page; `None`: there are no older changes.
    pub next_before: Option<u64>,
    /// The history contains the changes after this revision.
    pub oldest_revision: u64,
    /// The time of the oldest retained change of any key. `None` if the history was never trimmed, or
    /// that time is unknown.
    pub complete_since: Option<String>,
}

/// A request for the history of a key. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Past {
    client: Client,
    call: Call,
    key: Bytes,
}

impl Client {
    /// Reads the changes of a key, newest first, as far as the history goes back.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// for change in client.history("color").limit(10).await?.changes {
    ///     println!("{} {:?} {:?}", change.revision, change.kind, change.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn history(&self, key: impl AsRef<[u8]>) -> Past {
        let key = Bytes::copy_from_slice(key.as_ref());
        let call = Call::new(Method::GET, path::of_history(&self.scope.full(&key)), Kind::Read);
        Past { client: self.clone(), call, key }
    }

    /// Reads one page of the revisions that changed keys with a prefix, newest first. A transaction
    /// or range delete is one item.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// for item in client.revisions("app/").limit(10).await?.items {
    ///     println!("{} deleted {} keys, by {:?}", item.revision, item.deletes, item.by);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn revisions(&self, prefix: impl AsRef<[u8]>) -> Revisions {
        let call = Call::new(Method::GET, "/v1/history", Kind::Read)
            .query("prefix", self.scope.full(prefix));
        Revisions { client: self.clone(), call }
    }
}

impl Past {
    /// Limits the number of changes.
    #[must_use]
    pub fn limit(mut self, limit: u64) -> Self {
        self.call = self.call.number("limit", limit);
        self
    }

    /// Returns only changes before this revision.
    #[must_use]
    pub fn before(mut self, revision: u64) -> Self {
        self.call =
            self.call.number("before", revision).origin(Use::Position, self.client.cluster_id());
        self
    }

    /// Sets the consistency of the read.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.call = self.call.query("consistency", consistency.as_str());
        self
    }
}

impl IntoFuture for Past {
    type Output = Result<History, Error>;
    type IntoFuture = Answer<History>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let past: answers::Past = self.client.json(self.call).await?;
            let changes = past.items.into_iter().map(|change| Change::of_past(&self.key, change));
            Ok(History {
                changes: changes.collect::<Result<_, _>>()?,
                revision: past.revision,
                next_before: past.next_before,
                oldest_revision: past.oldest_revision,
                complete_since: past.complete_since,
            })
        })
    }
}

/// A request for the revisions that changed a prefix. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Revisions {
    client: Client,
    call: Call,
}

impl Revisions {
    /// Limits the number of revisions.
    #[must_use]
    pub fn limit(mut self, limit: u64) -> Self {
        self.call = self.call.number("limit", limit);
        self
    }

    /// Returns only revisions before this one, such as [`RevisionPage::next_before`].
    #[must_use]
    pub fn before(mut self, revision: u64) -> Self {
        self.call =
            self.call.number("before", revision).origin(Use::Position, self.client.cluster_id());
        self
    }
}

impl IntoFuture for Revisions {
    type Output = Result<RevisionPage, Error>;
    type IntoFuture = Answer<RevisionPage>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut page: RevisionPage = self.client.json(self.call).await?;
            for item in &mut page.items {
                self.client.scope.strip_fields(&mut item.key, &mut item.key_b64);
                self.client.scope.strip_fields(&mut item.last_key, &mut item.last_key_b64);
            }
            Ok(page)
        })
    }
}
