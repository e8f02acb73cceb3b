//! A YAML document. It is read as the parser's events, in which a scalar still has its text.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb::prelude::*;
use saphyr_parser::{Event, Parser, ScalarStyle, Span, StrInput, Tag};

use super::keys::Keys;
use super::source::{KEY_BYTES, MAX_DEPTH, too_large};
use super::tree::{self, Table, is_word, nest, quoted};
use super::{Limits, Unfit};
use crate::key;

/// A part of the document. An alias shares it with its anchor.
#[derive(Clone)]
enum Node {
    Value(Bytes),
    List(Rc<[Node]>),
    Mapping(Rc<[(String, Node)]>),
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Each anchor's node, and its size with all aliases expanded.
    anchors: HashMap<usize, (Node, usize)>,
    /// The size of all that was read, with all aliases expanded.
    bytes: usize,
    /// The part of `bytes` that aliases added.
    alias_bytes: usize,
    limits: Limits,
}

pub(super) fn read(text: &str, keys: &mut Keys, limits: Limits) -> Result<(), String> {
    let parser = Parser::new_from_str(text);
    let mut reader = Reader { parser, anchors: HashMap::new(), bytes: 0, alias_bytes: 0, limits };
    let mut top = None;
    loop {
        let (event, span) = reader.next()?;
        match event {
            Event::StreamEnd => return top.map_or(Ok(()), |top| flatten(&top, keys)),
            Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => {}
            _ => match reader.node(event, span, 0)? {
                // An empty document, as after a last `---`.
                Node::Value(value) if value.is_empty() => {}
                _ if top.is_some() => return Err(at(span, "a second document begins; import one at a time")),
                node @ Node::Mapping(_) => top = Some(node),
                _ => {
                    return Err(
                        "its top level is not a mapping of `name: value`; `kvdb put KEY --file FILE` stores it \
                                as one value"
                            .to_owned(),
                    );
                }
            },
        }
    }
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Span), String> {
        let event = self.parser.next().ok_or("the YAML is cut short")?;
        event.map_err(|error| format!("it is not valid YAML at line {}: {}", error.marker().line(), error.info()))
    }

    /// Reads the node that begins with this event.
    fn node(&mut self, event: Event<'a>, span: Span, depth: usize) -> Result<Node, String> {
        if depth > MAX_DEPTH {
            return Err(at(span, &format!("it is nested deeper than the limit of {MAX_DEPTH} levels")));
        }
        let before = self.bytes;
        let (anchor, node) = match event {
            Event::Alias(anchor) => return self.alias(anchor, span),
            Event::Scalar(text, _, anchor, tag) => {
                self.bytes += text.len();
                let value = if is_binary(tag.as_deref(), span)? {
                    let text: String = text.split_whitespace().collect();
                    STANDARD.decode(text).map_err(|_| at(span, "the !!binary value is not base64"))?.into()
                } else {
                    text.into_owned().into()
                };
                (anchor, Node::Value(value))
            }
            Event::SequenceStart(anchor, tag) => {
                is_binary(tag.as_deref(), span)?;
                (anchor, self.list(depth)?)
            }
            Event::MappingStart(anchor, tag) => {
                is_binary(tag.as_deref(), span)?;
                (anchor, self.mapping(depth)?)
            }
            _ => return Err(at(span, "a value is missing")),
        };
        self.bytes += KEY_BYTES;
        // A key has two nodes: its name and its value.
        if self.bytes / 2 > self.limits.content_bytes() {
            return Err(too_large("its keys and values are", self.limits.content_bytes()));
        }
        // The parser numbers anchors from 1.
        if anchor > 0 {
            self.anchors.insert(anchor, (node.clone(), self.bytes - before));
        }
        Ok(node)
    }

    /// Counts what an alias stands for without expanding it: ten lines of aliases can stand for a billion keys.
    fn alias(&mut self, anchor: usize, span: Span) -> Result<Node, String> {
        let (node, bytes) = self.anchors.get(&anchor).ok_or_else(|| at(span, "an alias is inside its own anchor"))?;
        self.bytes += bytes;
        self.alias_bytes += bytes;
        let limit = self.limits.content_bytes() / 5;
        if self.alias_bytes > limit {
            return Err(at(span, &too_large("what the aliases add is", limit)));
        }
        Ok(node.clone())
    }

    fn list(&mut self, depth: usize) -> Result<Node, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(Node::List(items.into())),
                (event, span) => items.push(self.node(event, span, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Node, String> {
        let (mut entries, mut names, mut merged) = (Vec::new(), HashSet::new(), Vec::new());
        loop {
            let (event, span) = self.next()?;
            let is_merge = match &event {
                Event::MappingEnd => break,
                Event::Scalar(name, ScalarStyle::Plain, ..) => name == "<<",
                _ => false,
            };
            let name = match self.node(event, span, depth + 1)? {
                Node::Value(name) => String::from_utf8(name.into()).ok(),
                _ => None,
            };
            let name = name.ok_or_else(|| at(span, "a name is not text; put a template such as {{ x }} in quotes"))?;
            let (event, start) = self.next()?;
            match self.node(event, start, depth + 1)? {
                Node::List(list) if is_merge => merged.extend(list.iter().map(|node| (node.clone(), span))),
                node if is_merge => merged.push((node, span)),
                node if names.insert(name.clone()) => entries.push((name, node)),
                _ => return Err(at(span, &format!("`{}` is set twice", key::short(&name)))),
            }
        }
        // A mapping's own names win, then those of earlier merges.
        for (node, span) in merged {
            let Node::Mapping(others) = node else { return Err(at(span, "`<<` can only merge mappings")) };
            entries.extend(others.iter().filter(|(name, _)| names.insert(name.clone())).cloned());
        }
        Ok(Node::Mapping(entries.into()))
    }
}

/// Whether a tag is `!!binary`.
///
/// # Errors
/// For the tag of another program, such as `!include`: its text is not its value.
fn is_binary(tag: Option<&Tag>, span: Span) -> Result<bool, String> {
    let Some(tag) = tag else { return Ok(false) };
    let name = format!("{}{}", tag.handle, tag.suffix);
    match name.strip_prefix("tag:yaml.org,2002:") {
        Some("binary") => Ok(true),
        Some("str" | "int" | "float" | "bool" | "null" | "timestamp" | "map" | "seq" | "set" | "omap") => Ok(false),
        None if name == "!" => Ok(false),
        _ => Err(at(span, &format!("the tag `{name}` needs the program that defines it; write the value itself"))),
    }
}

fn at(span: Span, what: &str) -> String {
    format!("line {}: {what}", span.start.line())
}

fn flatten(node: &Node, keys: &mut Keys) -> Result<(), String> {
    match node {
        Node::Value(value) => return keys.value(value.clone()),
        Node::List(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                keys.below(&index.to_string(), |keys| flatten(item, keys))?;
            }
        }
        Node::Mapping(entries) if !entries.is_empty() => {
            for (name, node) in entries.iter() {
                keys.below(name, |keys| flatten(node, keys))?;
            }
        }
        _ => keys.empty(),
    }
    Ok(())
}

