//! Fits tables and text to the terminal's width. Output to a pipe is left as it is.

use comfy_table::{Table, presets};
use unicode_width::UnicodeWidthStr as _;

use crate::output::for_stdout;

/// Returns the width of stdout, unless it is not a terminal or reports a width of 0.
pub(crate) fn terminal_width() -> Option<usize> {
    let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok()?;
    Some(usize::from(size.ws_col)).filter(|width| *width > 0)
}

fn fits(text: &str) -> bool {
    terminal_width().is_none_or(|width| text.lines().all(|line| line.width() <= width))
}

/// Renders a table without cutting a cell. If its columns don't fit side by side, each field gets its own line.
pub(crate) fn table<'a>(head: impl AsRef<[&'a str]>, rows: impl Iterator<Item = impl AsRef<[String]>>) -> String {
    // Escape the cells first, so that the column widths are measured on the escaped text.
    let escaped = |row: &[String]| row.iter().map(|cell| for_stdout(cell).into_owned()).collect();
    let rows: Vec<Vec<String>> = rows.map(|row| escaped(row.as_ref())).collect();
    let head = head.as_ref();
    columns(head, &rows).unwrap_or_else(|| Vec::from_iter(rows.iter().map(|row| record(head, row))).join("\n\n"))
}

/// Renders columns side by side, with borders if there is room. Returns `None` if they don't fit even without.
pub(crate) fn columns(head: &[&str], rows: &[Vec<String>]) -> Option<String> {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header(head).add_rows(rows);
    let bordered = table.trim_fmt();
    if fits(&bordered) {
        return Some(bordered);
    }
    table.load_style(presets::NOTHING);
    for column in table.column_iter_mut() {
        column.set_padding((0, 1));
    }
    Some(table.trim_fmt()).filter(|text| fits(text))
}

fn record(head: &[&str], row: &[String]) -> String {
    let indent = head.iter().map(|title| title.width()).max().unwrap_or_default();
    let mut lines = Vec::new();
    for (title, cell) in head.iter().zip(row) {
        for text in cell.lines() {
            let line = format!("{title:<indent$} {text}");
            lines.push(if fits(&line) || !fits(text) { line } else { format!("{title}\n{text}") });
        }
    }
    lines.join("\n")
}

/// Breaks a line between words, and indents its continuation lines.
pub(crate) fn wrap(text: &str, indent: usize) -> String {
    let mut wrapped = String::new();
    let mut line = String::new();
    for word in text.split_inclusive(' ') {
        if line.width() > indent && !fits(format!("{line}{word}").trim_end()) {
            wrapped.extend([line.trim_end(), "\n"]);
            line = " ".repeat(indent);
        }
        line.push_str(word);
    }
    wrapped + &line
}
