//! The change log that all browser tabs share. It is fed by one key watch, one lock watch and one health check.

use std::collections::VecDeque;
use std::time::Duration;

use axum::Json;
use axum::extract::{Query, State};
use futures_util::TryStreamExt as _;
use kvdb::internal::event_name;
use kvdb::key_text::escape;
use kvdb::prelude::*;
use kvdb::recipes::LockInspector;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::coordination::Cluster;
use crate::page::AppState;

/// How many changes are kept. A tab that falls further behind reloads everything that it shows.
const KEPT: usize = 500;

/// How long a tab waits for a change.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(25);

/// The pause between two checks of the store, and before a watch that has ended is opened again.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Changes(watch::Sender<Log>);

#[derive(Debug, Default)]
struct Log {
    /// The number of the last entry.
    last: usize,
    entries: VecDeque<Value>,
    /// Why the store is not replying, if it isn't. `unwatched` is why the keys cannot be watched.
    outage: Option<String>,
    unwatched: Option<String>,
    /// Whether a member is replying during the outage, but the cluster has no quorum.
    has_no_quorum: bool,
}

/// Returns the log entry that makes a tab reload everything.
fn reload() -> Value {
    json!({ "event": "reload" })
}

impl Log {
    fn push(&mut self, entry: Value) {
        self.last += 1;
        self.entries.push_back(entry);
        if self.entries.len() > KEPT {
            self.entries.pop_front();
        }
    }
}

impl Changes {
    fn push(&self, entry: Value) {
        self.0.send_modify(|log| log.push(entry));
    }

    /// Sets or clears the error field that `problem` selects. Tabs reload when a problem begins or ends.
    fn report(&self, problem: fn(&mut Log) -> &mut Option<String>, error: Option<Error>) {
        self.0.send_if_modified(|log| {
            let is_new = problem(log).is_some() != error.is_some();
            *problem(log) = error.map(|error| error.to_string());
            if is_new {
                log.push(reload());
            }
            is_new
        });
    }

    fn report_quorum(&self, is_lost: bool) {
        self.0.send_if_modified(|log| {
            let is_new = std::mem::replace(&mut log.has_no_quorum, is_lost) != is_lost;
            if is_new {
                log.push(reload());
            }
            is_new
        });
    }

    /// Watches the store forever.
    pub(crate) async fn follow(&self, kv: &Handle) {
        let keys = async {
            loop {
                let ended = self.follow_keys(kv).await;
                self.report(|log| &mut log.unwatched, ended.err());
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let locks = async {
            loop {
                // Ignore the error here, because the request that lists the locks reports it.
                let _ = self.follow_locks(kv).await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let health = async {
            loop {
                let outage = kv.check().await.err();
                let is_out = outage.is_some();
                self.report(|log| &mut log.outage, outage);
                self.report_quorum(
                    is_out && matches!(Cluster::of(kv).await, Ok(Some(Cluster { has_quorum: false, .. }))),
                );
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! { () = keys => {}, () = locks => {}, () = health => {} }
    }

    async fn follow_keys(&self, kv: &Handle) -> Result<()> {
        let mut changes = kv.watch_tree("").expiries().await?;
        self.report(|log| &mut log.unwatched, None);
        self.push(reload());
        while let Some(event) = changes.next().await.transpose()? {
            let Some(pair) = event.pair() else { continue };
            let kind = event_name(&event);
            self.push(json!({ "event": kind, "key": escape(&pair.key), "revision": pair.modified_index.to_string() }));
        }
        Ok(())
    }

    async fn follow_locks(&self, kv: &Handle) -> Result<()> {
        let mut changes = LockInspector::new(kv).changes();
        while changes.try_next().await?.is_some() {
            self.push(json!({ "event": "locks" }));
        }
        Ok(())
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct Position {
    after: Option<usize>,
}

/// Waits for log entries after the position `after`. If `after` is omitted, returns the current position immediately.
pub(crate) async fn next(State(app): AppState, Query(Position { after }): Query<Position>) -> Json<Value> {
    let mut log = app.changes.0.subscribe();
    let _ = tokio::time::timeout(LONG_POLL_TIMEOUT, log.wait_for(|log| Some(log.last) != after)).await;
    let log = log.borrow();
    let known = after.and_then(|after| log.entries.len().checked_sub(log.last.checked_sub(after)?));
    let entries: Vec<Value> =
        known.map_or_else(|| vec![reload()], |known| log.entries.iter().skip(known).cloned().collect());
    Json(json!({
        "last": log.last,
        "entries": entries,
        "outage": log.outage,
        "no_quorum": log.has_no_quorum,
        "unwatched": log.unwatched,
    }))
}
