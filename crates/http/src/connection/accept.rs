//! The accept loop: connections with limits and deadlines.
//!
//! axum's own loop has no deadlines and no connection limit, and on shutdown it waits forever for a
//! client that stopped halfway through a request.

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderValue, Request, Response, header};
use futures_util::TryFutureExt as _;
use futures_util::future::{BoxFuture, poll_immediate};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use super::arrival::{Arrival, Client};
use super::deadlines::{InProgress, Progress, ResponseBody, TimedStream};
use super::handshakes::Handshakes;
use super::in_flight::InFlightPermit;
use super::limits::{ConnectionPermit, MemberAddresses, PerAddress};
use super::listeners::Accepted;
use super::origin::{Origin, Source, UNKNOWN_NODES};
use super::release::OpenConnections;
use super::stream::{Stream, set_options};
use super::table::{RESERVED, SPARE, Table};
use super::validity::{Validity, until_invalid};
use super::{Listeners, Routes, forbid_embedding, http2};
use credentials::Credentials;
use credentials::auth::Port;
use credentials::tls::{TlsIdentity, log_failed_handshake};
use replica::node::Unavailable;
use replica::repoll::{repolled, when_woken};
use replica::tasks;
use service::Releasing;
use service::admission::{ConnectionCount, Memory, TenantId, limit_reached};
use service::pacing::Pacer;
use settings::Config;
use telemetry::metrics;

/// Pause after `accept` failed, for example because the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Roughly how many evicted connections may still be open. The runtime preempts the accept loop
/// after this many operations.
const CLOSING: u32 = 128;
/// The most connections beyond `limits.connections`.
pub const BEYOND_LIMIT: u32 = SPARE + RESERVED + CLOSING;

/// The runtimes that serve connections.
///
/// The accept loop must run on neither. A step of the core may block any of their workers, and tokio
/// cannot steal the task in that worker's LIFO slot, or tasks that have yielded on it.
#[derive(Clone, Debug)]
pub struct Runtimes {
    pub nodes: Handle,
    pub clients: Handle,
}

/// Accepts connections until `stopping` turns true. The returned value ends those still open.
/// Without `runtimes`, the caller's runtime serves them.
///
/// An `async fn` is compiled in the crate that polls it. The box keeps all connection code in this
/// crate, which is optimised for speed, while its caller is not.
#[inline(never)]
pub fn accept<'a>(
    listeners: Listeners,
    config: &'a Config,
    credentials: &'a Credentials,
    acceptor: &'a ConnectionAcceptor,
    stopping: watch::Receiver<bool>,
    runtimes: Option<&'a Runtimes>,
) -> BoxFuture<'a, OpenConnections> {
    Box::pin(accept_loop(listeners, config, credentials, acceptor, stopping, runtimes))
}

