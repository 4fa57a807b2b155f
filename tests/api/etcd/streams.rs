//! etcd's calls that last: watches, renewals, locks, elections, snapshots and reflection.

use std::time::Duration;

use etcd_proto::messages::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, LockRequest, LockResponse, ProclaimRequest, ProclaimResponse,
    SnapshotRequest, SnapshotResponse, WatchRequest, WatchResponse,
};
use etcd_proto::reflection::{ServerReflectionRequest, ServerReflectionResponse};
use replica::node::backup::BackupReader;
use serde_json::{Value, json};
use settings::Config;

use crate::access::revoked::access;
use crate::cli::{Running, expect, output};
use crate::etcd::calls::{call, put};
use crate::support::etcd::{Exchange, Http2, gateway, message, number};
use crate::support::http::Server;
use crate::support::process::wait;

fn next(stream: &mut Exchange<'_>) -> WatchResponse {
    stream.next().expect("a message")
}

fn send(stream: &mut Exchange<'_>, request: Value) {
    stream.send(&message::<WatchRequest>(request));
}

fn create(stream: &mut Exchange<'_>, watch: Value) -> WatchResponse {
    send(stream, Value::from_iter([("create_request", watch)]));
    next(stream)
}

#[test]
fn one_stream_has_many_watches() {
    let mut config = Config::default();
    (config.limits.watches, config.watch.progress) = (3, Duration::from_millis(50));
    let server = Server::start(config);
    let grpc = Http2::to(server.address);
    let stream = &mut grpc.stream("Watch/Watch").expect("a stream");
    for (watch, id, reason) in [
        (json!({"key": "a", "watch_id": 1}), 1, ""),
        (json!({"key": "a", "watch_id": 1}), -1, "on the WatchStream"),
        (json!({"key": "b", "range_end": "a"}), -1, "range is empty"),
        (json!({"key": "b1", "range_end": "b3"}), 0, ""),
        (json!({"key": "c", "filters": ["NOPUT"], "prev_kv": true}), 2, ""),
        (json!({"key": "d"}), -1, "too many requests"),
    ] {
        let made = create(stream, watch);
        assert_eq!((made.created, made.canceled, made.watch_id), (true, id < 0, id));
        assert!(made.cancel_reason.ends_with(reason), "{made:?}");
    }
    send(stream, json!({"cancel_request": {"watch_id": 1}}));
    assert!(next(stream).canceled);
    let [.., last] = ["a", "b3", "c", "b2"].map(|key| put(&server, key, "old"));
    let got = next(stream);
    assert_eq!(
        (got.watch_id, got.events.len(), got.events[0].kv.mod_revision),
        (0, 1, last.cast_signed())
    );
    call(&server, "kv/deleterange", json!({"key": "c"}));
    assert_eq!(next(stream).events.remove(0).prev_kv.expect("it was asked for").value, "old");

    call(&server, "kv/compaction", json!({"revision": last}));
    create(stream, json!({"key": "a", "start_revision": last - 1}));
    assert_eq!(next(stream).compact_revision, last.cast_signed());
    let quiet = create(stream, json!({"key": "q", "progress_notify": true})).watch_id;
    let newest = put(&server, "other", "").cast_signed();
    wait("progress", || {
        Some(next(stream)).filter(|it| (it.watch_id, it.header.revision) == (quiet, newest))
    });
}

