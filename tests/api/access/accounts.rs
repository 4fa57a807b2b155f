//! Replicated users, roles and tokens on one node.

use std::time::Duration;

use serde_json::{Value, json};
use settings::Config;
use testing::Rng;

use crate::access::auth::{ask, guarded};
use crate::support::http::{Connection, Server};
use crate::support::jwt;
use crate::support::process::{poll_steadily, wait};
use crate::support::timing::{if_within, repeat_if_too_slow};

/// A caller of the REST API and of etcd's gateway.
pub(crate) struct Caller<'a>(pub(crate) &'a Server, pub(crate) String);

impl Caller<'_> {
    /// `line` is the method and the target.
    pub(crate) fn send(&self, line: &str, body: &Value) -> (u16, Value) {
        let (method, target) = line.split_once(' ').expect("two words");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = ask(self.0, &self.1, method, target, &body);
        (reply.status, serde_json::from_slice(&reply.body).unwrap_or_default())
    }

    pub(crate) fn status(&self, line: &str) -> u16 {
        self.send(line, &Value::Null).0
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str, body: Value) -> Value {
        let (status, response) = self.send(line, &body);
        assert!(status < 300, "{line}: {response}");
        response
    }

    pub(crate) fn with(&self, issued: &Value) -> Self {
        Self(self.0, issued["token"].as_str().expect("a token").into())
    }

    /// Creates a role and a token with the same name.
    pub(crate) fn team(&self, name: &str, rights: Value) -> Self {
        self.ok(&format!("PUT /v1/auth/roles/{name}"), json!({"rights": rights}));
        self.with(&self.ok("POST /v1/auth/tokens", json!({"name": name, "roles": [name]})))
    }

    pub(crate) fn log_in(&self, name: &str, password: &str) -> Self {
        self.with(&self.ok("POST /v1/auth/login", json!({"name": name, "password": password})))
    }

    /// All listings, without the times of last use.
    pub(crate) fn accounts(&self) -> [Value; 6] {
        ["", "/roles", "/users", "/tokens", "/issuers", "/bindings"].map(|path| {
            let mut listing = self.ok(&format!("GET /v1/auth{path}"), Value::Null);
            let fields = listing.as_object_mut().expect("an object").values_mut();
            for record in fields.filter_map(Value::as_array_mut).flatten() {
                record["last_used_at"].take();
            }
            listing
        })
    }
}

/// Enables authentication, and returns the only administrator.
pub(crate) fn secure(server: &Server) -> Caller<'_> {
    let anyone = Caller(server, String::new());
    assert_eq!(anyone.send("PUT /v1/auth", &json!({"enabled": true})).0, 422);
    let issued = anyone.ok("POST /v1/auth/tokens", json!({"name": "admin", "roles": ["root"]}));
    anyone.ok("PUT /v1/auth", json!({"enabled": true}));
    assert_eq!(anyone.status("GET /v1/keys"), 401);
    anyone.with(&issued)
}

/// Starts a watch of `app/`.
pub(crate) fn watch(server: &Server, token: &str) -> Connection {
    let mut connection = server.connect();
    let head = "GET /v1/watch?prefix=app/ HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer";
    connection.send(format!("{head} {token}\r\n\r\n").as_bytes());
    assert_eq!(connection.messages(1).status, 200);
    connection
}

