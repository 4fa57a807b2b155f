//! gRPC's server reflection: tools such as `grpcurl` ask for the descriptors of the services. Each
//! package is one file.

use std::collections::BTreeMap;

use crate::field::{Field, Shape};
use crate::message::{Schema, messages};

messages! { "grpc.reflection.v1":
    ServerReflectionRequest {
        1 host: String, 3 file_by_filename: Option<String>,
        4 file_containing_symbol: Option<String>, 7 list_services: Option<String>,
    }
    ServerReflectionResponse {
        2 original_request: ServerReflectionRequest,
        4 file_descriptor_response: Option<FileDescriptorResponse>,
        6 list_services_response: Option<ListServiceResponse>,
        7 error_response: Option<ErrorResponse>,
    }
    FileDescriptorResponse { 1 file_descriptor_proto: Vec<FileDescriptorProto> }
    ListServiceResponse { 1 service: Vec<ServiceResponse> }
    ServiceResponse { 1 name: String }
    ErrorResponse { 1 error_code: u32, 2 error_message: String }
}

messages! { "google.protobuf":
    FileDescriptorProto {
        1 name: String, 2 package: String, 3 dependency: Vec<String>,
        4 message_type: Vec<DescriptorProto>, 6 service: Vec<ServiceDescriptorProto>,
        12 syntax: String,
    }
    DescriptorProto {
        1 name: String, 2 field: Vec<FieldDescriptorProto>, 4 enum_type: Vec<EnumDescriptorProto>,
    }
    FieldDescriptorProto {
        1 name: String, 3 number: u32, 4 label: u32, 5 kind "type": u32, 6 type_name: String,
    }
    EnumDescriptorProto { 1 name: String, 2 value: Vec<EnumValueDescriptorProto> }
    EnumValueDescriptorProto { 1 name: String, 2 number: Option<u32> }
    ServiceDescriptorProto { 1 name: String, 2 method: Vec<MethodDescriptorProto> }
    MethodDescriptorProto {
        1 name: String, 2 input_type: String, 3 output_type: String, 5 client_streaming: bool,
        6 server_streaming: bool,
    }
}

/// Values of `FieldDescriptorProto.Label` and `.Type`.
const OPTIONAL: u32 = 1;
const REPEATED: u32 = 3;
const MESSAGE: u32 = 11;
const ENUM: u32 = 14;
/// The gRPC status code.
const NOT_FOUND: u32 = 5;

/// One RPC method of a service.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// `Service/Method`. The package is that of the request.
    pub name: &'static str,
    /// The request type, and whether it is streamed.
    pub request: (&'static Schema, bool),
    /// The response type, and whether it is streamed.
    pub response: (&'static Schema, bool),
}

impl Method {
    /// The method's HTTP path.
    #[must_use]
    pub fn path(&self) -> String {
        format!("/{}.{}", self.request.0.package, self.name)
    }
}

/// File descriptors by package.
#[derive(Debug, Default)]
pub struct Descriptors(BTreeMap<&'static str, FileDescriptorProto>);

impl Descriptors {
    /// Adds a method and its messages. The methods of one service must be added consecutively.
    pub fn add(&mut self, method: Method) {
        let package = method.request.0.package;
        let (service, name) = method.name.split_once('/').unwrap_or_default();
        let described = MethodDescriptorProto {
            name: name.into(),
            input_type: self.refer(package, method.request.0),
            output_type: self.refer(package, method.response.0),
            client_streaming: method.request.1,
            server_streaming: method.response.1,
        };
        let services = &mut self.file(package).service;
        match services.last_mut().filter(|last| last.name == service) {
            Some(last) => last.method.push(described),
            None => services
                .push(ServiceDescriptorProto { name: service.into(), method: vec![described] }),
        }
    }

    fn file(&mut self, package: &'static str) -> &mut FileDescriptorProto {
        self.0.entry(package).or_insert_with(|| FileDescriptorProto {
            name: format!("{package}.proto"),
            package: package.into(),
            syntax: "proto3".into(),
            ..Default::default()
        })
    }

    /// Returns a message's qualified name for use in package `from`, and adds its descriptor on
    /// first use.
    fn refer(&mut self, from: &'static str, schema: &Schema) -> String {
        let Schema { package, name, fields } = *schema;
        let (full, file) = (format!(".{package}.{name}"), self.file(package).name.clone());
        if from != package && !self.file(from).dependency.contains(&file) {
            self.file(from).dependency.push(file);
        }
        let known = &mut self.file(package).message_type;
        if known.iter().any(|it| it.name == name) {
            return full;
        }
        // Messages can be recursive, so register this one before describing its fields.
        let (at, mut message) =
            (known.len(), DescriptorProto { name: name.into(), ..Default::default() });
        known.push(message.clone());
        for field in fields {
            let (mut shape, mut label) = ((field.shape)(), OPTIONAL);
            let (kind, type_name) = loop {
                match shape {
                    Shape::Repeated(item) => (shape, label) = (*item, REPEATED),
                    Shape::Scalar(kind) => break (kind, String::new()),
                    Shape::Message(inner) => break (MESSAGE, self.refer(package, inner)),
                    Shape::Enum(name, values) => {
                        message.enum_type.push(described_enum(name, values));
                        break (ENUM, format!("{full}.{name}"));
                    }
                }
            };
            let (name, number) = (field.name.into(), field.number);
            message.field.push(FieldDescriptorProto { name, number, label, kind, type_name });
        }
        self.file(package).message_type[at] = message;
        full
    }

    /// Handles one reflection request.
    #[must_use]
    pub fn answer(&self, request: ServerReflectionRequest) -> ServerReflectionResponse {
        let is_wanted = |file: &&FileDescriptorProto| {
            request.file_by_filename.as_ref() == Some(&file.name)
                || request.file_containing_symbol.as_ref().is_some_and(|it| declares(file, it))
        };
        let mut response = ServerReflectionResponse::default();
        if request.list_services.is_some() {
            let names = self.0.values().flat_map(|file| {
                file.service.iter().map(|service| format!("{}.{}", file.package, service.name))
            });
            let service = names.map(|name| ServiceResponse { name }).collect();
            response.list_services_response = Some(ListServiceResponse { service });
        } else if let Some(file) = self.0.values().find(is_wanted) {
            // There are few files, so send all of them instead of computing the dependencies.
            let others = self.0.values().filter(|other| other.name != file.name);
            let file_descriptor_proto = [file].into_iter().chain(others).cloned().collect();
            response.file_descriptor_response =
                Some(FileDescriptorResponse { file_descriptor_proto });
        } else {
            let error_message = "there is no such file, symbol or extension".into();
            response.error_response = Some(ErrorResponse { error_code: NOT_FOUND, error_message });
        }
        ServerReflectionResponse { original_request: request, ..response }
    }
}

fn described_enum(name: &str, values: &[&str]) -> EnumDescriptorProto {
    let value = |(number, name): (u32, &&str)| EnumValueDescriptorProto {
        name: (*name).into(),
        number: Some(number),
    };
    EnumDescriptorProto { name: name.into(), value: (0..).zip(values).map(value).collect() }
}

fn declares(file: &FileDescriptorProto, symbol: &str) -> bool {
    let within = symbol.strip_prefix(&file.package).and_then(|rest| rest.strip_prefix('.'));
    let outermost = within.and_then(|rest| rest.split('.').next()).unwrap_or_default();
    file.service.iter().any(|it| it.name == outermost)
        || file.message_type.iter().any(|it| it.name == outermost)
}
