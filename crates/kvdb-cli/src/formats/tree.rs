//! Nests keys at their slashes, for the writers of JSON, YAML and TOML.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kvdb::KvPair;

use super::source::MAX_DEPTH;
use super::{Unfit, key_as_text};

pub(super) type Table<'a> = BTreeMap<String, Node<'a>>;

#[derive(Debug)]
pub(super) enum Node<'a> {
    Pair(&'a KvPair),
    Table(Table<'a>),
}

/// Returns the top level of the document. No table below it is empty.
pub(super) fn nest(pairs: &[KvPair]) -> Result<Table<'_>, Unfit> {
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
            };
        }
        if table.insert(last.to_owned(), Node::Pair(pair)).is_some() {
            return Err(both(pair));
        }
    }
    Ok(top)
}

/// A text in double quotes that JSON, YAML and TOML all read as the same text.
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
