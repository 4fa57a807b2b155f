//! Logins that compete: bursts, outdated passwords, guesses and floods of names.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::process::{Client, Cluster, Node};
use crate::support::timing::{DEADLINE, no_pauses};

const REST: &str = "/v1/auth/login";
const GATEWAY: &str = "/v3/auth/authenticate";

/// A cluster with the users `ann` and `bob`, whose password is `right`.
fn with_users(size: u64, settings: &str) -> Cluster {
    let mut cluster = Cluster::new(size, settings);
    for node in &mut cluster.nodes {
        let secret = node.dir.join("secret");
        std::fs::write(&secret, "the-nodes-of-this-test-share-this-secret").expect("a file");
        node.env.push(("MMAPD_AUTH__PEER_SECRET".into(), secret.into()));
    }
    cluster.start_all();
    let change = |method, path: &str, body: serde_json::Value| {
        let mut client = cluster.nodes[0].client();
        let reply =
            client.ask(method, &format!("{path}?timeout=1m"), &[], body.to_string().as_bytes());
        assert!(reply.expect("a response").status < 300, "{path}");
    };
    for name in ["ann", "bob"] {
        change(
            "POST",
            "/v1/auth/users",
            json!({"name": name, "password": "right", "roles": ["root"]}),
        );
    }
    change("PUT", "/v1/auth", json!({"enabled": true}));
    cluster
}

/// Sends a login without waiting for the response.
fn begin(client: Client, target: &str, name: &str, password: &str) -> Client {
    // A login without a timeout may wait for `limits.max_timeout`, by default a minute.
    let mut client = client.with_timeout(2 * DEADLINE);
    let body = json!({"name": name, "password": password}).to_string();
    client.send("POST", target, &[], body.as_bytes()).expect("a connection");
    client
}

fn status(mut client: Client) -> u16 {
    client.receive().expect("a response").status
}

fn log_in(node: &Node, target: &str, name: &str, password: &str) -> u16 {
    status(begin(node.client(), target, name, password))
}

/// In arrival order, all earlier logins would have finished.
fn assert_overtaken(earlier: &[Client]) {
    let waiting = earlier.iter().filter(|login| login.is_waiting()).count();
    assert!(waiting > earlier.len() / 4, "only {waiting} of {} still wait", earlier.len());
}

#[test]
fn a_burst_through_all_nodes_outlasts_the_request_timeout_and_succeeds() {
    no_pauses();
    let cluster = with_users(3, "[limits]\nrequest_timeout = '2s'\nmax_timeout = '10m'");
    let mut logins = Vec::new();
    for (node, count) in cluster.nodes.iter().zip([70, 5, 5]) {
        for target in [REST, GATEWAY].into_iter().cycle().take(count) {
            logins.push(begin(node.client(), target, "ann", "right"));
        }
    }
    for (mut login, node) in logins.into_iter().zip(cluster.nodes.iter().cycle()) {
        let reply = login.receive().expect("a response");
        assert_eq!(reply.status, 200, "{}", reply.text());
        let bearer = format!("Bearer {}", reply.json()["token"].as_str().expect("a token"));
        let reply = node.client().ask("GET", "/v1/whoami", &[("Authorization", &bearer)], b"");
        assert_eq!(reply.expect("a response").json()["name"], "ann");
    }
}

#[test]
fn retries_of_an_old_password_lock_nobody_out() {
    let cluster = with_users(1, "");
    let node = &cluster.nodes[0];
    let retries: Vec<_> = (0..100).map(|_| begin(node.client(), GATEWAY, "ann", "old")).collect();
    for name in ["bob", "ann", "ann", "bob"] {
        assert_eq!(log_in(node, REST, name, "right"), 200, "{name}");
    }
    assert_overtaken(&retries);
    assert_eq!(log_in(node, "/v1/auth/login?timeout=1s", "ann", "old"), 429);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2")]
fn guesses_are_limited_for_each_address_and_name() {
    let cluster = with_users(1, "");
    let node = &cluster.nodes[0];
    let guess = |number: u32| begin(node.client(), REST, "ann", &number.to_string());
    let start = Instant::now();
    for guess in [0, 1, 2].map(guess) {
        assert_eq!(status(guess), 401);
    }
    assert!(start.elapsed() >= Duration::from_secs(1), "two guesses a second");

    let guesses: Vec<_> = (3..100).map(guess).collect();
    assert_eq!(log_in(node, REST, "bob", "right"), 200);
    let elsewhere = node.client().with_source(Ipv4Addr::new(127, 0, 0, 2));
    assert_eq!(status(begin(elsewhere, REST, "ann", "right")), 200);
    assert_overtaken(&guesses);
}

#[test]
fn a_flood_of_names_starves_no_other_address() {
    let cluster = with_users(1, "");
    let node = &cluster.nodes[0];
    let flood: Vec<_> =
        (0..400).map(|name| begin(node.client(), REST, &name.to_string(), "guess")).collect();
    let elsewhere = node.client().with_source(Ipv4Addr::new(127, 0, 0, 2));
    assert_eq!(status(begin(elsewhere, REST, "ann", "right")), 200);
    assert_overtaken(&flood);
}

#[test]
fn abandoned_logins_leave_the_queue() {
    let cluster = with_users(1, "");
    let node = &cluster.nodes[0];
    let guess = |number: u32| begin(node.client(), GATEWAY, "ann", &number.to_string());
    // At two guesses a second, these would outlast the last login's timeout.
    let guesses: Vec<_> = (0..100).map(guess).collect();
    assert_eq!(log_in(node, REST, "bob", "right"), 200);
    drop(guesses);
    assert_eq!(log_in(node, "/v1/auth/login?timeout=30s", "ann", "right"), 200);
}

/// Logins and long reads wait in the same way, and only a login can be made to take long.
#[test]
fn a_client_that_closes_its_sending_side_gets_a_late_response() {
    let cluster = with_users(1, "");
    let node = &cluster.nodes[0];
    let guess = |number: u32| {
        let client = begin(node.client(), REST, "ann", &number.to_string());
        client.half_close();
        client
    };
    let start = Instant::now();
    for client in Vec::from_iter((0..6).map(guess)) {
        assert_eq!(status(client), 401);
    }
    assert!(start.elapsed().as_secs() >= 1, "no guess had to wait");
}
