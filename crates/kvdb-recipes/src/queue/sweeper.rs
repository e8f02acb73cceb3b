//! Deletes the records of ended jobs once their period is over. Reads already ignore them by then, so this only frees the space.
//!
//! Each worker has a task that sleeps until the earliest expiry that it knows. It learns of expiries by listing `expiry/`, from
//! the jobs that it ends, and from the changes that it sees while it watches for jobs. Each sweep also [reopens](reopen_lines) lines.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use kvdb_core::for_recipes::{is_too_large, sleep};
use kvdb_core::{CallOptions, ErrorKind, Handle, Kvdb as _, KvdbExt as _, Result};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::Queue;
use super::groups::reopen_lines;
use super::layout::{Directory, Layout, kept_for};
use crate::supervisor::is_interruption;

/// The longest pause between two sweeps. A worker that is never idle doesn't learn of jobs that others have cancelled.
const LONGEST_PAUSE: Duration = Duration::from_hours(1);
const SHORTEST_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_AFTER_ERROR: Duration = Duration::from_mins(1);

/// A pause also lasts this many times as long as a listing. etcd counts all records for it, and Consul and ZooKeeper send all names.
const PAUSE_PER_LISTING: u32 = 100;

/// The most records that one transaction deletes.
const MOST_IN_BATCH: usize = 31;

/// How many names a sweep lists once a first, short listing has had only expired records.
const MOST_LISTED: usize = 1024;

#[derive(Default)]
pub(super) struct Sweeper {
    known: Arc<Known>,
    task: OnceLock<AbortOnDropHandle<()>>,
}

/// What a worker knows about the queue's records.
#[derive(Default)]
struct Known {
    /// The earliest expiry that was learnt since the last sweep began.
    next_expiry: watch::Sender<Option<SystemTime>>,
    has_records: AtomicBool,
    /// A sweep is due at this time even if an earlier one has run.
    last_request: Mutex<Option<SystemTime>>,
}

impl Sweeper {
    /// Starts sweeping, unless a clone of the queue has done so.
    pub(super) fn start(&self, queue: &Queue) {
        self.task.get_or_init(|| {
            let sweeping = keep_sweeping(queue.kv.clone(), queue.name.clone(), Arc::clone(&self.known));
            AbortOnDropHandle::new(queue.kv.engine().runtime().spawn(sweeping))
        });
    }

    /// Returns whether the queue has had records since this worker started.
    pub(super) fn has_records(&self) -> bool {
        self.known.has_records.load(Ordering::Relaxed)
    }

    pub(super) fn sweep_after(&self, queue: &Queue, delay: Duration) {
        let Some(time) = queue.now().checked_add(delay) else { return };
        *self.known.last_request.lock() = Some(time);
        self.known.sweep_at(time);
    }

    /// Notes that a job may have ended just now.
    pub(super) fn note_job(&self, queue: &Queue, id: &str) {
        if let Some(expiry) = kept_for(id).and_then(|period| queue.now().checked_add(period)) {
            self.known.expect(expiry);
        }
    }
}

impl Known {
    fn expect(&self, expiry: SystemTime) {
        self.has_records.store(true, Ordering::Relaxed);
        self.sweep_at(expiry);
    }

    fn sweep_at(&self, time: SystemTime) {
        self.next_expiry.send_if_modified(|next| {
            let earliest = Some(next.map_or(time, |next| next.min(time)));
            std::mem::replace(next, earliest) != earliest
        });
    }

    /// Resolves at the next expiry, or after the longest pause.
    async fn until_due(&self, kv: &Handle) {
        let mut next_expiry = self.next_expiry.subscribe();
        let began = Instant::now();
        loop {
            let next = *next_expiry.borrow_and_update();
            let left = next.map_or(LONGEST_PAUSE, |next| next.duration_since(kv.engine().now()).unwrap_or_default());
            if tokio::time::timeout(left.min(LONGEST_PAUSE.saturating_sub(began.elapsed())), next_expiry.changed())
                .await
                .is_err()
            {
                return;
            }
        }
    }
}

async fn keep_sweeping(kv: Handle, queue: String, known: Arc<Known>) {
    while !kv.engine().is_closed() {
        known.next_expiry.send_replace(known.last_request.lock().filter(|time| *time > kv.now()));
        let layout = Layout { queue: &queue };
        let began = Instant::now();
        let reopened = reopen_lines(&kv, layout).await.map(|()| began.elapsed());
        match sweep(&kv, layout, &known).await.and_then(|listing| Ok(listing + reopened?)) {
            Ok(listing) => {
                sleep((listing * PAUSE_PER_LISTING).clamp(SHORTEST_PAUSE, PAUSE_AFTER_ERROR)).await;
                known.until_due(&kv).await;
            }
            Err(error) => {
                if known.has_records.load(Ordering::Relaxed) && !is_interruption(&error) && !kv.engine().is_closed() {
                    tracing::warn!(event = "call_refused", %error, name = queue, "cannot delete old records of jobs; retrying");
                }
                sleep(if error == ErrorKind::PermissionDenied { LONGEST_PAUSE } else { PAUSE_AFTER_ERROR }).await;
            }
        }
    }
}

/// Deletes the expired records, and notes the next expiry. Returns how long the last listing took.
async fn sweep(kv: &Handle, layout: Layout<'_>, known: &Known) -> Result<Duration> {
    // A record takes three deletions and a condition.
    let mut most = (kv.limits().batch_ops.saturating_sub(1) / 4).clamp(1, MOST_IN_BATCH);
    let mut limit = MOST_IN_BATCH;
    loop {
        let began = Instant::now();
        let keys = layout.all_of(Directory::Expiry).first_keys(kv, limit).await?;
        let listing = began.elapsed();
        let now = kv.engine().now();
        let mut rest = keys.as_slice();
        while let Some(next) = rest.first().and_then(|key| layout.expiry(key)) {
            let is_expired = |key: &&String| layout.expiry(key).is_some_and(|expiry| expiry.at <= now);
            let (batch, later) = rest.split_at(rest.iter().take(most).take_while(is_expired).count());
            match delete(kv, layout, batch).await {
                Ok(true) => rest = later,
                Ok(false) => {
                    known.expect(next.at);
                    return Ok(listing);
                }
                // The reply has the deleted results.
                Err(error) if is_too_large(&error) && most > 1 => most /= 2,
                Err(error) => return Err(error),
            }
        }
        if keys.len() < limit {
            return Ok(listing);
        }
        limit = MOST_LISTED;
    }
}

/// Deletes what these keys in `expiry/` name. Returns `false` if there are none, or another worker is deleting them.
async fn delete(kv: &Handle, layout: Layout<'_>, keys: &[String]) -> Result<bool> {
    if keys.is_empty() {
        return Ok(false);
    }
    let shared = keys.iter().filter_map(|key| layout.shared_key(layout.expiry(key)?));
    let shared: Vec<_> = kv.get_many(shared).await?.into_iter().flatten().collect();
    Ok(kv.txn_opts(layout.expire(keys, &shared), CallOptions::default()).await?.succeeded)
}
