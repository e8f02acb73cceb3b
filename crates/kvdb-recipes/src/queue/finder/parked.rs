//! Determines which parked jobs are due, and when the next one will be. Due jobs are merged with the waiting jobs by due time.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::{Duration, SystemTime};

use kvdb_core::Result;
use kvdb_core::for_recipes::sleep;
use tokio::time::Instant;

use crate::queue::Queue;
use crate::queue::layout::{AFTER_ALL_NAMES, Candidate, Directory, JobName, Priority, Span};

/// If a job's remaining wait exceeds twice its pause plus this tolerance, its due time came from a clock that is ahead.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);

/// The most retries that a search reads among those due far beyond this worker's longest backoff.
const MOST_DISTANT_RETRIES: usize = 16;

/// How often a waiting worker rereads the wall clock, which can be adjusted and keeps running while the machine is suspended.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// When the next parked job is due: at the earlier one of these times.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct NextDue {
    by_wall_clock: SystemTime,
    /// A monotonic deadline, which applies even if the wall clock steps back.
    latest: Option<Instant>,
}

impl NextDue {
    pub(super) fn after(queue: &Queue, delay: Duration) -> Self {
        Self { by_wall_clock: queue.now() + delay, latest: Some(Instant::now() + delay) }
    }

    pub(super) fn earlier(self, other: Self) -> Self {
        let latest = self.latest.into_iter().chain(other.latest).min();
        Self { by_wall_clock: self.by_wall_clock.min(other.by_wall_clock), latest }
    }

    pub(in crate::queue) async fn wait(self, queue: &Queue) {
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

/// The parked jobs that a search has read.
#[derive(Default)]
pub(super) struct ParkedJobs {
    pub(super) keys: BTreeSet<String>,
    /// The latest time at which each job's pause ends. The pause began before this process first saw the job.
    pause_ends: HashMap<String, Instant>,
}

/// The ranges that a search reads in both directories of parked jobs: the due jobs, and the next ones to become due.
pub(super) struct ParkedSpans<'a> {
    pub(super) all: [FirstKeys<'a>; 5],
    /// `false` if the spans stop at the next scheduled job that the previous search found.
    pub(super) reach_the_end: bool,
}

/// The first `limit` keys of a span.
pub(super) struct FirstKeys<'a> {
    pub(super) span: Span<'a>,
    pub(super) limit: usize,
}

impl ParkedJobs {
    pub(super) fn spans<'a>(&self, queue: &'a Queue, priority: Priority, limit: usize) -> ParkedSpans<'a> {
        let start = priority.start();
        let end = priority.end();
        let now = priority.name_after(queue.now(), Duration::ZERO);
        let distant = priority.name_after(queue.now(), queue.retry_policy().delay().longest.saturating_mul(4));
        let span = |directory, start: &str, end: &str, limit| FirstKeys {
            span: queue.layout().span(directory, start, end),
            limit,
        };
        // Read two keys, in case the first one is hidden.
        let mut next_scheduled = span(Directory::Scheduled, &now, &end, 2);
        // Narrow the range if possible, because etcd counts all its keys, regardless of the limit.
        let known = self.next_scheduled(queue, priority);
        if let Some(known) = known {
            next_scheduled.span.end = format!("{known}{AFTER_ALL_NAMES}");
        }
        let all = [
            span(Directory::Failed, &start, &now, limit),
            span(Directory::Failed, &now, &distant, 1),
            span(Directory::Failed, &distant, &end, MOST_DISTANT_RETRIES),
            span(Directory::Scheduled, &start, &now, limit),
            next_scheduled,
        ];
        ParkedSpans { all, reach_the_end: known.is_none() }
    }

    /// Replaces the keys with those that a search has read in `spans`. Reads a span again if foreign keys took up room.
    pub(super) async fn refill(
        &mut self,
        queue: &Queue,
        spans: &ParkedSpans<'_>,
        read: Vec<Vec<String>>,
    ) -> Result<()> {
        let mut all = BTreeSet::new();
        for (FirstKeys { span, limit }, mut keys) in spans.all.iter().zip(read) {
            let was_full = keys.len() >= *limit;
            keys.retain(|key| queue.layout().parked_name(key).is_some());
            if was_full && keys.len() < *limit {
                keys = span.first_keys(&queue.kv, *limit).await?;
            }
            all.extend(keys);
        }
        self.keys = all;
        Ok(())
    }

    /// Returns the key of the first scheduled job that is not due.
    pub(super) fn next_scheduled(&self, queue: &Queue, priority: Priority) -> Option<&String> {
        let present = priority.name_after(queue.now(), Duration::ZERO);
        self.keys.range(queue.layout().key(Directory::Scheduled, &present)..).next()
    }

    /// Adds the due jobs to `waiting`, except those in `picked`, and sorts `waiting` by priority and due time. Returns when the next
    /// job is due.
    pub(super) fn add_due_jobs(
        &mut self,
        queue: &Queue,
        waiting: &mut Vec<Candidate>,
        picked: &HashSet<String>,
    ) -> Option<NextDue> {
        let now = queue.now();
        let seen = Instant::now();
        let pause_ends = std::mem::take(&mut self.pause_ends);
        let mut due = Vec::new();
        let mut times = Vec::new();
        for key in &self.keys {
            let Some(position) = queue.layout().parked_name(key) else { continue };
            let Some(name) = JobName::parse(position) else { continue };
            let left = name.due.duration_since(now).unwrap_or_default();
            let pause_end = pause_ends.get(key).copied().or_else(|| seen.checked_add(name.pause?));
            let is_distant =
                name.pause.is_some_and(|pause| left > pause.saturating_mul(2).saturating_add(CLOCK_TOLERANCE));
            self.pause_ends.extend(pause_end.map(|end| (key.clone(), end)));
            if left.is_zero() {
                due.push(Candidate::parked(name.id, key, position));
            } else if is_distant || pause_end.is_some_and(|end| end <= seen) {
                // Sort this job first, because the time in its name would put it behind every new job.
                due.push(Candidate::parked(name.id, key, ""));
            } else {
                times.push(name.due);
            }
        }
        waiting.extend(due.into_iter().filter(|job| !picked.contains(&*job.id)));
        waiting.sort_by(|one, other| one.position().cmp(&other.position()));
        let latest = self.pause_ends.values().copied().filter(|end| *end > seen).min();
        times.into_iter().min().map(|by_wall_clock| NextDue { by_wall_clock, latest })
    }
}
