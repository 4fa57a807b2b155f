//! A lock has one holder, whether its clients use REST or etcd's API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::{Client, HoldOptions, LockOptions};
use serde_json::{Value, json};
use settings::Config;

use crate::access::auth::ask;
use crate::support::http::Server;
use crate::support::process::wait_for_newest_rules;

const THEIRS: u64 = 0xa;
const OURS: u64 = 0xb;

fn start() -> Server {
    let server = Server::start(Config::default());
    wait_for_newest_rules(server.address, "");
    for lease in [THEIRS, OURS] {
        post(&server, "/v3/lease/grant", &json!({"ID": lease, "TTL": 3600}));
    }
    server
}

fn post(server: &Server, target: &str, body: &Value) -> (u16, String) {
    let reply = ask(server, "", "POST", target, &body.to_string());
    (reply.status, reply.text())
}

/// The ways in which etcd's clients ask for the lock `jobs`.
fn campaigns() -> [(&'static str, Value); 3] {
    let named = json!({"name": STANDARD.encode("jobs"), "lease": THEIRS});
    let key = STANDARD.encode("jobs/a");
    let recipe = json!({
        "compare": [{"key": key, "target": "CREATE", "create_revision": 0}],
        "success": [{"request_put": {"key": key, "lease": THEIRS}}],
    });
    [("/v3/lock/lock", named.clone()), ("/v3/election/campaign", named), ("/v3/kv/txn", recipe)]
}

#[test]
fn a_rest_client_waits_for_an_etcd_client_and_then_excludes_it() {
    for (target, campaign) in campaigns() {
        let server = start();
        assert_eq!(post(&server, target, &campaign).0, 200);
        for request in [json!({"lease": OURS}), json!({"lease": OURS, "wait": "1ms"})] {
            let (status, text) = post(&server, "/v1/locks/jobs", &request);
            assert!(status == 409 && text.contains("an etcd client holds"), "{target}: {text}");
        }
        let queued = json!({"lease": OURS, "wait": "1ms", "stay_queued": true});
        assert!(post(&server, "/v1/locks/jobs", &queued).1.contains("still-queued"));
        assert!(ask(&server, "", "GET", "/v1/locks/jobs", "").text().contains("an etcd client"));

        post(&server, "/v3/lock/unlock", &json!({"key": STANDARD.encode("jobs/a")}));
        assert_eq!(ask(&server, "", "GET", "/v1/locks/jobs", "").json()["holder"]["lease"], OURS);
        let (status, text) = post(&server, target, &campaign);
        assert!(status == 412 && text.contains("an mmapd client holds"), "{target}: {text}");
        let service = json!({"key": STANDARD.encode("jobs/a"), "lease": THEIRS});
        assert_eq!(post(&server, "/v3/kv/put", &service).0, 200);
        assert_eq!(ask(&server, "", "PUT", "/v1/keys/jobs/last", "1").status, 201);
    }
}

#[test]
fn with_the_option_an_etcd_client_queues_even_without_the_holders_key() {
    let server = start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let guard = runtime.block_on(async {
        let client = Client::new([format!("http://{}", server.address)]).unwrap();
        let mut options = HoldOptions::default();
        options.etcd = Some("ours".into());
        let guard = client.hold_with("jobs", &LockOptions::default(), &options).await.unwrap();
        client.delete(format!("jobs/{:x}", guard.lock().lease)).await.unwrap();
        guard
    });
    let [.., (target, recipe)] = campaigns();
    let (status, text) = post(&server, target, &recipe);
    assert!(status == 200 && text.contains(r#""succeeded":true"#), "{text}");
    runtime.block_on(guard.release()).unwrap();
}
