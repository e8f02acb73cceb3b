//! Encodes and decodes the values of `tries/ID` and `why/ID`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb_core::{KvPair, Revision};
use serde_json::{Value, json};

use super::{Directory, JobName, Layout};

/// Reasons are shortened to this many characters, so that they fit into one transaction with the job.
const REASON_CHARS: usize = 200;

/// The key `tries/ID`. Each claim writes it, so its revision shows whether the job was claimed since it was read.
#[derive(Clone, Debug)]
pub(in crate::queue) struct Tries {
    /// How many attempts count against the job's limit.
    pub(in crate::queue) count: u32,
    pub(in crate::queue) revision: Revision,
    pub(super) last_step: LastStep,
}

/// The transition that last wrote `tries/ID`. Each transition uses a different value format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LastStep {
    /// `3`: the job was claimed for the third time. If it has no claim now, that claim has expired.
    Claimed,
    /// `+3`: the job was given back after three counted attempts. Every release reads this as a number.
    GivenBack,
    /// `3 jobs-failed/NAME`: the job was parked under this key, so that it can be found by its id without a scan.
    Parked { key: String },
}

impl Tries {
    pub(in crate::queue) fn read(layout: Layout<'_>, pair: &KvPair) -> Self {
        let mut words = pair.text().unwrap_or_default().splitn(2, ' ');
        let count = words.next().unwrap_or_default();
        // Claiming the job deletes the key named here, so accept only this job's parked keys.
        let is_own = |key: &String| {
            let id = layout.parked_name(key).and_then(JobName::parse).map(|name| name.id);
            id.is_some() && id == layout.name_in(Directory::Tries, &pair.key)
        };
        let last_step = match words.next().map(|key| format!("{}/{key}", layout.queue)).filter(is_own) {
            Some(key) => LastStep::Parked { key },
            None if count.starts_with('+') => LastStep::GivenBack,
            None => LastStep::Claimed,
        };
        Self { count: count.parse().unwrap_or(0), revision: pair.modified_index, last_step }
    }

    /// Returns whether `why/ID` may exist. If the job was given back, the preceding claim has already deleted that key.
    pub(super) fn may_have_failed(&self) -> bool {
        self.count > 0 && self.last_step != LastStep::GivenBack
    }

    pub(super) fn parked_key(&self) -> Option<&str> {
        match &self.last_step {
            LastStep::Parked { key } => Some(key),
            LastStep::Claimed | LastStep::GivenBack => None,
        }
    }

    pub(super) fn of_claimed_job(count: u32) -> String {
        count.to_string()
    }

    pub(super) fn of_given_back_job(count: u32) -> String {
        // Without the `+`, the claim would look expired and the job would get a backoff. That backoff needs `count > 1`.
        if count > 1 { format!("+{count}") } else { count.to_string() }
    }

    pub(super) fn of_parked_job(count: u32, directory: Directory, name: &str) -> String {
        format!("{count} {}/{name}", directory.name())
    }
}

/// The key `why/ID`. Its value is JSON with `at` in Unix milliseconds, `reason`, `attempt` and, for a failed claim, `retry_at`.
///
/// A stored key may lack `attempt`, or be left over from an earlier attempt.
#[derive(Clone, Debug, Default)]
pub(in crate::queue) struct LastFailure {
    pub(in crate::queue) at: Option<SystemTime>,
    pub(in crate::queue) reason: Option<String>,
    pub(in crate::queue) attempt: Option<u32>,
    /// When a [`Claim::Failed`](super::Claim::Failed) expires. A parked job's retry time is in its key name instead.
    pub(in crate::queue) retry_at: Option<SystemTime>,
}

impl LastFailure {
    pub(in crate::queue) fn read(pair: &KvPair) -> Self {
        let fields: Value = pair.json().unwrap_or_default();
        let time = |name| UNIX_EPOCH.checked_add(Duration::from_millis(fields.get(name)?.as_u64()?));
        Self {
            at: time("at"),
            reason: fields.get("reason").and_then(Value::as_str).map(str::to_owned),
            attempt: fields.get("attempt").and_then(|attempt| attempt.as_u64()?.try_into().ok()),
            retry_at: time("retry_at"),
        }
    }
}

/// An attempt that has just failed.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct FailedAttempt<'a> {
    pub(in crate::queue) attempt: u32,
    pub(in crate::queue) at: SystemTime,
    pub(in crate::queue) reason: &'a str,
}

impl FailedAttempt<'_> {
    /// Returns the value of `why/ID`. Its times are whole seconds.
    pub(super) fn value(self, retry_at: Option<SystemTime>) -> String {
        let milliseconds =
            |time: SystemTime| time.duration_since(UNIX_EPOCH).map_or(0, |at| at.as_secs().saturating_mul(1000));
        let reason = shortened(self.reason);
        let mut fields = json!({ "at": milliseconds(self.at), "attempt": self.attempt, "reason": reason });
        if let (Value::Object(fields), Some(retry_at)) = (&mut fields, retry_at) {
            fields.insert("retry_at".to_owned(), milliseconds(retry_at).into());
        }
        fields.to_string()
    }
}

/// Cuts the middle out of a long reason, because a chain of errors has its cause last.
pub(super) fn shortened(reason: &str) -> String {
    let length = reason.chars().count();
    if length <= REASON_CHARS {
        return reason.to_owned();
    }
    let start = reason.chars().take(REASON_CHARS / 2 - 1);
    start.chain(['…']).chain(reason.chars().skip(length - REASON_CHARS / 2)).collect()
}
