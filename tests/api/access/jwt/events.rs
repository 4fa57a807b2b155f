//! The events that record changes of the accounts.

use serde_json::{Value, json};
use settings::Config;

use super::with_binding;
use crate::access::accounts::Caller;
use crate::support::http::Server;
use crate::support::jwt::{Issuer, binding};
use crate::support::process::wait;

fn newest(caller: &Caller<'_>) -> Value {
    caller.ok("GET /v1/cluster/events?limit=1", Value::Null)["events"][0].take()
}

#[test]
fn each_change_is_one_event_whose_details_need_operate() {
    let server = Server::start(Config::default());
    let (admin, issuer) = (with_binding(&server), Issuer::start());
    let observer = admin.team("observer", json!([{"verbs": ["observe"]}]));
    let mut id = newest(&admin)["id"].as_u64().unwrap();
    for (line, body, detail) in [
        (
            "POST /v1/auth/users",
            json!({"name": "ann", "password": "old"}),
            r#"created user "ann": owner "ann""#,
        ),
        (
            "POST /v3/auth/user/changepw",
            json!({"name": "ann", "password": "new"}),
            r#"changed user "ann": replaced the password"#,
        ),
        (
            "POST /v1/auth/tokens/app/rotate",
            json!({}),
            r#"changed token "app": replaced the secret"#,
        ),
        (
            "PUT /v1/auth/bindings/deploy",
            binding("job", "root"),
            r#"changed binding "deploy": added role "root"; removed role "app""#,
        ),
        (
            "DELETE /v1/auth/tokens/app",
            Value::Null,
            r#"deleted token "app": role "app", owner "app""#,
        ),
        (
            "PUT /v1/auth/roles/a",
            json!({"rights": [{"verbs": ["read"], "prefix": "a/"}]}),
            r#"created role "a": read on prefix "a/""#,
        ),
    ] {
        admin.ok(line, body);
        id += 1;
        let event = newest(&admin);
        assert_eq!(
            json!([event["id"], event["by"], event["detail"]]),
            json!([id, "admin", detail])
        );
        assert_eq!(newest(&observer)["detail"], "the details need the operate permission");
    }

    admin.ok("PUT /v1/auth/issuers/ci", issuer.spec());
    wait("a fetch", || admin.accounts()[4].to_string().contains("key-1").then_some(()));
    admin.ok("PUT /v1/auth/issuers/ci", issuer.spec());
    admin.ok("PUT /v1/auth/bindings/deploy", binding("job", "root"));
    admin.log_in("ann", "new");
    assert_eq!(newest(&admin)["id"], id + 1, "only the new issuer is an event");
}
