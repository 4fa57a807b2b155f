//! Operations on ranges of keys.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use reqwest::Method;
use serde::Deserialize;

use super::body::Body;
use super::call::{Call, Kind};
use super::error::Error;
use super::keys::Answer;
use super::origin::{ClusterId, Use};
use super::scope::Scope;
use super::transport::Client;
use super::types::{Consistency, Deleted, Entry, bytes_of};
use api::answers::{self, ListLine};

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "answers::Page")]
pub struct Page {
    /// The revision of the listing. It is the same on all pages.
    pub revision: u64,
    /// The keys, in order.
    pub items: Vec<Entry>,
    /// The common prefixes, if the listing has a delimiter. Those that are not UTF-8 are in base64;
    /// only [`List::lines`] distinguishes them.
    pub prefixes: Vec<String>,
    /// The number of items and prefixes on this page. For [`List::count`], the number of keys in
    /// the range.
    pub count: u64,
    /// Are there more pages?
    pub more: bool,
    /// The cursor of the next page.
    pub next: Option<String>,
}

impl TryFrom<answers::Page> for Page {
    type Error = Error;

    fn try_from(answer: answers::Page) -> Result<Self, Error> {
        let answers::Page { revision, items, prefixes, count, more, next, .. } = answer;
        let items = items.into_iter().map(Entry::try_from).collect::<Result<_, _>>()?;
        Ok(Self { revision, items, prefixes, count, more, next })
    }
}

impl Client {
    /// Lists keys in order: one page, key by key over all pages, or as one stream.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// let first = client.list().prefix("users/").limit(100).page().await?;
    /// println!("{} of revision {}", first.items.len(), first.revision);
    ///
    /// let mut all = client.list().prefix("users/").items();
    /// while let Some(entry) = all.next().await? {
    ///     println!("{:?} = {:?}", entry.key, entry.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn list(&self) -> List {
        let call = Call::new(Method::GET, "/v1/keys", Kind::Read);
        List { client: self.clone(), call }
    }

    /// Deletes all keys that begin with `prefix`, at one revision. `prefix` must not be empty.
    #[must_use]
    pub fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Erase {
        self.erase(|call| call.query("prefix", self.scope.nonempty(prefix)))
    }

    /// Deletes all keys from `start` up to, but not including, `end`, at one revision.
    #[must_use]
    pub fn delete_range(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Erase {
        self.erase(|call| {
            call.query("start", self.scope.nonempty(start)).query("end", self.scope.nonempty(end))
        })
    }

    /// Deletes all keys, at one revision.
    #[must_use]
    pub fn delete_all(&self) -> Erase {
        self.erase(|call| match self.scope.prefix() {
            Some(prefix) => call.query("prefix", prefix),
            None => call.query("all", "true"),
        })
    }

    fn erase(&self, with: impl FnOnce(Call) -> Call) -> Erase {
        let call = with(Call::new(Method::DELETE, "/v1/keys", Kind::Write));
        Erase { client: self.clone(), call }
    }
}

/// A delete of a range. `.await` sends it.
#[derive(Clone, Debug)]
pub struct Erase {
    client: Client,
    call: Call,
}

impl Erase {
    /// Sets the idempotency key, so that another process can retry this write.
    #[must_use]
    pub fn idempotency_key(mut self, name: impl Into<String>) -> Self {
        self.call = self.call.header("idempotency-key", name);
        self
    }
}

impl IntoFuture for Erase {
    type Output = Result<Deleted, Error>;
    type IntoFuture = Answer<Deleted>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.client.json(self.call).await })
    }
}

/// A listing.
#[derive(Clone, Debug)]
pub struct List {
    client: Client,
    call: Call,
}

impl List {
    fn with(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        self.call = self.call.query(name, value);
        self
    }

    fn with_revision(mut self, name: &str, revision: u64) -> Self {
        self.call =
            self.call.number(name, revision).origin(Use::Position, self.client.cluster_id());
        self
    }

