//! Operations on single keys.

use std::ops::Range;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use reqwest::{Method, StatusCode};

use super::call::{Answer as Reply, Call, Kind};
use super::error::Error;
use super::grace::Grace;
use super::origin::Use;
use super::path;
use super::transport::Client;
use super::types::{Consistency, Deleted, Entry, Touched, Written};
use api::requests::Patch;
use api::{answers, show_duration};

/// The future behind `.await` on a request.
pub(super) type Answer<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

fn tag(revision: u64) -> String {
    format!("\"{revision}\"")
}

/// Converts the error `not-found` to `None`.
pub(super) fn none_if_missing<T>(answer: Result<T, Error>) -> Result<Option<T>, Error> {
    match answer {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.is("not-found") => Ok(None),
        Err(error) => Err(error),
    }
}

impl Client {
    /// Reads a key; `None`: it does not exist. The read is linearizable unless you choose another
    /// consistency.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// use mmapd_client::Consistency;
    /// let now = client.get("color").await?;
    /// let cheap = client.get("color").consistency(Consistency::Stale).await?;
    /// let then = client.get("color").at_revision(42).await?;
    /// let start = client.get("film").raw().part(0..1024).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Get {
        let call = Call::new(Method::GET, path::of_key(&self.scope.full(key)), Kind::Read);
        Get { client: self.clone(), call }
    }

    /// Writes a key.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// use std::time::Duration;
    /// let first = client.put("color", "blue").only_if_absent().await?;
    /// let then = client.put("color", "red").if_revision(first.revision).await?;
    /// client.put("visit", "now").ttl(Duration::from_secs(30)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put {
        let mut call = Call::new(Method::PUT, path::of_key(&self.scope.full(key)), Kind::Write);
        call.body = value.into();
        Put { client: self.clone(), call }
    }

    /// Deletes a key. If it does not exist, this succeeds with `deleted` 0.
    #[must_use]
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Delete {
        let call = Call::new(Method::DELETE, path::of_key(&self.scope.full(key)), Kind::Write);
        Delete { client: self.clone(), call }
    }

    /// Changes the time to live of a key; `None` removes it. This creates no new version. Fails
    /// with `not-found` if the key does not exist.
    #[must_use]
    pub fn touch(&self, key: impl AsRef<[u8]>, ttl: Option<Duration>) -> Touch {
        let call = Call::new(Method::PATCH, path::of_key(&self.scope.full(key)), Kind::Write);
        let call =
            call.json_as("application/merge-patch+json", &Patch { ttl: Some(ttl.map(Into::into)) });
        Touch { client: self.clone(), call }
    }

    /// Waits until the revision of a key differs from `known`, but at most for `wait`, in whole
    /// seconds. Returns `None` if it did not change. Fails with `not-found` if the key does not
    /// exist or is deleted meanwhile. The server may respond earlier, because `limits.max_timeout`
    /// limits the wait.
    pub async fn changed(
        &self,
        key: impl AsRef<[u8]>,
        known: u64,
        wait: Duration,
    ) -> Result<Option<Entry>, Error> {
        let call = Call::new(Method::GET, path::of_key(&self.scope.full(key)), Kind::Read)
            .header("accept", "application/json")
            .header("if-none-match", tag(known))
            .origin(Use::Position, self.cluster_id());
        let start = Instant::now();
        let mut grace = Grace::default();
        let mut left = wait;
        let answer = loop {
            let call = call.clone().header("prefer", format!("wait={}", left.as_secs().max(1)));
            match self.answer(Call { wait: left, timed: false, ..call }).await {
                Err(error) if !left.is_zero() => grace.pause(self, error).await?,
                answer => break answer?,
            }
            left = wait.saturating_sub(start.elapsed());
        };
        if answer.status == StatusCode::NOT_MODIFIED {
            return Ok(None);
        }
        let mut entry = Some(answer.read()?);
        self.scope.strip_entries(&mut entry);
        Ok(entry)
    }
}

