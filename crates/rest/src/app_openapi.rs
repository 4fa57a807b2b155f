//! The OpenAPI document for applications. It is derived from the full one, and describes a subset
//! of the same routes in the forms that client generators handle.
//!
//! `tests/openapi/generated` runs OpenAPI Generator's clients against it.

use std::collections::BTreeMap;
use std::mem;

use serde::Serialize;
use utoipa::PartialSchema as _;
use utoipa::openapi::path::Operation;
use utoipa::openapi::request_body::RequestBody;
use utoipa::openapi::schema::{
    KnownFormat, Object, ObjectBuilder, Schema, SchemaFormat, SchemaType, Type,
};
use utoipa::openapi::{
    Content, ContentBuilder, OpenApi, Ref, RefOr, Required, Response, ResponseBuilder,
};

use super::openapi::describe;
use super::shared_answers;

const DESCRIPTION: &str = "The operations that applications use. Any node serves any request, and \
    reads and writes are linearizable by default. \
    [All routes, including those of the cluster and of Raft](/docs/?urls.primaryName=All+routes), \
    are described by `/openapi.json`.";

const TAGS: [&str; 4] = ["keys", "transactions", "leases", "locks"];
/// The operations with these tags that serve tools rather than applications.
const OMITTED_OPERATIONS: [&str; 5] = ["batch", "diffKeys", "getUsage", "headKey", "listRevisions"];
/// Generated clients set `Accept` themselves, and have one base URL.
const OMITTED_PARAMETERS: [&str; 2] = ["Accept", "redirect"];

/// The errors whose cause depends on the operation. Its description lists them.
const OWN_ERRORS: [&str; 6] = ["404", "409", "410", "412", "416", "422"];
/// The name of the response that all errors share.
const ERROR: &str = "Error";

/// The schemas' names in the full document, and here. Equal enums share a name, because their
/// constants would collide in Go.
const NAMES: [(&str, &str); 28] = [
    ("BytesTest", "ValueComparison"),
    ("Deleted", "DeleteResult"),
    ("Envelope", "Entry"),
    ("Erased", "DeleteRangeResult"),
    ("Group", "Folder"),
    ("KeptAlive", "KeepAliveResult"),
    ("LeaseEnded", "RevokeResult"),
    ("LeaseMade", "Lease"),
    ("LockHeld", "Lock"),
    ("LockReleased", "ReleaseResult"),
    ("MaybeAlive", "LeaseRenewal"),
    ("NumberTest", "NumberComparison"),
    ("Page", "KeyPage"),
    ("Past", "HistoryPage"),
    ("PastChange", "Change"),
    ("PastKind", "ChangeType"),
    ("PastReason", "ChangeReason"),
    ("Patch", "TtlPatch"),
    ("StepDeleted", "DeleteStepResult"),
    ("StepItems", "GetStepResult"),
    ("Touched", "TtlResult"),
    ("TxnAnswer", "TxnResult"),
    ("TxnCompare", "TxnCondition"),
    ("ValueEncoding", "Encoding"),
    ("WatchKind", "ChangeType"),
    ("WatchPrev", "PreviousEntry"),
    ("WatchReason", "ChangeReason"),
    ("Written", "PutResult"),
];

const SCHEMAS: &str = "#/components/schemas/";
const BYTES: &str = "application/octet-stream";

type Schemas = BTreeMap<String, RefOr<Schema>>;

/// The text of `/v1/openapi-app.json`, equal to the committed `openapi/mmapd-app.json`.
#[must_use]
pub fn app_openapi() -> String {
    let mut document = describe(|tag| TAGS.contains(&tag));
    document.info.description = Some(DESCRIPTION.into());
    document.tags.iter_mut().for_each(|tags| tags.retain(|tag| TAGS.contains(&&*tag.name)));
    simplify_operations(&mut document);

    let components = document.components.get_or_insert_default();
    components.responses.insert(ERROR.into(), error_response().into());
    let mut schemas = mem::take(&mut components.schemas);
    remove_unions(&mut schemas);
    let used = used_schemas(&document, schemas);
    let renamed = used.into_iter().rev().map(|(name, schema)| (plain_name(name), schema));
    document.components.get_or_insert_default().schemas = renamed.collect();

    let text = document.to_pretty_json().expect("the document is plain data");
    NAMES.iter().fold(text, |text, (name, plain)| {
        text.replace(&format!("{SCHEMAS}{name}\""), &format!("{SCHEMAS}{plain}\""))
    })
}

fn plain_name(name: String) -> String {
    NAMES.iter().find(|(full, _)| *full == name).map_or(name, |(_, plain)| (*plain).into())
}

fn simplify_operations(document: &mut OpenApi) {
    document.paths.paths.retain(|_, item| {
        for (_, slot) in shared_answers::slots(item) {
            slot.take_if(|it| !is_for_applications(it));
            slot.iter_mut().for_each(simplify);
        }
        shared_answers::operations(item).next().is_some()
    });
}

