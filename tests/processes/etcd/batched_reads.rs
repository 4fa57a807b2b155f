//! Batched gRPC reads behave like those that take the ordinary route.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use axum::http::Request;
use bytes::Bytes;
use etcd_proto::Codec;
use etcd_proto::messages::{RangeRequest, RangeResponse};
use serde_json::{Value, json};

use crate::access::accounts::{ask, ok, set_tokens};
use crate::support::etcd::{Exchange, Http2, RANGE, message};
use crate::support::process::{Cluster, Node, stays, wait};
use crate::support::timing::no_pauses;

const BATCHED: &str = "mmapd_http_batched_reads_total";

type Call = (Request<()>, Vec<Bytes>);

/// A cluster with the tokens `admin` and `app`, and some keys.
fn start(size: u64, tuning: &str) -> Cluster {
    // Slow requests leave their batch, so the default would make the counts depend on timing.
    let log = if tuning.contains("[log]") { "" } else { "[log]\nslow_request = '0s'" };
    let mut cluster = Cluster::new(size, &format!("{tuning}\n{log}\n"));
    cluster.nodes.iter_mut().for_each(|node| set_tokens(node, &["admin", "app"]));
    cluster.nodes.iter_mut().for_each(Node::spawn);
    cluster.nodes.iter_mut().for_each(Node::wait_ready);
    for (key, value) in
        [("app/a", "a".into()), ("app/long", "x".repeat(100_000)), ("secret", "s".into())]
    {
        ok(&cluster.nodes[0], "admin", &format!("PUT /v1/keys/{key}"), json!(value));
    }
    cluster
}

/// Only connections that have presented credentials before get batches.
fn authenticated(mut client: Http2) -> Http2 {
    client.headers.push(("authorization", "Bearer app".into()));
    assert_eq!(client.ask("HEAD", "/v1/keys/app/a", "").0, 200);
    client.headers.clear();
    client
}

