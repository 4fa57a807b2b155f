//! One load of etcd's gRPC calls, for any server that speaks them. `benches/end_to_end` runs it.
//! It checks the answers, and prints one line of JSON. Any error ends it.

// etcd's client in Go also sends the calls that are ready with one write.
#[expect(dead_code, reason = "only the service flushes early")]
#[path = "../../crates/http/src/connection/cork.rs"]
mod cork;
mod pipeline;
mod report;
mod server;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use allocator as _;
use bytes::Bytes;
use clap::{Parser, ValueEnum};
use etcd_proto::messages::{
    Compare, CompareResult, CompareTarget, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use etcd_proto::{Codec, Message};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use pipeline::{Pace, Pipeline};
use report::Timing;
use server::Server;
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_64;

/// All keys lie between these.
const PREFIX: &str = "/registry/pods/";
const END: &str = "/registry/pods0";
const PAGE: i64 = 500;
/// Keys in one operation of [`Work::Fill`]. etcd takes up to 128.
const FILLED: u64 = 100;
/// Values begin at one of this many offsets of a random text, so that backups cannot deduplicate
/// them.
const VALUE_OFFSETS: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Work {
    /// Writes each key once, a hundred in an operation. The other loads need these keys.
    Fill,
    /// Creates each key once, if it does not exist, as Kubernetes does.
    Create,
    /// Writes a random key, if it exists.
    Txn,
    /// Writes a random key.
    Put,
    /// Reads a random key, linearizably.
    Get,
    /// Reads a random key from the replica.
    Local,
    /// Reads all keys at one revision, by pages with counts.
    List,
    /// Reads all keys with a random prefix, which selects one in 4096.
    Prefix,
    /// Renews `--leases` leases in turn, over one stream for each client. The first run grants them.
    Keepalive,
}

#[derive(Parser)]
struct Load {
    #[command(flatten)]
    server: Server,
    work: Work,
    /// Requests at the same time
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Connections that they share
    #[arg(long, default_value_t = 1)]
    connections: usize,
    /// Begin so many unary calls per second, with at most `--clients` in flight
    #[arg(long, conflicts_with_all = ["connections", "seconds"])]
    rate: Option<u32>,
    /// Watches of all keys, each on its own connection. The run ends when all have all changes
    #[arg(long, default_value_t = 0, conflicts_with = "seconds")]
    watchers: usize,
    /// Stored keys
    #[arg(long)]
    keys: u64,
    /// `fill` in nearly ascending order, as four clients that overtake each other: each run of four
    /// operations is reversed
    #[arg(long)]
    ascending: bool,
    /// Leases of `keepalive`
    #[arg(long, default_value_t = 20_000)]
    leases: u64,
    /// Renewals that `keepalive` sends on a stream before it awaits their responses
    #[arg(long, default_value_t = 1)]
    together: u64,
    /// Another seed chooses the keys in another order
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Bytes of a value
    #[arg(long, default_value_t = 256)]
    size: usize,
    /// Vary the size of values between `--size` and this
    #[arg(long, default_value_t = 0)]
    max_size: usize,
    /// End after so many operations. `fill` ends with the last key
    #[arg(long)]
    operations: Option<u64>,
    /// End after this time
    #[arg(long)]
    seconds: Option<f64>,
}

#[derive(Clone)]
struct Channel {
    sender: SendRequest<Bytes>,
    load: Arc<Load>,
}

impl Channel {
    async fn open(load: &Arc<Load>) -> Self {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(4 << 20).initial_connection_window_size(16 << 20);
        // Each response to a renewal is a small frame.
        builder.data_frame_budget(16 << 20);
        let (socket, flusher) = cork::cork(load.server.connect().await);
        let (sender, connection) = builder.handshake(socket).await.expect("HTTP/2");
        let mut connection = Box::pin(connection);
        tokio::spawn(std::future::poll_fn(move |context| {
            let polled = connection.as_mut().poll(context);
            flusher.flush(context);
            polled
        }));
        Self { sender, load: load.clone() }
    }

    /// `is_last`: no other request follows in this call.
    async fn begin(&mut self, method: &str, request: &dyn Message, is_last: bool) -> Answers {
        let scheme = if self.load.server.is_tls() { "https" } else { "http" };
        let mut head = hyper::Request::post(format!("{scheme}://localhost/etcdserverpb.{method}"));
        for [name, value] in self.load.server.headers() {
            head = head.header(name, value);
        }
        std::future::poll_fn(|context| self.sender.poll_ready(context))
            .await
            .expect("a connection");
        let (response, mut out) =
            self.sender.send_request(head.body(()).expect("a head"), false).expect("a stream");
        out.send_data(Codec::Grpc.encode(request), is_last).expect("a stream");
        let (head, body) = response.await.expect("an answer").into_parts();
        assert_eq!(head.headers.get("grpc-message"), None);
        Answers(body, Bytes::new(), out)
    }

    async fn call<A: Message + Default>(&mut self, method: &str, request: &dyn Message) -> A {
        let mut answers = self.begin(method, request, true).await;
        let answer = answers.next().await;
        assert_eq!(
            answers.0.trailers().await.expect("an end").expect("trailers")["grpc-status"],
            "0"
        );
        answer
    }
}

/// A body, what was read of it, and the way for more requests.
struct Answers(RecvStream, Bytes, SendStream<Bytes>);

impl Answers {
    async fn next<A: Message + Default>(&mut self) -> A {
        let mut answer = A::default();
        while !Codec::Grpc.take(&mut self.1, usize::MAX, &mut answer).expect("a message") {
            let data = self.0.data().await.expect("a message").expect("its bytes");
            self.0.flow_control().release_capacity(data.len()).expect("a stream");
            let mut unread = Vec::from(std::mem::take(&mut self.1));
            unread.extend_from_slice(&data);
            self.1 = unread.into();
        }
        answer
    }
}

/// A stream of lease renewals.
struct Renewals(Answers);

impl Renewals {
    /// Opens the stream with a renewal, and returns whether that lease exists.
    async fn open(channel: &mut Channel, id: i64) -> (Self, bool) {
        let request = LeaseKeepAliveRequest { id };
        let mut answers = channel.begin("Lease/LeaseKeepAlive", &request, false).await;
        let exists = answers.next::<LeaseKeepAliveResponse>().await.ttl > 0;
        (Self(answers), exists)
    }

    /// Renews the `nth` group of leases. As in etcd's Go client, each request is a frame.
    async fn renew(&mut self, load: &Load, nth: u64) {
        let ids = (0..load.together).map(|offset| load.lease(nth * load.together + offset));
        for id in ids.clone() {
            let request = Codec::Grpc.encode(&LeaseKeepAliveRequest { id });
            self.0.2.send_data(request, false).expect("a stream");
        }
        for id in ids {
            let response: LeaseKeepAliveResponse = self.0.next().await;
            assert!(response.id == id && response.ttl > 0, "{response:?}");
        }
    }
}

/// Grants the leases of [`Work::Keepalive`], unless an earlier run did.
async fn grant_leases(load: &Arc<Load>) {
    let mut channel = Channel::open(load).await;
    if Renewals::open(&mut channel, load.lease(0)).await.1 {
        return;
    }
    let grant = |nth| Codec::Grpc.encode(&LeaseGrantRequest { ttl: 3600, id: load.lease(nth) });
    let check = |response| assert!(decode::<LeaseGrantResponse>(response).ttl > 0);
    let pipeline = Pipeline::connect(&load.server, "Lease/LeaseGrant").await;
    pipeline.run(256, None, (0..load.leases).map(grant), check).await;
}

fn decode<A: Message + Default>(response: Bytes) -> A {
    let mut message = A::default();
    Codec::Grpc.decode(response, usize::MAX, &mut message).expect("a message");
    message
}

fn hash(number: u64) -> u64 {
    xxh3_64(&number.to_le_bytes())
}

/// Random hexadecimal digits, which compress to about half.
fn random_text(len: usize) -> Bytes {
    (0..).flat_map(|number| format!("{:016x}", hash(number)).into_bytes()).take(len).collect()
}

impl Load {
    /// The method of a load that consists of independent unary calls.
    fn method(&self) -> Option<&'static str> {
        match self.work {
            Work::Fill | Work::Create | Work::Txn => Some("KV/Txn"),
            Work::Put => Some("KV/Put"),
            Work::Get | Work::Local => Some("KV/Range"),
            Work::List | Work::Prefix | Work::Keepalive => None,
        }
    }

    fn check(&self, response: Bytes) {
        match self.method() {
            Some("KV/Txn") => assert!(decode::<TxnResponse>(response).succeeded),
            Some("KV/Put") => assert!(decode::<PutResponse>(response).header.revision > 0),
            _ => assert_eq!(decode::<RangeResponse>(response).kvs.len(), 1),
        }
    }

    fn key_of(&self, number: u64) -> Bytes {
        format!("{PREFIX}{:016x}", if self.ascending { number } else { hash(number) }).into()
    }

    /// A slice of `text`. The seed changes its contents, but not its length.
    fn value(&self, text: &Bytes, number: u64) -> Bytes {
        let below = |limit: usize, random: u64| {
            usize::try_from(random % limit as u64).expect("below a usize")
        };
        let len = self.size + below(self.max_size.saturating_sub(self.size) + 1, hash(!number));
        let start = below(VALUE_OFFSETS, hash(hash(self.seed) ^ number));
        text.slice(start..start + len)
    }

    /// The ID of the lease that the `nth` operation renews.
    fn lease(&self, nth: u64) -> i64 {
        (1 + nth % self.leases).cast_signed()
    }

    /// Encodes a request, whose values are slices of `text`.
    fn request(&self, text: &Bytes, nth: u64) -> Bytes {
        let value = self.value(text, nth);
        let key = self.key(nth);
        let put = PutRequest { key: key.clone(), value, ..Default::default() };
        let get = RangeRequest {
            key: key.clone(),
            serializable: self.work == Work::Local,
            ..Default::default()
        };
        match self.work {
            Work::Fill => {
                let is_reversed = self.ascending && (nth | 3) * FILLED < self.keys;
                let first = FILLED * if is_reversed { nth ^ 3 } else { nth };
                let puts = (first..self.keys.min(first + FILLED)).map(|number| {
                    let value = self.value(text, number);
                    let put = PutRequest { key: self.key_of(number), value, ..Default::default() };
                    RequestOp { request_put: Some(put), ..Default::default() }
                });
                let txn = TxnRequest { success: puts.collect(), ..Default::default() };
                Codec::Grpc.encode(&txn)
            }
            Work::Put => Codec::Grpc.encode(&put),
            Work::Get | Work::Local => Codec::Grpc.encode(&get),
            Work::Create | Work::Txn => {
                let result = if self.work == Work::Txn {
                    CompareResult::Greater
                } else {
                    CompareResult::Equal
                };
                let txn = TxnRequest {
                    compare: vec![Compare {
                        key,
                        target: CompareTarget::Mod,
                        result,
                        ..Default::default()
                    }],
                    success: vec![RequestOp { request_put: Some(put), ..Default::default() }],
                    failure: vec![RequestOp { request_range: Some(get), ..Default::default() }],
                };
                Codec::Grpc.encode(&txn)
            }
            Work::Keepalive | Work::List | Work::Prefix => {
                unreachable!("these build their own requests")
            }
        }
    }

    async fn list(&self, channel: &mut Channel) {
        let mut range = RangeRequest {
            key: PREFIX.into(),
            range_end: END.into(),
            limit: PAGE,
            ..Default::default()
        };
        let mut left = self.keys;
        while left > 0 {
            let page: RangeResponse = channel.call("KV/Range", &range).await;
            assert_eq!(page.count.cast_unsigned(), left);
            left -= page.kvs.len() as u64;
            range.key = [&page.kvs.last().expect("a key").key[..], &[0]].concat().into();
            if range.revision == 0 {
                range.revision = page.header.as_ref().expect("a header").revision;
            }
        }
    }

    async fn list_prefix(&self, channel: &mut Channel, nth: u64) {
        let stored = self.key(nth);
        let key = stored.slice(..PREFIX.len() + 3);
        let range_end = [&key[..], b"~"].concat().into();
        let found: RangeResponse =
            channel.call("KV/Range", &RangeRequest { key, range_end, ..Default::default() }).await;
        assert!(found.kvs.iter().any(|it| it.key == stored));
    }

    /// The key of the `nth` operation.
    fn key(&self, nth: u64) -> Bytes {
        self.key_of(if self.work == Work::Create {
            nth
        } else {
            hash(self.seed << 40 | nth) % self.keys
        })
    }

    /// Begins a watch. The result ends when it has one event for each operation.
    async fn watch(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        let create = WatchCreateRequest {
            key: PREFIX.into(),
            range_end: END.into(),
            prev_kv: true,
            ..Default::default()
        };
        let request = WatchRequest { create_request: Some(create), ..Default::default() };
        let mut answers = Channel::open(self).await.begin("Watch/Watch", &request, true).await;
        assert!(answers.next::<WatchResponse>().await.created);
        let mut left = self.operations.unwrap_or(0);
        async move {
            while left > 0 {
                let message: WatchResponse = answers.next().await;
                assert!(!message.canceled, "{message:?}");
                left -= message.events.len() as u64;
            }
        }
    }
}

