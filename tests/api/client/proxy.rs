//! A TCP proxy whose backend can be replaced, and which can fail as an ingress does.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use client::Client;
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Backend {
    Node(SocketAddr),
    /// Responds with this status.
    ErrorPage(u16),
    /// Keeps connections open, and forwards nothing.
    Hung,
}

pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    backend: watch::Sender<Backend>,
    connections: Arc<AtomicUsize>,
}

impl Proxy {
    pub(super) async fn start(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let (backend, chosen) = watch::channel(Backend::Node(node));
        let connections = Arc::new(AtomicUsize::new(0));
        let accepted = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                accepted.fetch_add(1, Ordering::Relaxed);
                tokio::spawn(serve(stream, chosen.clone()));
            }
        });
        Self { address, backend, connections }
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(super) fn client(&self) -> Client {
        Client::new([self.url()]).expect("a URL")
    }

    /// Closes the open connections, unless the new backend is hung.
    pub(super) fn switch(&self, backend: Backend) {
        self.backend.send_replace(backend);
    }

    /// The number of connections accepted so far.
    pub(super) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

async fn serve(mut stream: TcpStream, mut chosen: watch::Receiver<Backend>) {
    let backend = *chosen.borrow_and_update();
    tokio::select! {
        biased;
        _ = chosen.changed() => {}
        _ = forward(&mut stream, backend) => {}
    }
    let _ = chosen.wait_for(|backend| *backend != Backend::Hung).await;
}

async fn forward(stream: &mut TcpStream, backend: Backend) -> io::Result<()> {
    match backend {
        Backend::Node(address) => {
            io::copy_bidirectional(stream, &mut TcpStream::connect(address).await?).await?;
        }
        Backend::ErrorPage(status) => {
            stream.read_u8().await?;
            let page = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n");
            stream.write_all(page.as_bytes()).await?;
            stream.shutdown().await?;
            io::copy(stream, &mut io::sink()).await?;
        }
        Backend::Hung => {}
    }
    Ok(())
}
