//! The search on a store with NATIVE_TXN, which can count and limit ranges in one request.
//!
//! Running jobs stay among the waiting ones, so a search has to get past them. It sets a *mark* at an id up to which every job
//! was claimed. Later searches only count the jobs and the claims up to the last mark, and read the names after it.
//!
//! Invariants: marks rise, and none lies in the future. Every claim has a job, so equal counts prove that no job up to a mark is waiting. If the counts
//! differ, a bisection finds the last mark that is still good. A page proves nothing about the names after its end, so a search
//! reports that no job is waiting only after it has reached the end of the directory.
//!
//! etcd counts the keys of a whole range, whatever the limit is. So after a full page, the next read of the jobs ends at a
//! *horizon*, which the times in that page's ids put a few thousand jobs ahead. After a short page there is no horizon.
//!
//! If an operator deletes a running job, its claim has no job, and can hide one waiting job before the last mark until it ends.

use std::time::{Duration, SystemTime};

use super::parked::ParkedJobs;
use super::{Amount, FoundJobs, Search, WaitHints};
use crate::Result;
use crate::engine::for_recipes::{DirectoryPage, DirectoryScan, KeySpan, ScannedDirectory};
use crate::recipes::queue::Queue;
use crate::recipes::queue::layout::{Candidate, Directory, JobName, name_after};

/// How many claimed jobs lie between two marks, at least.
const JOBS_PER_MARK: usize = 8;

/// The most names that a request reads in each of its four long lists. Redis returns 2,000 in one call.
const MOST_NAMES: usize = 480;

/// About how many jobs lie before a horizon: so many that other workers rarely pass it between two searches.
const JOBS_TO_HORIZON: usize = 2048;

/// The jobs of one transaction have almost the same time, which says nothing about the pace of the producer.
const NEAREST_HORIZON: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct CountingSearch {
    marks: Vec<String>,
    horizon: Horizon,
    /// The first few parked jobs.
    parked: ParkedJobs,
}

/// The jobs and the claims of a queue at one revision: counted up to an id, and listed after it.
struct Page {
    jobs: DirectoryPage,
    claims: DirectoryPage,
    /// How many workers hold the watch lock or wait for it.
    idle_workers: usize,
    parked_keys: Vec<String>,
    /// The name at which the read of the jobs has ended, if it was not the end of the directory.
    horizon: Option<String>,
}

impl Page {
    const fn has_waiting_job_before(&self) -> bool {
        self.jobs.count_before != self.claims.count_before
    }

    /// Returns the last id up to which both lists are complete, or `None` if they reach the end of the queue.
    fn end(&self) -> Option<&String> {
        let full = [&self.jobs, &self.claims].into_iter().filter(|page| page.is_full);
        full.filter_map(|page| page.names.last()).chain(&self.horizon).min()
    }
}

/// Where the next read of the jobs ends.
#[derive(Default)]
struct Horizon {
    /// `None` reads to the end of the directory.
    name: Option<String>,
    /// How many horizons have fallen into a pause between bursts of jobs since the queue was last short.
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
        Some(name_after(last, last.duration_since(first).ok()?.saturating_mul(pages).max(nearest)))
    }
}

impl CountingSearch {
    pub(super) async fn search(&mut self, search: &Search<'_>) -> Result<FoundJobs> {
        let Search { queue, request, wanted, picked } = search;
        let limit = (2 * JOBS_PER_MARK + picked.len() + wanted).min(MOST_NAMES);
        let mut page = self.first_page(queue, limit).await?;
        let has_claims = page.claims.count_before > 0 || !page.claims.names.is_empty();
        let has_other_waiters = page.idle_workers > 1;
        let left_to_others = if request.has_watch_lock { 0 } else { page.idle_workers };
        let fewest = match request.amount {
            Amount::One => 1,
            // A dispatcher chooses its start among all jobs of its spread.
            Amount::Many(_) => request.spread,
        };
        let mut waiting = Vec::new();
        let mut claimed_in_a_row = Some(0);
        loop {
            self.horizon.follow(&page);
            let end = page.end();
            for id in page.jobs.names.iter().take_while(|id| end.is_none_or(|end| *id <= end)) {
                if page.claims.names.binary_search(id).is_err() {
                    claimed_in_a_row = None;
                    waiting.extend(search.may_pick(id).then(|| Candidate::new(id)));
                } else if let Some(count) = &mut claimed_in_a_row {
                    *count += 1;
                    if *count % JOBS_PER_MARK == 0 {
                        self.mark(id, queue.now());
                    }
                }
            }
            if waiting.len() >= left_to_others + fewest || end.is_none() {
                // A job after the end of the page can come before the later ones of the parked jobs.
                let known = if end.is_some() { waiting.len() } else { waiting.len().max(limit) };
                let next_due = self.parked.add_due_jobs(queue, &mut waiting, picked);
                let candidates = waiting.into_iter().take(known).skip(left_to_others).collect();
                return Ok(FoundJobs { candidates, hints: WaitHints { has_claims, has_other_waiters, next_due } });
            }
            page = self.read(queue, end.map(String::as_str), limit, &[]).await?;
        }
    }

    /// Sets a mark. One at the id of a hurried job would have every new job before it, and each search would need a bisection.
    fn mark(&mut self, id: &str, now: SystemTime) {
        if *id < *name_after(now, Duration::ZERO) && self.marks.last().is_none_or(|last| **last < *id) {
            self.marks.push(id.to_owned());
        }
    }

    async fn read(&self, queue: &Queue, after: Option<&str>, limit: usize, spans: &[KeySpan]) -> Result<Page> {
        let layout = queue.layout();
        let horizon = self.horizon.name.as_deref().filter(|horizon| after < Some(*horizon));
        let directories = [
            ScannedDirectory { prefix: layout.prefix(Directory::Jobs), last: horizon },
            ScannedDirectory { prefix: layout.prefix(Directory::Claims), last: None },
        ];
        let scan = queue.kv.engine().scan_directories(&directories, after, limit, &layout.watch_lock(), spans).await?;
        let DirectoryScan { pages: [jobs, claims], lock_waiters, span_keys } = scan;
        Ok(Page {
            jobs,
            claims,
            idle_workers: lock_waiters,
            parked_keys: span_keys,
            horizon: horizon.map(str::to_owned),
        })
    }

    /// Reads the parked jobs, and the page after the last mark that has no waiting job before it.
    async fn first_page(&mut self, queue: &Queue, limit: usize) -> Result<Page> {
        let page = loop {
            let spans = self.parked.spans(queue, limit);
            let mut page = self.read(queue, self.marks.last().map(String::as_str), limit, &spans.all).await?;
            self.parked.keys = page.parked_keys.drain(..).collect();
            // If the spans end at a job that is gone now, later scheduled jobs are still unknown.
            if spans.reach_the_end || self.parked.next_scheduled(queue).is_some() {
                break page;
            }
        };
        if page.has_waiting_job_before() {
            let good_marks = self.count_good_marks(queue).await?;
            let after = good_marks.checked_sub(1).and_then(|last| self.marks.get(last));
            return self.read(queue, after.map(String::as_str), limit, &[]).await;
        }
        if self.marks.len() as u64 > page.jobs.count_before {
            // Most jobs between the marks are finished.
            self.marks.drain(..self.marks.len().saturating_sub(1));
        }
        Ok(page)
    }

    /// Returns how many marks have no waiting job before them, by bisection. The last mark has one.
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
