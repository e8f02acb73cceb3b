//! Nests keys at their slashes, for the writers of JSON, YAML and TOML.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kvdb::KvPair;

use super::source::MAX_DEPTH;
use super::{Unfit, key_as_text};
use crate::key;

type Table<'a> = BTreeMap<String, Node<'a>>;

#[derive(Debug)]
pub(super) enum Node<'a> {
    Pair(&'a KvPair),
    Table(Table<'a>),
    List(Vec<Node<'a>>),
}

impl Node<'_> {
    /// The entries of a table with their names, or the items of a list.
    pub(super) fn children(&self) -> Box<dyn Iterator<Item = (Option<&str>, &Self)> + '_> {
        match self {
            Self::Pair(_) => Box::new(std::iter::empty()),
            Self::Table(table) => Box::new(table.iter().map(|(name, node)| (Some(name.as_str()), node))),
            Self::List(items) => Box::new(items.iter().map(|item| (None, item))),
        }
    }
}

/// Returns the top level of the document, which is a table. No table or list below it is empty.
pub(super) fn nest<'a>(pairs: &'a [KvPair], lists: bool, notes: &mut Vec<String>) -> Result<Node<'a>, Unfit> {
    let both = |pair: &KvPair| Unfit::new(&pair.key, "it has a value and also keys below it");
    let mut top = Table::new();
    for pair in pairs {
        let key = key_as_text(&pair.key)?;
        if key.split('/').count() > MAX_DEPTH {
            return Err(Unfit::new(&pair.key, format!("it has more than the limit of {MAX_DEPTH} levels")));
        }
        let mut names = key.split('/');
        let last = names.next_back().unwrap_or_default();
        let mut table = &mut top;
        for name in names {
            table = match table.entry(name.to_owned()).or_insert_with(|| Node::Table(Table::new())) {
                Node::Table(table) => table,
                Node::Pair(parent) => return Err(both(parent)),
                Node::List(_) => return Err(both(pair)),
            };
        }
        if table.insert(last.to_owned(), Node::Pair(pair)).is_some() {
            return Err(both(pair));
        }
    }
    let mut numbered = Vec::new();
    top.iter_mut().for_each(|(name, node)| find_lists(node, name, lists, &mut numbered));
    let note = if lists {
        "these tables are not written as lists, because their numbers have gaps"
    } else {
        "keys named 0, 1, 2 are written as tables; add --lists to write these as lists"
    };
    notes.extend(key::examples(&numbered).map(|tables| format!("{note}: {tables}")));
    Ok(Node::Table(top))
}

/// With `lists`, turns each table with the names 0, 1, 2 and so on into a list. Collects the tables that look like lists and
/// stay tables.
fn find_lists(node: &mut Node<'_>, path: &str, lists: bool, numbered: &mut Vec<String>) {
    let Node::Table(table) = node else { return };
    table.iter_mut().for_each(|(name, node)| find_lists(node, &format!("{path}/{name}"), lists, numbered));
    let is_whole = (0..table.len()).all(|number| table.contains_key(&number.to_string()));
    if lists && is_whole {
        *node = Node::List((0..table.len()).filter_map(|number| table.remove(&number.to_string())).collect());
    } else if is_whole || (lists && table.keys().all(|name| name.parse::<usize>().is_ok())) {
        numbered.push(path.to_owned());
    }
}

/// Returns a double-quoted string that JSON, YAML and TOML all parse as `text`.
pub(super) fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for char in text.chars() {
        match char {
            '"' | '\\' => quoted.extend(['\\', char]),
            '\n' => quoted += "\\n",
            '\t' => quoted += "\\t",
            // YAML forbids these five, or takes them for line breaks.
            _ if char.is_control()
                || matches!(char, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}') =>
            {
                let _ = write!(quoted, "\\u{:04x}", u32::from(char));
            }
            _ => quoted.push(char),
        }
    }
    quoted.push('"');
    quoted
}

/// Whether a name is a word that needs no quotes.
pub(super) fn is_word(name: &str) -> bool {
    name.starts_with(|char: char| char.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
}
