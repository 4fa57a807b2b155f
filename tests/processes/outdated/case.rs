//! One request with a key, a lease, a lock and accounts of its own, so that all requests can run at
//! once and the effect of each can be told apart.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde_json::{Value, json};

use super::scene::{Caller, Outdated, Scene};
use crate::access::accounts::{ask, ok};
use crate::harness::routes::{Field, Input, Target, grpc_body};
use crate::support::etcd::{Exchange, Http2};
use crate::support::jwt;

/// The value of each key before and after the follower became outdated, and what requests write.
pub(super) const OLD: &str = "the old value";
pub(super) const NEW: &str = "the new value";
const WRITTEN: &str = "written";

const FIRST_LEASE: usize = 1_000_000;

/// No member has this id.
const NO_MEMBER: usize = 99;

/// Static content and the status of the node itself, which need no state.
const STATELESS: [&str; 16] = [
    "/ui",
    "/ui/{file}",
    "/openapi.json",
    "/v1/openapi-app.json",
    "/v1/openapi.json",
    "/",
    "/status",
    "/v1/status",
    "/v1/cluster/roster",
    "/v1/cluster/succession",
    "/metrics",
    "/readyz",
    "/livez",
    "/health",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.v1.Health/Check",
];

/// Status and maintenance of a single node. If it has accounts, they decide: see "Revoke access" in
/// docs/security.md.
const LOCAL: [&str; 22] = [
    "/v1/admin/",
    "/v1/auth",
    "/v1/whoami",
    "/v1/backups",
    "/v1/backups/archives",
    "/v1/backups/node",
    "/v1/cluster",
    "/v1/cluster/status",
    "/v1/cluster/health",
    "/v1/cluster/health/node",
    "/v1/cluster/leader",
    "/v1/cluster/load",
    "/v1/cluster/top",
    "/v1/cluster/found",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/grpc.reflection.",
    "/v1/watch",
    "/etcdserverpb.Watch/Watch",
];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Outcome {
    /// The HTTP status, or 1000 plus the gRPC code.
    status: u16,
    pub(super) has_new_value: bool,
    has_old_value: bool,
}

impl Outcome {
    pub(super) fn is_success(&self) -> bool {
        matches!(self.status, 200..300 | 1000)
    }

    pub(super) fn is_error(&self) -> bool {
        !self.is_success() && !self.has_new_value && !matches!(self.status, 504 | 1004)
    }

    /// etcd rejects a call without credentials as an invalid argument.
    pub(super) fn is_denial(&self) -> bool {
        matches!(self.status, 401 | 403 | 1003 | 1007 | 1016)
    }

    pub(super) fn is_unavailable(&self) -> bool {
        matches!(self.status, 503 | 1014) && !self.has_new_value
    }
}

pub(super) struct Case<'a> {
    pub(super) target: &'a Target,
    caller: Caller,
    /// It asks for a stale read.
    is_local: bool,
    /// The name of its role, user and token.
    name: String,
    /// Also the name of its lock.
    key: String,
    lease: usize,
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target { method, path, .. } = self.target;
        write!(
            f,
            "{method} {path} by {}{}",
            self.caller.name,
            if self.is_local { ", stale" } else { "" }
        )
    }
}

impl<'a> Case<'a> {
    pub(super) fn new(number: usize, target: &'a Target, caller: &Caller, is_local: bool) -> Self {
        let name = format!("case{number:04}");
        let key = format!("app/{name}");
        Self { target, caller: caller.clone(), is_local, name, key, lease: FIRST_LEASE + number }
    }

    pub(super) fn can_be_local(target: &Target) -> bool {
        match &target.input {
            Input::Rest(parameters) => parameters.iter().any(|name| name == "consistency"),
            Input::Grpc(name, _) => name.ends_with(".RangeRequest"),
        }
    }

