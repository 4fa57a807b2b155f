//! Tokens whose credential is a client certificate.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
};

use super::site::Site;
use crate::support::process::{Node, wait};
use crate::support::timing::{DEADLINE, default_timeouts};

/// `mmapctl` with the files in `dir` as its only credentials.
fn ctl(dir: &str, node: &str) -> String {
    format!(
        "mmapctl --endpoint https://{node} --cacert {dir}/ca.pem --cert {dir}/cert.pem --key {dir}/key.pem"
    )
}

fn curl(dir: &str) -> String {
    format!("curl -sS --cacert {dir}/ca.pem --cert {dir}/cert.pem --key {dir}/key.pem")
}

fn status(site: &Site, dir: &str, request: &str) -> String {
    site.ok(&format!("{} -o /dev/null -w '%{{http_code}}' {request}", curl(dir)))
}

/// Calls etcd's gRPC method `Range`. Returns the response with its headers and trailers.
fn grpc_range(site: &Site, dir: &str, body: &str) -> String {
    site.ok(&format!(
        "printf '{body}' | {} -i --http2 -H 'content-type: application/grpc' \
         --data-binary @- https://$M0/etcdserverpb.KV/Range",
        curl(dir)
    ))
}

/// Connects with the certificate in the directory `app` and this key, which need not match it.
fn connect(
    site: &Site,
    key: &str,
    version: &'static SupportedProtocolVersion,
) -> impl Read + Write + use<> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let certificate = |name| CertificateDer::from_pem_file(site.path(name)).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(site.path(key)).expect("a key");
    let key = provider.key_provider.load_private_key(key).expect("a P-256 key");
    let identity = CertifiedKey::new(vec![certificate("app/cert.pem")], key);
    let mut roots = RootCertStore::empty();
    roots.add(certificate("app/ca.pem")).expect("a CA");
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .expect("a supported version")
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let address = site.places[0].1;
    let tls = ClientConnection::new(Arc::new(config), address.ip().into()).expect("a client");
    let tcp = TcpStream::connect(address).expect("a connection");
    tcp.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    StreamOwned::new(tls, tcp)
}

/// The status of a request on an open connection.
fn status_on(connection: &mut (impl Read + Write)) -> std::io::Result<String> {
    connection.write_all(b"HEAD /v1/whoami HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        connection.read_exact(&mut byte)?;
        head.extend(byte);
    }
    Ok(String::from_utf8_lossy(&head[9..12]).into())
}

/// Creates the token `app` in the directory `app`.
const CREATE_APP: &str = "mmapctl role set app --prefix app/
    mmapctl token create app --role app --owner team --cert-dir app";

