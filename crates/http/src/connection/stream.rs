//! One connection, plain or over TLS.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::server::TlsStream;

use crate::platform::{limit_unsent, set_user_timeout};
use credentials::auth::Certificate;
use credentials::tls::{NODE_ALPN, TlsIdentity};
use etcd_proto::AuthorityRepair;

/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first byte of every TLS connection: the type of a handshake record (RFC 8446, 5.1). An HTTP
/// request begins with a letter.
pub(super) const HANDSHAKE_RECORD: u8 = 0x16;
/// Bytes that the kernel may hold before it sends them. It would take some MiB otherwise, and so a
/// client that reads slowly could seem to read nothing for minutes.
const UNSENT: u32 = 128 << 10;
/// TCP keepalive: the idle time before the first probe, the time between probes, and their number.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;
/// The most bytes that are peeked to detect the protocol or a disconnect.
const PEEKED: usize = 8;

/// A TCP stream that counts the bytes the kernel accepted. Over TLS, a write can succeed while none
/// of its bytes has left.
pub(crate) struct CountedStream {
    stream: TcpStream,
    written: u64,
}

/// An accepted connection, with the bytes that were read ahead.
pub(crate) struct Stream {
    transport: Transport,
    peeked: [u8; PEEKED],
    /// The part of `peeked` that was not handed out yet.
    rest: std::ops::Range<usize>,
    repair: Option<AuthorityRepair>,
    /// Whether the client has offered [`NODE_ALPN`].
    pub(crate) has_node_alpn: bool,
}

enum Transport {
    Plain(CountedStream),
    Tls(Box<TlsStream<CountedStream>>),
}

/// Sets the options of an accepted connection.
pub(crate) fn set_options(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    let socket = SockRef::from(stream);
    socket.set_tcp_nodelay(true)?;
    limit_unsent(&socket, UNSENT)?;
    socket.set_tcp_keepalive(&keepalive)
}

impl Stream {
    /// Performs the TLS handshake, if TLS is configured. With `tls.also_plain` the client's first
    /// byte decides whether there is one.
    ///
    /// # Errors
    /// `TimedOut`: no handshake within [`HANDSHAKE_TIMEOUT`], or not even a first byte.
    /// `UnexpectedEof`: the client closed its side before the handshake. Else the error of the
    /// handshake.
    pub(crate) async fn accept(
        stream: TcpStream,
        identity: Option<Arc<TlsIdentity>>,
        http2: bool,
    ) -> io::Result<Self> {
        let tcp = CountedStream { stream, written: 0 };
        let Some(identity) = identity else { return Ok(Self::new(Transport::Plain(tcp))) };
        // Boxed, so that open connections do not pay for its size.
        let accepted = Box::pin(async {
            if identity.also_plain() && tcp.first_byte().await? != HANDSHAKE_RECORD {
                return Ok(Self::new(Transport::Plain(tcp)));
            }
            // A node that is behind must not compute handshakes for clients that have given up.
            if tcp.stream.ready(Interest::READABLE).await?.is_read_closed() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let start = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
            let hello = start.client_hello();
            let has_node_alpn =
                hello.alpn().is_some_and(|mut offered| offered.any(|name| name == NODE_ALPN));
            let config = identity.server_for(&hello, http2);
            let stream = start.into_stream(config).await?;
            Ok(Self { has_node_alpn, ..Self::new(Transport::Tls(Box::new(stream))) })
        });
        let accepted = tokio::time::timeout(HANDSHAKE_TIMEOUT, accepted).await;
        accepted.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    }

    /// The certificate that the client presented. The handshake accepts only those of `tls.ca`
    /// and, with `tls.managed`, those of tokens.
    pub(crate) fn certificate(&self) -> Option<Certificate> {
        self.client_chain()?.first().map(|own| Certificate::read(own))
    }

    /// `None` without TLS.
    pub(crate) fn client_chain(&self) -> Option<&[CertificateDer<'_>]> {
        let Transport::Tls(tls) = &self.transport else { return None };
        Some(tls.get_ref().1.peer_certificates().unwrap_or_default())
    }

    fn new(transport: Transport) -> Self {
        Self { transport, peeked: [0; PEEKED], rest: 0..0, repair: None, has_node_alpn: false }
    }

    fn tcp(&self) -> &CountedStream {
        match &self.transport {
            Transport::Plain(tcp) => tcp,
            Transport::Tls(tls) => tls.get_ref().0,
        }
    }

    /// Bytes that the kernel accepted from this side.
    pub(crate) fn written(&self) -> u64 {
        self.tcp().written
    }