pub(super) fn write(pairs: &[KvPair]) -> Result<String, Unfit> {
    let mut text = String::new();
    write_mapping(&nest(pairs)?, "", &mut text);
    Ok(if text.is_empty() { "{}\n".to_owned() } else { text })
}

fn write_mapping(table: &Table<'_>, indent: &str, text: &mut String) {
    /// Words that YAML 1.1 does not read as text.
    const TYPED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    /// A longer name needs a `?` before it: YAML allows 1,024 characters without one.
    const SHORT_NAME: usize = 1_000;
    for (name, node) in table {
        let plain = is_word(name) && !TYPED.iter().any(|word| word.eq_ignore_ascii_case(name));
        let name = if plain { name.clone() } else { quoted(name) };
        if name.len() > SHORT_NAME {
            text.extend([indent, "? ", &name, "\n", indent, ":"]);
        } else {
            text.extend([indent, &name, ":"]);
        }
        match node {
            tree::Node::Pair(pair) => match pair.text() {
                Some(value) => text.extend([" ", &quoted(value), "\n"]),
                None => text.extend([" !!binary \"", &STANDARD.encode(&pair.value), "\"\n"]),
            },
            tree::Node::Table(table) => {
                text.push('\n');
                write_mapping(table, &format!("{indent}  "), text);
            }
        }
    }
}
