//! A nested JSON document.

use std::collections::HashSet;
use std::fmt;

use serde::de::{self, Deserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::keys::Keys;
use super::tree::{Node, quoted};
use super::{Format, Unfit, detect, value_as_text};

pub(super) fn read(text: &str, keys: &mut Keys) -> Result<(), String> {
    let text = &without_comments(text)?;
    if detect::format(text, Some(Format::Json), None).is_err() {
        return Err("it is a dump with a comment or a last comma; remove that".to_owned());
    }
    // Use raw values, because parsing a number loses its original text: 1.10 would become 1.1.
    let top: &RawValue = serde_json::from_str(text).map_err(|error| match error {
        _ if error.is_eof() => format!("the JSON is truncated: {error}"),
        _ => format!("it is not valid JSON: {error}"),
    })?;
    if !top.get().starts_with('{') {
        return Err("its top level is not an object; `kvdb put KEY --file FILE` stores it as one value".to_owned());
    }
    read_value(top.get(), keys)
}

/// Replaces comments and trailing commas, which .NET and many editors allow, with spaces.
fn without_comments(text: &str) -> Result<String, String> {
    // A lone CR ends a comment, too.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut bytes = text.clone().into_bytes();
    if json_strip_comments::strip_slice(&mut bytes).is_err() {
        // The text has a slash that doesn't start a comment. Let the JSON parser report the line.
        return Ok(text);
    }
    // Restore the line breaks, so that errors have the right line numbers.
    bytes.iter_mut().zip(text.bytes()).filter(|(_, old)| *old == b'\n').for_each(|(byte, old)| *byte = old);
    String::from_utf8(bytes).map_err(|error| format!("it is not valid JSON: {error}"))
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
        _ => keys.literal(text.to_owned().into()),
    }
}

/// Reads the members of an object or array.
struct Children<'a> {
    keys: &'a mut Keys,
    /// The error is stored here, because serde would append a position relative to the member, not the file.
    problem: Option<String>,
}

impl Children<'_> {
    fn child<E: de::Error>(&mut self, name: &str, value: &RawValue, is_new: bool) -> Result<(), E> {
        let read =
            |keys: &mut Keys| if is_new { read_value(value.get(), keys) } else { Err(keys.problem("is set twice")) };
        let read = self.keys.below(name, read);
        self.kept(read)
    }

    fn kept<E: de::Error>(&mut self, result: Result<(), String>) -> Result<(), E> {
        result.map_err(|problem| {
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
        let end = if names.is_empty() { self.keys.empty_table() } else { Ok(()) };
        self.kept(end)
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<(), A::Error> {
        let mut index = 0_usize;
        while let Some(value) = list.next_element::<&RawValue>()? {
            self.child(&index.to_string(), value, true)?;
            index += 1;
        }
        let end = if index == 0 { self.keys.empty_list() } else { Ok(()) };
        self.kept(end)
    }
}

pub(super) fn write(top: &Node<'_>) -> Result<String, Unfit> {
    let mut text = String::new();
    write_value(top, "", &mut text)?;
    Ok(text + "\n")
}

fn write_value(node: &Node<'_>, indent: &str, text: &mut String) -> Result<(), Unfit> {
    let (open, close) = match node {
        Node::Pair(pair) => return value_as_text(pair).map(|value| *text += &quoted(value)),
        Node::Table(table) if table.is_empty() => ("{", "}".to_owned()),
        Node::Table(_) => ("{", format!("\n{indent}}}")),
        Node::List(_) => ("[", format!("\n{indent}]")),
    };
    let inner = format!("{indent}  ");
    *text += open;
    for (index, (name, node)) in node.children().enumerate() {
        text.extend([if index == 0 { "\n" } else { ",\n" }, &inner]);
        text.extend(name.map(|name| quoted(name) + ": "));
        write_value(node, &inner, text)?;
    }
    *text += &close;
    Ok(())
}
