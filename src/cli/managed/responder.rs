//! Responds on a joining node's port, so that the members can verify that they reach it.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::exit::Fatal;
use credentials::enrollment::provisional_chain;
use credentials::pki::PrivateKey;
use credentials::tls::{Files, TlsIdentity};

const REQUEST_MAX: u64 = 16 << 10;
/// Only the handshake matters. The status keeps load balancers away.
const RESPONSE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// Proves the possession of `key` to everyone who connects, until `work` is done.
pub(super) async fn during<T>(
    work: impl Future<Output = T>,
    listener: std::net::TcpListener,
    key: &PrivateKey,
    url: &str,
) -> Result<T, Fatal> {
    let identity = TlsIdentity::read(&Files {
        cert: provisional_chain(key, url)?.into_bytes(),
        key: key.pem().into_bytes(),
        ca: None,
        also_plain: false,
        require_client_cert: false,
        require_tls13: false,
        cipher_suites: Vec::new(),
        managed: true,
    });
    let identity = identity.map_err(|error| Fatal::failure(error.to_string()))?;
    tokio::select! {
        done = work => Ok(done),
        Err(error) = serve(listener, identity.server(false).into()) => {
            Err(Fatal::failure(format!("cannot accept connections: {error}")))
        }
    }
}

async fn serve(listener: std::net::TcpListener, tls: TlsAcceptor) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(connections.spawn(respond(stream, tls.clone()))),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => return Err(error),
        }
    }
}

async fn respond(stream: TcpStream, tls: TlsAcceptor) -> io::Result<()> {
    let mut stream = tls.accept(stream).await?;
    let mut lines = BufReader::new((&mut stream).take(REQUEST_MAX)).lines();
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    stream.write_all(RESPONSE).await?;
    stream.shutdown().await
}