#[test]
fn a_watch_from_before_an_import_is_cancelled() {
    let import = |keys: &str| {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("keys"), keys).expect("a file");
        expect(&output(dir.path(), &["import", "keys"], &[]), 0, &[], &[]);
        (Running::start(dir.path(), &[]), dir)
    };
    let address = |node: &Running| node.address.parse().expect("an address");
    let old = import(r#"{"a":"old"}"#);
    let written =
        gateway(address(&old.0), "kv/put", json!({"key": "a", "value": "later"})).expect("a write");
    let start = number(&written["header"]["revision"]) + 1;

    let new = import(r#"{"a":"new","b":"","c":""}"#);
    let grpc = Http2::to(address(&new.0));
    let stream = &mut grpc.stream("Watch/Watch").expect("a stream");
    for end in ["", "z"] {
        create(stream, json!({"key": "a", "range_end": end, "start_revision": start}));
        let cancelled = next(stream);
        assert!(cancelled.canceled && cancelled.compact_revision > start.cast_signed(), "{end}");
    }
}

#[test]
fn progress_stands_exactly_between_the_events() {
    const WRITES: usize = 400;
    let mut config = Config::default();
    // So the watches read the history too.
    config.watch.recent = 4 << 10;
    let server = Server::start(config);
    let grpc = Http2::to(server.address);
    let stream = &mut grpc.stream("Watch/Watch").expect("a stream");
    for _ in 0..20 {
        create(stream, json!({"key": "a"}));
    }
    std::thread::scope(|scope| {
        for key in ["a", "a", "b"] {
            scope.spawn(|| (0..WRITES / 2).map(|_| put(&server, key, "")).max());
        }
        let (mut versions, mut promised, mut newest) = ([0; 20], 0, 0);
        while versions != [WRITES; 20] {
            let floor = server.handle.known_revision().cast_signed();
            send(stream, json!({"progress_request": {}}));
            promised = loop {
                let got = next(stream);
                let Ok(id) = usize::try_from(got.watch_id) else { break got.header.revision };
                for event in got.events {
                    versions[id] += 1;
                    assert_eq!(usize::try_from(event.kv.version), Ok(versions[id]));
                    assert!(event.kv.mod_revision > promised);
                    newest = newest.max(event.kv.mod_revision);
                }
            };
            assert!(promised >= newest.max(floor));
        }
    });
}

#[test]
fn a_large_revision_is_one_message_or_fragments_or_compacted() {
    let mut config = Config::default();
    config.etcd.answer_bytes = 6 << 20;
    let server = Server::start(config);
    for thousand in 0..6 {
        let write = |nth| json!({"request_put": {"key": format!("{thousand}/{nth}"), "value": "x".repeat(1000)}});
        call(&server, "kv/txn", json!({"success": (0..1000).map(write).collect::<Value>()}));
    }
    let deleted = call(&server, "kv/deleterange", json!({"key": "0", "range_end": "\0"}));
    let (grpc, at) = (Http2::to(server.address), number(&deleted["header"]["revision"]));
    let stream = &mut grpc.stream("Watch/Watch").expect("a stream");
    let watch = |end, fragment| json!({"key": "0", "range_end": end, "start_revision": at, "prev_kv": true, "fragment": fragment});
    create(stream, watch("3", false));
    assert_eq!(next(stream).events.len(), 3000);
    create(stream, watch("3", true));
    let parts = [(); 3].map(|()| next(stream));
    assert_eq!(parts.each_ref().map(|part| part.fragment), [true, true, false]);
    assert_eq!(parts.iter().map(|part| part.events.len()).sum::<usize>(), 3000);
    create(stream, watch("9", false));
    assert_eq!(next(stream).compact_revision, at.cast_signed() + 1);
}

#[test]
fn a_quiet_watch_outlasts_a_trim_but_not_a_compaction() {
    let server = Server::start(Config::default());
    crate::support::process::wait_for_newest_rules(server.address, "");
    let write = |key, value| {
        number(&call(&server, "kv/put", json!({"key": key, "value": value}))["header"]["revision"])
    };
    write("idle", "a");
    write("changed", "a");
    write("deleted", "a");
    let start = write("leader", "a") + 1;
    write("changed", "b");
    call(&server, "kv/deleterange", json!({"key": "deleted"}));
    let trimmed = write("status", "1");
    let replaced = write("leader", "b");
    assert_eq!(server.ask("DELETE", &format!("/v1/history?before={trimmed}")).status, 200);

    let grpc = Http2::to(server.address);
    let stream = &mut grpc.stream("Watch/Watch").expect("a stream");
    create(stream, json!({"key": "leader", "start_revision": start}));
    assert_eq!(next(stream).events[0].kv.mod_revision, replaced.cast_signed());
    create(stream, json!({"key": "idle", "start_revision": start}));
    let last = write("idle", "b");
    assert_eq!(next(stream).events[0].kv.mod_revision, last.cast_signed());
    create(stream, json!({"key": "leader", "range_end": "leades", "start_revision": start}));
    assert_eq!(next(stream).events[0].kv.mod_revision, replaced.cast_signed());
    create(stream, json!({"key": "absent", "start_revision": start}));
    let created = write("absent", "a");
    assert_eq!(next(stream).events[0].kv.mod_revision, created.cast_signed());
    for (key, end) in [("changed", ""), ("deleted", ""), ("c", "d"), ("d", "e")] {
        create(stream, json!({"key": key, "range_end": end, "start_revision": start}));
        assert!(next(stream).canceled, "{key}");
    }
    call(&server, "kv/compaction", json!({"revision": replaced}));
    create(stream, json!({"key": "idle", "start_revision": start}));
    assert_eq!(next(stream).compact_revision, replaced.cast_signed());
}

#[test]
fn a_watch_of_the_gateway_outlives_its_request_and_ends_with_its_node() {
    let server = Server::start(Config::default());
    let mut watch = server.connect();
    let body = r#"{"create_request":{"key":"YQ=="}} {"create_request":{"key":"Yg=="}}"#;
    watch.send(
        format!(
            "POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .as_bytes(),
    );
    assert_eq!(watch.messages(0).status, 200);
    watch.chunks_until(r#""watch_id":"1","created":true"#);
    put(&server, "b", "1");
    watch.chunks_until(r#""value":"MQ==""#);
    server.handle.end_streams();
    assert!(watch.rest_of_chunks().contains(r#""grpc_code":14"#));
}

#[test]
fn streams_are_counted_and_end_with_their_token() {
    let mut config = Config::default();
    config.etcd.streams = 1;
    let known = access("");
    let server = Server::with_access(config, known.clone());
    let mut grpc = Http2::to(server.address);
    grpc.headers = vec![("token", "guest-token".into())];
    let stream = &mut grpc.stream("Watch/Watch").expect("a stream");
    assert!(create(stream, json!({"key": "a"})).created);
    let second = grpc.stream("Watch/Watch").and_then(|mut it| it.next::<WatchResponse>());
    assert_eq!(second, Err("8 etcdserver: too many requests".into()));
    known.replace_with(&access("gone"));
    assert_eq!(stream.next::<WatchResponse>(), Err("16 etcdserver: invalid auth token".into()));
}

#[test]
fn renewals_of_one_stream_share_entries() {
    let server = Server::start(Config::default());
    call(&server, "lease/grant", json!({"ID": 7, "TTL": 600}));
    let (grpc, before) = (Http2::to(server.address), server.handle.stale_view().applied().0);
    let mut stream = grpc.stream("Lease/LeaseKeepAlive").expect("a stream");
    (1..=10_000).for_each(|id| stream.send(&LeaseKeepAliveRequest { id }));
    for id in 1..=10_000 {
        let renewed: LeaseKeepAliveResponse = stream.next().expect("an answer");
        assert_eq!((renewed.id, renewed.ttl), (id, if id == 7 { 600 } else { 0 }));
    }
    assert!(server.handle.stale_view().applied().0 - before < 100);
}

fn with_leases() -> (Http2, Server) {
    let server = Server::start(Config::default());
    for id in 10..14 {
        call(&server, "lease/grant", json!({"ID": id, "TTL": 600}));
    }
    (Http2::to(server.address), server)
}

fn wait_for_queue(server: &Server, len: u64) {
    let count =
        || number(&call(server, "kv/range", json!({"key": "n/", "range_end": "n0"}))["count"]);
    wait("the queue has that length", || (count() == len).then_some(()));
}

#[test]
fn the_lock_service_waits_for_clients_of_the_recipe() {
    let (grpc, server) = with_leases();
    call(&server, "kv/put", json!({"key": "n/a", "lease": 10}));
    let [gives_up, mut expires, mut patient] = [11, 12, 13].map(|lease| {
        let waiting = grpc.begin("v3lockpb.Lock/Lock", &LockRequest { name: "n".into(), lease });
        wait_for_queue(&server, lease.cast_unsigned() - 9);
        waiting.expect("a stream")
    });
    drop(gives_up);
    call(&server, "lease/revoke", json!({"ID": 12}));
    assert_eq!(expires.next::<LockResponse>(), Err("2 mutex: session is expired".into()));
    wait_for_queue(&server, 2);
    let released =
        number(&call(&server, "lock/unlock", json!({"key": "n/a"}))["header"]["revision"]);
    let held: LockResponse = patient.next().expect("its turn");
    assert_eq!((&held.key[..], held.header.revision), (&b"n/d"[..], released.cast_signed()));
}

#[test]
fn observers_see_each_value_of_each_leader() {
    let (grpc, server) = with_leases();
    let campaign = |lease, value: &'static str| {
        let request = CampaignRequest { name: "n".into(), lease, value: value.into() };
        grpc.begin("v3electionpb.Election/Campaign", &request).expect("a stream")
    };
    let observer = grpc.begin("v3electionpb.Election/Observe", &LeaderRequest { name: "n".into() });
    let mut observer = observer.expect("a stream");
    let mut seen = || observer.next::<LeaderResponse>().expect("a leader").kv.value;
    let first = campaign(10, "1").next::<CampaignResponse>().expect("it is alone").leader;
    assert_eq!(seen(), "1");
    let mut second = campaign(11, "4");
    wait_for_queue(&server, 2);
    let proclaim = |value: &'static str| {
        let request = ProclaimRequest { leader: Some(first.clone()), value: value.into() };
        grpc.call::<ProclaimResponse>("v3electionpb.Election/Proclaim", &request).map(drop)
    };
    assert_eq!([proclaim("2"), proclaim("3")], [Ok(()), Ok(())]);
    call(&server, "election/resign", json!({"leader": {"key": "n/a", "rev": first.rev}}));
    assert_eq!(second.next::<CampaignResponse>().expect("its turn").leader.key, "n/b");
    assert_eq!(proclaim("5"), Err("2 election: not leader".into()));
    assert_eq!([seen(), seen(), seen()], ["2", "3", "4"]);
}

#[test]
fn a_snapshot_has_a_backup_and_damage_in_any_part_is_noticed() {
    let (grpc, server) = with_leases();
    let revision = put(&server, "a", &"x".repeat(1 << 20));
    let mut stream = grpc.begin("Maintenance/Snapshot", &SnapshotRequest {}).expect("a stream");
    let file: Vec<u8> = std::iter::from_fn(|| stream.next::<SnapshotResponse>().ok())
        .flat_map(|it| it.blob)
        .collect();
    assert_eq!(file.len() % 512, 32);
    let read = |file: &[u8]| {
        let mut reader = BackupReader::open(file).ok()?;
        while reader.next(&mut Vec::new()).ok()? {}
        Some(reader.description().revision)
    };
    assert_eq!(read(&file), Some(revision));
    for at in (0..80).chain([5000, 1 << 20, 3 << 19, file.len() - 33, file.len() - 1]) {
        let mut damaged = file.clone();
        damaged[at] ^= 0x80;
        assert_eq!([read(&damaged), read(&file[..at])], [None, None], "byte {at}");
    }
}

#[test]
fn reflection_describes_each_service() {
    let (grpc, _server) = with_leases();
    for version in ["v1", "v1alpha"] {
        let method = format!("grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
        let ask = |it| {
            grpc.call::<ServerReflectionResponse>(&method, &message::<ServerReflectionRequest>(it))
                .expect("an answer")
        };
        let services =
            ask(json!({"list_services": ""})).list_services_response.expect("a list").service;
        assert_eq!(services.len(), 9);
        for service in services {
            let found =
                ask(json!({"file_containing_symbol": service.name})).file_descriptor_response;
            assert!(
                service.name.starts_with(&found.expect("a file").file_descriptor_proto[0].package)
            );
        }
        assert!(ask(json!({"file_containing_symbol": "no.Such"})).error_response.is_some());
    }
}
