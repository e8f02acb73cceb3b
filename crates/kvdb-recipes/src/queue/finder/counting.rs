//! The search for stores with NATIVE_TXN, which can count and list several ranges in one request. It covers one priority.
//!
//! Running jobs stay in `jobs/` among the waiting ones, so a search has to skip them. To do that cheaply, it records a
//! *mark*: an id up to which every job was claimed. Later searches only count the jobs and the claims up to the last
//! mark, and list the names after it.
//!
//! Marks are monotonic and never lie in the future. Every claim has a job, so if the two counts are equal, no job up to
//! the mark is waiting. If they differ, a binary search finds the last mark that is still valid. A page proves nothing
//! about the names after its end, so a search must reach the end of the directory before it reports that no job is
//! waiting.
//!
//! etcd counts all keys in a range, regardless of the limit. After a full page, the next read of `jobs/` therefore stops
//! at a *horizon*: a name a few thousand jobs ahead, estimated from the timestamps in that page's ids. After a short
//! page, there is no horizon.
//!
//! The counts include foreign keys, so no mark may lie after one. A search sees the foreign keys that it lists. A key
//! that appears before a mark is noticed through the counts, or else by the periodic check of the claims.
//!
//! If an operator deletes a running job, its claim is orphaned. Until that claim ends, it can hide one waiting job before
//! the last mark.

use std::time::{Duration, SystemTime};

use kvdb_core::Result;
use kvdb_core::for_recipes::{DirectoryPage, DirectoryScan, KeySpan, ScannedDirectory, is_job_id};

use super::parked::{FirstKeys, ParkedJobs};
use super::{Amount, FoundJobs, Search, WaitHints};
use crate::queue::Queue;
use crate::queue::layout::{Candidate, Directory, JobName, Priority};

/// The minimum number of claimed jobs between two marks.
const JOBS_PER_MARK: usize = 8;

/// The most names that a request reads in each of its four long lists. Redis returns 2,000 in one call.
const MOST_NAMES: usize = 480;

/// A search that must find many waiting jobs expects one running job for this many of them.
const WAITING_PER_RUNNING: usize = 6;

/// Roughly how many jobs ahead the horizon is placed: enough that other workers rarely pass it between two searches.
const JOBS_TO_HORIZON: usize = 2048;

/// The minimum distance to the horizon. Jobs added in one transaction have almost the same timestamp, which does not
/// reflect the producer's rate.
const NEAREST_HORIZON: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct CountingSearch {
    priority: Priority,
    marks: Vec<String>,
    horizon: Horizon,
    /// The first few parked jobs.
    parked: ParkedJobs,
    has_future_id: bool,
    has_other_priorities: bool,
    has_lines: bool,
}

/// The jobs and the claims of a queue at one revision: counted up to an id, and listed after it.
struct Page {
    jobs: DirectoryPage,
    claims: DirectoryPage,
    /// How many workers hold the watch lock or wait for it.
    idle_workers: usize,
    span_keys: Vec<Vec<String>>,
    /// The name at which the read of `jobs/` stopped, or `None` if it had no horizon.
    horizon: Option<String>,
}

impl Page {
    const fn has_waiting_job_before(&self) -> bool {
        self.jobs.count_before != self.claims.count_before
    }

    /// Returns the last id up to which both lists are complete, or `None` if they reach the end of the queue.
    fn end(&self) -> Option<&String> {
        let last_job = self.jobs.names.last();
        let jobs_end = last_job.filter(|_| self.jobs.is_full);
        let claims_end = self.claims.names.last().filter(|last| self.claims.is_full && Some(*last) < last_job);
        jobs_end.into_iter().chain(claims_end).chain(&self.horizon).min()
    }

    fn first_foreign_name(&self) -> Option<&String> {
        [&self.jobs, &self.claims].into_iter().filter_map(|page| page.names.iter().find(|name| !is_job_id(name))).min()
    }
}

/// Where the next read of the jobs ends.
#[derive(Default)]
struct Horizon {
    /// `None` reads to the end of the directory.
    name: Option<String>,
    /// How many horizons have landed in a gap between bursts of jobs. Resets when a read without a horizon returns a
    /// short page.
    misses: u32,
}

impl Horizon {
    fn follow(&mut self, page: &Page) {
        self.name = None;
        if page.jobs.is_full {
            self.name = self.beyond(&page.jobs.names);
        } else {
            self.misses = if page.horizon.is_some() { self.misses + 1 } else { 0 };
        }
    }

