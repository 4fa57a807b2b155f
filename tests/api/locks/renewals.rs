//! A renewal reports the loss of a lock or key, without further permissions or rate quota.

use credentials::auth::{AuthStore, SharedAuthStore};
use settings::Config;

use crate::access::auth::sha256;
use crate::overload::quotas::Teams;
use crate::support::http::Server;
use crate::support::process::{Client, Reply, wait};

/// The token `app` has lease 7, and may write and lock `app/`, but read nothing.
fn start() -> Teams {
    let token = |name: &str, rights: &str| {
        format!(
            "[[roles]]\nname = '{name}'\nrights = [{rights}, {{verbs = ['lease']}}]\n[[tokens]]\n\
             name = '{name}'\nsha256 = '{}'\nroles = ['{name}']\nowner = '{name}'\n",
            sha256(name)
        )
    };
    let file = token("app", "{verbs = ['write', 'lock'], prefix = 'app/'}")
        + &token("admin", "{verbs = ['read', 'write', 'lock', 'operate']}");
    let access = SharedAuthStore::new(AuthStore::parse(&file).expect("valid"));
    let teams = Teams(Server::with_access(Config::default(), access));
    teams.expect(201, "app", "POST /v1/leases", r#"{"ttl":"1h","id":7}"#);
    teams
}

fn exhaust_rate_quota(teams: &Teams) {
    teams.expect(200, "admin", "PUT /v1/quotas/rates?owner=app", r#"{"requests":1}"#);
    wait("the quota applies", || {
        (crate::access::auth::ask(&teams.0, "app", "GET", "/v1/leases", "").status == 429)
            .then_some(())
    });
}

fn renew(teams: &Teams, header: (&str, &str)) -> Reply {
    let headers = [("Authorization", "Bearer app"), header];
    let reply = Client::to(teams.0.address).ask("POST", "/v1/leases/7/keepalive", &headers, b"");
    reply.expect("a response")
}

#[test]
fn a_fenced_renewal_reports_an_eviction() {
    let teams = start();
    let token = &teams.expect(200, "app", "POST /v1/locks/app/job", r#"{"lease":7}"#)["token"];
    exhaust_rate_quota(&teams);
    let fence = format!("app/job;{token}");
    assert_eq!(renew(&teams, ("Mmapd-Fence", &fence)).status, 200);
    teams.expect(200, "admin", &format!("DELETE /v1/locks/app/job?token={token}"), "");
    assert_eq!(renew(&teams, ("Mmapd-Fence", &fence)).json()["reason"], "fence");
}

#[test]
fn a_renewal_reports_what_became_of_a_key() {
    const KEY: &str = "app/a%20%FF+";
    let teams = start();
    let state = |key| {
        let reply = renew(&teams, ("Mmapd-Check-Key", key));
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.header("mmapd-key-state").unwrap_or_default().to_owned()
    };
    exhaust_rate_quota(&teams);
    teams.expect(201, "admin", "POST /v1/leases", r#"{"ttl":"1h","id":8}"#);
    assert_eq!(state(KEY), "missing");
    for (status, request, expected) in [
        (201, "PUT /v1/keys/KEY?lease=7", "attached"),
        (200, "PUT /v1/keys/KEY?lease=8", "replaced"),
        (200, "DELETE /v1/leases/8", "expired"),
        (201, "PUT /v1/keys/KEY", "replaced"),
        (200, "DELETE /v1/keys/KEY", "deleted"),
        (201, "PUT /v1/keys/KEY?lease=7", "attached"),
        (200, "DELETE /v1/keys?prefix=app/", "deleted"),
    ] {
        teams.expect(status, "admin", &request.replace("KEY", KEY), "");
        assert_eq!(state(KEY), expected, "{request}");
    }
    teams.expect(201, "admin", "PUT /v1/keys/secret?lease=7", "");
    assert_eq!([state("secret"), state("absent")], ["", ""]);
    for invalid in ["", "%zz"] {
        assert_eq!(renew(&teams, ("Mmapd-Check-Key", invalid)).status, 400);
    }
}