    /// Whether the manual allows a response from the node's own state.
    pub(super) fn may_be_outdated(&self, node: Outdated) -> bool {
        let Target { method, path, .. } = self.target;
        let is_local_route = |name: &&str| {
            let is_group = name.ends_with(['/', '.']);
            is_group && path.starts_with(name)
                || path == name
                    && (method != "PUT" && path != "/v1/cluster/leader" || method == "GET")
        };
        // A node runs one of these at a time, and a snapshot aborts it.
        let is_maintenance = self.mentions(&["/admin/compact", "/admin/scrub", "defragment"]);
        STATELESS.contains(&&**path)
            || is_maintenance && self.caller.name == "admin"
            || node != Outdated::Empty && LOCAL.iter().any(is_local_route)
            || node == Outdated::Lagging && self.is_local
    }

    fn mentions(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.target.path.to_lowercase().contains(word))
    }

    fn uses_lease(&self) -> bool {
        self.mentions(&["lease", "lock", "election"])
    }

    fn uses_accounts(&self) -> bool {
        self.mentions(&["role", "user", "/auth/tokens"])
    }

    fn creates(&self) -> bool {
        let Target { method, path, .. } = self.target;
        path.ends_with("LeaseGrant")
            || path.ends_with("Add")
            || method == "POST"
                && ["/v1/leases", "/v1/auth/users", "/v1/auth/tokens"].contains(&&**path)
    }

    /// Creates what the requests refer to.
    pub(super) fn prepare(scene: &Scene, cases: &[&Self]) {
        Self::set_values(scene, cases, OLD);
        for case in cases.iter().filter(|case| !case.creates()) {
            let owner = if case.caller.is_valid { &case.caller.token } else { &scene.admin };
            if case.uses_lease() {
                ok(
                    scene.leader(),
                    owner,
                    "POST /v1/leases",
                    json!({"id": case.lease, "ttl": "1h"}),
                );
            }
            if case.uses_accounts() && case.caller.name == "admin" {
                ok(
                    scene.leader(),
                    owner,
                    &format!("PUT /v1/auth/roles/{}", case.name),
                    json!({"rights": []}),
                );
                let body = json!({"name": case.name, "roles": [case.name]});
                if case.mentions(&["/tokens"]) {
                    ok(scene.leader(), owner, "POST /v1/auth/tokens", body);
                } else if case.mentions(&["user"]) {
                    // Without a password, which would take long to hash.
                    let user = json!({"name": case.name, "options": {"no_password": true}});
                    ok(scene.leader(), owner, "POST /v3/auth/user/add", user);
                    let grant = json!({"user": case.name, "role": case.name});
                    ok(scene.leader(), owner, "POST /v3/auth/user/grant", grant);
                }
            }
        }
    }

    pub(super) fn set_values(scene: &Scene, cases: &[&Self], value: &str) {
        let put = |key: String| json!({"put": {"key": key, "value": value}}).to_string() + "\n";
        let mut lines: String = cases.iter().map(|case| put(case.key.clone())).collect();
        // The leader of the election with this name.
        let observers = cases.iter().filter(|case| case.mentions(&["election/leader", "observe"]));
        lines.extend(observers.map(|case| put(format!("{}/leader", case.key))));
        let bearer = format!("Bearer {}", scene.admin);
        let reply = scene.leader().client().ask(
            "POST",
            "/v1/batch",
            &[("Authorization", &bearer)],
            lines.as_bytes(),
        );
        assert!(reply.unwrap().text().contains(r#""end":true"#));
    }

    /// Describes everything that belongs to each case, without its name.
    pub(super) fn effects(scene: &Scene, cases: &[&Self]) -> Vec<String> {
        let records = |token: &str, list: &str| {
            let page = ask(scene.leader(), token, &format!("GET /v1/{list}")).json();
            assert_ne!(page["more"], true, "{list}");
            let lists = page.as_object().unwrap().values().filter_map(Value::as_array);
            lists.flatten().cloned().collect::<Vec<_>>()
        };
        let mut effects = BTreeMap::<usize, String>::new();
        let mut add = |name: &str, text: String| {
            let Some((_, rest)) = name.split_once("case") else { return };
            let text = text.replace(&format!("case{}", &rest[..4]), "NAME");
            *effects.entry(rest[..4].parse().unwrap()).or_default() += &text;
        };
        for key in records(&scene.admin, "keys") {
            let has = |field: &str| !key[field].is_null();
            let facts =
                (&key["value"], &key["version"], has("changed_at"), has("ttl"), has("lease"));
            add(key["key"].as_str().unwrap(), format!("key {facts:?}"));
        }
        for lock in records(&scene.admin, "locks") {
            add(lock["name"].as_str().unwrap(), " lock".into());
        }
        for (token, text) in [(&scene.admin, " lease"), (&scene.stranger, " without an owner")] {
            for lease in records(token, "leases") {
                let number = lease["id"].as_u64().unwrap() - FIRST_LEASE as u64;
                add(&format!("case{number:04}"), text.into());
            }
        }
        for list in
            ["auth/roles", "auth/users", "auth/tokens", "auth/issuers", "auth/bindings", "quotas"]
        {
            for record in records(&scene.admin, list) {
                add(&record.to_string(), format!(" {record}"));
            }
        }
        let of_case =
            |case: &&Self| effects.remove(&(case.lease - FIRST_LEASE)).unwrap_or_default();
        cases.iter().map(of_case).collect()
    }

    pub(super) fn send<'c>(&self, connection: &'c Http2) -> Exchange<'c> {
        let (path, body) = match &self.target.input {
            Input::Rest(parameters) => (self.rest_path(parameters), self.rest_body()),
            Input::Grpc(name, types) => {
                let body = grpc_body(name, types, &mut |message, name| self.field(message, name));
                (self.target.path.clone(), body)
            }
        };
        let mut request = connection.request(&self.target.method, &path);
        let headers = request.headers_mut();
        if !self.caller.token.is_empty() {
            headers
                .insert("authorization", format!("Bearer {}", self.caller.token).parse().unwrap());
        }
        if self.target.method == "PATCH" {
            headers.insert("content-type", "application/merge-patch+json".parse().unwrap());
        }
        connection.burst(vec![(request, vec![body])]).remove(0)
    }

    pub(super) fn receive(&self, mut exchange: Exchange<'_>) -> Outcome {
        let is_stream = self.mentions(&["/watch", "observe"]);
        let is_grpc = matches!(self.target.input, Input::Grpc(..));
        let mut read = || {
            let status = exchange.head()?.status().as_u16();
            let body = exchange.until(is_stream.then_some(NEW.as_bytes()));
            let has = |value: &str| body.windows(value.len()).any(|part| part == value.as_bytes());
            let status = match is_grpc {
                true if is_stream && has(NEW) => 1000,
                true => {
                    1000 + exchange.ending()?.split(' ').next().unwrap().parse::<u16>().unwrap()
                }
                // A batch has a status for each line.
                false if self.target.path == "/v1/batch" => {
                    let first = body.split(|byte| *byte == b'\n').next().unwrap();
                    let first: Value = serde_json::from_slice(first).unwrap();
                    first["status"].as_u64().unwrap().try_into().unwrap()
                }
                false => status,
            };
            // A backup also has free pages, and depends on the moment.
            let has_old_value = has(OLD) && !self.mentions(&["backup", "snapshot"]);
            Ok(Outcome { status, has_new_value: has(NEW), has_old_value })
        };
        read().unwrap_or_else(|why: String| panic!("{self}: {why}"))
    }

    fn rest_path(&self, parameters: &[String]) -> String {
        let Target { path, method, .. } = self.target;
        let segments = path.split('/').map(|segment| match segment {
            "{id}" if self.uses_lease() => self.lease.to_string(),
            "{id}" => NO_MEMBER.to_string(),
            "{key}" | "{name}" => self.key.clone(),
            _ if segment.starts_with('{') => self.name.clone(),
            _ => segment.to_owned(),
        });
        let query = parameters.iter().filter_map(|name| match &**name {
            "prefix" => Some(format!("prefix={}", self.key)),
            "owner" => Some(format!("owner={}", self.name)),
            "consistency" if self.is_local => Some("consistency=stale".into()),
            "from" | "from_revision" | "token" => Some(format!("{name}=1")),
            "before" if method == "DELETE" => Some("before=0".into()),
            "prev" => Some("prev=true".into()),
            _ => None,
        });
        format!(
            "{}?{}",
            segments.collect::<Vec<_>>().join("/"),
            query.collect::<Vec<_>>().join("&")
        )
    }

    fn rest_body(&self) -> Bytes {
        let put = json!({"put": {"key": self.key, "value": WRITTEN}});
        let get = json!({"get": {"key": self.key}});
        let right = json!([{"verbs": ["read"], "prefix": "granted/"}]);
        let body = match (&*self.target.method, &*self.target.path) {
            ("GET" | "HEAD" | "DELETE", _) => return Bytes::new(),
            (_, "/set/{key}") => return format!("value={WRITTEN}").into(),
            ("PUT", "/v1/keys/{key}") => return WRITTEN.into(),
            (_, "/v1/keys/{key}") => json!({"ttl": "1h"}),
            (_, "/v1/txn") if self.is_local => json!({"then": [get]}),
            (_, "/v1/txn") => json!({"then": [get, put]}),
            (_, "/v1/batch") => put,
            (_, "/v1/leases") => json!({"id": self.lease, "ttl": "1h"}),
            (_, "/v1/leases/keepalive") => json!({"ids": [self.lease]}),
            (_, "/v1/locks/{name}") => json!({"lease": self.lease}),
            (_, "/v1/quotas/storage") => json!({"keys": 9}),
            (_, "/v1/quotas/rates") => json!({"requests": 9}),
            (_, "/v1/settings") => json!({"storage.history_age": "1h"}),
            (_, "/v1/auth") => json!({"enabled": true}),
            (_, "/v1/auth/login") => json!({"name": "nobody", "password": self.caller.token}),
            (_, "/v1/auth/users") => json!({"name": self.name, "password": "p"}),
            (_, "/v1/auth/tokens") => json!({"name": self.name}),
            (_, "/v1/auth/tokens/{account}/rotate") => json!({"overlap": "0"}),
            (_, "/v1/auth/issuers/{issuer}") => {
                json!({"iss": self.name, "audience": "a", "keys": jwt::fixed_issuer()["keys"]})
            }
            (_, "/v1/auth/bindings/{binding}") => jwt::binding(&self.name, "app"),
            (_, "/v1/auth/certificates") => {
                let key = rcgen::KeyPair::generate().unwrap();
                json!({"name": self.name, "public_key": key.public_key_pem()})
            }
            ("PUT", "/v1/auth/roles/{role}") => json!({"rights": right}),
            (_, "/v1/auth/roles/{role}") => json!({"grant": right}),
            ("PATCH", _) if self.uses_accounts() => json!({"revoke": [self.name]}),
            (_, "/v1/cluster/leader") => json!({"to": NO_MEMBER}),
            (_, "/v1/cluster/members/{id}") => json!({"role": "learner"}),
            ("POST", "/v1/cluster/members") => json!({"id": 1, "url": "http://127.0.0.1:1"}),
            (_, "/v1/cluster/admitted") => json!({"ids": [NO_MEMBER]}),
            (_, "/v1/admin/log") => json!({"filter": "info"}),
            _ => json!({}),
        };
        body.to_string().into()
    }

    fn field(&self, message: &str, name: &str) -> Option<Field> {
        Some(match name {
            "name" | "role" | "user" if message.starts_with("Auth") => {
                Field::Text(self.name.clone())
            }
            "password" if message == "AuthenticateRequest" => {
                Field::Text(self.caller.token.clone())
            }
            "key" if message == "Permission" => Field::Text("granted/".into()),
            "key" | "name" => Field::Text(self.key.clone()),
            "value" => Field::Text(WRITTEN.into()),
            "success" | "request_put" | "create_request" | "perm" | "leader" => Field::Nested,
            "ID" | "targetID" if !self.uses_lease() => Field::Number(NO_MEMBER),
            "ID" | "lease" if self.uses_lease() => Field::Number(self.lease),
            "TTL" => Field::Number(3600),
            "serializable" => Field::Number(self.is_local.into()),
            "prev_kv" if message != "WatchCreateRequest" => Field::Number(1),
            "start_revision" | "linearizable" => Field::Number(1),
            _ => return None,
        })
    }
}
