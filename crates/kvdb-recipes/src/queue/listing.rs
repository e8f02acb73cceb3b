//! Describes jobs to an operator (contract 13.38).

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use kvdb_core::for_recipes::from_json;
use kvdb_core::{Bytes, KvPair, KvdbExt as _, Result};

use super::Queue;
use super::layout::{
    Claim, Directory, JobKeys, JobName, JobState, KeyEntry, LastFailure, Layout, Priority, Record, Tries, group_name,
};

/// Information about a job, returned by [`Queue::jobs`] and [`Queue::job`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobInfo {
    /// The job's id.
    pub id: String,
    /// The job's state when it was read.
    pub state: JobState,
    /// The time at which the job is or was due.
    ///
    /// If the job is running, was revived or was given back, this is the time at which it was first due. It is `None`
    /// if the job has ended, or if the store has no record of when it is retried.
    pub due: Option<SystemTime>,
    /// The number of attempts that count against the job's limit, including one that is currently running.
    ///
    /// This is `None` if the job is dead and its attempts were not recorded.
    pub attempts: Option<u32>,
    /// The time at which the last attempt failed, according to the worker's clock.
    ///
    /// This time is kept until the next attempt starts.
    pub failed_at: Option<SystemTime>,
    /// The reason for that failure. If it had over 200 characters, `…` replaces its middle.
    pub reason: Option<String>,
    /// The job's value. It is empty once the job is finished or cancelled.
    pub value: Bytes,
    /// The job's [priority](Queue::priority).
    pub priority: Priority,
    /// The job's [key](Queue::with_key).
    pub key: Option<String>,
    /// The job's [group](Queue::group).
    pub group: Option<String>,
    /// The [name](Queue::id) of the worker that holds a running job.
    pub worker: Option<String>,
    /// The time at which the job was finished, cancelled or dead-lettered, according to the clock of the process that did so.
    pub ended_at: Option<SystemTime>,
    /// The [result](super::RunningJob::finish_with_result) of a finished job.
    pub result: Option<Bytes>,
}

impl JobInfo {
    /// Decodes the job's result as JSON. Returns `None` if it has none.
    ///
    /// # Errors
    /// Returns `Serialization` if the result is not valid JSON or does not match `T`.
    pub fn result_value<T: serde::de::DeserializeOwned>(&self) -> Result<Option<T>> {
        self.result.as_ref().map(|result| from_json(result, &self.id)).transpose()
    }
}

/// A queue's claims that have a lease, keyed by job id.
#[derive(Default)]
pub(super) struct Claims(HashMap<String, KvPair>);

