//! Encodes values as JSON.
//!
//! JSON has no NaN and no infinity. `serde_json` writes `null` in their place, which it cannot read back as a number.
//! So a value whose JSON contains `null` is visited a second time, to look for such numbers.

use bytes::Bytes;
use serde::ser::{self, Error as _, Serialize, Serializer};

use super::{Error, ErrorKind, Result};

/// Encodes a value as JSON. Refuses NaN and infinity.
pub(crate) fn to_json<T: Serialize + ?Sized>(value: &T) -> Result<Bytes> {
    let invalid =
        |source| Error::new(ErrorKind::Serialization, "the value cannot be written as JSON").with_source(source);
    let json = serde_json::to_string(value).map_err(invalid)?;
    if json.contains("null") {
        value.serialize(FiniteNumbers).map_err(invalid)?;
    }
    Ok(json.into())
}

/// A serializer that writes nothing, and fails at the first number that is not finite.
struct FiniteNumbers;

type Checked<T = ()> = serde_json::Result<T>;

/// Defines methods of `Serializer` that have nothing to check.
macro_rules! accept {
    ($result:ty = $value:expr; $($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Checked<$result> {
            Ok($value)
        }
    )*};
}

/// Defines methods that check their last argument.
macro_rules! descend {
    ($receiver:ty; $($method:ident($($argument:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(self: $receiver, $(_: $argument,)* value: &T) -> Checked {
            value.serialize(FiniteNumbers)
        }
    )*};
}

impl Serializer for FiniteNumbers {
    type Ok = ();
    type Error = serde_json::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, number: f32) -> Checked {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Checked {
        if number.is_finite() {
            return Ok(());
        }
        let message = format!("JSON cannot represent the number {number}: store it as text, or use an `Option`");
        Err(serde_json::Error::custom(message))
    }

    accept! {
        () = ();
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_none() serialize_unit() serialize_unit_struct(&'static str)
        serialize_unit_variant(&'static str, u32, &'static str)
    }

    accept! {
        Self = Self;
        serialize_seq(Option<usize>) serialize_map(Option<usize>)
        serialize_tuple(usize) serialize_tuple_struct(&'static str, usize) serialize_struct(&'static str, usize)
        serialize_tuple_variant(&'static str, u32, &'static str, usize)
        serialize_struct_variant(&'static str, u32, &'static str, usize)
    }

    descend! {
        Self;
        serialize_some() serialize_newtype_struct(&'static str)
        serialize_newtype_variant(&'static str, u32, &'static str)
    }
}

/// Implements the traits with which serde visits the parts of a compound value.
macro_rules! compound {
    ($($kind:ident { $($methods:tt)* })*) => {$(
        impl ser::$kind for FiniteNumbers {
            type Ok = ();
            type Error = serde_json::Error;

            descend! { &mut Self; $($methods)* }

            fn end(self) -> Checked {
                Ok(())
            }
        }
    )*};
}

compound! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
}
