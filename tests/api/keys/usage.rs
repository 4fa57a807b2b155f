//! Folder sizes, and the busiest callers and prefixes.

use etcd_proto::messages::{RangeRequest, RangeResponse};
use serde_json::{Value, json};

use crate::overload::quotas::Teams;
use crate::support::etcd::message;
use crate::support::process::wait;

fn column<'a>(rows: &'a Value, field: &str) -> Vec<&'a Value> {
    rows.as_array().expect("rows").iter().map(|row| &row[field]).collect()
}

#[test]
fn folders_are_ranked_by_bytes_and_count_only_readable_keys() {
    let teams = Teams::start();
    teams.expect(200, "admin", "PUT /v1/quotas/storage?prefix=red/", r#"{"keys":9}"#);
    let keys = [
        ("red/a/1", 1),
        ("red/a/2", 1),
        ("red/b/1", 90_000),
        ("red/c/d/1", 1),
        ("red/top", 1),
        ("%FF/1", 1),
    ];
    for (key, len) in keys {
        teams.expect(201, "admin", &format!("PUT /v1/keys/{key}"), &"x".repeat(len));
    }
    let du = |token, query: &str| teams.expect(200, token, &format!("GET /v1/usage?{query}"), "");
    let red = du("red", "prefix=red/");
    assert_eq!(column(&red["folders"], "prefix"), ["red/b/", "red/a/", "red/c/"]);
    assert_eq!(column(&red["folders"], "bytes"), [90_063, 128, 66]);
    let quota = &teams.expect(200, "red", "GET /v1/quotas", "")["storage"][0];
    assert!(red["keys"] == 5 && red["bytes"] == quota["bytes"] && red["more"] == false, "{red}");
    let largest = du("red", "prefix=red/&limit=1");
    assert_eq!(column(&largest["folders"], "prefix"), ["red/b/"]);
    assert!(largest["more"] == true && largest["bytes"] == red["bytes"], "{largest}");
    assert_eq!(du("admin", "")["folders"][1]["prefix_b64"], "/y8=");
    assert_eq!(column(&du("admin", "delimiter=/d/")["folders"], "prefix"), ["red/c/d/"]);
    assert_eq!(du("auditor", "")["folders"], json!([{"prefix": "red/", "bytes": 194, "keys": 3}]));
    assert_eq!(du("blue", "")["keys"], 0);
    teams.expect(403, "blue", "GET /v1/usage?prefix=red/", "");
    teams.expect(400, "red", "GET /v1/usage?limit=0", "");
}

#[test]
fn top_names_callers_and_readable_prefixes() {
    let teams = Teams::start();
    let top = |token, sort: &str| {
        teams.expect(200, token, &format!("GET /v1/cluster/top?sort={sort}"), "")
    };
    let leaders = |sort| {
        let report = top("admin", sort);
        ["callers", "prefixes"].map(|table| report[table][0]["name"].clone())
    };
    teams.expect(200, "admin", "PUT /v1/quotas/storage?prefix=red/", r#"{"keys":0}"#);
    let mut watch = teams.0.connect();
    watch.send(
        b"GET /v1/watch?prefix=red/a/ HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer auditor\r\n\r\n",
    );
    wait("the watch", || (leaders("watches") == ["owner:auditor", "red/"]).then_some(()));
    teams.expect(201, "admin", "PUT /v1/keys/blue/large", &"x".repeat(50_000));
    assert_eq!(leaders("bytes"), ["owner:admin", "blue/"]);
    let (grpc, range) = (teams.grpc("blue"), message::<RangeRequest>(json!({"key": "blue/large"})));
    wait("the reader", || {
        grpc.call::<RangeResponse>("KV/Range", &range).expect("the key");
        (leaders("bytes")[0] == "owner:blue" && leaders("requests")[0] == "owner:blue")
            .then_some(())
    });
    teams.expect(422, "red", "PUT /v1/keys/red/b/1", "x");
    assert_eq!(leaders("rejections"), ["owner:red", "red/"]);
    assert_eq!(column(&top("auditor", "requests")["prefixes"], "name"), ["red/a/"]);

    teams.expect(200, "admin", "DELETE /v1/quotas/storage?prefix=red/", "");
    teams.expect(201, "red", "PUT /v1/keys/red/a/1", &"x".repeat(50_000));
    wait("the event's bytes", || {
        (top("admin", "watches")["callers"][0]["bytes"].as_f64() > Some(4000.0)).then_some(())
    });
    drop(watch);
    wait("the watch's end", || {
        (top("admin", "watches")["callers"][0]["watches"] != 1).then_some(())
    });
    teams.expect(403, "red", "GET /v1/cluster/top", "");
    teams.expect(400, "admin", "GET /v1/cluster/top?sort=size", "");
    teams.expect(404, "admin", "GET /v1/cluster/top?node=9", "");
}
