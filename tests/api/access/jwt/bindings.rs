//! Which tokens a binding admits, and how they lose access.

use serde_json::{Value, json};
use settings::Config;
use testing::jwt::SIGNERS;

use super::{assert_accepted, assert_rejected, with_binding};
use crate::access::accounts::{Caller, watch};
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
        (("PUT /v1/auth/bindings/new", binding("new", "missing")), 404, "role"),
        (("PUT /v1/auth/bindings/app", binding("new", "app")), 409, "already"),
        (("POST /v1/auth/tokens", json!({"name": "deploy"})), 409, "already"),
        (("DELETE /v1/auth/tokens/admin", Value::Null), 422, "no administrator"),
        (("DELETE /v1/auth/issuers/ci", Value::Null), 409, "delete it first"),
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
fn all_claims_of_a_binding_must_match() {
    let server = Server::start(Config::default());
    let claims = json!({"/kubernetes.io/id": "42", "/a~1b": "true"});
    with_binding(&server).ok("PUT /v1/auth/bindings/pod", requiring(claims));
    let pod = |sub, id| token(json!({"sub": sub, "kubernetes.io": {"id": id}, "a/b": true}));
    for id in [json!(42), json!("42"), json!([1, 42])] {
        assert_accepted(&server, &pod("pod", id));
    }
    for id in [json!(420), json!("42 "), json!([[42]]), json!([]), Value::Null] {
        assert_rejected(&server, &pod("pod", id), "no binding");
    }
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

#[test]
fn a_stream_ends_only_with_the_binding_that_it_depends_on() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let group = |name| requiring(json!({"/groups": name}));
    admin.ok("PUT /v1/auth/bindings/deploy", json!({"issuer": "ci", "claims": {"/sub": "job"}}));
    let jwt = token(json!({"groups": ["dev", "ops"]}));
    for (line, body) in [
        ("DELETE /v1/auth/bindings/dev", Value::Null),
        ("PUT /v1/auth/bindings/dev", group("other")),
    ] {
        admin.ok("PUT /v1/auth/bindings/ops", group("ops"));
        let mut watch = watch(&server, &jwt);
        admin.ok("PUT /v1/auth/bindings/dev", group("dev"));
        admin.ok("DELETE /v1/auth/bindings/ops", Value::Null);
        admin.ok("PUT /v1/keys/app/earlier", json!(1));
        watch.chunks_until("earlier");
        admin.ok(line, body);
        admin.ok("PUT /v1/keys/app/later", json!(1));
        let rest = watch.rest_of_chunks();
        assert!(rest.contains("event: denied") && !rest.contains("later"), "{line}: {rest}");
    }
}

#[test]
fn a_retry_is_replayed_after_its_caller_gains_or_loses_operate() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let jwt = token(json!({}));
    let put = |key| {
        let mut connection = server.connect();
        let headers =
            format!("Authorization: Bearer {jwt}\r\nIdempotency-Key: {key}\r\nContent-Length: 1");
        connection.send(
            format!("PUT /v1/keys/app/{key} HTTP/1.1\r\nHost: x\r\n{headers}\r\n\r\n1").as_bytes(),
        );
        let reply = connection.reply(false).expect("a response");
        assert_eq!(reply.status, 201, "{key}");
        reply.body
    };
    for (key, line, body) in [
        ("gain", "PUT /v1/auth/bindings/operator", binding("job", "root")),
        ("loss", "DELETE /v1/auth/bindings/operator", Value::Null),
    ] {
        let first = put(key);
        admin.ok(line, body);
        assert_eq!(put(key), first);
    }
}

