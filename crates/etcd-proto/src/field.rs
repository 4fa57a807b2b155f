//! The types of fields, each as protobuf and as JSON.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use prost::encoding::{
    WireType, check_wire_type, decode_varint, encode_key, encode_varint, encoded_len_varint,
    key_len,
};
use serde_json::Value;

use crate::message::{DecodeBudget, Malformed, Message, Schema, is_same_name};

/// The type of a field, for reflection.
#[derive(Debug)]
pub enum Shape {
    /// Contains the type's number in `google.protobuf.FieldDescriptorProto.Type`.
    Scalar(u32),
    /// Contains the enum's name and the names of its values, numbered from 0.
    Enum(&'static str, &'static [&'static str]),
    Message(&'static Schema),
    Repeated(Box<Shape>),
}

/// The value of a field. `put` and `merge` use protobuf, `write` and `read` JSON.
pub trait Field {
    fn shape() -> Shape
    where
        Self: Sized;
    /// Both encodings leave out a field that has its default.
    fn is_set(&self) -> bool;
    fn put(&self, number: u32, out: &mut Vec<u8>);
    fn put_len(&self, number: u32) -> usize;
    fn merge(&mut self, wire: WireType, input: &mut Bytes, budget: &mut DecodeBudget) -> Done;
    fn write(&self, out: &mut String);
    fn read(&mut self, value: &Value) -> Done;
}

pub(crate) type Done = Result<(), Malformed>;

pub(crate) fn expected<T>(found: Option<T>, what: &str) -> Result<T, Malformed> {
    found.ok_or_else(|| Malformed::Invalid(format!("expected {what}")))
}

pub(crate) fn put_varint(number: u32, value: u64, out: &mut Vec<u8>) {
    encode_key(number, WireType::Varint, out);
    encode_varint(value, out);
}

pub(crate) fn varint_len(number: u32, value: u64) -> usize {
    key_len(number) + encoded_len_varint(value)
}

pub(crate) fn take_varint(wire: WireType, input: &mut Bytes) -> Result<u64, Malformed> {
    let value = check_wire_type(WireType::Varint, wire).and_then(|()| decode_varint(input));
    value.map_err(Malformed::invalid)
}

fn put_length(number: u32, len: usize, out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

fn delimited_len(number: u32, len: usize) -> usize {
    varint_len(number, len as u64) + len
}

fn take_delimited(wire: WireType, input: &mut Bytes) -> Result<Bytes, Malformed> {
    check_wire_type(WireType::LengthDelimited, wire).map_err(Malformed::invalid)?;
    let len = usize::try_from(take_varint(WireType::Varint, input)?).ok();
    let len = expected(len.filter(|len| *len <= input.len()), "the rest of a field")?;
    Ok(input.split_to(len))
}

/// Parses a number or a boolean, with or without quotes. Some languages write `30.0` for 30.
fn literal<T: std::str::FromStr>(value: &Value) -> Option<T> {
    let text = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned());
    text.strip_suffix(".0").unwrap_or(&text).parse().ok()
}

/// The number of an enum's value, which is given by name or by number.
pub(crate) fn choice(value: &Value, names: &[&str]) -> Option<u64> {
    let is_it = |name: &&str| value.as_str().is_some_and(|text| is_same_name(name, text));
    names.iter().position(is_it).map(|at| at as u64).or_else(|| literal(value))
}

/// Implements [`Field`] for a type that is a varint in protobuf.
macro_rules! varint {
    ($kind:ty, $shape:expr, $what:expr, to: $to:expr, from: $from:expr, write: $write:expr, read: $read:expr) => {
        impl Field for $kind {
            fn shape() -> $crate::field::Shape {
                $shape
            }
            fn is_set(&self) -> bool {
                $to(*self) != 0
            }
            fn put(&self, number: u32, out: &mut Vec<u8>) {
                $crate::field::put_varint(number, $to(*self), out);
            }
            fn put_len(&self, number: u32) -> usize {
                $crate::field::varint_len(number, $to(*self))
            }
            fn merge(
                &mut self,
                wire: ::prost::encoding::WireType,
                input: &mut Bytes,
                _: &mut $crate::message::DecodeBudget,
            ) -> $crate::field::Done {
                let found = $from($crate::field::take_varint(wire, input)?);
                $crate::field::expected(found, $what).map(|found| *self = found)
            }
            fn write(&self, out: &mut String) {
                out.push_str(&$write(self));
            }
            fn read(&mut self, value: &::serde_json::Value) -> $crate::field::Done {
                $crate::field::expected($read(value), $what).map(|found| *self = found)
            }
        }
    };
}

/// Declares enums whose values are numbered from 0.
macro_rules! enums {
    ($($name:ident { $($value:ident $proto_name:literal),* })*) => {$(
        #[doc = concat!("`", stringify!($name), "`")]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub enum $name {
            #[default]
            $(#[doc = concat!("`", $proto_name, "`")] $value,)*
        }

        impl $name {
            const NAMES: &[&str] = &[$($proto_name),*];

            fn nth(number: u64) -> Option<Self> {
                [$(Self::$value),*].get(usize::try_from(number).ok()?).copied()
            }
        }

        $crate::field::varint!(
            $name,
            $crate::field::Shape::Enum(stringify!($name), Self::NAMES),
            concat!("one of" $(, " ", $proto_name)*),
            to: |it| it as u64,
            from: Self::nth,
            write: |it: &Self| $crate::field::quoted(Self::NAMES[*it as usize]),
            read: |it| Self::nth($crate::field::choice(it, Self::NAMES)?)
        );
    )*};
}

pub(crate) use {enums, varint};

pub(crate) fn quoted(plain: impl std::fmt::Display) -> String {
    format!("\"{plain}\"")
}

varint!(i64, Shape::Scalar(3), "a 64-bit integer",
    to: i64::cast_unsigned, from: |it: u64| Some(it.cast_signed()), write: quoted, read: literal);
varint!(u64, Shape::Scalar(4), "an unsigned 64-bit integer",
    to: u64::from, from: Some, write: quoted, read: literal);
varint!(u32, Shape::Scalar(13), "an unsigned 32-bit integer",
    to: u64::from, from: |it| u32::try_from(it).ok(), write: u32::to_string, read: literal);
varint!(bool, Shape::Scalar(8), "true or false",
    to: u64::from, from: |it| Some(it != 0), write: bool::to_string, read: literal);

impl Field for Bytes {
    fn shape() -> Shape {
        Shape::Scalar(12)
    }
    fn is_set(&self) -> bool {
        !self.is_empty()
    }
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        put_length(number, self.len(), out);
        out.extend_from_slice(self);
    }
    fn put_len(&self, number: u32) -> usize {
        delimited_len(number, self.len())
    }
    fn merge(&mut self, wire: WireType, input: &mut Bytes, _: &mut DecodeBudget) -> Done {
        take_delimited(wire, input).map(|bytes| *self = bytes)
    }
    fn write(&self, out: &mut String) {
        out.push('"');
        STANDARD.encode_string(self, out);
        out.push('"');
    }
    /// The `base64` command wraps lines, and some libraries use the URL-safe alphabet.
    fn read(&mut self, value: &Value) -> Done {
        let text = expected(value.as_str(), "a base64 string")?;
        let bytes = STANDARD.decode(text).or_else(|_| {
            let text = text.replace(['\r', '\n'], "");
            let text = text.trim_end_matches('=');
            STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text))
        });
        expected(bytes.ok(), "a base64 string").map(|bytes| *self = bytes.into())
    }
}

