//! A TCP proxy in front of a node. It can hold back or discard traffic, change its backend, and fail
//! as an ingress does.
#![allow(dead_code, reason = "each test binary uses its own part")]
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::thread;

use super::process::pause;

#[derive(Clone, Copy)]
pub(crate) enum Backend {
    Node(SocketAddr),
    /// Responds with this status.
    ErrorPage(u16),
}

/// The traffic that waits in the proxy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Held {
    Nothing,
    /// The first message that contains this text, and those behind it.
    From(&'static str),
    Everything,
    /// Everything, for a tenth of a second in each direction.
    Briefly,
}

impl Held {
    /// The node still gets heartbeats and entries.
    pub(crate) const SNAPSHOTS: Self = Self::From("/v1/raft/snapshot");

    fn holds(self, bytes: &[u8]) -> bool {
        match self {
            Self::Nothing | Self::Briefly => false,
            Self::From(text) => bytes.windows(text.len()).any(|part| part == text.as_bytes()),
            Self::Everything => true,
        }
    }
}

struct State {
    backend: Backend,
    held: Held,
    accepted: usize,
    /// The traffic of this many first connections is discarded.
    discarded: usize,
    sockets: Vec<Weak<TcpStream>>,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    shared: Arc<Shared>,
}

impl Proxy {
    pub(crate) fn start(node: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (backend, held) = (Backend::Node(node), Held::Nothing);
        let state = State { backend, held, accepted: 0, discarded: 0, sockets: Vec::new() };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() });
        let proxy = Self { address: listener.local_addr().unwrap(), shared: Arc::clone(&shared) };
        thread::spawn(move || {
            listener.incoming().map_while(Result::ok).for_each(|client| accept(client, &shared));
        });
        proxy
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn client(&self) -> client::Client {
        client::Client::new([self.url()]).unwrap()
    }

    /// The number of connections accepted so far.
    pub(crate) fn connections(&self) -> usize {
        self.shared.state.lock().unwrap().accepted
    }

    pub(crate) fn hold(&self, held: Held) {
        self.change(|state| state.held = held);
    }

    /// Keeps the current connections open, but discards their traffic. New ones work.
    pub(crate) fn hang_open_connections(&self) {
        self.change(|state| state.discarded = state.accepted);
    }

    /// Closes all connections, with the traffic that was held, and sends new ones to `backend`.
    pub(crate) fn switch(&self, backend: Backend) {
        self.change(|state| {
            for socket in state.sockets.drain(..).filter_map(|socket| socket.upgrade()) {
                drop(socket.shutdown(Shutdown::Both));
            }
            (state.backend, state.held) = (backend, Held::Nothing);
        });
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.shared.state.lock().unwrap());
        self.shared.changed.notify_all();
    }
}

fn accept(client: TcpStream, shared: &Arc<Shared>) {
    let mut state = shared.state.lock().unwrap();
    state.accepted += 1;
    match state.backend {
        Backend::ErrorPage(status) => drop(thread::spawn(move || error_page(client, status))),
        Backend::Node(address) => {
            let Ok(node) = TcpStream::connect(address) else { return };
            let [client, node] = [client, node].map(Arc::new);
            for (from, to) in [(client.clone(), node.clone()), (node, client)] {
                state.sockets.push(Arc::downgrade(&from));
                let (number, shared) = (state.accepted, Arc::clone(shared));
                thread::spawn(move || forward(&from, &to, number, &shared));
            }
        }
    }
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, number: usize, shared: &Shared) {
    drop(to.set_nodelay(true));
    let state = || shared.state.lock().unwrap();
    let is_forwarded = || number > state().discarded;
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let bytes = &buffer[..count];
        let held = shared.changed.wait_while(state(), |it| it.held.holds(bytes)).unwrap().held;
        if held == Held::Briefly {
            (0..10).for_each(|_| pause());
        }
        if is_forwarded() && to.write_all(bytes).is_err() {
            break;
        }
    }
    if is_forwarded() {
        drop(to.shutdown(Shutdown::Write));
    }
}

fn error_page(mut client: TcpStream, status: u16) -> io::Result<u64> {
    client.read_exact(&mut [0])?;
    client.write_all(format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n").as_bytes())?;
    client.shutdown(Shutdown::Write)?;
    io::copy(&mut client, &mut io::sink())
}
