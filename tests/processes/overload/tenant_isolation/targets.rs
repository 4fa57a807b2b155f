//! Draws requests for all routes and calls, by the names of their parameters and fields.

use bytes::Bytes;
use serde_json::json;
use testing::Rng;

use super::LARGEST;
use crate::harness::routes::{Field, Input, Target, grpc_body};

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
                let operation = ["request_range", "request_put"][rng.index(2)];
                let mut fill =
                    |message: &str, name: &str| field(message, name, operation, &value, rng);
                (self.path.clone(), grpc_body(name, types, &mut fill))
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

/// A field of a protobuf message. `operation` is the kind of a transaction's step.
fn field(message: &str, name: &str, operation: &str, value: &str, rng: &mut Rng) -> Option<Field> {
    let writes = message.contains("Put") || message.contains("Delete");
    Some(match name {
        "key" | "name" => Field::Text(if writes { "a/other" } else { "a/data" }.into()),
        "range_end" => Field::Text("a0".into()),
        "value" => Field::Text(value.into()),
        _ if ["success", "create_request", operation].contains(&name) => Field::Nested,
        "ID" | "lease" if !message.contains("Revoke") => Field::Number(7),
        "prev_kv" | "start_revision" | "sort_target" | "keys" | "TTL" => {
            Field::Number(rng.index(2))
        }
        _ => return None,
    })
}
