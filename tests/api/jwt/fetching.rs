//! Fetching the keys from an issuer that fails in various ways.

use serde_json::{Value, json};
use settings::Config;
use testing::jwt::SIGNERS;

use super::{assert_accepted, assert_rejected, list_keys, with_binding};
use crate::accounts::Caller;
use crate::support::http::Server;
use crate::support::jwt::{DISCOVERY, Issuer, key_set};
use crate::support::process::wait;

/// Sets the issuer, which fetches its keys, and waits until the listing contains `expected`.
fn fetch(admin: &Caller<'_>, issuer: &Issuer, expected: &str) {
    admin.ok("PUT /v1/auth/issuers/ci", issuer.spec());
    wait(expected, || {
        admin.ok("GET /v1/auth/issuers", Value::Null).to_string().contains(expected).then_some(())
    });
}

#[test]
fn known_keys_survive_every_failure_and_health_reports_it() {
    let server = Server::start(Config::default());
    let (admin, issuer) = (with_binding(&server), Issuer::start());
    fetch(&admin, &issuer, "key-1");
    let other_keys = key_set(&SIGNERS[1..]);
    issuer.respond("/moved", "200 OK", &other_keys);
    let impostor = json!({"issuer": "other", "jwks_uri": format!("{}/moved", issuer.url)});
    for (path, head, body, error) in [
        ("/keys", "500 Error", other_keys.clone(), "status 500"),
        ("/keys", "302 Found\r\nLocation: /moved", String::new(), "redirects are not followed"),
        ("/keys", "200 OK", key_set(&[]), "no signing key"),
        ("/keys", "200 OK", "<html>".into(), "expected a JWK set"),
        ("/keys", "200 OK", other_keys + &" ".repeat(256 << 10), "256 KiB"),
        (DISCOVERY, "200 OK", impostor.to_string(), "differs from iss"),
    ] {
        issuer.respond(path, head, &body);
        fetch(&admin, &issuer, error);
        assert_accepted(&server, &issuer.token(SIGNERS[0]));
    }
    assert_eq!(issuer.requests("/moved"), 0);
    wait("an unknown key was tried", || {
        let (status, problem) = list_keys(&server, &issuer.token(SIGNERS[1]));
        assert_eq!(status, 503, "{problem}");
        problem.to_string().contains("cannot be fetched").then_some(())
    });
    let health = admin.send("GET /v1/cluster/health", &Value::Null).1.to_string();
    assert!(health.contains("differs from iss. Tokens with a known key still work"), "{health}");
}

#[test]
fn unknown_keys_cause_one_fetch_and_get_503_until_they_were_tried() {
    let server = Server::start(Config::default());
    let (admin, issuer) = (with_binding(&server), Issuer::start());
    fetch(&admin, &issuer, "key-1");
    let unpublished = issuer.token(SIGNERS[1]);
    wait("a fetch", || (list_keys(&server, &unpublished).0 != 503).then_some(()));
    let fetches = issuer.requests("/keys");
    assert_rejected(&server, &unpublished, "(kid)");
    issuer.publish(&SIGNERS[1..]);
    for _ in 0..20 {
        assert_eq!(list_keys(&server, &issuer.token(SIGNERS[2])).0, 503);
    }
    assert_eq!(issuer.requests("/keys"), fetches);
    fetch(&admin, &issuer, "key-2");
    assert_accepted(&server, &unpublished);
}

#[test]
fn a_new_key_with_a_known_id_is_fetched() {
    let server = Server::start(Config::default());
    let (admin, issuer) = (with_binding(&server), Issuer::start());
    issuer.respond("/keys", "200 OK", &key_set(&SIGNERS[..1]).replace("key-1", "key-2"));
    fetch(&admin, &issuer, "key-2");
    issuer.publish(&SIGNERS[1..2]);
    let token = issuer.token(SIGNERS[1]);
    wait("a fetch", || (list_keys(&server, &token).0 == 200).then_some(()));
}
