//! `mmapctl revert`.

use serde_json::json;

use super::support::process::Cluster;
use super::{Ctl, FAILURE, NOT_FOUND};

#[test]
fn a_revert_restores_value_and_content_type_or_changes_nothing() {
    let cluster = Cluster::start(1, "");
    let ctl = Ctl::of(&cluster);
    let before = ctl.json(&["put", "other", "x"])["revision"].to_string();
    let good = ctl.json(&["put", "k", "good", "--content-type=x/y"])["revision"].to_string();
    ctl.says(&["lease", "grant", "1h", "--id=77"]);
    for (change, lease, expires) in [
        (&["put", "k", "bad", "--lease=77"][..], json!(77), true),
        (&["put", "k", "bad", "--ttl=1h"], json!(null), true),
        (&["del", "k"], json!(null), false),
    ] {
        ctl.says(change);
        ctl.says(&["revert", "k", "--revision", &good]);
        let now = ctl.json(&["get", "k"]);
        assert!(now["value"] == "good" && now["content_type"] == "x/y", "{now}");
        assert_eq!(now["lease"], lease);
        assert_eq!(now["ttl"].is_string() || now["lease"].is_u64(), expires, "{now}");
    }

    let last = ctl.json(&["get", "k"]);
    assert_eq!(ctl.fails(&["revert", "k", "--revision", &before]).0, NOT_FOUND);
    let body = json!({"revision": last["mod_revision"]}).to_string();
    let compacted =
        cluster.nodes[0].client().ask("POST", "/v3/kv/compaction", &[], body.as_bytes());
    assert_eq!(compacted.expect("a response").status, 200);
    let (code, why) = ctl.fails(&["revert", "k", "--revision", &good]);
    assert!(code == FAILURE && why.contains("compacted"), "{why}");
    assert_eq!(ctl.json(&["get", "k"]), last);
}
