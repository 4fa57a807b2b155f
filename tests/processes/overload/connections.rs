//! Connections beyond what a process may open, or what its settings allow: the cluster goes on, and
//! new clients are served.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use socket2::{Domain, Socket, Type};

use crate::harness::net::Net;
use crate::harness::skip::require;
use crate::support::process::{Client, Cluster, Node, pause, wait, whole_machine};
use crate::support::programs::isolated;
use crate::support::timing::{DEADLINE, no_pauses};

/// Enough for the connections of a test, on both of their ends.
pub(crate) fn raise_own_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .expect("up to the hard limit");
}

/// A connection that has got one answer and stays open. `None`: it was refused.
fn keep_alive(addr: SocketAddr) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(addr).ok()?;
    stream.set_read_timeout(Some(DEADLINE)).expect("not zero");
    stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").ok()?;
    let count = stream.read(&mut [0; 4096]).ok()?;
    (count > 0).then_some(stream)
}

fn open_files(node: &Node) -> usize {
    fs::read_dir(format!("/proc/{}/fd", node.pid())).expect("it runs").count()
}

#[test]
fn clients_cannot_use_up_the_files_of_a_node() {
    raise_own_limit();
    let tuning = "[limits]\nconnections_per_address = 0\n\
                  [storage]\nsegment = \"64KiB\"\ncheckpoint_log = \"1MiB\"\nlog_retain = \"1MiB\"\n";
    let mut cluster = Cluster::new(3, tuning);
    for node in &mut cluster.nodes {
        node.limit_files("-n 1024");
    }
    cluster.start_all();
    let (leader, _) = cluster.leader_after(0);
    let addr = cluster.nodes[leader].addr;
    let idle: Vec<_> = (0..1070).filter_map(|_| keep_alive(addr)).collect();
    assert!(idle.len() > 300, "only {} connections were accepted", idle.len());
    // Each value needs a segment of its own.
    let mut client = cluster.nodes[(leader + 1) % 3].client();
    for number in 0..40 {
        let reply = client.put(&format!("key/{number}"), vec![b'x'; 60_000]).expect("an answer");
        assert_eq!(reply.status, 201, "write {number}: {}", reply.text());
    }
    for node in &mut cluster.nodes {
        assert!(node.exited().is_none(), "node {} ended", node.id);
        assert!(node.log_tail().contains("limits.connections is lowered"), "{}", node.log_tail());
    }
    assert!(open_files(&cluster.nodes[leader]) < 1000, "no file is left");
}

#[test]
fn the_limit_of_open_files_is_raised() {
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    node.limit_files("-Sn 256");
    node.start();
    let limits = fs::read_to_string(format!("/proc/{}/limits", node.pid())).expect("it runs");
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let numbers: Vec<&str> = line.expect("Linux says so").split_whitespace().collect();
    assert_eq!(numbers[0], numbers[1], "soft and hard limit");
    wait("an answer", || node.client().get("/livez").ok());
}

/// Whether the server has closed this connection.
fn is_closed(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).expect("a socket");
    matches!(stream.peek(&mut [0]), Ok(0))
}

#[test]
fn the_connection_that_has_waited_longest_makes_room() {
    let cluster = Cluster::start(1, "[limits]\nconnections = 4\n");
    let node = &cluster.nodes[0];
    let mut watch = watch(node.addr).expect("an answer");
    let idle = keep_alive(node.addr).expect("an answer");
    let mut half = TcpStream::connect(node.addr).expect("it listens");
    half.write_all(b"GET /livez HTT").expect("it listens");
    let mut kept = Vec::new();
    let mut come_until_closed = |stream: &TcpStream| {
        wait("the longest wait ends", || {
            kept.push(keep_alive(node.addr).expect("a new client is served"));
            is_closed(stream).then_some(())
        });
    };
    come_until_closed(&idle);
    come_until_closed(&half);
    // The watch goes on: a change arrives.
    node.client().put("color", "blue").expect("an answer");
    let mut seen = String::new();
    while !seen.contains("blue") {
        let mut bytes = [0; 4096];
        let count = watch.read(&mut bytes).expect("it is open");
        assert!(count > 0, "the watch ended: {seen}");
        seen.push_str(&String::from_utf8_lossy(&bytes[..count]));
    }
}

/// Asks for a watch. `None`: it was refused.
fn watch(addr: SocketAddr) -> Option<TcpStream> {
    watch_on(TcpStream::connect(addr).ok()?)
}

fn watch_on(mut stream: TcpStream) -> Option<TcpStream> {
    stream.set_read_timeout(Some(DEADLINE)).expect("not zero");
    stream.write_all(b"GET /v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n").ok()?;
    let mut begun = [0; 12];
    stream.read_exact(&mut begun).ok()?;
    (&begun == b"HTTP/1.1 200").then_some(stream)
}

