//! The committed description of the public surface equals the code, is complete, and keeps
//! its own promises. `UPDATE_OPENAPI=1 cargo test --test api openapi` rewrites it.

use crate::support::http;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use http::Server;
use serde_json::Value as Json;
use settings::Config;

const METHODS: [&str; 6] = ["get", "head", "put", "post", "patch", "delete"];

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn description() -> Json {
    serde_json::to_value(rest::openapi()).expect("plain data")
}

/// Path, method and description of every operation.
fn operations(description: &Json) -> Vec<(String, String, Json)> {
    let paths = description["paths"].as_object().expect("paths");
    let mut all = Vec::new();
    for (path, methods) in paths {
        for (method, operation) in methods.as_object().expect("methods") {
            assert!(METHODS.contains(&method.as_str()), "{method} of {path}");
            all.push((path.clone(), method.clone(), operation.clone()));
        }
    }
    all
}

fn app_description() -> Json {
    serde_json::from_str(&rest::app_openapi()).expect("JSON")
}

#[test]
fn the_committed_files_equal_the_code() {
    let all = rest::openapi().to_pretty_json().expect("plain data");
    let for_apps = rest::app_openapi();
    for (name, text) in [("openapi/mmapd.json", all), ("openapi/mmapd-app.json", for_apps)] {
        let now = text + "\n";
        let path = file(name);
        if std::env::var_os("UPDATE_OPENAPI").is_some() {
            std::fs::write(&path, &now).expect("it can be written");
        }
        let committed = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(committed == now, "{name} is not what the code says; run with UPDATE_OPENAPI=1");
    }
}

#[test]
fn app_operations_have_one_media_type_per_response_and_share_their_errors() {
    let all = description();
    let operations = operations(&app_description());
    assert!((15..=20).contains(&operations.len()), "{} operations", operations.len());
    for (path, method, operation) in operations {
        assert_eq!(operation["operationId"], all["paths"][&path][&method]["operationId"]);
        let tag = operation["tags"][0].as_str().expect("a tag");
        assert!(["keys", "transactions", "leases", "locks"].contains(&tag), "{method} {path}");
        let mut responses = operation["responses"].as_object().expect("responses").clone();
        let error = responses.remove("default").expect("the shared error");
        assert_eq!(error["$ref"], "#/components/responses/Error");
        for (status, response) in responses {
            assert!(status.as_str() <= "304", "{method} {path}: {status}");
            let media_types = response["content"].as_object().map_or(0, serde_json::Map::len);
            assert!(media_types <= 1, "{method} {path}: {status}");
        }
    }
}

#[test]
fn app_schemas_are_all_used_and_have_no_unions() {
    let document = app_description();
    let text = document.to_string();
    let references = text.split("#/components/schemas/").skip(1);
    let used: BTreeSet<&str> = references.filter_map(|rest| rest.split('"').next()).collect();
    let schemas = document["components"]["schemas"].as_object().expect("schemas");
    for name in &used {
        assert!(schemas.contains_key(*name), "{name} is missing");
    }
    let is_null = |it: &Json| it == "null" || it["type"] == "null";
    for (name, schema) in schemas {
        // The description of a watch names its messages.
        assert!(used.contains(&**name) || text.contains(&format!("`{name}`")), "{name} is unused");
        let properties = schema["properties"].as_object().into_iter().flat_map(|it| it.values());
        for part in properties.chain([schema]) {
            for alternatives in ["oneOf", "anyOf", "type"].iter().flat_map(|it| part[it].as_array())
            {
                let count = alternatives.iter().filter(|it| !is_null(it)).count();
                assert_eq!(count, 1, "{name}: {part}");
            }
        }
    }
}

