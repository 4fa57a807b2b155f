//! The audit log of logins, and of what changes to the accounts grant and revoke.

use serde_json::{Value, json};

use crate::logs::audit::{ask, guarded, told};
use crate::support::jwt;
use crate::support::process::{Node, wait};

/// Sends requests that each write one line.
struct Audited<'a> {
    node: &'a Node,
    count: usize,
}

impl Audited<'_> {
    /// Returns these fields of the request's line.
    fn send(&mut self, token: &str, request: &str, body: Value, fields: &[&str]) -> Value {
        let target = request.split_once(' ').expect("a method");
        ask(self.node, token, target, &[], &body.to_string());
        self.count += 1;
        let lines = told(&self.node.dir.join("audit.json"), self.count);
        assert_eq!(lines.len(), self.count, "{request} writes one line");
        fields.iter().map(|field| lines[self.count - 1][field].clone()).collect()
    }
}

#[test]
fn logins_name_their_user_but_no_secret() {
    let cluster = guarded(1, "");
    let mut log = Audited { node: &cluster.nodes[0], count: 0 };
    log.send("admin", "POST /v1/auth/users", json!({"name": "ann", "password": "hunter2"}), &[]);
    let mut log_in = |path: &str, name: &str, password: &str| {
        let body = json!({"name": name, "password": password});
        log.send("app", &format!("POST {path}"), body, &["action", "user", "object", "outcome"])
    };
    let rest = "/v1/auth/login";
    let etcd = "/v3/auth/authenticate";
    let ann = "user \"ann\"";
    for path in [rest, etcd] {
        assert_eq!(log_in(path, "ann", "hunter2"), json!(["login", "ann", ann, "done"]));
        assert_eq!(log_in(path, "ann", "wrong"), json!(["login", "ann", ann, null]));
    }
    assert_eq!(log_in(etcd, "any", "app"), json!(["login", null, "token \"app\"", "done"]));
    let quoted = "x\",\"allowed\":true\u{1b}";
    assert_eq!(log_in(etcd, quoted, "wrong"), json!(["login", quoted, null, null]));
    let long = "\u{20ac}".repeat(1000);
    assert_eq!(log_in(etcd, &long, "wrong")[1], "\u{20ac}".repeat(42) + "...");
    // Each of these has another caller, so that its line is not counted as a repetition.
    let token = credentials::auth::new_token().expect("random numbers");
    for (caller, path, name, password) in [
        ("app", etcd, &*token, "wrong"),
        ("app", rest, "admin", "wrong"),
        ("admin", rest, "hunter2", "ann"),
    ] {
        let body = json!({"name": name, "password": password});
        let line = log.send(caller, &format!("POST {path}"), body, &["user", "allowed"]);
        assert_eq!(line, json!(["(a secret)", false]), "{name}");
    }
    let text = std::fs::read_to_string(log.node.dir.join("audit.json")).expect("the log");
    assert!(!text.contains("hunter2") && !text.contains(&token), "{text}");
}

