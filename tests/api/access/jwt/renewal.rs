//! What continues when a client replaces its token.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::time::Duration;

use etcd_proto::messages::{WatchRequest, WatchResponse};
use serde_json::{Value, json};
use settings::Config;

use super::{assert_rejected, with_binding};
use crate::access::accounts::{Caller, watch};
use crate::support::etcd::{Http2, gateway, message};
use crate::support::http::Server;
use crate::support::jwt::{now, token};
use crate::support::process::{Client, wait_at_most};
use crate::support::timing::{if_within, repeat_if_too_slow};

#[test]
fn requests_end_with_their_token_and_continue_with_the_next() {
    repeat_if_too_slow(Duration::from_secs(3), outlast_a_token);
}

fn outlast_a_token(lifetime: Duration) -> Option<()> {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let held = admin.ok("POST /v1/locks/app/lock", json!({"ttl": "1h"}));
    let begin_lock = |token: &str, idempotency_key: Option<&str>| {
        let bearer = format!("Bearer {token}");
        let mut headers = vec![("Authorization", &*bearer)];
        headers.extend(idempotency_key.map(|key| ("Idempotency-Key", key)));
        let mut client = Client::to(server.address);
        client
            .send("POST", "/v1/locks/app/lock", &headers, br#"{"ttl":"1h","wait":"50s"}"#)
            .unwrap();
        client
    };
    let mut grpc = Http2::to(server.address);

    let (short, mut events, mut stream, waiters) = if_within(lifetime, || {
        // The allowed clock skew is 60 s, and `now` rounds down.
        let short = token(json!({"exp": now() - 59 + lifetime.as_secs()}));
        let events = watch(&server, &short);
        grpc.headers.push(("token", short.clone()));
        let mut stream = grpc.stream("Watch/Watch").unwrap();
        stream.send(&message::<WatchRequest>(json!({"create_request": {"key": "app/a"}})));
        assert!(!stream.next::<WatchResponse>().unwrap().canceled);
        let waiters = [None, Some("once")].map(|key| begin_lock(&short, key));
        Caller(&server, short.clone()).ok("POST /v1/leases", json!({"id": 7, "ttl": "1h"}));
        let queue = || admin.ok("GET /v1/locks/app/lock", Value::Null)["queue"].clone();
        wait_at_most(lifetime, "both wait for the lock", || (queue() == 2).then_some(()));
        (short, events, stream, waiters)
    })?;

    assert!(events.rest_of_chunks().contains("event: denied"));
    let ending = stream.next::<WatchResponse>().unwrap_err();
    assert!(ending.starts_with("14 "), "etcd's clients resume only after Unavailable: {ending}");
    assert_eq!(waiters.map(|mut it| it.receive().unwrap().status), [401; 2]);
    assert_rejected(&server, &short, "has expired");

    let next = Caller(&server, token(json!({})));
    next.ok("POST /v1/leases/7/keepalive", Value::Null);
    let lock = admin.ok("GET /v1/locks/app/lock", Value::Null);
    assert_eq!(lock["queue"], 1, "only one can be retried: {lock}");
    let mut retry = begin_lock(&next.1, Some("once"));
    admin.ok(&format!("DELETE /v1/locks/app/lock?token={}", held["token"]), Value::Null);
    assert_eq!(retry.receive().unwrap().status, 200);
    Some(())
}

#[test]
fn a_jwt_is_a_password_for_etcd() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let log_in = |password: String| {
        gateway(server.address, "auth/authenticate", json!({"name": "any", "password": password}))
    };
    let error = log_in(token(json!({"aud": "other"}))).unwrap_err();
    assert!(error.contains("(aud)"), "{error}");
    let session = admin.with(&log_in(token(json!({})) + "\n").unwrap());
    let put = || session.send("POST /v3/kv/put", &json!({"key": "YXBwL2E="})).0;
    assert_eq!(put(), 200);
    let history = admin.ok("GET /v1/history/app/a", Value::Null).to_string();
    assert!(history.contains("deploy"), "{history}");
    admin.ok("DELETE /v1/auth/bindings/deploy", Value::Null);
    assert_eq!(put(), 401);
}