#[test]
fn a_certificate_works_like_a_token_until_it_is_revoked() {
    let site = Site::new();
    site.ok(r#"printf '[log]\naudit = "audit.log"' >audit.toml"#);
    let site = &site.bootstrap(1, "--config ../audit.toml");
    site.ok(CREATE_APP);
    let app = ctl("app", "$M0");
    assert_eq!(
        site.ok("stat -c %a app app/key.pem; ls app"),
        "700\n600\nca.pem\ncert.pem\nkey.pem"
    );
    assert_eq!(site.ok(r#"grep -rlF -e "$(sed -n 3p app/key.pem)" ."#), "./app/key.pem");

    site.ok(&format!("{app} put app/a blue"));
    site.fails(&format!("{app} put other 1"), r#"token "app" has no write permission"#);
    let response = grpc_range(site, "app", r"\0\0\0\0\7\n\5app/a");
    assert!(response.contains("blue") && response.contains("grpc-status: 0"), "{response}");
    assert_eq!(site.json(&format!("{app} whoami"))["name"], "app");
    let admin = &site.printed(0, "mmapd_")[0];
    assert_eq!(site.json(&format!("{app} --token {admin} whoami"))["name"], "admin");
    site.fails(&format!("{app} --token wrong whoami"), "valid token");
    let list = site.ok("mmapctl token list | tr -s ' ' | cut -d' ' -f1-5");
    assert!(list.ends_with("admin root admin - secret\napp app team - certificate"), "{list}");

    // Leases belong to the token's owner.
    let lease = site.json(&format!("{app} lease grant 1h"))["id"].clone();
    site.ok("mmapctl token create other --role app --cert-dir other");
    let lease = format!("https://$M0/v1/leases/{lease}");
    assert_eq!([status(site, "app", &lease), status(site, "other", &lease)], ["200", "404"]);

    site.ok("mmapctl token create brief --role app --ttl 1ms --cert-dir brief");
    wait("the expiry", || (status(site, "brief", "https://$M0/v1/whoami") == "401").then_some(()));
    site.fails("openssl x509 -checkend 1 -in brief/cert.pem", "");

    // The certificate is public, and useless without its key.
    let connections = [&TLS12, &TLS13].map(|version| {
        status_on(&mut connect(site, "other/key.pem", version)).expect_err("the handshake fails");
        let mut connection = connect(site, "app/key.pem", version);
        assert_eq!(status_on(&mut connection).expect("a response"), "200");
        connection
    });

    std::thread::scope(|scope| {
        let watch = format!("{} -N -m 60 -o events https://$M0/v1/watch?prefix=app/", curl("app"));
        let watch = scope.spawn(move || site.ok(&watch));
        wait("the watch", || {
            site.ok("mmapctl put app/b green");
            site.read("events").find("app/b")
        });
        site.ok("mmapctl token revoke app");
        watch.join().expect("the revocation ends the watch");
    });
    for mut connection in connections {
        assert_eq!(status_on(&mut connection).expect("a response"), "401");
    }
    // curl fails if it is rejected while it sends a body.
    let response = grpc_range(site, "app", "");
    assert!(response.contains("etcdserver: permission denied"), "{response}");
    // A new token with the same name has another key.
    site.ok("mmapctl token create app --role app --cert-dir new");
    assert_eq!(status(site, "app", "https://$M0/v1/keys/app/a"), "401");
    assert_eq!(status(site, "new", "https://$M0/v1/keys/app/a"), "200");
    // A browser that presents it can still sign in.
    assert_eq!(status(site, "app", "https://$M0/ui"), "200");
    assert_eq!(site.json(&format!("{app} --token {admin} whoami"))["name"], "admin");
    for entry in [r#"with role \"app\", with a certificate"#, "unknown credentials"] {
        wait("the audit log", || site.ok("cat $(find . -name audit.log)").find(entry));
    }
}

#[test]
fn a_certificate_outlives_the_ca() {
    let mut site = Site::new().bootstrap(1, "");
    site.ok(CREATE_APP);
    site.ok("mmapctl token create root --role root --cert-dir root");
    site.ok("mmapctl ca rotate; mmapctl save backup");
    site.ok(&format!("{} put app/a 1", ctl("app", "$M0")));
    // Go's TLS client offers a certificate only if the node names its issuer.
    let issuer = site.ok("openssl x509 -noout -issuer -in app/cert.pem | cut -d= -f2-");
    let handshake = site.ok("openssl s_client -tls1_2 -connect $M0 </dev/null");
    let (_, names) = handshake.split_once("Acceptable client certificate CA").expect("CA names");
    assert!(names.lines().any(|name| name == issuer), "{issuer}: {names}");

    // A restored cluster has an unrelated CA.
    site.ok("mmapd restore backup --db 1/data/db.mmapd --log 1/data/log");
    site.start(1, "init");
    site.login(1);
    site.fails(&format!("{} whoami", ctl("app", "$M1")), "unknown CA");
    site.ok(&format!("mmapctl ca cert >app/ca.pem; {} put app/a 2", ctl("app", "$M1")));

    // Without `init`, a restored node accepts no certificates, so none can be its administrator.
    site.ok("mmapd restore backup --db plain/db.mmapd --log plain/log");
    let port = site.places[2].1.port();
    let args = ["--port", &port.to_string(), "--db", "db.mmapd", "--log", "log"];
    let mut plain = Node::new(1, port, &site.path("plain"), &args);
    plain.start();
    site.ok("mmapctl --endpoint http://$M2 token revoke admin");
    site.fails("mmapctl --endpoint http://$M2 auth enable", "no administrator");
    site.fails("mmapctl --endpoint http://$M2 token create new --cert-dir new", "`mmapd init`");
}

#[test]
fn a_learner_issues_certificates_and_none_is_a_members() {
    default_timeouts();
    let mut site = Site::new().bootstrap(1, "");
    site.ok(r#"printf '[cluster]\nlearner = true' >learner.toml"#);
    site.start(1, &format!("join {} --config ../learner.toml", site.join_token()));
    site.ok("mmapctl login");
    site.ok("mmapctl --endpoint $M1 token create 'mmapd member 1' --role root --cert-dir root");
    assert!(!site.path("1/data/tls/ca.key").exists());
    for node in ["$M0", "$M1"] {
        site.ok(&format!("{} put a 1", ctl("root", node)));
        let request = format!("-X POST https://{node}/v1/raft/credentials");
        assert_eq!(status(&site, "root", &request), "403");
    }
    // Only the key identifies a token, and only with the CA's signature does one identify a member.
    site.ok("mkdir unknown member; cp root/ca.pem unknown; cp root/ca.pem member
         cp 0/data/tls/node.key member/key.pem
         openssl ecparam -genkey -name prime256v1 -out unknown/key.pem
         for dir in unknown member; do
           openssl req -x509 -key $dir/key.pem -subj '/CN=mmapd tokens' -out $dir/cert.pem
         done");
    for dir in ["unknown", "member"] {
        assert_eq!(status(&site, dir, "https://$M1/v1/whoami"), "401");
    }

    // A node that cannot catch up does not claim that a certificate is invalid.
    site.nodes[0].kill();
    assert_eq!(status(&site, "unknown", "https://$M1/v1/whoami"), "503");
    assert_eq!(status(&site, "unknown", "https://$M1/ui"), "200");
    assert_eq!(status(&site, "root", "https://$M1/v1/whoami"), "200");
}

#[test]
fn the_rest_api_certifies_a_public_key_and_accepts_retries() {
    let site = Site::new().bootstrap(1, "");
    site.ok("mkdir own; mmapctl ca cert >own/ca.pem
         openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out own/key.pem");
    let public_key = site.ok("openssl pkey -pubout -in own/key.pem");
    let builder = client::Client::builder([format!("https://{}", site.places[0].1)]);
    let builder = builder.authority(site.read("own/ca.pem").as_bytes()).expect("a CA");
    let admin = builder.token(&site.printed(0, "mmapd_")[0]).build().expect("a client");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let create = |name: &str, roles: &[&str], public_key: &str| {
        runtime.block_on(admin.create_certificate(&client::accounts::NewCertificate {
            name: name.into(),
            roles: roles.iter().map(|role| (*role).into()).collect(),
            public_key: public_key.into(),
            ..Default::default()
        }))
    };
    let private_key = site.read("own/key.pem");
    let error = create("own", &[], &private_key).expect_err("a private key");
    assert!(error.is("bad-request") && !error.to_string().contains("PRIVATE"), "{error}");
    for _ in 0..2 {
        let issued = create("own", &[], &public_key).expect("a certificate");
        assert_eq!(issued.ca, site.read("own/ca.pem"));
        std::fs::write(site.path("own/cert.pem"), issued.certificate).expect("a file");
        assert_eq!(site.json(&format!("{} whoami", ctl("own", "$M0")))["name"], "own");
    }
    for (name, roles) in [("own", &["root"][..]), ("admin", &["root"]), ("second", &[])] {
        assert!(create(name, roles, &public_key).expect_err(name).is("conflict"));
    }
}

#[test]
fn a_failed_command_leaves_neither_a_token_nor_files() {
    default_timeouts();
    let site = Site::new().bootstrap(1, "");
    let create = "mmapctl token create app --cert-dir";
    site.ok("mkdir used; echo mine >used/cert.pem");
    site.fails(&format!("{create} used"), "used/cert.pem already exists");
    site.fails(&format!("{create} used/cert.pem/app"), "cannot write to");
    site.fails(&format!("{create} /proc"), "cannot write to");
    site.fails(&format!("{create} new/app --role missing"), "does not exist");
    site.fails("mmapctl token create admin --cert-dir new/app", "already exists");

    assert_eq!(site.ok("mmapctl token list").lines().count(), 2);
    assert_eq!(site.ok("test ! -e new; ls used; cat used/cert.pem"), "cert.pem\nmine");
    site.ok(&format!("mv used/cert.pem used/notes; {create} used; test -e used/notes"));
}