/// The numbers of the operations until the run ends. Clones share one sequence.
fn operations(load: &Load, start: Instant) -> impl Iterator<Item = u64> + Clone + use<> {
    let (count, seconds, begun) = (load.operations, load.seconds, Arc::new(AtomicU64::new(0)));
    std::iter::repeat_with(move || begun.fetch_add(1, Ordering::Relaxed)).take_while(move |nth| {
        count.is_none_or(|most| *nth < most)
            && seconds.is_none_or(|most| start.elapsed().as_secs_f64() < most)
    })
}

/// When the clients started, and their tasks, which return the timing of each operation.
type Running = (Instant, JoinSet<Vec<Timing>>);

async fn start_calls(load: &Arc<Load>, method: &str) -> Running {
    let mut pipelines = Vec::new();
    for _ in 0..load.connections {
        pipelines.push(Pipeline::connect(&load.server, method).await);
    }
    let text = random_text(VALUE_OFFSETS + load.size.max(load.max_size));
    let start = Instant::now();
    let operations = operations(load, start);
    let pace = load.rate.map(|rate| Pace { due: start, interval: Duration::from_secs(1) / rate });
    let tasks = pipelines.into_iter().enumerate().map(|(index, pipeline)| {
        let load = load.clone();
        let operations = operations.clone();
        let text = text.clone();
        async move {
            let requests = operations.map(|nth| load.request(&text, nth));
            let clients = (load.clients + index) / load.connections;
            pipeline.run(clients, pace, requests, |it| load.check(it)).await
        }
    });
    (start, tasks.collect())
}

