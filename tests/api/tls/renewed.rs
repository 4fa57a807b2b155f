//! Certificates that are replaced without a signal, as Kubernetes does it: a link that leads to a
//! folder with all files is exchanged.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::process::{Cluster, Node, wait, wait_at_most};
use crate::support::timing::DEADLINE;
use crate::tls::{Authority, ask, runtime, secure, trusting, write};

const RELOAD_INTERVAL: Duration = Duration::from_mins(1);

/// 2030-01-01 and 2040-01-01, in seconds since 1970.
const ENDS: [(i32, &str); 2] = [(2030, "1893456000"), (2040, "2208988800")];

fn shows_end(node: &Node, end: &str) -> Option<()> {
    let text = node.client().get("/metrics").ok()?.text();
    text.contains(&format!("mmapd_certificate_end_time_seconds {end}\n")).then_some(())
}

#[test]
fn a_renewed_certificate_is_taken_over_without_a_signal() {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    secure(node, &authority);
    node.tune("also_plain = true\n");
    let dir = node.dir.clone();
    for (year, _) in ENDS {
        let folder = dir.join(year.to_string());
        fs::create_dir(&folder).expect("a folder");
        write(&folder, &authority.sign_until("node 1", year), None);
    }
    for name in ["cert.pem", "key.pem"] {
        fs::remove_file(dir.join(name)).expect("it was there");
        symlink(format!("data/{name}"), dir.join(name)).expect("a link");
    }
    symlink("2030", dir.join("data")).expect("a link");
    node.start();
    let [(_, first), (_, second)] = ENDS;
    wait("the metrics say when it ends", || shows_end(node, first));
    let runtime = runtime();
    let shown = || {
        let get = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
        runtime.block_on(ask(node.addr, trusting(&authority), get)).expect("it answers").0
    };
    let before = shown();
    symlink("2040", dir.join("next")).expect("a link");
    fs::rename(dir.join("next"), dir.join("data")).expect("exchanged");
    wait_at_most(RELOAD_INTERVAL + DEADLINE, "the new one is taken over", || {
        shows_end(node, second)
    });
    assert!(shown() != before, "clients see the new one");
}

/// Renewed certificates may name hosts, where the nodes use addresses.
#[test]
fn a_certificate_for_another_host_is_left_alone_and_refused_at_the_start() {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(3, "");
    for node in &cluster.nodes {
        secure(node, &authority);
        node.tune("also_plain = true\n");
    }
    cluster.start_all();
    for node in &mut cluster.nodes {
        let host = format!("node{}.example", node.id);
        write(&node.dir, &authority.sign_elsewhere("node", &host), None);
        node.signal(Signal::HUP);
        wait("it says which hosts the certificate is for", || {
            let log = node.log_tail();
            (log.contains("not reloaded") && log.contains(&host)).then_some(())
        });
    }
    for node in &cluster.nodes {
        let reply = node.client().put("a", "1").expect("an answer");
        assert!(matches!(reply.status, 200 | 201), "{}", reply.text());
    }
    let last = &mut cluster.nodes[2];
    last.kill();
    last.spawn();
    assert_eq!(last.exit_code(), Some(78));
}