async fn accept_loop(
    mut listeners: Listeners,
    config: &Config,
    credentials: &Credentials,
    acceptor: &ConnectionAcceptor,
    mut stopping: watch::Receiver<bool>,
    runtimes: Option<&Runtimes>,
) -> OpenConnections {
    let mut http = hyper::server::conn::http1::Builder::new();
    // `deadlines.rs` limits how long a head may take.
    http.header_read_timeout(None)
        .max_headers(usize::try_from(config.limits.headers).unwrap_or(100))
        .max_buf_size(buffer_size(config))
        .half_close(true);

    let routes = acceptor.routes.with_cors(&credentials.access);
    let settings = Arc::new(config.clone());
    let unknown_nodes = Arc::new(Semaphore::new(UNKNOWN_NODES));
    let handshakes = runtimes.map(|it| Handshakes::new(&it.clients, acceptor.pacer.clone()));
    let connections =
        OpenConnections { table: Arc::clone(&acceptor.table), counted: watch::Sender::new(()) };
    let mut reclaim = pin!(acceptor.table.reclaim_forever());
    loop {
        let next = async {
            acceptor.table.until_caught_up().await;
            listeners.accept().await
        };
        let accepted = tokio::select! {
            accepted = next => accepted,
            () = &mut reclaim => continue,
            _ = stopping.wait_for(|stopping| *stopping) => break,
        };
        let Accepted { stream, remote, port, tls } = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                telemetry::log!(WARN, %error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(permit) = acceptor.admit(remote.ip()) else { continue };
        if set_options(&stream).is_err() {
            continue;
        }
        let counted = connections.counted.subscribe();
        let routes = routes.clone();
        let http = http.clone();
        let settings = Arc::clone(&settings);
        let identity = tls.now();
        let access = credentials.access.clone();
        let connection = Arc::clone(&permit.connection);
        let mut stops = stopping.clone();
        let mut availability = acceptor.availability.clone();
        let handshakes = if identity.is_some() { handshakes.clone() } else { None };
        let serve = async move |stream| {
            let _counted = counted;
            let offers_http2 = settings.etcd.enabled && availability.borrow().is_none();
            let opened = tokio::select! {
                biased;
                opened = open(stream, identity.clone(), offers_http2, &settings) => opened,
                _ = stops.wait_for(|stopping| *stopping) => return,
            };
            let Opened { stream, is_http2 } = match opened {
                Ok(opened) => opened,
                Err(error) => {
                    log_failed_handshake(remote, &error);
                    return telemetry::log!(DEBUG, %error, "no handshake");
                }
            };
            let certificate = stream.certificate().map(Arc::new);
            let is_node = port != Port::Client
                && certificate.as_ref().is_some_and(|it| access.current().is_node(it));
            // A client may use a node's certificate, and without `tls.names` every certificate is one.
            let is_member = is_node && stream.has_node_alpn;
            let validity = identity
                .map(|it| Validity::new(tls, it, &stream, certificate.as_deref(), is_member));
            let invalid = until_invalid(validity);
            let connection = Arc::clone(&permit.connection);
            if is_node {
                connection.identify(TenantId::NODE, || true);
            }
            let release = Arc::clone(&connection.release);
            let client = Client { address: remote, port, connection, certificate, streams: None };
            if is_http2 {
                let stopped = async move {
                    tokio::select! {
                        () = release.reached(Releasing::Requests) => {}
                        Ok(_) = availability.wait_for(Option::is_some) => {}
                    }
                };
                // Boxed, so that connections of HTTP/1.1 do not pay for its size.
                let served = Box::pin(http2::serve(
                    stream, routes, client, settings, permit, stopped, invalid,
                ));
                if let Err(error) = served.await {
                    telemetry::log!(DEBUG, %error, "a connection ended early");
                }
                return;
            }
            let progress = Arc::new(Progress::new(Arc::clone(&client.connection)));
            let io = TokioIo::new(TimedStream::new(stream, progress.clone(), &settings, permit));
            let service = service_fn(move |mut request: Request<Incoming>| {
                let progress = InProgress::begin(&progress);
                let permit = Arrival::new(&client, progress.cut(), progress.disconnect_signal())
                    .attach(request.extensions_mut());
                answer(&routes, request, progress, permit)
            });
            let mut connection = pin!(http.serve_connection(io, service));
            let stopped = pin!(async {
                tokio::select! {
                    () = release.reached(Releasing::Requests) => Duration::MAX,
                    grace = invalid => grace,
                }
            });
            let served = tokio::select! {
                biased;
                grace = when_woken(stopped) => {
                    if grace.is_zero() {
                        return;
                    }
                    connection.as_mut().graceful_shutdown();
                    tokio::time::timeout(grace, repolled(connection)).await.unwrap_or(Ok(()))
                }
                served = repolled(connection.as_mut()) => served,
            };
            if let Err(error) = served {
                telemetry::log!(DEBUG, %error, "a connection ended early");
            }
        };
        let task = match runtimes.cloned() {
            None => tasks::spawn(serve(stream)),
            Some(Runtimes { nodes, clients }) => {
                let limit = config.http.header_timeout;
                let connection = Arc::clone(&connection);
                let source = Source {
                    port,
                    has_member_address: acceptor.members.contains(remote.ip()),
                    unknown_nodes: Arc::clone(&unknown_nodes),
                };
                let mut stopping = stopping.clone();
                tasks::spawn(async move {
                    let origin = tokio::select! {
                        origin = source.origin(&stream, limit) => origin,
                        _ = stopping.wait_for(|stopping| *stopping) => return,
                    };
                    let Ok(stream) = stream.into_std() else { return };
                    let task = match origin {
                        Ok(Origin::Node(permit)) => tasks::spawn_on(&nodes, async move {
                            let _permit = permit;
                            let Ok(stream) = TcpStream::from_std(stream) else { return };
                            serve(stream).await;
                        }),
                        Ok(Origin::Client) => {
                            connection.set_backlogged(true);
                            let own = Arc::clone(&connection);
                            tasks::spawn_on(&clients, async move {
                                let Ok(stream) = TcpStream::from_std(stream) else { return };
                                drop(stream.readable().await);
                                if let Some(handshakes) = handshakes {
                                    handshakes.turn().await;
                                }
                                let mut served = pin!(serve(stream));
                                let is_over = poll_immediate(&mut served).await.is_some();
                                own.set_backlogged(false);
                                if !is_over {
                                    served.await;
                                }
                            })
                        }
                        Err(error) => {
                            return telemetry::log!(DEBUG, %error, "a connection sent no request");
                        }
                    };
                    connection.served_by(task.abort_handle());
                })
            }
        };
        connection.begun_by(task.abort_handle());
    }
    connections
}

struct Opened {
    stream: Stream,
    is_http2: bool,
}

/// Performs the handshake, and finds out whether the client speaks HTTP/2.
async fn open(
    stream: TcpStream,
    identity: Option<Arc<TlsIdentity>>,
    offers_http2: bool,
    config: &Config,
) -> std::io::Result<Opened> {
    let mut stream = Stream::accept(stream, identity, offers_http2).await?;
    let limit = config.http.header_timeout;
    let is_http2 =
        offers_http2 && tokio::time::timeout(limit, stream.begins_with(http2::PREFACE)).await??;
    Ok(Opened { stream, is_http2 })
}

/// Decides which connections are accepted.
#[expect(missing_debug_implementations, reason = "it holds `Routes`")]
pub struct ConnectionAcceptor {
    table: Arc<Table>,
    addresses: PerAddress,
    pub members: MemberAddresses,
    /// An unavailable node rejects HTTP/2, because gRPC clients keep using every node that accepts
    /// their connection, even if all calls fail.
    pub availability: watch::Receiver<Option<Unavailable>>,
    /// It is suspended while TLS handshakes are queued.
    pub pacer: Pacer,
    routes: Routes,
    refused: ::metrics::Counter,
}

impl ConnectionAcceptor {
    /// The connections are charged to `memory`.
    pub fn new(config: &Config, routes: impl Into<Routes>, memory: Arc<Memory>) -> Self {
        let limits = &config.limits;
        Self {
            table: Table::new(limits.connections, limits.header_bytes, memory),
            members: MemberAddresses::default(),
            availability: watch::channel(None).1,
            pacer: Pacer::default(),
            addresses: PerAddress::new(limits.connections_per_address),
            routes: routes.into(),
            refused: metrics::install().refused_connections.clone(),
        }
    }

    /// Keeps `count` equal to the connections that count against `limits.connections`.
    pub fn report_to(&self, count: ConnectionCount) {
        self.table.report_to(count);
    }

    /// A permit for one more connection from `address`. `None`: a limit is reached and the connection
    /// is closed.
    fn admit(&self, address: IpAddr) -> Option<ConnectionPermit> {
        let is_member = self.members.contains(address);
        let Some(_address_permit) = self.addresses.acquire(address, is_member) else {
            limit_reached("limits.connections_per_address");
            self.refused.increment(1);
            return None;
        };
        let Some(connection) = self.table.add(address, is_member) else {
            self.refused.increment(1);
            return None;
        };
        Some(ConnectionPermit { connection, _address_permit })
    }
}

fn answer(
    routes: &Routes,
    request: Request<Incoming>,
    progress: InProgress,
    permit: InFlightPermit,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<> {
    let has_body = !request.body().is_end_stream();
    let is_sized = request.body().size_hint().exact().is_some();
    let request = request.map(|body| {
        if has_body {
            axum::body::Body::new(progress.body(body))
        } else {
            axum::body::Body::empty()
        }
    });
    routes.call(request).map_ok(move |mut response| {
        if progress.ends_connection(is_sized) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let status = response.status();
        forbid_embedding(response.headers_mut());
        if let Some(write_stall) = response.extensions_mut().remove() {
            progress.limit_write_stall(write_stall);
        }
        progress.begin_response();
        if has_body && (status.is_client_error() || status.is_server_error()) {
            progress.leave_body_unread();
        }
        response.map(|body| ResponseBody::new(body, progress, permit))
    })
}

/// Enough for the largest request head, plus the closing bytes of a truncated one.
fn buffer_size(config: &Config) -> usize {
    usize::try_from(config.limits.header_bytes + (8 << 10)).unwrap_or(usize::MAX)
}
