//! Applies the groups' limits to the result of a search, and adds the first jobs of the lines that have a free slot.
//!
//! A job that was found gets a slot unless its group is full or has a line. In that case it is blocked, so that later searches
//! don't have to skip it. The lines take turns with each other, and together they alternate with the other jobs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use kvdb_core::for_recipes::{Generator, stable_hash};
use kvdb_core::{KvdbExt as _, Result};
use tokio::time::Instant;

use super::caching::{IDS_PER_JOB, MOST_CHECKED};
use super::{FoundJobs, NextDue, Search};
use crate::queue::layout::{Candidate, Directory, Line, Priority, Slot};
use crate::queue::{Queue, groups};

/// The most lines that one search reads.
const MOST_LINES: usize = 64;

/// How many jobs a search looks at after the last one has blocked some.
const JOBS_WHILE_BLOCKING: usize = 448;

/// A watch that merges changes misses a slot that is taken and freed in quick succession. After this time, it has seen the slot.
const WATCH_LAG: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct LineSearch {
    /// The lines that the last search has seen or opened. Without NATIVE_TXN, each has a cache of its first keys.
    lines: BTreeMap<Line, Vec<String>>,
    /// How many markers may be listed now. If there are many lines, most searches use those that they know.
    read_budget: usize,
    /// A hash of the last claims and slots, and when a watch has seen them.
    claims_hash: u64,
    watch_catches_up: Option<Instant>,
    is_blocking: bool,
}

/// The slots that are taken, or that a search has given to its candidates.
struct Slots<'a> {
    limit: u32,
    /// A hash of the slots that were listed.
    hash: u64,
    by_group: HashMap<String, HashSet<u32>>,
    random: &'a Generator,
}

impl<'a> Slots<'a> {
    async fn read(queue: &'a Queue) -> Result<Self> {
        let layout = queue.layout();
        let taken = if queue.per_group.is_some() { layout.all_slots().keys(&queue.kv).await? } else { Vec::new() };
        let limit = queue.per_group.unwrap_or(u32::MAX);
        let mut by_group: HashMap<String, HashSet<u32>> = HashMap::new();
        for slot in taken.iter().filter_map(|key| layout.slot_of(key)).filter(|slot| slot.number() < limit) {
            by_group.entry(slot.group().to_owned()).or_default().insert(slot.number());
        }
        let hash = taken.iter().fold(0, |hash, key| hash ^ stable_hash(key.as_bytes()));
        Ok(Self { limit, hash, by_group, random: queue.kv.engine().random() })
    }

    fn is_full(&self, group: &str) -> bool {
        self.by_group.get(group).is_some_and(|taken| u32::try_from(taken.len()).unwrap_or(u32::MAX) >= self.limit)
    }

    /// Picks a free slot at random, so that workers seldom want the same one.
    fn take(&mut self, group: &str) -> Option<Slot> {
        if self.is_full(group) {
            return None;
        }
        let taken = self.by_group.entry(group.to_owned()).or_default();
        let first = self.random.within(0..self.limit);
        (first..self.limit).chain(0..first).find(|number| taken.insert(*number)).map(|number| Slot::new(group, number))
    }
}

/// A line from which a search takes jobs, with a slot for each.
struct OpenLine {
    line: Line,
    slots: Vec<Slot>,
    /// Whether the group has a free slot beyond these.
    has_spare_slot: bool,
    /// The first keys of the line, or `None` once it has turned out to be empty.
    cache: Option<Vec<String>>,
}

/// What a search does with the jobs and the lines that it has found.
struct Plan {
    free: Vec<Candidate>,
    blocked: Vec<Candidate>,
    open: Vec<OpenLine>,
    /// The jobs of lower priorities must wait, because the search has left out some of this priority.
    lowest: Priority,
}

/// A job with its position among the jobs of its priority.
struct RankedJob {
    /// The jobs from lines are counted separately from the others.
    rank: usize,
    /// Breaks the tie between a job from a line and another job of the same rank.
    goes_second: bool,
    job: Candidate,
}

impl LineSearch {
    /// Returns how many jobs to look at, if the worker wants this many.
    pub(super) fn widened(&self, wanted: usize) -> usize {
        if self.is_blocking { wanted.max(JOBS_WHILE_BLOCKING) } else { wanted }
    }

