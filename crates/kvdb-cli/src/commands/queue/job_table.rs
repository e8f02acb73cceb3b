//! Lays out the jobs of `kvdb queue ls`.

use kvdb::recipes::JobInfo;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use crate::layout::{table, terminal_width};
use crate::output::{for_stdout, inline};

const HEAD: [&str; 6] = ["ID", "STATE", "DUE", "ATTEMPTS", "REASON", "VALUE"];

pub(super) type Row = [String; HEAD.len()];

/// The width of the standard table's borders and padding, in terminal columns.
const BORDERS: usize = 3 * HEAD.len() + 1;

/// Borders are omitted if they would leave fewer terminal columns than this for the reason and the value.
const LEAST_ROOM: usize = 40;

/// Formats one job as one line per field, followed by an empty line.
pub(super) fn details(row: Row, job: &JobInfo) -> String {
    let options = [("KEY", &job.key), ("GROUP", &job.group)].into_iter();
    let options = options.filter_map(|(title, text)| Some((title, inline(text.as_ref()?.as_bytes()).into_owned())));
    HEAD.into_iter().zip(row).chain(options).map(|(title, text)| format!("{title:<9} {text}\n")).collect()
}

/// Returns a table of jobs. On a terminal, their reasons and values are shortened to its width.
pub(super) fn fitted(rows: impl Iterator<Item = Row>) -> String {
    let Some(terminal) = terminal_width() else { return table(HEAD, rows) };
    let mut rows: Vec<Row> = rows.map(|row| row.map(|cell| for_stdout(&cell).into_owned())).collect();
    let mut widths = HEAD.map(str::len);
    for row in &rows {
        widths.iter_mut().zip(row).for_each(|(width, cell)| *width = cell.width().max(*width));
    }
    let [fixed @ .., reasons, values] = widths;
    let free = terminal.saturating_sub(fixed.iter().sum());
    let has_borders = free >= BORDERS + LEAST_ROOM.min(reasons + values);
    let room = free.saturating_sub(if has_borders { BORDERS } else { HEAD.len() - 1 });
    // In this case, each field gets its own line.
    if room < "REASON".len() + "VALUE".len() {
        return table(HEAD, rows.into_iter());
    }
    let values = values.min(room.saturating_sub(reasons).max(room / 3)).max("VALUE".len());
    let reasons = room.saturating_sub(values).max("REASON".len());
    for [.., reason, value] in &mut rows {
        // Keep the end of the reason too, because that is where a failure's cause is.
        shorten(reason, reasons, reasons / 2);
        shorten(value, values, 0);
    }
    table(HEAD, rows.into_iter())
}

/// Shortens a text to `width` columns, of which `tail` come from its end.
fn shorten(text: &mut String, width: usize, tail: usize) {
    if text.width() > width {
        let start = fitting(text.chars(), width - tail - 1);
        let end = fitting(text.chars().rev(), tail);
        *text = start.into_iter().chain(['…']).chain(end.into_iter().rev()).collect();
    }
}

/// Returns the first characters that fit. Each counts as at least 1 column, as a variation selector can widen an emoji.
fn fitting(characters: impl Iterator<Item = char>, width: usize) -> Vec<char> {
    let fits = |used: &mut usize, character: char| {
        *used += character.width().unwrap_or(1).max(1);
        (*used <= width).then_some(character)
    };
    characters.scan(0, fits).collect()
}
