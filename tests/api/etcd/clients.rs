//! What real clients of etcd assume about watches, limits and small responses.

use std::io::Write as _;

use bytes::Bytes;
use etcd_proto::Codec;
use etcd_proto::messages::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, WatchRequest, WatchResponse,
};
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use settings::Config;

use crate::access::revoked::access;
use crate::etcd::calls::{call, put};
use crate::support::etcd::{Http2, gateway, message, number};
use crate::support::http::Server;
use crate::support::process::wait;

fn watch(key: &str) -> WatchRequest {
    message(json!({"create_request": {"key": key}}))
}

fn put_all(server: &Server, keys: &[String], value: &str) {
    for keys in keys.chunks(100) {
        let puts = keys.iter().map(|key| json!({"request_put": {"key": key, "value": value}}));
        call(server, "kv/txn", json!({"success": Value::from_iter(puts)}));
    }
}

#[test]
fn a_deletion_that_exceeds_the_history_ends_no_watch_of_other_keys() {
    let mut config = Config::default();
    config.storage.history_bytes = 1 << 20;
    let server = Server::start(config);
    let names = |prefix: &str, count| Vec::from_iter((0..count).map(|it| format!("{prefix}{it}")));
    put_all(&server, &names("old/", 3000), &"x".repeat(4000));
    let (grpc, services) = (Http2::to(server.address), names("service/", 300));
    let mut stream = grpc.stream("Watch/Watch").expect("a stream");
    for key in &services {
        stream.send(&watch(key));
        assert!(stream.next::<WatchResponse>().expect("a watch").created);
    }
    let deleted = call(&server, "kv/deleterange", json!({"key": "old/", "range_end": "old0"}));
    let revision = number(&deleted["header"]["revision"]);
    wait("the history is trimmed", || server.handle.stale_view().kept(revision - 1).err());
    put_all(&server, &services, "up");
    for _ in &services {
        let response: WatchResponse = stream.next().expect("a response");
        assert_eq!((response.canceled, response.events.len()), (false, 1));
    }
    wait("the alarm", || {
        (server.json("/v1/status")["alarms"] == json!(["history-short"])).then_some(())
    });
    assert_eq!(call(&server, "maintenance/status", json!({})).get("errors"), None);
}

#[test]
fn without_auto_compaction_only_clients_trim_the_history() {
    let mut config = Config::default();
    let storage = &mut config.storage;
    (storage.auto_compaction, storage.history, storage.history_bytes) = (false, 1, 1);
    let server = Server::start(config);
    let written = ["1", "2", "3"].map(|value| put(&server, "a", value));
    // Its expiry shows that a sweep has run.
    assert_eq!(server.ask("PUT", "/v1/keys/short?ttl=1ms").status, 201);
    wait("a sweep", || (server.json("/v1/status")["keys"] == 1).then_some(()));
    let old = call(&server, "kv/range", json!({"key": "a", "revision": written[0]}));
    assert_eq!(old["kvs"][0]["value"], "1");
}

#[test]
fn both_apis_have_the_same_oldest_revision() {
    let server = Server::start(Config::default());
    wait("the newest rules", || (server.handle.stale_view().rules() == state::RULES).then_some(()));
    let written = ["0", "1", "2", "3", "4"].map(|value| put(&server, "a", value));
    let has_oldest = |oldest: u64| {
        for revision in written {
            let rest = server.ask("GET", &format!("/v1/keys/a?revision={revision}")).status;
            let etcd =
                gateway(server.address, "kv/range", json!({"key": "a", "revision": revision}));
            let wanted = if revision < oldest { (410, false) } else { (200, true) };
            assert_eq!((rest, etcd.is_ok()), wanted, "revision {revision}, oldest {oldest}");
        }
        assert_eq!(server.json("/v1/history")["oldest_revision"], oldest);
    };
    call(&server, "kv/compaction", json!({"revision": written[1]}));
    has_oldest(written[1]);
    assert_eq!(server.ask("DELETE", &format!("/v1/history?before={}", written[3])).status, 200);
    has_oldest(written[3]);
}

#[test]
fn watches_do_not_count_as_requests_of_their_connection() {
    let mut config = Config::default();
    config.limits.streams = 2;
    let server = Server::start(config);
    let grpc = Http2::to(server.address);
    let begin = |nth| grpc.begin("Watch/Watch", &watch(&format!("key{nth}"))).expect("a stream");
    let mut streams = Vec::from_iter((0..1100).map(begin));
    assert!(streams.iter_mut().all(|it| it.next::<WatchResponse>().expect("a watch").created));
    // More than `limits.streams`, with more bytes than the window of the connection.
    let request: PutRequest = message(json!({"key": "key7", "value": "x".repeat(200_000)}));
    let mut puts = Vec::from_iter((0..30).map(|_| grpc.begin("KV/Put", &request).expect("a call")));
    puts.iter_mut().for_each(|put| drop(put.next::<PutResponse>().expect("a write")));
    assert!(!streams[7].next::<WatchResponse>().expect("events").events.is_empty());
}

