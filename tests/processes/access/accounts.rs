//! Replicated accounts on clusters: lagging followers, lost databases, tokens files and `mmapctl`.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use std::fs;
use std::io::Write;
use std::process::Stdio;

use credentials::auth::Hash;
use etcd_proto::messages::RangeResponse;
use rustix::process::Signal;
use serde_json::{Value, json};
use testing::jwt::SIGNERS;

use crate::support::etcd::Http2;
use crate::support::jwt;
use crate::support::process::{Client, Cluster, Node, Reply, wait, wait_for_newest_rules};
use crate::support::programs::{isolated, mmapctl};
use crate::support::proxy::{Held, Proxy};

/// Sends a request without waiting for the response. `line` is the method and the target.
pub(crate) fn begin(node: &Node, token: &str, line: &str, body: Value) -> Client {
    let (method, target) = line.split_once(' ').unwrap();
    let (mut client, bearer) = (node.client(), format!("Bearer {token}"));
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let header = (!token.is_empty()).then_some(("Authorization", &*bearer));
    client.send(method, target, header.as_slice(), body.as_bytes()).unwrap();
    client
}

pub(crate) fn ask(node: &Node, token: &str, line: &str) -> Reply {
    begin(node, token, line, Value::Null).receive().unwrap()
}

/// Expects success, and returns the token in the response, if any.
#[track_caller]
pub(crate) fn ok(node: &Node, token: &str, line: &str, body: Value) -> String {
    let reply = begin(node, token, line, body).receive().unwrap();
    assert!(reply.status < 300, "{line}: {}", reply.text());
    reply.json()["token"].as_str().unwrap_or_default().to_owned()
}

fn root_token(node: &Node, admin: &str, name: &str) -> String {
    ok(node, admin, "POST /v1/auth/tokens", json!({"name": name, "roles": ["root"]}))
}

pub(crate) fn set_file(node: &mut Node, setting: &str, text: &str) {
    fs::write(node.dir.join(setting), text).unwrap();
    node.env.push((format!("MMAPD_AUTH__{setting}"), node.dir.join(setting).into()));
}

pub(crate) fn set_secret(node: &mut Node) {
    set_file(node, "PEER_SECRET", "the-nodes-of-this-test-share-this-secret");
}

/// Gives the node a peer secret and a tokens file. Each token equals its name. `admin` may do
/// everything, and the others may use the prefix `app/`.
pub(crate) fn set_tokens(node: &mut Node, names: &[&str]) {
    let mut text = "[[roles]]\nname = 'admin'\n\
        rights = [{ verbs = ['read', 'write', 'lease', 'lock', 'observe', 'operate'] }]\n\
        [[roles]]\nname = 'app'\nrights = [{ verbs = ['read', 'write'], prefix = 'app/' }]\n"
        .to_owned();
    for name in names {
        let (hash, role) = (Hash::of(name.as_bytes()), if *name == "admin" { name } else { "app" });
        text += &format!("[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{role}']\n");
    }
    set_file(node, "TOKENS", &text);
    set_secret(node);
}

/// Three nodes. While the gate holds everything, node 3 receives no entries but still reaches the
/// leader.
pub(crate) fn with_gated_follower() -> (Cluster, Proxy) {
    let mut cluster = Cluster::new(3, "");
    let target = cluster.nodes[2].addr;
    let gate = Proxy::start(target);
    for node in &mut cluster.nodes {
        let path = node.dir.join("node.toml");
        fs::write(
            &path,
            fs::read_to_string(&path).unwrap().replace(&format!("http://{target}"), &gate.url()),
        )
        .unwrap();
        set_secret(node);
    }
    cluster.nodes[2].env.push(("MMAPD_NODE__ADVERTISE".into(), gate.url().into()));
    cluster.start_all();
    ok(&cluster.nodes[0], "", "POST /v1/cluster/leader", json!({"to": 1}));
    wait("node 3 follows node 1", || cluster.nodes[2].number("leader").filter(|id| *id == 1));
    wait_for_newest_rules(cluster.nodes[0].addr, "");
    (cluster, gate)
}

