//! Who may list members and alarms through etcd's API, and how the gateway reports a denied stream.

use serde_json::json;
use settings::Config;

use crate::access::accounts::{Caller, secure};
use crate::access::auth::guarded;
use crate::support::http::Server;

const LISTS: [&str; 2] = ["POST /v3/cluster/member/list", "POST /v3/maintenance/alarm"];

#[test]
fn every_authenticated_caller_lists_members_and_alarms() {
    let server = Server::start(Config::default());
    let admin = secure(&server);
    admin.ok("POST /v1/auth/users", json!({"name": "ann", "password": "right"}));
    let with_file = guarded();
    let callers = [
        admin.log_in("ann", "right"),
        admin.team("app", json!([])),
        Caller(&with_file, "nobody-token".into()),
    ];
    for caller in callers {
        assert_eq!(caller.ok(LISTS[0], json!({}))["members"][0]["ID"], "1");
        caller.ok(LISTS[1], json!({}));
        let raise = json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 1});
        assert_eq!(caller.send(LISTS[1], &raise).0, 403);
        assert_eq!(caller.send("POST /v3/maintenance/status", &json!({})).0, 403);
    }
    // The tokens file lets anonymous callers read some keys, which is not enough.
    for server in [&server, &with_file] {
        for request in LISTS {
            let (status, _) = Caller(server, String::new()).send(request, &json!({}));
            assert_eq!(status, 401, "{request}");
        }
    }
}

#[test]
fn a_denied_gateway_stream_has_an_error_status() {
    let server = guarded();
    let nobody = Caller(&server, "nobody-token".into());
    for (request, body) in [
        ("POST /v3/maintenance/snapshot", json!({})),
        ("POST /v3/election/observe", json!({"name": "YQ=="})),
        ("POST /v3/lease/keepalive", json!({"ID": 1})),
    ] {
        let (status, error) = nobody.send(request, &body);
        assert_eq!(status, 403, "{request}");
        assert_eq!(error["error"], "etcdserver: permission denied", "{request}");
    }
}

#[test]
fn observing_an_election_without_a_leader_gets_its_status_at_once() {
    let server = Server::start(Config::default());
    let body = json!({"name": "YQ=="}).to_string();
    let head = "POST /v3/election/observe HTTP/1.1\r\nHost: x\r\nContent-Length";
    let mut observer = server.connect();
    observer.send(format!("{head}: {}\r\n\r\n{body}", body.len()).as_bytes());
    assert_eq!(observer.messages(0).status, 200);
    let anyone = Caller(&server, String::new());
    anyone.ok("POST /v3/lease/grant", json!({"ID": 7, "TTL": 60}));
    anyone.ok("POST /v3/election/campaign", json!({"name": "YQ==", "lease": 7, "value": "bWU="}));
    observer.chunks_until("bWU=");
}
