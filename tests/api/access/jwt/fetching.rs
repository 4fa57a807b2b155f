//! Fetching the keys from an issuer that fails in various ways.

use std::time::Instant;

use serde_json::{Value, json};
use settings::Config;
use testing::jwt::SIGNERS;

use super::{assert_accepted, assert_rejected, list_keys, with_binding};
use crate::access::accounts::{Caller, watch};
use crate::support::http::Server;
use crate::support::jwt::{DISCOVERY, Issuer, binding, key_set};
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
        ("/keys", "404 Not Found", String::new(), "status 404"),
        ("/keys", "200 OK", json!({"keys": [{"kty": "RSA"}]}).to_string(), "no signing key"),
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
        assert_eq!(status, 429, "{problem}");
        problem.to_string().contains("cannot be fetched").then_some(())
    });
    let health = admin.send("GET /v1/cluster/health", &Value::Null).1.to_string();
    assert!(health.contains("differs from iss. Tokens with a known key still work"), "{health}");
}

#[test]
fn unknown_keys_share_fetches_and_get_429_until_they_were_tried() {
    let server = Server::start(Config::default());
    let (admin, issuer) = (with_binding(&server), Issuer::start());
    fetch(&admin, &issuer, "key-1");
    let (fetches, began) = (issuer.requests("/keys"), Instant::now());
    let final_status = |signer| {
        let token = issuer.token(signer);
        wait("a fetch", || Some(list_keys(&server, &token).0).filter(|it| *it != 429))
    };
    assert_eq!(final_status(SIGNERS[1]), 401);
    issuer.publish(&SIGNERS[2..]);
    assert_eq!(final_status(SIGNERS[2]), 200);
    assert!((issuer.requests("/keys") - fetches) as u64 <= 1 + began.elapsed().as_secs() / 5);
}

#[test]
fn a_set_of_unsupported_keys_withdraws_the_stored_ones() {
    let server = Server::start(Config::default());
    let (admin, issuer) = (with_binding(&server), Issuer::start());
    fetch(&admin, &issuer, "key-1");
    issuer.respond("/keys", "200 OK", r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "AA"}]}"#);
    fetch(&admin, &issuer, "no signing key");
    let token = issuer.token(SIGNERS[0]);
    wait("a fetch", || (list_keys(&server, &token).0 != 429).then_some(()));
    assert_rejected(&server, &token, "(kid)");
}

#[test]
fn issuers_with_one_iss_fetch_their_own_keys() {
    let server = Server::start(Config::default());
    let (admin, first, second) = (with_binding(&server), Issuer::start(), Issuer::start());
    fetch(&admin, &first, "key-1");
    second.respond("/keys", "500 Error", "");
    let mut spec = first.spec();
    spec["keys_url"] = format!("{}/keys", second.url).into();
    assert_eq!(admin.ok("PUT /v1/auth/issuers/a", spec)["key_ids"], json!([]));
    admin.ok("PUT /v1/auth/bindings/staging", json!({"issuer": "a", "claims": {"/sub": "job"}}));
    second.publish(&SIGNERS[..2]);
    let token = first.token(SIGNERS[1]);
    assert_eq!(wait("a fetch", || Some(list_keys(&server, &token).0).filter(|it| *it != 429)), 403);
    assert_accepted(&server, &first.token(SIGNERS[0]));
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

#[test]
fn a_newer_issuer_of_the_same_provider_does_not_take_over_a_rotated_key() {
    let server = Server::start(Config::default());
    let (admin, issuer) = (with_binding(&server), Issuer::start());
    fetch(&admin, &issuer, "key-1");
    issuer.publish(&SIGNERS[..2]);
    let mut spec = issuer.spec();
    spec["keys_url"] = format!("{}/keys", issuer.url).into();
    admin.ok("PUT /v1/auth/issuers/a", spec);
    let token = issuer.token(SIGNERS[1]);
    assert_eq!(wait("a fetch", || Some(list_keys(&server, &token).0).filter(|it| *it != 429)), 200);
}

#[test]
fn a_renamed_issuer_keeps_its_streams_and_follows_rotated_keys() {
    let server = Server::start(Config::default());
    let (admin, issuer) = (with_binding(&server), Issuer::start());
    fetch(&admin, &issuer, "key-1");
    let mut watch = watch(&server, &issuer.token(SIGNERS[0]));
    wait("its keys", || {
        (admin.ok("PUT /v1/auth/issuers/sso", issuer.spec())["key_ids"] != json!([])).then_some(())
    });
    let mut moved = binding("job", "app");
    moved["issuer"] = "sso".into();
    admin.ok("PUT /v1/auth/bindings/deploy", moved);
    assert_accepted(&server, &issuer.token(SIGNERS[0]));
    admin.ok("PUT /v1/keys/app/later", json!(1));
    watch.chunks_until("later");

    let final_status = |signer| {
        let token = issuer.token(signer);
        wait("a fetch", || Some(list_keys(&server, &token).0).filter(|it| *it != 429))
    };
    // The old name stores this key first, and neither has the next one.
    issuer.publish(&SIGNERS[1..2]);
    fetch(&admin, &issuer, "key-2");
    assert_eq!(final_status(SIGNERS[1]), 200);
    assert!(watch.rest_of_chunks().contains("event: denied"));
    issuer.publish(&SIGNERS[2..]);
    assert_eq!(final_status(SIGNERS[2]), 200);
}
