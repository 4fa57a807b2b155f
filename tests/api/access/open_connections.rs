//! A request on an open connection gets the verdict that it would get on a new one, in both APIs.

use etcd_proto::messages::{RangeRequest, RangeResponse};
use serde_json::{Value, json};
use settings::Config;
use testing::jwt::SIGNERS;

use crate::access::accounts::secure;
use crate::support::etcd::Http2;
use crate::support::http::{Connection, Server};
use crate::support::jwt::{binding, fixed_issuer, key_set, token};
use crate::support::process::wait;

struct Connections(Connection, Http2);

impl Connections {
    fn to(server: &Server) -> Self {
        Self(server.connect(), Http2::to(server.address))
    }

    /// The HTTP status, and gRPC's error.
    fn read(&mut self, token: &str) -> (u16, Option<String>) {
        let Self(rest, grpc) = self;
        let head = "GET /v1/keys/app/a HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer";
        rest.send(format!("{head} {token}\r\n\r\n").as_bytes());
        grpc.headers = vec![("token", token.to_owned())];
        let range = RangeRequest { key: "app/a".into(), ..RangeRequest::default() };
        let error = grpc.call::<RangeResponse>("KV/Range", &range).err();
        (rest.reply(false).expect("a response").status, error)
    }
}

#[test]
fn changed_accounts_apply_to_the_next_request() {
    let mut other_key = fixed_issuer();
    other_key["keys"] = key_set(&SIGNERS[1..2]).into();
    for (uses_jwt, change, body, status) in [
        (false, "DELETE /v1/auth/tokens/app", Value::Null, 401),
        (false, "POST /v1/auth/tokens/app/rotate", json!({"overlap": "0"}), 401),
        (false, "POST /v1/auth/tokens/app/rotate", json!({"overlap": "300ms"}), 401),
        (false, "PUT /v1/auth/roles/app", json!({"rights": [{"verbs": ["lease"]}]}), 403),
        (false, "PUT /v1/quotas/rates?owner=app", json!({"requests": 1}), 429),
        (true, "PUT /v1/auth/bindings/deploy", binding("job", "web"), 403),
        (true, "PUT /v1/auth/issuers/ci", other_key, 401),
    ] {
        let server = Server::start(Config::default());
        let admin = secure(&server);
        let [app, web] = ["app", "web"]
            .map(|name| admin.team(name, json!([{"verbs": ["read"], "prefix": name}])).1);
        admin.ok("PUT /v1/auth/issuers/ci", fixed_issuer());
        admin.ok("PUT /v1/auth/bindings/deploy", binding("job", "app"));
        admin.ok("PUT /v1/keys/app/a", json!(1));
        let token = if uses_jwt { token(json!({})) } else { app };
        let on_new = |token: &str| Connections::to(&server).read(token);

        let mut open = Connections::to(&server);
        for other in [&web, &"x".repeat(token.len())] {
            assert_eq!(open.read(&token), (200, None));
            assert_eq!(open.read(other), on_new(other), "another credential");
        }
        assert_eq!(open.read(&token), (200, None));
        admin.ok(change, body);
        let is_rejected =
            |verdict: &(u16, Option<String>)| verdict.0 == status && verdict.1.is_some();
        let expected = wait(change, || Some(on_new(&token)).filter(is_rejected));
        if status == 429 {
            // The quota admits a request every second.
            wait(change, || Some(open.read(&token)).filter(is_rejected));
        } else {
            assert_eq!(open.read(&token), expected, "{change}");
        }
    }
}
