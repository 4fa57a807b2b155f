//! Rotating and extending tokens.

use serde_json::{Value, json};
use settings::Config;

use crate::access::accounts::{secure, watch};
use crate::support::http::Server;
use crate::support::process::wait;

#[test]
fn earlier_secrets_work_until_the_overlap_ends() {
    let server = Server::start(Config::default());
    let admin = secure(&server);
    let first = admin.team("app", json!([{"verbs": ["read", "lease"]}]));
    first.ok("POST /v1/leases", json!({"id": 7, "ttl": "1h"}));
    let mut events = watch(&server, &first.1);
    let rotate = |body| admin.with(&admin.ok("POST /v1/auth/tokens/app/rotate", body));
    let second = rotate(Value::Null);
    assert_eq!([&first, &second].map(|it| it.status("GET /v1/leases/7")), [200; 2]);
    admin.ok("PUT /v1/keys/app/during", json!(1));
    events.chunks_until("during");

    let third = rotate(json!({"overlap": "200ms"}));
    assert!(events.rest_of_chunks().contains("event: denied"));
    assert_eq!([&first, &second, &third].map(|it| it.status("GET /v1/leases/7")), [401, 401, 200]);
    let fourth = rotate(json!({"overlap": "0"}));
    assert_eq!([&third, &fourth].map(|it| it.status("GET /v1/leases/7")), [401, 200]);
    let fifth = rotate(Value::Null);
    admin.ok("DELETE /v1/auth/tokens/app", Value::Null);
    assert_eq!([&fourth, &fifth].map(|it| it.status("GET /v1/leases/7")), [401; 2]);
}

#[test]
fn an_extension_revives_an_expired_token() {
    let server = Server::start(Config::default());
    let admin = secure(&server);
    let short = admin.with(&admin.ok("POST /v1/auth/tokens", json!({"name": "short", "ttl": 1})));
    wait("the token expires", || (short.status("GET /v1/whoami") == 401).then_some(()));
    admin.ok("POST /v1/auth/tokens/short/extend", json!({"ttl": "1h"}));
    assert_eq!(short.status("GET /v1/whoami"), 200);

    let before = admin.accounts();
    for (path, body, status) in [
        ("admin/extend", json!({"ttl": "1h"}), 409),
        ("short/extend", json!({"ttl": "soon"}), 400),
        ("short/rotate", json!({"overlap": "-1h"}), 400),
        ("short/rotate", json!({"overlaps": "1h"}), 400),
        ("missing/rotate", Value::Null, 404),
    ] {
        assert_eq!(admin.send(&format!("POST /v1/auth/tokens/{path}"), &body).0, status, "{body}");
    }
    assert_eq!(admin.accounts(), before);
}
