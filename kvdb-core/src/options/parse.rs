//! A serde deserializer that reads a map of strings into a config struct.

use std::cell::Cell;
use std::fmt;

use serde::de::value::MapDeserializer;
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;

use crate::{Error, ErrorKind, Result};

/// Deserializes the pairs into `T`. `unknown` returns the error for a name that `T` denies.
pub(super) fn read<'a, T: DeserializeOwned>(
    pairs: impl Iterator<Item = (&'a String, &'a String)>,
    unknown: impl FnOnce(&str) -> Error,
) -> Result<T> {
    // The option that is being read, so that an error about its value can name it.
    let current = Cell::new("");
    let entries = pairs.inspect(|(name, _)| current.set(name)).map(|(name, text)| (name.as_str(), Text { name, text }));
    T::deserialize(MapDeserializer::new(entries)).map_err(|problem| match problem {
        Problem::Unknown(name) => unknown(&name),
        Problem::Value(message) => {
            Error::new(ErrorKind::InvalidConfig, format!("option `{}`: {message}", current.get()))
        }
    })
}

/// Returns `T`'s field names, or `None` if `T` declares none, for example because it is a map.
pub(super) fn fields<T: DeserializeOwned>() -> Option<&'static [&'static str]> {
    let fields = Cell::new(None);
    drop(T::deserialize(Fields(&fields)));
    fields.get()
}

#[derive(Debug, derive_more::Display)]
enum Problem {
    Unknown(String),
    Value(String),
}

impl std::error::Error for Problem {}

impl de::Error for Problem {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::Value(message.to_string())
    }

    fn unknown_field(field: &str, _expected: &'static [&'static str]) -> Self {
        Self::Unknown(field.to_owned())
    }
}

/// A deserializer that only captures a struct's field names, and then fails.
struct Fields<'f>(&'f Cell<Option<&'static [&'static str]>>);

impl<'de> Deserializer<'de> for Fields<'_> {
    type Error = Problem;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Problem> {
        Err(Problem::Value(String::new()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        self.0.set(Some(fields));
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// An option's value.
struct Text<'a> {
    name: &'a str,
    text: &'a str,
}

impl<'de> IntoDeserializer<'de, Problem> for Text<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! parsed {
    ($($method:ident $visit:ident $what:literal,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
            match self.text.trim().parse() {
                Ok(number) => visitor.$visit(number),
                Err(_) => Err(Problem::Value(format!(concat!("`{}` is not ", $what), self.shown()))),
            }
        }
    )*};
}

impl Text<'_> {
    fn shown(&self) -> String {
        if super::is_secret(self.name) { "(hidden)".to_owned() } else { self.text.escape_debug().to_string() }
    }
}

impl<'de> Deserializer<'de> for Text<'_> {
    type Error = Problem;

    parsed! {
        deserialize_i8 visit_i8 "a whole number",
        deserialize_i16 visit_i16 "a whole number",
        deserialize_i32 visit_i32 "a whole number",
        deserialize_i64 visit_i64 "a whole number",
        deserialize_u8 visit_u8 "a whole number",
        deserialize_u16 visit_u16 "a whole number",
        deserialize_u32 visit_u32 "a whole number",
        deserialize_u64 visit_u64 "a whole number",
        deserialize_f32 visit_f32 "a number",
        deserialize_f64 visit_f64 "a number",
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        match super::boolean(self.text) {
            Some(value) => visitor.visit_bool(value),
            None => Err(Problem::Value(format!("`{}` is not true or false", self.shown()))),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Problem> {
        let text: de::value::StrDeserializer<'_, Problem> = self.text.into_deserializer();
        text.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Problem> {
        visitor.visit_str(self.text)
    }

    forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