#[test]
fn a_lagging_follower_accepts_a_jwt_that_fits_the_old_and_the_new_binding() {
    let (cluster, gate) = with_gated_follower();
    let (current, lagging) = (&cluster.nodes[0], &cluster.nodes[2]);
    let admin = root_token(current, "", "admin");
    ok(current, "", "PUT /v1/auth/issuers/ci", jwt::fixed_issuer());
    ok(current, "", "PUT /v1/auth/bindings/deploy", jwt::binding("job", "root"));
    ok(current, "", "PUT /v1/auth", json!({"enabled": true}));
    let token = jwt::token(json!({"ref": "main"}));
    assert_eq!(ask(lagging, &token, "GET /v1/keys").status, 200);
    gate.hold(Held::Everything);
    let replacement = json!({"issuer": "ci", "claims": {"/ref": "main"}, "roles": ["root"]});
    ok(current, &admin, "PUT /v1/auth/bindings/deploy", replacement);
    let waiting = [("PUT /v1/keys/a", json!(1)), ("GET /v1/keys", Value::Null)]
        .map(|(line, body)| begin(lagging, &token, line, body));
    assert!(ask(lagging, &token, "GET /v1/keys?timeout=300ms").status >= 503);
    gate.hold(Held::Nothing);
    assert_eq!(waiting.map(|mut client| client.receive().unwrap().status), [201, 200]);
}

#[test]
fn a_lagging_follower_honours_revocations_and_new_credentials() {
    let (cluster, gate) = with_gated_follower();
    let (current, lagging) = (&cluster.nodes[0], &cluster.nodes[2]);
    let [admin, revoked, reduced] =
        ["admin", "revoked", "reduced"].map(|it| root_token(current, "", it));
    ok(
        current,
        "",
        "POST /v1/auth/users",
        json!({"name": "a", "password": "p", "roles": ["root"]}),
    );
    ok(current, "", "POST /v1/leases", json!({"id": 7, "ttl": "1h"}));
    ok(current, "", "PUT /v1/keys/a", json!(1));
    ok(current, "", "PUT /v1/auth/issuers/ci", jwt::fixed_issuer());
    let bind = |name: &str| {
        ok(current, &admin, &format!("PUT /v1/auth/bindings/{name}"), jwt::binding(name, "root"));
        jwt::token(json!({"sub": name}))
    };
    let unbound = bind("unbound");
    let requests = [
        ("PUT /v1/keys/a", json!(2)),
        ("GET /v1/keys/a", Value::Null),
        ("GET /get/a", Value::Null),
        ("GET /v1/backup", Value::Null),
        ("POST /v1/leases/7/keepalive", Value::Null),
        ("POST /v3/kv/range", json!({"key": "YQ=="})),
        ("POST /v3/kv/deleterange", json!({"key": "YQ=="})),
        ("POST /v1/auth/tokens", json!({"name": "mine", "roles": ["root"]})),
        ("DELETE /v1/cluster/members/2", Value::Null),
    ];
    for (round, (token, change, body, status)) in (0..).zip([
        ("", "PUT /v1/auth", json!({"enabled": true}), 401),
        (&revoked, "DELETE /v1/auth/tokens/revoked", Value::Null, 401),
        (&reduced, "PATCH /v1/auth/tokens/reduced", json!({"revoke": ["root"]}), 403),
        (&unbound, "DELETE /v1/auth/bindings/unbound", Value::Null, 401),
    ]) {
        assert_eq!(ask(lagging, token, "GET /v1/keys/a").status, 200);
        let mut grpc = Http2::to(lagging.addr);
        grpc.headers.extend((!token.is_empty()).then(|| ("token", token.into())));
        let range = || grpc.begin_range(json!({"key": "a"}));
        range().next::<RangeResponse>().unwrap();
        gate.hold(Held::Everything);
        ok(current, &admin, change, body);
        let new = root_token(current, &admin, change);
        let bound = bind(&format!("job{round}"));
        let login = ok(current, "", "POST /v1/auth/login", json!({"name": "a", "password": "p"}));
        let denied = requests.clone().map(|(line, body)| (line, begin(lagging, token, line, body)));
        let mut batched = range();
        let allowed =
            [&admin, &new, &bound, &login].map(|it| begin(lagging, it, "PUT /v1/keys/b", json!(1)));
        assert!(ask(lagging, token, "DELETE /v1/keys/a?timeout=300ms").status >= 503);
        let stale = || ask(lagging, token, "GET /v1/keys/a?consistency=stale").status;
        assert_eq!(stale(), 200, "the follower has not applied {change}");
        gate.hold(Held::Nothing);
        let error = batched.next::<RangeResponse>().unwrap_err();
        assert_eq!(Err(error), range().next::<RangeResponse>(), "after {change}");
        for (line, mut client) in denied {
            let reply = client.receive().unwrap();
            assert_eq!(reply.status, status, "{line} after {change}: {}", reply.text());
        }
        for reply in allowed.map(|mut client| client.receive().unwrap()) {
            assert!(reply.status < 300, "{}", reply.text());
        }
        assert_eq!(stale(), status);
        assert_eq!(ask(current, &admin, "GET /v1/keys/a").text(), "1");
    }
}

