//! REST over HTTP/2, and clients that are slow, greedy or broken there.

#![expect(clippy::big_endian_bytes, reason = "frames have their numbers in that order")]

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use etcd_proto::messages::PutResponse;
use h2::Reason;
use settings::Config;

use crate::support::etcd::Http2;
use crate::support::http::Server;
use crate::support::process::{Cluster, wait};
use crate::support::timing::{DEADLINE, if_within};
use crate::tls::{Authority, alone, runtime, secure, trusting};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Types of frames (RFC 9113, 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn server(tune: impl FnOnce(&mut Config)) -> Server {
    let mut config = Config::default();
    tune(&mut config);
    Server::start(config)
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = u32::try_from(payload.len()).expect("short").to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A head of short literal fields (RFC 7541, 6.2.2).
fn head(method: &str, path: &str, more: &[[&str; 2]]) -> Vec<u8> {
    let pseudo =
        [[":method", method], [":scheme", "http"], [":authority", "localhost"], [":path", path]];
    let text = |it: &str| [&[u8::try_from(it.len()).expect("short")], it.as_bytes()].concat();
    pseudo
        .iter()
        .chain(more)
        .flat_map(|[name, value]| [vec![0], text(name), text(value)].concat())
        .collect()
}

/// A client that sends any frames.
struct Raw(TcpStream);

impl Raw {
    fn to(address: std::net::SocketAddr) -> Self {
        let mut raw = Self(TcpStream::connect(address).expect("it listens"));
        raw.0
            .set_read_timeout(Some(DEADLINE))
            .and_then(|()| raw.0.set_nodelay(true))
            .expect("open");
        PREFACE.chunks(1).for_each(|byte| raw.send(byte));
        raw.send(&frame(SETTINGS, 0, 0, &[]));
        raw
    }

    /// The server may have closed already.
    fn send(&mut self, bytes: &[u8]) {
        drop(self.0.write_all(bytes));
    }

    /// The payload of the next frame of this type; `None`: the connection ended before.
    fn until(&mut self, kind: u8) -> Option<Vec<u8>> {
        self.until_any(&[kind]).map(|(_, payload)| payload)
    }

    fn until_any(&mut self, kinds: &[u8]) -> Option<(u8, Vec<u8>)> {
        let mut read = |len: usize| {
            let mut bytes = vec![0; len];
            let read = self.0.read_exact(&mut bytes).map_err(|error| error.kind());
            assert_ne!(read, Err(std::io::ErrorKind::WouldBlock), "nothing came");
            read.ok().map(|()| bytes)
        };
        loop {
            let head = read(9)?;
            let payload = read(u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize)?;
            if kinds.contains(&head[3]) {
                return Some((head[3], payload));
            }
        }
    }

    fn ends(&mut self) {
        assert_eq!(self.until(u8::MAX), None);
    }
}

fn code(reason: Reason) -> Vec<u8> {
    u32::from(reason).to_be_bytes().into()
}

#[test]
fn rest_is_the_same() {
    let server = server(|_| {});
    let mut client = Http2::to(server.address);
    let value = Bytes::from_iter((0..=250).cycle().take(3 << 20));
    assert_eq!(client.ask("PUT", "/v1/keys/a", value.clone()).0, 201);
    assert!(client.ask("GET", "/v1/keys/a", "") == (200, value));
    for (path, status) in
        [("/v1/keys/a", 200), ("/v1/keys/b", 404), ("/none", 404), ("/v1/txn", 405)]
    {
        assert_eq!(client.ask("HEAD", path, ""), (status, Bytes::new()));
        let mut exchange = client.open("GET", path).expect("a stream");
        let headers = exchange.head().expect("an answer").headers();
        for (name, _) in server.ask("GET", path).headers {
            assert!(headers.contains_key(&name), "{path} lacks {name}");
        }
    }
    assert_eq!(client.ask("PUT", "/v1/keys/a", vec![0; 9 << 20]).0, 413);
    for (headers, status) in [
        (vec![("origin", "http://localhost".into())], 200),
        (vec![("origin", "http://other.example".into())], 403),
        (vec![("x", "y".into()); 65], 431),
        (vec![("x", "y".repeat(40_000))], 431),
    ] {
        client.headers = headers;
        assert_eq!(client.ask("PUT", "/v1/keys/a", "").0, status);
    }
}

#[test]
fn the_authority_of_older_clients_of_etcd_is_accepted() {
    let server = server(|_| {});
    let mut raw = Raw::to(server.address);
    // The second request finds it in the table.
    for (stream, authority) in [(1, &b"\x41\x0dhttp://a:2379"[..]), (3, b"\xbf")] {
        let block = [b"\x82\x86\x45\x06/livez", authority].concat();
        raw.send(&frame(HEADERS, END_HEADERS | END_STREAM, stream, &block));
        assert_eq!(raw.until(DATA), Some(b"ok\n".into()));
    }
}

#[test]
fn a_list_of_addresses_is_accepted_as_the_authority() {
    let server = server(|_| {});
    // Without indexing, and with it as gRPC's C core does.
    for kind in [b"\x00", b"\x40"] {
        let mut raw = Raw::to(server.address);
        let list = b"\x0a:authority\x1d127.0.0.1:3001,127.0.0.1:3002";
        let block = [b"\x82\x86", &kind[..], b"\x05:path\x06/livez", kind, list].concat();
        raw.send(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &block));
        assert_eq!(raw.until(DATA), Some(b"ok\n".into()));
    }
}

#[test]
fn a_connection_without_credentials_cannot_pile_up_responses() {
    let server = Server::with_access(Config::default(), crate::access::revoked::access(""));
    let no_window = frame(SETTINGS, 0, 0, b"\0\x04\0\0\0\0");
    for token in [None, Some(["authorization", "Bearer guest-token"])] {
        let get = head("GET", "/v1/keys/a", token.as_slice());
        let request = |nth: u32| frame(HEADERS, END_HEADERS | END_STREAM, 2 * nth + 1, &get);
        let mut raw = Raw::to(server.address);
        raw.send(&no_window);
        (0..600).for_each(|nth| raw.send(&request(nth)));
        let responses = (0..600).map_while(|_| raw.until(HEADERS)).count();
        assert!(if token.is_some() { responses == 600 } else { responses <= 32 }, "{responses}");
    }
}

#[test]
fn tls_offers_it_unless_it_is_off() {
    for (settings, wanted) in [("", "h2"), ("[etcd]\nenabled = false\n", "http/1.1")] {
        let (authority, mut cluster) = (Authority::new("ours"), Cluster::new(1, settings));
        let node = &mut cluster.nodes[0];
        secure(node, &authority);
        node.spawn();
        wait("it serves", || {
            runtime().block_on(async { alone(node, &authority).put("a", "").await.ok() })
        });
        let mut config = trusting(&authority);
        config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
        runtime().block_on(async {
            let tcp = tokio::net::TcpStream::connect(node.addr).await.expect("it listens");
            let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
            let tls = connector.connect(node.addr.ip().into(), tcp).await.expect("a handshake");
            assert_eq!(tls.get_ref().1.alpn_protocol(), Some(wanted.as_bytes()));
            let (mut sender, connection) = h2::client::handshake(tls).await.expect("a preface");
            let request = hyper::Request::get("https://localhost/livez").body(()).expect("a head");
            let (answer, _) = sender.send_request(request, true).expect("a stream");
            tokio::spawn(connection);
            assert_eq!(answer.await.is_ok_and(|it| it.status() == 200), wanted == "h2");
        });
    }
}

#[test]
fn a_rejected_body_is_discarded_instead_of_resetting_its_stream() {
    let server = server(|_| {});
    let request = head("PUT", "/v1/keys/a?nonsense=1", &[["content-length", "2"]]);
    let begin = |stream| frame(HEADERS, END_HEADERS, stream, &request);
    // The server waits for a second.
    wait("a quick exchange", || {
        if_within(Duration::from_secs(1), || {
            let mut raw = Raw::to(server.address);
            raw.send(&[begin(1), begin(3)].concat());
            // Only the first stream waits for its body.
            assert_eq!(raw.until(RESET), Some(code(Reason::NO_ERROR)));
            raw.send(&frame(DATA, END_STREAM, 1, b"{}"));
            assert!(String::from_utf8_lossy(&raw.until(DATA).unwrap()).contains("nonsense"));
            raw.send(&frame(GOAWAY, 0, 0, &[0; 8]));
            assert_eq!(raw.until(RESET), None);
        })
    });
    let mut silent = Raw::to(server.address);
    silent.send(&begin(1));
    assert!(String::from_utf8_lossy(&silent.until(DATA).unwrap()).contains("nonsense"));
}

#[test]
fn a_body_that_breaks_off_is_not_stored() {
    let server = server(|config| config.http.body_timeout = Duration::from_millis(300));
    let mut raw = Raw::to(server.address);
    for (stream, reason) in [(1, Some(Reason::NO_ERROR)), (3, Some(Reason::CANCEL)), (5, None)] {
        raw.send(&frame(HEADERS, END_HEADERS, stream, &head("PUT", "/v1/keys/a", &[])));
        raw.send(&frame(DATA, 0, stream, b"half"));
        raw.send(&reason.map(|reason| frame(RESET, 0, stream, &code(reason))).unwrap_or_default());
    }
    let answer = String::from_utf8(raw.until(DATA).expect("an answer")).expect("text");
    assert!(answer.contains("request-timeout"), "{answer}");

    let client = Http2::to(server.address);
    for (body, wanted) in [
        (
            &b"\0\0\0\0\x09\x0a\x01a"[..],
            "3 mmapd: the request is invalid: the message is truncated",
        ),
        (b"\x01\0\0\0\x03\x0a\x01a", "12 mmapd: the request is invalid: only gzip"),
    ] {
        let mut call = client.stream("KV/Put").expect("a stream");
        call.finish(body.into());
        assert!(call.next::<PutResponse>().expect_err(wanted).starts_with(wanted));
    }
    assert_eq!(server.ask("GET", "/v1/keys/a").status, 404);
}

#[test]
fn a_stream_that_is_not_read_loses_its_permit() {
    let server = server(|config| {
        (config.limits.in_flight, config.http.write_timeout) = (1, Duration::from_millis(300));
    });
    let client = Http2::to(server.address);
    assert_eq!(client.ask("PUT", "/v1/keys/a", vec![0; 1 << 20]).0, 201);
    let is_free = || (server.ask("HEAD", "/v1/keys/a").status == 200).then_some(());
    let mut stalled = wait("the permit is free", || {
        let mut exchange = client.open("GET", "/v1/keys/a").ok()?;
        (exchange.head().ok()?.status() == 200).then_some(exchange)
    });
    let reset = std::future::poll_fn(|context| stalled.out.poll_reset(context));
    let reset = runtime().block_on(async { tokio::time::timeout(DEADLINE, reset).await });
    assert_eq!(
        reset.expect("in time").ok(),
        Some(Reason::INTERNAL_ERROR),
        "clients resume after it"
    );
    wait("others are served", is_free);
    assert_eq!(client.ask("GET", "/livez", "").0, 200, "the connection goes on");
}

#[test]
fn resets_buy_no_further_streams() {
    let server = server(|config| config.limits.streams = 4);
    let revision = crate::etcd::calls::put(&server, "a", "");
    let poll = head(
        "GET",
        "/v1/keys/a",
        &[["if-none-match", &format!("\"{revision}\"")], ["prefer", "wait=50"]],
    );
    let read = head("GET", "/v1/keys/a", &[]);
    let request = |stream: u32, head: &[u8]| frame(HEADERS, END_HEADERS | END_STREAM, stream, head);
    let mut raw = Raw::to(server.address);
    for stream in (1..).step_by(4).take(8) {
        // Slots are granted in order, so the poll has a handler once the read is answered.
        raw.send(&[request(stream, &poll), request(stream + 2, &read)].concat());
        raw.until(HEADERS).expect("a response");
        raw.send(&frame(RESET, 0, stream, &code(Reason::CANCEL)));
    }
    // The handlers learn of a reset after the frames that arrived with it.
    for _ in 0..2 {
        raw.send(&frame(PING, 0, 0, &[0; 8]));
        raw.until(PING).expect("an answer");
    }
    raw.send(&request(33, &poll));
    assert!(raw.until(GOAWAY).is_some());
    crate::etcd::calls::put(&server, "a", "");
    raw.ends();
}

#[test]
fn probes_succeed_when_their_caller_has_used_up_its_other_requests() {
    let server = server(|config| config.limits.in_flight = 1);
    let (mut raw, client) = (Raw::to(server.address), Http2::to(server.address));
    // These wait for their bodies.
    let status = head("POST", "/v3/maintenance/status", &[]);
    for nth in 0..64 {
        raw.send(&frame(HEADERS, END_HEADERS, 2 * nth + 1, &status));
    }
    raw.until(DATA).expect("a rejection");
    assert_eq!(client.ask("GET", "/v1/status", "").0, 429);
    assert_eq!(client.ask("GET", "/livez", "").0, 200);
}

#[test]
fn idle_and_unfinished_connections_end() {
    let brief = Duration::from_millis(300);
    let server =
        server(|config| (config.http.header_timeout, config.http.idle_timeout) = (brief, brief));
    let (mut idle, mut slow) = (Raw::to(server.address), Raw::to(server.address));
    slow.send(&frame(HEADERS, 0, 1, &head("GET", "/livez", &[])));
    for len in [2, 10] {
        let mut half = Raw(TcpStream::connect(server.address).expect("it listens"));
        half.0.set_read_timeout(Some(DEADLINE)).expect("open");
        half.send(&PREFACE[..len]);
        half.ends();
    }
    assert!(idle.until(GOAWAY).is_some());
    idle.ends();
    slow.ends();
}

#[test]
fn a_call_that_crosses_the_goaway_of_a_stopping_node_is_refused() {
    let put = |stream| {
        let head = head("POST", "/etcdserverpb.KV/Put", &[["content-type", "application/grpc"]]);
        let message = b"\0\0\0\0\x03\x0a\x01k";
        [frame(HEADERS, END_HEADERS, stream, &head), frame(DATA, END_STREAM, stream, message)]
            .concat()
    };
    // On a slow machine, the node may close the connection first.
    let reason = wait("a call is reset", || {
        let cluster = Cluster::start(1, "");
        let mut raw = Raw::to(cluster.nodes[0].addr);
        raw.send(&put(1));
        assert!(raw.until(DATA).is_some());
        cluster.nodes[0].signal(rustix::process::Signal::TERM);
        raw.until(GOAWAY)?;
        // The node applies calls until it admits no more requests.
        for stream in (3..).step_by(2) {
            raw.send(&put(stream));
            if let (RESET, reason) = raw.until_any(&[DATA, RESET])? {
                return Some(reason);
            }
        }
        None
    });
    assert_eq!(reason, code(Reason::REFUSED_STREAM));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn floods_take_no_memory_and_stop_nobody() {
    let cluster = Cluster::start(1, "");
    let node = &cluster.nodes[0];
    let before = node.anonymous_bytes();
    let put = head("PUT", "/v1/keys/a", &[]);
    let reset = |id| {
        [frame(HEADERS, END_HEADERS, id, &put), frame(RESET, 0, id, &code(Reason::CANCEL))].concat()
    };
    type Frames<'a> = &'a dyn Fn(u32) -> Vec<u8>;
    let floods: [(u8, Frames<'_>); 6] = [
        (END_HEADERS, &|_| frame(PING, 0, 0, &[0; 8])),
        (END_HEADERS, &|_| frame(SETTINGS, 0, 0, &[])),
        (END_HEADERS, &|_| frame(DATA, 0, 1, &[])),
        (END_HEADERS, &|nth| reset(2 * nth + 3)),
        (0, &|_| frame(CONTINUATION, 0, 1, &[])),
        (0, &|_| frame(CONTINUATION, 0, 1, b"\0\x01x\x01y")),
    ];
    for (kind, (flags, flood)) in floods.into_iter().enumerate() {
        let mut raw = Raw::to(node.addr);
        raw.0.set_write_timeout(Some(Duration::from_secs(1))).expect("open");
        raw.send(&frame(HEADERS, flags, 1, &put));
        let mut pieces =
            (0..10_000).map(|at| (1000 * at..1000 * (at + 1)).flat_map(flood).collect::<Vec<_>>());
        assert!(pieces.any(|piece| raw.0.write_all(&piece).is_err()), "flood {kind} is stopped");
        assert_eq!(Http2::to(node.addr).ask("GET", "/v1/keys/a", "").0, 404);
        assert!(node.anonymous_bytes() < before + (64 << 20), "flood {kind}");
    }
}
