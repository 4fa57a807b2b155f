//! All open connections, grouped by caller, and the choice of which one to evict.
//!
//! A new connection is *pending* until a request identifies its caller. Only identified connections
//! count against `limits.connections`. Pending ones use what those leave, plus [`SPARE`], and evict
//! only each other. So every client can present its credentials, and a client without any displaces
//! nobody.
//!
//! At the limit, an identified connection evicts one of the caller that has most. A request costs a
//! few atomic operations here; connections are scanned only at a limit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::release::Balancers;
use credentials::auth::LastBearer;
use service::Release;
use service::admission::{
    Charge, ConnectionCount, Memory, Overdraft, Purpose, Tenant, TenantId, limit_reached,
};
use telemetry::metrics;

/// Pending connections beyond `limits.connections`.
pub(super) const SPARE: u32 = 64;
/// Further connections from the addresses of members, if no pending one can be evicted.
pub(super) const RESERVED: u32 = 32;
/// The memory of a connection with its usual buffers, unless `limits.header_bytes` is higher. A
/// pending connection is charged twice as much, for its handshake and an unfinished head.
const CONNECTION_BYTES: u64 = 32 << 10;
/// What a request in progress on HTTP/2 is assumed to hold, when connections are compared.
const STREAM_BYTES: u64 = 16 << 10;
/// The time that evicted connections get to free their memory.
const RECLAIM_PAUSE: Duration = Duration::from_millis(10);
/// The interval and the number of checks while a new connection waits for the node to read an older one.
const BACKLOG_POLL: Duration = Duration::from_millis(1);
const BACKLOG_POLLS_MAX: u32 = 1000;
/// How many idle connections of a caller are compared to find one that has been idle for long.
/// Comparing ten thousand would cost more than accepting a connection.
const COMPARED: usize = 256;

/// A request is in progress.
const BUSY: u64 = u64::MAX;
/// The connection is being evicted.
const CLOSED: u64 = u64::MAX - 1;

#[derive(Debug)]
pub(super) struct Table {
    limit: usize,
    /// The charge of an identified connection.
    connection_bytes: u64,
    memory: Arc<Memory>,
    start: Instant,
    pub(super) balancers: Balancers,
    /// Locked before the state of any connection.
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    next_id: u64,
    /// The next comparison begins at this ID.
    last_evicted: u64,
    /// Grouped by address, or by caller if that was served beyond the limit.
    pending: Groups,
    identified: Groups,
}

#[derive(Debug, Default)]
struct Groups {
    /// No group is empty. Its oldest connection is first.
    groups: HashMap<TenantId, BTreeMap<u64, Arc<Connection>>>,
    len: usize,
    /// A copy of `len` that needs no lock.
    count: ConnectionCount,
}

impl Groups {
    fn insert(&mut self, group: TenantId, connection: &Arc<Connection>) {
        self.groups.entry(group).or_default().insert(connection.id, Arc::clone(connection));
        self.len += 1;
        self.count.set(self.len);
    }

    fn remove(&mut self, group: TenantId, id: u64) {
        let Some(members) = self.groups.get_mut(&group) else { return };
        self.len -= usize::from(members.remove(&id).is_some());
        self.count.set(self.len);
        if members.is_empty() {
            self.groups.remove(&group);
        }
    }

    fn len_of(&self, group: TenantId) -> usize {
        self.groups.get(&group).map_or(0, BTreeMap::len)
    }

    fn members(&self, group: TenantId) -> impl Iterator<Item = &Arc<Connection>> {
        self.groups.get(&group).into_iter().flat_map(BTreeMap::values)
    }
}

#[derive(Clone, Copy, Debug)]
enum Place {
    Pending(TenantId),
    Identified(TenantId),
    Closed,
}

