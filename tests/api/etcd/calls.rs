//! etcd's calls with one answer: what they share with REST, and what they refuse.
//! `tests/e2e/etcd/same_answers.py` compares their results with those of etcd.

use etcd_proto::messages::{
    AuthenticateRequest, AuthenticateResponse, HealthCheckRequest, HealthCheckResponse, PutRequest,
    PutResponse, ServingStatus, SnapshotRequest, SnapshotResponse,
};
use serde_json::{Value, json};
use settings::Config;

use crate::access::auth::ask;
use crate::access::revoked::access;
use crate::support::etcd::{Http2, gateway, message, number};
use crate::support::http::Server;
use crate::support::process::{Client, stays, wait};

pub(crate) fn call(server: &Server, path: &str, body: Value) -> Value {
    gateway(server.address, path, body).expect("it succeeds")
}

/// Returns the revision.
pub(crate) fn put(server: &Server, key: &str, value: &str) -> u64 {
    number(&call(server, "kv/put", json!({"key": key, "value": value}))["header"]["revision"])
}

fn rest(server: &Server, method: &str, target: &str, body: &Value) -> (u16, Value) {
    let reply = ask(server, "", method, target, &body.to_string());
    (reply.status, serde_json::from_slice(&reply.body).expect("JSON"))
}

#[test]
fn rest_shows_the_leases_of_etcd_exactly() {
    let server = Server::start(Config::default());
    let drawn = call(&server, "lease/grant", json!({"TTL": 600}));
    assert_eq!(drawn["header"]["revision"], "1", "as in an empty etcd");
    assert!((1000..1 << 53).contains(&number(&drawn["ID"])));
    let large = (1_u64 << 62) + 1;
    call(&server, "lease/grant", json!({"TTL": 600, "ID": large.to_string()}));
    call(&server, "kv/put", json!({"key": "a", "value": "1", "lease": large}));
    let lock = rest(&server, "POST", "/v1/locks/l", &json!({"lease": large})).1;
    let leases = server.json("/v1/leases")["leases"].take();
    assert_eq!(leases[0].get("id_text"), None);
    for (shown, name) in [
        (&server.json("/v1/keys")["items"][0], "lease"),
        (&server.json("/v1/history/a")["items"][0], "lease"),
        (&lock, "lease"),
        (&leases[1], "id"),
    ] {
        assert_eq!(
            [&shown[name], &shown[format!("{name}_text")]],
            [&json!(large), &json!(large.to_string())]
        );
    }
    let all = call(&server, "kv/range", json!({"key": "\0", "range_end": "\0"}));
    assert_eq!(all["count"], "1", "a lock of REST is no key");
    assert_eq!(server.ask("DELETE", &format!("/v1/leases/{large}")).status, 200);
    assert_eq!(call(&server, "lease/timetolive", json!({"ID": large}))["TTL"], "-1");
}

#[test]
fn rest_compares_ranges_and_keeps_parts() {
    let server = Server::start(Config::default());
    let txn = |body: Value| rest(&server, "POST", "/v1/txn", &body);
    let first = json!({
        "if": [{"prefix": "jobs/", "exists": false}],
        "then": [{"lease": {"ttl": "1h"}}, {"put": {"key": "jobs/1", "value": "a", "lease": "new"}}],
    });
    let lease = txn(first.clone()).1["results"][0]["lease"]["id"].take();
    assert_eq!(txn(first).1["succeeded"], false);
    let now = || {
        let item = server.json("/v1/keys")["items"][0].take();
        json!([item["value"], item["lease"]])
    };
    txn(json!({
        "if": [{"start": "j", "end": "k", "lease": {"eq": lease}}],
        "then": [{"put": {"key": "jobs/1", "value": "b", "keep_lifetime": true}}],
    }));
    assert_eq!(now(), json!(["b", lease]));
    for (status, step) in [
        (200, json!({"key": "jobs/1", "keep_value": true})),
        (404, json!({"key": "jobs/2", "keep_value": true})),
        (400, json!({"key": "jobs/1"})),
        (400, json!({"key": "jobs/1", "value": "c", "keep_value": true})),
        (400, json!({"key": "jobs/1", "value": "c", "ttl": "1s", "keep_lifetime": true})),
    ] {
        assert_eq!(txn(json!({"then": [{"put": step}]})).0, status, "{step}");
        assert_eq!(now(), json!(["b", null]));
    }
    let mut watch = server.connect();
    watch.send(
        b"GET /v1/watch?start=jobs/3&end=jobs/5 HTTP/1.1\r\nHost: x\r\nLast-Event-ID: 0\r\n\r\n",
    );
    let [.., within] = ["jobs/2", "jobs/5", "jobs/3"].map(|key| put(&server, key, ""));
    let events = String::from_utf8(watch.messages(2).body).expect("text");
    assert!(events.contains(&format!("id: {within}\nevent: change")), "{events}");
    assert_eq!(events.matches("event: change").count(), 1);
}

