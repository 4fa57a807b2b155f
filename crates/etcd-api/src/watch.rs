//! The service `Watch`: one stream with any number of watches.
//!
//! A progress message promises that the client has all changes up to a revision, and none after it.
//! Kubernetes answers consistent reads from its cache on that promise.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::call::{Call, compacted, etcd_revision, given};
use super::error::{COMPACTED, Error, Result, Status};
use super::kv::{key_range, key_value};
use super::streams::{Replies, Requests};
use super::watcher::{Next, Watcher};
use credentials::auth::Verb;
use etcd_proto::Message as _;
use etcd_proto::messages::{
    Event, EventType, FilterType, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse,
};
use replica::node::Consistency;
use service::reads::ReadOptions;
use service::{Reader, audit, reads};
use state::{Change, KeyRange, Kind};

/// The id in a message that is about all watches, or about one that was not created.
const NO_WATCH: i64 = -1;
/// The size of a fragment, unless one event is larger.
const FRAGMENT: usize = 1 << 20;

/// The error is the reason why a watch was not created.
type Created<T> = std::result::Result<T, String>;

pub(super) async fn watch(
    call: Call,
    mut requests: Requests<WatchRequest>,
    replies: Replies<WatchResponse>,
) -> Result<()> {
    call.precheck_any(&[Verb::Read])?;
    let period = call.config.watch.progress;
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (queue, mut woken) = mpsc::unbounded_channel();
    let reader = Reader::for_step(&call, [])?;
    let mut stream = Stream { call, reader, replies, queue, watches: BTreeMap::new(), next_id: 0 };
    let mut is_open = true;
    while is_open || !stream.watches.is_empty() {
        tokio::select! {
            request = requests.next(), if is_open => match request? {
                Some(request) => stream.answer(request).await?,
                None => is_open = false,
            },
            Some(id) = woken.recv() => stream.advance(id, None).await?,
            _ = ticks.tick() => stream.notify_quiet().await?,
        }
    }
    Ok(())
}

/// A waker that enqueues a watch on its stream at most once.
struct Bell {
    id: i64,
    is_queued: AtomicBool,
    queue: mpsc::UnboundedSender<i64>,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::SeqCst) {
            // The stream may have ended.
            let _ = self.queue.send(self.id);
        }
    }
}

struct Running {
    watcher: Watcher,
    request: WatchCreateRequest,
    bell: Arc<Bell>,
    /// The revision after which it began.
    start: u64,
    /// It had no event since the last tick.
    is_quiet: bool,
}

struct Stream {
    call: Call,
    /// Reads only revisions. Each watch has its own for its keys.
    reader: Reader,
    replies: Replies<WatchResponse>,
    queue: mpsc::UnboundedSender<i64>,
    watches: BTreeMap<i64, Running>,
    next_id: i64,
}

