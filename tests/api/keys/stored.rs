//! A caller gets what was stored: raw values, lifetimes that survive a write, and cursors that stay in
//! their prefix.

use serde_json::{Value, json};

use crate::access::auth::{ask, guarded};
use crate::support::http::{Reply, Server};
use crate::support::process::{Client, wait_for_newest_rules};
use settings::Config;

const AXIOS: (&str, &str) = ("Accept", "application/json, text/plain, */*");
const JSON: (&str, &str) = ("Content-Type", "application/json");
const KEEP: &str = "PUT /v1/keys/a?keep_lifetime=true";

fn start() -> (Server, Client) {
    let server = Server::start(Config::default());
    wait_for_newest_rules(server.address, "");
    let client = Client::to(server.address);
    (server, client)
}

/// `line` is a method and a target.
fn send(client: &mut Client, line: &str, headers: &[(&str, &str)], body: &str) -> Reply {
    let (method, target) = line.split_once(' ').expect("a method and a target");
    client.ask(method, target, headers, body.as_bytes()).expect("a response")
}

fn get(client: &mut Client, target: &str) -> Reply {
    client.get(target).expect("a response")
}

#[test]
fn raw_ignores_accept() {
    let (_server, mut client) = start();
    send(&mut client, "PUT /v1/keys/user", &[JSON], r#"{"name":"first"}"#);
    for target in ["GET /v1/keys/user", "GET /v1/keys/user?raw=false"] {
        assert_eq!(send(&mut client, target, &[AXIOS], "").json()["key"], "user");
    }
    let read = send(&mut client, "GET /v1/keys/user?raw=true", &[AXIOS], "");
    let mut document = read.json();
    document["theme"] = json!("dark");
    let headers = [AXIOS, JSON, ("If-Match", read.header("etag").expect("an ETag"))];
    send(&mut client, "PUT /v1/keys/user", &headers, &document.to_string());
    let stored = get(&mut client, "/v1/keys/user").json();
    assert_eq!(stored, json!({"name": "first", "theme": "dark"}));

    let past = format!("GET /v1/keys/user?raw=true&revision={}", read.revision().expect("an ETag"));
    assert_eq!(send(&mut client, &past, &[AXIOS], "").body, read.body);
    assert_eq!(get(&mut client, "/v1/keys/user?raw=maybe").status, 400);
}

#[test]
fn a_put_keeps_the_ttl_or_the_lease() {
    let (server, mut client) = start();
    let remaining = |method| {
        let reply = server.ask(method, "/v1/keys/a");
        reply.header("mmapd-ttl").map(|ttl| api::parse_duration(ttl).expect("a duration").as_secs())
    };
    send(&mut client, "PUT /v1/keys/a?ttl=2h", &[], "1");
    let kept = send(&mut client, &format!("{KEEP}&prev=true"), &[JSON], "2");
    assert_eq!((kept.status, &kept.json()["prev"]["value"]), (200, &json!("1")));
    assert!(kept.json()["ttl"].is_string(), "{}", kept.text());
    let read = get(&mut client, "/v1/keys/a");
    assert_eq!((read.text(), read.revision()), ("2".into(), kept.revision()));
    assert_eq!(read.header("content-type"), Some(JSON.1));
    for method in ["GET", "HEAD"] {
        assert!(remaining(method).is_some_and(|seconds| (3600..=7200).contains(&seconds)));
    }

    send(&mut client, "POST /v1/leases", &[], r#"{"ttl":"1h","id":7}"#);
    send(&mut client, "PUT /v1/keys/a?lease=7", &[], "3");
    assert_eq!(send(&mut client, KEEP, &[], "4").json()["lease"], 7);
    assert_eq!(remaining("GET"), None);
    for other in ["ttl=1h", "lease=7"] {
        assert_eq!(send(&mut client, &format!("{KEEP}&{other}"), &[], "5").status, 400);
    }
    assert_eq!(get(&mut client, "/v1/keys/a").text(), "4");
    send(&mut client, "DELETE /v1/leases/7", &[], "");
    assert_eq!(get(&mut client, "/v1/keys/a").status, 404);
}

#[test]
fn keep_lifetime_has_the_conditions_of_a_put() {
    let (_server, mut client) = start();
    let tags = [None, Some("*"), Some("NOW"), Some("\"1\""), Some("\"1\", NOW"), Some("W/NOW")];
    for (if_match, if_none_match) in tags.into_iter().flat_map(|one| tags.map(|other| (one, other)))
    {
        let mut put = |line, exists: bool| {
            let now = format!("\"{}\"", client.write("a", "old"));
            if !exists {
                client.delete("a").expect("a response");
            }
            let given = [("If-Match", if_match), ("If-None-Match", if_none_match)];
            let given = given.map(|(name, tags)| Some((name, tags?.replace("NOW", &now))));
            let headers: Vec<_> = given.iter().flatten().map(|(name, it)| (*name, &**it)).collect();
            let reply = send(&mut client, line, &headers, "new");
            let is_written = get(&mut client, "/v1/keys/a").text() == "new";
            (reply.status, is_written, reply.json()["current_etag"] == now)
        };
        let case = format!("{if_match:?}, {if_none_match:?}");
        assert_eq!(put(KEEP, true), put("PUT /v1/keys/a", true), "{case}");
        assert_eq!(put(KEEP, false), (404, false, false), "{case}");
    }
}

#[test]
fn keep_lifetime_is_replayed_and_authorized_like_a_put() {
    let (_server, mut client) = start();
    let tag = format!("\"{}\"", client.write("a", vec![b'x'; 100 << 10]));
    for (key, tag, status) in [("failed", "\"1\"", 412), ("written", &tag, 200)] {
        let headers = [("Idempotency-Key", key), ("If-Match", tag)];
        let [first, retry] = [(); 2].map(|()| send(&mut client, KEEP, &headers, "new"));
        assert_eq!((first.status, retry.status), (status, status));
        assert_eq!(retry.revision(), first.revision());
        assert_eq!(retry.header("idempotency-replayed"), Some("true"));
    }

    let server = guarded();
    ask(&server, "admin-token", "PUT", "/v1/keys/app/a", "1");
    for (token, status) in [("reader-token", 403), ("app-token", 200)] {
        let reply = ask(&server, token, "PUT", "/v1/keys/app/a?keep_lifetime=true", "2");
        assert_eq!(reply.status, status, "{token}");
    }
}

fn fill(client: &mut Client) {
    for key in ["a", "tmp/1", "tmp/2", "tmp/3/x", "users/ann"] {
        client.write(key, "x");
    }
}

fn names(page: &Value) -> Vec<String> {
    let keys = page["items"].as_array().expect("a page").iter().map(|item| &item["key"]);
    let groups = page["prefixes"].as_array().expect("a page");
    keys.chain(groups).map(|name| name.as_str().expect("text").to_owned()).collect()
}

/// The names on all pages after the first one. Only the first request has `first`.
fn later_pages(client: &mut Client, first: &str, later: &str) -> Vec<String> {
    let mut page = get(client, &format!("/v1/keys?limit=1&{first}")).json();
    let mut found = Vec::new();
    while let Some(cursor) = page["next"].as_str() {
        page = get(client, &format!("/v1/keys?limit=1&cursor={cursor}{later}")).json();
        found.extend(names(&page));
    }
    found
}

#[test]
fn a_cursor_stays_in_its_prefix() {
    let (_server, mut client) = start();
    fill(&mut client);
    assert_eq!(later_pages(&mut client, "prefix=tmp/", ""), ["tmp/2", "tmp/3/x"]);
    assert_eq!(
        later_pages(&mut client, "prefix=tmp/&order=desc", "&order=desc"),
        ["tmp/2", "tmp/1"]
    );
    assert_eq!(
        later_pages(&mut client, "prefix=tmp/&delimiter=/", "&delimiter=/"),
        ["tmp/2", "tmp/3/"]
    );
    // A range in the request takes precedence.
    for range in ["&prefix=", "&start=tmp/", "&end=v"] {
        assert_eq!(
            later_pages(&mut client, "prefix=tmp/", range),
            ["tmp/2", "tmp/3/x", "users/ann"]
        );
    }

    let lines = [("Accept", "application/x-ndjson")];
    let stream = send(&mut client, "GET /v1/keys?prefix=tmp/&limit=2", &lines, "").text();
    let end: Value = serde_json::from_str(stream.lines().last().expect("a line")).expect("JSON");
    let target = format!("/v1/keys?cursor={}", end["next"].as_str().expect("a cursor"));
    assert_eq!(names(&get(&mut client, &target).json()), ["tmp/3/x"]);
}

#[test]
fn a_cursor_stays_in_its_range() {
    let (server, mut client) = start();
    wait_for_newest_rules(server.address, "");
    fill(&mut client);
    for later in ["", "&start=tmp/"] {
        assert_eq!(later_pages(&mut client, "start=tmp/&end=tmp0", later), ["tmp/2", "tmp/3/x"]);
    }
    let first = "start=tmp/&end=tmp0&order=desc";
    assert_eq!(later_pages(&mut client, first, "&order=desc"), ["tmp/2", "tmp/1"]);
    assert_eq!(later_pages(&mut client, "start=tmp/&end=tmp0", "&end=tmp/3"), ["tmp/2"]);
}

#[test]
fn a_cursor_needs_permission_for_its_prefix() {
    let server = guarded();
    wait_for_newest_rules(server.address, "admin-token");
    for key in ["app/1", "app/2", "other/1", "other/2"] {
        ask(&server, "admin-token", "PUT", &format!("/v1/keys/{key}"), "1");
    }
    for (range, status) in [
        ("prefix=app/", 200),
        ("start=app/&end=app0", 200),
        ("prefix=other/", 403),
        ("start=app/&end=b", 403),
    ] {
        let first = ask(&server, "admin-token", "GET", &format!("/v1/keys?limit=1&{range}"), "");
        let target =
            format!("/v1/keys?cursor={}", first.json()["next"].as_str().expect("a cursor"));
        assert_eq!(ask(&server, "app-token", "GET", &target, "").status, status, "{range}");
    }
}
