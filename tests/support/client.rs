//! A minimal blocking HTTP client, without connection pools, redirects or TLS.
#![allow(dead_code, reason = "each test binary uses its own part")]

use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value as Json;
use socket2::{Domain, Socket, Type};

use super::timing::DEADLINE;

/// What came back.
#[derive(Debug)]
pub(crate) struct Reply {
    /// The status line, such as `HTTP/1.1 200 OK`.
    pub(crate) line: String,
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    /// A header by its name in lower case.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    /// The revision in the `ETag`.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.header("etag")?.trim_matches('"').parse().ok()
    }

    /// The body as JSON; null if it is none.
    pub(crate) fn json(&self) -> Json {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// The body as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// A request that got no answer.
#[derive(Debug)]
pub(crate) enum Silence {
    /// It was never sent.
    Refused(io::Error),
    /// Sent, at least in part.
    Lost(io::Error),
}

/// One connection, kept open, opened again after a failure.
#[derive(Debug)]
pub(crate) struct Client {
    addr: SocketAddr,
    source: Option<Ipv4Addr>,
    timeout: Duration,
    stream: Option<BufReader<TcpStream>>,
}

impl Client {
    /// To a port on this machine.
    pub(crate) fn new(port: u16) -> Self {
        Self::to(SocketAddr::from(([127, 0, 0, 1], port)))
    }

    /// To any address.
    pub(crate) fn to(addr: SocketAddr) -> Self {
        Self { addr, source: None, timeout: DEADLINE, stream: None }
    }

    /// Connects from this address, so that the node takes it for another client.
    pub(crate) fn with_source(mut self, source: Ipv4Addr) -> Self {
        self.source = Some(source);
        self
    }

    /// How long to wait for bytes.
    pub(crate) fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// `GET`.
    pub(crate) fn get(&mut self, path: &str) -> Result<Reply, Silence> {
        self.ask("GET", path, &[], b"")
    }

    /// `PUT /v1/keys/{key}`.
    pub(crate) fn put(&mut self, key: &str, value: impl AsRef<[u8]>) -> Result<Reply, Silence> {
        self.ask("PUT", &format!("/v1/keys/{key}"), &[], value.as_ref())
    }

    /// A `PUT` that must succeed. Returns its revision.
    #[track_caller]
    pub(crate) fn write(&mut self, key: &str, value: impl AsRef<[u8]>) -> u64 {
        let reply = self.put(key, value).expect("a response");
        assert!(matches!(reply.status, 200 | 201), "{}: {}", reply.status, reply.text());
        reply.json()["revision"].as_u64().expect("a revision")
    }

    /// `GET /v1/keys/{key}`.
    pub(crate) fn read(&mut self, key: &str) -> Result<Reply, Silence> {
        self.get(&format!("/v1/keys/{key}"))
    }

    /// `DELETE /v1/keys/{key}`.
    pub(crate) fn delete(&mut self, key: &str) -> Result<Reply, Silence> {
        self.ask("DELETE", &format!("/v1/keys/{key}"), &[], b"")
    }

    /// Every key with a prefix, page by page.
    pub(crate) fn list(&mut self, prefix: &str) -> Result<Vec<String>, Silence> {
        let mut keys = Vec::new();
        let mut cursor = String::new();
        loop {
            let path = format!("/v1/keys?prefix={prefix}&keys_only=true&limit=500{cursor}");
            let reply = self.get(&path)?;
            assert_eq!(reply.status, 200, "{path}: {}", reply.text());
            let page = reply.json();
            for item in page["items"].as_array().expect("a listing has items") {
                keys.push(item["key"].as_str().expect("a readable key").to_owned());
            }
            match page["next"].as_str() {
                Some(next) if page["more"] == true => cursor = format!("&cursor={next}"),
                _ => return Ok(keys),
            }
        }
    }

    /// Any request.
    pub(crate) fn ask(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Reply, Silence> {
        self.send(method, path, headers, body)?;
        self.receive()
    }

    /// The first half of [`Client::ask`].
    pub(crate) fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<(), Silence> {
        let mut text = format!("{method} {path} HTTP/1.1\r\nHost: {}\r\n", self.addr);
        for (name, value) in headers {
            write!(text, "{name}: {value}\r\n").expect("a string grows");
        }
        if method != "GET" {
            write!(text, "Content-Length: {}\r\n", body.len()).expect("a string grows");
        }
        text.push_str("\r\n");
        let mut bytes = text.into_bytes();
        bytes.extend_from_slice(body);
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => BufReader::new(self.connect().map_err(Silence::Refused)?),
        };
        stream.get_mut().write_all(&bytes).map_err(Silence::Lost)?;
        self.stream = Some(stream);
        Ok(())
    }

    /// Closes the sending side of the connection, after [`Client::send`].
    pub(crate) fn half_close(&self) {
        let stream = self.stream.as_ref().expect("something was sent");
        stream.get_ref().shutdown(std::net::Shutdown::Write).expect("an open connection");
    }

    /// Whether the response to [`Client::send`] has yet to begin.
    pub(crate) fn is_waiting(&self) -> bool {
        let stream = self.stream.as_ref().expect("something was sent").get_ref();
        stream.set_nonblocking(true).expect("a socket");
        let peeked = stream.peek(&mut [0]);
        stream.set_nonblocking(false).expect("a socket");
        peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// The second half of [`Client::ask`].
    pub(crate) fn receive(&mut self) -> Result<Reply, Silence> {
        let mut stream = self.stream.take().expect("something was sent");
        let reply = receive(&mut stream).map_err(Silence::Lost)?;
        if reply.header("connection") != Some("close") {
            self.stream = Some(stream);
        }
        Ok(reply)
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let stream = match self.source {
            None => TcpStream::connect_timeout(&self.addr, self.timeout)?,
            Some(source) => {
                let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
                socket.bind(&SocketAddr::from((source, 0)).into())?;
                socket.connect_timeout(&self.addr.into(), self.timeout)?;
                socket.into()
            }
        };
        stream.set_read_timeout(Some(self.timeout))?;
        stream.set_write_timeout(Some(self.timeout))?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

fn receive(stream: &mut impl BufRead) -> io::Result<Reply> {
    let bad = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why.to_owned());
    let first = line(stream)?;
    let status = first.split(' ').nth(1).and_then(|code| code.parse().ok());
    let status = status.ok_or_else(|| bad(&first))?;
    let mut headers = Vec::new();
    loop {
        let text = line(stream)?;
        let Some((name, value)) = text.split_once(':') else { break };
        headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
    }
    let mut reply = Reply { line: first, status, headers, body: Vec::new() };
    if reply.header("transfer-encoding") == Some("chunked") {
        loop {
            let size = line(stream)?;
            let size = u64::from_str_radix(&size, 16).map_err(|_| bad(&size))?;
            stream.take(size).read_to_end(&mut reply.body)?;
            line(stream)?;
            if size == 0 {
                break;
            }
        }
    } else if let Some(length) = reply.header("content-length") {
        let length: u64 = length.parse().map_err(|_| bad("content-length"))?;
        let got = stream.take(length).read_to_end(&mut reply.body)?;
        if u64::try_from(got).ok() != Some(length) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(reply)
}

fn line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut text = String::new();
    if stream.read_line(&mut text)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(text.trim_end().to_owned())
}

/// A raw connection whose reads and writes cannot hang.
pub(crate) fn connect(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).expect("somebody listens");
    stream.set_read_timeout(Some(DEADLINE)).expect("not zero");
    stream.set_write_timeout(Some(DEADLINE)).expect("not zero");
    stream.set_nodelay(true).expect("a socket");
    stream
}

/// A signal interrupts reads that have a timeout, and each child that exits or stops sends one.
pub(crate) fn uninterrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
