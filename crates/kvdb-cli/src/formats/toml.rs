//! A TOML document.

use kvdb::KvPair;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::Keys;
use super::source::MAX_DEPTH;
use super::tree::{Node, Table, is_word, nest, quoted};
use super::{Unfit, line_at, value_as_text};

pub(super) fn read(text: &str, keys: &mut Keys) -> Result<(), String> {
    // A text of several lines has the same value wherever the file was saved.
    let text = text.replace("\r\n", "\n");
    // Not the whole error: it quotes the line, which may hold a password.
    let top = DeTable::parse(&text).map_err(|error| {
        // The parser has a limit of its own, and only this text tells it from other errors.
        if error.message().contains("recurs") {
            return format!("it is nested deeper than the limit of {MAX_DEPTH} levels");
        }
        let line = error.span().map(|span| format!(" at line {}", line_at(&text, span.start)));
        format!("it is not valid TOML{}: {}", line.unwrap_or_default(), error.message())
    })?;
    read_table(top.get_ref(), &text, keys)
}

fn read_table(table: &DeTable<'_>, text: &str, keys: &mut Keys) -> Result<(), String> {
    if table.is_empty() {
        keys.empty();
    }
    table.iter().try_for_each(|(name, value)| keys.below(name.get_ref(), |keys| read_value(value, text, keys)))
}

fn read_value(value: &Spanned<DeValue<'_>>, text: &str, keys: &mut Keys) -> Result<(), String> {
    match value.get_ref() {
        DeValue::Table(table) => read_table(table, text, keys),
        DeValue::Array(list) => {
            if list.is_empty() {
                keys.empty();
            }
            let mut items = list.iter().enumerate();
            items.try_for_each(|(index, item)| keys.below(&index.to_string(), |keys| read_value(item, text, keys)))
        }
        DeValue::String(string) => keys.value(string.to_string()),
        // Numbers, dates and booleans keep their text.
        _ => keys.value(text.get(value.span()).unwrap_or_default().to_owned()),
    }
}

pub(super) fn write(pairs: &[KvPair]) -> Result<String, Unfit> {
    let mut text = String::new();
    write_table(&nest(pairs)?, "", &mut text)?;
    Ok(text)
}

fn write_table(table: &Table<'_>, path: &str, text: &mut String) -> Result<(), Unfit> {
    let written = |name: &str| if is_word(name) { name.to_owned() } else { quoted(name) };
    if !path.is_empty() && table.values().any(|node| matches!(node, Node::Pair(_))) {
        let gap = if text.is_empty() { "" } else { "\n" };
        text.extend([gap, "[", path, "]\n"]);
    }
    for (name, node) in table {
        if let Node::Pair(pair) = node {
            text.extend([&written(name), " = ", &quoted(value_as_text(pair)?), "\n"]);
        }
    }
    for (name, node) in table {
        if let Node::Table(table) = node {
            let dot = if path.is_empty() { "" } else { "." };
            write_table(table, &format!("{path}{dot}{}", written(name)), text)?;
        }
    }
    Ok(())
}
