//! Line diffs: of a key's past changes, and of the change that is in the way of a save.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use kvdb::internal::event_name;
use kvdb::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};
use similar::TextDiff;

use crate::page::AppState;
use crate::reply::{Named, Reply};
use crate::values::text_of;

/// How many changes the history shows.
const CHANGES: usize = 50;

/// How many unchanged lines are shown before and after a change.
const CONTEXT_LINES: usize = 2;

/// How many lines of one diff are shown. A value can have a million, and each costs the browser an element.
const SHOWN_LINES: usize = 1_000;

/// How long the search for the shortest diff of a past change may take. After that, the diff is correct but longer.
const HISTORY_TIMEOUT: Duration = Duration::from_millis(50);

/// The same for a request that needs only one diff.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the most recent `changes`, newest first, their `total`, and the revision before which they are `compacted`.
pub(crate) async fn read(State(app): AppState, Query(Named { key }): Query<Named>) -> Reply {
    let history = kvdb::recipes::history(&app.kv, &key.0).await?;
    let events = &history.events;
    let newest = events.iter().enumerate().rev().take(CHANGES);
    let changes: Value =
        newest.map(|(at, event)| change(at.checked_sub(1).and_then(|at| events.get(at)), event)).collect();
    let compacted = history.compacted.map(|oldest| oldest.to_string());
    Ok(Json(json!({ "changes": changes, "total": events.len(), "compacted": compacted })))
}

/// Two versions of a value.
#[derive(Debug, Deserialize)]
pub(crate) struct Versions {
    before: String,
    after: String,
}

/// Returns the diff of two texts. The page sends both, because a store may keep no history.
pub(crate) async fn compare(Json(Versions { before, after }): Json<Versions>) -> Json<Value> {
    Json(diff(&before, &after, COMPARE_TIMEOUT))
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

/// Describes an event. Its `diff` is null if the new value is not shown as text.
fn change(previous: Option<&Event>, event: &Event) -> Value {
    let before = previous.map_or(Content::Absent, Content::after);
    let after = Content::after(event);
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
        "event": event_name(event),
        "revision": event.pair().map(|pair| pair.modified_index.to_string()),
        "previous": previous,
        "diff": (!matches!(after, Content::NotText)).then(|| diff(before.text(), after.text(), HISTORY_TIMEOUT)),
        "final_newline": final_newline,
    })
}

/// Returns the `hunks`, which are groups of changed lines with their context, and the number of `omitted_lines`.
///
/// A line keeps its line break, which can be what has changed.
fn diff(before: &str, after: &str, timeout: Duration) -> Value {
    let diff = TextDiff::configure().timeout(timeout).diff_lines(before, after);
    let mut hunks = Vec::new();
    let mut room = SHOWN_LINES;
    let mut omitted = 0;
    for group in diff.grouped_ops(CONTEXT_LINES) {
        let mut shown = Vec::new();
        for op in &group {
            // Removed lines come first, and must leave room for those that replace them.
            let reserved = op.new_range().len().min(room / 2);
            for line in diff.iter_changes(op) {
                if room > if line.tag() == similar::ChangeTag::Delete { reserved } else { 0 } {
                    shown.push(json!({ "sign": line.tag().to_string(), "text": line.value() }));
                    room -= 1;
                } else {
                    omitted += 1;
                }
            }
        }
        if !shown.is_empty() {
            hunks.push(json!({ "first_line": group.first().map(|op| op.new_range().start + 1), "lines": shown }));
        }
    }
    json!({ "hunks": hunks, "omitted_lines": omitted })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_replacement_shows_old_and_new_lines() {
        let shown = diff(&"old\n".repeat(1_200), &"new\n".repeat(1_200), COMPARE_TIMEOUT);
        let lines = shown["hunks"][0]["lines"].as_array().unwrap();
        let count = |sign: &str| lines.iter().filter(|line| line["sign"] == sign).count();
        assert_eq!((count("-"), count("+"), &shown["omitted_lines"]), (500, 500, &json!(1_400)));
    }
}