    /// The request, limited to the client's scope.
    fn call(&self) -> Result<Call, Error> {
        let call = self.call.clone();
        let Some(scope) = self.client.scope.prefix() else { return Ok(call) };
        // Without a prefix, the server would also find the delimiter in the scope.
        if call.has_query("start") && call.has_query("delimiter") {
            return Err(Error::Invalid(
                "a scoped client cannot list a range with a delimiter".into(),
            ));
        }
        let is_limited = call.has_query("prefix") || call.has_query("start");
        Ok(if is_limited { call } else { call.query("prefix", scope) })
    }

    /// Lists only keys that begin with `prefix`.
    #[must_use]
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        if prefix.as_ref().is_empty() {
            return self;
        }
        let prefix = self.client.scope.full(prefix);
        self.with("prefix", prefix)
    }

    /// Lists only keys from `start` up to, but not including, `end`.
    #[must_use]
    pub fn range(self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Self {
        let start = self.client.scope.full(start);
        let end = self.client.scope.full(end);
        self.with("start", start).with("end", end)
    }

    /// Groups keys by the part between the prefix and the next delimiter.
    #[must_use]
    pub fn delimiter(self, delimiter: impl AsRef<[u8]>) -> Self {
        self.with("delimiter", delimiter)
    }

    /// Limits the number of keys on a page or, for [`List::lines`], in total.
    #[must_use]
    pub fn limit(self, limit: u64) -> Self {
        self.with("limit", limit.to_string())
    }

    /// Lists the keys in reverse order.
    #[must_use]
    pub fn descending(self) -> Self {
        self.with("order", "desc")
    }

    /// Leaves out the values.
    #[must_use]
    pub fn keys_only(self) -> Self {
        self.with("keys_only", "true")
    }

    /// Lists the keys as they were after this revision.
    #[must_use]
    pub fn at_revision(self, revision: u64) -> Self {
        self.with_revision("revision", revision)
    }

    /// Lists the keys as they were at a time in RFC 3339, or at an age such as `10m`.
    #[must_use]
    pub fn at_time(self, time: impl AsRef<str>) -> Self {
        self.with("at", time.as_ref())
    }

    /// Sets the consistency of the read.
    #[must_use]
    pub fn consistency(self, consistency: Consistency) -> Self {
        self.with("consistency", consistency.as_str())
    }

    /// Makes the node wait until it has applied this revision.
    #[must_use]
    pub fn min_revision(self, revision: u64) -> Self {
        self.with_revision("min_revision", revision)
    }

    /// Reads one page.
    pub async fn page(&self) -> Result<Page, Error> {
        self.page_with_origin().await.map(|(page, _)| page)
    }

    pub(super) async fn page_with_origin(&self) -> Result<(Page, Option<ClusterId>), Error> {
        let answer = self.client.answer(self.call()?).await?;
        let mut page: Page = answer.read()?;
        self.client.scope.strip_entries(&mut page.items);
        for group in &mut page.prefixes {
            self.client.scope.strip_group(group);
        }
        Ok((page, answer.cluster))
    }

    /// Counts the keys of the whole range.
    pub async fn count(&self) -> Result<u64, Error> {
        let call = self.call()?.query("count_only", "true");
        self.client.json::<Page>(call).await.map(|page| page.count)
    }

    /// The request for the page after `page`, or `None` if it was the last.
    #[must_use]
    pub fn after(&self, page: &Page) -> Option<Self> {
        self.after_at(page, self.client.cluster_id())
    }

    pub(super) fn after_at(&self, page: &Page, origin: Option<ClusterId>) -> Option<Self> {
        let next = page.next.as_ref()?;
        let (path, query) = self.call.path.split_once('?').unwrap_or((&self.call.path, ""));
        let kept = query.split('&').filter(|pair| !pair.is_empty() && !pair.starts_with("cursor="));
        let path = format!("{path}?{}", kept.collect::<Vec<_>>().join("&"));
        let call = Call { path: path.trim_end_matches('?').to_owned(), ..self.call.clone() };
        let call = call.query("cursor", next).origin(Use::Position, origin);
        Some(Self { client: self.client.clone(), call })
    }

    /// Iterates over all keys at one revision. It has one page in memory at a time. If a node
    /// fails, it continues on another one.
    #[must_use]
    pub fn items(self) -> Items {
        Items { next: Some(self), page: VecDeque::new() }
    }

    /// Reads the whole listing from one response, as a stream.
    pub async fn lines(&self) -> Result<Lines, Error> {
        let call = self.call()?.header("accept", "application/x-ndjson");
        let answer = self.client.stream(call).await?;
        Ok(Lines {
            lines: JsonLines::new(answer.rest),
            scope: self.client.scope.clone(),
            over: false,
        })
    }

    /// Reads the whole listing into memory.
    pub async fn all(self) -> Result<Vec<Entry>, Error> {
        let (mut items, mut all) = (self.items(), Vec::new());
        while let Some(entry) = items.next().await? {
            all.push(entry);
        }
        Ok(all)
    }
}