#[derive(Debug)]
pub(crate) struct Connection {
    table: Arc<Table>,
    id: u64,
    pub(super) address: IpAddr,
    /// When it began to wait for a request head, in microseconds, or [`BUSY`] or [`CLOSED`].
    waits_since: AtomicU64,
    /// What `waits_since` was when the latest request arrived, and when the one before it did.
    previous_waits: [AtomicU64; 2],
    /// The caller of its latest request, or [`TenantId::UNKNOWN`] while it is pending.
    caller: AtomicU64,
    /// Requests in progress on HTTP/2.
    streams: AtomicU64,
    /// The large parts of responses that are not sent yet.
    unsent: AtomicU64,
    /// The body of the current request on HTTP/1.1.
    received: AtomicU64,
    /// Its first bytes have arrived, and wait for a thread.
    is_backlogged: AtomicBool,
    /// It has carried a request between members. A client may have a member's certificate too.
    is_peer: AtomicBool,
    pub(crate) release: Arc<Release>,
    pub(crate) last_bearer: LastBearer,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    place: Place,
    task: Option<AbortHandle>,
    memory: Charge,
    /// The part of `memory` that is for grown buffers.
    buffers: u64,
}

/// Counts in [`Connection::unsent`] until it is dropped.
struct Unsent {
    connection: Arc<Connection>,
    bytes: u64,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.connection.unsent.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// An identified connection that may be evicted for another one.
struct Candidate<'a> {
    connection: &'a Arc<Connection>,
    /// How many connections its caller has.
    group_len: usize,
    /// [`Connection::waits_since`] at the time of the comparison.
    waits_since: u64,
}

impl Table {
    pub(super) fn new(limit: u32, header_bytes: u64, memory: Arc<Memory>) -> Arc<Self> {
        let limit = limit as usize;
        let connection_bytes = CONNECTION_BYTES.max(header_bytes);
        Arc::new(Self {
            limit,
            connection_bytes,
            memory,
            start: Instant::now(),
            balancers: Balancers::default(),
            open: Mutex::default(),
        })
    }

    pub(super) fn report_to(&self, count: ConnectionCount) {
        self.open().identified.count = count;
    }

    fn pending_bytes(&self) -> u64 {
        2 * self.connection_bytes
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(CLOSED).min(CLOSED - 1)
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All open connections, oldest first.
    pub(super) fn connections(&self) -> Vec<Arc<Connection>> {
        let open = self.open();
        let groups = open.pending.groups.values().chain(open.identified.groups.values());
        let mut all: Vec<_> = groups.flat_map(BTreeMap::values).cloned().collect();
        all.sort_unstable_by_key(|it| it.id);
        all
    }

    /// Waits while a new connection would evict one whose credentials this node has yet to read.
    /// Otherwise a burst of connections would evict its own first ones.
    pub(super) async fn until_caught_up(&self) {
        let is_behind = || {
            let open = self.open();
            let is_tight = open.pending.len + open.identified.len >= self.limit
                || self.memory.held() + self.pending_bytes() > self.memory.limit() / 2;
            is_tight
                && open.pending.len >= SPARE as usize
                && open.oldest_pending().is_some_and(|it| it.is_backlogged.load(Ordering::Relaxed))
        };
        // Lets the tasks of earlier connections notice their first bytes.
        tokio::task::yield_now().await;
        for _ in 0..BACKLOG_POLLS_MAX {
            if !is_behind() {
                return;
            }
            tokio::time::sleep(BACKLOG_POLL).await;
        }
    }

    /// Adds a pending connection. The caller must [`Connection::remove`] it.
    pub(super) fn add(
        self: &Arc<Self>,
        address: IpAddr,
        is_member: bool,
    ) -> Option<Arc<Connection>> {
        let mut open = self.open();
        let mut memory = self.memory.charge(TenantId::UNKNOWN);
        let beyond = (open.pending.len + open.identified.len).saturating_sub(self.limit);
        if beyond >= SPARE as usize {
            limit_reached("limits.connections");
            let is_reserved = is_member && beyond < (SPARE + RESERVED) as usize;
            if !open.evict_pending() && !is_reserved {
                return None;
            }
        } else if open.pending.len >= SPARE as usize
            && memory.try_resize(self.pending_bytes(), Purpose::Waiting).is_err()
        {
            open.evict_pending();
        }
        memory.resize(self.pending_bytes());
        let group = Tenant::at(Some(address)).id();
        let connection = Arc::new(Connection {
            table: Arc::clone(self),
            id: open.next_id,
            address,
            waits_since: AtomicU64::new(self.now()),
            previous_waits: [const { AtomicU64::new(BUSY) }; 2],
            caller: AtomicU64::new(TenantId::UNKNOWN.0),
            streams: AtomicU64::new(0),
            unsent: AtomicU64::new(0),
            received: AtomicU64::new(0),
            is_backlogged: AtomicBool::new(false),
            is_peer: AtomicBool::new(false),
            release: Arc::default(),
            last_bearer: LastBearer::default(),
            state: Mutex::new(State {
                place: Place::Pending(group),
                task: None,
                memory,
                buffers: 0,
            }),
        });
        open.next_id += 1;
        open.pending.insert(group, &connection);
        Some(connection)
    }

    /// Whenever `limits.memory` is overdrawn, evicts connections of the caller that holds most.
    pub(super) async fn reclaim_forever(&self) {
        loop {
            let Overdraft { caller, excess } = self.memory.overdraft().await;
            limit_reached("limits.memory");
            self.open().evict_largest(caller, excess);
            tokio::time::sleep(RECLAIM_PAUSE).await;
        }
    }
}

impl Open {
    fn unlist(&mut self, id: u64, place: Place) {
        match place {
            Place::Pending(group) => self.pending.remove(group, id),
            Place::Identified(caller) => self.identified.remove(caller, id),
            Place::Closed => {}
        }
    }