impl Stream {
    fn message(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.call.header(revision), watch_id, ..Default::default() }
    }

    async fn answer(&mut self, request: WatchRequest) -> Result<()> {
        if let Some(create) = request.create_request {
            self.replies.ready().await;
            let answer = match self.create(create).await? {
                Ok((id, revision)) => self.message(id, revision),
                Err(cancel_reason) => WatchResponse { cancel_reason, ..self.cancel(NO_WATCH) },
            };
            self.replies.send(&WatchResponse { created: true, ..answer }).await;
        } else if let Some(cancel) = request.cancel_request {
            if self.watches.contains_key(&cancel.watch_id) {
                let last = self.cancel(cancel.watch_id);
                self.replies.send(&last).await;
            }
        } else if request.progress_request.is_some() {
            let (revision, mut are_there) =
                (self.call.view(&self.reader, true).await?.revision(), true);
            for id in self.watches.keys().copied().collect::<Vec<_>>() {
                are_there &= self.catch_up(id, revision).await? != Some(false);
            }
            if are_there {
                self.replies.send(&self.message(NO_WATCH, revision)).await;
            }
        }
        Ok(())
    }

    /// Returns the id of the new watch and the current revision, or why there is no watch. An error
    /// ends the stream, so that the client retries.
    async fn create(&mut self, request: WatchCreateRequest) -> Result<Created<(i64, u64)>> {
        // Copies, because the request shares its memory with others, and the watch may last long.
        let key = Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key });
        let range_end = Bytes::copy_from_slice(&request.range_end);
        let filters = [FilterType::NoPut, FilterType::NoDelete];
        let filters = filters.into_iter().filter(|it| request.filters.contains(it)).collect();
        let request = WatchCreateRequest { key, range_end, filters, ..request };
        let (reader, range) = match self.authorize(&request) {
            Ok(authorized) => authorized,
            Err(reason) => return Ok(Err(reason)),
        };
        let call = &self.call;
        let first = given(request.start_revision);
        if first.is_none() {
            // The watch starts after all acknowledged writes. As in etcd, it also starts without a
            // leader.
            reads::try_catch_up(call, call.timeout).await;
        }
        let local = ReadOptions::new(Consistency::Stale, call.timeout);
        let revision = self.reader.view(call, local).await?.revision();
        let revision = revision.max(call.node().known_revision());
        let start = first.map_or(revision, |first| first - 1);
        let watcher = match Watcher::new(call, &reader, vec![range], start).await {
            Ok(watcher) => watcher,
            Err(error) => return Ok(Err(reason(error))),
        };
        let mut id = request.watch_id;
        if id == 0 {
            id = self.next_id;
            while self.watches.contains_key(&id) {
                id += 1;
            }
            self.next_id = id + 1;
        }
        let bell = Arc::new(Bell { id, is_queued: false.into(), queue: self.queue.clone() });
        bell.wake_by_ref();
        self.watches.insert(id, Running { watcher, request, bell, start, is_quiet: true });
        Ok(Ok((id, revision)))
    }

    /// Validates and authorizes a new watch, and returns its keys.
    fn authorize(&self, request: &WatchCreateRequest) -> Created<(Reader, KeyRange)> {
        if request.start_revision < 0 {
            return Err(COMPACTED.1.into_owned());
        }
        let range = key_range(&request.key, &request.range_end).map_err(reason)?;
        if range.is_empty() {
            return Err("mvcc: watcher range is empty".into());
        }
        let id = request.watch_id;
        if id == NO_WATCH || id != 0 && self.watches.contains_key(&id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".into());
        }
        let reader = Reader::of_keys(&self.call, range.clone()).map_err(reason)?;
        audit::flush(&self.call, None);
        Ok((reader, range))
    }

    /// Ends a watch, and returns its last message.
    fn cancel(&mut self, id: i64) -> WatchResponse {
        self.watches.remove(&id);
        WatchResponse { canceled: true, ..self.message(id, self.call.node().known_revision()) }
    }

    /// Sends the next changes of a watch. `end`: see [`Watcher::next`].
    async fn advance(&mut self, id: i64, end: Option<u64>) -> Result<()> {
        self.replies.ready().await;
        let Some(running) = self.watches.get_mut(&id) else { return Ok(()) };
        if end.is_none() {
            running.bell.is_queued.store(false, Ordering::SeqCst);
        }
        let (waker, request) = (Waker::from(Arc::clone(&running.bell)), &running.request);
        let next = running.watcher.next(&self.call, end, &waker, |change| event(change, request));
        let last = match next.await? {
            Next::Nothing => return Ok(()),
            Next::Events(mut events, share) => {
                waker.wake();
                running.is_quiet &= events.is_empty();
                let (fragments, revision) = (request.fragment, running.watcher.position());
                while fragments && let Some(count) = fragment_len(&events) {
                    let (events, fragment) = (events.drain(..count).collect(), true);
                    self.replies
                        .send(&WatchResponse { events, fragment, ..self.message(id, revision) })
                        .await;
                }
                if !events.is_empty() {
                    let message = WatchResponse { events, ..self.message(id, revision) };
                    self.replies.send_held(&message, Some(share)).await;
                }
                return Ok(());
            }
            Next::Gone(gone) => {
                let compact_revision = compacted(gone).unwrap_or(0).cast_signed();
                WatchResponse { compact_revision, ..self.cancel(id) }
            }
            Next::Denied(error) if self.call.is_superseded() => return Err(error.into()),
            Next::Denied(error) => {
                WatchResponse { cancel_reason: reason(error), ..self.cancel(id) }
            }
        };
        self.replies.send(&last).await;
        Ok(())
    }

    /// Sends all changes of a watch up to the newest `revision` of this node. Returns whether the
    /// watch has begun by then; `None`: it has ended.
    async fn catch_up(&mut self, id: i64, revision: u64) -> Result<Option<bool>> {
        while self.watches.get(&id).is_some_and(|it| it.watcher.position() < revision) {
            self.advance(id, Some(revision)).await?;
        }
        Ok(self.watches.get(&id).map(|it| it.start <= etcd_revision(revision)))
    }

    async fn notify_quiet(&mut self) -> Result<()> {
        let is_due = |it: &mut Running| {
            std::mem::replace(&mut it.is_quiet, true) && it.request.progress_notify
        };
        // A database that is being rebuilt would report old revisions.
        let Ok(revision) = self.reader.newest_view(&self.call).map(|view| view.revision()) else {
            return Ok(());
        };
        let due = self.watches.iter_mut().filter_map(|(id, it)| is_due(it).then_some(*id));
        for id in due.collect::<Vec<_>>() {
            if self.catch_up(id, revision).await? == Some(true) {
                self.replies.send(&self.message(id, revision)).await;
            }
        }
        Ok(())
    }
}

/// An error as Go prints it. etcd's client renews its token when it finds that text.
fn reason(error: impl Into<Error>) -> String {
    let Status(code, text) = error.into().status;
    format!("rpc error: code = {code:?} desc = {text}")
}

/// How many events the first fragment has; `None`: all.
fn fragment_len(events: &[Event]) -> Option<usize> {
    let mut bytes = 0;
    let beyond = events.iter().position(|event| {
        bytes += event.size();
        bytes > FRAGMENT
    });
    beyond.map(|count| count.max(1)).filter(|count| *count < events.len())
}

fn event(change: &Change, request: &WatchCreateRequest) -> Option<Event> {
    let (kind, filter) = match change.kind {
        Kind::Put => (EventType::Put, FilterType::NoPut),
        Kind::Delete => (EventType::Delete, FilterType::NoDelete),
    };
    let to_proto = |record| key_value((change.key.clone(), Clone::clone(record)));
    let deleted = || KeyValue {
        key: change.key.clone(),
        mod_revision: change.revision.cast_signed(),
        ..Default::default()
    };
    (!request.filters.contains(&filter)).then(|| Event {
        kind,
        kv: change.record.as_ref().map_or_else(deleted, to_proto),
        prev_kv: change.prev.as_ref().filter(|_| request.prev_kv).map(to_proto),
    })
}
