//! Reads and writes YAML. Reading uses the parser's event stream, which preserves each scalar's original text.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use granit_parser::{Event, Parser, ScalarStyle, Span, StrInput, Tag};
use kvdb::prelude::*;

use super::keys::Keys;
use super::source::{KEY_BYTES, MAX_DEPTH, too_large};
use super::tree::{self, is_word, quoted};
use super::{Limits, Options};
use crate::key;

/// A part of the document. An alias shares it with its anchor.
#[derive(Clone)]
enum Node {
    Value(Bytes),
    /// A value without quotes or a tag.
    Literal(Bytes),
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

/// Reads the selected document. Empty documents are not counted, and the others are only checked for syntax errors.
pub(super) fn read(text: &str, keys: &mut Keys, options: &Options) -> Result<(), String> {
    let parser = Parser::new_from_str(text);
    let mut reader = Reader { parser, anchors: HashMap::new(), bytes: 0, alias_bytes: 0, limits: options.limits };
    let (chosen, mut documents) = (options.document.unwrap_or(1), 0);
    loop {
        match reader.next()?.0 {
            Event::StreamEnd { .. } if chosen > documents.max(1) => {
                return Err(format!("it has no document {chosen}; its last one is --document {}", documents.max(1)));
            }
            Event::StreamEnd { .. } => return Ok(()),
            Event::DocumentStart { .. } => {}
            _ => continue,
        }
        let (event, span) = reader.next()?;
        if is_omitted(&event) {
            continue;
        }
        documents += 1;
        if documents == chosen {
            let top @ Node::Mapping(_) = reader.node(event, span, 0)? else {
                let advice = "`kvdb put KEY --file FILE` stores it as one value";
                return Err(format!("its top level is not a mapping of `name: value`; {advice}"));
            };
            flatten(&top, keys)?;
        } else if options.document.is_none() {
            return Err(at(span, "a second document begins; choose one with --document 1, --document 2 and so on"));
        }
    }
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Span), String> {
        let event = self.parser.next().ok_or("the YAML is truncated")?;
        event.map_err(|error| format!("it is not valid YAML at line {}: {}", error.marker().line(), error.info()))
    }

    /// Reads the node that begins with this event.
    fn node(&mut self, event: Event<'a>, span: Span, depth: usize) -> Result<Node, String> {
        if depth > MAX_DEPTH {
            return Err(at(span, &format!("it is nested deeper than the limit of {MAX_DEPTH} levels")));
        }
        let before = self.bytes;
        let (anchor, node) = match event {
            Event::Alias { anchor_id, .. } => return self.alias(anchor_id, span),
            Event::Scalar { anchor_id, .. } if is_omitted(&event) => (anchor_id, Node::Value(Bytes::new())),
            Event::Scalar { value: text, style, anchor_id, tag, .. } => {
                self.bytes += text.len();
                let value = if is_binary(tag.as_deref(), span)? {
                    let text: String = text.split_whitespace().collect();
                    STANDARD.decode(text).map_err(|_| at(span, "the !!binary value is not base64"))?.into()
                } else {
                    text.into_owned().into()
                };
                (anchor_id, if style.is_plain() && tag.is_none() { Node::Literal(value) } else { Node::Value(value) })
            }
            Event::SequenceStart { anchor_id, tag, .. } => {
                is_binary(tag.as_deref(), span)?;
                (anchor_id, self.list(depth)?)
            }
            Event::MappingStart { anchor_id, tag, .. } => {
                is_binary(tag.as_deref(), span)?;
                (anchor_id, self.mapping(depth)?)
            }
            _ => return Err(at(span, "a value is missing")),
        };
        self.bytes += KEY_BYTES;
        // A key has two nodes: its name and its value.
        self.limits.check_content(self.bytes / 2)?;
        // The parser numbers anchors from 1.
        if anchor > 0 {
            self.anchors.insert(anchor, (node.clone(), self.bytes - before));
        }
        Ok(node)
    }