#[test]
fn members_must_authenticate_each_other_before_clients_must() {
    let cluster = Cluster::start(3, "");
    wait_for_newest_rules(cluster.nodes[0].addr, "");
    root_token(&cluster.nodes[0], "", "admin");
    let reply = begin(&cluster.nodes[1], "", "PUT /v1/auth", json!({"enabled": true})).receive();
    assert!(reply.unwrap().text().contains("set auth.peer_secret or tls.ca"));
}

#[test]
fn a_node_that_lost_its_database_accepts_only_the_tokens_file() {
    let mut cluster = Cluster::start(1, "");
    let node = &mut cluster.nodes[0];
    let token = root_token(node, "", "first");
    let statuses =
        |node: &Node| ["", &token, "admin"].map(|it| ask(node, it, "GET /v1/keys").status);
    node.kill();
    node.env.push(("MMAPD_AUTH__REQUIRED".into(), "true".into()));
    node.start();
    assert!(ask(node, &token, "POST /v3/auth/disable").text().contains("auth.required"));
    assert_eq!(statuses(node), [401, 200, 401]);

    node.kill();
    let config = fs::read(node.dir.join("node.toml")).unwrap();
    fs::remove_dir_all(&node.dir).unwrap();
    fs::create_dir(&node.dir).unwrap();
    fs::write(node.dir.join("node.toml"), config).unwrap();
    node.start();
    assert_eq!(statuses(node), [401, 401, 401]);

    node.kill();
    set_tokens(node, &["admin"]);
    node.start();
    assert_eq!(statuses(node), [401, 401, 200]);
    assert_eq!(ask(node, &root_token(node, "admin", "second"), "GET /v1/keys").status, 200);
}

#[test]
fn differing_tokens_files_raise_an_alarm() {
    let mut cluster = Cluster::new(3, "");
    cluster.nodes.iter_mut().for_each(|node| set_tokens(node, &["admin", "ci"]));
    cluster.start_all();
    wait_for_newest_rules(cluster.nodes[0].addr, "admin");
    // A reload must keep the replicated accounts.
    let token = root_token(&cluster.nodes[0], "admin", "replicated");
    for (names, differs) in [(&["admin"][..], true), (&["ci", "admin"], false)] {
        set_tokens(&mut cluster.nodes[0], names);
        for node in &cluster.nodes {
            node.signal(Signal::HUP);
            wait("the alarm follows the files", || {
                let status = ask(node, &token, "GET /v1/status").json();
                (status["alarms"].as_array()?.contains(&json!("tokens-differ")) == differs)
                    .then_some(())
            });
        }
    }
}

