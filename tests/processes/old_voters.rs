//! Readiness beside voters that lack `/v1/raft/reach`, as releases before 0.5.0 do.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::support::process::{Node, free_port};

const ROUTE: &[u8] = b"/v1/raft/reach";
static REQUESTS: AtomicUsize = AtomicUsize::new(0);

/// The URL of a proxy that misspells the route, so that the node responds with its 404.
fn without_route(target: u16) -> String {
    let port = free_port();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    thread::spawn(move || {
        for from in listener.incoming().map_while(Result::ok) {
            let Ok(to) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)) else { continue };
            for pair in [[&from, &to], [&to, &from]] {
                let [from, to] = pair.map(|it| it.try_clone().unwrap());
                thread::spawn(move || copy(from, to));
            }
        }
    });
    format!("http://localhost:{port}")
}

fn copy(mut from: TcpStream, mut to: TcpStream) {
    let mut bytes = [0; 4096];
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        if let Some(at) = bytes[..count].windows(ROUTE.len()).position(|it| it == ROUTE) {
            bytes[at + ROUTE.len() - 1] = b'x';
            REQUESTS.fetch_add(1, Ordering::Relaxed);
        }
        drop(to.write_all(&bytes[..count]));
    }
    drop(to.shutdown(Shutdown::Write));
}

#[test]
fn a_follower_does_not_wait_for_a_voter_that_lacks_the_route() {
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 2].map(|()| free_port());
    let urls = ports.map(without_route);
    let mut nodes = [0, 1].map(|at| {
        let id = (at + 1).to_string();
        let args = ["--id", &id, "--port", &ports[at].to_string(), "--advertise", &urls[at]];
        let mut node = Node::new(at as u64 + 1, ports[at], &dir.path().join(&id), &args);
        node.env.push(("MMAPD_PEERS".into(), format!("1={},2={}", urls[0], urls[1]).into()));
        node.env.push(("MMAPD_CLUSTER__AUTOMATIC".into(), "true".into()));
        node.spawn();
        node
    });
    nodes.iter_mut().for_each(Node::wait_ready);
    // A follower that waits for the whole 45 s sends about 180 requests.
    let requests = REQUESTS.load(Ordering::Relaxed);
    assert!((1..50).contains(&requests), "{requests} requests");
}