    /// Rewrites `found`. `wanted` is roughly how many jobs to take from lines.
    pub(super) async fn apply(&mut self, search: &Search<'_>, wanted: usize, found: &mut FoundJobs) -> Result<()> {
        let queue = search.queue;
        let has_groups = queue.per_group.is_some() && found.candidates.iter().any(|job| Line::of(&job.id).is_some());
        self.is_blocking = false;
        if has_groups || found.has_lines || !self.lines.is_empty() {
            // Boxed, so that a search of a queue without groups reserves no memory for it.
            Box::pin(self.search(search, wanted + found.left_to_others, found)).await?;
        }
        Ok(())
    }

    async fn search(&mut self, search: &Search<'_>, wanted: usize, found: &mut FoundJobs) -> Result<()> {
        let queue = search.queue;
        self.read_budget = self.read_budget.saturating_add(IDS_PER_JOB * wanted);
        let lists_markers = self.read_budget >= self.lines.len();
        let (slots, ()) = tokio::try_join!(Slots::read(queue), async {
            if lists_markers { self.list_markers(queue).await } else { Ok(()) }
        })?;
        found.hints.has_claims |= !slots.by_group.is_empty();
        // The slots were listed after the claims.
        let claims_hash = found.claims_hash ^ slots.hash;
        if std::mem::replace(&mut self.claims_hash, claims_hash) != claims_hash && queue.shared.finder.caches_ids() {
            self.watch_catches_up = Some(Instant::now() + WATCH_LAG);
        }
        let lag =
            self.watch_catches_up.and_then(|at| at.checked_duration_since(Instant::now())).filter(|lag| !lag.is_zero());
        found.hints.expect(lag.map(|lag| NextDue::after(queue, lag)));

        let Plan { free, blocked, mut open, mut lowest } = self.plan(queue, slots, wanted, found);
        if !self.lines.is_empty() {
            queue.shared.finder.note_lines();
        }
        self.is_blocking = !blocked.is_empty();
        // A job that joins a line can be its oldest, so this comes before the lines are read.
        groups::block(queue, blocked).await?;
        let firsts = try_join_all(open.iter_mut().map(|open| open.first_jobs(search))).await?;
        found.hints.must_search_again = self.is_blocking;

        let lines_go_first = queue.kv.engine().random().within(0..2) == 0;
        let rank_free = |(rank, job)| RankedJob { rank, goes_second: lines_go_first, job };
        let mut ranked = Vec::from_iter(free.into_iter().enumerate().map(rank_free));
        let count = open.len();
        for (index, (OpenLine { line, has_spare_slot, cache, .. }, jobs)) in open.into_iter().zip(firsts).enumerate() {
            if has_spare_slot && jobs.last().is_some_and(|job| !job.ends_its_line) {
                lowest = lowest.max(line.priority());
            }
            // An empty line may have taken the place or the slot of another.
            found.hints.must_search_again |= cache.is_none();
            match cache {
                Some(cache) => self.lines.insert(line, cache),
                None => self.lines.remove(&line),
            };
            for (round, job) in jobs.into_iter().enumerate() {
                ranked.push(RankedJob { rank: round * count + index, goes_second: !lines_go_first, job });
            }
        }
        ranked.retain(|ranked| ranked.job.priority() >= lowest);
        ranked.sort_by_key(|ranked| (Reverse(ranked.job.priority()), ranked.rank, ranked.goes_second));
        found.candidates = ranked.into_iter().map(|ranked| ranked.job).collect();
        if !lists_markers && found.candidates.len() <= found.left_to_others {
            self.read_budget = usize::MAX;
            found.hints.must_search_again = true;
        }
        Ok(())
    }

    async fn list_markers(&mut self, queue: &Queue) -> Result<()> {
        let layout = queue.layout();
        let markers = layout.all_of(Directory::Markers).keys(&queue.kv).await?;
        let mut known = std::mem::take(&mut self.lines);
        let with_cache = |line| known.remove_entry(&line).unwrap_or((line, Vec::new()));
        self.lines = markers.iter().filter_map(|key| layout.line_of_marker(key)).map(with_cache).collect();
        self.read_budget = 0;
        Ok(())
    }

