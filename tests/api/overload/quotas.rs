//! Storage and rate quotas, through both APIs.

use credentials::auth::{AuthStore, SharedAuthStore};
use etcd_proto::messages::{PutRequest, PutResponse, RangeResponse};
use serde_json::{Value, json};
use settings::Config;

use crate::access::accounts::{Caller, secure};
use crate::access::auth::{ask, sha256};
use crate::support::etcd::{Http2, message};
use crate::support::http::Server;
use crate::support::process::{wait, wait_for_newest_rules};

/// A node with the tokens `admin`, `red` and `blue`, whose owners have a prefix each, and `auditor`.
pub(crate) struct Teams(pub(crate) Server);

impl Teams {
    pub(crate) fn start() -> Self {
        let token = |name: &str, rights: &str| {
            format!(
                "[[roles]]\nname = '{name}'\nrights = [{rights}]\n[[tokens]]\nname = '{name}'\n\
                 sha256 = '{}'\nroles = ['{name}']\nowner = '{name}'\n",
                sha256(name)
            )
        };
        let team = |name| {
            let keys = format!("{{verbs = ['read', 'write', 'lock'], prefix = '{name}/'}}");
            token(name, &format!("{keys}, {{verbs = ['lease']}}"))
        };
        let read = ["red/a/", "red/a/1", "red/c/"]
            .map(|it| format!("{{verbs = ['read'], prefix = '{it}'}},"));
        let file = [
            team("red"),
            team("blue"),
            token("admin", "{verbs = ['read', 'write', 'observe', 'operate']}"),
            token("auditor", &(read.concat() + "{verbs = ['observe']}")),
        ];
        let access = SharedAuthStore::new(AuthStore::parse(&file.concat()).expect("valid"));
        Self(Server::with_access(Config::default(), access))
    }

    /// Sends a request such as `GET /v1/keys`, checks its status, and returns the JSON of the body.
    #[track_caller]
    pub(crate) fn expect(&self, status: u16, token: &str, request: &str, body: &str) -> Value {
        let (method, target) = request.split_once(' ').expect("a method and a target");
        let reply = ask(&self.0, token, method, target, body);
        assert_eq!(reply.status, status, "{request}: {}", reply.body.escape_ascii());
        serde_json::from_slice(&reply.body).unwrap_or_default()
    }

    fn text(&self, token: &str, method: &str, target: &str, body: &str) -> String {
        String::from_utf8(ask(&self.0, token, method, target, body).body).expect("text")
    }

    pub(crate) fn grpc(&self, token: &str) -> Http2 {
        let mut grpc = Http2::to(self.0.address);
        grpc.headers.push(("token", token.into()));
        grpc
    }

    fn grpc_put_error(&self, key: &str) -> String {
        let request = message::<PutRequest>(json!({"key": key}));
        self.grpc("red").call::<PutResponse>("KV/Put", &request).expect_err("over quota")
    }
}

fn put(key: &str) -> Value {
    json!({"put": {"key": key, "value": "x"}})
}

