//! Web pages of other origins, and this node's own pages behind a proxy. `tests/e2e/web` has the same in
//! a real browser.

use std::fs;
use std::net::SocketAddr;

use rustix::process::Signal;
use serde_json::json;

use crate::access::auth::sha256;
use crate::support::http::{Connection, Reply, Server};
use crate::support::process::{Cluster, free_port, wait};
use crate::tls::{self, Authority};
use credentials::auth::{AuthStore, SharedAuthStore};
use settings::Config;

const APP: &str = "http://app.test:8080";
const LISTED: &str = "Origin: http://app.test:8080\r\n";
const OTHER: &str = "Origin: http://other.test\r\n";
const CROSS_SITE: &str = "Sec-Fetch-Site: cross-site\r\n";
const PREFLIGHT: &str = "Access-Control-Request-Method: PUT\r\n\
    Access-Control-Request-Headers: authorization,if-match\r\n";
const TOKEN: &str = "Authorization: Bearer app-token\r\n";
const SECRET: &str = "a-secret-of-nodes-with-enough-characters";
const ORIGINS: &str = "[http]\norigins = \"http://app.test:8080\"\n";
const ROLE: &str = "[[roles]]\nname = \"app\"\nrights = [{ verbs = [\"read\", \"write\"] }]\n";

fn with_tokens() -> AuthStore {
    let hash = sha256("app-token");
    let file =
        format!("{ROLE}[[tokens]]\nname = \"app\"\nsha256 = \"{hash}\"\nroles = [\"app\"]\n");
    AuthStore::parse(&file).expect("a tokens file").with_secrets(vec![SECRET.into()])
}

fn listing_the_app(access: AuthStore) -> Server {
    let access = SharedAuthStore::new(access.with_origins(vec![APP.into()]));
    Server::with_access(Config::default(), access)
}

/// `line` is a method and a target.
fn request(line: &str, headers: &[&str], body: &str) -> String {
    let (headers, length) = (headers.concat(), body.len());
    format!("{line} HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}Content-Length: {length}\r\n\r\n{body}")
}

fn send(address: SocketAddr, line: &str, headers: &[&str], body: &str) -> Reply {
    let mut connection = Connection::to(address);
    connection.send(request(line, headers, body).as_bytes());
    connection.reply(false).expect("a response")
}

fn has_cors(reply: &Reply) -> bool {
    reply.headers.iter().any(|(name, _)| name.starts_with("access-control-"))
}

#[track_caller]
fn assert_readable(reply: &Reply, status: u16, headers: &[&str]) {
    assert_eq!(reply.status, status, "{}", reply.text());
    assert_eq!(reply.header("access-control-allow-origin"), Some(APP));
    assert_eq!(reply.header("access-control-allow-credentials"), None);
    assert!(reply.header("vary").is_some_and(|vary| vary.ends_with("Origin")));
    let exposed = reply.header("access-control-expose-headers").unwrap_or_default();
    for header in headers {
        assert!(exposed.split(", ").any(|name| name == *header), "{header} in {exposed}");
    }
}

#[test]
fn a_listed_origin_reads_values_errors_and_streams() {
    let server = listing_the_app(with_tokens());
    let page = |line, header| send(server.address, line, &[LISTED, CROSS_SITE, TOKEN, header], "");
    assert_readable(&page("PUT /v1/keys/a?ttl=1h", ""), 201, &["etag", "mmapd-revision"]);
    let once = "Idempotency-Key: 1\r\n";
    assert_readable(&page("PUT /v1/keys/b", once), 201, &[]);
    assert_readable(&page("PUT /v1/keys/b", once), 201, &["idempotency-replayed"]);
    let read = page("GET /v1/keys/a", "");
    assert_readable(&read, 200, &["etag", "mmapd-ttl", "mmapd-cluster"]);
    assert_eq!(read.header("vary"), Some("Accept, Origin"));
    assert_readable(&page("GET /v1/keys?limit=1", ""), 200, &["link"]);
    assert_readable(&page("PUT /v1/keys/a", "If-Match: \"1\"\r\n"), 412, &["request-id"]);
    assert_readable(&page("GET /v1/nothing", ""), 404, &[]);
    let anonymous = send(server.address, "PUT /v1/keys/a", &[LISTED, CROSS_SITE], "");
    assert_readable(&anonymous, 401, &["www-authenticate"]);

    let mut watch = server.connect();
    watch.send(request("GET /v1/watch?prefix=", &[LISTED, TOKEN], "").as_bytes());
    assert_readable(&watch.messages(1), 200, &[]);
}

