//! A key's past changes, as line diffs.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use kvdb::prelude::*;
use serde_json::{Value, json};
use similar::{DiffOp, TextDiff};

use crate::page::Shared;
use crate::reply::{Named, Reply};
use crate::values::text_of;

/// How many changes the history shows.
const CHANGES: usize = 50;

/// How many unchanged lines are shown before and after a change.
const CONTEXT_LINES: usize = 2;

/// How long the search for the shortest diff may take. After that, the diff is correct but longer.
const DIFF_TIMEOUT: Duration = Duration::from_millis(50);

/// Returns the most recent `changes`, newest first, their `total`, and the revision before which they are `compacted`.
pub(crate) async fn read(State(app): Shared, Query(Named { key }): Query<Named>) -> Reply {
    let history = kvdb::recipes::history(&app.kv, &key.0).await?;
    let events = &history.events;
    let newest = events.iter().enumerate().rev().take(CHANGES);
    let changes: Value =
        newest.map(|(at, event)| change(at.checked_sub(1).and_then(|at| events.get(at)), event)).collect();
    let compacted = history.compacted.map(|oldest| oldest.to_string());
    Ok(Json(json!({ "changes": changes, "total": events.len(), "compacted": compacted })))
}

/// What a key holds after an event.
#[derive(Clone, Copy, Debug)]
enum Content<'e> {
    Absent,
    Text(&'e str),
    NotText,
}

impl<'e> Content<'e> {
    fn after(event: &'e Event) -> Self {
        match event {
            Event::Put(pair) => text_of(pair).map_or(Self::NotText, Self::Text),
            _ => Self::Absent,
        }
    }

    const fn text(self) -> &'e str {
        match self {
            Self::Text(text) => text,
            Self::Absent | Self::NotText => "",
        }
    }
}

/// Describes an event. Its `hunks` are null if the new value is not shown as text.
fn change(previous: Option<&Event>, event: &Event) -> Value {
    let before = previous.map_or(Content::Absent, Content::after);
    let after = Content::after(event);
    let kind = match event {
        Event::Put(_) => "put",
        Event::Expire(_) => "expire",
        _ => "delete",
    };
    let previous = match before {
        Content::Absent => "absent",
        Content::Text(_) => "text",
        Content::NotText => "not text",
    };
    let final_newline = match (before, after) {
        (Content::Text(old), Content::Text(new)) if old.ends_with('\n') != new.ends_with('\n') => {
            Some(if new.ends_with('\n') { "added" } else { "removed" })
        }
        _ => None,
    };
    json!({
        "event": kind,
        "revision": event.pair().map(|pair| pair.modified_index.to_string()),
        "previous": previous,
        "hunks": (!matches!(after, Content::NotText)).then(|| hunks(before.text(), after.text())),
        "final_newline": final_newline,
    })
}

/// Returns the groups of changed lines with their context. A line keeps its line break, which can be what has changed.
fn hunks(before: &str, after: &str) -> Value {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(before, after);
    let hunk = |group: &Vec<DiffOp>| {
        let lines = group.iter().flat_map(|op| diff.iter_changes(op));
        let lines: Value = lines.map(|line| json!({ "sign": line.tag().to_string(), "text": line.value() })).collect();
        json!({ "first_line": group.first().map(|op| op.new_range().start + 1), "lines": lines })
    };
    diff.grouped_ops(CONTEXT_LINES).iter().map(hunk).collect()
}
