//! A TOML document.

use toml::Spanned;
use toml::de::{DeTable, DeValue};
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::keys::Keys;
use super::source::MAX_DEPTH;
use super::tree::{Node, is_word, quoted};
use super::{Limits, Unfit, line_at, value_as_text};

pub(super) fn read(text: &str, keys: &mut Keys, limits: Limits) -> Result<(), String> {
    check_memory(text, limits)?;
    // Normalize line endings, so that a multi-line string has the same value wherever the file was saved.
    let text = text.replace("\r\n", "\n");
    // Don't print the whole error, because it quotes the line, which may contain a password.
    let top = DeTable::parse(&text).map_err(|error| {
        // The parser has its own depth limit, and only the message distinguishes that error from others.
        if error.message().contains("recurs") {
            return format!("it is nested deeper than the limit of {MAX_DEPTH} levels");
        }
        let line = error.span().map(|span| format!(" at line {}", line_at(&text, span.start)));
        format!("it is not valid TOML{}: {}", line.unwrap_or_default(), error.message())
    })?;
    read_table(top.get_ref(), &text, keys)
}

/// Fails if the parser's estimated memory use exceeds three times the limit for keys and values. The parser holds all
/// tokens and tables in memory together, and cannot be stopped halfway.
fn check_memory(text: &str, limits: Limits) -> Result<(), String> {
    let mut tokens = Source::new(text).lex().map(|token| match token.kind() {
        // Each of these tokens can start a table, which allocates room for eleven entries.
        TokenKind::Dot | TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket => 1_200,
        _ => 150,
    });
    tokens.try_fold(7 * text.len(), |sum, bytes| limits.check_content(sum / 3).map(|()| sum + bytes)).map(drop)
}

fn read_table(table: &DeTable<'_>, text: &str, keys: &mut Keys) -> Result<(), String> {
    if table.is_empty() {
        return keys.empty_table();
    }
    table.iter().try_for_each(|(name, value)| keys.below(name.get_ref(), |keys| read_value(value, text, keys)))
}

fn read_value(value: &Spanned<DeValue<'_>>, text: &str, keys: &mut Keys) -> Result<(), String> {
    match value.get_ref() {
        DeValue::Table(table) => read_table(table, text, keys),
        DeValue::Array(list) if list.is_empty() => keys.empty_list(),
        DeValue::Array(list) => {
            let mut items = list.iter().enumerate();
            items.try_for_each(|(index, item)| keys.below(&index.to_string(), |keys| read_value(item, text, keys)))
        }
        DeValue::String(string) => keys.value(string.to_string()),
        // Numbers, dates and booleans keep their text.
        _ => keys.literal(text.get(value.span()).unwrap_or_default().to_owned().into()),
    }
}

pub(super) fn write(top: &Node<'_>) -> Result<String, Unfit> {
    let mut text = String::new();
    write_table(top, "", &mut text)?;
    Ok(text)
}

fn write_table(table: &Node<'_>, path: &str, text: &mut String) -> Result<(), Unfit> {
    let (tables, values): (Vec<_>, Vec<_>) = table.children().partition(|(_, node)| matches!(node, Node::Table(_)));
    if !path.is_empty() && !values.is_empty() {
        let gap = if text.is_empty() { "" } else { "\n" };
        text.extend([gap, "[", path, "]\n"]);
    }
    for entry in values {
        *text += &(inline(entry)? + "\n");
    }
    let dot = if path.is_empty() { "" } else { "." };
    for (name, table) in tables {
        write_table(table, &format!("{path}{dot}{}", written(name.unwrap_or_default())), text)?;
    }
    Ok(())
}

/// An entry of a table or an item of a list, on one line.
fn inline((name, node): (Option<&str>, &Node<'_>)) -> Result<String, Unfit> {
    let children = node.children().map(inline).collect::<Result<Vec<_>, _>>()?.join(", ");
    let value = match node {
        Node::Pair(pair) => quoted(value_as_text(pair)?),
        Node::Table(_) => format!("{{ {children} }}"),
        Node::List(_) => format!("[{children}]"),
    };
    Ok(name.map(|name| written(name) + " = ").unwrap_or_default() + &value)
}

fn written(name: &str) -> String {
    if is_word(name) { name.to_owned() } else { quoted(name) }
}
