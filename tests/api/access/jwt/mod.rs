//! JWT login on one node.

mod bindings;
mod events;
mod fetching;
mod growth;
mod renewal;
mod verification;

use serde_json::{Value, json};

use crate::access::accounts::{Caller, secure};
use crate::support::http::Server;
use crate::support::jwt::{binding, fixed_issuer};

/// Enables authentication, and binds the subject `job` to a role for `app/`. Returns the administrator.
fn with_binding(server: &Server) -> Caller<'_> {
    let admin = secure(server);
    admin.team("app", json!([{"verbs": ["read", "write", "lock", "lease"], "prefix": "app/"}]));
    admin.ok("PUT /v1/auth/issuers/ci", fixed_issuer());
    admin.ok("PUT /v1/auth/bindings/deploy", binding("job", "app"));
    admin
}

fn list_keys(server: &Server, token: &str) -> (u16, Value) {
    Caller(server, token.into()).send("GET /v1/keys?prefix=app/", &Value::Null)
}

#[track_caller]
fn assert_accepted(server: &Server, token: &str) {
    let (status, response) = list_keys(server, token);
    assert_eq!(status, 200, "{token}: {response}");
}

/// Sends the token twice, because the second result may come from a cache.
#[track_caller]
fn assert_rejected(server: &Server, token: &str, check: &str) {
    for _ in 0..2 {
        let (status, problem) = list_keys(server, token);
        assert!(
            status == 401 && problem.to_string().contains(check),
            "{check}: {token}: {problem}"
        );
    }
}
