//! The value of a key, its history, and edits.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use kvdb::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};
use similar::TextDiff;

use crate::page::Shared;
use crate::reply::{Name, Named, Reply};

/// The size limit for showing a value as text. `RAW_BYTES` is how many bytes are shown as numbers.
pub(crate) const TEXT_BYTES: usize = 1 << 20;
const RAW_BYTES: usize = 16 << 10;

/// How many changes the history shows.
const CHANGES: usize = 50;

/// How long a key's page waits for its lease, whose reply lists all of the lease's keys.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

fn text_of(pair: &KvPair) -> Option<&str> {
    pair.text().filter(|text| text.len() <= TEXT_BYTES)
}

/// Returns the key, or null. Revisions are strings, because JavaScript numbers have only 53 bits of precision.
pub(crate) async fn read(State(app): Shared, Query(Named { key }): Query<Named>) -> Reply {
    let Some(pair) = app.kv.get(&key.0).await? else { return Ok(Json(Value::Null)) };
    Ok(Json(json!({
        "text": text_of(&pair),
        "bytes": pair.value.get(..RAW_BYTES).unwrap_or(&pair.value),
        "size": pair.value.len(),
        "created": pair.created_index.to_string(),
        "revision": pair.modified_index.to_string(),
        "lease": pair.lease.as_ref().map(ToString::to_string),
        "remaining_ms": time_left(&app.kv, &pair).await.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)),
    })))
}

/// Returns the time until a key expires unless its lease is renewed. The key is shown even if the store can't or won't tell.
async fn time_left(kv: &Handle, pair: &KvPair) -> Option<Duration> {
    let lease = pair.lease.as_ref().filter(|_| kv.capabilities().contains(Capabilities::LEASE_INFO))?;
    let info = tokio::time::timeout(LEASE_TIMEOUT, kv.lease_info(lease, CallOptions::default())).await;
    Some(info.ok()?.ok()?.remaining)
}

/// A key with the revision that the page shows; none for a new key.
#[derive(Debug, Deserialize)]
pub(crate) struct Shown {
    key: Name,
    revision: Option<u64>,
}

pub(crate) async fn write(
    State(app): Shared,
    Query(Shown { key, revision }): Query<Shown>,
    Json(text): Json<String>,
) -> Reply {
    let mut put = app.kv.put(&key.0, text);
    put = match revision {
        Some(revision) => put.if_revision(revision),
        None => put.if_absent(),
    };
    // Keep the lease, so that the key still expires with its owner.
    if let Some(lease) = app.kv.get(&key.0).await?.and_then(|old| old.lease) {
        put = put.lease(&lease);
    }
    Ok(Json(json!({ "revision": put.await?.modified_index.to_string() })))
}

pub(crate) async fn delete(State(app): Shared, Query(Shown { key, revision }): Query<Shown>) -> Reply {
    let revision = revision.ok_or_else(|| Error::invalid("a deletion needs the revision of the key"))?;
    app.kv.delete(&key.0).if_revision(revision).await?;
    Ok(Json(Value::Null))
}

/// Returns the most recent changes, newest first. Each includes a line diff against the previous value.
pub(crate) async fn history(State(app): Shared, Query(Named { key }): Query<Named>) -> Reply {
    let events = kvdb::recipes::history(&app.kv, &key.0).await?.events;
    let text = |event: &Event| match event {
        Event::Put(pair) => text_of(pair).map(str::to_owned),
        _ => Some(String::new()),
    };
    let change = |(at, event): (usize, &Event)| {
        let before = at.checked_sub(1).and_then(|at| events.get(at)).and_then(text).unwrap_or_default();
        let kind = match event {
            Event::Put(_) => "put",
            Event::Expire(_) => "expire",
            _ => "delete",
        };
        let revision = event.pair().map(|pair| pair.modified_index.to_string());
        json!({ "event": kind, "revision": revision, "lines": text(event).map(|after| differences(&before, &after)) })
    };
    Ok(Json(events.iter().enumerate().rev().take(CHANGES).map(change).collect()))
}

/// Returns the changed lines with two lines of context, each as its diff sign and its text.
/// A line keeps its line break, because that can be what has changed.
fn differences(before: &str, after: &str) -> Vec<(String, String)> {
    let diff = TextDiff::configure().timeout(Duration::from_millis(50)).diff_lines(before, after);
    let groups = diff.grouped_ops(2);
    let lines = groups.iter().flatten().flat_map(|op| diff.iter_changes(op));
    lines.map(|line| (line.tag().to_string(), line.value().to_owned())).collect()
}
