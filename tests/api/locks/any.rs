//! Locks on the first free key of a prefix: the route, the Rust client and `mmapctl`.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the message")]

use std::time::Duration;

use client::{Client, Error, HoldOptions, LockOptions};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::access::auth;
use crate::support::client::Client as Connection;
use crate::support::process::{Cluster, Node, wait, wait_for_newest_rules};
use crate::support::programs::{code_and_text, mmapctl};
use crate::tls::runtime;

const NOW: &str = r#"{"any":true,"ttl":"1h"}"#;
const WAITING: &str = r#"{"any":true,"ttl":"1h","wait":"1m"}"#;

fn start(size: u64) -> Cluster {
    let cluster = Cluster::start(size, "");
    for node in &cluster.nodes {
        wait_for_newest_rules(node.addr, "");
    }
    cluster
}

fn ask(node: &Node, request: &str, headers: &[(&str, &str)], body: &str) -> (u16, Value) {
    let (method, path) = request.split_once(' ').unwrap();
    let reply = node.client().ask(method, path, headers, body.as_bytes()).unwrap();
    (reply.status, reply.json())
}

fn count(node: &Node, list: &str) -> usize {
    ask(node, &format!("GET /v1/{list}"), &[], "").1[list].as_array().unwrap().len()
}

/// Sends a request that creates a lease, and returns once it stands in the line.
fn join_line(node: &Node, headers: &[(&str, &str)]) -> Connection {
    let leases = count(node, "leases");
    let mut connection = node.client();
    connection.send("POST", "/v1/locks/jobs/", headers, WAITING.as_bytes()).unwrap();
    wait("the request waits", || (count(node, "leases") > leases).then_some(()));
    connection
}

#[test]
fn waiters_on_all_nodes_get_new_and_released_keys_in_order() {
    let cluster = start(3);
    let nodes = &cluster.nodes;
    assert_eq!(ask(&nodes[0], "POST /v1/locks/jobs/", &[], NOW).1["code"], "conflict");
    // A lock with the prefix's name stops nobody.
    ask(&nodes[0], "POST /v1/locks/jobs/", &[], r#"{"ttl":"1h"}"#);
    let retried = [("Idempotency-Key", "first")];
    let mut first = join_line(&nodes[0], &retried);
    let leaving = join_line(&nodes[1], &[]);
    let [mut second, mut third] = [1, 2].map(|node| join_line(&nodes[node], &[]));
    drop(leaving);
    wait("it has left", || (count(&nodes[1], "leases") == 4).then_some(()));

    let value = "x".repeat(200_000);
    let revision = nodes[2].client().write("jobs/2", &value);
    let held = first.receive().unwrap().json();
    assert_eq!(
        (&held["name"], &held["entry"]["mod_revision"]),
        (&json!("jobs/2"), &json!(revision))
    );
    assert!(held["entry"]["value"] == value && held["token"].as_u64() > held["ticket"].as_u64());
    assert!(ask(&nodes[1], "POST /v1/locks/jobs/", &retried, WAITING).1 == held);
    let same_lease = json!({"any": true, "lease": held["lease"]}).to_string();
    assert!(ask(&nodes[2], "POST /v1/locks/jobs/", &[], &same_lease).1 == held);

    nodes[0].client().write("jobs/1", "");
    assert_eq!(second.receive().unwrap().json()["name"], "jobs/1");
    ask(&nodes[0], &format!("DELETE /v1/locks/jobs/2?token={}", held["token"]), &[], "");
    assert_eq!(third.receive().unwrap().json()["name"], "jobs/2");
    assert_eq!(
        count(&nodes[0], "leases"),
        3,
        "the release ends the lease that the request has created"
    );

    nodes[0].client().delete("jobs/2").unwrap();
    let replayed = ask(&nodes[0], "POST /v1/locks/jobs/", &retried, WAITING).1;
    assert_eq!(replayed["code"], "conflict", "its lock was released");
}

#[test]
fn a_key_that_is_deleted_after_its_grant_has_no_entry() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    node.client().write("jobs/1", "");
    let lease = &ask(node, "POST /v1/locks/jobs/", &[], NOW).1["lease"];
    node.client().delete("jobs/1").unwrap();
    let (_, held) =
        ask(node, "POST /v1/locks/jobs/", &[], &json!({"any": true, "lease": lease}).to_string());
    assert_eq!((&held["name"], held.get("entry")), (&json!("jobs/1"), Some(&Value::Null)));
}