/// Whoever makes a client of `/v1/openapi.json` gets everything but what only nodes and old clients use.
#[test]
fn the_description_for_clients_leaves_out_only_old_and_internal_routes() {
    let all = description();
    let for_clients = serde_json::to_value(rest::client_openapi()).expect("plain data");
    let is_for_clients = |operation: &Json| {
        !matches!(operation["tags"][0].as_str(), Some("legacy" | "raft (internal)"))
    };
    let mut wanted = operations(&all);
    wanted.retain(|(_, _, operation)| is_for_clients(operation));
    assert_eq!(operations(&for_clients), wanted);
    assert_eq!(all["paths"]["/get/{key}"]["get"]["tags"][0], "legacy");
    for used in for_clients.to_string().split("#/components/schemas/").skip(1) {
        let name = used.split('"').next().expect("a name");
        assert!(for_clients["components"]["schemas"][name].is_object(), "{name} is missing");
    }
}

#[test]
fn every_operation_is_routed() {
    let server = Server::start(Config::default());
    for (path, method, _) in operations(&description()) {
        let path = path.replace("{key}", "color");
        // A stream would never end; the refusal of a parameter shows as well that it is routed.
        let path = if path == "/v1/watch" { format!("{path}?since=never") } else { path };
        let mut connection = server.connect();
        let method = method.to_uppercase();
        let length =
            if matches!(method.as_str(), "GET" | "HEAD") { "" } else { "Content-Length: 0\r\n" };
        connection.send(
            format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{length}\r\n").as_bytes(),
        );
        let reply = connection.reply(method == "HEAD").expect("an answer");
        let body = String::from_utf8_lossy(&reply.body);
        assert_ne!(reply.status, 405, "{method} {path}");
        assert!(!body.contains("there is no route"), "{method} {path}: {body}");
    }
    assert_eq!(server.json("/openapi.json"), description());
    let for_clients = serde_json::to_value(rest::client_openapi()).expect("plain data");
    assert_eq!(server.json("/v1/openapi.json"), for_clients);
    assert_eq!(server.json("/v1/openapi-app.json"), app_description());
}

/// What Swagger UI sends when nobody fills anything in does what the operation is for.
#[test]
fn operations_succeed_as_they_are_filled_in() {
    // Those that a single new node refuses, and why.
    let refused = [
        ("delete", "/v1/keys", "nothing says which keys"),
        ("delete", "/v1/locks/{name}", "only its holder knows the token of a lock"),
        ("post", "/v1/auth/certificates", "the example has no key"),
        ("post", "/v1/auth/login", "authentication is disabled"),
        ("post", "/v1/backups", "continuous backups are disabled"),
        ("post", "/v1/cluster/leader", "there is one member"),
        ("post", "/v1/cluster/found", "the cluster is founded"),
        ("get", "/v1/cluster/ca", "the cluster has no CA"),
        ("post", "/v1/cluster/ca/rotate", "the cluster has no CA"),
        ("get", "/v1/cluster/join-tokens", "the cluster has no CA"),
        ("post", "/v1/cluster/join-tokens", "the cluster has no CA"),
        ("post", "/v1/cluster/enroll", "the cluster has no CA"),
        ("post", "/v1/cluster/enroll/check", "the cluster has no CA"),
        ("put", "/v1/cluster/members", "there are no such nodes"),
        ("put", "/v1/cluster/witness", "there is one member"),
    ];
    let server = Server::start(Config::default());
    let document = serde_json::to_value(rest::client_openapi()).expect("plain data");
    let example_of = |content: &Json| {
        let schema = content["schema"]["$ref"].as_str().map(|path| path.trim_start_matches('#'));
        let of_schema = schema.and_then(|path| document.pointer(path)).map(|it| &it["example"]);
        let given = content.get("example").or(of_schema);
        given.unwrap_or_else(|| panic!("no example: {content}")).clone()
    };
    let mut operations = operations(&document);
    // What is written is there for the others.
    let order = ["put", "post", "patch", "get", "head", "delete"];
    operations.sort_by_key(|(path, method, _)| {
        // A binding is created after its issuer and its role.
        let is_late = path.contains("/bindings/") && method == "put";
        (order.iter().position(|it| it == method), is_late)
    });
    for (path, method, operation) in operations {
        // It has no end.
        if path == "/v1/watch" {
            continue;
        }
        let (mut target, mut query, mut headers) = (path.clone(), Vec::new(), String::new());
        let mut is_complete = true;
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            let name = parameter["name"].as_str().expect("a name");
            let Some(value) = parameter.get("example") else {
                is_complete &= parameter["required"] != true;
                continue;
            };
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            match parameter["in"].as_str().expect("a place") {
                "path" => target = target.replace(&format!("{{{name}}}"), &value),
                "query" => query.push(format!("{name}={value}")),
                _ => headers.push_str(&format!("{name}: {value}\r\n")),
            }
        }
        // Swagger UI demands what is missing.
        if !is_complete {
            continue;
        }
        let mut body = String::new();
        if let Some(content) = operation["requestBody"]["content"].as_object() {
            let (kind, content) = content.iter().next().expect("one at least");
            let example = example_of(content);
            body = example.as_str().map_or_else(|| example.to_string(), str::to_owned);
            headers.push_str(&format!("Content-Type: {kind}\r\n"));
        }
        let (verb, length) = (method.to_uppercase(), body.len());
        let mut connection = server.connect();
        connection.send(
            format!(
                "{verb} {target}?{} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {length}\r\n\r\n{body}",
                query.join("&")
            )
            .as_bytes(),
        );
        let reply = connection.reply(method == "head").expect("an answer");
        let is_refused = refused.iter().any(|(verb, of, _)| (*verb, *of) == (&*method, &*path));
        let wanted = if is_refused { 400..500 } else { 200..400 };
        let said = String::from_utf8_lossy(&reply.body);
        assert!(wanted.contains(&reply.status), "{verb} {target}: {} {said}", reply.status);
    }
}

