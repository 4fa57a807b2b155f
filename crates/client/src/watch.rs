//! Watches. If a node fails, its watches continue on another one without gaps or duplicates.
//!
//! A node that is cut off from the quorum still sends progress messages. A watch therefore probes
//! its node with a linearizable read now and then, and leaves a node that cannot serve it. It also
//! leaves a node at which any request of its client has timed out.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use reqwest::Method;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::body::Body;
use super::call::{Answer, Call, Kind};
use super::error::{Error, OTHER_CLUSTER};
use super::grace::Grace;
use super::history::Change;
use super::origin::{ClusterId, Use};
use super::random::jittered;
use super::task::Task;
use super::transport::Client;
use super::types::{Entry, bytes_of, value_of};
use api::answers::{WatchChange, WatchEvent};

/// A watch that is being configured. [`WatchRequest::start`] starts it.
#[derive(Clone, Debug)]
pub struct WatchRequest {
    client: Client,
    call: Call,
    after: Option<u64>,
    origin: Option<ClusterId>,
    progress: bool,
}

/// All watched changes of one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The revision.
    pub revision: u64,
    /// The changes in order. They are empty if the event only reports progress.
    pub changes: Vec<Change>,
}

impl Client {
    /// Configures a watch. Add keys or prefixes, or it covers all keys.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// let users = client.list().prefix("users/").page().await?;
    /// let mut watch = client.watch().prefix("users/").after(users.revision).start().await?;
    /// loop {
    ///     let event = watch.next().await?;
    ///     for change in event.changes {
    ///         println!("{} {:?} {:?}", event.revision, change.kind, change.key);
    ///     }
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn watch(&self) -> WatchRequest {
        let call = Call::new(Method::GET, "/v1/watch", Kind::Read);
        let call = call.header("accept", "text/event-stream");
        WatchRequest { client: self.clone(), call, after: None, origin: None, progress: false }
    }
}

impl WatchRequest {
    /// Adds all keys that begin with `prefix`. It can be called repeatedly.
    #[must_use]
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.call = self.call.query("prefix", self.client.scope.full(prefix));
        self
    }

    /// Adds a key. It can be called repeatedly.
    #[must_use]
    pub fn key(mut self, key: impl AsRef<[u8]>) -> Self {
        self.call = self.call.query("key", self.client.scope.full(key));
        self
    }

    /// Includes the previous values.
    #[must_use]
    pub fn with_prev(mut self) -> Self {
        self.call = self.call.query("prev", "true");
        self
    }

    /// Leaves out the values.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.call = self.call.query("keys_only", "true");
        self
    }

    /// Includes events without changes. They report the revision up to which the watch is complete.
    #[must_use]
    pub fn with_progress(mut self) -> Self {
        self.progress = true;
        self
    }

    /// Starts with the change after this revision. The default is to start with the next change.
    #[must_use]
    pub fn after(self, revision: u64) -> Self {
        let origin = self.client.cluster_id();
        self.after_at(revision, origin)
    }

    pub(super) fn after_at(mut self, revision: u64, origin: Option<ClusterId>) -> Self {
        self.origin = origin;
        self.after = Some(revision);
        self
    }

    /// Starts the watch. It returns all changes after the given revision, or else all changes that
    /// are acknowledged after this call returns.
    ///
    /// # Errors
    /// See [`Error`]; `compacted` if the history no longer contains the changes after that
    /// revision.
    pub async fn start(self) -> Result<Watch, Error> {
        let Self { client, mut call, after, origin, progress } = self;
        if let Some(scope) = client.scope.prefix()
            && !call.has_query("prefix")
            && !call.has_query("key")
        {
            call = call.query("prefix", scope);
        }
        let mut watch = Watch {
            client,
            call,
            progress,
            after,
            origin,
            by: Vec::new(),
            connecting: None,
            stream: None,
            fallback: None,
            failures: 0,
            has_started: false,
            probe: None,
        };
        while watch.stream.is_none() || watch.after.is_none() {
            // The first message has the revision at which the watch begins. Another node needs it
            // to continue.
            watch.step().await?;
        }
        watch.client = watch.client.without_timeout();
        watch.has_started = true;
        Ok(watch)
    }
}