#[test]
fn an_author_is_shown_with_the_binding_and_is_bounded() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let mut named = binding("job", "app");
    named["author_claim"] = "email".into();
    assert_eq!(admin.send("PUT /v1/auth/bindings/people", &named).0, 400);
    named["author_claim"] = "/email".into();
    admin.ok("PUT /v1/auth/bindings/people", named);
    for (email, author) in [
        (json!("admin"), "deploy (admin)".into()),
        (json!("a\n\u{202e}b"), "deploy (a??b)".into()),
        (json!("\u{e9}".repeat(999)), format!("deploy ({}...)", "\u{e9}".repeat(60))),
        (Value::Null, "deploy (job)".into()),
    ] {
        Caller(&server, token(json!({"email": email}))).ok("PUT /v1/keys/app/a", json!(1));
        let history = admin.ok("GET /v1/history/app/a?limit=1", Value::Null).to_string();
        assert!(history.contains(&format!(r#""by":"{author}""#)), "{author}: {history}");
    }
}

#[test]
fn a_binding_without_a_tenant_is_rejected_and_a_stored_one_matches_nobody() {
    const GITHUB: &str = "https://token.actions.githubusercontent.com";
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let health = || admin.send("GET /v1/cluster/health", &Value::Null).1.to_string();
    let broad = || requiring(json!({"/environment": "production"}));
    let warnings = admin.ok("PUT /v1/auth/bindings/a", broad())["warnings"].to_string();
    assert!(warnings.contains("older binding") && warnings.contains("shares leases"), "{warnings}");
    // The keys are fixed, so nothing is fetched.
    let (line, github) = issuer_with("iss", GITHUB);
    admin.ok(line, github);
    assert!(health().contains("binding-too-broad"));
    let job = token(json!({"iss": GITHUB, "sub": "other", "environment": "production"}));
    let status = || Caller(admin.0, job.clone()).status("GET /v1/whoami");
    assert_eq!(status(), 401);
    let (code, problem) = admin.send("PUT /v1/auth/bindings/b", &broad());
    assert!(code == 400 && problem.to_string().contains("/repository_id"), "{problem}");
    admin.ok("PUT /v1/auth/bindings/b", requiring(json!({"/sub": "other"})));
    assert_eq!(status(), 200);
    admin.ok("DELETE /v1/auth/bindings/a", Value::Null);
    assert!(!health().contains("binding-too-broad"));
}

#[test]
fn revoking_the_lease_of_a_shared_owner_needs_lock_on_its_locks() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    for (name, verbs) in [("ops", ["lock"]), ("writers", ["write"]), ("operators", ["operate"])] {
        admin.ok(&format!("PUT /v1/auth/roles/{name}"), json!({"rights": [{"verbs": verbs}]}));
        let group = json!({"issuer": "ci", "claims": {"/groups": name}, "roles": [name]});
        admin.ok(&format!("PUT /v1/auth/bindings/{name}"), group);
    }
    let member = |group: &str| Caller(&server, token(json!({"groups": [group]})));
    let account = json!({"name": "script", "roles": ["app"], "owner": "deploy"});
    for (caller, lock, status) in [
        (member("none"), "prod/a", 403),
        (member("writers"), "prod/b", 403),
        (member("none"), "app/a", 200),
        (member("ops"), "prod/c", 200),
        (member("operators"), "prod/d", 200),
        (admin.with(&admin.ok("POST /v1/auth/tokens", account)), "prod/e", 200),
    ] {
        for api in ["rest", "etcd"] {
            let acquire = format!("POST /v1/locks/{lock}/{api}");
            let lease = member("ops").ok(&acquire, json!({"ttl": "1h"}))["lease"].take();
            let (got, response) = match api {
                "rest" => caller.send(&format!("DELETE /v1/leases/{lease}"), &Value::Null),
                _ => caller.send("POST /v3/lease/revoke", &json!({"ID": lease})),
            };
            assert!(got == status && !response.to_string().contains(lock), "{acquire}: {response}");
            assert_eq!(admin.status(&format!("GET /v1/leases/{lease}")) == 200, status == 403);
        }
    }
}

#[test]
fn the_largest_plan_is_checked_and_a_larger_one_is_rejected_before_its_steps() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let plan = |count: u32| {
        let names = (0..count).map(|number| format!("b{number}"));
        json!({"bindings": names.map(|name| (name.clone(), binding(&name, "app"))).collect::<Value>()})
    };
    let preview = admin.ok("POST /v1/auth/check", plan(9_996));
    assert_eq!(preview["changes"].as_array().unwrap().len(), 9_996);
    let mut oversized = plan(10_001);
    oversized["delete_bindings"] = json!(["missing"]);
    let (status, problem) = admin.send("POST /v1/auth/check", &oversized);
    assert!(status == 400 && problem.to_string().contains("limit is 10000"), "{problem}");
}