/// Starts clients that list keys or renew leases.
async fn start_sessions(load: &Arc<Load>) -> Running {
    let renews = load.work == Work::Keepalive;
    if renews {
        grant_leases(load).await;
    }
    let mut channels = Vec::new();
    for _ in 0..load.connections {
        channels.push(Channel::open(load).await);
    }
    let id = load.lease(0);
    let ready = channels.into_iter().cycle().take(load.clients).map(|mut channel| async move {
        (if renews { Some(Renewals::open(&mut channel, id).await.0) } else { None }, channel)
    });
    let (ready, start) = (ready.collect::<JoinSet<_>>().join_all().await, Instant::now());
    let operations = operations(load, start);
    let tasks = ready.into_iter().map(|(mut renewals, mut channel)| {
        let (load, operations) = (load.clone(), operations.clone());
        async move {
            let mut times = Vec::new();
            for nth in operations {
                let at = Instant::now();
                match &mut renewals {
                    Some(renewals) => renewals.renew(&load, nth).await,
                    None if load.work == Work::Prefix => load.list_prefix(&mut channel, nth).await,
                    None => load.list(&mut channel).await,
                }
                times.push(Timing::since(at));
            }
            times
        }
    });
    (start, tasks.collect())
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // A plain `cargo bench` names no server.
    if std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let mut load = Load::parse();
    if load.work == Work::Fill {
        load.operations = Some(load.keys.div_ceil(FILLED));
    }
    assert!(load.operations.is_some() || load.seconds.is_some(), "give --operations or --seconds");
    assert!(load.rate.is_none() || load.method().is_some(), "--rate needs unary calls");
    let (load, mut watchers) = (Arc::new(load), JoinSet::new());
    for _ in 0..load.watchers {
        watchers.spawn(load.watch().await);
    }
    let (start, clients) = match load.method() {
        Some(method) => start_calls(&load, method).await,
        None => start_sessions(&load).await,
    };
    let timings = clients.join_all().await.concat();
    watchers.join_all().await;
    println!("{}", report::summary(start, timings, load.together));
}
