//! Clients of etcd's API that block: one for HTTP/2 and gRPC, one for the JSON gateway.
#![allow(dead_code, reason = "each test binary uses its own part")]

use std::net::SocketAddr;

use axum::http::{HeaderMap, Request, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use etcd_proto::messages::RangeRequest;
use etcd_proto::{Codec, Message};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use super::process::Client;
use super::timing::DEADLINE;

pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";

/// One connection of HTTP/2.
#[derive(Debug)]
pub(crate) struct Http2 {
    runtime: Runtime,
    sender: SendRequest<Bytes>,
    /// Sent with each request.
    pub(crate) headers: Vec<(&'static str, String)>,
}

impl Http2 {
    pub(crate) fn to(address: SocketAddr) -> Self {
        Self::try_to(address).expect("it listens")
    }

    pub(crate) fn try_to(address: SocketAddr) -> Option<Self> {
        Self::with_window(address, u16::MAX.into())
    }

    /// A connection that accepts the headers of responses, but no bodies.
    pub(crate) fn unread(address: SocketAddr) -> Self {
        Self::with_window(address, 0).expect("it listens")
    }

    pub(crate) fn with_window(address: SocketAddr, window: u32) -> Option<Self> {
        let stream = std::net::TcpStream::connect_timeout(&address, DEADLINE).ok()?;
        stream.set_nonblocking(true).and_then(|()| stream.set_nodelay(true)).ok()?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().ok()?;
        let (sender, connection) = runtime.block_on(async {
            let mut builder = h2::client::Builder::new();
            builder
                .initial_window_size(window)
                .initial_connection_window_size(1 << 30)
                .handshake(TcpStream::from_std(stream).ok()?)
                .await
                .ok()
        })?;
        runtime.spawn(connection);
        Some(Self { runtime, sender, headers: Vec::new() })
    }

    fn wait<T>(&self, work: impl Future<Output = Result<T, h2::Error>>) -> Result<T, String> {
        let done = self.runtime.block_on(async { tokio::time::timeout(DEADLINE, work).await });
        done.map_err(|late| late.to_string())?.map_err(|error| error.to_string())
    }

    pub(crate) fn request(&self, method: &str, path: &str) -> Request<()> {
        let grpc = path.contains('.').then(|| ("content-type", "application/grpc".into()));
        let mut request = Request::builder().method(method).uri(format!("http://localhost{path}"));
        for (name, value) in self.headers.iter().chain(&grpc) {
            request = request.header(*name, value);
        }
        request.body(()).expect("a head")
    }

    /// Sends requests, each with the DATA frames of its body, in one write.
    pub(crate) fn burst(&self, requests: Vec<(Request<()>, Vec<Bytes>)>) -> Vec<Exchange<'_>> {
        let mut sender = self.sender.clone();
        let send = move |(head, frames): (_, Vec<Bytes>)| {
            let (coming, mut out) = sender.send_request(head, false).expect("a stream");
            for (nth, frame) in (1..).zip(&frames) {
                out.send_data(frame.clone(), nth == frames.len()).expect("an open stream");
            }
            (coming, out)
        };
        // The connection's task needs the runtime's only worker, so it cannot run in between.
        let sent = self.runtime.spawn(async { requests.into_iter().map(send).collect::<Vec<_>>() });
        let exchange = |(coming, out)| Exchange {
            of: self,
            out,
            coming,
            response: None,
            unread: Bytes::new(),
        };
        self.runtime.block_on(sent).expect("no panic").into_iter().map(exchange).collect()
    }

    /// Sends a `Range` call whose body arrives with its head, so that it can be batched.
    pub(crate) fn begin_range(&self, request: Value) -> Exchange<'_> {
        let body = Codec::Grpc.encode(&message::<RangeRequest>(request));
        self.burst(vec![(self.request("POST", RANGE), vec![body])]).remove(0)
    }

    /// Sends the head of a request. Paths with a dot are those of gRPC.
    pub(crate) fn open(&self, method: &str, path: &str) -> Result<Exchange<'_>, String> {
        let request = self.request(method, path);
        let (coming, out) =
            self.wait(async { self.sender.clone().ready().await?.send_request(request, false) })?;
        Ok(Exchange { of: self, out, coming, response: None, unread: Bytes::new() })
    }

    /// A request of REST. Returns the status and the body.
    pub(crate) fn ask(&self, method: &str, path: &str, body: impl Into<Bytes>) -> (u16, Bytes) {
        let mut exchange = self.open(method, path).expect("a stream");
        exchange.finish(body.into());
        (exchange.head().expect("an answer").status().as_u16(), exchange.rest().expect("its body"))
    }

    /// Begins a call with one request. The package of most is left out: `KV/Put`.
    pub(crate) fn begin(
        &self,
        method: &str,
        request: &dyn Message,
    ) -> Result<Exchange<'_>, String> {
        let mut exchange = self.stream(method)?;
        exchange.finish(Codec::Grpc.encode(request));
        Ok(exchange)
    }

    /// Begins a call with many requests.
    pub(crate) fn stream(&self, method: &str) -> Result<Exchange<'_>, String> {
        let package = if method.contains('.') { "" } else { "etcdserverpb." };
        self.open("POST", &format!("/{package}{method}"))
    }

    pub(crate) fn call<A: Message + Default>(
        &self,
        method: &str,
        request: &dyn Message,
    ) -> Result<A, String> {
        let mut exchange = self.begin(method, request)?;
        let answer = exchange.next()?;
        let end = exchange.next::<A>().err().expect("one message");
        if end == "0 " { Ok(answer) } else { Err(end) }
    }
}

