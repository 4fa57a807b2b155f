//! `http.probe_listen`: probes and metrics on an address of their own, in each phase of a node and
//! whatever clients do on its main port.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::support::process::{Client, Cluster, free_port, wait};

/// Connections beyond the limit that a node keeps for probes on its main port.
const SPARE: usize = 16;

fn listen(port: u16) -> String {
    format!("[http]\nprobe_listen = \"127.0.0.1:{port}\"\n")
}

#[test]
fn probes_are_answered_when_clients_have_taken_the_main_port() {
    let port = free_port();
    let cluster = Cluster::start(1, &format!("[limits]\nconnections = 1\n{}", listen(port)));
    let node = &cluster.nodes[0];
    let mut probe = Client::new(port);
    assert_eq!(probe.get("/livez").expect("an answer").text(), "ok\n");
    assert_eq!(probe.get("/readyz").expect("an answer").status, 200);
    let metrics = probe.get("/metrics").expect("an answer").text();
    assert!(metrics.contains("mmapd_http_refused_connections_total"), "{metrics}");
    for path in ["/v1/keys/a", "/v1/status", "/ui"] {
        let refused = probe.get(path).expect("an answer");
        assert_eq!((refused.status, refused.json()["code"].as_str()), (404, Some("not-found")));
    }
    // One request that goes on, and silent connections in all other places.
    let mut watch = TcpStream::connect(node.addr).expect("it listens");
    watch.write_all(b"GET /v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("it listens");
    watch.read_exact(&mut [0; 12]).expect("an answer");
    let mut silent = Vec::new();
    wait("the main port answers no probe", || {
        silent.extend((0..SPARE).filter_map(|_| TcpStream::connect(node.addr).ok()));
        node.client().with_timeout(Duration::from_secs(1)).get("/livez").is_err().then_some(())
    });
    assert_eq!(Client::new(port).get("/readyz").expect("an answer").status, 200);
}

#[test]
fn probes_show_what_a_node_waits_for() {
    let port = free_port();
    let mut cluster = Cluster::new(2, "");
    let node = &mut cluster.nodes[0];
    node.tune(&listen(port));
    node.spawn();
    let reply = wait("why it waits", || {
        let reply = Client::new(port).get("/readyz").ok()?;
        (reply.text().contains("waiting to bootstrap")).then_some(reply)
    });
    assert_eq!(reply.status, 503, "{}", reply.text());
    assert_eq!(Client::new(port).get("/livez").expect("an answer").status, 200);
}