/// A running watch. Another process can continue it from [`Watch::revision`].
#[derive(Debug)]
pub struct Watch {
    client: Client,
    call: Call,
    progress: bool,
    /// The revision up to which all changes were returned.
    after: Option<u64>,
    /// The cluster that `after` belongs to.
    pub(super) origin: Option<ClusterId>,
    /// See [`Watch::by`].
    by: Vec<Option<String>>,
    /// A task, so that failover continues when the caller cancels [`Watch::next`].
    connecting: Option<Task<Answer>>,
    stream: Option<Stream>,
    /// The stream whose node seems to have failed. The watch returns to it if no node accepts a new one.
    fallback: Option<Stream>,
    /// How many connections in a row delivered nothing.
    failures: u32,
    /// Until then, a rejection of the credentials is final.
    has_started: bool,
    /// The latest probe that succeeded or found its node unavailable, until a cache takes it.
    pub(super) probe: Option<Result<Probe, Error>>,
}

/// The result of a linearizable read of the store's revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    /// When the read began, by [`crate::clock::now`].
    pub(super) asked: Duration,
    /// The watch's revision at that time.
    pub(super) position: u64,
    pub(super) revision: u64,
}

async fn probe(
    client: Client,
    node: usize,
    position: u64,
    origin: Option<ClusterId>,
) -> Result<Probe, Error> {
    #[derive(Deserialize)]
    struct Read {
        revision: u64,
    }
    // An empty transaction needs no permission.
    let call = Call::new(Method::POST, "/v1/txn", Kind::Read).json(&serde_json::json!({}));
    let _turn = client.inner.queue.periodic_turn(client.idle_timeout()).await;
    let answer = client.answer_of(node, call.origin(Use::Position, origin)).await?;
    Ok(Probe { asked: answer.asked, position, revision: answer.read::<Read>()?.revision })
}

/// A rate limit does not count, because another node would apply it too.
fn shows_unavailable_node(error: &Error) -> bool {
    error.is_retryable() && error.problem().is_none_or(|it| it.status != 429)
}

/// A connection to one node.
#[derive(Debug)]
struct Stream {
    body: Body,
    parser: Parser,
    /// The node; see [`crate::endpoints`].
    node: usize,
    hangs: watch::Receiver<()>,
    probing: Option<Task<Probe>>,
    next_probe: Instant,
}

/// After this many connections in a row without a message, the watch fails.
const FAILURES_MAX: u32 = 20;
/// The reconnect delay grows by this much with each consecutive failure after the first.
const PAUSE: Duration = Duration::from_millis(50);

/// The interval is random and independent of messages, so that one write does not make all of its
/// watches probe at once.
fn next_probe(client: &Client) -> Instant {
    Instant::now() + jittered(client.idle_timeout() / 3)
}