    /// Gives out the free slots, to higher priorities first.
    fn plan(&mut self, queue: &Queue, mut slots: Slots<'_>, wanted: usize, found: &mut FoundJobs) -> Plan {
        let lowest = found.candidates.back().filter(|_| found.has_more).map_or(Priority::Low, Candidate::priority);
        let mut plan = Plan { free: Vec::new(), blocked: Vec::new(), open: Vec::new(), lowest };
        for priority in Priority::ALL {
            while let Some(mut job) = found.candidates.pop_front_if(|job| job.priority() == priority) {
                let Some(line) = Line::of(&job.id).filter(|_| queue.per_group.is_some()) else {
                    plan.free.push(job);
                    continue;
                };
                job.slot = if self.lines.contains_key(&line) { None } else { slots.take(line.group()) };
                if job.slot.is_some() {
                    plan.free.push(job);
                    continue;
                }
                let cache = self.lines.entry(line).or_default();
                if cache.last() > queue.layout().blocked_key(&job.id).as_ref() {
                    cache.clear();
                }
                plan.blocked.push(job);
            }
            let is_open = |line: &&Line| line.priority() == priority && !slots.is_full(line.group());
            let mut open = Vec::from_iter(self.lines.keys().filter(is_open));
            let room = wanted.min(MOST_LINES).saturating_sub(plan.open.len());
            let per_line = wanted.div_ceil(open.len().clamp(1, MOST_LINES)).min(MOST_LINES);
            if open.len() > room {
                plan.lowest = plan.lowest.max(priority);
            }
            let count = room.min(open.len());
            let pick = || open.swap_remove(slots.random.within(0..open.len())).clone();
            for line in Vec::from_iter(std::iter::repeat_with(pick).take(count)) {
                let taken = std::iter::from_fn(|| slots.take(line.group())).take(per_line).collect();
                let cache = self.lines.get_mut(&line).map(std::mem::take);
                plan.open.push(OpenLine { has_spare_slot: !slots.is_full(line.group()), line, slots: taken, cache });
            }
        }
        plan
    }
}

impl OpenLine {
    /// Returns a job for each slot, if the line has that many. Closes the line if it is empty.
    async fn first_jobs(&mut self, Search { queue, picked, .. }: &Search<'_>) -> Result<Vec<Candidate>> {
        let layout = queue.layout();
        let count = self.slots.len() + picked.iter().filter(|id| Line::of(id).as_ref() == Some(&self.line)).count();
        let mut keys = self.cached_keys(queue, count).await?;
        let mut is_whole = false;
        if keys.is_empty() {
            let limit = if queue.shared.finder.caches_ids() { usize::MAX } else { count + 1 };
            keys = layout.jobs_in(&self.line).first_keys(&queue.kv, limit).await?;
            is_whole = keys.len() <= count;
            // The store has sent the whole line, so keep enough of it to pay for that.
            if keys.len() / IDS_PER_JOB > count {
                self.cache = Some(keys.iter().take(keys.len() / IDS_PER_JOB).cloned().collect());
            }
        }
        if keys.is_empty() {
            self.cache = None;
            groups::close_if_empty(queue, &self.line).await?;
        }
        let jobs = keys.iter().filter_map(|key| Some(Candidate::blocked(layout.id_of(key)?, key)));
        let with_slot = |(mut job, slot): (Candidate, &Slot)| {
            job.slot = queue.per_group.map(|_| slot.clone());
            job.ends_its_line = is_whole;
            job
        };
        Ok(jobs.filter(|job| !picked.contains(&*job.id)).zip(&self.slots).map(with_slot).collect())
    }

    /// Returns the first cached keys that other workers have not claimed since.
    async fn cached_keys(&mut self, queue: &Queue, count: usize) -> Result<Vec<String>> {
        while let Some(cache) = self.cache.as_mut().filter(|cache| !cache.is_empty()) {
            let first = Vec::from_iter(cache.drain(..cache.len().min(count + MOST_CHECKED / 2)));
            let present = Vec::from_iter(queue.kv.get_many(first).await?.into_iter().flatten().map(|job| job.key));
            if !present.is_empty() {
                cache.splice(..0, present.iter().cloned());
                return Ok(present);
            }
        }
        Ok(Vec::new())
    }
}
