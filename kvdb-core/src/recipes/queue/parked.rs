//! Parked jobs, which wait for their time outside of `jobs/`. There, workers of 0.1.3 and earlier would take them too early, and
//! every look would have to pass them.
//!
//! | key | job |
//! |---|---|
//! | `jobs_scheduled/<id>` | was added with a delay. Its id begins with its due time |
//! | `jobs_scheduled/<due>.<pause>.<id>` | was snoozed |
//! | `jobs-failed/<due>.<pause>.<id>` | waits for its next attempt |
//!
//! Times are hexadecimal microseconds. A claim moves its job to `jobs/<id>`. The three directories sort as `jobs-failed`, `jobs`
//! and `jobs_scheduled`, so one list has all unfinished jobs at one revision, or all but those that are scheduled for later.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use super::Queue;
use super::claim::Candidate;
use super::tries::Tries;
use crate::backend::sleep;
use crate::builders::List;
use crate::engine::for_recipes::{KeySpan, microseconds, unix_microseconds};
use crate::{Bytes, Handle, KvdbExt as _, TxnOp, txn};

pub(super) const FAILED_JOBS: &str = "jobs-failed";
pub(super) const SCHEDULED_JOBS: &str = "jobs_scheduled";

/// The bounds of all names in these directories.
pub(super) const FIRST_NAME: &str = "0";
pub(super) const AFTER_ALL_NAMES: &str = "g";

/// A pause that ends later than twice its length from now, and this time, was computed by a clock that is ahead.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// How many retries a look reads that lie beyond the worker's longest backoff.
const MOST_DISTANT_RETRIES: usize = 16;

/// How often a wait reads the wall clock, which can be set and goes on while a machine is suspended.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The last part of the key of a parked job.
pub(super) struct ParkedName<'a> {
    pub(super) id: &'a str,
    due: SystemTime,
    /// `None` for a job that was added with a delay.
    pause: Option<Duration>,
}

impl<'a> ParkedName<'a> {
    pub(super) fn parse(name: &'a str) -> Option<Self> {
        let time = |digits| u64::from_str_radix(digits, 16).ok().map(Duration::from_micros);
        let due = UNIX_EPOCH.checked_add(time(name.get(..16)?)?)?;
        let Some((_, rest)) = name.split_once('.') else { return Some(Self { id: name, due, pause: None }) };
        let (pause, id) = rest.split_once('.')?;
        Some(Self { id, due, pause: Some(time(pause)?) })
    }
}

/// When the next parked job is due: at the earlier one of these times.
#[derive(Clone, Copy, Debug)]
pub(super) struct NextDue {
    by_wall_clock: SystemTime,
    /// Also if the wall clock steps back.
    latest: Option<Instant>,
}

impl NextDue {
    pub(super) async fn wait(self, queue: &Queue) {
        loop {
            let left = self.by_wall_clock.duration_since(queue.kv.engine().now()).unwrap_or_default();
            let left = self.latest.map_or(left, |latest| left.min(latest.saturating_duration_since(Instant::now())));
            if left.is_zero() {
                return;
            }
            sleep(left.min(CLOCK_CHECK_INTERVAL)).await;
        }
    }
}

/// The parked jobs that the head of a queue has read. With NATIVE_TXN those are the first few.
#[derive(Default)]
pub(super) struct ParkedJobs {
    pub(super) keys: BTreeSet<String>,
    /// When each pause is over at the latest, because it had begun before this process saw its job.
    pause_ends: HashMap<String, Instant>,
}

