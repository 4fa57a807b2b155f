//! A caller pays for the work of its log entries, so its costly writes do not pile up in the log.

use std::net::Ipv4Addr;
use std::thread;

use etcd_proto::messages::{TxnRequest, TxnResponse};
use serde_json::{Value, json};

use crate::access::accounts::with_gated_follower;
use crate::support::etcd::{Http2, message};
use crate::support::process::{Cluster, Node, wait, wait_for_newest_rules, whole_machine};
use crate::support::proxy::Held;

const KEYS: usize = 20_000;
/// Transactions that are sent at once. Their size alone would admit all of them.
const BURST: usize = 5;

fn fill(node: &Node) {
    let line = |n| format!("{}\n", json!({"put": {"key": format!("queue/{n}"), "value": "v"}}));
    for first in (0..KEYS).step_by(2000) {
        let body: String = (first..first + 2000).map(line).collect();
        let reply = node.client().ask("POST", "/v1/batch", &[], body.as_bytes()).expect("a reply");
        assert!(reply.text().contains(r#""applied":2000"#), "{}", reply.text());
    }
}

/// Sends transactions that write a key and scan all keys `scans` times. Returns their errors.
fn burst(node: &Node, scans: usize) -> Vec<String> {
    let oldest = json!({"request_range": {
        "key": "queue/", "range_end": "queue0", "limit": 1,
        "sort_order": "ASCEND", "sort_target": "CREATE",
    }});
    let mut steps = vec![oldest; scans];
    steps.push(json!({"request_put": {"key": "last"}}));
    let request = message::<TxnRequest>(json!({"success": Value::from(steps)}));
    let grpc = Http2::to(node.addr);
    let calls: Vec<_> =
        (0..BURST).map(|_| grpc.begin("KV/Txn", &request).expect("a call")).collect();
    calls.into_iter().filter_map(|mut call| call.next::<TxnResponse>().err()).collect()
}

#[test]
fn measured_transactions_that_scan_enter_the_log_one_at_a_time() {
    let _machine = whole_machine();
    // Without optimisation, one scan can take seconds.
    let timeout = if cfg!(debug_assertions) { "8s" } else { "1s" };
    // The last transaction of a burst waits for all others.
    let limits = "[limits]\nrequest_timeout = '3m'\nmax_timeout = '3m'";
    let tuning = format!("{limits}\n[raft]\nelection_timeout = '{timeout}'\n");
    let cluster = Cluster::start(3, &tuning);
    let (at, term) = cluster.leader_after(0);
    let leader = &cluster.nodes[at];
    let follower = &cluster.nodes[(at + 1) % 3];
    wait_for_newest_rules(leader.addr, "");
    fill(leader);
    cluster.settle();
    let quiet = cluster.nodes[(at + 2) % 3].client();
    let mut quiet = quiet.with_source(Ipv4Addr::new(127, 0, 0, 2));

    // Six scans read more keys than a transaction may.
    for (node, scans, rejected) in [(leader, 4, 0), (follower, 4, 0), (follower, 6, BURST)] {
        thread::scope(|scope| {
            let busy = scope.spawn(|| burst(node, scans));
            while !busy.is_finished() {
                let status = wait("a status", || leader.status());
                let index = |name: &str| status[name].as_u64().expect("an index");
                // One scan, the quiet client's write, and a sweep.
                assert!(index("last_log_index") - index("applied_index") <= 3, "{status}");
                assert!(quiet.put("quiet", "v").expect("a reply").status < 300);
                assert_eq!(quiet.get("/readyz").expect("a reply").status, 200);
            }
            let errors = busy.join().expect("no panic");
            assert_eq!(errors.len(), rejected, "{errors:?}");
            assert!(errors.iter().all(|it| it.contains("use smaller ranges")), "{errors:?}");
        });
    }
    assert_eq!(cluster.leader_after(0), (at, term));
}

/// The transaction of etcd's `Mutex.Lock`.
fn lock(name: &str) -> TxnRequest {
    let key = format!("{name}/1");
    let holder = json!({"request_range": {
        "key": format!("{name}/"), "range_end": format!("{name}0"), "limit": 1,
        "sort_order": "ASCEND", "sort_target": "CREATE",
    }});
    message(json!({
        "compare": [{"key": key, "target": "CREATE", "create_revision": 0}],
        "success": [{"request_put": {"key": key}}, holder],
        "failure": [{"request_range": {"key": key}}, holder],
    }))
}

#[test]
fn transactions_on_short_ranges_enter_the_log_together() {
    let (mut cluster, gate) = with_gated_follower();
    cluster.settle();
    let at = cluster.leader_after(0).0;
    cluster.nodes[1 - at].kill();
    let leader = &cluster.nodes[at];
    let last_index = || wait("a status", || leader.number("last_log_index"));
    let before = last_index();
    gate.hold(Held::From("mutex/"));
    let grpc = Http2::to(leader.addr);
    let begin = |nth| grpc.begin("KV/Txn", &lock(&format!("mutex/{nth}"))).expect("a call");
    let calls: Vec<_> = (0..20).map(begin).collect();
    // A caller's first transaction on a long range would be alone.
    wait("eight uncommitted entries", || (last_index() >= before + 8).then_some(()));
    gate.hold(Held::Nothing);
    for mut call in calls {
        assert!(call.next::<TxnResponse>().expect("a response").succeeded);
    }
}
