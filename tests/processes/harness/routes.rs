//! Finds all routes in the OpenAPI document and all calls by gRPC reflection, so that a test which
//! uses every route cannot miss a new one.
#![expect(clippy::unwrap_used, reason = "clippy does not see that helpers of tests are tests")]

use bytes::Bytes;
use etcd_proto::reflection::{DescriptorProto, ServerReflectionRequest, ServerReflectionResponse};

use crate::support::etcd::Http2;
use crate::support::process::Node;

pub(crate) struct Target {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) input: Input,
}

pub(crate) enum Input {
    /// The names of the query parameters.
    Rest(Vec<String>),
    /// The request's type, and the types that it may refer to.
    Grpc(String, Vec<DescriptorProto>),
}

pub(crate) fn all(node: &Node, token: &str) -> Vec<Target> {
    let mut targets = Vec::new();
    let document = node.client().get("/openapi.json").unwrap().json();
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
    grpc.headers.push(("authorization", format!("Bearer {token}")));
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
        let files = found.file_descriptor_response.unwrap().file_descriptor_proto;
        let types: Vec<_> = files.iter().flat_map(|file| file.message_type.clone()).collect();
        for file in &files {
            let services =
                file.service.iter().filter(|it| name == format!("{}.{}", file.package, it.name));
            targets.extend(services.flat_map(|it| &it.method).map(|call| Target {
                method: "POST".into(),
                path: format!("/{name}/{}", call.name),
                input: Input::Grpc(call.input_type.clone(), types.clone()),
            }));
        }
    }
    targets
}

/// The value of a protobuf field.
pub(crate) enum Field {
    Text(String),
    Number(usize),
    /// A message whose fields are filled in the same way.
    Nested,
}

/// Fills a field by the names of its message type and of itself. `None` omits it.
type Fill<'a> = &'a mut dyn FnMut(&str, &str) -> Option<Field>;

/// The body of a gRPC call with one message of this type.
pub(crate) fn grpc_body(name: &str, types: &[DescriptorProto], fill: Fill<'_>) -> Bytes {
    let message = encode(name, types, fill);
    let mut length = u32::try_from(message.len()).unwrap().to_le_bytes();
    length.reverse();
    [&[0], &length[..], &message].concat().into()
}

fn encode(name: &str, types: &[DescriptorProto], fill: Fill<'_>) -> Vec<u8> {
    let name = name.rsplit('.').next().unwrap();
    let mut out = Vec::new();
    for field in &types.iter().find(|it| it.name == name).unwrap().field {
        let tag = field.number as usize * 8;
        let bytes = match fill(name, &field.name) {
            None => continue,
            Some(Field::Number(number)) => {
                out.extend([varint(tag), varint(number)].concat());
                continue;
            }
            Some(Field::Text(text)) => text.into(),
            Some(Field::Nested) => encode(&field.type_name, types, fill),
        };
        out.extend([varint(tag + 2), varint(bytes.len()), bytes].concat());
    }
    out
}

fn varint(number: usize) -> Vec<u8> {
    let low = u8::try_from(number % 128).unwrap();
    if number < 128 { vec![low] } else { [vec![low + 128], varint(number / 128)].concat() }
}