#[test]
fn operations_are_named_and_refusals_are_problems() {
    let mut ids = BTreeSet::new();
    for (path, method, operation) in operations(&description()) {
        let what = format!("{method} {path}");
        let id = operation["operationId"].as_str().expect("an id").to_owned();
        assert!(ids.insert(id), "{what}: its id is taken");
        assert!(operation["summary"].is_string(), "{what}: no summary");
        assert!(operation["tags"][0].is_string(), "{what}: no tag");
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            assert!(parameter["description"].is_string(), "{what}: {parameter}");
        }
        for (status, response) in operation["responses"].as_object().expect("responses") {
            assert!(response["description"].is_string(), "{what}: {status}");
            if status.as_str() < "400" || method == "head" {
                continue;
            }
            let problem = &response["content"]["application/problem+json"]["schema"]["$ref"];
            assert_eq!(problem, "#/components/schemas/Problem", "{what}: {status}");
        }
    }
}

#[test]
fn schemas_require_what_is_always_there() {
    let description = description();
    let schemas = description["components"]["schemas"].as_object().expect("schemas");
    let problem: Vec<&str> = schemas["Problem"]["required"]
        .as_array()
        .expect("a list")
        .iter()
        .flat_map(Json::as_str)
        .collect();
    for member in
        ["type", "title", "status", "code", "detail", "outcome", "retryable", "request_id"]
    {
        assert!(problem.contains(&member), "{member}");
    }
    for (name, schema) in schemas {
        assert!(schema["description"].is_string(), "{name} is not described");
        let properties = schema["properties"].as_object();
        for (field, property) in properties.into_iter().flatten() {
            let kinds = property["type"].to_string();
            let is_signed = ["by", "min", "max", "value"].contains(&field.as_str());
            if kinds.contains("integer") && !is_signed {
                assert_eq!(property["minimum"], 0, "{name}.{field}");
            }
        }
        let example = schema["example"].as_object();
        for field in example.into_iter().flat_map(|example| example.keys()) {
            assert!(properties.is_some_and(|known| known.contains_key(field)), "{name}.{field}");
        }
        for field in schema["required"].as_array().into_iter().flatten().flat_map(Json::as_str) {
            assert!(example.is_none_or(|example| example.contains_key(field)), "{name}.{field}");
        }
    }
}
