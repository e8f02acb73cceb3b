//! Finds queues and counts their jobs.

use std::collections::BTreeSet;
use std::time::Duration;

use super::parked::{AFTER_ALL_NAMES, FAILED_JOBS, ParkedName, SCHEDULED_JOBS};
use super::{FAILED, Queue, id_of};
use crate::engine::for_recipes::KeySpan;
use crate::{Handle, Kvdb, KvdbExt, ListOptions, NativeOp, NativeTxn, Op, Result, Target};

/// The numbers of a queue's jobs. They are counted one after the other, so a job that moves meanwhile can count in the wrong state.
/// But `waiting` and `claimed` together miss no job that is neither scheduled nor dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueStats {
    /// Jobs that are due, and that no worker has.
    pub waiting: u64,
    /// Jobs that a worker has, or that wait for their next attempt because they have failed or their worker has died.
    pub claimed: u64,
    /// Those of the claimed jobs that wait after a failure in [`Queue::run_until`] or [`Job::fail_with`](super::Job::fail_with).
    pub retrying: u64,
    /// Jobs that were added with a delay or were snoozed, and are not due yet.
    pub scheduled: u64,
    /// Jobs that were dead-lettered.
    pub dead: u64,
}

impl Queue {
    /// Returns whether a key has the name of a claim of a job. A copy of a claim without its lease counts as expired.
    ///
    /// ```
    /// assert!(!kvdb::recipes::Queue::is_claim("insurance/claims/7"));
    /// ```
    #[must_use]
    pub fn is_claim(key: &str) -> bool {
        let is_hex = |text: &str, digits| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = key.rsplit_once("claims/").and_then(|(_, id)| id.split_once('-'));
        id.is_some_and(|(time, random)| is_hex(time, 16) && is_hex(random, 8))
    }

    /// Returns whether a worker needs this transaction to wait for a job, to claim it, or to end it with a small result.
    #[doc(hidden)] // For a store that is full.
    #[must_use]
    pub fn is_worker_step(txn: &NativeTxn) -> bool {
        const MOST_NEW_BYTES: usize = 4096;
        // A fence wraps its transaction in another one.
        let ops = match txn.then.as_slice() {
            // A batch of a dispatcher.
            parts if txn.compares.is_empty() => {
                let only_reads = |part: &NativeTxn| {
                    part.then.iter().chain(&part.otherwise).all(|op| matches!(op, NativeOp::Get { .. }))
                };
                let is_step = |part: &NativeTxn| only_reads(part) || Self::is_worker_step(part);
                return parts.iter().all(|part| matches!(part, NativeOp::Txn(part) if is_step(part)));
            }
            [NativeOp::Txn(fenced)] if fenced.compares.is_empty() => &fenced.then,
            _ => &txn.then,
        };
        let writes = ops.iter().filter_map(|op| match op {
            NativeOp::Write(Op::Put { key, value, .. }) => Some((String::from_utf8_lossy(key.as_bytes()), Some(value))),
            NativeOp::Write(Op::Delete { key, .. }) => Some((String::from_utf8_lossy(key.as_bytes()), None)),
            _ => None,
        });
        let Some((step, _)) = writes.clone().find(|(key, _)| Self::is_claim(key) || key.contains("/turn/_kvdb/"))
        else {
            return false;
        };
        // The job of the claim only moves.
        let is_move = |key: &str| queue_of(key).is_some() && key.ends_with(id_of(&step));
        let new_bytes =
            writes.filter(|(key, _)| !is_move(key)).filter_map(|(key, value)| Some(key.len() + value?.len()));
        new_bytes.sum::<usize>() <= MOST_NEW_BYTES
    }

    /// Counts the jobs. This reads all their names.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn stats(&self) -> Result<QueueStats> {
        let now = self.name_after(Duration::ZERO);
        let count = async |span: KeySpan| self.list_span(&span).count().await;
        let later = |directory| KeySpan {
            start: self.key(directory, &now),
            end: self.key(directory, AFTER_ALL_NAMES),
            limit: 0,
        };
        let claims = async { self.kv.list(&self.key("claims", "")).await };
        let dead = async { self.kv.count(&self.key("dead", "")).await };
        let (jobs, in_backoff, scheduled, claims, dead) = tokio::try_join!(
            count(self.jobs_before(&now)),
            count(later(FAILED_JOBS)),
            count(later(SCHEDULED_JOBS)),
            claims,
            dead
        )?;
        let claimed = claims.len() as u64 + in_backoff;
        let retrying = claims.iter().filter(|claim| claim.value == FAILED).count() as u64 + in_backoff;
        Ok(QueueStats { waiting: jobs.saturating_sub(claimed), claimed, retrying, scheduled, dead })
    }

    /// Returns the sorted names of the queues that have jobs, also dead ones. This reads the names of all keys of the domain.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn names(kv: &Handle) -> Result<Vec<String>> {
        let mut pages =
            kv.list_opts(Target::Tree(""), ListOptions { keys_only: true, ..ListOptions::default() }).await?;
        let mut names = BTreeSet::new();
        while let Some(page) = pages.next().await.transpose()? {
            names.extend(page.names.iter().filter_map(|key| queue_of(key)).map(str::to_owned));
        }
        Ok(names.into_iter().collect())
    }
}

/// Returns the queue of a job's key.
fn queue_of(key: &str) -> Option<&str> {
    let (directory, name) = key.rsplit_once('/')?;
    let (queue, kind) = directory.rsplit_once('/')?;
    let is_hexadecimal = |text: &str, length| text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (time, random) = ParkedName::parse(name)?.id.split_once('-')?;
    let has_jobs = ["jobs", "dead", FAILED_JOBS, SCHEDULED_JOBS].contains(&kind);
    (has_jobs && is_hexadecimal(time, 16) && is_hexadecimal(random, 8)).then_some(queue)
}
