//! When the CN of a client certificate is a user: with etcd's flags, and with mmapd's settings.

use crate::access::client_certificates::check;
use crate::support::process::{Node, free_port};
use crate::support::timing::no_pauses;

const CERTIFICATES: &str = r#"
signed="-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
new() {
    name=$1; shift
    openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=$name \
        -keyout $name.key -out $name.pem "$@"
}
new ca; new server $signed; new root $signed
"#;

/// Starts a node with a client port. `arguments` has the placeholders `CLIENT` and `PEER` for the
/// ports. Enables authentication, and checks whether the certificate `root` is that user.
fn check_login(arguments: &str, is_user: bool) {
    // The timeout of `mmapctl` for a TLS handshake is fixed.
    no_pauses();
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    check(dir, CERTIFICATES, true, "");
    let client = free_port();
    let peer = free_port();
    let fill =
        |text: &str| text.replace("CLIENT", &client.to_string()).replace("PEER", &peer.to_string());
    let settings = "[clients]\nlisten = 'https://127.0.0.1:CLIENT'\n\
        cert = 'server.pem'\nkey = 'server.key'\nca = 'ca.pem'\n";
    std::fs::write(dir.join("node.toml"), fill(settings)).expect("a file");
    let arguments = fill(arguments);
    let mut node = Node::new(1, peer, dir, &arguments.split(' ').collect::<Vec<_>>());
    node.start();
    let ctl = format!(
        "mmapctl --endpoint https://127.0.0.1:{client} --cacert ca.pem --cert root.pem --key root.key"
    );
    check(
        dir,
        &format!("echo right | {ctl} user create root --role root; {ctl} auth enable"),
        true,
        "enabled",
    );
    for _ in 0..3 {
        check(dir, &format!("{ctl} put a blue"), is_user, "");
    }
    if is_user {
        check(dir, &format!("{ctl} history a -o json"), true, r#""by":"root""#);
    }
    check(
        dir,
        &format!("{ctl} --token $(echo right | {ctl} user login root) put b red"),
        true,
        "created",
    );
    node.stop();
    assert_eq!(node.log_tail().matches("pass --client-cert-auth").count(), usize::from(!is_user));
}

const ETCD: &str = "etcd --name=a --data-dir=data --initial-cluster=a=http://127.0.0.1:PEER \
    --listen-peer-urls=http://127.0.0.1:PEER --initial-advertise-peer-urls=http://127.0.0.1:PEER \
    --listen-client-urls=https://127.0.0.1:CLIENT --advertise-client-urls=https://127.0.0.1:CLIENT \
    --cert-file=server.pem --key-file=server.key --trusted-ca-file=ca.pem";

#[test]
fn with_etcd_flags_a_certificate_is_a_user_only_with_client_cert_auth() {
    check_login(ETCD, false);
    check_login(&format!("{ETCD} --client-cert-auth"), true);
}

#[test]
fn with_clients_ca_a_certificate_is_a_user_by_default() {
    check_login("--config node.toml --port PEER", true);
}
