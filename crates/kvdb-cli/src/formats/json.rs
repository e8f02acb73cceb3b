//! A nested JSON document.

use std::collections::HashSet;
use std::fmt;

use kvdb::KvPair;
use serde::de::{self, Deserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::keys::Keys;
use super::tree::{Node, Table, nest, quoted};
use super::{Unfit, value_as_text};

pub(super) fn read(text: &str, keys: &mut Keys) -> Result<(), String> {
    // Raw values, because a parsed number loses its text: 1.10 would become 1.1.
    let top: &RawValue = serde_json::from_str(text).map_err(|error| match error {
        _ if error.is_eof() => format!("the JSON is cut short: {error}"),
        _ => format!("it is not valid JSON: {error}"),
    })?;
    if !top.get().starts_with('{') {
        return Err("its top level is not an object; `kvdb put KEY --file FILE` stores it as one value".to_owned());
    }
    read_value(top.get(), keys)
}

/// Reads a value whose syntax is valid.
fn read_value(text: &str, keys: &mut Keys) -> Result<(), String> {
    const HALF: &str = "has half of a surrogate pair in a \\u escape";
    match text.bytes().next() {
        Some(b'{' | b'[') => {
            let mut children = Children { keys, problem: None };
            let read = serde_json::Deserializer::from_str(text).deserialize_any(&mut children);
            read.map_err(|_| children.problem.unwrap_or_else(|| children.keys.problem(HALF)))
        }
        Some(b'"') => keys.value(serde_json::from_str::<String>(text).map_err(|_| keys.problem(HALF))?),
        _ => keys.value(text.to_owned()),
    }
}

/// Reads the members of an object or array.
struct Children<'a> {
    keys: &'a mut Keys,
    /// Kept here, because serde would add a position within the member and not within the file.
    problem: Option<String>,
}

impl Children<'_> {
    fn child<E: de::Error>(&mut self, name: &str, value: &RawValue, is_new: bool) -> Result<(), E> {
        let read =
            |keys: &mut Keys| if is_new { read_value(value.get(), keys) } else { Err(keys.problem("is set twice")) };
        self.keys.below(name, read).map_err(|problem| {
            self.problem = Some(problem);
            E::custom("")
        })
    }
}

impl<'a> Visitor<'a> for &mut Children<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        let mut names = HashSet::new();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            self.child(&name, value, names.insert(name.clone()))?;
        }
        if names.is_empty() {
            self.keys.empty();
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<(), A::Error> {
        let mut index = 0_usize;
        while let Some(value) = list.next_element::<&RawValue>()? {
            self.child(&index.to_string(), value, true)?;
            index += 1;
        }
        if index == 0 {
            self.keys.empty();
        }
        Ok(())
    }
}

pub(super) fn write(pairs: &[KvPair]) -> Result<String, Unfit> {
    let mut text = String::new();
    write_object(&nest(pairs)?, "", &mut text)?;
    Ok(text + "\n")
}

fn write_object(table: &Table<'_>, indent: &str, text: &mut String) -> Result<(), Unfit> {
    let inner = format!("{indent}  ");
    text.push('{');
    for (index, (name, node)) in table.iter().enumerate() {
        text.extend([if index == 0 { "\n" } else { ",\n" }, &inner, &quoted(name), ": "]);
        match node {
            Node::Pair(pair) => *text += &quoted(value_as_text(pair)?),
            Node::Table(table) => write_object(table, &inner, text)?,
        }
    }
    text.extend([if table.is_empty() { "" } else { "\n" }, indent, "}"]);
    Ok(())
}
