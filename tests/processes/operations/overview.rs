//! Any node gives the figures and the status of all members, and names those that do not answer.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::process::{Cluster, wait};
use crate::support::timing::quick_elections;

#[test]
fn one_node_speaks_for_all_that_answer() {
    quick_elections();
    let cluster = Cluster::start(3, "");
    let get = |path: &str| cluster.nodes[0].client().get(path).expect("an answer");
    let reads = |more: &str| -> (u64, Value) {
        let mut load = get(&format!("/v1/cluster/load?last=3m{more}")).json();
        let samples = load["samples"].as_array().expect("samples").iter();
        (samples.filter_map(|it| it["reads"]["count"].as_u64()).sum(), load["missing"].take())
    };
    for (node, count) in cluster.nodes.iter().zip([1, 10, 100]) {
        let mut client = node.client();
        for _ in 0..count {
            assert_eq!(client.get("/v1/keys?consistency=stale").expect("an answer").status, 200);
        }
    }
    wait("all reads are counted", || (reads("") == (111, json!([]))).then_some(()));
    wait("those of node 2", || (reads("&node=2") == (10, json!([]))).then_some(()));
    assert_eq!(get("/v1/cluster/load?node=4").status, 404);
    assert_eq!(get("/v1/cluster/load?last=2h").status, 400);

    cluster.nodes[2].signal(Signal::STOP);
    wait("the hung node is left out", || (reads("") == (11, json!([3]))).then_some(()));
    let status = wait("its status too", || {
        Some(get("/v1/cluster/status").json()).filter(|it| it["missing"] == json!([3]))
    });
    assert_eq!([&status["members"][0]["id"], &status["members"][1]["id"]], [1, 2]);
}