    fn evict(&mut self, connection: &Connection) {
        let mut state = connection.state();
        self.unlist(connection.id, std::mem::replace(&mut state.place, Place::Closed));
        connection.waits_since.store(CLOSED, Ordering::Relaxed);
        if let Some(task) = &state.task {
            task.abort();
        }
        metrics::install().evicted_connections.increment(1);
    }

    /// The oldest connection of the largest pending group.
    fn oldest_pending(&self) -> Option<&Arc<Connection>> {
        let largest = self.pending.groups.values().max_by_key(|group| {
            let oldest_id = group.keys().next();
            (group.len(), Reverse(oldest_id))
        })?;
        largest.values().next()
    }

    fn evict_pending(&mut self) -> bool {
        let Some(victim) = self.oldest_pending().cloned() else { return false };
        self.evict(&victim);
        true
    }

    /// Makes room for a connection of `caller`, at the expense of the eligible caller that has most.
    /// A busy connection is evicted only if its caller is left with at least as many as `caller`.
    fn evict_for(&mut self, caller: TenantId, is_eligible: impl Fn(TenantId) -> bool) -> bool {
        let own = if caller == TenantId::NODE { 0 } else { self.identified.len_of(caller) };
        let may_evict_busy = |group_len: usize| group_len > own + 1;
        let victim = self
            .identified
            .groups
            .iter()
            .filter(|(id, group)| **id != TenantId::NODE && is_eligible(**id) && group.len() >= own)
            .flat_map(|(_, group)| self.candidates(group, may_evict_busy(group.len())))
            .max_by_key(|candidate| (candidate.group_len, Reverse(candidate.waits_since)));
        let Some(Candidate { connection, group_len, waits_since }) = victim else { return false };
        // An idle connection may have received a request since the comparison.
        let is_unchanged = connection
            .waits_since
            .compare_exchange(waits_since, CLOSED, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok();
        if !is_unchanged && !may_evict_busy(group_len) {
            return false;
        }
        let victim = Arc::clone(connection);
        self.last_evicted = victim.id;
        self.evict(&victim);
        true
    }

    /// Up to [`COMPARED`] idle connections of one caller, beginning at `last_evicted`. With
    /// `may_evict_busy`, the first connection from there is a candidate even if it is busy.
    fn candidates<'a>(
        &self,
        group: &'a BTreeMap<u64, Arc<Connection>>,
        may_evict_busy: bool,
    ) -> impl Iterator<Item = Candidate<'a>> + use<'a> {
        let rotated = group.range(self.last_evicted..).chain(group.range(..self.last_evicted));
        let all = rotated.map(|(_, connection)| Candidate {
            connection,
            group_len: group.len(),
            waits_since: connection.waits_since(),
        });
        let fallback = if may_evict_busy { all.clone().next() } else { None };
        let idle = all.filter(|candidate| candidate.waits_since != BUSY);
        idle.take(COMPARED).chain(fallback)
    }