impl ParkedJobs {
    /// Returns the parts of both directories that a look reads: the due jobs, and the next ones.
    pub(super) fn spans(&self, queue: &Queue, limit: usize) -> [KeySpan; 5] {
        let now = queue.name_after(Duration::ZERO);
        let distant = queue.name_after(queue.retry_delay().longest.saturating_mul(4));
        let span = |directory, start: &str, end: &str, limit| KeySpan {
            start: queue.key(directory, start),
            end: queue.key(directory, end),
            limit,
        };
        // The second key is for the case that the first one is hidden.
        let mut next_scheduled = span(SCHEDULED_JOBS, &now, AFTER_ALL_NAMES, 2);
        // etcd counts the keys of a whole range, whatever the limit is.
        if let Some(known) = self.next_scheduled(queue) {
            next_scheduled.end = format!("{known}{AFTER_ALL_NAMES}");
        }
        [
            span(FAILED_JOBS, FIRST_NAME, &now, limit),
            span(FAILED_JOBS, &now, &distant, 1),
            span(FAILED_JOBS, &distant, AFTER_ALL_NAMES, MOST_DISTANT_RETRIES),
            span(SCHEDULED_JOBS, FIRST_NAME, &now, limit),
            next_scheduled,
        ]
    }

    /// Returns the key of the first scheduled job that is not due.
    pub(super) fn next_scheduled(&self, queue: &Queue) -> Option<&String> {
        self.keys.range(queue.key(SCHEDULED_JOBS, &queue.name_after(Duration::ZERO))..).next()
    }

    /// Returns the jobs that are due, and when the next one is.
    pub(super) fn sort_out(&mut self, queue: &Queue) -> (Vec<Candidate>, Option<NextDue>) {
        let now = queue.kv.engine().now();
        let seen = Instant::now();
        let pause_ends = std::mem::take(&mut self.pause_ends);
        let mut due = Vec::new();
        let mut times = Vec::new();
        for key in &self.keys {
            let position = super::id_of(key);
            let Some(name) = ParkedName::parse(position) else { continue };
            let left = name.due.duration_since(now).unwrap_or_default();
            let pause_end = pause_ends.get(key).copied().or_else(|| seen.checked_add(name.pause?));
            let is_distant =
                name.pause.is_some_and(|pause| left > pause.saturating_mul(2).saturating_add(CLOCK_TOLERANCE));
            self.pause_ends.extend(pause_end.map(|end| (key.clone(), end)));
            if left.is_zero() {
                due.push(Candidate::parked(name.id, key, position));
            } else if is_distant || pause_end.is_some_and(|end| end <= seen) {
                // Its name would put it behind every new job.
                due.push(Candidate::parked(name.id, key, ""));
            } else {
                times.push(name.due);
            }
        }
        let latest = self.pause_ends.values().copied().filter(|end| *end > seen).min();
        (due, times.into_iter().min().map(|by_wall_clock| NextDue { by_wall_clock, latest }))
    }
}

impl Queue {
    /// Returns a name that is greater than those of all jobs that are due by this time from now.
    pub(super) fn name_after(&self, time: Duration) -> String {
        let now = unix_microseconds(self.kv.engine().now());
        format!("{:016x}", now.saturating_add(microseconds(time)).saturating_add(1))
    }

    /// Returns the span of all jobs that are not scheduled for this name or later.
    pub(super) fn jobs_before(&self, name: &str) -> KeySpan {
        KeySpan { start: self.key(FAILED_JOBS, FIRST_NAME), end: self.key(SCHEDULED_JOBS, name), limit: usize::MAX }
    }

    pub(super) fn list_span<'a>(&'a self, span: &'a KeySpan) -> List<'a, Handle> {
        self.kv.list_range(Bound::Included(&span.start), Bound::Excluded(&span.end))
    }

    pub(super) fn is_parked(&self, key: &str) -> bool {
        let directory = key.strip_prefix(&self.name).and_then(|rest| rest.strip_prefix('/')?.rsplit_once('/'));
        directory.is_some_and(|(directory, _)| [FAILED_JOBS, SCHEDULED_JOBS].contains(&directory))
    }

    /// Returns the writes that move a job from `jobs/` to a directory of parked jobs, and end its claim.
    pub(super) fn parking(&self, directory: &str, id: &str, value: Bytes, tried: u32, pause: Duration) -> Vec<TxnOp> {
        let name = format!("{}.{:x}.{id}", self.name_after(pause), microseconds(pause));
        vec![
            txn::delete(self.key("jobs", id)),
            txn::delete(self.key("claims", id)),
            txn::put(self.key("tries", id), Tries::of_parked_job(tried, directory, &name)),
            txn::put(self.key(directory, &name), value),
        ]
    }
}
