//! OpenAPI schemas of query parameters, for `#[param(inline, value_type = ...)]`.

use utoipa::openapi::RefOr;
use utoipa::openapi::schema::{ObjectBuilder, Schema, Type};

use api::units::DURATION_PATTERN;

macro_rules! string_schema {
    ($name:ident, $constraint:ident = $value:expr) => {
        #[derive(Debug)]
        pub enum $name {}

        impl utoipa::ToSchema for $name {}

        impl utoipa::PartialSchema for $name {
            fn schema() -> RefOr<Schema> {
                ObjectBuilder::new().schema_type(Type::String).$constraint(Some($value)).into()
            }
        }
    };
}

string_schema!(DurationText, pattern = DURATION_PATTERN);
string_schema!(ConsistencyText, enum_values = ["linearizable", "stale", "lease"]);
string_schema!(OrderText, enum_values = ["asc", "desc"]);
string_schema!(RaftRoleText, enum_values = ["leader"]);
