//! The value of a key, and edits.

use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use kvdb::key_text::escape;
use kvdb::prelude::*;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::page::AppState;
use crate::reply::{Name, Named, Reply};

/// The size limit for showing a value as text. `RAW_BYTES` is how many bytes are shown as numbers.
pub(crate) const TEXT_BYTES: usize = 1 << 20;
const RAW_BYTES: usize = 16 << 10;

/// How long a key's page waits for its lease, whose reply lists all of the lease's keys.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the value if the page shows it as text.
pub(crate) fn text_of(pair: &KvPair) -> Option<&str> {
    pair.text().filter(|text| text.len() <= TEXT_BYTES)
}

/// Returns the key, or null. Revisions are strings, because JavaScript numbers have only 53 bits of precision.
pub(crate) async fn read(State(app): AppState, Query(Named { key }): Query<Named>) -> Reply {
    let Some(pair) = app.kv.get(&key.0).await? else { return Ok(Json(Value::Null)) };
    Ok(Json(json!({
        "key": escape(&pair.key),
        "text": text_of(&pair),
        "too_large": pair.value.len() > TEXT_BYTES,
        "bytes": pair.value.get(..RAW_BYTES).unwrap_or(&pair.value),
        "size": pair.value.len(),
        "created": pair.created_index.to_string(),
        "revision": pair.modified_index.to_string(),
        "lease": pair.lease.as_ref().map(ToString::to_string),
        "remaining_ms": time_left(&app.kv, &pair).await.map(kvdb::internal::milliseconds),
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

/// Writes a value, and returns the key as it is stored, which can differ from how it was typed.
pub(crate) async fn write(
    State(app): AppState,
    Query(Shown { key, revision }): Query<Shown>,
    Json(text): Json<String>,
) -> Reply {
    let mut put = app.kv.put(&key.0, text);
    put = match revision {
        Some(revision) => put.if_revision(revision),
        None => put.if_absent(),
    };
    // Keep the lease, so that the key still expires with its owner.
    if revision.is_some()
        && let Some(lease) = app.kv.get(&key.0).await?.and_then(|old| old.lease)
    {
        put = put.lease(&lease);
    }
    let pair = put.await?;
    Ok(Json(json!({ "key": escape(&pair.key), "revision": pair.modified_index.to_string() })))
}

pub(crate) async fn delete(State(app): AppState, Query(Shown { key, revision }): Query<Shown>) -> Reply {
    let revision = revision.ok_or_else(|| Error::invalid("a deletion needs the revision of the key"))?;
    app.kv.delete(&key.0).if_revision(revision).await?;
    Ok(Json(Value::Null))
}