impl Claims {
    pub(super) async fn read(queue: &Queue) -> Result<Self> {
        let layout = queue.layout();
        let pairs = layout.all_of(Directory::Claims).pairs(&queue.kv).await?;
        let claim = |pair: KvPair| Some((layout.name_in(Directory::Claims, &pair.key)?.to_owned(), pair));
        Ok(Self(pairs.into_iter().filter(|pair| Claim::of(pair) != Claim::Restored).filter_map(claim).collect()))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn ids(&self, kind: Claim) -> impl Iterator<Item = &String> {
        self.0.iter().filter(move |(_, claim)| Claim::of(claim) == kind).map(|(id, _)| id)
    }

    fn state(&self, layout: Layout<'_>, key: &str, now: SystemTime) -> Option<JobState> {
        Some(JobState::of(layout, key, self.0.get(layout.id_of(key)?).map(Claim::of), now))
    }
}

/// Returns the first jobs of a state, in the order of [`Queue::jobs`].
pub(super) async fn first_jobs(queue: &Queue, state: JobState, limit: usize) -> Result<Vec<JobInfo>> {
    let Queue { kv, .. } = queue;
    let layout = queue.layout();
    let now = queue.now();
    let claims = if state.has_ended() { Claims::default() } else { Claims::read(queue).await? };
    let mut copies = copies(queue, &claims, state, limit, now).await?;
    let rank = |id: &str| Reverse((state == JobState::Waiting).then(|| Priority::of(id)));
    // If a job's claim is marked as failed, its due time is in `why/ID`, so retrying jobs are sorted after those keys are read.
    if state != JobState::Retrying && !state.has_ended() {
        let position = |name: &str| (rank(name), JobName::parse(name).map(|name| name.due), name.to_owned());
        copies.sort_by_cached_key(|copy| layout.job_name(&copy.key).map(position));
        copies.truncate(limit);
    }
    let ids = copies.iter().map(|copy| layout.id_of(&copy.key).or(layout.id_of_record(&copy.key)).unwrap_or_default());
    let read = |directory| kv.get_many(ids.clone().map(move |id| layout.key(directory, id)));
    let entries = kv.get_many(ids.clone().filter_map(|id| layout.key_entry_of(id)));
    let (tries, reasons, entries) = tokio::try_join!(read(Directory::Tries), read(Directory::Reasons), entries)?;
    let keys: HashMap<&str, &str> =
        entries.iter().flatten().filter_map(KeyEntry::read).map(|it| (it.id, it.key)).collect();
    let mut jobs = Vec::with_capacity(copies.len());
    for (((id, copy), tries), why) in ids.zip(&copies).zip(tries).zip(reasons) {
        let record = layout.id_of_record(&copy.key).and_then(|_| Record::read(copy, now));
        let job = StoredJob {
            id,
            state,
            copy: record.is_none().then_some(copy),
            attempts: tries.map_or(0, |tries| Tries::read(layout, &tries).count),
            why: why.as_ref(),
            claim: claims.0.get(id),
            key: keys.get(id).copied(),
            record,
        };
        jobs.push(job.describe(layout, now));
    }
    jobs.sort_by_key(|job| (rank(&job.id), job.due.is_none(), job.due));
    jobs.truncate(limit);
    Ok(jobs)
}

/// Returns the pairs that store at least the first `limit` jobs in `state`, or their records.
async fn copies(queue: &Queue, claims: &Claims, state: JobState, limit: usize, now: SystemTime) -> Result<Vec<KvPair>> {
    let Queue { kv, .. } = queue;
    let layout = queue.layout();
    let records = async |directory| {
        layout.all_of(directory).first_pairs_where(kv, limit, |pair| Record::read(pair, now).is_some()).await
    };
    let list = async |directory, start: &str, end: &str, limit| {
        layout.span(directory, start, end).first_pairs(kv, limit).await
    };
    let later = async |directory| {
        let lists = Priority::ALL.map(async |priority| {
            list(directory, &priority.name_after(now, Duration::ZERO), &priority.end(), limit).await
        });
        try_join_all(lists).await.map(|lists| lists.concat())
    };
    let claimed = async |kind, limit| {
        let mut keys: Vec<String> = claims.ids(kind).map(|id| layout.key(Directory::Jobs, id)).collect();
        keys.sort();
        keys.truncate(limit);
        kv.get_many(keys).await.map(|jobs| jobs.into_iter().flatten().collect::<Vec<_>>())
    };
    let mut copies = Vec::new();
    match state {
        JobState::Waiting => {
            for priority in Priority::ALL {
                let start = &priority.start();
                let present = &priority.name_after(now, Duration::ZERO);
                let wanted = limit.saturating_add(claims.len()).saturating_sub(copies.len());
                if wanted > 0 {
                    copies.extend(list(Directory::Jobs, start, &priority.end(), wanted).await?);
                    copies.extend(list(Directory::Failed, start, present, limit).await?);
                    copies.extend(list(Directory::Scheduled, start, present, limit).await?);
                }
            }
        }
        JobState::Running => copies = claimed(Claim::Held, limit).await?,
        JobState::Retrying => {
            copies = [claimed(Claim::Failed, usize::MAX).await?, later(Directory::Failed).await?].concat()
        }
        JobState::Scheduled => copies = later(Directory::Scheduled).await?,
        JobState::Blocked => copies = layout.all_of(Directory::Blocked).first_pairs(kv, limit).await?,
        JobState::Dead => return layout.all_of(Directory::Dead).first_pairs(kv, limit).await,
        JobState::Finished => return records(Directory::Finished).await,
        JobState::Cancelled => return records(Directory::Cancelled).await,
    }
    copies.retain(|copy| claims.state(layout, &copy.key, now) == Some(state));
    Ok(copies)
}

/// Describes the job that has these keys, unless it is gone.
pub(super) fn describe(queue: &Queue, id: &str, keys: &JobKeys) -> Option<JobInfo> {
    let layout = queue.layout();
    let now = queue.now();
    let copy = keys.live_copy().or(keys.dead.as_ref());
    let job = StoredJob {
        id,
        state: keys.state(layout, now)?,
        copy,
        attempts: keys.attempts(),
        why: keys.why.as_ref(),
        claim: keys.claim.as_ref(),
        key: keys.key_entry.as_ref().and_then(KeyEntry::read).map(|entry| entry.key),
        record: keys.record(now).filter(|_| copy.is_none()),
    };
    Some(job.describe(layout, now))
}

/// Returns when the job under `key` became due, or `None` if it is not waiting.
pub(super) fn waiting_since(layout: Layout<'_>, key: &str, claims: &Claims, now: SystemTime) -> Option<SystemTime> {
    let is_waiting = matches!(claims.state(layout, key, now), Some(JobState::Waiting | JobState::Blocked));
    time_in_name(layout, key).filter(|_| is_waiting).map(|due| due.min(now))
}

fn time_in_name(layout: Layout<'_>, key: &str) -> Option<SystemTime> {
    Some(JobName::parse(layout.job_name(key)?)?.due)
}

/// The stored data of one job.
struct StoredJob<'a> {
    id: &'a str,
    state: JobState,
    /// The key that stores the job's value. `None` if only its record is left, or that key was deleted while the job was running.
    copy: Option<&'a KvPair>,
    attempts: u32,
    why: Option<&'a KvPair>,
    claim: Option<&'a KvPair>,
    key: Option<&'a str>,
    record: Option<Record>,
}

