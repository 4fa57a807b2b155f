//! Which tokens a binding admits, and how they lose access.

use serde_json::{Value, json};
use settings::Config;
use testing::jwt::SIGNERS;

use super::{assert_accepted, assert_rejected, with_binding};
use crate::accounts::watch;
use crate::support::http::Server;
use crate::support::jwt::{binding, fixed_issuer, key_set, token};

fn requiring(claims: Value) -> Value {
    json!({"issuer": "ci", "claims": claims, "roles": ["app"]})
}

fn issuer_with(field: &str, value: &str) -> (&'static str, Value) {
    let mut issuer = fixed_issuer();
    issuer[field] = value.into();
    ("PUT /v1/auth/issuers/ci", issuer)
}

#[test]
fn invalid_changes_are_rejected_and_change_nothing() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    admin.ok("PUT /v1/auth/bindings/operator", binding("operator", "root"));
    let before = admin.accounts();
    let with_claims = |claims| ("PUT /v1/auth/bindings/new", requiring(claims));
    let discovered = |iss| ("PUT /v1/auth/issuers/new", json!({"iss": iss, "audience": "a"}));
    for ((line, body), status, why) in [
        (with_claims(json!({})), 400, "needs a claim"),
        (with_claims(json!({"/aud": "mmapd"})), 400, "needs a claim"),
        (with_claims(json!({"sub": "a"})), 400, "JSON pointer"),
        (with_claims(json!({"/sub": ""})), 400, "empty"),
        (with_claims(json!({"/sub": "job", "/ref": "main"})), 409, "include one another"),
        (("PUT /v1/auth/bindings/new", binding("new", "missing")), 404, "role"),
        (("PUT /v1/auth/bindings/app", binding("new", "app")), 409, "already"),
        (("POST /v1/auth/tokens", json!({"name": "deploy"})), 409, "already"),
        (("DELETE /v1/auth/tokens/admin", Value::Null), 422, "no administrator"),
        (("DELETE /v1/auth/issuers/ci", Value::Null), 409, "delete it first"),
        (("PUT /v1/auth/issuers/new", fixed_issuer()), 409, "already has this iss"),
        (issuer_with("audience", ""), 400, "empty"),
        (issuer_with("keys", "<html>"), 400, "expected a JWK set"),
        (issuer_with("keys", r#"{"jwks_uri": ""}"#), 400, "discovery document"),
        (issuer_with("keys_url", "http://127.0.0.1:1"), 400, "never fetched"),
        (discovered("ftp://127.0.0.1:1"), 400, "https"),
        (discovered("http://user:password@127.0.0.1:1"), 400, "user name"),
    ] {
        let (got, problem) = admin.send(line, &body);
        assert!(got == status && problem.to_string().contains(why), "{line} {body}: {problem}");
    }
    assert_eq!(admin.accounts(), before);
}

#[test]
fn all_claims_of_exactly_one_binding_must_match() {
    let server = Server::start(Config::default());
    let claims = json!({"/kubernetes.io/id": "42", "/a~1b": "true"});
    with_binding(&server).ok("PUT /v1/auth/bindings/pod", requiring(claims));
    let pod = |sub, id| token(json!({"sub": sub, "kubernetes.io": {"id": id}, "a/b": true}));
    for id in [json!(42), json!("42")] {
        assert_accepted(&server, &pod("pod", id));
    }
    for id in [json!(420), json!("42 "), json!([42]), Value::Null] {
        assert_rejected(&server, &pod("pod", id), "no binding");
    }
    assert_rejected(&server, &pod("job", json!(42)), "several bindings");
}

#[test]
fn a_removed_binding_or_key_ends_access_before_the_next_change() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let jwt = token(json!({}));
    for ((line, body), check) in [
        (("DELETE /v1/auth/bindings/deploy", Value::Null), "no binding"),
        (("PUT /v1/auth/bindings/deploy", binding("other", "app")), "no binding"),
        (issuer_with("keys", &key_set(&SIGNERS[1..])), "(kid)"),
        (issuer_with("audience", "other"), "(aud)"),
        (issuer_with("iss", "other"), "(iss)"),
    ] {
        admin.ok("PUT /v1/auth/issuers/ci", fixed_issuer());
        admin.ok("PUT /v1/auth/bindings/deploy", binding("job", "app"));
        let mut watch = watch(&server, &jwt);
        // An additional key ends nothing.
        let (add_key, issuer) = issuer_with("keys", &key_set(&SIGNERS));
        admin.ok(add_key, issuer);
        admin.ok("PUT /v1/keys/app/earlier", json!(1));
        watch.chunks_until("earlier");

        admin.ok(line, body);
        admin.ok("PUT /v1/keys/app/later", json!(1));
        let rest = watch.rest_of_chunks();
        assert!(rest.contains("event: denied") && !rest.contains("later"), "{check}: {rest}");
        assert_rejected(&server, &jwt, check);
    }
}
