//! Finds all routes in the OpenAPI document and all calls by gRPC reflection, and draws requests for
//! them by the names of their parameters and fields.

use bytes::Bytes;
use etcd::reflection::{DescriptorProto, ServerReflectionRequest, ServerReflectionResponse};
use serde_json::json;
use testing::Rng;

use super::{LARGEST, ask};
use crate::support::etcd::Http2;
use crate::support::process::Node;

pub(super) struct Target {
    pub(super) method: String,
    pub(super) path: String,
    input: Input,
}

enum Input {
    /// The names of the query parameters.
    Rest(Vec<String>),
    /// The request's type, and the types of its package.
    Grpc(String, Vec<DescriptorProto>),
}

pub(super) fn all(node: &Node) -> Vec<Target> {
    let mut targets = Vec::new();
    let document = ask(&mut node.client(), "b", "GET", "/openapi.json", "").json();
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let names = parameters
                .filter(|it| it["in"] == "query")
                .map(|it| it["name"].as_str().unwrap().into());
            let input = Input::Rest(names.collect());
            targets.push(Target { method: method.to_uppercase(), path: path.clone(), input });
        }
    }
    let mut grpc = Http2::to(node.addr);
    grpc.headers.push(("authorization", "Bearer b".into()));
    let reflect = |request: ServerReflectionRequest| -> ServerReflectionResponse {
        grpc.call("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", &request).unwrap()
    };
    let list =
        reflect(ServerReflectionRequest { list_services: Some("*".into()), ..Default::default() });
    for name in list.list_services_response.unwrap().service.into_iter().map(|it| it.name) {
        let found = reflect(ServerReflectionRequest {
            file_containing_symbol: Some(name.clone()),
            ..Default::default()
        });
        for file in found.file_descriptor_response.unwrap().file_descriptor_proto {
            let services =
                file.service.iter().filter(|it| name == format!("{}.{}", file.package, it.name));
            targets.extend(services.flat_map(|it| &it.method).map(|call| Target {
                method: "POST".into(),
                path: format!("/{name}/{}", call.name),
                input: Input::Grpc(call.input_type.clone(), file.message_type.clone()),
            }));
        }
    }
    targets
}

/// Headers that make a request stream or wait.
pub(super) fn headers(rng: &mut Rng) -> Vec<(&'static str, String)> {
    match rng.below(4) {
        0 => vec![("accept", "application/x-ndjson".into())],
        1 => vec![("if-none-match", "*".into()), ("prefer", "wait=1".into())],
        _ => Vec::new(),
    }
}

impl Target {
    /// A path and a body.
    pub(super) fn request(&self, rng: &mut Rng) -> (String, Bytes) {
        let value = "x".repeat(if rng.below(3) == 0 { LARGEST - 1024 } else { 1 });
        match &self.input {
            Input::Rest(parameters) => {
                (self.rest_path(parameters, rng), self.rest_body(value).into())
            }
            Input::Grpc(name, types) => {
                let message = encode(name, types, &value, rng);
                let mut length = u32::try_from(message.len()).unwrap().to_le_bytes();
                length.reverse();
                (self.path.clone(), [&[0], &length[..], &message].concat().into())
            }
        }
    }

    fn rest_path(&self, parameters: &[String], rng: &mut Rng) -> String {
        // The large values and the lease must last for the other targets.
        let (prefix, id) = if self.method == "DELETE" { ("a/other", "8") } else { ("a/", "7") };
        let key = format!("{prefix}data/{}", if self.method == "PUT" { 9 } else { 0 });
        let segments = self.path.split('/').map(|segment| match segment {
            "{id}" => id,
            _ if segment.starts_with('{') => &key,
            _ => segment,
        });
        let query = parameters.iter().filter_map(|name| match &**name {
            "prefix" => Some(format!("prefix={prefix}")),
            "from" | "token" => Some(format!("{name}=1")),
            _ if rng.below(2) == 0 => None,
            "from_revision" | "contains" => Some(format!("{name}=1")),
            "prev" | "keys" => Some(format!("{name}=true")),
            _ => None,
        });
        format!(
            "{}?{}",
            segments.collect::<Vec<_>>().join("/"),
            query.collect::<Vec<_>>().join("&")
        )
    }

    fn rest_body(&self, value: String) -> String {
        let put = || json!({"put": {"key": "a/other", "value": value}});
        match &*self.path {
            _ if ["GET", "HEAD", "DELETE"].contains(&&*self.method) => String::new(),
            "/v1/txn" => json!({"then": [put(), {"get": {"prefix": "a/"}}]}).to_string(),
            "/v1/batch" => format!("{}\n", put()),
            "/v1/leases" => json!({"ttl": "1s"}).to_string(),
            "/v1/leases/keepalive" => json!({"ids": Vec::from_iter(1..=1000)}).to_string(),
            "/v1/locks/{name}" => json!({"ttl": "1m", "wait": "1m"}).to_string(),
            _ => value,
        }
    }
}

/// A protobuf message of this type.
fn encode(name: &str, types: &[DescriptorProto], value: &str, rng: &mut Rng) -> Vec<u8> {
    let message = types.iter().find(|it| name.rsplit('.').next() == Some(&it.name)).unwrap();
    let (writes, mut out) = (name.contains("Put") || name.contains("Delete"), Vec::new());
    let operation = ["request_range", "request_put"][rng.index(2)];
    for field in &message.field {
        let tag = field.number as usize * 8;
        let bytes = match &*field.name {
            "key" | "name" => if writes { "a/other" } else { "a/data" }.into(),
            "range_end" => "a0".into(),
            "value" => value.into(),
            nested if ["success", "create_request", operation].contains(&nested) => {
                encode(&field.type_name, types, value, rng)
            }
            other => {
                let number = match other {
                    "ID" | "lease" if !name.contains("Revoke") => 7,
                    "prev_kv" | "start_revision" | "sort_target" | "keys" | "TTL" => rng.index(2),
                    _ => continue,
                };
                out.extend([varint(tag), varint(number)].concat());
                continue;
            }
        };
        out.extend([varint(tag + 2), varint(bytes.len()), bytes].concat());
    }
    out
}

fn varint(number: usize) -> Vec<u8> {
    let low = u8::try_from(number % 128).unwrap();
    if number < 128 { vec![low] } else { [vec![low + 128], varint(number / 128)].concat() }
}
