//! The head of a queue: finds the first free jobs without reading the backlog.
//!
//! A store with NATIVE_TXN counts jobs and claims up to a *mark*. If the counts are equal, no job up to there is free, and only the
//! names behind the mark are read. Other stores return a directory whole. There the ids of the backlog are kept for a while, and
//! only the claims are read each time.
//!
//! Parked jobs that are due take their places among the free ones by their times.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::{Arc, Weak};

use tokio::task::JoinSet;
use tracing::Instrument as _;

use super::claim::Candidate;
use super::parked::{AFTER_ALL_NAMES, NextDue, ParkedJobs};
use super::waiter::WATCH_LOCK_LAYOUT;
use super::{Queue, id_of, runtime_ended};
use crate::engine::for_recipes::{KeySpan, Survey};
use crate::{Kvdb, KvdbExt, Result, txn};

/// How many claimed jobs lie between two marks, at least.
const STEP: usize = 8;

/// The most free jobs that one look keeps for the clones of a queue.
const MOST_FREE: usize = 256;

/// The most names that a survey reads in each of its four long lists. Redis returns 2,000 in one call.
const MOST_NAMES: usize = 480;

/// How many ids of the backlog may be read for each job, on average: about 5 kB.
const IDS_PER_JOB: usize = 64;

/// Finding out that a kept id is finished costs as much as reading about this many ids.
const IDS_PER_MISS: usize = 16;

/// The most jobs whose existence is checked in one request. ZooKeeper reads so many without asking for their sizes.
const MOST_CHECKED: usize = 16;

/// A worker's request for a job to claim.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ask {
    /// Its number among the requests of all clones. Only a look that began after it can serve it.
    pub(super) ticket: u64,
    /// Whether the worker has the watch lock. Others leave the first jobs to those that wait.
    pub(super) is_first: bool,
    /// Among how many jobs one is picked.
    pub(super) spread: usize,
    /// How many jobs in a row were finished when the worker tried to claim them.
    pub(super) misses: usize,
    /// How many ids a dispatcher wants. It gets all ids of the look, beginning with the picked one.
    pub(super) run: Option<usize>,
}

/// The reply to an [`Ask`].
pub(super) struct Look {
    /// Empty if no job is free.
    pub(super) free: VecDeque<Candidate>,
    pub(super) outlook: Outlook,
}

/// What a look has shown besides the free jobs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outlook {
    pub(super) has_claims: bool,
    /// Whether workers may wait behind the first one.
    pub(super) has_other_waiters: bool,
    pub(super) next_due: Option<NextDue>,
}

impl Queue {
    /// Returns jobs to claim. Workers that ask at the same moment share one look at the store.
    pub(super) async fn look(&self, ask: Ask) -> Result<Look> {
        let queue = self.clone();
        let look = async move {
            let mut head = queue.shared.head.lock().await;
            let free = if ask.run.is_some() {
                head.run(&queue, ask).await?
            } else {
                head.pick(&queue, ask).await?.into_iter().collect()
            };
            Ok(Look { free, outlook: head.outlook })
        };
        // The task ends when this is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(look.in_current_span(), self.kv.engine().runtime());
        task.join_next().await.and_then(Result::ok).unwrap_or_else(|| Err(runtime_ended()))
    }
}

/// What the clones of a queue know of its first jobs. Any of it can be outdated: a claim checks everything again.
#[derive(Default)]
pub(super) struct Head {
    /// The free jobs of the last look that no clone has picked.
    free: VecDeque<Candidate>,
    /// The first ticket that was drawn after the last look began.
    looked: u64,
    /// The jobs that clones are claiming.
    picked: Vec<Weak<str>>,
    /// Rising ids. Every job up to a mark was claimed when the mark was set.
    marks: Vec<String>,
    /// The ids of all jobs when they were read last, without those that are known to be finished.
    backlog: BTreeSet<String>,
    parked: ParkedJobs,
    /// How many ids may be read now.
    credit: usize,
    outlook: Outlook,
}

impl Head {
    /// Returns a job to claim, or `None` if none is free. Clones pick other jobs until the candidate is dropped.
    async fn pick(&mut self, queue: &Queue, ask: Ask) -> Result<Option<Candidate>> {
        let mut must_look = ask.is_first || ask.ticket >= self.looked;
        loop {
            if std::mem::take(&mut must_look) || self.free.is_empty() {
                self.look(queue, ask).await?;
                if self.free.is_empty() {
                    return Ok(None);
                }
            }
            if ask.misses > 1 {
                self.drop_finished(queue, (ask.misses * 2).min(MOST_CHECKED)).await?;
            }
            let among = ask.spread.min(self.free.len()).max(1);
            let Some(job) = self.free.remove(queue.kv.engine().random().within(0..among)) else { continue };
            if ask.is_first {
                // The others are for the workers that wait behind this one.
                self.free.clear();
            }
            self.picked.push(Arc::downgrade(&job.id));
            return Ok(Some(job));
        }
    }

