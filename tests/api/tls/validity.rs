//! An open connection ends when its handshake would no longer succeed.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the message")]
#![expect(clippy::disallowed_methods, reason = "certificates expire by the wall clock")]

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustix::process::Signal;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::support::client::uninterrupted;
use crate::support::process::{Cluster, Node, wait};
use crate::support::timing::DEADLINE;
use crate::tls::{Authority, edit, secure, showing, trusting, write};
use credentials::tls::NODE_ALPN;

const WATCH: &str = "GET /v1/watch?key=a HTTP/1.1\r\nHost: localhost\r\n\r\n";
/// The preface of HTTP/2, and an empty SETTINGS frame.
const HTTP2: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

trait Connection: Read + Write {
    /// Sends a request, and returns whether a response begins.
    fn responds_to(&mut self, request: &str) -> bool {
        self.write_all(request.as_bytes()).is_ok()
            && uninterrupted(|| self.read(&mut [0; 4096])).is_ok_and(|len| len > 0)
    }

    fn is_served(&mut self) -> bool {
        self.responds_to("HEAD /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
    }

    fn await_end(&mut self) {
        let end = self.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert_ne!(end, Err(std::io::ErrorKind::WouldBlock), "the connection stays open");
    }
}

impl<T: Read + Write> Connection for T {}

fn plain(node: &Node) -> TcpStream {
    let stream = TcpStream::connect(node.addr).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream
}

fn connect(node: &Node, config: &ClientConfig) -> impl Connection + use<> {
    let session = ClientConnection::new(Arc::new(config.clone()), node.addr.ip().into());
    StreamOwned::new(session.unwrap(), plain(node))
}

fn start(authority: &Authority) -> Cluster {
    let mut cluster = Cluster::new(1, "");
    secure(&cluster.nodes[0], authority);
    cluster.nodes[0].tune("also_plain = true\n[http]\nidle_timeout = \"1h\"\n");
    cluster.nodes[0].start();
    cluster
}

fn reload(node: &Node) {
    let reloads = || node.log_tail().matches("configuration reloaded").count();
    let before = reloads();
    node.signal(Signal::HUP);
    wait("the node reloads", || (reloads() > before).then_some(()));
}

#[test]
fn a_reload_closes_exactly_the_connections_that_it_would_refuse() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let cluster = start(&old);
    let node = &cluster.nodes[0];
    let leaked = showing(&old, &old.sign("client"));
    let [mut idle, mut watching, mut http2] = [(); 3].map(|()| connect(node, &leaked));
    let (mut anonymous, mut clear) = (connect(node, &trusting(&old)), plain(node));
    assert!(idle.is_served() && anonymous.is_served() && clear.is_served());
    assert!(watching.responds_to(WATCH) && http2.responds_to(HTTP2));

    fs::write(node.dir.join("ca.pem"), old.pem() + &new.pem()).unwrap();
    reload(node);
    let mut reissued = connect(node, &showing(&old, &new.sign("client")));
    assert!(idle.is_served() && reissued.is_served());

    write(&node.dir, &new.sign("node"), Some(&new.pem()));
    reload(node);
    for connection in [&mut idle, &mut watching, &mut http2] {
        connection.await_end();
    }
    assert!(reissued.is_served() && anonymous.is_served() && clear.is_served());

    edit(node, "also_plain = true", "also_plain = false");
    reload(node);
    clear.await_end();
    assert!(reissued.is_served() && anonymous.is_served());
}

#[test]
fn a_port_that_verifies_certificates_resumes_no_session() {
    let authority = Authority::new("ours");
    let cluster = start(&authority);
    let node = &cluster.nodes[0];
    let config = Arc::new(showing(&authority, &authority.sign("client")));
    for _ in 0..2 {
        let session = ClientConnection::new(Arc::clone(&config), node.addr.ip().into());
        let mut stream = StreamOwned::new(session.unwrap(), plain(node));
        assert!(stream.is_served());
        assert_ne!(stream.conn.handshake_kind().unwrap(), rustls::HandshakeKind::Resumed);
    }
}

#[test]
fn an_expiry_ends_the_connections_of_clients_but_not_of_members() {
    let authority = Authority::new("ours");
    let cluster = start(&authority);
    let node = &cluster.nodes[0];
    let mut lifetime = Duration::from_secs(1);
    // On a slow machine, the certificate may expire before all connections are open.
    let (expiry, client, mut member, mut connections) = wait("all are open", || {
        lifetime *= 2;
        let expiry = SystemTime::now() + lifetime;
        let client = showing(&authority, &authority.sign_for("node 2", lifetime));
        let mut as_member = client.clone();
        as_member.alpn_protocols = vec![b"http/1.1".to_vec(), NODE_ALPN.to_vec()];
        let mut member = connect(node, &as_member);
        let [mut idle, mut watching, mut http2] = [(); 3].map(|()| connect(node, &client));
        let are_open = member.is_served()
            && idle.is_served()
            && watching.responds_to(WATCH)
            && http2.responds_to(HTTP2);
        are_open.then_some((expiry, client, member, [idle, watching, http2]))
    });
    connections[0].await_end();
    assert!(SystemTime::now() >= expiry);
    assert!(!connect(node, &client).is_served(), "the certificate has expired");
    connections.iter_mut().for_each(Connection::await_end);
    let other = Authority::new("other");
    fs::write(node.dir.join("ca.pem"), authority.pem() + &other.pem()).unwrap();
    reload(node);
    fs::write(node.dir.join("ca.pem"), authority.pem()).unwrap();
    reload(node);
    assert!(member.is_served());
}
