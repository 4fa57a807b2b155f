//! What all messages share, and the macro that declares them.

use bytes::Bytes;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use serde_json::Value;

use crate::field::{Field, Shape};

/// Maximum nesting depth of messages. Each nested transaction takes two levels.
const DEPTH_MAX: u32 = 100;

/// Why a request could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The input is not a valid message of the expected type.
    #[error("{0}")]
    Invalid(String),
    /// The message has too many fields or is nested too deeply.
    #[error("the message has too many parts")]
    TooManyParts,
    /// The decompressed message exceeds the size limit.
    #[error("the message is too large after decompression")]
    TooLarge,
    /// The compression algorithm is not gzip.
    #[error("only gzip compression is supported")]
    Compressed,
}

impl Malformed {
    pub(crate) fn invalid(why: impl std::fmt::Display) -> Self {
        Self::Invalid(why.to_string())
    }

    fn within(self, field: &str) -> Self {
        if let Self::Invalid(why) = self { Self::Invalid(format!("{field}: {why}")) } else { self }
    }
}

/// The names and the fields of a message.
#[derive(Debug)]
pub struct Schema {
    pub(crate) package: &'static str,
    pub(crate) name: &'static str,
    pub(crate) fields: &'static [Declared],
}

#[derive(Debug)]
pub(crate) struct Declared {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
    pub(crate) shape: fn() -> Shape,
}

/// The remaining number of fields and nesting levels that a decoder may produce.
#[derive(Debug)]
pub struct DecodeBudget {
    parts: usize,
    depth: u32,
}

impl DecodeBudget {
    pub(crate) fn new(parts: usize) -> Self {
        Self { parts, depth: DEPTH_MAX }
    }

    pub(crate) fn take(&mut self) -> Result<(), Malformed> {
        self.parts = self.parts.checked_sub(1).ok_or(Malformed::TooManyParts)?;
        Ok(())
    }
}

/// A request, a response, or a part of one.
pub trait Message: Send + Sync + 'static {
    fn schema(&self) -> &'static Schema;

    /// Calls `visit` with the number, name and value of each field that differs from its default.
    fn each_set(&self, visit: &mut dyn FnMut(u32, &'static str, &dyn Field));

    /// The field with this number.
    fn field(&mut self, number: u32) -> Option<&mut dyn Field>;

    /// The length of the protobuf encoding.
    fn size(&self) -> usize;
}

impl dyn Message {
    /// Appends the protobuf encoding without a length prefix.
    pub fn put_fields(&self, out: &mut Vec<u8>) {
        self.each_set(&mut |number, _, field| field.put(number, out));
    }

    pub(crate) fn merge_fields(
        &mut self,
        mut input: Bytes,
        budget: &mut DecodeBudget,
    ) -> Result<(), Malformed> {
        budget.depth = budget.depth.checked_sub(1).ok_or(Malformed::TooManyParts)?;
        while !input.is_empty() {
            budget.take()?;
            let (number, wire) = decode_key(&mut input).map_err(Malformed::invalid)?;
            match self.field(number) {
                Some(field) => field.merge(wire, &mut input, budget)?,
                None => skip_field(wire, number, &mut input, DecodeContext::default())
                    .map_err(Malformed::invalid)?,
            }
        }
        budget.depth += 1;
        Ok(())
    }

    pub(crate) fn write_object(&self, out: &mut String) {
        let mut before = "\"";
        out.push('{');
        self.each_set(&mut |_, name, field| {
            out.extend([std::mem::replace(&mut before, ",\""), name, "\":"]);
            field.write(out);
        });
        out.push('}');
    }

    /// Like etcd, it ignores unknown fields: clients of newer versions send them.
    pub(crate) fn read_object(&mut self, value: &Value) -> Result<(), Malformed> {
        let fields = value.as_object().ok_or_else(|| Malformed::invalid("expected an object"))?;
        for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
            let declared = self.schema().fields.iter().find(|it| is_same_name(it.name, name));
            if let Some(declared) = declared
                && let Some(field) = self.field(declared.number)
            {
                field.read(value).map_err(|why| why.within(declared.name))?;
            }
        }
        Ok(())
    }
}

/// Clients write `range_end` or `rangeEnd`, and people write `ttl` for `TTL`.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    let [one, other] = [one, other]
        .map(|name| name.bytes().filter(|it| *it != b'_').map(|it| it.to_ascii_lowercase()));
    one.eq(other)
}

/// Declares the messages of a package. A field has its number, its name, the name in the interface
/// if that differs, and its type. The members of a `oneof` are ordinary fields: the bytes are the
/// same.
macro_rules! messages {
    ($package:literal: $($name:ident { $($number:literal $field:ident $($proto_name:literal)?: $kind:ty),* $(,)? })*) => {$(
        #[doc = concat!("`", $package, ".", stringify!($name), "`")]
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name {$(
            #[doc = concat!("Field ", $number, ".")]
            pub $field: $kind,
        )*}

        #[allow(unused_variables, reason = "some messages have no fields")]
        impl $crate::Message for $name {
            fn schema(&self) -> &'static $crate::Schema {
                const FIELDS: &[$crate::message::Declared] = &[$($crate::message::Declared {
                    number: $number,
                    name: [$($proto_name,)? stringify!($field)][0],
                    shape: <$kind as Field>::shape,
                }),*];
                &$crate::Schema { package: $package, name: stringify!($name), fields: FIELDS }
            }

            fn each_set(&self, visit: &mut dyn FnMut(u32, &'static str, &dyn Field)) {$(
                if self.$field.is_set() {
                    visit($number, [$($proto_name,)? stringify!($field)][0], &self.$field);
                }
            )*}

            fn field(&mut self, number: u32) -> Option<&mut dyn Field> {
                match number {
                    $($number => Some(&mut self.$field),)*
                    _ => None,
                }
            }

            fn size(&self) -> usize {
                0 $(+ if self.$field.is_set() { self.$field.put_len($number) } else { 0 })*
            }
        }
    )*};
}

pub(crate) use messages;
