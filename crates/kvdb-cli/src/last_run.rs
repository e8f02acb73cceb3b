//! Implements `kvdb lock --min-interval`. The key `last-run/NAME` stores the last successful run's start and holder.

use std::time::{Duration, SystemTime};

use humantime::{format_duration, format_rfc3339_millis, parse_rfc3339};
use kvdb::prelude::*;
use kvdb::{KvPair, LockGuard, Retry};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::key;
use crate::output::Output;

pub(crate) struct LastRun<'a> {
    pub(crate) kv: &'a Handle,
    pub(crate) key: String,
    pub(crate) interval: Duration,
    pub(crate) out: Output,
}

impl LastRun<'_> {
    /// Returns whether to skip the command, and prints why to stderr, because stdout belongs to the command. Warns about an
    /// unusable record only if `is_holder` is set.
    pub(crate) async fn skips(&self, is_holder: bool) -> Result<bool, Failure> {
        let unread = |error| Failure::with_hint(&error, "the last run is unknown, so the command was not run");
        let Some(pair) = self.read().await.map_err(unread)? else { return Ok(false) };
        let record: Value = serde_json::from_slice(&pair.value).unwrap_or_default();
        let field = |name| record.get(name).and_then(Value::as_str).unwrap_or_default();
        let key = key::shown(&self.key);
        let interval = format_duration(self.interval);
        let found = format!("`{key}` records a run by `{}` that began at {}", field("holder"), field("started"));
        let fault = match parse_rfc3339(field("started")).map(|started| started.elapsed()) {
            Err(_) => format!("`{key}` is not a valid record of a run"),
            Ok(Ok(age)) if age >= self.interval => return Ok(false),
            Ok(Err(ahead)) if ahead.duration() > self.interval => {
                format!("{found}, more than {interval} ahead of this host's clock")
            }
            Ok(_) => {
                let json = json!({ "skipped": true, "key": key, "last_run": record });
                self.out.report(&json, &format!("skipped: {found}, within {interval} of now"));
                return Ok(true);
            }
        };
        if is_holder {
            let text = format!("{fault}; the command runs, and replaces the record if it succeeds");
            self.out.report(&json!({ "warning": text }), &format!("warning: {text}"));
        }
        Ok(false)
    }

    /// Records a successful run under the fence of its lock.
    pub(crate) async fn record(&self, lock: &LockGuard, started: SystemTime) -> Result<(), Failure> {
        let value = json!({ "started": format_rfc3339_millis(started).to_string(), "holder": lock.id() }).to_string();
        let put = async || self.kv.put(&self.key, value.as_str()).fenced_by(lock.fence()).await.map(drop);
        let written = match put().await {
            Err(error) if error.retry() == Retry::Ambiguous => match self.read().await {
                Ok(Some(pair)) if pair.value == value => Ok(()),
                // Retrying is safe: if the first write is still applied, it has the same value and fence.
                Ok(_) => put().await,
                Err(_) => Err(error),
            },
            written => written,
        };
        written.map_err(|error| Failure::Refused {
            kind: "NotRecorded",
            message: format!("the command succeeded, but may run again, because recording the run failed: {error}"),
        })
    }

    /// Reads the record with a strict read, because a stale value could hide the previous holder's run.
    async fn read(&self) -> kvdb::Result<Option<KvPair>> {
        self.kv.get(&self.key).strict().await
    }
}
