//! `mmapctl quota`, `du` and `top` on three nodes.

use credentials::auth::Hash;
use serde_json::json;

use super::support::process::{Cluster, wait};
use super::{Ctl, FAILURE, NOT_FOUND, USAGE};

#[test]
fn quotas_apply_on_all_nodes_and_survive_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let (tokens, secret) = (dir.path().join("tokens.toml"), dir.path().join("secret"));
    let file = format!(
        "anonymous = ['admin']\n\
         [[roles]]\nname = 'admin'\nrights = [{{ verbs = ['read', 'write', 'observe', 'operate'] }}]\n\
         [[roles]]\nname = 'team'\nrights = [{{ verbs = ['read'] }}]\n\
         [[tokens]]\nname = 'ci'\nsha256 = '{}'\nroles = ['team']\nowner = 'shop'\n",
        Hash::of(b"ci")
    );
    std::fs::write(&tokens, file).expect("a file");
    std::fs::write(&secret, "the-nodes-of-this-test-share-this-secret").expect("a file");
    let mut cluster =
        Cluster::start(3, &format!("[auth]\ntokens = {tokens:?}\npeer_secret = {secret:?}\n"));
    let ctl = Ctl::of(&cluster);
    // More keys than one entry counts or deletes.
    let lines: String = (0..17_000)
        .map(|n| format!("{}\n", json!({"key": format!("shop/{n}"), "value": "x"})))
        .collect();
    assert!(ctl.with_input(&["load", "-"], lines.as_bytes()).status.success());
    ctl.says(&["quota", "set", "--prefix=shop/", "--keys=17000"]);
    let warning = |args: &[&str]| super::text(&ctl.run(args).stderr);
    assert_eq!(warning(&["quota", "set", "--owner=shop", "--requests=1"]), "");
    for args in [&["quota", "set", "--owner=typo", "--requests=1"][..], &["quota", "list"]] {
        assert!(warning(args).contains("the quota of \"typo\" applies to no caller"), "{args:?}");
    }
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.nodes.iter_mut().for_each(|node| node.wait_ready());
    wait("the count", || ctl.says(&["quota", "list"]).contains("17000  17000  100%").then_some(()));
    assert_eq!(ctl.json(&["du"])["bytes"], ctl.json(&["quota", "list"])["storage"][0]["bytes"]);

    let read = |node: usize| {
        let headers = [("Authorization", "Bearer ci")];
        cluster.nodes[node]
            .client()
            .ask("GET", "/v1/keys/shop/1", &headers, b"")
            .map(|it| it.status)
    };
    wait("another node's usage", || {
        read(2).ok()?;
        (ctl.json(&["quota", "list"])["rates"][0]["requests"] == 1).then_some(())
    });
    wait("another node's rejections", || {
        read(2).ok()?;
        let top = ctl.json(&["top", "--sort=rejections"]);
        (top["nodes"] == json!([1, 2, 3]) && top["callers"][0]["name"] == "owner:shop")
            .then_some(())
    });
    for (node, endpoint) in ctl.endpoints.iter().enumerate() {
        wait("a rejection", || (read(node).ok()? == 429).then_some(()));
        let (code, why) = ctl.fails(&["--endpoint", endpoint, "put", "shop/new", "x"]);
        assert!(code == FAILURE && why.contains("17000 of 17000 keys"), "{why}");
    }
    assert_eq!(ctl.says(&["--token=ci", "get", "shop/1"]), "x", "the client waits and retries");
    ctl.says(&["quota", "set", "--prefix=shop/", "--keys=1"]);
    assert_eq!(
        cluster.nodes[0]
            .client()
            .ask("DELETE", "/v1/keys?prefix=shop/", &[], b"")
            .expect("a response")
            .status,
        200
    );
    wait("the deleted keys are reclaimed", || {
        let put = ctl.run(&["put", "shop/new", "x"]);
        let why = super::text(&put.stderr);
        assert!(put.status.success() || why.contains("still being reclaimed"), "{why}");
        put.status.success().then_some(())
    });

    ctl.says(&["quota", "remove", "--owner=shop"]);
    assert_eq!(ctl.fails(&["quota", "remove", "--owner=shop"]).0, NOT_FOUND);
    for args in [&["--keys=1"][..], &["--prefix=a"], &["--owner=a", "--keys=1"]] {
        assert_eq!(ctl.fails(&[&["quota", "set"], args].concat()).0, USAGE);
    }
}