impl Watch {
    /// The revision up to which all changes were returned.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.after.unwrap_or_default()
    }

    /// The name of the caller who requested each change of the last event. `None` for anonymous
    /// callers, for an expiry or the end of a lease, and for changes before feature version 7.
    #[must_use]
    pub fn by(&self) -> &[Option<String>] {
        &self.by
    }

    /// Returns the next revision with watched changes. It waits as long as necessary, and switches
    /// to other nodes as often as necessary. Cancel safe: dropping the future loses no events.
    ///
    /// # Errors
    /// See [`Error`]; `compacted` if the watch is so far behind that the history no longer contains
    /// its next changes, or if an unrelated cluster responds. Then list the keys again, and watch
    /// from the revision of the listing.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.step().await? {
                return Ok(event);
            }
        }
    }

    /// Handles one message or probe, reads more bytes, or connects.
    pub(super) async fn step(&mut self) -> Result<Option<Event>, Error> {
        let Some(stream) = &mut self.stream else {
            self.connect().await?;
            return Ok(None);
        };
        if let Some(message) = stream.parser.next() {
            if self.origin.as_ref().is_some_and(|it| self.client.clusters().is_superseded(it)) {
                self.stream = None;
                return Ok(None);
            }
            if message.event == "draining" {
                self.client.endpoints().leave_draining(stream.node);
            }
            self.failures = 0;
            return self.take(&message);
        }
        let is_probing = stream.probing.is_some();
        tokio::select! {
            biased;
            probe = Task::finish(&mut stream.probing) => {
                let is_other_cluster = probe.as_ref().is_err_and(|error| error.is(OTHER_CLUSTER));
                let is_unavailable = probe.as_ref().is_err_and(shows_unavailable_node);
                if is_other_cluster || is_unavailable {
                    self.client.endpoints().switch_from(stream.node);
                    self.fallback = self.stream.take();
                }
                self.probe = (probe.is_ok() || is_unavailable).then_some(probe);
            }
            _ = stream.hangs.changed() => self.fallback = self.stream.take(),
            () = sleep_until(stream.next_probe), if !is_probing => {
                let position = self.after.unwrap_or_default();
                let probe = probe(self.client.clone(), stream.node, position, self.origin.clone());
                stream.probing = Some(Task::spawn(probe));
                stream.next_probe = next_probe(&self.client);
            }
            bytes = stream.body.next() => match bytes {
                Ok(Some(bytes)) => stream.parser.push(&bytes),
                // The stream ended, failed, or was idle for too long.
                Ok(None) | Err(_) => {
                    self.client.endpoints().switch_from(stream.node);
                    self.stream = None;
                }
            }
        }
        Ok(None)
    }

    async fn connect(&mut self) -> Result<(), Error> {
        if self.connecting.is_none() {
            if self.failures >= FAILURES_MAX {
                self.failures = 0;
                return Err(Error::Broken("the watch keeps disconnecting".into()));
            }
            let pause = PAUSE * self.failures;
            self.failures += 1;
            let mut call = self.call.clone();
            if let Some(after) = self.after {
                call = call
                    .header("last-event-id", after.to_string())
                    .origin(Use::Position, self.origin.clone());
            }
            let client = self.client.clone();
            let has_started = self.has_started;
            self.connecting = Some(Task::spawn(async move {
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
                let mut grace = Grace::default();
                loop {
                    match client.stream(call.clone()).await {
                        Err(error) if has_started => grace.pause(&client, error).await?,
                        answer => return answer,
                    }
                }
            }));
        }
        let answer = Task::finish(&mut self.connecting).await;
        let fallback = self.fallback.take();
        if answer.as_ref().is_err_and(|error| !error.is(OTHER_CLUSTER))
            && let Some(mut fallback) = fallback
        {
            // The attempts to connect may have timed out at this node too.
            fallback.hangs.mark_unchanged();
            self.stream = Some(fallback);
            return Ok(());
        }
        let Answer { rest, node, cluster, .. } = answer?;
        self.origin = cluster.or(self.origin.take());
        let hangs = self.client.endpoints().hangs(node);
        let parser = Parser::default();
        self.stream = rest.map(|body| Stream {
            body,
            parser,
            node,
            hangs,
            probing: None,
            next_probe: next_probe(&self.client),
        });
        Ok(())
    }

    /// Converts a message to an event.
    fn take(&mut self, message: &Message) -> Result<Option<Event>, Error> {
        match message.event.as_str() {
            "change" => {
                let mut change: WatchChange<'_> = serde_json::from_str(&message.data)
                    .map_err(|error| Error::Unexpected(format!("a watch's message: {error}")))?;
                let by = change.events.iter_mut().map(|it| it.by.take().map(Cow::into_owned));
                self.by = by.collect();
                let changes = change.events.into_iter().map(Change::try_from);
                let mut changes = changes.collect::<Result<Vec<_>, _>>()?;
                for change in &mut changes {
                    self.client.scope.strip(&mut change.key);
                    self.client.scope.strip_entries(&mut change.prev);
                }
                self.after = Some(change.revision);
                Ok(Some(Event { revision: change.revision, changes }))
            }
            "progress" => {
                let seen = message.id.as_ref().and_then(|id| id.parse().ok());
                self.after = seen.or(self.after);
                let event = self.progress.then_some(self.after).flatten();
                if event.is_some() {
                    self.by.clear();
                }
                Ok(event.map(|revision| Event { revision, changes: Vec::new() }))
            }
            // `denied`, `draining` and `lagged` end the stream. The next request then fails with the
            // details, or succeeds.
            _ => Ok(None),
        }
    }
}