#[test]
fn a_storage_quota_rejects_only_growth() {
    let teams = Teams::start();
    let set = |limits| teams.expect(200, "admin", "PUT /v1/quotas/storage?prefix=red/", limits);
    assert_eq!(set(r#"{"keys":2,"bytes":"1KiB"}"#)["existed"], false);
    teams.expect(201, "red", "PUT /v1/keys/red/a", "x");
    let problem = teams.expect(422, "red", "PUT /v1/keys/red/a", &"x".repeat(964));
    assert!(problem["code"] == "over-quota" && problem["retryable"] == false, "{problem}");
    assert!(problem["limit"] == 1024 && problem["actual"] == 1025, "{problem}");
    teams.expect(200, "red", "PUT /v1/keys/red/a", &"x".repeat(963));
    teams.expect(200, "red", "PUT /v1/keys/red/a", "x");

    let txn = json!({"then": [put("blue/a"), put("red/b"), put("red/c")]});
    teams.expect(422, "admin", "POST /v1/txn", &txn.to_string());
    assert_eq!(teams.expect(200, "admin", "GET /v1/keys", "")["count"], 1, "nothing was written");
    let lines =
        teams.text("red", "POST", "/v1/batch", &format!("{}\n{}\n", put("red/b"), put("red/c")));
    assert!(lines.contains("over-quota") && lines.contains(r#""applied":1"#), "{lines}");
    let error = teams.grpc_put_error("red/c");
    assert!(
        error.starts_with("8 mmapd: quota of prefix \"red/\" exceeded: 2 of 2 keys"),
        "{error}"
    );
    teams.expect(201, "blue", "PUT /v1/keys/blue/a", "x");

    assert_eq!(set(r#"{"keys":0}"#)["existed"], true);
    let rename = json!({"then": [put("red/c"), {"delete": {"key": "red/b"}}]});
    teams.expect(200, "red", "POST /v1/txn", &rename.to_string());
    teams.expect(200, "red", "DELETE /v1/keys/red/c", "");
    assert_eq!(
        teams.expect(200, "red", "GET /v1/quotas", "")["storage"],
        json!([{"prefix": "red/", "limit": {"keys": 0}, "bytes": 62, "keys": 1, "counting": false}])
    );
    assert_eq!(teams.expect(200, "blue", "GET /v1/quotas", "")["storage"], json!([]));
    let metrics = || teams.text("admin", "GET", "/metrics", "");
    assert!(metrics().contains("mmapd_quota_used{quota=\"red/\",resource=\"keys\"} 1\n"));
    teams.expect(200, "admin", "DELETE /v1/quotas/storage?prefix=red/", "");
    assert!(!metrics().contains("red/"));
    teams.expect(201, "red", "PUT /v1/keys/red/z", "x");
}

#[test]
fn a_rate_quota_spares_renewals_releases_deletions_and_other_owners() {
    let teams = Teams::start();
    let set = |limits| teams.expect(200, "admin", "PUT /v1/quotas/rates?owner=red", limits);
    teams.expect(201, "red", "POST /v1/leases", r#"{"ttl":"1h","id":7}"#);
    let lock = teams.expect(200, "red", "POST /v1/locks/red/job", r#"{"ttl":"1h"}"#);
    teams.expect(201, "red", "PUT /v1/keys/red/old", "x");
    set(r#"{"requests":1,"write_bytes":1}"#);
    teams.expect(201, "red", "PUT /v1/keys/red/a", &"x".repeat(1000));
    let reply = ask(&teams.0, "red", "PUT", "/v1/keys/red/a", "x");
    let seconds: u64 = reply.header("retry-after").expect("a delay").parse().expect("seconds");
    assert!(reply.status == 429 && (900..=1005).contains(&seconds), "{seconds}");
    assert!(teams.grpc_put_error("red/a").starts_with("8 mmapd: quota of owner \"red\""));
    let batch = format!("{}\n{}\n", put("red/b"), json!({"delete": {"key": "red/old"}}));
    let lines = teams.text("red", "POST", "/v1/batch", &batch);
    assert!(lines.lines().next().is_some_and(|first| first.contains("rate-limited")), "{lines}");
    assert_eq!(teams.expect(200, "admin", "GET /v1/keys", "")["count"], 1, "{lines}");

    let grpc = teams.grpc("red");
    let range = || grpc.begin_range(json!({"key": "red/a"})).next::<RangeResponse>();
    // The first call of a connection is never batched.
    drop(range());
    assert!(wait("a rejected gRPC read", || range().err()).starts_with("8 mmapd: quota"));
    let is_limited = || ask(&teams.0, "red", "GET", "/v1/keys/red/a", "").status == 429;
    for (request, body) in [
        ("POST /v1/leases/7/keepalive", ""),
        ("POST /v1/leases/keepalive", r#"{"ids":[7]}"#),
        ("POST /v3/lease/keepalive", r#"{"ID":7}"#),
        (&format!("DELETE /v1/locks/red/job?token={}", lock["token"]), ""),
        ("POST /v3/lock/unlock", r#"{"key":"cmVkL3g="}"#),
        ("DELETE /v1/keys/red/a?prev=true", ""),
        ("DELETE /v1/keys?prefix=red/", ""),
        ("POST /v3/kv/deleterange", r#"{"key":"cmVkL3g=","prev_kv":true}"#),
        ("POST /v1/txn", r#"{"then":[{"delete":{"key":"red/a"}}]}"#),
        // The probe that the clients' watches send.
        ("POST /v1/txn", "{}"),
        ("DELETE /v1/leases/7", ""),
        ("GET /v1/quotas", ""),
    ] {
        wait("a rejected read", || is_limited().then_some(()));
        teams.expect(200, "red", request, body);
        teams.expect(404, "blue", "GET /v1/keys/blue/a", "");
    }
    wait("reported usage", || {
        is_limited();
        (teams.expect(200, "red", "GET /v1/quotas", "")["rates"][0]["requests"] == 1).then_some(())
    });
    assert_eq!(teams.expect(200, "blue", "GET /v1/quotas", "")["rates"], json!([]));
    set(r#"{"requests":1}"#);
    // Its three steps are one request.
    teams.expect(200, "red", "POST /v3/lock/lock", r#"{"name":"cmVkL3g="}"#);
    teams.expect(200, "admin", "DELETE /v1/quotas/rates?owner=red", "");
    assert!(!is_limited() && !is_limited());
}

#[test]
fn a_rate_quota_counts_transactions_that_do_more_than_delete() {
    let teams = Teams::start();
    teams.expect(200, "admin", "PUT /v1/quotas/rates?owner=red", r#"{"requests":1}"#);
    let delete = json!({"delete": {"key": "red/a"}});
    let exists = |key| json!([{"key": key, "exists": true}]);
    let release = json!({"if": exists("red/a"), "then": [delete]}).to_string();
    for txn in [
        json!({"then": [{"get": {"prefix": "red/"}}, delete]}),
        json!({"then": [delete], "else": [{"get": {"key": "red/a"}}]}),
        json!({"if": exists("red/b"), "then": [delete]}),
    ] {
        let status = || ask(&teams.0, "red", "POST", "/v1/txn", &txn.to_string()).status;
        wait("a rejected transaction", || (status() == 429).then_some(()));
        teams.expect(200, "red", "POST /v1/txn", &release);
    }
}

#[test]
fn a_rate_quota_names_a_caller_without_an_owner_or_is_reported_as_unmatched() {
    let server = Server::start(Config::default());
    let set = |caller: &Caller<'_>, owner: &str| {
        let changed =
            caller.ok(&format!("PUT /v1/quotas/rates?owner={owner}"), json!({"requests": 1}));
        changed["unmatched"] == true
    };
    let anyone = Caller(&server, String::new());
    anyone.ok("POST /v3/auth/user/add", json!({"name": "shop", "password": "secret"}));
    assert!(set(&anyone, "shop"), "authentication is disabled");
    let admin = secure(&server);
    let app = admin.team("app", json!([{"verbs": ["read", "write"], "prefix": ""}]));
    admin.ok("POST /v3/auth/user/grant", json!({"user": "shop", "role": "app"}));
    assert_eq!(
        ["shop", "app", "admin", "typo"].map(|it| set(&admin, it)),
        [false, false, true, true]
    );

    let shop = admin.log_in("shop", "secret");
    for caller in [&shop, &app] {
        let put = || caller.send("POST /v3/kv/put", &json!({"key": "YQ=="})).0;
        wait("a rejected put", || (put() == 429).then_some(()));
    }
    assert_eq!(app.ok("GET /v1/quotas", Value::Null)["rates"][0]["owner"], "app");
    admin.ok("DELETE /v1/auth/tokens/app", Value::Null);
    let quotas = admin.ok("GET /v1/quotas", Value::Null);
    let rates = quotas["rates"].as_array().expect("a list").iter();
    let unmatched: Vec<_> =
        rates.filter(|it| it["unmatched"] == true).map(|it| &it["owner"]).collect();
    assert_eq!(unmatched, ["admin", "app", "typo"]);
}

#[test]
fn leases_locks_and_waiters_are_bounded_for_each_caller() {
    let teams = Teams::start();
    let allow = |size: &str| {
        let body = json!({"storage.lease_bytes": size}).to_string();
        teams.expect(200, "admin", "PATCH /v1/settings", &body);
    };
    allow("600B");
    teams.expect(201, "red", "POST /v1/leases", r#"{"ttl":"1h","id":70}"#);
    let lock = teams.expect(200, "red", "POST /v1/locks/red/a", r#"{"ttl":"1h"}"#);
    teams.expect(201, "red", "POST /v1/leases", r#"{"ttl":"1h","id":71}"#);
    for (request, body) in [
        ("POST /v1/leases", r#"{"ttl":"1h"}"#),
        ("POST /v1/locks/red/b", r#"{"lease":70}"#),
        ("POST /v1/locks/red/a", r#"{"lease":70,"wait":"10s"}"#),
        ("POST /v1/txn", r#"{"then":[{"lease":{"ttl":"1h"}}]}"#),
    ] {
        let problem = teams.expect(422, "red", request, body);
        assert!(problem["code"] == "over-quota" && problem["limit"] == 600, "{problem}");
    }
    let error = teams.expect(429, "red", "POST /v3/lease/grant", r#"{"TTL":60}"#);
    assert!(error.to_string().contains("storage.lease_bytes"), "{error}");
    teams.expect(200, "red", "POST /v1/leases/70/keepalive", "");
    teams.expect(201, "red", "PUT /v1/keys/red/a?lease=70", "x");
    teams.expect(200, "blue", "POST /v1/locks/blue/a", r#"{"ttl":"1h"}"#);

    teams.expect(200, "red", &format!("DELETE /v1/locks/red/a?token={}", lock["token"]), "");
    teams.expect(200, "red", "POST /v1/locks/red/b", r#"{"ttl":"1h"}"#);
    teams.expect(422, "red", "POST /v1/leases", r#"{"ttl":"1h"}"#);
    allow("0");
    teams.expect(201, "red", "POST /v1/leases", r#"{"ttl":"1h"}"#);
}

#[test]
fn a_small_quota_does_not_lower_the_default_lease_allowance() {
    let teams = Teams::start();
    for (quota, allowance) in [("1GiB", 64 << 20), ("1MiB", 100_000 * 128)] {
        let body = json!({"storage.quota": quota}).to_string();
        teams.expect(200, "admin", "PATCH /v1/settings", &body);
        assert_eq!(teams.0.handle.lease_allowance(), allowance);
    }
    // A sixteenth of this quota holds 512 leases.
    for _ in 0..600 {
        teams.expect(201, "red", "POST /v1/leases", r#"{"ttl":"1h"}"#);
    }
}

#[test]
fn invalid_quotas_change_nothing() {
    let teams = Teams::start();
    for (status, target, body) in [
        (400, "storage", r#"{"keys":1}"#),
        (400, "storage?prefix=a", r#"{"requests":1}"#),
        (400, "storage?prefix=a", r#"{"bytes":"much"}"#),
        (400, "storage?prefix=a", r#"{"keys":-1}"#),
        (422, "storage?prefix=a", r#"{"bytes":null}"#),
        (422, &format!("storage?prefix={}", "a".repeat(257)), r#"{"keys":1}"#),
        (422, "rates?owner=", r#"{"requests":1}"#),
        (422, "rates?owner=a+b", r#"{"requests":1}"#),
        (422, "rates?owner=a", r#"{"requests":0}"#),
        (422, "rates?owner=a", "{}"),
    ] {
        teams.expect(status, "admin", &format!("PUT /v1/quotas/{target}"), body);
        teams.expect(403, "red", &format!("DELETE /v1/quotas/{target}"), "");
    }
    assert_eq!(
        teams.expect(200, "admin", "GET /v1/quotas", ""),
        json!({"storage": [], "rates": []})
    );
}

#[test]
fn the_keys_of_a_lease_do_not_reveal_it_to_other_owners() {
    let teams = Teams::start();
    wait_for_newest_rules(teams.0.address, "admin");
    teams.expect(201, "red", "POST /v1/leases", r#"{"ttl":"1h","id":7}"#);
    teams.expect(201, "red", "PUT /v1/keys/red/a?lease=7", "x");
    teams.expect(404, "blue", "DELETE /v1/leases/7", "");
    teams.expect(404, "blue", "POST /v3/lease/revoke", r#"{"ID":7}"#);
    teams.expect(200, "red", "GET /v1/keys/red/a", "");
}