#[test]
fn large_writes_wait_for_memory() {
    let mut config = Config::default();
    let limits = &mut config.limits;
    (limits.value, limits.txn_bytes, limits.in_flight_bytes) = (1 << 20, 1 << 20, 8 << 20);
    let server = Server::start(config);
    let grpc = Http2::to(server.address);
    let request: PutRequest = message(json!({"key": "secret", "value": "x".repeat(900_000)}));
    let mut puts = Vec::from_iter((0..40).map(|_| grpc.begin("KV/Put", &request).expect("a call")));
    puts.iter_mut().for_each(|put| drop(put.next::<PutResponse>().expect("a write")));
}

#[test]
fn a_repeated_lease_is_renewed_once_in_an_entry() {
    let mut batch = replica::node::RenewalBatch::default();
    assert!((0..100).all(|other| batch.add(&[7; 1000]) && batch.add(&[100 + other])));
    let state::Command::KeepAlive { ids } = batch.command() else { panic!("a renewal") };
    assert_eq!(ids.len(), 101);
    assert!(!batch.add(&Vec::from_iter(1000..5000)), "the entry is full");
}

#[expect(clippy::big_endian_bytes, reason = "gRPC has its lengths in that order")]
fn gzipped(message: &dyn etcd_proto::Message) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&Codec::Grpc.encode(message)[5..]).expect("memory");
    let packed = encoder.finish().expect("memory");
    [&[1][..], &u32::try_from(packed.len()).expect("short").to_be_bytes(), &packed].concat().into()
}

#[test]
fn gzip_is_accepted_up_to_the_limit_of_the_plain_message() {
    let server = Server::start(Config::default());
    let mut grpc = Http2::to(server.address);
    grpc.headers = vec![("grpc-encoding", "gzip".into())];
    let put = |len: usize| {
        let (key, value) = ("a".into(), vec![b'x'; len].into());
        let mut call = grpc.stream("KV/Put").expect("a call");
        call.finish(gzipped(&PutRequest { key, value, ..PutRequest::default() }));
        call.next::<PutResponse>().map(drop)
    };
    assert_eq!(put(100_000), Ok(()));
    assert_eq!(put(20 << 20), Err("3 etcdserver: request is too large".into()));
    assert_eq!(server.ask("GET", "/v1/keys/a").body.len(), 100_000);
    let mut stream = grpc.stream("Lease/LeaseKeepAlive").expect("a stream");
    let both = [7, 8].map(|id| gzipped(&LeaseKeepAliveRequest { id })).concat();
    both.chunks(9).for_each(|part| stream.send_raw(Bytes::copy_from_slice(part)));
    assert_eq!(
        [0; 2].map(|_| stream.next::<LeaseKeepAliveResponse>().expect("a reply").id),
        [7, 8]
    );
}

#[test]
fn a_grpc_call_without_credentials_gets_an_error_that_is_not_retried() {
    let server = Server::with_access(Config::default(), access(""));
    let (mut grpc, request) =
        (Http2::to(server.address), message::<RangeRequest>(json!({"key": "a"})));
    let error = |grpc: &Http2| grpc.call::<RangeResponse>("KV/Range", &request).expect_err("no");
    assert_eq!(error(&grpc), "3 etcdserver: user name is empty");
    grpc.headers = vec![("token", "unknown".into())];
    assert_eq!(error(&grpc), "16 etcdserver: invalid auth token");
    let json = gateway(server.address, "kv/range", json!({"key": "a"}));
    assert_eq!(json, Err("401 16 etcdserver: invalid auth token".into()));
}

#[test]
fn a_new_member_is_unstarted_and_never_has_the_id_of_a_removed_one() {
    let server = Server::start(Config::default());
    wait("the newest rules", || (server.handle.stale_view().rules() == state::RULES).then_some(()));
    let add = json!({"peerURLs": [format!("http://127.0.0.1:{}", crate::support::process::free_port())], "isLearner": true});
    for id in 2..5 {
        let member = call(&server, "cluster/member/add", add.clone())["member"].take();
        assert_eq!(number(&member["ID"]), id);
        assert_eq!((member.get("name"), member.get("clientURLs")), (None, None));
        let left = call(&server, "cluster/member/remove", json!({"ID": id}));
        assert_eq!(left["members"][0]["name"], "node1");
    }
}

#[test]
fn the_probes_of_etcd_take_their_parameters() {
    let server = Server::start(Config::default());
    let status = |path: &str| server.ask("GET", path).status;
    wait("it is ready", || (status("/health") == 200).then_some(()));
    call(&server, "maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE"}));
    for (path, wanted) in [
        ("/health", 503),
        ("/health?exclude=CORRUPT", 503),
        ("/health?exclude=NOSPACE&serializable=false", 200),
        ("/readyz?exclude=data_corruption&exclude=linearizable_read&verbose", 200),
        ("/readyz/linearizable_read", 200),
        ("/readyz/data_corruption", 200),
        ("/livez?exclude=serializable_read", 200),
        ("/livez/serializable_read", 200),
        ("/livez/nonsense", 404),
    ] {
        assert_eq!(status(path), wanted, "{path}");
    }
}

#[test]
fn a_watch_from_a_negative_revision_is_cancelled_as_compacted() {
    let server = Server::start(Config::default());
    let grpc = Http2::to(server.address);
    let request: WatchRequest =
        message(json!({"create_request": {"key": "a", "start_revision": -1}}));
    let response: WatchResponse =
        grpc.begin("Watch/Watch", &request).expect("a stream").next().expect("a response");
    assert!(response.canceled && response.cancel_reason.ends_with("compacted"), "{response:?}");
}
