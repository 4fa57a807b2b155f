//! The programs that tests start do not see the developer's variables.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::{env, fs};

use crate::support::process::Cluster;
use crate::support::programs::{code_and_text, isolated, mmapctl, shell};

const TEST: &str = "isolation::programs_do_not_inherit_variables";
/// Set in the copy of this test program that has the variables.
const IS_CHILD: &str = "ISOLATION_CHILD";

#[test]
fn programs_do_not_inherit_variables() {
    if env::var_os(IS_CHILD).is_some() {
        return use_a_node_and_a_shell();
    }
    let home = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mut child = isolated(env::current_exe().unwrap());
    child.args(["--exact", TEST]).env(IS_CHILD, "1");
    for name in ["MMAPD_CLUSTER__JOIN", "ETCDCTL_ENDPOINTS", "AWS_ENDPOINT_URL", "http_proxy"] {
        child.env(name, &url);
    }
    for name in ["MMAPD_BACKUP__URL", "MMAPD_CERT", "XDG_CONFIG_HOME", "HOME"] {
        child.env(name, home.path());
    }

    let (code, text) = code_and_text(&mut child);
    assert!(code == Some(0) && text.contains(" 1 passed"), "{text}");
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    assert_eq!(fs::read_dir(&home).unwrap().count(), 0);
}

fn use_a_node_and_a_shell() {
    let (_, variables) = code_and_text(&mut shell("/", "env"));
    for part in ["MMAPD_", "ETCDCTL_", "AWS_", "_proxy=", "HOME="] {
        assert!(!variables.contains(part), "{variables}");
    }
    let cluster = Cluster::start(1, "");
    let (code, text) = code_and_text(mmapctl(cluster.nodes[0].addr).args(["put", "key", "value"]));
    assert_eq!(code, Some(0), "{text}");
}