#[test]
fn invalid_changes_are_rejected_and_change_nothing() {
    let server = Server::start(Config::default());
    let admin = secure(&server);
    admin.team("app", json!([{"verbs": ["read"], "prefix": "app/"}]));
    let before = admin.accounts();
    let role = |right| ("PUT /v1/auth/roles/app", json!({"rights": [right]}));
    let token = |body| ("POST /v1/auth/tokens", body);
    let user = |password: &str| ("POST /v1/auth/users", json!({"name": "a", "password": password}));
    for ((line, body), status, why) in [
        (role(json!({"verbs": ["read"], "prefx": "a"})), 400, "unknown field"),
        (role(json!({"verbs": ["peer"]})), 400, "one or more of"),
        (role(json!({"verbs": []})), 400, "one or more of"),
        (role(json!({"verbs": ["backup"], "prefix": "a"})), 400, "whole cluster"),
        (role(json!({"verbs": ["read"], "key": "a", "prefix": "a"})), 400, "only one"),
        (role(json!({"verbs": ["read"], "start": "b", "end": "a"})), 400, "greater"),
        (("PUT /v1/auth/roles/root", json!({"rights": []})), 400, "all permissions"),
        (("PUT /v1/auth/roles/%ff", json!({"rights": []})), 400, "UTF-8"),
        (("PATCH /v1/auth/roles/app", json!({"revoke": [{"verbs": ["read"]}]})), 404, "no such"),
        (token(json!({"name": "app"})), 409, "already exists"),
        (token(json!({"name": ""})), 400, "empty"),
        (token(json!({"name": "a\n"})), 400, "control"),
        (token(json!({"name": "a".repeat(129)})), 400, "longer"),
        (token(json!({"name": admin.1})), 400, "secret"),
        (token(json!({"name": "a", "roles": [admin.1]})), 404, "does not exist"),
        (user(""), 400, "72 bytes"),
        (user(&"x".repeat(73)), 400, "72 bytes"),
        (("PATCH /v1/auth/tokens/app", json!({"revoke": ["app"], "grant": ["b"]})), 404, "role"),
        (("PATCH /v1/auth/tokens/app", json!({"password": "x"})), 400, "no password"),
        (("PATCH /v1/auth/tokens/admin", json!({"revoke": ["root"]})), 422, "no administrator"),
        (("DELETE /v1/auth/tokens/admin", Value::Null), 422, "no administrator"),
    ] {
        let (got, problem) = admin.send(line, &body);
        let text = problem.to_string();
        assert!(got == status && text.contains(why) && !text.contains(&admin.1), "{line}: {text}");
    }
    assert_eq!(admin.accounts(), before);
}

#[test]
fn a_watch_ends_before_the_first_change_after_its_revocation() {
    let server = Server::start(Config::default());
    let anonymous = watch(&server, "ignored");
    let admin = secure(&server);
    let [one, two] = ["one", "two"]
        .map(|name| watch(&server, &admin.team(name, json!([{"verbs": ["read"]}])).1));
    admin.ok("DELETE /v1/auth/tokens/one", Value::Null);
    admin.ok("DELETE /v1/auth/roles/two", Value::Null);
    admin.ok("PUT /v1/keys/app/later", json!(1));
    for mut connection in [anonymous, one, two] {
        let rest = connection.rest_of_chunks();
        assert!(rest.contains("event: denied") && !rest.contains("later"), "{rest}");
    }
}

#[test]
fn adjacent_ranges_add_up_and_gaps_do_not() {
    let server = guarded();
    let ranges = [("a", "c"), ("c", "e"), ("f", "h")]
        .map(|(start, end)| json!({"verbs": ["read"], "start": start, "end": end}));
    let team = Caller(&server, "admin-token".into()).team("team", json!(ranges));
    assert_eq!(team.ok("GET /v1/whoami", Value::Null)["rights"], json!(ranges));
    for (range, status) in
        [("b&end=e", 200), ("b&end=e0", 403), ("b&end=g", 403), ("0&end=b", 403), ("f", 403)]
    {
        assert_eq!(team.status(&format!("GET /v1/keys?start={range}")), status, "{range}");
    }
}