    /// Evicts the caller's largest connections, until they are estimated to hold `bytes`.
    fn evict_largest(&mut self, caller: TenantId, mut bytes: u64) {
        let mut victims: Vec<Arc<Connection>> = if caller == TenantId::UNKNOWN {
            self.pending.groups.values().flat_map(BTreeMap::values).cloned().collect()
        } else {
            self.identified.members(caller).chain(self.pending.members(caller)).cloned().collect()
        };
        victims.sort_by_cached_key(|it| (Reverse(it.estimated_bytes()), it.id));
        for victim in victims {
            bytes = bytes.saturating_sub(victim.estimated_bytes());
            self.evict(&victim);
            if bytes == 0 {
                break;
            }
        }
    }
}

impl Connection {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn waits_since(&self) -> u64 {
        self.waits_since.load(Ordering::Relaxed)
    }

    fn estimated_bytes(&self) -> u64 {
        let bodies = self.unsent.load(Ordering::Relaxed) + self.received.load(Ordering::Relaxed);
        self.state().memory.bytes() + self.streams.load(Ordering::Relaxed) * STREAM_BYTES + bodies
    }

    /// Registers the connection's first task, unless another already serves it.
    pub(super) fn begun_by(&self, task: AbortHandle) {
        let mut state = self.state();
        if state.task.is_none() {
            state.register(task);
        }
    }

    /// Names the task that serves the connection from now on.
    pub(super) fn served_by(&self, task: AbortHandle) {
        self.state().register(task);
    }

    /// Frees the place and the memory of a connection that has ended.
    pub(super) fn remove(&self) {
        let mut open = self.table.open();
        let mut state = self.state();
        open.unlist(self.id, std::mem::replace(&mut state.place, Place::Closed));
        state.task = None;
        state.memory.resize(0);
    }

    /// The connection waits for its next request.
    pub(super) fn begin_wait(&self) {
        self.waits_since.store(self.table.now(), Ordering::Relaxed);
        self.received.store(0, Ordering::Relaxed);
    }

    /// A complete head has arrived. `false`: the connection is being closed, so the request must not
    /// be handled.
    pub(super) fn end_wait(&self) -> bool {
        let since = self.waits_since.swap(BUSY, Ordering::Relaxed);
        let [latest, before] = &self.previous_waits;
        before.store(latest.load(Ordering::Relaxed), Ordering::Relaxed);
        latest.store(since, Ordering::Relaxed);
        since != CLOSED
    }

    /// When the connection began to wait for the request before the latest one. `None` for the first
    /// request, and if requests overlap.
    pub(crate) fn quiet_since(&self) -> Option<std::time::Instant> {
        let [latest, before] = self.previous_waits.each_ref().map(|it| it.load(Ordering::Relaxed));
        let has_waited = latest.max(before) < CLOSED;
        has_waited.then(|| self.table.start.into_std() + Duration::from_micros(before))
    }

    pub(super) fn set_backlogged(&self, is_backlogged: bool) {
        self.is_backlogged.store(is_backlogged, Ordering::Relaxed);
    }

    pub(crate) fn note_peer_request(&self) {
        self.is_peer.store(true, Ordering::Relaxed);
    }

    pub(crate) fn note_health_check(&self) {
        self.table.balancers.insert(self.address);
    }

    pub(super) fn is_peer(&self) -> bool {
        self.is_peer.load(Ordering::Relaxed)
    }

