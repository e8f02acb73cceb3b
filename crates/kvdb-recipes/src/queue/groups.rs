//! Moves jobs into their groups' lines, and keeps the lines' markers right. The [layout](super::layout) describes both.

use std::collections::{BTreeMap, HashSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvdb_core::{CallOptions, Capabilities, Handle, KvPair, Kvdb as _, KvdbExt as _, Result};

use super::layout::{Candidate, Directory, Layout, Line, OPS_TO_BLOCK};
use super::{NewJob, Queue, QueueState};

/// The most jobs that are read and blocked together, and how many such batches are in flight.
const MOST_IN_BATCH: usize = 31;
const BATCHES_AT_ONCE: usize = 4;

/// How many names are listed at once while looking for lines.
const NAMES_PER_PAGE: usize = 512;

impl Queue {
    /// Sets the group of the jobs that you add through the returned value, for example their tenant.
    ///
    /// Workers limit each group with [`concurrency_per_group`](Self::concurrency_per_group). Any text is a valid name. It becomes a
    /// part of the job's id, so it must not be a secret. If it has over 80 bytes when percent-encoded, kvdb replaces its end with a hash.
    #[doc(alias = "tenant")]
    pub const fn group<'a>(&'a self, group: &'a str) -> NewJob<'a> {
        NewJob::new(self).group(group)
    }

    /// Sets how many jobs of each [group](Self::group) may run at once, across all workers.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let exports = kvdb::recipes::Queue::new(&kv, "exports").concurrency_per_group(1);
    /// exports.group("acme").put("first").await?;
    /// exports.group("acme").put("second").await?;
    /// exports.group("globex").put("third").await?;
    ///
    /// let running = exports.next().await?;
    /// assert_eq!(running.value, "first");
    /// assert_eq!(exports.next().await?.value, "third"); // the second job waits for the first
    /// # Ok(()) }
    /// ```
    ///
    /// The other jobs of a full group are [blocked](super::JobState::Blocked). They occupy no worker, and start oldest first. Groups with
    /// blocked jobs take turns with each other and with the rest of the queue. Jobs without a group are not limited.
    ///
    /// Only workers need this setting, and its minimum is 1. If workers have different limits, the highest one applies. A worker
    /// without a limit takes any job, and its jobs don't count against the others' limit.
    #[must_use]
    pub fn concurrency_per_group(mut self, jobs: u32) -> Self {
        self.per_group = Some(jobs.max(1));
        // Stop sharing state with earlier clones, because their searches find jobs for another limit.
        self.shared = QueueState::new(&self.kv);
        self
    }
}

/// Moves waiting jobs into their lines. If another worker has changed one of them, the others in its batch stay too.
pub(super) async fn block(queue: &Queue, mut jobs: Vec<Candidate>) -> Result<()> {
    let layout = queue.layout();
    let limits = &queue.kv.limits();
    // An import can leave two copies of a job, and a transaction writes each key only once.
    let mut ids = HashSet::new();
    jobs.retain(|job| ids.insert(job.id.clone()));
    let block_batch = async |keys: Vec<String>| {
        let stored: Vec<KvPair> = queue.kv.get_many(keys.iter().cloned()).await?.into_iter().flatten().collect();
        let mut has_moved_all = true;
        for block in layout.block(&stored, limits) {
            has_moved_all &= queue.commit(block).await?.succeeded;
        }
        let gone = keys.into_iter().filter(|key| has_moved_all || stored.iter().all(|job| job.key != *key));
        gone.for_each(|key| queue.shared.finder.forget(key));
        Ok(())
    };
    let size = (limits.batch_ops.saturating_sub(1) / OPS_TO_BLOCK).clamp(1, MOST_IN_BATCH);
    let batches =
        Vec::from_iter(jobs.chunks(size).map(|batch| block_batch(batch.iter().map(|job| job.key(layout)).collect())));
    stream::iter(batches).buffer_unordered(BATCHES_AT_ONCE).try_collect().await
}

/// Deletes a line's marker if the line has no jobs.
pub(super) async fn close_if_empty(queue: &Queue, line: &Line) -> Result<()> {
    let Queue { kv, .. } = queue;
    let layout = queue.layout();
    let Some(marker) = kv.get(&layout.marker(line)).await? else { return Ok(()) };
    // This read often saves a listing, for which Consul and ZooKeeper send the whole line.
    if let Some(last) =
        marker.text().filter(|id| Line::of(id).as_ref() == Some(line)).and_then(|id| layout.blocked_key(id))
        && kv.get(&last).await?.is_some()
    {
        return Ok(());
    }
    if layout.jobs_in(line).first_keys(kv, 1).await?.is_empty() {
        // An import may still be writing the line's jobs.
        queue.shared.sweeper.sweep_after(queue, queue.ttl);
        let _ = queue.commit(Layout::close_line(&marker)).await?;
    }
    Ok(())
}

/// Writes the markers that are missing, because a restore or an import has written a line in several transactions.
pub(super) async fn reopen_lines(kv: &Handle, layout: Layout<'_>) -> Result<()> {
    let page = if kv.capabilities().contains(Capabilities::NATIVE_TXN) { NAMES_PER_PAGE } else { usize::MAX };
    let mut rest = layout.all_of(Directory::Blocked);
    let mut last_jobs = BTreeMap::new();
    loop {
        let keys = rest.first_keys(kv, page).await?;
        let is_full = keys.len() == page;
        for key in keys {
            let Some(line) = layout.id_of(&key).and_then(Line::of) else { continue };
            rest.start = layout.jobs_in(&line).end;
            last_jobs.insert(line, key);
        }
        if !is_full {
            break;
        }
    }
    let markers = kv.get_many(last_jobs.keys().map(|line| layout.marker(line)).collect::<Vec<_>>()).await?;
    for ((line, key), marker) in last_jobs.iter().zip(markers) {
        if marker.is_none() {
            let _ = kv.txn_opts(layout.reopen_line(line, key), CallOptions::default()).await?;
        }
    }
    Ok(())
}