#[test]
fn history_stays_for_its_age_unless_it_is_dropped() {
    let server_with = |age_ms| {
        let mut config = Config::default();
        (config.storage.history, config.storage.history_age) =
            (1, std::time::Duration::from_millis(age_ms));
        let server = Server::start(config);
        (["1", "2", "3", "4", "5"].map(|value| put(&server, "a", value)), server)
    };
    let status =
        |server: &Server, at: u64| server.ask("GET", &format!("/v1/keys/a?revision={at}")).status;
    let ((at, long), (brief_at, brief)) = (server_with(3_600_000), server_with(300));
    wait("old changes go", || (status(&brief, brief_at[0]) == 410).then_some(()));
    stays(std::time::Duration::from_millis(300), "young ones stay", || status(&long, at[0]) == 200);

    let drop_before = |at: u64| long.ask("DELETE", &format!("/v1/history?before={at}")).status;
    assert_eq!([drop_before(at[4] + 9), long.ask("DELETE", "/v1/history").status], [422, 400]);
    assert_eq!(drop_before(at[1]), 200);
    assert_eq!([status(&long, at[0]), status(&long, at[1])], [410, 200]);
    call(&long, "kv/compaction", json!({"revision": at[4], "physical": true}));
    assert_eq!([status(&long, at[2]), status(&long, at[4])], [410, 200]);
}

#[test]
fn a_refusal_has_the_words_of_etcd_and_changes_nothing() {
    let mut config = Config::default();
    (config.limits.value, config.limits.list_items, config.etcd.answer_bytes) =
        (100_000, 1, 250_000);
    let server = Server::start(config);
    let [.., newest] = ["a", "b", "c"].map(|key| put(&server, key, &"x".repeat(100_000)));
    let write = json!({"request_put": {"key": "z"}});
    let all = json!({"key": "a", "range_end": "\0"});
    let deep = (0..32).fold(json!({}), |inner, _| json!({"success": [{"request_txn": inner}]}));
    let reads = vec![json!({"request_range": all}); 60];
    for (path, body, wanted) in [
        ("kv/put", json!({}), "400 3 etcdserver: key is not provided"),
        (
            "kv/put",
            json!({"key": 1}),
            "400 3 mmapd: the request is invalid: key: expected a base64",
        ),
        ("kv/put", json!({"key": "k".repeat(4097)}), "400 3 etcdserver: request is too large"),
        (
            "kv/put",
            json!({"key": "z", "value": "x".repeat(100_001)}),
            "400 3 etcdserver: request is",
        ),
        ("kv/put", json!({"key": "z", "lease": 9}), "404 5 etcdserver: requested lease not found"),
        ("kv/put", json!({"key": "z", "ignore_value": true}), "400 3 etcdserver: key not found"),
        ("kv/range", json!({"key": "a", "revision": 999}), "400 11 etcdserver: mvcc: required"),
        ("kv/range", all.clone(), "429 8 mmapd: the response is larger than etcd.answer_bytes"),
        ("kv/txn", json!({"success": [write, write]}), "400 3 etcdserver: duplicate key"),
        ("kv/txn", json!({"compare": vec![&all; 4097]}), "400 3 etcdserver: too many operations"),
        ("kv/txn", deep, "400 3 etcdserver: too many operations"),
        (
            "kv/txn",
            json!({"success": [write, {"request_txn": {"success": reads}}]}),
            "412 9 mmapd: a",
        ),
        ("lease/grant", json!({"TTL": i64::MAX}), "400 11 etcdserver: too large lease TTL"),
        ("watch", json!([]), "400 3 mmapd: the request is invalid: expected an object"),
        ("cluster/member/remove", json!({"ID": 9}), "404 5 etcdserver: member not found"),
        (
            "cluster/member/add",
            json!({"peerURLs": ["x\r\ny"]}),
            "400 3 etcdserver: given member URLs",
        ),
        ("auth/authenticate", json!({}), "412 9 etcdserver: authentication is not enabled"),
        ("maintenance/downgrade", json!({}), "501 12 mmapd: this call is not supported"),
    ] {
        let refusal = gateway(server.address, path, body).expect_err(wanted);
        assert!(refusal.starts_with(wanted), "{refusal} instead of {wanted}");
    }
    let page = call(&server, "kv/range", json!({"key": "a", "range_end": "\0", "limit": 2}));
    assert_eq!(
        json!([page["kvs"][1]["key"], page["more"], page["count"]]),
        json!(["b", true, "3"])
    );
    assert_eq!(number(&page["header"]["revision"]), newest);
}

