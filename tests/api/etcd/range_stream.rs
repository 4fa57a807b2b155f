//! etcd 3.7's `RangeStream`.

use etcd_proto::messages::{RangeRequest, RangeResponse, RangeStreamResponse};
use serde_json::{Value, json};
use settings::Config;
use testing::Rng;

use crate::etcd::calls::{call, put};
use crate::support::etcd::{Exchange, Http2, message};
use crate::support::http::Server;

const COMPACTED: &str = "11 etcdserver: mvcc: required revision has been compacted";

fn begin<'a>(grpc: &'a Http2, request: &Value) -> Exchange<'a> {
    grpc.begin("KV/RangeStream", &message::<RangeRequest>(request.clone())).expect("a call")
}

/// Merges the chunks, and calls `meanwhile` after the first.
fn merged(mut stream: Exchange<'_>, meanwhile: impl FnOnce()) -> Result<RangeResponse, String> {
    let mut all = stream.next::<RangeStreamResponse>()?.range_response;
    meanwhile();
    while all.header.is_none() {
        assert!(!all.more && all.count == 0 && !all.kvs.is_empty());
        let chunk = stream.next::<RangeStreamResponse>()?.range_response;
        all = RangeResponse { kvs: [all.kvs, chunk.kvs].concat(), ..chunk };
    }
    assert_eq!(stream.next::<RangeStreamResponse>(), Err("0 ".into()));
    Ok(all)
}

fn compact(server: &Server) {
    call(server, "kv/compaction", json!({"revision": put(server, "z", ""), "physical": true}));
}

#[test]
fn the_merged_chunks_equal_range_under_writes_and_compaction() {
    let server = Server::start(Config::default());
    let (grpc, mut rng) = (Http2::to(server.address), Rng::new(86));
    // A chunk may end at a key that is a prefix of the next.
    let key = |rng: &mut Rng| format!("k{:02}{}", rng.below(20), "\0".repeat(rng.index(2)));
    let write = |rng: &mut Rng| {
        put(&server, &key(rng), &"v".repeat([0, 9, 9, 90_000, 90_000, 600_000][rng.index(6)]))
    };
    let mut revisions = Vec::from_iter((0..40).map(|_| write(&mut rng)));
    for _ in 0..80 {
        let mut request = json!({"key": "k", "range_end": "\0"});
        for (name, value, one_in) in [
            ("key", json!(key(&mut rng)), 4),
            ("range_end", json!(key(&mut rng)), 4),
            ("range_end", json!(""), 12),
            ("limit", json!(rng.below(30).cast_signed() - 1), 2),
            ("revision", json!(revisions[revisions.len() - 1 - rng.index(8)]), 3),
            ("keys_only", json!(true), 8),
            ("count_only", json!(true), 12),
            ("serializable", json!(true), 2),
            // With this and no order, etcd repeats some keys and skips others.
            ("sort_target", json!("VERSION"), 10),
        ] {
            if rng.below(one_in) == 0 {
                request[name] = value;
            }
        }
        let expected = grpc.call("KV/Range", &message::<RangeRequest>(request.clone()));
        let streamed = merged(begin(&grpc, &request), || {
            call(&server, "kv/deleterange", json!({"key": key(&mut rng)}));
            revisions.extend([write(&mut rng), write(&mut rng)]);
            if rng.below(8) == 0 {
                compact(&server);
            }
        });
        assert!(streamed == expected, "{request}: {:?}", streamed.map(|it| (it.header, it.count)));
    }
}

#[test]
fn a_stream_that_loses_its_view_continues_from_the_history_or_ends_as_compacted() {
    let mut config = Config::default();
    (config.limits.pinned_bytes, config.etcd.answer_bytes) = (1 << 20, 2 << 20);
    let server = Server::start(config);
    let (grpc, all) = (Http2::to(server.address), json!({"key": "k", "range_end": "l"}));
    let fill =
        |text: &str| (0..12).map(|n| put(&server, &format!("k{n}"), &text.repeat(400_000))).max();
    let revision = fill("a");
    let found = merged(begin(&grpc, &all), || _ = fill("b")).expect("the old state");
    assert_eq!(found.header.map(|it| it.revision.cast_unsigned()), revision);
    assert_eq!(found.kvs.iter().filter(|it| it.value[0] == b'a').count(), 12);
    let lost = merged(begin(&grpc, &all), || {
        put(&server, "k9", "c");
        compact(&server);
        fill("c");
    });
    assert_eq!(lost.map(drop), Err(COMPACTED.into()));
}

#[test]
fn only_orders_and_filters_are_unimplemented() {
    let server = Server::start(Config::default());
    let grpc = Http2::to(server.address);
    let [order, filter] = ["custom sort orders", "revision filters"]
        .map(|it| format!("12 RangeStream does not support {it}"));
    for (request, error) in [
        (json!({"key": "a", "range_end": "b", "sort_order": "ASCEND"}), ""),
        (json!({"key": "b", "range_end": "a"}), ""),
        (json!({"key": "a", "sort_order": "DESCEND"}), &order),
        (json!({"key": "a", "sort_order": "ASCEND", "sort_target": "MOD"}), &order),
        (json!({"key": "a", "min_mod_revision": 1}), &filter),
        (json!({"key": "a", "max_create_revision": -1}), &filter),
        (json!({"sort_order": "DESCEND"}), "3 etcdserver: key is not provided"),
        (
            json!({"key": "a", "revision": 99}),
            "11 etcdserver: mvcc: required revision is a future revision",
        ),
    ] {
        assert_eq!(merged(begin(&grpc, &request), || ()).err().unwrap_or_default(), error);
    }
}