/// A read of one key. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Get {
    client: Client,
    call: Call,
}

impl Get {
    /// Sets the consistency of the read.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.call = self.call.query("consistency", consistency.as_str());
        self
    }

    /// Makes the node wait until it has applied this revision.
    #[must_use]
    pub fn min_revision(mut self, revision: u64) -> Self {
        self.call = self
            .call
            .number("min_revision", revision)
            .origin(Use::Position, self.client.cluster_id());
        self
    }

    /// Reads the key as it was after this revision.
    #[must_use]
    pub fn at_revision(mut self, revision: u64) -> Self {
        self.call =
            self.call.number("revision", revision).origin(Use::Position, self.client.cluster_id());
        self
    }

    /// Reads only the bytes of the value, without JSON around them. Use this for large values.
    #[must_use]
    pub fn raw(self) -> Raw {
        Raw { client: self.client, call: self.call }
    }

    /// Reads the metadata of the key without its value; `None`: the key does not exist.
    pub async fn head(self) -> Result<Option<Meta>, Error> {
        let call = Call { method: Method::HEAD, ..self.call };
        let answer = none_if_missing(self.client.answer(call).await)?;
        answer.map(|answer| Meta::of(&answer)).transpose()
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<Entry>, Error>;
    type IntoFuture = Answer<Option<Entry>>;

    fn into_future(self) -> Self::IntoFuture {
        let call = self.call.header("accept", "application/json");
        Box::pin(async move {
            let mut entry = none_if_missing(self.client.json(call).await)?;
            self.client.scope.strip_entries(&mut entry);
            Ok(entry)
        })
    }
}

/// The metadata in the headers of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The revision that last wrote the key.
    pub revision: u64,
    /// The content type from the last write.
    pub content_type: String,
    /// The size of the whole value in bytes.
    pub size: u64,
}

impl Meta {
    fn of(answer: &Reply) -> Result<Self, Error> {
        let lacks = |what| Error::Unexpected(format!("a response without {what}"));
        let tag = answer.text("etag").and_then(|tag| tag.trim_matches('"').parse().ok());
        let whole = answer.text("content-range").and_then(|range| range.rsplit('/').next());
        let size = whole.or(answer.text("content-length")).and_then(|size| size.parse().ok());
        Ok(Self {
            revision: tag.ok_or_else(|| lacks("an ETag"))?,
            content_type: answer.text("content-type").unwrap_or_default().to_owned(),
            size: size.ok_or_else(|| lacks("a length"))?,
        })
    }
}

/// The bytes of a value, or a part of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The requested bytes of the value.
    pub bytes: Bytes,
    /// Is this only a part of the value?
    pub partial: bool,
    /// The metadata of the key.
    pub meta: Meta,
}

/// A read of the bytes of one key. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Raw {
    client: Client,
    call: Call,
}

impl Raw {
    /// Reads only this range of bytes, or as much of it as exists. Fails with
    /// `range-not-satisfiable` if none of it exists.
    #[must_use]
    pub fn part(mut self, part: Range<u64>) -> Self {
        let last = part.end.saturating_sub(1);
        self.call = self.call.header("range", format!("bytes={}-{last}", part.start));
        self
    }

    /// Reads the requested part only if the key is still at this revision, and otherwise the whole
    /// value (`If-Range`).
    #[must_use]
    pub fn if_still(mut self, revision: u64) -> Self {
        self.call = self
            .call
            .header("if-range", tag(revision))
            .origin(Use::Position, self.client.cluster_id());
        self
    }
}

impl IntoFuture for Raw {
    type Output = Result<Option<Value>, Error>;
    type IntoFuture = Answer<Option<Value>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Some(answer) = none_if_missing(self.client.answer(self.call).await)? else {
                return Ok(None);
            };
            let partial = answer.status == StatusCode::PARTIAL_CONTENT;
            let meta = Meta::of(&answer)?;
            Ok(Some(Value { bytes: answer.body, partial, meta }))
        })
    }
}