    /// Returns the jobs of a new look. They are not reserved, because a dispatcher can take long to claim them.
    async fn run(&mut self, queue: &Queue, ask: Ask) -> Result<VecDeque<Candidate>> {
        loop {
            self.look(queue, ask).await?;
            if self.free.is_empty() {
                return Ok(VecDeque::new());
            }
            if ask.spread > 1 {
                self.free.truncate(ask.spread);
                self.free.rotate_left(queue.kv.engine().random().within(0..self.free.len()));
            }
            // Other workers have finished some of the kept ids.
            if ask.misses > 0 && !queue.is_native() {
                self.free.truncate(MOST_CHECKED);
                self.drop_finished(queue, MOST_CHECKED).await?;
            }
            if !self.free.is_empty() {
                return Ok(std::mem::take(&mut self.free));
            }
        }
    }

    async fn look(&mut self, queue: &Queue, ask: Ask) -> Result<()> {
        let looked = queue.shared.next_ticket();
        self.picked.retain(|id| id.strong_count() > 0);
        // The first worker passes over nothing: if a clone gives up before it has sent its claim, no event wakes it.
        let picked = self.picked.iter().filter(|_| !ask.is_first).filter_map(Weak::upgrade);
        let picked: HashSet<String> = picked.map(|id| id.to_string()).collect();
        let workers = usize::try_from(looked.saturating_sub(self.looked)).unwrap_or(MOST_FREE);
        let wanted = match ask.run {
            Some(run) => run.max(ask.spread),
            None => workers.saturating_add(2 * ask.spread).min(MOST_FREE),
        };
        // The workers share this look, and each one earns a share of the next reading of the backlog.
        self.credit = self.credit.saturating_add(IDS_PER_JOB.saturating_mul(workers.max(1)));
        self.free = match queue.is_native() {
            true => self.behind_marks(queue, ask, wanted, &picked).await?,
            false => self.in_backlog(queue, ask, wanted + MOST_CHECKED, &picked).await?,
        };
        self.looked = looked;
        Ok(())
    }

    /// Returns the first free jobs on a store that counts and limits ranges.
    async fn behind_marks(
        &mut self,
        queue: &Queue,
        ask: Ask,
        wanted: usize,
        picked: &HashSet<String>,
    ) -> Result<VecDeque<Candidate>> {
        let limit = (2 * STEP + picked.len() + wanted).min(MOST_NAMES);
        let mut after = self.marks.last().cloned();
        let mut page = self.survey_with_parked(queue, after.as_deref(), limit).await?;
        if has_free_before(&page) {
            let clear = self.clear_marks(queue).await?;
            after = clear.checked_sub(1).and_then(|last| self.marks.get(last)).cloned();
            page = survey(queue, after.as_deref(), limit, &[]).await?;
        } else if self.marks.len() as u64 > page.parts[0].before {
            // Most jobs between the marks are finished.
            self.marks.drain(..self.marks.len().saturating_sub(1));
        }
        let [_, claims] = &page.parts;
        self.outlook.has_claims = claims.before > 0 || !claims.names.is_empty();
        self.outlook.has_other_waiters = page.lock_keys > 1;
        let waiting = if ask.is_first { 0 } else { page.lock_keys };
        // A dispatcher chooses its place among all jobs of its spread.
        let fewest = if ask.run.is_some() { ask.spread } else { 1 };
        let mut free = Vec::new();
        let mut claimed_in_a_row = Some(0);
        loop {
            let [jobs, claims] = &page.parts;
            // Behind the end of a list that was cut, nothing is known.
            let cut = page.parts.iter().filter(|part| part.names.len() >= limit);
            let end = cut.filter_map(|part| part.names.last()).min();
            for id in jobs.names.iter().take_while(|id| end.is_none_or(|end| *id <= end)) {
                if claims.names.binary_search(id).is_err() {
                    claimed_in_a_row = None;
                    free.extend((!picked.contains(id)).then(|| Candidate::new(id)));
                } else if let Some(count) = &mut claimed_in_a_row {
                    *count += 1;
                    if *count % STEP == 0 && self.marks.last().is_none_or(|last| last < id) {
                        self.marks.push(id.clone());
                    }
                }
            }
            if free.len() >= waiting + fewest || end.is_none() {
                // A job behind the end can come before the later ones of the parked jobs.
                let known = if end.is_some() { free.len() } else { free.len().max(limit) };
                return Ok(self.with_due_jobs(queue, free, picked).take(known).skip(waiting).collect());
            }
            after = end.cloned();
            page = survey(queue, after.as_deref(), limit, &[]).await?;
        }
    }

    async fn survey_with_parked(&mut self, queue: &Queue, after: Option<&str>, limit: usize) -> Result<Survey<2>> {
        loop {
            let spans = self.parked.spans(queue, limit);
            let mut page = survey(queue, after, limit, &spans).await?;
            self.parked.keys = page.spanned.drain(..).collect();
            // The last span ends at the job that was next. If that job is gone, later ones are still unknown.
            if self.parked.next_scheduled(queue).is_some() || spans[4].end == queue.jobs_before(AFTER_ALL_NAMES).end {
                return Ok(page);
            }
        }
    }