/// An iterator over the keys of all pages.
#[derive(Debug)]
pub struct Items {
    /// The listing of the page after the current one.
    next: Option<List>,
    page: VecDeque<Entry>,
}

impl Items {
    /// Returns the next key, or `None` at the end.
    ///
    /// # Errors
    /// See [`Error`]; `compacted` if the iteration takes so long that the history no longer
    /// contains its revision.
    pub async fn next(&mut self) -> Result<Option<Entry>, Error> {
        while self.page.is_empty()
            && let Some(list) = &self.next
        {
            let (page, origin) = list.page_with_origin().await?;
            self.next = list.after_at(&page, origin);
            self.page = page.items.into();
        }
        Ok(self.page.pop_front())
    }
}

/// One line of a streamed listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// A key.
    Entry(Box<Entry>),
    /// The common prefix of a group of keys.
    Prefix(Bytes),
    /// The end of the listing.
    End {
        /// The revision of the listing.
        revision: u64,
        /// The number of lines before this one.
        count: u64,
        /// The cursor of the rest, if a limit cut the listing off.
        next: Option<String>,
    },
}

/// A listing that is read line by line.
#[derive(Debug)]
pub struct Lines {
    lines: JsonLines,
    scope: Scope,
    over: bool,
}

impl Lines {
    /// Returns the next line, or `None` after [`Line::End`].
    ///
    /// # Errors
    /// [`Error::Broken`] if the connection ends before [`Line::End`]. The lines so far are correct,
    /// but the listing is incomplete. For others see [`Error`].
    pub async fn next(&mut self) -> Result<Option<Line>, Error> {
        if self.over {
            return Ok(None);
        }
        let Some(line) = self.lines.next().await? else {
            return Err(Error::Broken("the listing ends before its last line".into()));
        };
        let wrong = |error| Error::Unexpected(format!("a line of a listing: {error}"));
        let line = serde_json::from_slice(&line).map_err(wrong)?;
        Ok(Some(match line {
            ListLine::Item(item) => {
                let mut entry = Entry::try_from(*item)?;
                self.scope.strip(&mut entry.key);
                Line::Entry(Box::new(entry))
            }
            ListLine::Group { prefix, prefix_b64 } => {
                let mut prefix = bytes_of(prefix, prefix_b64, "prefix")?;
                self.scope.strip(&mut prefix);
                Line::Prefix(prefix)
            }
            ListLine::End { end: _, revision, count, next } => {
                self.over = true;
                Line::End { revision, count, next }
            }
            ListLine::Failed { error } => return Err(Error::Refused(Box::new((*error).into()))),
        }))
    }
}

/// A body with one JSON document in each line.
#[derive(Debug)]
pub(super) struct JsonLines {
    body: Option<Body>,
    buffer: BytesMut,
    /// How many bytes at the start of the buffer are known to contain no line end.
    seen: usize,
}

impl JsonLines {
    pub(super) fn new(body: Option<Body>) -> Self {
        Self { body, buffer: BytesMut::new(), seen: 0 }
    }

    /// Returns the next complete line, or `None` at the end of the body.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(at) = self.buffer[self.seen..].iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(self.seen + at + 1).freeze();
                self.seen = 0;
                return Ok(Some(line));
            }
            self.seen = self.buffer.len();
            let Some(body) = &mut self.body else { return Ok(None) };
            match body.next().await? {
                Some(bytes) => self.buffer.extend_from_slice(&bytes),
                None => self.body = None,
            }
        }
    }
}
