//! The sockets that one accept loop serves. They share all connection limits.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::task::Poll;

use tokio::net::{TcpListener, TcpStream};

use credentials::auth::Port;
use credentials::tls::Tls;

/// Listening sockets, each with its kind and its certificates.
#[derive(Debug, Default)]
pub struct Listeners(Vec<Listener>);

#[derive(Debug)]
struct Listener {
    socket: TcpListener,
    port: Port,
    tls: Tls,
}

/// A new connection, with the kind and the certificates of its listener.
pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    pub(super) remote: SocketAddr,
    pub(super) port: Port,
    pub(super) tls: Tls,
}

impl Listeners {
    pub fn add(&mut self, listener: TcpListener, port: Port, tls: &Tls) {
        self.0.push(Listener { socket: listener, port, tls: tls.clone() });
    }

    /// The same sockets, registered with the current runtime.
    pub fn try_clone(&self) -> io::Result<Self> {
        let mut clone = Self::default();
        for Listener { socket, port, tls } in &self.0 {
            let socket = TcpListener::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
            clone.add(socket, *port, tls);
        }
        Ok(clone)
    }

    pub(super) async fn accept(&mut self) -> io::Result<Accepted> {
        poll_fn(|context| {
            for _ in 0..self.0.len() {
                // Take turns, so that a busy client port cannot starve the peer port.
                self.0.rotate_left(1);
                let Listener { socket, port, tls } = &self.0[0];
                if let Poll::Ready((stream, remote)) = socket.poll_accept(context)? {
                    return Poll::Ready(Ok(Accepted {
                        stream,
                        remote,
                        port: *port,
                        tls: tls.clone(),
                    }));
                }
            }
            Poll::Pending
        })
        .await
    }
}