impl StoredJob<'_> {
    fn describe(self, layout: Layout<'_>, now: SystemTime) -> JobInfo {
        let Self { id, state, copy, attempts, why, claim, key, record } = self;
        let attempts = record.as_ref().map_or(attempts, |record| record.attempts);
        // The stored reason can belong to an earlier attempt.
        let is_current = |failure: &LastFailure| state == JobState::Dead || failure.attempt == Some(attempts);
        let failure = why.map(LastFailure::read).filter(is_current).unwrap_or_default();
        let named = copy.and_then(|copy| time_in_name(layout, &copy.key));
        let is_parked = copy.is_some_and(|copy| layout.parked_name(&copy.key).is_some());
        let due = match state {
            // A delayed job that was made due has a later time in its id.
            JobState::Waiting | JobState::Blocked | JobState::Running => named.map(|due| due.min(now)),
            JobState::Retrying if !is_parked => failure.retry_at,
            JobState::Retrying | JobState::Scheduled => named,
            JobState::Dead | JobState::Finished | JobState::Cancelled => None,
        };
        JobInfo {
            id: id.to_owned(),
            state,
            due,
            attempts: if state == JobState::Dead { failure.attempt } else { Some(attempts) },
            failed_at: failure.at,
            reason: failure.reason,
            value: copy.map(|copy| copy.value.clone()).unwrap_or_default(),
            priority: Priority::of(id),
            key: key.map(str::to_owned),
            group: group_name(id),
            worker: claim.and_then(Claim::worker).map(str::to_owned),
            ended_at: if state == JobState::Dead { failure.at } else { record.as_ref().map(|record| record.at) },
            result: record.and_then(|record| record.result),
        }
    }
}
