//! Finds queues and counts their jobs.

use std::collections::BTreeSet;

use super::{FAILED, Queue};
use crate::{Handle, Kvdb, KvdbExt, ListOptions, NativeOp, NativeTxn, Op, Result, Target};

/// The numbers of a queue's jobs. They are counted one after the other, so a job that moves meanwhile can count twice or not at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueStats {
    /// Jobs that no worker has.
    pub waiting: u64,
    /// Jobs that a worker has, or that wait for the TTL because they have failed or their worker has died.
    pub claimed: u64,
    /// Those of the claimed jobs that wait for their next attempt after [`Job::fail_with`](super::Job::fail_with).
    pub retrying: u64,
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
        let mut is_step = false;
        let mut new_bytes = 0;
        // A fence wraps its transaction in another one.
        let ops = match txn.then.as_slice() {
            // A batch of a dispatcher.
            parts if txn.compares.is_empty() => {
                return parts.iter().all(|part| matches!(part, NativeOp::Txn(part) if Self::is_worker_step(part)));
            }
            [NativeOp::Txn(fenced)] if fenced.compares.is_empty() => &fenced.then,
            _ => &txn.then,
        };
        for op in ops {
            let NativeOp::Write(write @ (Op::Put { key, .. } | Op::Delete { key, .. })) = op else { continue };
            let key = String::from_utf8_lossy(key.as_bytes());
            is_step |= Self::is_claim(&key) || key.contains("/turn/_kvdb/");
            // A dead job only moves.
            if let Op::Put { value, .. } = write
                && !(key.contains("/dead/") && queue_of(&key).is_some())
            {
                new_bytes += key.len() + value.len();
            }
        }
        is_step && new_bytes <= MOST_NEW_BYTES
    }

    /// Counts the jobs. This reads all their names.
    ///
    /// # Errors
    /// The errors of a list.
    pub async fn stats(&self) -> Result<QueueStats> {
        let count = async |kind| self.kv.count(&self.key(kind, "")).await;
        let claims = async { self.kv.list(&self.key("claims", "")).await };
        let (jobs, claims, dead) = tokio::try_join!(count("jobs"), claims, count("dead"))?;
        let claimed = claims.len() as u64;
        let retrying = claims.iter().filter(|claim| claim.value == FAILED).count() as u64;
        Ok(QueueStats { waiting: jobs.saturating_sub(claimed), claimed, retrying, dead })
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
    let (directory, id) = key.rsplit_once('/')?;
    let is_hexadecimal = |text: &str, length| text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (time, random) = id.split_once('-')?;
    let name = directory.strip_suffix("/jobs").or_else(|| directory.strip_suffix("/dead"));
    name.filter(|_| is_hexadecimal(time, 16) && is_hexadecimal(random, 8))
}