    pub(super) fn note_streams(&self, count: usize) {
        self.streams.store(count as u64, Ordering::Relaxed);
    }

    /// An empty charge of the connection's latest caller.
    pub(super) fn charge(&self) -> Charge {
        self.state().memory.another()
    }

    pub(super) fn note_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Puts a part of a response on `charge` until it is sent. `None`: the caller may not hold it.
    pub(super) fn hold(self: &Arc<Self>, charge: Charge, data: Bytes) -> Option<Bytes> {
        let unsent = Unsent { connection: Arc::clone(self), bytes: data.len() as u64 };
        self.unsent.fetch_add(unsent.bytes, Ordering::Relaxed);
        charge.hold(data, unsent).ok()
    }

    /// Whether it has unsent responses while the watches of its latest caller are paused.
    pub(super) fn adds_to_congestion(&self) -> bool {
        self.unsent.load(Ordering::Relaxed) > 0 && self.is_congested()
    }

    pub(super) fn is_congested(&self) -> bool {
        self.state().memory.is_congested()
    }

    /// Charges this much for buffers, regardless of the limit.
    pub(super) fn force_buffers(&self, bytes: u64) {
        let mut state = self.state();
        let total = state.with_buffers(bytes);
        state.memory.resize(total);
        state.buffers = bytes;
    }

    /// Charges this much for buffers, on top of the connection itself. `false`: the caller may not
    /// hold that much, and the connection must be closed.
    pub(super) fn resize_buffers(&self, bytes: u64) -> bool {
        let mut state = self.state();
        let total = state.with_buffers(bytes);
        if state.memory.try_resize(total, Purpose::Essential).is_err() {
            metrics::install().evicted_connections.increment(1);
            return false;
        }
        state.buffers = bytes;
        true
    }

    /// Counts the connection against the caller of a request. `false`: the caller has used its share
    /// of the connections or of the memory. An urgent request is served even then, but its
    /// connection stays pending.
    #[inline]
    pub(crate) fn identify(
        self: &Arc<Self>,
        caller: TenantId,
        is_urgent: impl FnOnce() -> bool,
    ) -> bool {
        let before = TenantId(self.caller.load(Ordering::Relaxed));
        before == caller || before == TenantId::NODE || self.join(caller, is_urgent())
    }

    fn join(self: &Arc<Self>, caller: TenantId, is_urgent: bool) -> bool {
        let mut open = self.table.open();
        let mut state = self.state();
        let bytes = self.table.connection_bytes + state.buffers;
        let is_admitted = match state.place {
            Place::Closed => return false,
            // A proxy sends the requests of several callers on one connection.
            Place::Identified(_) => true,
            Place::Pending(_) => {
                let mut trial = self.table.memory.charge(caller);
                // A caller whose memory is taken by its requests may connect, and then waits.
                let own = open.identified.len_of(caller) as u64;
                let has_many = own * self.table.connection_bytes > self.table.memory.limit() / 8;
                let purpose = if has_many { Purpose::Connection } else { Purpose::Essential };
                if trial.try_resize(bytes, purpose).is_err() {
                    open.evict_for(caller, |other| other == caller)
                } else if open.identified.len >= self.table.limit {
                    limit_reached("limits.connections");
                    open.evict_for(caller, |_| true) || caller == TenantId::NODE
                } else {
                    true
                }
            }
        };
        if !is_admitted && !is_urgent {
            metrics::install().refused_connections.increment(1);
            return false;
        }
        open.unlist(self.id, state.place);
        state.memory.resize(bytes);
        state.memory.transfer(caller);
        if is_admitted {
            open.identified.insert(caller, self);
            state.place = Place::Identified(caller);
            self.caller.store(caller.0, Ordering::Relaxed);
        } else {
            open.pending.insert(caller, self);
            state.place = Place::Pending(caller);
        }
        true
    }
}

impl State {
    /// The charge of the connection if its buffers were this large.
    fn with_buffers(&self, bytes: u64) -> u64 {
        self.memory.bytes().saturating_sub(self.buffers) + bytes
    }