#[test]
fn bad_requests_take_no_lock() {
    let server = auth::guarded();
    wait_for_newest_rules(server.address, "admin-token");
    auth::ask(&server, "admin-token", "PUT", "/v1/keys/jobs/1", "");
    for (token, missing) in
        [("worker-token", "no read permission on prefix"), ("reader-token", "no lock permission")]
    {
        let reply = auth::ask(&server, token, "POST", "/v1/locks/jobs/", NOW);
        assert!(
            reply.status == 403 && String::from_utf8_lossy(&reply.body).contains(missing),
            "{token}"
        );
    }
    let taker = Client::builder([format!("http://{}", server.address)]).token("taker-token");
    let mut any = HoldOptions::default();
    any.any = true;
    let held = runtime().block_on(async {
        taker.build()?.hold_with("jobs/", &LockOptions::default(), &any).await.map(drop)
    });
    assert!(held.unwrap_err().to_string().contains("no lease permission"));
    let locks = auth::ask(&server, "admin-token", "GET", "/v1/locks", "");
    assert!(String::from_utf8_lossy(&locks.body).contains(r#""locks":[]"#));
    // Without renewals, the lock lasts for its TTL.
    assert_eq!(auth::ask(&server, "taker-token", "POST", "/v1/locks/jobs/", NOW).status, 200);

    let held = Cluster::start(1, "[cluster]\nhold_upgrade = true\n");
    let node = &held.nodes[0];
    node.client().write("jobs/1", "");
    let (status, problem) = ask(node, "POST /v1/locks/jobs/", &[("Mmapd-Etcd-Queue", "true")], NOW);
    assert!(status == 400 && problem["detail"].as_str().unwrap().contains("etcd"), "{problem}");
    let long = "x".repeat(513);
    let fence = format!("{long};1");
    for (request, headers, body) in [
        ("POST /v1/locks/jobs/?timeout=1s", &[][..], NOW),
        (&format!("POST /v1/locks/{long}?timeout=1s"), &[], r#"{"ttl":"1h"}"#),
        ("PUT /v1/keys/a?timeout=1s", &[("Mmapd-Fence", fence.as_str())], ""),
    ] {
        // A slow machine may miss the timeout.
        let problem = wait("a rejection", || {
            Some(ask(node, request, headers, body)).filter(|it| it.0 == 422)
        })
        .1;
        assert!(
            problem["detail"].as_str().unwrap().contains("needs feature version 12"),
            "{problem}"
        );
    }
    for option in ["--etcd", "--once-per=1d"] {
        let (code, text) = code_and_text(
            mmapctl(node.addr).args(["lock", "run", "jobs/", "--any", option, "--", "true"]),
        );
        assert!(code == Some(2) && text.contains("cannot be used with"), "{text}");
    }
    assert_eq!((count(node, "locks"), count(node, "leases")), (0, 0));
}

#[test]
fn rust_workers_share_a_queue() -> Result<(), Error> {
    let cluster = start(3);
    let client_of =
        |node: &Node| Client::new([format!("http://{}", node.addr)]).unwrap().scoped("jobs/");
    let how = LockOptions {
        ttl: Some(Duration::from_hours(1)),
        wait: Some(Duration::MAX),
        ..LockOptions::default()
    };
    let mut any = HoldOptions::default();
    any.any = true;
    runtime().block_on(async {
        let mut workers = JoinSet::new();
        for client in cluster.nodes.iter().cycle().take(6).map(client_of) {
            let (how, any) = (how.clone(), any.clone());
            workers.spawn(async move {
                let mut done = Vec::new();
                for _ in 0..10 {
                    let guard = client.hold_with("", &how, &any).await?;
                    let job = guard.entry().unwrap().clone();
                    assert_eq!((&job.key, &job.value), (&guard.lock().name, &job.key));
                    guard.fenced().delete(&job.key).if_revision(job.mod_revision).await?;
                    assert!(guard.release().await?);
                    done.push(job.key);
                }
                Ok::<_, Error>(done)
            });
        }
        let jobs: Vec<String> = (10..70).map(|number| number.to_string()).collect();
        let producer = client_of(&cluster.nodes[0]);
        for job in &jobs {
            producer.put(job, job.clone()).await?;
        }
        let mut done =
            workers.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
        done.sort();
        assert_eq!(done, jobs);
        let conflict = producer.hold_with("", &LockOptions::default(), &any).await.unwrap_err();
        assert!(conflict.is("conflict"), "{conflict}");
        Ok(())
    })?;
    assert_eq!(count(&cluster.nodes[0], "leases"), 0);
    Ok(())
}

#[test]
fn lock_run_gives_its_job_the_key_and_its_fence() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    for slot in ["slots/1", "slots/2;%C3%A9"] {
        node.client().write(slot, "");
    }
    ask(node, "POST /v1/locks/slots/1", &[], r#"{"ttl":"1h"}"#);
    let run = || {
        let script =
            r#"echo "$MMAPD_LOCK_KEY ${MMAPD_FENCE%:*}"; "$0" del "$MMAPD_LOCK_KEY" >/dev/null"#;
        let mut command = mmapctl(node.addr);
        let program = command.get_program().to_owned();
        code_and_text(
            command
                .args([
                    "lock", "run", "slots/", "--any", "--wait=0", "--ttl=1h", "--", "sh", "-c",
                    script,
                ])
                .arg(program),
        )
    };
    assert_eq!(run(), (Some(0), "slots/2;\u{e9} slots/2;\u{e9}\n".into()));
    assert_eq!(run().0, Some(4));
}