#[test]
fn a_lone_caller_gets_all_watches_and_another_one_a_reserve() {
    let cluster = Cluster::start(1, "[limits]\nwatches = 64\n");
    let node = &cluster.nodes[0];
    let watches: Vec<_> = (0..100).map_while(|_| watch(node.addr)).collect();
    assert_eq!(watches.len(), 64);
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).expect("a loopback address");
    socket.connect(&node.addr.into()).expect("it listens");
    assert!(watch_on(socket.into()).is_some());
}

#[test]
fn a_slow_and_steady_download_finishes() {
    no_pauses();
    // Less than the kernel needs to empty a large buffer at this pace.
    let cluster = Cluster::start(1, "[http]\nwrite_timeout = \"1s\"\n");
    let node = &cluster.nodes[0];
    let value = vec![b'x'; 8 << 20];
    assert_eq!(node.client().put("k", &value).expect("an answer").status, 201);
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.set_recv_buffer_size(64 << 10).expect("a socket");
    socket.connect(&node.addr.into()).expect("it listens");
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(DEADLINE)).expect("not zero");
    let get = b"GET /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(get).expect("it listens");
    let (mut piece, mut taken) = (vec![0; 32 << 10], 0);
    loop {
        match stream.read(&mut piece).expect("it goes on") {
            0 => break,
            count => taken += count,
        }
        pause();
        pause();
    }
    assert!(taken > value.len(), "cut off after {taken} bytes");
}

#[test]
fn a_watch_ends_when_its_client_hangs_up() {
    let cluster = Cluster::start(1, "[limits]\nwatches = 1\n[watch]\nprogress = \"1h\"\n");
    let node = &cluster.nodes[0];
    let first = watch(node.addr).expect("the one place");
    assert!(watch(node.addr).is_none(), "there is one place");
    drop(first);
    wait("the place is free", || watch(node.addr));
}

#[test]
fn a_watch_ends_when_the_machine_of_its_client_is_gone() {
    let Some(mut net) = require("netns", Net::new(2)) else { return };
    let [(space, addr), (client_space, _)] = net.places().try_into().expect("two");
    let tuning = "[limits]\nwatches = 1\n[watch]\nprogress = \"200ms\"\npatience = \"2s\"\n";
    let mut cluster = Cluster::at(vec![(Some(space), addr)], tuning);
    net.enter();
    cluster.start_all();
    let mut client = isolated("ip")
        .args(["netns", "exec", &client_space, "mmapctl", "watch"])
        .env("MMAPD_ENDPOINTS", format!("http://{addr}"))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("a client");
    wait("the one place is taken", || watch(addr).is_none().then_some(()));
    net.cut(1, 0);
    wait("the place is free", || watch(addr));
    client.kill().expect("a child of ours");
    client.wait().expect("a child of ours");
}

#[test]
fn a_silent_connection_does_not_delay_the_end() {
    let tuning = "[http]\nheader_timeout = \"5m\"\nidle_timeout = \"5m\"\ndrain_timeout = \"5m\"\n";
    let mut cluster = Cluster::start(1, tuning);
    let node = &mut cluster.nodes[0];
    let silent = TcpStream::connect(node.addr).expect("it listens");
    let idle = keep_alive(node.addr).expect("an answer");
    node.stop();
    drop((silent, idle));
}

#[test]
fn measured_work_for_clients_does_not_delay_the_traffic_between_nodes() {
    const COUNTERS: usize = 24;
    let _machine = whole_machine();
    let cluster = Cluster::start(3, "[http]\nworkers = 1\n[raft]\nelection_timeout = \"1s\"\n");
    let (leader, term) = cluster.leader_after(0);
    let addr = cluster.nodes[leader].addr;
    let lines: String = (0..100_000)
        .map(|number| format!("{{\"put\":{{\"key\":\"{number}\",\"value\":\"v\"}}}}\n"))
        .collect();
    let mut client = Client::to(addr);
    let reply = client.ask("POST", "/v1/batch", &[], lines.as_bytes()).expect("an answer");
    assert!(reply.text().contains("\"applied\":100000"), "{}", reply.status);
    // Each count takes one thread for a while, and there is only one.
    std::thread::scope(|scope| {
        for _ in 0..COUNTERS {
            scope.spawn(move || {
                let mut client = Client::to(addr);
                for _ in 0..3 {
                    let path = "/v1/keys?count_only=true&consistency=stale";
                    assert_eq!(client.get(path).expect("an answer").status, 200);
                }
            });
        }
    });
    assert_eq!(cluster.leader_after(0), (leader, term), "there was an election");
}
