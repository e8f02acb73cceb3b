//! Reads a JSON array one element at a time.

use std::fmt;
use std::io::Read;

use serde::Deserializer as _;
use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};

/// Calls `each` for every element, until it fails. `damaged` describes an error in the JSON.
pub(super) fn read<T: DeserializeOwned>(
    from: impl Read,
    damaged: impl Fn(serde_json::Error) -> String,
    each: &mut dyn FnMut(T) -> Result<(), String>,
) -> Result<(), String> {
    let mut json = serde_json::Deserializer::from_reader(from);
    let mut elements = Elements { each, refusal: None };
    let read = json.deserialize_seq(&mut elements).and_then(|()| json.end());
    read.map_err(|error| elements.refusal.unwrap_or_else(|| damaged(error)))
}

struct Elements<'a, T> {
    each: &'a mut dyn FnMut(T) -> Result<(), String>,
    refusal: Option<String>,
}

impl<'de, T: DeserializeOwned> Visitor<'de> for &mut Elements<'_, T> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element()? {
            self.refusal = (self.each)(element).err();
            if self.refusal.is_some() {
                return Err(de::Error::custom("refused"));
            }
        }
        Ok(())
    }
}
