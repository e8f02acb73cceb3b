//! Builds `Options` from an app's maps and configuration files.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, Visitor};

use super::Options;

impl From<HashMap<String, String>> for Options {
    fn from(map: HashMap<String, String>) -> Self {
        // Sort the entries, so that the result is deterministic if an option is set under both of its names.
        BTreeMap::from_iter(map).into()
    }
}

impl From<BTreeMap<String, String>> for Options {
    fn from(map: BTreeMap<String, String>) -> Self {
        map.into_iter().collect()
    }
}

/// Deserializes a map whose values are strings, numbers or booleans. A `null` value leaves the option at its default.
impl<'de> Deserialize<'de> for Options {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let map = BTreeMap::<String, Option<Scalar>>::deserialize(from)?;
        Ok(map.into_iter().filter_map(|(name, value)| Some((name, value?.0))).collect())
    }
}

/// An option's value, converted to a string.
struct Scalar(String);

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Self(String::new()))
    }
}

macro_rules! as_text {
    ($($visit:ident $of:ty),*) => {$(
        fn $visit<E: Error>(self, value: $of) -> Result<Self, E> {
            Ok(Self(value.to_string()))
        }
    )*};
}

impl Visitor<'_> for Scalar {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, a number or a boolean as the value of an option")
    }

    as_text!(visit_str &str, visit_bool bool, visit_i64 i64, visit_u64 u64, visit_f64 f64);
}