    /// Limits how long the client's machine may leave bytes unacknowledged. Then the kernel ends the
    /// connection, also if the machine answers and the client reads nothing.
    pub(crate) fn limit_silence(&self, limit: Option<Duration>) {
        // This fails only if the connection has ended.
        let _ = set_user_timeout(&SockRef::from(&self.tcp().stream), limit);
    }

    /// Whether the client's machine has reset the connection. This clears the socket's error.
    pub(crate) fn is_reset(&self) -> bool {
        !matches!(self.tcp().stream.take_error(), Ok(None))
    }

    /// Whether the client's first bytes are these. They are not consumed.
    pub(crate) async fn begins_with(&mut self, bytes: &[u8]) -> io::Result<bool> {
        while self.rest.end < bytes.len() && bytes.starts_with(&self.peeked[..self.rest.end]) {
            if poll_fn(|context| self.poll_ahead(context, bytes.len())).await? == 0 {
                break;
            }
        }
        Ok(self.peeked[..self.rest.end] == *bytes)
    }

    /// The client speaks HTTP/2, and may need an [`AuthorityRepair`].
    pub(crate) fn repair_authority(&mut self) {
        self.repair.get_or_insert_default().push(&self.peeked[std::mem::take(&mut self.rest)]);
    }

    /// Checks for unread bytes. `Ok(0)` means that the client closed the connection. A TLS record
    /// may be a close notification, so it must be decrypted first.
    pub(crate) fn poll_peek(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if !self.rest.is_empty() {
            return Poll::Ready(Ok(self.rest.len()));
        }
        self.rest = 0..0;
        self.poll_ahead(context, 1)
    }

    /// Reads into `peeked`, up to `end`.
    fn poll_ahead(&mut self, context: &mut Context<'_>, end: usize) -> Poll<io::Result<usize>> {
        let mut into = ReadBuf::new(&mut self.peeked[self.rest.end..end]);
        ready!(self.transport.poll_read(context, &mut into))?;
        self.rest.end += into.filled().len();
        Poll::Ready(Ok(into.filled().len()))
    }
}

impl Transport {
    fn poll_repaired(
        &mut self,
        repair: &mut AuthorityRepair,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let mut passed = repair.take(into.remaining());
        while passed.is_empty() {
            ready!(self.poll_read(context, into))?;
            if into.filled().len() == before {
                break;
            }
            repair.push(&into.filled()[before..]);
            into.set_filled(before);
            passed = repair.take(into.remaining());
        }
        into.put_slice(&passed);
        Poll::Ready(Ok(()))
    }

    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(tcp) => Pin::new(tcp).poll_read(context, into),
            Self::Tls(tls) => {
                // Most polls find nothing to read, and this is much cheaper than asking rustls.
                if let (tcp, session) = tls.get_ref()
                    && session.wants_read()
                {
                    ready!(tcp.stream.poll_read_ready(context))?;
                }
                Pin::new(tls).poll_read(context, into)
            }
        }
    }
}

impl CountedStream {
    /// Waits for the first byte and leaves it in the stream.
    async fn first_byte(&self) -> io::Result<u8> {
        let mut first = [0];
        match self.stream.peek(&mut first).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(first[0]),
        }
    }

    fn count(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(count)) = &written {
            self.written += *count as u64;
        }
        written
    }
}

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.count(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // `send` bypasses the file system layer that `writev` goes through.
        if let [only] = parts {
            return self.poll_write(context, only);
        }
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.count(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { transport, peeked, rest, repair, .. } = self.get_mut();
        repair.take_if(|repair| repair.is_over());
        if let Some(repair) = repair {
            return transport.poll_repaired(repair, context, into);
        }
        let count = rest.len().min(into.remaining());
        if count == 0 {
            return transport.poll_read(context, into);
        }
        into.put_slice(&peeked[rest.start..][..count]);
        rest.start += count;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().transport {
            Transport::Plain(tcp) => Pin::new(tcp).poll_write(context, bytes),
            Transport::Tls(tls) => Pin::new(tls).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Plain(tcp) => Pin::new(tcp).poll_flush(context),
            Transport::Tls(tls) => Pin::new(tls).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Plain(tcp) => Pin::new(tcp).poll_shutdown(context),
            Transport::Tls(tls) => Pin::new(tls).poll_shutdown(context),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().transport {
            Transport::Plain(tcp) => Pin::new(tcp).poll_write_vectored(context, parts),
            Transport::Tls(tls) => Pin::new(tls).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.transport {
            Transport::Plain(tcp) => tcp.is_write_vectored(),
            Transport::Tls(tls) => tls.is_write_vectored(),
        }
    }
}