/// The options that all writes of one key have. `$previous` finds the result's previous entry.
macro_rules! conditions {
    ($request:ident, $answer:ty, $previous:expr) => {
        impl $request {
            /// Writes only if the key's `mod_revision` equals `revision`. Otherwise fails with
            /// `precondition-failed`.
            #[must_use]
            pub fn if_revision(mut self, revision: u64) -> Self {
                self.call = self.call.header("if-match", tag(revision));
                self.call = self.call.origin(Use::Condition, self.client.cluster_id());
                self
            }

            /// Writes only if the key exists. Otherwise the write fails with `precondition-failed`.
            #[must_use]
            pub fn if_exists(mut self) -> Self {
                self.call = self.call.header("if-match", "*");
                self
            }

            /// Sets the idempotency key, so that another process can retry this write.
            #[must_use]
            pub fn idempotency_key(mut self, name: impl Into<String>) -> Self {
                self.call = self.call.header("idempotency-key", name);
                self
            }
        }

        impl IntoFuture for $request {
            type Output = Result<$answer, Error>;
            type IntoFuture = Answer<$answer>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(async move {
                    let previous: fn(&mut $answer) -> Option<&mut Entry> = $previous;
                    let mut result = self.client.json(self.call).await?;
                    self.client.scope.strip_entries(previous(&mut result));
                    Ok(result)
                })
            }
        }
    };
}

/// A write of one key. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Put {
    client: Client,
    call: Call,
}

conditions!(Put, Written, |written| written.prev.as_mut());

impl Put {
    /// Writes only if the key does not exist. Otherwise the write fails with `precondition-failed`.
    #[must_use]
    pub fn only_if_absent(mut self) -> Self {
        self.call = self.call.header("if-none-match", "*");
        self
    }

    /// Deletes the key after this time.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.call = self.call.query("ttl", show_duration(ttl));
        self
    }

    /// Deletes the key when this lease expires or is revoked.
    #[must_use]
    pub fn lease(mut self, id: u64) -> Self {
        self.call = self.call.number("lease", id).origin(Use::Grant, self.client.lease_origin(id));
        self
    }

    /// Keeps the key's TTL or lease. The write fails with `not-found` if the key does not exist.
    #[must_use]
    pub fn keep_lifetime(mut self) -> Self {
        self.call = self.call.query("keep_lifetime", "true");
        self
    }

    /// Returns the previous value.
    #[must_use]
    pub fn with_prev(mut self) -> Self {
        self.call = self.call.query("prev", "true");
        self
    }

    /// Sets the content type of the value.
    #[must_use]
    pub fn content_type(mut self, kind: impl Into<String>) -> Self {
        self.call = self.call.header("content-type", kind);
        self
    }
}

/// A delete of one key. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Delete {
    client: Client,
    call: Call,
}

conditions!(Delete, Deleted, |deleted| deleted.prev.as_mut());

impl Delete {
    /// Returns the previous value.
    #[must_use]
    pub fn with_prev(mut self) -> Self {
        self.call = self.call.query("prev", "true");
        self
    }
}

/// A change of the time to live of one key. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Touch {
    client: Client,
    call: Call,
}

conditions!(Touch, Touched, |_| None);

impl Touch {
    /// Sends the request, and returns the key with its value; `None`: the key does not exist. This needs the
    /// permission `read` too.
    pub async fn prev(self) -> Result<Option<Entry>, Error> {
        let call = self.call.query("prev", "true");
        let touched = none_if_missing(self.client.json::<answers::Touched>(call).await)?;
        let mut entry = touched.and_then(|it| it.prev).map(Entry::try_from).transpose()?;
        self.client.scope.strip_entries(&mut entry);
        Ok(entry)
    }
}