/// A call with the token `app`. `headers` replace the defaults, and an empty value removes one.
fn call(client: &Http2, request: Value, headers: &[(&'static str, &str)]) -> Call {
    let mut head = client.request("POST", RANGE);
    for (name, value) in [("token", "app"), ("grpc-timeout", "1M")].iter().chain(headers) {
        match *value {
            "" => head.headers_mut().remove(*name),
            value => head.headers_mut().insert(*name, value.parse().expect("ASCII")),
        };
    }
    (head, vec![Codec::Grpc.encode(&message::<RangeRequest>(request))])
}

fn plain(client: &Http2) -> Call {
    call(client, json!({"key": "app/a"}), &[])
}

fn count(mut exchange: Exchange<'_>) -> Result<i64, String> {
    exchange.next().map(|response: RangeResponse| response.count)
}

/// The sum of the series that begin with `prefix`.
fn total(node: &Node, prefix: &str) -> f64 {
    let text = ask(node, "admin", "GET /metrics").text();
    let series = text.lines().filter(|line| line.starts_with(prefix));
    series
        .map(|line| line.rsplit_once(' ').expect("a sample").1.parse::<f64>().expect("a sample"))
        .sum()
}

/// Calls of every kind, and whether a batch answers them.
fn cases(client: &Http2, old_revision: u64) -> Vec<(bool, Call)> {
    let requests = [
        (true, json!({"key": "app/missing"})),
        (true, json!({"key": "app/a", "serializable": true})),
        (true, json!({"key": "app/a", "keys_only": true})),
        (true, json!({"key": "app/a", "count_only": true})),
        (true, json!({"key": "app/a", "min_mod_revision": 1000})),
        (true, json!({"key": "app/a", "revision": old_revision})),
        (false, json!({"key": "app/a", "revision": 1000})),
        (false, json!({"key": "app/long"})),
        (false, json!({"key": "app/long", "serializable": true})),
        (false, json!({"key": "app/a", "range_end": "app/b"})),
        (false, json!({"key": "secret"})),
        (false, json!({})),
    ];
    let headers = [
        (true, ("token", "admin")),
        (true, ("grpc-timeout", "59999999u")),
        (true, ("grpc-timeout", "")),
        (true, ("hasleader", "true")),
        (false, ("token", "wrong")),
        (false, ("token", "")),
        (false, ("grpc-timeout", "soon")),
        (false, ("content-type", "text/plain")),
        // A verified token replaces the check of the origin, unless the browser says that it is foreign.
        (true, ("origin", "http://other.example")),
        (false, ("sec-fetch-site", "cross-site")),
    ];
    let mut cases = Vec::from(requests.map(|(is_batched, it)| (is_batched, call(client, it, &[]))));
    cases.extend(
        headers.map(|(is_batched, it)| (is_batched, call(client, json!({"key": "app/a"}), &[it]))),
    );
    let (head, body) = plain(client);
    let mut misdirected = head.clone();
    *misdirected.uri_mut() = format!("http://other.example{RANGE}").parse().expect("a URI");
    cases.push((false, (misdirected, body.clone())));
    cases.push((false, (head.clone(), vec![body[0].slice(..7)])));
    cases.push((false, (head, vec![body[0].clone(); 2])));
    cases
}

#[test]
fn responses_and_metrics_equal_those_of_the_ordinary_route() {
    let cluster = start(1, "[etcd]\nmetrics = true\n[http]\nhosts = ['localhost']");
    let node = &cluster.nodes[0];
    let old_revision = ask(node, "app", "PUT /v1/keys/app/b").revision().unwrap();
    ok(node, "app", "PUT /v1/keys/app/a", json!("newer"));
    let (client, mut ids) = (authenticated(Http2::to(node.addr)), BTreeSet::new());
    let counters = || {
        [
            BATCHED,
            &format!("mmapd_http_requests_total{{route=\"{RANGE}\""),
            "mmapd_http_requests_total{route=\"unmatched\"",
            "grpc_server_started_total",
            "grpc_server_handled_total{grpc_code=\"OK\"",
            "etcd_network_client_grpc_sent_bytes_total",
            "etcd_network_client_grpc_received_bytes_total",
        ]
        .map(|prefix| total(node, prefix))
    };
    let mut observe = |calls: Vec<Call>| {
        let (before, mut responses) = (counters(), Vec::new());
        for mut exchange in client.burst(calls) {
            let messages = [exchange.next::<RangeResponse>(), exchange.next()];
            let mut headers = exchange.head().unwrap().headers().clone();
            assert!(ids.insert(headers.remove("request-id").unwrap()), "request ids are unique");
            responses.push((headers, messages));
        }
        let mut counted: Vec<_> =
            counters().iter().zip(before).map(|(now, before)| now - before).collect();
        (counted.remove(0), (responses, counted))
    };
    // A body in several frames is never batched.
    let split = |(head, mut frames): Call| {
        let first = frames[0].split_to(1);
        (head, [vec![first], frames].concat())
    };
    for (is_batched, case) in cases(&client, old_revision) {
        // The case both starts a batch and tries to join one.
        let calls = vec![case.clone(), plain(&client), case.clone(), plain(&client)];
        let (batched, expected) = observe(calls.iter().cloned().map(split).collect());
        assert_eq!(batched, 0.0);
        assert_eq!(observe(calls), (if is_batched { 4.0 } else { 2.0 }, expected), "{case:?}");
    }
}

#[test]
fn without_a_quorum_each_call_keeps_its_consistency_and_timeout() {
    let mut cluster = start(2, "[limits]\nrequest_timeout = '60s'");
    let client = authenticated(Http2::to(cluster.nodes[0].addr));
    cluster.nodes[1].kill();
    let local = call(&client, json!({"key": "app/a", "serializable": true}), &[]);
    let short = call(&client, json!({"key": "app/a"}), &[("grpc-timeout", "100m")]);
    let mut calls = client.burst(vec![local.clone(), plain(&client), short, local]);
    let patient = calls.remove(1);
    let results: Vec<_> =
        calls.into_iter().map(|it| count(it).map_err(|why| why[..2].to_owned())).collect();
    assert_eq!(results, [Ok(1), Err("14".into()), Ok(1)]);
    cluster.nodes[1].start();
    assert_eq!(count(patient), Ok(1));
}

#[test]
fn unread_responses_hold_their_permits_until_they_are_cancelled() {
    let cluster = start(1, "[limits]\nin_flight = 3");
    let node = &cluster.nodes[0];
    let client = authenticated(Http2::unread(node.addr));
    let mut calls = wait("three free permits", || {
        let mut calls = client.burst(vec![plain(&client); 3]);
        calls
            .iter_mut()
            .all(|it| !it.head().unwrap().headers().contains_key("grpc-status"))
            .then_some(calls)
    });
    assert!(total(node, BATCHED) >= 3.0);
    let read = || client.burst(vec![plain(&client)]).remove(0);
    assert_eq!(count(read()), Err("8 etcdserver: too many requests".into()));
    calls.pop();
    wait("a free permit", || (ask(node, "app", "GET /v1/keys/app/a").status == 200).then_some(()));
}

#[test]
fn responses_that_exceed_the_window_arrive_complete() {
    let cluster = start(1, "");
    let client = authenticated(Http2::with_window(cluster.nodes[0].addr, 10).unwrap());
    for mut exchange in client.burst(vec![plain(&client); 3]).into_iter().rev() {
        assert_eq!(exchange.next::<RangeResponse>().unwrap().kvs[0].value, r#""a""#);
        assert_eq!(count(exchange), Err("0 ".into()), "the trailers report success");
    }
    assert_eq!(total(&cluster.nodes[0], BATCHED), 3.0);
}

#[test]
fn calls_beyond_the_stream_limit_wait_and_top_counts_batched_ones() {
    let cluster = start(1, "[limits]\nstreams = 20");
    let node = &cluster.nodes[0];
    let client = authenticated(Http2::to(node.addr));
    let key = |nth| json!({"key": if nth < 20 { "app/hot/a" } else { "app/a" }});
    let calls = client.burst((0..50).map(|nth| call(&client, key(nth), &[])).collect());
    assert_eq!(calls.into_iter().map(count).sum::<Result<i64, _>>(), Ok(30));
    assert_eq!(total(node, BATCHED), 20.0);
    assert!(ask(node, "admin", "GET /v1/cluster/top").text().contains("app/hot/"));
}

#[test]
fn calls_that_must_be_logged_take_the_ordinary_route() {
    for setting in ["level = 'debug'", "audit = 'audit.log'\naudit_reads = true"] {
        let cluster = start(1, &format!("[log]\n{setting}"));
        let client = authenticated(Http2::to(cluster.nodes[0].addr));
        let calls = client.burst(vec![plain(&client); 3]);
        assert_eq!(calls.into_iter().map(count).sum::<Result<i64, _>>(), Ok(3));
        assert_eq!(total(&cluster.nodes[0], BATCHED), 0.0, "{setting}");
    }
}

#[test]
fn an_audit_log_without_reads_records_only_the_rejections_of_a_batch() {
    let mut cluster = start(1, "[log]\nslow_request = '0s'\naudit = 'audit.log'");
    let node = &mut cluster.nodes[0];
    let client = authenticated(Http2::to(node.addr));
    let denied = call(&client, json!({"key": "secret"}), &[]);
    let unknown = call(&client, json!({"key": "app/a"}), &[("token", "wrong")]);
    let calls = vec![plain(&client), denied, plain(&client), unknown, plain(&client)];
    let successes: Vec<_> = client.burst(calls).into_iter().map(|it| count(it).is_ok()).collect();
    assert_eq!(successes, [true, false, true, false, true]);
    assert_eq!(total(node, BATCHED), 3.0);

    // A shutdown also writes the counts of repeated rejections.
    drop(client);
    node.stop();
    let log = fs::read_to_string(node.dir.join("audit.log")).unwrap();
    let lines = log.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let (reads, others): (Vec<_>, Vec<_>) = lines.partition(|line| line["route"] == RANGE);
    assert_eq!(reads.len(), 2, "{log}");
    assert!(reads.iter().all(|line| line["allowed"] == false), "{log}");
    assert!(reads.iter().any(|line| line["caller"] == "app" && line["start"] == "secret"), "{log}");
    assert!(reads.iter().any(|line| line["why"] == "unknown credentials"), "{log}");
    assert_eq!(others.iter().filter(|line| line["verb"] == "write").count(), 3, "{log}");
}

#[test]
fn a_rate_quota_counts_each_call_of_a_batch_once() {
    let cluster = start(1, "");
    let node = &cluster.nodes[0];
    let client = authenticated(Http2::to(node.addr));
    // A changed quota begins with an empty bucket.
    let set_quota = |requests: u32| {
        ok(node, "admin", "PUT /v1/quotas/rates?owner=app", json!({"requests": requests}));
    };

    // A long value leaves its batch for the ordinary route.
    set_quota(6);
    let long = call(&client, json!({"key": "app/long"}), &[]);
    let calls = client.burst([vec![plain(&client); 3], vec![long; 3]].concat());
    assert_eq!(calls.into_iter().map(count).sum::<Result<i64, _>>(), Ok(6));
    assert_eq!(total(node, BATCHED), 3.0);

    set_quota(4);
    let start = Instant::now();
    let results: Vec<_> = client.burst(vec![plain(&client); 60]).into_iter().map(count).collect();
    let drained = 4.0 * start.elapsed().as_secs_f64();
    assert_eq!(results[..4], [Ok(1), Ok(1), Ok(1), Ok(1)]);
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(
        errors.iter().all(|it| it.starts_with("8 mmapd: quota of owner \"app\"")),
        "{errors:?}"
    );
    let rejected = f64::from(u32::try_from(errors.len()).unwrap());
    assert!(60.0 - rejected <= 4.0 + drained, "{rejected} calls were rejected");
    assert_eq!(total(node, "mmapd_quota_rejections_total"), rejected);
    assert!(total(node, BATCHED) >= 3.0 + 4.0);
}

#[test]
fn a_slow_call_is_logged_with_the_time_in_its_batch() {
    no_pauses();
    let mut cluster = start(
        2,
        "[limits]\nrequest_timeout = '60s'\n[log]\nslow_request = '200ms'\nslow_request_keys = true",
    );
    let client = authenticated(Http2::to(cluster.nodes[0].addr));
    cluster.nodes[1].kill();
    let slow = client.burst(vec![call(&client, json!({"key": "app/slow"}), &[])]).remove(0);
    stays(Duration::from_millis(500), "no response", || total(&cluster.nodes[0], BATCHED) == 0.0);
    cluster.nodes[1].start();
    assert_eq!(count(slow), Ok(0));
    wait("the log line", || cluster.nodes[0].log_tail().contains("app/slow").then_some(()));
}
