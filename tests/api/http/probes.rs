//! `http.probe_listen`: probes and metrics on an address of their own, in each phase of a node and
//! whatever clients do on its main port.

use std::net::TcpStream;

use crate::support::process::{Client, Cluster, free_port, wait};

fn listen(port: u16) -> String {
    format!("[http]\nprobe_listen = \"127.0.0.1:{port}\"\n")
}

#[test]
fn probes_are_answered_when_clients_have_taken_the_main_port() {
    let port = free_port();
    let cluster =
        Cluster::start(1, &format!("[limits]\nconnections_per_address = 4\n{}", listen(port)));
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
    // The main port closes further connections from this address.
    let _silent = [0; 4].map(|_| TcpStream::connect(node.addr).expect("it listens"));
    wait("the main port answers no probe", || node.client().get("/livez").is_err().then_some(()));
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