#[test]
fn the_backup_permission_allows_nothing_else_and_a_backup_holds_no_credentials() {
    let server = guarded();
    let admin = Caller(&server, "admin-token".into());
    let nightly = admin.team("nightly", json!([{"verbs": ["backup"]}]));
    admin.ok("POST /v1/auth/users", json!({"name": "alice", "password": "correct horse"}));
    let alice = admin.log_in("alice", "correct horse");
    let backup = ask(&server, &nightly.1, "GET", "/v1/backup", "");
    let text = String::from_utf8_lossy(&backup.body);
    assert!(![&*nightly.1, &alice.1, "correct horse"].iter().any(|it| text.contains(it)));
    let hash = &text[text.find("$2b$10$").expect("the password's hash")..][..60];
    assert_eq!(Caller(&server, hash.into()).status("GET /v1/whoami"), 401);
    assert_eq!(nightly.send("POST /v3/maintenance/snapshot", &json!({})).0, 200);
    for line in [
        "GET /v1/keys/a",
        "PUT /v1/keys/a",
        "GET /v1/status",
        "GET /v1/leases",
        "GET /v1/auth/tokens",
        "POST /v1/admin/compact",
    ] {
        assert_eq!(nightly.status(line), 403, "{line}");
    }
    assert_eq!(alice.status("GET /v1/backup"), 403);
    // Neither API overrides the tokens file.
    assert_eq!(admin.send("PUT /v1/auth", &json!({"enabled": false})).0, 422);
    assert_eq!(admin.send("POST /v3/auth/disable", &json!({})).0, 412);
}

#[test]
fn a_login_lasts_while_it_is_used() {
    repeat_if_too_slow(Duration::from_secs(3), |ttl| {
        let mut config = Config::default();
        config.auth.login_ttl = ttl;
        let server = Server::start(config);
        let admin = secure(&server);
        admin.ok("POST /v1/auth/users", json!({"name": "ann", "password": "secret"}));
        let idle = admin.log_in("ann", "secret");
        let busy = if_within(ttl / 3, || admin.log_in("ann", "secret"))?;
        poll_steadily(ttl + ttl / 10, ttl / 3, || assert_eq!(busy.status("GET /v1/whoami"), 200))?;
        assert_eq!(idle.status("GET /v1/whoami"), 401);
        Some(())
    });
}

#[test]
fn a_token_expires_and_a_login_ends_with_its_password() {
    let server = Server::start(Config::default());
    let admin = secure(&server);
    let password = "x".repeat(72);
    admin.ok("POST /v1/auth/users", json!({"name": "a/b c", "password": password}));
    let short = admin.with(&admin.ok("POST /v1/auth/tokens", json!({"name": "short", "ttl": 1})));
    wait("the token expires", || (short.status("GET /v1/whoami") == 401).then_some(()));

    for (name, wrong) in [("a/b c", &*format!("{password}y")), ("nobody", &password)] {
        assert_eq!(
            admin.send("POST /v1/auth/login", &json!({"name": name, "password": wrong})).0,
            401
        );
    }
    let fresh = admin.log_in("a/b c", &password);
    admin.ok("PATCH /v1/auth/users/a%2Fb%20c", json!({"password": "new"}));
    assert_eq!(fresh.status("GET /v1/whoami"), 401);
    assert_eq!(admin.log_in("any name", &admin.1).1, admin.1);
}