#[test]
fn changes_list_what_they_grant_and_revoke_in_both_apis() {
    let cluster = guarded(1, "");
    let mut log = Audited { node: &cluster.nodes[0], count: 0 };
    let mut check = |request: &str, body: Value, granted: &[&str], revoked: &[&str]| {
        let listed = |list: &[&str]| if list.is_empty() { Value::Null } else { json!(list) };
        let line = log.send("admin", request, body, &["granted", "revoked"]);
        assert_eq!(line, json!([listed(granted), listed(revoked)]), "{request}");
    };
    let bank = json!({"verbs": ["read"], "prefix": "bank/"});
    let read_bank = "read on prefix \"bank/\"";
    let lease = "lease on this cluster";
    check("PUT /v1/auth/roles/shop", json!({"rights": [{"verbs": ["lease"]}]}), &[lease], &[]);
    check("PUT /v1/auth/roles/shop", json!({"rights": [bank]}), &[read_bank], &[lease]);
    check("PATCH /v1/auth/roles/shop", json!({"revoke": [bank]}), &[], &[read_bank]);
    check("PATCH /v1/auth/roles/missing", json!({"grant": [bank]}), &[], &[]);

    let grant = |kind: &str| json!({"name": "shop", "perm": {"permType": kind, "key": "YQ=="}});
    let read_a = "read on key \"a\"";
    let write_a = "write on key \"a\"";
    check("POST /v3/auth/role/grant", grant("READ"), &[read_a], &[]);
    check("POST /v3/auth/role/grant", grant("WRITE"), &[write_a], &[read_a]);

    let shop = "role \"shop\"";
    let root = "role \"root\"";
    check("POST /v1/auth/tokens", json!({"name": "ci", "roles": ["root"]}), &[root], &[]);
    let swap = json!({"grant": ["shop"], "revoke": ["root"]});
    check("PATCH /v1/auth/tokens/ci", swap, &[shop], &[root]);
    check("POST /v3/auth/user/add", json!({"name": "ann"}), &[], &[]);
    check("POST /v3/auth/user/grant", json!({"user": "ann", "role": "shop"}), &[shop], &[]);
    check("POST /v3/auth/user/delete", json!({"name": "ann"}), &[], &[shop]);
    check("POST /v3/auth/role/delete", json!({"role": "shop"}), &[], &[write_a]);
}

#[test]
fn an_unbound_jwt_is_identified_and_the_query_of_a_keys_url_is_not_logged() {
    let cluster = guarded(1, "");
    let node = &cluster.nodes[0];
    let mut log = Audited { node, count: 0 };
    log.send("admin", "PUT /v1/auth/issuers/ci", jwt::fixed_issuer(), &[]);
    let mut identity =
        |token: String| log.send(&token, "PUT /v1/keys/a", json!(1), &["iss", "sub"]);
    for subject in ["one", "two"] {
        assert_eq!(identity(jwt::token(json!({"sub": subject}))), json!([jwt::ISS, subject]));
    }
    assert_eq!(
        identity(testing::jwt::SIGNERS[1].token(&jwt::claims(json!({})))),
        json!([null, null])
    );

    let url = format!("{}/missing?key=hunter2", jwt::Issuer::start().url);
    let spec = json!({"iss": "a", "audience": "a", "keys_url": url});
    let granted = log.send("admin", "PUT /v1/auth/issuers/a", spec, &["granted"]).to_string();
    let get = |path| ask(node, "admin", ("GET", path), &[], "").text();
    let texts = wait("a failed fetch", || {
        let texts = [
            granted.clone(),
            get("/v1/cluster/health"),
            get("/v1/cluster/events"),
            node.log_tail(),
        ];
        let is_counted = get("/metrics").contains("\nmmapd_failing_issuers 1\n");
        (is_counted && texts.iter().all(|it| it.contains("/missing"))).then_some(texts)
    });
    assert!(!texts.concat().contains("hunter2"), "{texts:?}");
}

#[test]
fn allowed_and_denied_requests_name_their_author() {
    let cluster = guarded(1, "");
    let mut log = Audited { node: &cluster.nodes[0], count: 0 };
    let role = json!({"rights": [{"verbs": ["write"], "prefix": "shop/"}]});
    let mut binding = jwt::binding("job", "shop");
    binding["author_claim"] = "/name".into();
    log.send("admin", "PUT /v1/auth/roles/shop", role, &[]);
    log.send("admin", "PUT /v1/auth/issuers/ci", jwt::fixed_issuer(), &[]);
    assert_eq!(
        log.send("admin", "PUT /v1/auth/bindings/team", binding, &["author"]),
        json!([null])
    );
    let token = jwt::token(json!({"name": "ann"}));
    for (request, allowed) in [("PUT /v1/keys/shop/a", true), ("PUT /v1/keys/bank/a", false)] {
        let line = log.send(&token, request, json!(1), &["caller", "author", "allowed"]);
        assert_eq!(line, json!(["team", "team (ann)", allowed]));
    }
}