#[test]
fn mmapctl_manages_accounts_and_no_file_has_a_secret() {
    let mut cluster = Cluster::new(1, "[log]\nlevel = \"trace\"\n");
    let audit = cluster.nodes[0].dir.join("audit");
    cluster.nodes[0].env.push(("MMAPD_LOG__AUDIT".into(), audit.clone().into()));
    cluster.start_all();
    let node = &cluster.nodes[0];
    let run = |token: &str, line: &str, code: i32| {
        let (wants_warning, line) = (line.ends_with(" 2>"), line.trim_end_matches(" 2>"));
        let (line, input) = line.split_once(" < ").unwrap_or((line, ""));
        let mut command = mmapctl(format!("http://{},http://localhost:{}", node.addr, node.port));
        command.args(line.split(' ')).current_dir(&node.dir).env("MMAPD_TOKEN", token);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        let text = if code == 0 && !wants_warning { output.stdout } else { output.stderr };
        let text = String::from_utf8(text).unwrap();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let admin = run("", "token create admin --role root", 0);
    fs::write(node.dir.join("keys"), format!("\u{feff}{}\r\n", jwt::key_set(&SIGNERS))).unwrap();
    for (line, code, want) in [
        ("auth enable", 0, "authentication is enabled"),
        ("role set app", 2, "no keys given"),
        ("role set app --prefix=", 2, "use --all"),
        ("role set app --prefix app/", 0, r#"app lease all app read,write,lock prefix "app/""#),
        ("role grant app --verbs read --exact motd --range x z", 0, r#"start "x", end "z""#),
        ("role revoke app --exact other", 3, "no such permission"),
        ("role revoke app --verbs lock --prefix app/", 0, "read,write prefix"),
        ("role set nightly --verbs backup", 0, "nightly backup all"),
        ("role ls", 0, r#"app read key "motd""#),
        ("user create alice < first horse\r\n", 0, "alice - alice"),
        ("user update alice --grant app --owner team", 0, "alice app team"),
        ("user passwd alice < second horse\n", 0, "alice"),
        ("user login alice < first horse", 1, "wrong user name or password"),
        ("user ls -o json", 0, r#""roles":["app"]"#),
        (
            &format!("auth issuer set ci --iss {} --audience mmapd --keys keys", jwt::ISS),
            0,
            "fixed 3",
        ),
        ("auth binding set deploy --issuer ci --claim /sub", 2, "expected a claim"),
        ("auth binding set deploy --issuer ci --claim /a=1,/b=2 2>", 0, "its own --claim"),
        ("auth binding set deploy --issuer ci --claim /sub=job --role app", 0, "deploy ci app"),
        ("auth binding ls", 0, "/sub=job"),
        ("token ls", 0, "admin root admin -"),
        (&format!("token revoke {admin}"), 2, "not shown"),
    ] {
        let text = run(&admin, line, code);
        assert!(text.contains(want) && !text.contains("mmapd_"), "{line}: {text}");
    }
    let alice = run("expired", "user login alice < second horse", 0);
    run(&alice, "put app/a 1", 0);
    assert!(run(&alice, "put motd 1", 1).contains(r#"user "alice" has no write permission"#));
    let nightly = run(&admin, "token create nightly --ttl 1h", 0);
    run(&admin, "token update nightly --grant nightly", 0);
    let rotated = run(&admin, "token rotate nightly", 0);
    assert!(!run(&admin, "token extend nightly --ttl 2h 2>", 0).contains("shortens"));
    assert!(run(&admin, "token extend nightly --ttl 1h 2>", 0).contains("shortens"));
    run(&nightly, "backup nightly.backup", 0);
    run(&rotated, "backup rotated.backup", 0);
    let [job, misdirected] = ["mmapd", "other"].map(|it| jwt::token(json!({"aud": it})));
    run(&job, "put app/b 1", 0);
    assert!(run(&misdirected, "put app/b 1", 1).contains("(aud)"));
    for line in [
        "token revoke nightly",
        "user del alice",
        "role del app",
        "auth binding del deploy",
        "auth issuer del ci",
    ] {
        run(&admin, line, 0);
        run(&admin, line, 3);
    }
    run(&alice, "get app/a", 1);
    run(&admin, "auth disable", 0);
    assert_eq!(run("", "auth status", 0), "authentication is disabled");

    let lines = wait("the audit log", || {
        fs::read_to_string(&audit).ok().filter(|it| it.contains("disable"))
    });
    assert!(lines.contains(r#"token \"admin\", with role \"root\""#), "{lines}");
    assert!(lines.contains(r#""caller":"deploy","sub":"job""#), "{lines}");
    let mut grep = isolated("grep");
    grep.args(["-e", &rotated, "-e", &job, "-e", &misdirected]);
    grep.args(["-rlF", "-e", "horse", "-e", &admin, "-e", &alice, "-e", &nightly]).arg(&node.dir);
    assert_eq!(grep.status().unwrap().code(), Some(1));
}