/// Operations with other tags may share a path with these.
fn is_for_applications(operation: &Operation) -> bool {
    let mut tags = operation.tags.iter().flatten();
    tags.any(|tag| TAGS.contains(&tag.as_str())) && !OMITTED_OPERATIONS.contains(&id(operation))
}

fn id(operation: &Operation) -> &str {
    operation.operation_id.as_deref().unwrap_or_default()
}

fn simplify(operation: &mut Operation) {
    if let Some(parameters) = &mut operation.parameters {
        parameters
            .retain(|it| !matches!(it, RefOr::T(it) if OMITTED_PARAMETERS.contains(&&*it.name)));
    }
    if id(operation) == "putKey"
        && let Some(RefOr::T(body)) = &mut operation.request_body
    {
        accept_text_and_bytes(body);
    }
    let description = operation.description.get_or_insert_default();
    let responses = &mut operation.responses.responses;
    responses.retain(|status, response| {
        let RefOr::T(response) = response else { return true };
        if OWN_ERRORS.contains(&&**status) {
            description.push_str(&format!("\n- {status} {}", response.description));
        }
        keep_one_media_type(response);
        // The parameter `Idempotency-Key` describes it.
        response.headers.remove("Idempotency-Replayed");
        status.as_str() < "307"
    });
    *description = description.replacen("\n- 4", "\n\nErrors:\n- 4", 1).trim_start().into();
    responses.insert("default".into(), Ref::from_response_name(ERROR).into());
}

/// Generators type a body by its first media type. With the format `binary`, OpenAPI Generator's
/// Python client would take a string for a file name, and its Go client would accept only files.
/// With `byte` they send strings and bytes unchanged.
fn accept_text_and_bytes(body: &mut RequestBody) {
    let value = string(KnownFormat::Byte).description(Some("Text or bytes, not base64-encoded."));
    let content = ContentBuilder::new().schema(Some(value)).example(Some("blue".into()));
    body.content.remove("application/json");
    body.content.insert(BYTES.into(), content.into());
    body.required = Some(Required::True);
}

/// Generated clients ask for JSON whenever a response offers it, but decode its first media type.
fn keep_one_media_type(response: &mut Response) {
    response.content.truncate(1);
    for (media_type, content) in &mut response.content {
        let schema = match media_type.as_str() {
            BYTES => string(KnownFormat::Binary).into(),
            "text/event-stream" => String::schema(),
            _ => continue,
        };
        *content = Content::new(Some(schema)).into();
    }
}

fn string(format: KnownFormat) -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String).format(Some(SchemaFormat::KnownFormat(format)))
}

fn error_response() -> Response {
    let description = "An error. Branch on `code`, and retry if `retryable` is true. Besides the \
        operation's own errors, expect `bad-request`, `unauthenticated`, `forbidden`, `too-large`, \
        `rate-limited`, `overloaded`, `no-leader` and, for writes, `outcome-unknown`.";
    let problem = Content::new(Some(Ref::from_schema_name("Problem")));
    ResponseBuilder::new()
        .description(description)
        .content("application/problem+json", problem)
        .build()
}

/// Generators turn each union into wrapper types, with names such as `TxnStepOneOf2`.
fn remove_unions(schemas: &mut Schemas) {
    for schema in schemas.values_mut() {
        if let RefOr::T(Schema::OneOf(union)) = schema {
            let mut merged = merge(&union.items);
            merged.description = union.description.take();
            *schema = merged.into();
        }
    }
    // Text is only short for `{"eq": TEXT}`.
    schemas.remove("ValueTest");
    if let Some(RefOr::T(Schema::Object(compare))) = schemas.get_mut("TxnCompare") {
        compare.properties.insert("value".into(), Ref::from_schema_name("BytesTest").into());
    }
}

/// Alternative objects become one object, in which exactly one property is set. Other alternatives
/// become any value.
fn merge(alternatives: &[RefOr<Schema>]) -> Object {
    let mut merged = Object::with_type(Type::Object);
    merged.min_properties = Some(1);
    merged.max_properties = Some(1);
    for alternative in alternatives {
        match alternative {
            RefOr::T(Schema::Object(object)) if object.properties.len() == 1 => {
                merged.properties.extend(object.properties.clone());
            }
            RefOr::T(_) | RefOr::Ref(_) => return Object::with_type(SchemaType::AnyValue),
        }
    }
    merged
}

/// The schemas that the document refers to, and those of a watch's messages.
fn used_schemas(document: &OpenApi, mut all: Schemas) -> Schemas {
    let mut pending = references(document);
    pending.extend(all.keys().filter(|name| name.starts_with("Watch")).cloned());
    let mut used = Schemas::new();
    while let Some(name) = pending.pop() {
        if let Some(schema) = all.remove(&name) {
            pending.extend(references(&schema));
            used.insert(name, schema);
        }
    }
    used
}

fn references(part: &impl Serialize) -> Vec<String> {
    let text = serde_json::to_string(part).expect("the document is plain data");
    let names = text.split(SCHEMAS).skip(1).filter_map(|rest| rest.split('"').next());
    names.map(str::to_owned).collect()
}