    fn register(&mut self, task: AbortHandle) {
        match self.place {
            Place::Closed => task.abort(),
            Place::Pending(_) | Place::Identified(_) => self.task = Some(task),
        }
    }
}

#[cfg(test)]
mod tests {
    use settings::Config;

    use super::*;

    fn table(limit: u32) -> Arc<Table> {
        Table::new(limit, 0, Memory::new(&Config::default()))
    }

    fn connect(table: &Arc<Table>, host: u8) -> Arc<Connection> {
        table.add([10, 0, 0, host].into(), false).unwrap()
    }

    /// A connection with a request in progress.
    fn busy(table: &Arc<Table>, caller: TenantId) -> Option<Arc<Connection>> {
        let connection = connect(table, 1);
        assert!(connection.end_wait());
        if connection.identify(caller, || false) {
            return Some(connection);
        }
        connection.remove();
        None
    }

    fn evicted(connections: &[Arc<Connection>]) -> usize {
        connections.iter().filter(|it| it.waits_since() == CLOSED).count()
    }

    #[test]
    fn a_lone_caller_gets_all_connections_and_a_second_one_gets_half() {
        let table = table(10);
        let fill = |caller| Vec::from_iter(std::iter::from_fn(|| busy(&table, TenantId(caller))));
        let first = fill(1);
        assert_eq!(first.len(), 10);
        let second = fill(2);
        assert_eq!((second.len(), evicted(&first)), (5, 5));
        assert!(connect(&table, 1).identify(TenantId(2), || true), "an urgent request is served");
        second[3].begin_wait();
        assert!(busy(&table, TenantId(2)).is_some());
        assert!(!second[3].end_wait(), "the idle connection has made room");
    }

    #[test]
    fn an_idle_connection_is_evicted_before_any_number_of_busy_ones() {
        let table = table(1000);
        let all: Vec<_> = (0..1000).map(|_| busy(&table, TenantId(1)).unwrap()).collect();
        all[900].begin_wait();
        assert!(busy(&table, TenantId(2)).is_some());
        assert_eq!((evicted(&all), evicted(&all[900..=900])), (1, 1));
    }

    #[test]
    fn pending_connections_evict_only_the_address_that_has_most() {
        let table = table(2);
        let others = [busy(&table, TenantId(1)).unwrap(), connect(&table, 2)];
        others[0].begin_wait();
        let flood: Vec<_> = (0..1000).map(|_| connect(&table, 3)).collect();
        assert_eq!((evicted(&others), evicted(&flood)), (0, 1000 - SPARE as usize));
        flood.iter().chain(&others).for_each(|it| it.remove());
        assert_eq!(table.memory.held(), 0);
        assert!(table.open().pending.groups.is_empty());
    }

    #[test]
    fn an_overdraft_evicts_the_connection_with_unsent_responses() {
        let table = table(10);
        let all: Vec<_> = (0..3).map(|_| busy(&table, TenantId(1)).unwrap()).collect();
        let _unsent = all[1].hold(all[1].charge(), vec![0; 1 << 20].into()).unwrap();
        table.open().evict_largest(TenantId(1), 1 << 20);
        assert_eq!((evicted(&all), evicted(&all[1..2])), (1, 1));
    }

    #[test]
    fn a_connection_is_charged_for_a_raised_header_limit() {
        let table = Table::new(10, 1 << 20, Memory::new(&Config::default()));
        let _open = busy(&table, TenantId(1)).unwrap();
        assert_eq!(table.memory.held(), 1 << 20);
    }

    #[test]
    fn nodes_are_always_admitted_and_never_evicted() {
        let table = table(2);
        let nodes: Vec<_> = (0..3).map(|_| busy(&table, TenantId::NODE).unwrap()).collect();
        nodes[0].begin_wait();
        assert!(busy(&table, TenantId(1)).is_none());
        assert_eq!(evicted(&nodes), 0);
    }
}