    /// Adds the parked jobs that are due to these free ones, in the order of their times.
    fn with_due_jobs(
        &mut self,
        queue: &Queue,
        mut free: Vec<Candidate>,
        picked: &HashSet<String>,
    ) -> impl Iterator<Item = Candidate> + use<> {
        let (due, next_due) = self.parked.sort_out(queue);
        self.outlook.next_due = next_due;
        free.extend(due.into_iter().filter(|job| !picked.contains(&*job.id)));
        free.sort_by(|one, other| one.position().cmp(other.position()));
        free.into_iter()
    }

    /// Returns how many marks have no free job before them, by bisection. The last mark has one.
    async fn clear_marks(&self, queue: &Queue) -> Result<usize> {
        let (mut low, mut high) = (0, self.marks.len().saturating_sub(1));
        while low < high {
            let middle = low.midpoint(high);
            match has_free_before(&survey(queue, self.marks.get(middle).map(String::as_str), 0, &[]).await?) {
                true => high = middle,
                false => low = middle + 1,
            }
        }
        Ok(low)
    }

    /// Returns the first free jobs on a store that returns a directory whole. A result without jobs is never from kept ids.
    async fn in_backlog(
        &mut self,
        queue: &Queue,
        ask: Ask,
        wanted: usize,
        picked: &HashSet<String>,
    ) -> Result<VecDeque<Candidate>> {
        for key in queue.shared.take_finished() {
            self.forget(queue, &key);
        }
        let directory = queue.key("jobs", "");
        let claims = queue.key("claims", "");
        let all = queue.jobs_before(AFTER_ALL_NAMES);
        self.credit += ask.misses.min(1) * IDS_PER_MISS;
        let mut refill = self.credit >= self.backlog.len() + self.parked.keys.len();
        loop {
            let jobs = async { if refill { queue.list_span(&all).names().await.map(Some) } else { Ok(None) } };
            let (waiting, claims, jobs) = tokio::try_join!(waiting(queue, ask), queue.kv.keys(&claims), jobs)?;
            if let Some(keys) = jobs {
                self.backlog = keys.iter().filter_map(|key| key.strip_prefix(&directory)).map(str::to_owned).collect();
                self.parked.keys = keys.into_iter().filter(|key| queue.is_parked(key)).collect();
                self.credit = 0;
            }
            self.outlook.has_claims = !claims.is_empty();
            self.outlook.has_other_waiters = true;
            let claims: HashSet<&str> = claims.iter().map(|key| id_of(key)).collect();
            let free = self.backlog.iter().filter(|id| !claims.contains(id.as_str()) && !picked.contains(*id));
            let free = free.take(waiting + wanted).map(|id| Candidate::new(id)).collect();
            let free: VecDeque<_> = self.with_due_jobs(queue, free, picked).skip(waiting).take(wanted).collect();
            if refill || !free.is_empty() {
                return Ok(free);
            }
            refill = true;
        }
    }

    /// Removes the jobs that others have finished from the first `count` free ones.
    async fn drop_finished(&mut self, queue: &Queue, count: usize) -> Result<()> {
        let first = self.free.iter().take(count.min(queue.kv.limits().batch_ops));
        let keys: Vec<String> = first.map(|job| job.key(queue)).collect();
        let reads = keys.iter().fold(queue.kv.txn(), |reads, key| reads.then(txn::get(key)));
        for (key, job) in keys.iter().zip(reads.await?.results) {
            if job.pair().is_none() {
                self.free.retain(|free| free.key(queue) != *key);
                self.forget(queue, key);
                self.credit += IDS_PER_MISS;
            }
        }
        Ok(())
    }

    fn forget(&mut self, queue: &Queue, key: &str) {
        if queue.is_parked(key) {
            self.parked.keys.remove(key);
        } else {
            self.backlog.remove(id_of(key));
        }
    }
}

/// Counts the jobs and the claims up to an id, and reads `limit` ids of each behind it.
async fn survey(queue: &Queue, after: Option<&str>, limit: usize, spans: &[KeySpan]) -> Result<Survey<2>> {
    let (jobs, claims) = (queue.key("jobs", ""), queue.key("claims", ""));
    queue.kv.engine().survey([&jobs, &claims], after, limit, &queue.watch_lock_name(), spans).await
}

/// Every claim has a job, so the counts differ if a job is free.
fn has_free_before(survey: &Survey<2>) -> bool {
    let [jobs, claims] = &survey.parts;
    jobs.before != claims.before
}

/// Returns how many jobs a worker leaves to those that wait.
async fn waiting(queue: &Queue, ask: Ask) -> Result<usize> {
    if ask.is_first { Ok(0) } else { queue.kv.engine().lock_queue(&queue.watch_lock_name(), WATCH_LOCK_LAYOUT).await }
}