/// One stream. It is reset when it is dropped.
#[derive(Debug)]
pub(crate) struct Exchange<'a> {
    of: &'a Http2,
    pub(crate) out: SendStream<Bytes>,
    coming: ResponseFuture,
    response: Option<Response<RecvStream>>,
    unread: Bytes,
}

impl Exchange<'_> {
    /// The server may have answered already.
    pub(crate) fn send(&mut self, message: &dyn Message) {
        drop(self.out.send_data(Codec::Grpc.encode(message), false));
    }

    pub(crate) fn send_raw(&mut self, bytes: Bytes) {
        drop(self.out.send_data(bytes, false));
    }

    pub(crate) fn finish(&mut self, last: Bytes) {
        drop(self.out.send_data(last, true));
    }

    pub(crate) fn head(&mut self) -> Result<&mut Response<RecvStream>, String> {
        let response = self.response.take().map_or_else(|| self.of.wait(&mut self.coming), Ok)?;
        Ok(self.response.insert(response))
    }

    /// Returns whether there was more.
    fn read(&mut self) -> Result<bool, String> {
        let (of, body) = (self.of, self.head()?.body_mut());
        let Some(data) = of.wait(async { body.data().await.transpose() })? else {
            return Ok(false);
        };
        drop(body.flow_control().release_capacity(data.len()));
        let mut unread = Vec::from(std::mem::take(&mut self.unread));
        unread.extend_from_slice(&data);
        self.unread = unread.into();
        Ok(true)
    }

    pub(crate) fn rest(&mut self) -> Result<Bytes, String> {
        while self.read()? {}
        Ok(std::mem::take(&mut self.unread))
    }

    /// The body until the stream ends or is reset, or until it contains `marker`.
    pub(crate) fn until(&mut self, marker: Option<&[u8]>) -> Bytes {
        let has =
            |body: &[u8], marker: &[u8]| body.windows(marker.len()).any(|part| part == marker);
        while !marker.is_some_and(|marker| has(&self.unread, marker)) && self.read() == Ok(true) {}
        std::mem::take(&mut self.unread)
    }

    /// Code and text of a call whose messages have been read.
    pub(crate) fn ending(&mut self) -> Result<String, String> {
        let head = self.head()?;
        if head.status() != 200 || head.headers().contains_key("grpc-status") {
            return Ok(ending(head.headers()));
        }
        let (of, body) = (self.of, self.head()?.body_mut());
        Ok(ending(&of.wait(body.trailers())?.unwrap_or_default()))
    }

    /// The next message, or code and text of the end.
    pub(crate) fn next<A: Message + Default>(&mut self) -> Result<A, String> {
        let mut message = A::default();
        while !Codec::Grpc.take(&mut self.unread, usize::MAX, &mut message).expect("a message") {
            if self.head()?.status() != 200 || !self.read()? {
                return Err(self.ending()?);
            }
        }
        Ok(message)
    }
}

fn ending(headers: &HeaderMap) -> String {
    let text = |name| headers.get(name).map_or("", |it| it.to_str().expect("ASCII"));
    format!("{} {}", text("grpc-status"), text("grpc-message"))
}

/// Changes the texts that stand for bytes.
fn recode(value: &mut Value, is_bytes: bool, change: fn(&str) -> String) {
    match value {
        Value::String(text) if is_bytes => *text = change(text),
        Value::Array(items) => items.iter_mut().for_each(|item| recode(item, is_bytes, change)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, field)| {
            recode(field, ["key", "keys", "range_end", "value"].contains(&name.as_str()), change);
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// A message from its JSON, in which keys and values are plain text.
pub(crate) fn message<M: Message + Default>(mut json: Value) -> M {
    recode(&mut json, false, |text| STANDARD.encode(text));
    let mut message = M::default();
    Codec::Json.decode(json.to_string().into(), usize::MAX, &mut message).expect("a message");
    message
}

/// A call of the gateway, with keys and values as plain text. An error has status, code and text.
pub(crate) fn gateway(address: SocketAddr, path: &str, mut body: Value) -> Result<Value, String> {
    recode(&mut body, false, |text| STANDARD.encode(text));
    let reply =
        Client::to(address).ask("POST", &format!("/v3/{path}"), &[], body.to_string().as_bytes());
    let reply = reply.map_err(|silence| format!("{silence:?}"))?;
    let mut answer = reply.json();
    if reply.status != 200 {
        let text = answer["error"].as_str().unwrap_or_default();
        return Err(format!("{} {} {text}", reply.status, answer["code"]));
    }
    recode(&mut answer, false, |text| {
        String::from_utf8_lossy(&STANDARD.decode(text).expect("base64")).into()
    });
    Ok(answer)
}

/// A number of 64 bits from the gateway.
pub(crate) fn number(value: &Value) -> u64 {
    value.as_str().map_or(0, |text| text.parse().expect("a number"))
}