#[test]
fn a_preflight_needs_no_credentials_and_reveals_nothing() {
    let server = listing_the_app(with_tokens());
    let preflight = |line| {
        let mut reply = send(server.address, line, &[LISTED, PREFLIGHT], "");
        reply.headers.retain(|(name, _)| name != "date");
        reply
    };
    let reply = preflight("OPTIONS /v1/keys/a");
    assert_eq!((reply.status, reply.header("access-control-allow-origin")), (204, Some(APP)));
    assert_eq!(reply.header("access-control-allow-headers"), Some("authorization,if-match"));
    assert!(reply.header("access-control-allow-methods").is_some_and(|it| it.contains("PUT")));
    assert!(!reply.headers.iter().any(|(name, _)| name.starts_with("mmapd-")));
    assert_eq!(preflight("OPTIONS /v1/nothing").headers, reply.headers);
}

#[test]
fn other_origins_and_routes_for_peers_get_no_cors() {
    let server = listing_the_app(AuthStore::default());
    let status = |line, headers: &[&str]| {
        let reply = send(server.address, line, headers, "");
        assert!(!has_cors(&reply), "{line} {headers:?}");
        reply.status
    };
    for origin in
        ["null", "http://app.test", "https://app.test:8080", "http://a.app.test:8080", "*"]
    {
        let origin = format!("Origin: {origin}\r\n");
        assert_eq!(status("OPTIONS /v1/keys/a", &[&origin, PREFLIGHT]), 405);
        assert_eq!(status("PUT /v1/keys/a", &[&origin]), 403);
        assert_eq!(status("GET /v1/keys/a", &[&origin]), 404);
    }
    assert_eq!(status("GET /v1/keys/a", &[]), 404);
    assert_eq!(status("OPTIONS /v1/raft/vote", &[LISTED, PREFLIGHT]), 405);
    assert_eq!(status("POST /v1/raft/vote", &[LISTED]), 403);
    assert_readable(&send(server.address, "PUT /v1/keys/a", &[LISTED], ""), 201, &[]);
}

#[test]
fn only_client_ports_get_cors() {
    let [clients, probes] = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], free_port())));
    let ports = format!("probe_listen = \"{probes}\"\n[clients]\nlisten = \"http://{clients}\"\n");
    let mut cluster = Cluster::new(1, &format!("{ORIGINS}{ports}"));
    let node = &mut cluster.nodes[0];
    node.start();
    assert_readable(&send(clients, "GET /livez", &[LISTED], ""), 200, &[]);
    for address in [node.addr, probes] {
        assert!(!has_cors(&send(address, "GET /livez", &[LISTED], "")));
        assert!(!has_cors(&send(address, "OPTIONS /livez", &[LISTED, PREFLIGHT], "")));
    }
    assert_eq!(send(node.addr, "POST /v1/cluster/members", &[LISTED, TOKEN], "{}").status, 403);
}

#[test]
fn origins_are_reloaded() {
    let cluster = Cluster::start(1, "");
    let node = &cluster.nodes[0];
    let put = || send(node.addr, "PUT /v1/keys/a", &[LISTED, CROSS_SITE], "");
    assert_eq!(put().status, 403);
    let path = node.dir.join("node.toml");
    let without = fs::read(&path).expect("a file");
    node.tune(ORIGINS);
    node.signal(Signal::HUP);
    wait("the origin is allowed", || has_cors(&put()).then_some(()));
    assert_readable(&put(), 200, &[]);
    fs::write(&path, without).expect("a file");
    node.signal(Signal::HUP);
    wait("the origin is rejected", || (put().status == 403).then_some(()));
}

#[test]
fn a_page_reads_why_a_node_waits_for_its_cluster() {
    let mut cluster = Cluster::new(2, ORIGINS);
    let node = &mut cluster.nodes[0];
    node.spawn();
    wait("it responds", || node.client().get("/livez").ok());
    assert_eq!(send(node.addr, "OPTIONS /v1/keys/a", &[LISTED, PREFLIGHT], "").status, 204);
    assert_readable(&send(node.addr, "GET /v1/keys/a", &[LISTED], ""), 503, &["retry-after"]);
    assert_eq!(send(node.addr, "POST /v1/cluster/found", &[OTHER, TOKEN], "").status, 403);
}