#[test]
fn an_alarm_stops_all_writes_that_grow() {
    let server = Server::start(Config::default());
    let alarm = |action| {
        call(
            &server,
            "maintenance/alarm",
            json!({"action": action, "memberID": 1, "alarm": "NOSPACE"}),
        )["alarms"]
            .take()
    };
    assert_eq!(alarm("ACTIVATE"), alarm("GET"));
    let refused = gateway(server.address, "kv/put", json!({"key": "a"}));
    assert_eq!(refused, Err("429 8 etcdserver: mvcc: database space exceeded".into()));
    assert_eq!(
        [rest(&server, "PUT", "/v1/keys/a", &json!(1)).0, server.ask("GET", "/health").status],
        [507, 503]
    );
    assert_eq!(alarm("DEACTIVATE"), json!([{"memberID": "1", "alarm": "NOSPACE"}]));
    assert_eq!(alarm("GET"), Value::Null);
    put(&server, "a", "1");
}

#[test]
fn the_password_is_a_token() {
    let server = Server::with_access(Config::default(), access(""));
    let mut grpc = Http2::to(server.address);
    let write = |grpc: &Http2| {
        grpc.call::<PutResponse>("KV/Put", &message::<PutRequest>(json!({"key": "a"})))
    };
    assert_eq!(write(&grpc), Err("3 etcdserver: user name is empty".into()));
    wait("the health needs no token", || {
        let health = grpc.call("grpc.health.v1.Health/Check", &HealthCheckRequest::default());
        (health == Ok(HealthCheckResponse { status: ServingStatus::Serving })).then_some(())
    });
    assert_eq!(server.json("/version")["etcdcluster"], "3.5.0");

    grpc.headers = vec![("token", "expired".into())];
    let log_in = |password: &str| {
        let request = AuthenticateRequest { name: "any".into(), password: password.into() };
        grpc.call::<AuthenticateResponse>("Auth/Authenticate", &request)
    };
    assert!(log_in("wrong").expect_err("it is").starts_with("3 etcdserver: authentication failed"));
    let token = log_in("guest-token\r\n").expect("it is known").token;
    grpc.headers = vec![("token", token.clone())];
    write(&grpc).expect("it may");
    let reply = Client::to(server.address).ask(
        "POST",
        "/v3beta/kv/range",
        &[("Authorization", &token)],
        br#"{"key":"YQ=="}"#,
    );
    assert_eq!(reply.expect("an answer").json()["count"], "1");
}

#[test]
fn all_of_it_can_be_turned_off() {
    let mut config = Config::default();
    config.etcd.enabled = false;
    let server = Server::start(config);
    assert_eq!(
        [server.ask("POST", "/v3/kv/range").status, server.ask("GET", "/version").status],
        [404; 2]
    );
    let http2 = Http2::to(server.address);
    assert!(http2.open("GET", "/livez").and_then(|mut it| it.head().map(drop)).is_err());
}

#[test]
fn the_version_is_a_setting_and_responses_have_the_fields_of_3_6() {
    let mut config = Config::default();
    (config.etcd.version, config.storage.quota) = ("3.7.2".into(), 1 << 30);
    let server = Server::start(config);
    assert_eq!(server.json("/version"), json!({"etcdserver": "3.7.2", "etcdcluster": "3.7.0"}));
    let status = call(&server, "maintenance/status", json!({}));
    let fields =
        ["version", "storageVersion", "dbSizeQuota", "downgradeInfo"].map(|it| &status[it]);
    assert_eq!(json!(fields), json!(["3.7.2", "3.7.0", "1073741824", {}]));
    let [old, new] = ["1", "2"].map(|value| put(&server, "a", value));
    for (revision, hashed) in [(old, old), (0, new)] {
        let hash = call(&server, "maintenance/hashkv", json!({"revision": revision}));
        assert_eq!(number(&hash["hash_revision"]), hashed);
    }
    let grpc = Http2::to(server.address);
    let mut snapshot = grpc.begin("Maintenance/Snapshot", &SnapshotRequest {}).expect("a call");
    assert_eq!(snapshot.next::<SnapshotResponse>().expect("a piece").version, "3.5.0");
}
