//! A model of a process with an etcd client.
//!
//! Like the Go client, it renews its lease over a stream, and the processes spread over all nodes.
//! It is cheaper for the servers, because it connects to only one of them. It moves to the next node
//! when a call fails or a renewal is late.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use etcd_proto::messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LockRequest, LockResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use etcd_proto::{Codec, Message};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use super::{CACHED_PREFIX, Options, Process, RETRY, VERSION_KEY};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// For connecting, and for calls other than renewals.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The ID of the process's lease, and when it expires.
type Lease = watch::Sender<Option<(i64, Instant)>>;

pub(super) async fn run(options: &Options, process: &Process) {
    let ca = CertificateDer::from_pem_file(&options.cacert).expect("--cacert names a PEM file");
    let mut config = client::tls_config(&[ca]).expect("a CA");
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.resumption = Resumption::disabled();
    let tls = TlsConnector::from(Arc::new(config));
    let lease = Lease::default();
    let use_nodes = async {
        let mut revision = 0;
        for node in options.nodes.iter().cycle().skip(process.number) {
            drop(use_node(&tls, node, &options.token, process, &lease, &mut revision).await);
            sleep(RETRY).await;
        }
    };
    tokio::join!(use_nodes, expire(process, &lease));
}

async fn expire(process: &Process, lease: &Lease) {
    let mut changes = lease.subscribe();
    loop {
        let expiry = changes.borrow_and_update().map(|(_, expiry)| expiry);
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => {
                lease.send_replace(None);
                process.lose_lease();
            }
        }
    }
}

async fn use_node(
    tls: &TlsConnector,
    node: &str,
    token: &str,
    process: &Process,
    lease: &Lease,
    revision: &mut i64,
) -> Result<Infallible> {
    let connect = async {
        let tcp = TcpStream::connect(node).await?;
        tcp.set_nodelay(true)?;
        let socket = tls.connect(tcp.peer_addr()?.ip().into(), tcp).await?;
        Result::Ok(h2::client::handshake(socket).await?)
    };
    let (sender, connection) = timeout(TIMEOUT, connect).await??;
    let channel = Channel { sender, token };
    tokio::select! {
        _ = connection => Err("the connection has ended".into()),
        failure = channel.follow(process, revision) => failure,
        failure = channel.stay_registered(process, lease) => failure,
    }
}

struct Channel<'a> {
    sender: SendRequest<Bytes>,
    token: &'a str,
}

impl Channel<'_> {
    async fn follow(&self, process: &Process, revision: &mut i64) -> Result<Infallible> {
        let (key, range_end) =
            (Bytes::from(CACHED_PREFIX), Bytes::from(format!("{CACHED_PREFIX}~")));
        if *revision == 0 {
            let range = RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                ..Default::default()
            };
            let listed: RangeResponse = self.call("etcdserverpb.KV/Range", &range).await?;
            let version = listed.kvs.iter().find(|it| it.key == VERSION_KEY);
            process.cache_version(&version.expect("a version").value);
            *revision = listed.header.expect("a header").revision;
        }
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: *revision + 1,
            ..Default::default()
        };
        let request = WatchRequest { create_request: Some(create), ..Default::default() };
        let mut stream = self.begin("etcdserverpb.Watch/Watch", &request, false).await?;
        loop {
            let response: WatchResponse = stream.next().await?;
            if response.canceled {
                return Err(response.cancel_reason.into());
            }
            for event in response.events {
                process.cache_version(&event.kv.value);
                *revision = event.kv.mod_revision;
            }
        }
    }

    async fn stay_registered(&self, process: &Process, lease: &Lease) -> Result<Infallible> {
        let mut changes = lease.subscribe();
        loop {
            let Some((id, _)) = *changes.borrow() else {
                let grant = LeaseGrantRequest { ttl: process.ttl.as_secs().cast_signed(), id: 0 };
                let granted: LeaseGrantResponse =
                    self.call("etcdserverpb.Lease/LeaseGrant", &grant).await?;
                lease.send_replace(Some((granted.id, Instant::now() + process.ttl)));
                continue;
            };
            tokio::select! {
                biased;
                _ = changes.wait_for(Option::is_none) => {}
                failure = self.renew(id, process.ttl, lease) => return failure,
                failure = self.use_lease(process, id) => return failure,
            }
        }
    }

    async fn renew(&self, id: i64, ttl: Duration, lease: &Lease) -> Result<Infallible> {
        let request = LeaseKeepAliveRequest { id };
        let begun = self.begin("etcdserverpb.Lease/LeaseKeepAlive", &request, false);
        let mut stream = timeout(TIMEOUT, begun).await??;
        loop {
            let renewed: LeaseKeepAliveResponse = timeout(ttl / 3, stream.next()).await??;
            let left = if renewed.ttl > 0 { ttl } else { Duration::ZERO };
            lease.send_replace(Some((id, Instant::now() + left)));
            sleep(ttl / 3).await;
            stream.requests.send_data(Codec::Grpc.encode(&request), false)?;
        }
    }

    async fn use_lease(&self, process: &Process, lease: i64) -> Result<Infallible> {
        if process.registered.load(Relaxed) == 0 {
            let put = PutRequest {
                key: process.key.clone().into(),
                value: "up".into(),
                lease,
                ..Default::default()
            };
            self.call::<PutResponse>("etcdserverpb.KV/Put", &put).await?;
            process.registered.store(1, Relaxed);
        }
        if let Some(name) = process.lock.clone().filter(|_| process.holding.load(Relaxed) == 0) {
            let request = LockRequest { name: name.into(), lease };
            self.begin("v3lockpb.Lock/Lock", &request, true).await?.next::<LockResponse>().await?;
            process.holding.store(1, Relaxed);
        }
        std::future::pending().await
    }

    async fn call<R: Message + Default>(&self, method: &str, request: &dyn Message) -> Result<R> {
        timeout(TIMEOUT, async { self.begin(method, request, true).await?.next().await }).await?
    }

    async fn begin(&self, method: &str, request: &dyn Message, is_unary: bool) -> Result<Stream> {
        let head = hyper::Request::post(format!("https://localhost/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("token", self.token)
            .body(())?;
        let (response, mut requests) =
            self.sender.clone().ready().await?.send_request(head, false)?;
        requests.send_data(Codec::Grpc.encode(request), is_unary)?;
        Ok(Stream { requests, responses: response.await?.into_body(), unread: Bytes::new() })
    }
}

struct Stream {
    requests: SendStream<Bytes>,
    responses: RecvStream,
    unread: Bytes,
}

impl Stream {
    async fn next<R: Message + Default>(&mut self) -> Result<R> {
        let mut response = R::default();
        while !Codec::Grpc.take(&mut self.unread, usize::MAX, &mut response).expect("a message") {
            let data = self.responses.data().await.ok_or("the call has ended")??;
            self.responses.flow_control().release_capacity(data.len())?;
            self.unread = [&self.unread[..], &data].concat().into();
        }
        Ok(response)
    }
}
