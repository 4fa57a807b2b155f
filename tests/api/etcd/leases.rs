//! Users from etcd's API share their leases, but need permission on what is attached to one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use settings::Config;

use crate::access::auth::ask;
use crate::support::http::Server;

struct User<'a> {
    server: &'a Server,
    token: String,
}

impl User<'_> {
    fn send(&self, method: &str, target: &str, body: Value) -> (u16, String) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = ask(self.server, &self.token, method, target, &body);
        (reply.status, String::from_utf8(reply.body).expect("text"))
    }

    #[track_caller]
    fn ok(&self, target: &str, body: Value) -> Value {
        let (status, text) = self.send("POST", target, body);
        assert!(status < 300, "{target}: {text}");
        serde_json::from_str(&text).expect("JSON")
    }

    /// The ways to use a lease that work for this user. Attaches `key`, and revokes last.
    fn uses(&self, lease: u64, key: &str) -> Vec<&'static str> {
        let put = json!({"key": STANDARD.encode(key), "lease": lease});
        let unused_branch =
            json!({"failure": [{"request_txn": {"success": [{"request_put": put}]}}]});
        let calls = [
            ("list", "lease/leases", json!({}), format!(r#""{lease}""#)),
            ("ttl", "lease/timetolive", json!({"ID": lease}), "grantedTTL".into()),
            ("keys", "lease/timetolive", json!({"ID": lease, "keys": true}), "grantedTTL".into()),
            ("renew", "lease/keepalive", json!({"ID": lease}), r#""TTL":"3600""#.into()),
            ("txn", "kv/txn", unused_branch, "header".into()),
            ("put", "kv/put", put, "header".into()),
            ("revoke", "lease/revoke", json!({"ID": lease}), "header".into()),
        ];
        let works = |(name, path, body, success): (_, &str, Value, String)| {
            let (status, text) = self.send("POST", &format!("/v3/{path}"), body);
            assert!(matches!(status, 200 | 403 | 404), "{path}: {status} {text}");
            (status == 200 && text.contains(&success)).then_some(name)
        };
        calls.into_iter().filter_map(works).collect()
    }

    fn grant(&self, lease: u64, keys: &[&str]) {
        self.ok("/v3/lease/grant", json!({"ID": lease, "TTL": 3600}));
        for key in keys {
            self.ok("/v3/kv/put", json!({"key": STANDARD.encode(key), "lease": lease}));
        }
    }
}

const EVERYTHING: [&str; 7] = ["list", "ttl", "keys", "renew", "txn", "put", "revoke"];

#[test]
fn a_call_on_a_lease_needs_permission_on_its_keys_and_locks() {
    let server = Server::start(Config::default());
    let anyone = User { server: &server, token: String::new() };
    let permissions = [
        ("db", "READWRITE", "a/"),
        ("db", "READWRITE", "db/"),
        ("shop", "READWRITE", "a/"),
        ("shop", "READWRITE", "shop/"),
        ("shop", "READ", "db/public/"),
    ];
    for name in ["root", "db", "shop"] {
        anyone.ok("/v3/auth/user/add", json!({"name": name, "password": "p"}));
        anyone.ok("/v3/auth/role/add", json!({"name": name}));
        anyone.ok("/v3/auth/user/grant", json!({"user": name, "role": name}));
    }
    for (name, kind, prefix) in permissions {
        let end = format!("{}0", prefix.trim_end_matches('/'));
        let perm = json!({"permType": kind, "key": STANDARD.encode(prefix), "range_end": STANDARD.encode(end)});
        anyone.ok("/v3/auth/role/grant", json!({"name": name, "perm": perm}));
    }
    anyone.grant(1, &["db/old"]);
    anyone.ok("/v3/auth/enable", json!({}));
    let with = |response: Value| User {
        server: &server,
        token: response["token"].as_str().expect("a token").into(),
    };
    let [root, db, shop] = ["root", "db", "shop"].map(|name| {
        with(anyone.ok("/v3/auth/authenticate", json!({"name": name, "password": "p"})))
    });

    // The forbidden key follows permitted ones.
    db.grant(2, &["a/1", "a/2", "db/leader"]);
    assert_eq!(shop.uses(2, "shop/x"), ["ttl"]);
    let (status, text) = shop.send("POST", "/v1/leases/2/keepalive", Value::Null);
    assert!(status == 403 && !text.contains("leader"), "{text}");
    assert_eq!(shop.send("PUT", "/v1/keys/shop/x?lease=2", json!(1)).0, 403);
    assert_eq!(shop.send("GET", "/v1/leases/2?keys=true", Value::Null).0, 403);
    assert_eq!(db.uses(2, "db/x"), EVERYTHING);

    db.grant(3, &["db/public/leader"]);
    assert_eq!(shop.uses(3, "shop/x"), ["list", "ttl", "keys"]);
    assert_eq!(root.uses(3, "x"), EVERYTHING);

    root.grant(4, &["a/1"]);
    assert_eq!(shop.uses(4, "shop/x"), EVERYTHING);

    root.grant(5, &[]);
    root.ok("/v1/locks/migration", json!({"lease": 5}));
    assert_eq!(shop.uses(5, "shop/x"), ["ttl"]);

    // A stream renews the leases before the one that ends it.
    shop.grant(8, &[]);
    let renewals = r#"{"ID":8}{"ID":8}{"ID":5}"#;
    let reply = ask(&server, &shop.token, "POST", "/v3/lease/keepalive", renewals);
    let text = String::from_utf8(reply.body).expect("text");
    assert_eq!(text.matches(r#""TTL":"3600""#).count(), 2, "{text}");
    assert!(text.contains("permission denied"), "{text}");

    // A page skips the hidden leases.
    shop.grant(6, &[]);
    shop.grant(7, &[]);
    let (_, page) = shop.send("GET", "/v1/leases?after=1&limit=1", Value::Null);
    let page: Value = serde_json::from_str(&page).expect("JSON");
    assert_eq!((&page["leases"][0]["id"], &page["next"]), (&json!(6), &json!(6)));

    // A team with an owner of its own sees none of them.
    root.send(
        "PUT",
        "/v1/auth/roles/team",
        json!({"rights": [{"verbs": ["read", "write", "lease"]}]}),
    );
    let team = with(root.ok("/v1/auth/tokens", json!({"name": "team", "roles": ["team"]})));
    assert_eq!(team.uses(6, "x"), ["txn"]);

    // A lease without an owner has no such rule. Only its revocation needs the keys.
    assert_eq!(shop.uses(1, "shop/x"), EVERYTHING[..6]);
}
