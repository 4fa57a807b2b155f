//! The memory of a node whose load has ended, and the automatic memory limit.

use crate::support::process::{Cluster, Node, free_port, metric, wait, wait_at_most};
use crate::support::programs::{MMAPD, mmapd};
use crate::support::timing::DEADLINE;

const KEYS: u64 = 200_000;
const LINES: u64 = 2000;
/// The target for a node at rest, whatever its number of keys.
const AT_REST: u64 = 40_000_000;

#[test]
fn an_idle_node_gives_back_what_its_load_has_taken() {
    let cluster = Cluster::start(1, "limits.memory = '4GiB'");
    let (node, value) = (&cluster.nodes[0], "v".repeat(256));
    let (mut client, mut most) = (node.client(), 0);
    for first in (0..KEYS / LINES).map(|batch| batch * LINES) {
        // Keys that lie far apart change many pages.
        let line = |n| format!(r#"{{"put":{{"key":"{:06}","value":"{value}"}}}}"#, n * 7919 % KEYS);
        let lines: Vec<String> = (first..first + LINES).map(line).collect();
        let kind = [("content-type", "application/x-ndjson")];
        let reply = client.ask("POST", "/v1/batch", &kind, lines.join("\n").as_bytes()).unwrap();
        assert_eq!(reply.status, 200);
        most = most.max(node.anonymous_bytes());
    }
    assert!(most > AT_REST * 3 / 2, "the load took only {most} bytes");
    let reserve = || std::fs::metadata(node.dir.join("db.mmapd.reserve")).unwrap().len();
    wait("the disk reserve covers larger checkpoints", || (reserve() > 96 << 20).then_some(()));
    let has_shrunk = || (node.anonymous_bytes() < AT_REST).then_some(());
    wait_at_most(2 * DEADLINE, "the node gives its memory back", has_shrunk);
    assert_eq!(node.client().read("000001").unwrap().text(), value);
}

/// Starts a node whose own mount namespace shows a cgroup of 240 MiB. Returns its log too.
fn in_small_container(dir: &std::path::Path, settings: &str) -> (Node, String) {
    const SCRIPT: &str = r#"cgroup=/sys/fs/cgroup
        mount -t tmpfs none $cgroup; mkdir $cgroup/memory
        echo $((240 << 20)) | tee $cgroup/memory.max >$cgroup/memory/memory.limit_in_bytes
        exec "$0" --config node.toml --port $1"#;
    let port = free_port();
    let args = ["-rm", "sh", "-ec", SCRIPT, MMAPD, &port.to_string()];
    let mut node = Node::new(1, port, dir, &args);
    node.program = "unshare".into();
    std::fs::write(dir.join("node.toml"), settings).expect("a file");
    node.start();
    let log = wait("the startup log", || Some(node.log_tail()).filter(|it| it.contains("serving")));
    (node, log)
}

#[test]
fn explicit_sizes_override_only_the_automatic_memory_limit() {
    let sizes = ["limits.pinned_bytes", "limits.in_flight_bytes", "etcd.answer_bytes"];
    let explicit = sizes.map(|name| format!("{name} = '100MiB'\n")).concat();
    let limited = format!("{explicit}limits.memory = '160MiB'");
    let defaults = include_str!("../../../config.toml");
    for (settings, overrides) in
        [("", false), (defaults, false), (&explicit, true), (&limited, false)]
    {
        let dir = tempfile::tempdir().expect("a directory");
        let (node, log) = in_small_container(dir.path(), settings);
        for name in sizes {
            let warning = format!("{name} overrides the automatic memory limit of 160MiB");
            assert_eq!(log.contains(&warning), overrides, "{name}");
            let is_lowered = log.lines().any(|it| it.contains("lowered") && it.contains(name));
            assert_eq!(is_lowered, !overrides, "{name}");
        }
        let mut client = node.client();
        for key in ["a", "b", "c", "d", "e"] {
            assert_eq!(client.put(key, "v".repeat(7 << 20)).unwrap().status, 201);
        }
        let all = br#"{"key": "AA==", "range_end": "AA=="}"#;
        let status = client.ask("POST", "/v3/kv/range", &[], all).unwrap().status;
        assert_eq!(status, if overrides { 200 } else { 429 }, "{settings}");
    }
}

#[test]
fn check_config_warns_of_a_setting_that_overrides_the_memory_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut check = mmapd(&dir);
    check.arg("--check-config").env("MMAPD_LIMITS__WATCHES", "400000000");
    let output = check.output().expect("mmapd runs");
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{warnings}");
    assert!(warnings.contains("watches overrides") && warnings.contains("raised to"), "{warnings}");
}

#[test]
fn only_counts_above_their_defaults_raise_the_automatic_memory_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = "limits.watches = 200000\netcd.streams = 100000\nwatch.recent = '1MiB'";
    let (node, log) = in_small_container(dir.path(), settings);
    assert!(log.contains("limits.watches overrides") && log.matches("overrides").count() == 1);
    assert!(metric(node.addr, "mmapd_client_memory_limit_bytes") > Some(200_000.0 * 4096.0));
}