/// One of all the calls for accounts, with random names.
fn random_call(rng: &mut Rng) -> (String, Value) {
    let names = ["red", "blue", "root", "admin", "new", "ci", "job"];
    let kinds = ["roles", "users", "tokens", "issuers", "bindings"];
    let (name, role) = (*pick(rng, &names), *pick(rng, &names));
    let rights = json!([{"verbs": ["read", "write", "operate"]}]);
    let rest = [
        ("PUT /v1/auth".to_owned(), json!({"enabled": false})),
        ("POST /v1/auth/tokens".into(), json!({"name": name, "roles": [role]})),
        ("POST /v1/auth/users".into(), json!({"name": name, "password": "p", "roles": [role]})),
        (format!("PUT /v1/auth/roles/{role}"), json!({"rights": rights})),
        (format!("PATCH /v1/auth/roles/{role}"), json!({"grant": rights})),
        (format!("PATCH /v1/auth/tokens/{name}"), json!({"grant": [role], "owner": role})),
        (format!("PATCH /v1/auth/users/{name}"), json!({"grant": [role], "password": "p"})),
        (format!("POST /v1/auth/tokens/{name}/rotate"), Value::Null),
        (format!("POST /v1/auth/tokens/{name}/extend"), json!({"ttl": "1h"})),
        (format!("PUT /v1/auth/issuers/{name}"), jwt::fixed_issuer()),
        (format!("PUT /v1/auth/bindings/{name}"), jwt::binding(name, role)),
        (format!("DELETE /v1/auth/{}/{name}", pick(rng, &kinds)), Value::Null),
        (format!("GET /v1/auth/{}", pick(rng, &kinds)), Value::Null),
    ];
    let perm = json!({"permType": "READWRITE", "key": "AA==", "range_end": "AA=="});
    let fields = json!({"name": name, "user": name, "role": role, "password": "p", "perm": perm});
    let etcd = "enable disable user/add user/get user/list user/delete user/changepw user/grant \
                user/revoke role/add role/get role/list role/delete role/grant role/revoke";
    let etcd = etcd.split(' ').map(|call| (format!("POST /v3/auth/{call}"), fields.clone()));
    pick(rng, &etcd.chain(rest).collect::<Vec<_>>()).clone()
}

fn pick<'a, T>(rng: &mut Rng, all: &'a [T]) -> &'a T {
    &all[rng.index(all.len())]
}

#[test]
fn random_calls_of_two_teams_gain_no_permission_and_reveal_no_secret() {
    let server = Server::start(Config::default());
    let admin = secure(&server);
    let rights = |prefix| json!([{"verbs": ["read", "write", "lock", "lease"], "prefix": prefix}]);
    let (red, blue) = (admin.team("red", rights("red/")), admin.team("blue", rights("blue/")));
    admin.ok("POST /v3/auth/user/add", json!({"name": "blue", "password": "correct horse"}));
    admin.ok("POST /v3/auth/user/grant", json!({"user": "blue", "role": "blue"}));
    let user = admin.log_in("blue", "correct horse");
    let operator = admin.team("operator", json!([{"verbs": ["operate", "observe", "backup"]}]));
    admin.ok("PUT /v1/auth/issuers/ci", jwt::fixed_issuer());
    let [job, robot] = [("job", "red"), ("robot", "operator")].map(|(name, role)| {
        admin.ok(&format!("PUT /v1/auth/bindings/{name}"), jwt::binding(name, role));
        Caller(&server, jwt::token(json!({"sub": name})))
    });
    let callers = [
        ("red", &red),
        ("red", &job),
        ("operator", &robot),
        ("blue", &blue),
        ("blue", &user),
        ("operator", &operator),
    ];
    let (before, mut rng) = (admin.accounts(), Rng::new(53));
    for _ in 0..1000 {
        let ((team, caller), (line, body)) = (*pick(&mut rng, &callers), random_call(&mut rng));
        let (status, response) = caller.send(&line, &body);
        let is_read = line.starts_with("GET") || line.ends_with("/get") || line.ends_with("/list");
        let is_own = line.ends_with("user/get") && body["name"] == "blue"
            || line.ends_with("role/get") && body["role"] == "blue";
        let may = is_read && team == "operator" || is_own && caller.1 == user.1;
        assert_eq!(status != 403, may, "{team}: {line} {body}: {response}");
        let text = response.to_string();
        assert!(
            !["mmapd_", "horse", "$2b$", "sha256"].iter().any(|it| text.contains(it)),
            "{text}"
        );
        let prefix = *pick(&mut rng, &["red", "blue"]);
        assert_eq!(caller.status(&format!("GET /v1/keys?prefix={prefix}/")) == 200, prefix == team);
    }
    assert_eq!(admin.accounts(), before);
    red.ok("POST /v1/leases", json!({"id": 7, "ttl": "1h"}));
    assert_eq!(
        [&red, &blue, &user, &job].map(|it| it.status("GET /v1/leases/7")),
        [200, 404, 404, 404]
    );
}