/// The proxy has replaced `Host`, and on plain HTTP the browser sends no `Sec-Fetch-Site`.
#[test]
fn a_page_behind_a_proxy_logs_in_and_writes_with_its_token() {
    let server = Server::start(Config::default());
    let post = |target: &str, headers: &[&str], body: serde_json::Value| {
        send(server.address, &format!("POST {target}"), headers, &body.to_string())
    };
    let bearer = |reply: Reply| {
        let token = reply.json()["token"].as_str().map(str::to_owned);
        format!("Authorization: Bearer {}\r\n", token.unwrap_or_else(|| panic!("{}", reply.text())))
    };
    let put = |headers: &[&str]| send(server.address, "PUT /v1/keys/a", headers, "1");

    // While authentication is off, any token passes. That does not make it a verified one.
    for rejected in [put(&[OTHER]), put(&[OTHER, TOKEN])] {
        assert_eq!(rejected.status, 403);
        for part in ["Origin", "other.test", "Host", "127.0.0.1", "http.hosts", "http.origins"] {
            assert!(rejected.text().contains(part), "{part} in {}", rejected.text());
        }
    }
    let token = bearer(post("/v1/auth/tokens", &[], json!({"name": "page", "roles": ["root"]})));
    assert_eq!(put(&[OTHER, &token]).status, 201);

    post("/v1/auth/users", &[], json!({"name": "ann", "password": "right", "roles": ["root"]}));
    let enabled = send(server.address, "PUT /v1/auth", &[&token], r#"{"enabled":true}"#);
    assert_eq!(enabled.status, 200, "{}", enabled.text());
    let credentials = json!({"name": "ann", "password": "right"});
    let login = bearer(post("/v1/auth/login", &[OTHER], credentials.clone()));
    assert_eq!(put(&[OTHER, &login]).status, 200);
    assert_eq!(put(&[OTHER, &token]).status, 200);
    assert_eq!(put(&[OTHER, TOKEN]).status, 401);
    assert_eq!(put(&[OTHER]).status, 403);
    // The browser says that the page is foreign, so only a proxy can have added the token.
    assert_eq!(put(&[OTHER, CROSS_SITE, &token]).status, 403);
    assert_eq!(post("/v1/auth/login", &[OTHER, CROSS_SITE], credentials).status, 403);
}

#[test]
fn the_peer_secret_does_not_replace_the_check_of_the_origin() {
    let server = listing_the_app(with_tokens());
    let put = |token: &str| send(server.address, "PUT /v1/keys/a", &[OTHER, token], "").status;
    assert_eq!(put(&format!("Authorization: Bearer {SECRET}\r\n")), 403);
    assert_eq!(put(TOKEN), 201);
}

#[test]
fn a_certificate_identifies_no_page_of_another_origin() {
    let authority = Authority::new("ours");
    let mut cluster = Cluster::new(1, ORIGINS);
    let node = &mut cluster.nodes[0];
    tls::secure(node, &authority);
    node.tune("[auth]\ntokens = \"tokens.toml\"\n");
    let tokens = format!("{ROLE}[[certificates]]\nname = \"ann\"\nroles = [\"app\"]\n");
    fs::write(node.dir.join("tokens.toml"), tokens).expect("a file");
    node.spawn();
    let runtime = tls::runtime();
    for name in ["ann", "node 1"] {
        let certificate = authority.sign(name);
        let status = |line, headers: &[&str]| {
            let (config, text) =
                (tls::showing(&authority, &certificate), request(line, headers, ""));
            let (_, start) = runtime.block_on(tls::ask(node.addr, config, &text)).ok()?;
            start.split(' ').nth(1)?.parse::<u16>().ok()
        };
        let own = ["Origin: https://127.0.0.1\r\n"];
        wait("the node's own page writes", || {
            status("PUT /v1/keys/a", &own).filter(|it| *it < 300)
        });
        assert_eq!(status("GET /v1/keys/a", &[CROSS_SITE]), Some(200), "a link has no Origin");
        assert_eq!(status("PUT /v1/keys/a", &[OTHER]), Some(403));
        for line in ["GET /v1/keys/a", "PUT /v1/keys/a"] {
            assert_eq!(status(line, &[LISTED]), Some(401), "{line}");
            assert_eq!(status(line, &[LISTED, CROSS_SITE]), Some(401), "{line}");
        }
        assert_eq!(status("GET /v1/keys/a", &[OTHER]), Some(401));
    }
}
