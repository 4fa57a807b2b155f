//! Required client certificates, server-only certificates, and the diagnosis of unsupported ones.
//! OpenSSL creates them, as it does for operators.

use std::path::Path;

use crate::support::process::{Node, free_port, wait};
use crate::support::programs::{code_and_text, shell};
use crate::support::timing::no_pauses;

const CERTIFICATES: &str = r#"
key="-nodes -newkey ec -pkeyopt ec_paramgen_curve"
signed="-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
new() { name=$1; shift; openssl req -x509 -subj /CN=$name -keyout $name.key -out $name.pem "$@"; }
new ca $key:P-256
new server $key:P-256 $signed -addext extendedKeyUsage=serverAuth
new client $key:P-256 $signed -addext extendedKeyUsage=clientAuth
new p521 $key:P-521 $signed
openssl req -new $key:P-256 -subj /CN=v1 -keyout v1.key -out v1.csr
# From OpenSSL 3.2 on, version 1 needs a flag.
openssl req -x509v1 -config /dev/null -in v1.csr -CA ca.pem -CAkey ca.key -out v1.pem ||
    openssl x509 -req -in v1.csr -CA ca.pem -CAkey ca.key -out v1.pem
printf '[tls]\ncert="server.pem"\nkey="server.key"\nca="ca.pem"\nnames="server"\nrequire_client_cert=true' >node.toml
"#;

/// Runs a shell command, and checks whether it succeeds and what it prints.
#[track_caller]
pub(crate) fn check(dir: &Path, line: &str, succeeds: bool, expected: &str) {
    let (code, output) = code_and_text(shell(dir, line).env("HOME", dir));
    assert!((code == Some(0)) == succeeds && output.contains(expected), "{line}: {output}");
}

#[test]
fn a_single_node_with_a_server_only_certificate_can_require_client_certificates() {
    no_pauses();
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let dir = dir.path();
    check(dir, CERTIFICATES, true, "");
    let mut node = Node::new(1, port, dir, &["--config", "node.toml", "--port", &port.to_string()]);
    node.spawn();
    let ctl = format!("mmapctl --endpoint 127.0.0.1:{port} --cacert ca.pem");
    check(
        dir,
        &format!("{ctl} --timeout 20s put a blue --cert client.pem --key client.key"),
        true,
        "created",
    );
    for (name, advice) in [
        ("v1", "version 1"),
        ("p521", "P-521"),
        ("ca", "its own end-entity"),
        ("server", "clientAuth"),
    ] {
        check(
            dir,
            &format!(
                "curl --cacert ca.pem --cert {name}.pem --key {name}.key https://127.0.0.1:{port}/livez"
            ),
            false,
            "",
        );
        let is_logged = |line: &str| line.contains("handshake failed") && line.contains(advice);
        wait(advice, || node.log_tail().lines().any(is_logged).then_some(()));
    }
    check(dir, &format!("{ctl} --timeout 1s put a red"), false, "");
    check(dir, &format!("{ctl} get a --cert client.pem"), false, "together");
    check(dir, &format!("{ctl} get a --cert client.pem --key ca.key"), false, "KeyMismatch");
    check(
        dir,
        &format!("{ctl} watch --key a --cert client.pem --cert-key ca.key"),
        false,
        "KeyMismatch",
    );
    check(
        dir,
        &format!("{ctl} --cert client.pem --key client.key login; cd /; mmapctl get a"),
        true,
        "blue",
    );
}

#[test]
fn unusable_node_certificates_are_explained() {
    let dir = tempfile::tempdir().expect("a directory");
    check(dir.path(), CERTIFICATES, true, "");
    for (variables, advice) in [
        ("MMAPD_TLS__CERT=v1.pem MMAPD_TLS__KEY=v1.key", "version 1"),
        ("MMAPD_TLS__CERT=p521.pem MMAPD_TLS__KEY=p521.key", "not P-521"),
        ("MMAPD_TLS__CERT=ca.pem MMAPD_TLS__KEY=ca.key", "CA:FALSE"),
        ("MMAPD_CLUSTER__JOIN=127.0.0.1:1", "serverAuth,clientAuth"),
        ("MMAPD_TLS__ALSO_PLAIN=true", "cannot be combined"),
    ] {
        check(
            dir.path(),
            &format!("{variables} mmapd --config node.toml --check-config"),
            false,
            advice,
        );
    }
}