    /// Adds an alias's expanded size without expanding it, since ten lines of aliases can produce a billion keys.
    fn alias(&mut self, anchor: usize, span: Span) -> Result<Node, String> {
        let (node, bytes) = self.anchors.get(&anchor).ok_or_else(|| at(span, "an alias is inside its own anchor"))?;
        self.bytes += bytes;
        self.alias_bytes += bytes;
        let limit = self.limits.content_bytes() / 3 * 2;
        if self.alias_bytes > limit {
            return Err(at(span, &too_large("what the aliases add is", limit)));
        }
        Ok(node.clone())
    }

    fn list(&mut self, depth: usize) -> Result<Node, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd { .. }, _) => return Ok(Node::List(items.into())),
                (event, span) => items.push(self.node(event, span, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Node, String> {
        let (mut entries, mut names, mut merged) = (Vec::new(), HashSet::new(), Vec::new());
        loop {
            let (event, span) = self.next()?;
            let is_merge = match &event {
                Event::MappingEnd { .. } => break,
                Event::Scalar { value, style, .. } => style.is_plain() && value == "<<",
                _ => false,
            };
            let name = match self.node(event, span, depth + 1)? {
                Node::Value(name) | Node::Literal(name) => String::from_utf8(name.into()).ok(),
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
        // The mapping's own entries take precedence, followed by those from earlier merges.
        for (node, span) in merged {
            let Node::Mapping(others) = node else { return Err(at(span, "`<<` can only merge mappings")) };
            entries.extend(others.iter().filter(|(name, _)| names.insert(name.clone())).cloned());
        }
        Ok(Node::Mapping(entries.into()))
    }
}

/// Returns whether an event represents an omitted value, as after `name:` or a trailing `---`.
fn is_omitted(event: &Event<'_>) -> bool {
    matches!(event, Event::Scalar { style: ScalarStyle::Plain { implicit: true, .. }, tag: None, .. })
}

/// Whether a tag is `!!binary`.
///
/// # Errors
/// Fails on an application-specific tag such as `!include`, because the tagged text is not the actual value.
fn is_binary(tag: Option<&Tag>, span: Span) -> Result<bool, String> {
    let Some(tag) = tag else { return Ok(false) };
    let name = format!("{}{}", tag.handle(), tag.suffix());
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
        Node::Value(value) => keys.value(value.clone()),
        Node::Literal(text) => keys.literal(text.clone()),
        Node::List(items) if items.is_empty() => keys.empty_list(),
        Node::List(items) => {
            let mut items = items.iter().enumerate();
            items.try_for_each(|(index, item)| keys.below(&index.to_string(), |keys| flatten(item, keys)))
        }
        Node::Mapping(entries) if entries.is_empty() => keys.empty_table(),
        Node::Mapping(entries) => {
            entries.iter().try_for_each(|(name, node)| keys.below(name, |keys| flatten(node, keys)))
        }
    }
}

pub(super) fn write(top: &tree::Node<'_>) -> String {
    let mut text = String::new();
    write_children(top, "", &mut text);
    if text.is_empty() { "{}\n".to_owned() } else { text }
}

fn write_children(parent: &tree::Node<'_>, indent: &str, text: &mut String) {
    /// Words that YAML 1.1 does not read as text.
    const TYPED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    /// A longer name needs a `?` before it: YAML allows 1,024 characters without one.
    const SHORT_NAME: usize = 1_000;
    let is_plain = |name: &str| is_word(name) && !TYPED.iter().any(|word| word.eq_ignore_ascii_case(name));
    for (name, node) in parent.children() {
        match name.map(|name| if is_plain(name) { name.to_owned() } else { quoted(name) }) {
            Some(name) if name.len() > SHORT_NAME => text.extend([indent, "? ", &name, "\n", indent, ":"]),
            Some(name) => text.extend([indent, &name, ":"]),
            None => text.extend([indent, "-"]),
        }
        if let tree::Node::Pair(pair) = node {
            match pair.text() {
                Some(value) => text.extend([" ", &quoted(value), "\n"]),
                None => text.extend([" !!binary \"", &STANDARD.encode(&pair.value), "\"\n"]),
            }
        } else {
            text.push('\n');
            write_children(node, &format!("{indent}  "), text);
        }
    }
}
