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
pub struct Listeners(Vec<(TcpListener, Port, Tls)>);

impl Listeners {
    pub fn add(&mut self, listener: TcpListener, port: Port, tls: &Tls) {
        self.0.push((listener, port, tls.clone()));
    }

    /// The same sockets, registered with the current runtime.
    pub fn try_clone(&self) -> io::Result<Self> {
        let mut clone = Self::default();
        for (listener, port, tls) in &self.0 {
            clone.add(
                TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?,
                *port,
                tls,
            );
        }
        Ok(clone)
    }

    pub(super) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr, Port, Tls)> {
        poll_fn(|context| {
            for _ in 0..self.0.len() {
                // Take turns, so that a busy client port cannot starve the peer port.
                self.0.rotate_left(1);
                let (listener, port, tls) = &self.0[0];
                if let Poll::Ready((stream, remote)) = listener.poll_accept(context)? {
                    return Poll::Ready(Ok((stream, remote, *port, tls.clone())));
                }
            }
            Poll::Pending
        })
        .await
    }
}