impl TryFrom<WatchEvent<'_>> for Change {
    type Error = Error;

    fn try_from(event: WatchEvent<'_>) -> Result<Self, Error> {
        let key = bytes_of(event.key.map(Cow::into_owned), event.key_b64, "key")?;
        let prev = event.prev.map(|prev| {
            Ok::<_, Error>(Entry {
                key: key.clone(),
                value: value_of(prev.value.map(Cow::into_owned), prev.encoding)?,
                content_type: prev.content_type.into_owned(),
                size: prev.size,
                create_revision: prev.create_revision,
                mod_revision: prev.mod_revision,
                version: prev.version,
                lease: prev.lease,
                ttl: None,
            })
        });
        Ok(Self {
            kind: event.kind.into(),
            revision: event.mod_revision,
            value: value_of(event.value.map(Cow::into_owned), event.encoding)?,
            content_type: event.content_type.unwrap_or_default().into_owned(),
            version: event.version,
            create_revision: event.create_revision,
            prev: prev.transpose()?,
            prev_revision: None,
            reason: event.reason.into(),
            at: None,
            by: None,
            key,
        })
    }
}

/// A server-sent event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Message {
    id: Option<String>,
    event: String,
    data: String,
}

/// Parses a stream of server-sent events (HTML standard, 9.2.6).
#[derive(Debug, Default)]
struct Parser {
    buffer: BytesMut,
    /// How many bytes at the start of the buffer are known to contain no line end.
    seen: usize,
    message: Message,
    ready: VecDeque<Message>,
}

impl Parser {
    fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        while let Some(at) = self.buffer[self.seen..].iter().position(|byte| *byte == b'\n') {
            let line = self.buffer.split_to(self.seen + at + 1);
            self.seen = 0;
            let line = String::from_utf8_lossy(&line);
            self.line(line.trim_end_matches(['\r', '\n']));
        }
        self.seen = self.buffer.len();
    }

    fn line(&mut self, line: &str) {
        if line.is_empty() {
            let message = std::mem::take(&mut self.message);
            if !message.event.is_empty() || !message.data.is_empty() {
                self.ready.push_back(message);
            }
            return;
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "id" => self.message.id = Some(value.to_owned()),
            "event" => value.clone_into(&mut self.message.event),
            "data" => {
                if !self.message.data.is_empty() {
                    self.message.data.push('\n');
                }
                self.message.data.push_str(value);
            }
            _ => {}
        }
    }

    fn next(&mut self) -> Option<Message> {
        self.ready.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_parsed_however_the_stream_is_cut() {
        let text = ": hello\nretry: 1000\n\nid: 7\nevent: change\ndata: {\"a\":\ndata: 1}\n\n\
                    event: progress\r\nid: 8\r\ndata: {}\r\n\r\nid: 9\n";
        let message = |id: &str, event: &str, data: &str| Message {
            id: Some(id.into()),
            event: event.into(),
            data: data.into(),
        };
        let want = [message("7", "change", "{\"a\":\n1}"), message("8", "progress", "{}")];
        for cut in 0..text.len() {
            let mut parser = Parser::default();
            parser.push(&text.as_bytes()[..cut]);
            parser.push(&text.as_bytes()[cut..]);
            let got: Vec<Message> = std::iter::from_fn(|| parser.next()).collect();
            assert_eq!(got, want, "cut at {cut}");
        }
    }
}