impl Field for String {
    fn shape() -> Shape {
        Shape::Scalar(9)
    }
    fn is_set(&self) -> bool {
        !self.is_empty()
    }
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        put_length(number, self.len(), out);
        out.extend_from_slice(self.as_bytes());
    }
    fn put_len(&self, number: u32) -> usize {
        delimited_len(number, self.len())
    }
    fn merge(&mut self, wire: WireType, input: &mut Bytes, _: &mut DecodeBudget) -> Done {
        let text = Self::from_utf8(take_delimited(wire, input)?.into());
        expected(text.ok(), "a UTF-8 string").map(|text| *self = text)
    }
    fn write(&self, out: &mut String) {
        out.push_str(&Value::from(self.as_str()).to_string());
    }
    fn read(&mut self, value: &Value) -> Done {
        expected(value.as_str(), "a string").map(|text| text.clone_into(self))
    }
}

impl<M: Message + Default> Field for M {
    fn shape() -> Shape {
        Shape::Message(Self::default().schema())
    }
    fn is_set(&self) -> bool {
        true
    }
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        put_length(number, self.size(), out);
        <dyn Message>::put_fields(self, out);
    }
    fn put_len(&self, number: u32) -> usize {
        delimited_len(number, self.size())
    }
    fn merge(&mut self, wire: WireType, input: &mut Bytes, budget: &mut DecodeBudget) -> Done {
        <dyn Message>::merge_fields(self, take_delimited(wire, input)?, budget)
    }
    fn write(&self, out: &mut String) {
        <dyn Message>::write_object(self, out);
    }
    fn read(&mut self, value: &Value) -> Done {
        <dyn Message>::read_object(self, value)
    }
}

impl<F: Field + Default> Field for Option<F> {
    fn shape() -> Shape {
        F::shape()
    }
    fn is_set(&self) -> bool {
        self.is_some()
    }
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|it| it.put(number, out));
    }
    fn put_len(&self, number: u32) -> usize {
        self.as_ref().map_or(0, |it| it.put_len(number))
    }
    fn merge(&mut self, wire: WireType, input: &mut Bytes, budget: &mut DecodeBudget) -> Done {
        self.get_or_insert_default().merge(wire, input, budget)
    }
    fn write(&self, out: &mut String) {
        self.iter().for_each(|it| it.write(out));
    }
    fn read(&mut self, value: &Value) -> Done {
        self.get_or_insert_default().read(value)
    }
}

impl<F: Field + Default> Field for Vec<F> {
    fn shape() -> Shape {
        Shape::Repeated(Box::new(F::shape()))
    }
    fn is_set(&self) -> bool {
        !self.is_empty()
    }
    fn put(&self, number: u32, out: &mut Vec<u8>) {
        self.iter().for_each(|item| item.put(number, out));
    }
    fn put_len(&self, number: u32) -> usize {
        self.iter().map(|item| item.put_len(number)).sum()
    }
    fn merge(&mut self, wire: WireType, input: &mut Bytes, budget: &mut DecodeBudget) -> Done {
        // Enums are the only repeated varint fields in the API. They may be packed.
        if wire != WireType::LengthDelimited || !matches!(F::shape(), Shape::Enum(..)) {
            return self.push_mut(F::default()).merge(wire, input, budget);
        }
        let mut packed = take_delimited(wire, input)?;
        while !packed.is_empty() {
            budget.take()?;
            self.merge(WireType::Varint, &mut packed, budget)?;
        }
        Ok(())
    }
    fn write(&self, out: &mut String) {
        out.push('[');
        for (at, item) in self.iter().enumerate() {
            out.extend((at > 0).then_some(','));
            item.write(out);
        }
        out.push(']');
    }
    fn read(&mut self, value: &Value) -> Done {
        let items = expected(value.as_array(), "a list")?;
        items.iter().try_for_each(|item| self.push_mut(F::default()).read(item))
    }
}