    fn beyond(&self, ids: &[String]) -> Option<String> {
        let first = JobName::parse(ids.first()?)?.due;
        let last = JobName::parse(ids.last()?)?.due;
        let pages = u32::try_from(JOBS_TO_HORIZON / ids.len()).ok()?;
        let nearest = NEAREST_HORIZON.saturating_mul(2_u32.saturating_pow(self.misses));
        Some(
            Priority::of(ids.last()?)
                .name_after(last, last.duration_since(first).ok()?.saturating_mul(pages).max(nearest)),
        )
    }
}

impl CountingSearch {
    pub(super) fn new(priority: Priority) -> Self {
        Self { priority, ..Self::default() }
    }

    /// Searches for waiting jobs. The result `has_priorities` if any of the `others` has a key.
    pub(super) async fn search(&mut self, search: &Search<'_>, others: &[FirstKeys<'_>]) -> Result<FoundJobs> {
        let Search { queue, request, wanted, picked, .. } = search;
        let fewest = match request.amount {
            Amount::One => 1,
            // A dispatcher starts at the last of the first `spread` jobs.
            Amount::Many(_) => request.spread,
        };
        // Running jobs lie among the waiting ones. Without room for them, most searches would need one more request.
        let names = 2 * JOBS_PER_MARK + picked.len() + wanted + fewest / WAITING_PER_RUNNING;
        let mut limit = names.div_ceil(names.div_ceil(MOST_NAMES));
        let mut first_foreign = queue.shared.finder.foreign_claim.lock().clone();
        self.drop_marks_after(first_foreign.as_ref());
        let mut page = self.first_page(search, limit, others).await?;
        let parked_limit = limit;
        let has_claims = page.claims.count_before > 0 || !page.claims.names.is_empty();
        let has_other_waiters = page.idle_workers > 1;
        let left_to_others = if request.has_watch_lock { 0 } else { page.idle_workers };
        let mut waiting = Vec::new();
        let mut claimed_in_a_row = Some(0);
        loop {
            self.horizon.follow(&page);
            if let Some(name) = page.first_foreign_name() {
                first_foreign = first_foreign.into_iter().chain([name.clone()]).min();
                self.drop_marks_after(first_foreign.as_ref());
                limit = MOST_NAMES;
            }
            let end = page.end();
            let claims: Vec<&String> = page.claims.names.iter().filter(|name| is_job_id(name)).collect();
            let ids = page.jobs.names.iter().filter(|name| is_job_id(name));
            for id in ids.take_while(|id| end.is_none_or(|end| *id <= end)) {
                if claims.binary_search(&id).is_err() {
                    claimed_in_a_row = None;
                    waiting.extend((!picked.contains(id)).then(|| Candidate::new(id)));
                } else if let Some(count) = &mut claimed_in_a_row {
                    *count += 1;
                    if *count % JOBS_PER_MARK == 0 && first_foreign.as_ref().is_none_or(|name| id < name) {
                        self.mark(id, queue.now());
                    }
                }
            }
            if waiting.len() >= left_to_others + fewest || end.is_none() {
                // Unless the page is the last one, limit the result: an unread job could sort before the later parked jobs.
                let known = if end.is_some() { waiting.len() } else { waiting.len().max(parked_limit) };
                let next_due = self.parked.add_due_jobs(queue, &mut waiting, picked);
                let skipped = picked.iter().filter(|id| Priority::of(id) == self.priority).count();
                let has_more = end.is_some() || waiting.len() + skipped >= parked_limit;
                let candidates = waiting.into_iter().take(known).collect();
                let hints = WaitHints { has_claims, has_other_waiters, next_due, ..WaitHints::default() };
                let Self { has_future_id, has_other_priorities: has_priorities, has_lines, .. } = *self;
                return Ok(FoundJobs {
                    candidates,
                    hints,
                    has_future_id,
                    has_more,
                    has_lines,
                    claims_hash: 0,
                    left_to_others,
                    has_priorities,
                });
            }
            page = self.read(queue, end.map(String::as_str), limit, &[]).await?;
        }
    }

    /// Sets a mark, unless `id` lies in the future, as a hurried job's id does. Every new job would sort before such a
    /// mark, and force a binary search.
    fn mark(&mut self, id: &str, now: SystemTime) {
        if *id < *self.priority.name_after(now, Duration::ZERO) && self.marks.last().is_none_or(|last| **last < *id) {
            self.marks.push(id.to_owned());
        }
    }

    fn drop_marks_after(&mut self, foreign_name: Option<&String>) {
        if let Some(name) = foreign_name {
            self.marks.retain(|mark| mark < name);
        }
    }

    async fn read(&self, queue: &Queue, after: Option<&str>, limit: usize, spans: &[KeySpan]) -> Result<Page> {
        let layout = queue.layout();
        let horizon = self.horizon.name.as_deref().filter(|horizon| after < Some(*horizon));
        let first = &self.priority.start();
        let end = &self.priority.end();
        let directory = |directory, last| ScannedDirectory { prefix: layout.prefix(directory), first, last };
        let directories = [directory(Directory::Jobs, horizon.unwrap_or(end)), directory(Directory::Claims, end)];
        let scan = queue.kv.engine().scan_directories(&directories, after, limit, &queue.watch_lock(), spans).await?;
        let DirectoryScan { pages: [jobs, claims], lock_waiters, span_keys } = scan;
        Ok(Page { jobs, claims, idle_workers: lock_waiters, span_keys, horizon: horizon.map(str::to_owned) })
    }

    /// Reads the parked jobs, and the page that follows the last valid mark. A mark is valid if no waiting job precedes it.
    async fn first_page(&mut self, search: &Search<'_>, limit: usize, others: &[FirstKeys<'_>]) -> Result<Page> {
        let queue = search.queue;
        let page = loop {
            let spans = self.parked.spans(queue, self.priority, limit);
            let future_id = search.looks_ahead.then(|| {
                let present = self.priority.name_after(queue.now(), Duration::ZERO);
                FirstKeys { span: queue.layout().span(Directory::Jobs, &present, &self.priority.end()), limit: 1 }
            });
            let markers = FirstKeys { span: queue.layout().all_of(Directory::Markers), limit: 1 };
            let requests =
                spans.all.iter().chain(others).chain([&markers]).chain(&future_id).map(|FirstKeys { span, limit }| {
                    KeySpan { start: span.start.clone(), end: span.end.clone(), limit: *limit }
                });
            let requests: Vec<_> = requests.collect();
            let mut page = self.read(queue, self.marks.last().map(String::as_str), limit, &requests).await?;
            let mut has_keys = page.span_keys.iter().skip(spans.all.len()).map(|keys| !keys.is_empty());
            self.has_other_priorities = has_keys.clone().take(others.len()).any(|has_keys| has_keys);
            self.has_lines = has_keys.nth(others.len()).unwrap_or(false);
            self.has_future_id = has_keys.next().unwrap_or(false);
            self.parked.refill(queue, &spans, std::mem::take(&mut page.span_keys)).await?;
            // If the spans ended at a job that has since been removed, read again to find the next scheduled job.
            if spans.reach_the_end || self.parked.next_scheduled(queue, self.priority).is_some() {
                break page;
            }
        };
        if page.has_waiting_job_before() {
            let good_marks = self.count_good_marks(queue).await?;
            let after = good_marks.checked_sub(1).and_then(|last| self.marks.get(last));
            return self.read(queue, after.map(String::as_str), limit, &[]).await;
        }
        if self.marks.len() as u64 > page.jobs.count_before {
            // There are more marks than jobs, so most jobs between the marks have finished. Keep only the last mark.
            self.marks.drain(..self.marks.len().saturating_sub(1));
        }
        Ok(page)
    }

    /// Counts the valid marks with a binary search. The caller has already found the last mark to be invalid.
    async fn count_good_marks(&self, queue: &Queue) -> Result<usize> {
        let mut low = 0;
        let mut high = self.marks.len().saturating_sub(1);
        while low < high {
            let middle = low.midpoint(high);
            if self.read(queue, self.marks.get(middle).map(String::as_str), 0, &[]).await?.has_waiting_job_before() {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_rise_up_to_the_present() {
        let id = |microseconds: u64| format!("{microseconds:016x}-ffffffff");
        let mut search = CountingSearch::default();
        for time in [20, 10, 9000, 100, 101] {
            search.mark(&id(time), SystemTime::UNIX_EPOCH + Duration::from_micros(100));
        }
        assert_eq!(search.marks, [id(20), id(100)]);
    }
}
