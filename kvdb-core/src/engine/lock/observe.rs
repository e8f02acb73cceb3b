//! Follows who holds a lock.

use std::sync::Arc;

use futures_core::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, stream};

use super::Locks;
use super::queue::Directory;
use super::replica::Replica;
use crate::backend::Backoff;
use crate::engine::core::closed_error;
use crate::engine::deadline::is_safe_to_repeat;
use crate::engine::feed::{ResumingFeed, Step};
use crate::{ErrorKind, KeyRange, LockHolder, LockLayout, OnGap, Operation, Result, Revision, WatchSpec};

/// Tracks a lock's queue with a watch. Only the `portworx` layout needs additional reads.
struct Holders {
    locks: Arc<Locks>,
    name: String,
    directory: Directory,
    /// Changes of the queue, and of the Go library's key in the layout `portworx`.
    changes: stream::SelectAll<BoxStream<'static, Result<Step>>>,
    replica: Replica,
    /// The revision of the last holder returned, or `Some(None)` if the lock was free.
    returned: Option<Option<Revision>>,
}

impl Locks {
    /// Returns a stream that yields a lock's current holder and then each new one, or `None` while the lock is free. A
    /// slow reader only gets the latest. The stream survives broken watches, and ends only on an unrecoverable error.
    pub(crate) fn holders(self: &Arc<Self>, name: &str) -> Result<BoxStream<'static, Result<Option<LockHolder>>>> {
        let explain = |locks: &Self, name: &str, error| locks.core.explain(Operation::LockHolder, name, error);
        let holders = Holders::new(self, name).map_err(|error| explain(self, name, error))?;
        let stream = stream::unfold(Some(holders), move |holders| async move {
            let mut holders = holders?;
            let core = Arc::clone(&holders.locks.core);
            match core.within(holders.next()).await {
                Ok(holder) => Some((Ok(holder), Some(holders))),
                Err(error) => Some((Err(explain(&holders.locks, &holders.name, error)), None)),
            }
        });
        Ok(stream.fuse().boxed())
    }
}

impl Holders {
    fn new(locks: &Arc<Locks>, name: &str) -> Result<Self> {
        let directory = locks.directory(name, locks.layout)?;
        let mut ranges = vec![directory.range()];
        if locks.layout == LockLayout::Portworx {
            ranges.push(KeyRange::single(locks.portworx_lock(name, "")?.0));
        }
        let changes = ranges.into_iter().map(|range| {
            // The feed starts with the current state.
            let feed = ResumingFeed::new(&locks.core, WatchSpec::new(range, None, false), OnGap::Resync);
            stream::unfold(feed, |mut feed| async move { Some((feed.next().await, feed)) }).boxed()
        });
        let changes = stream::select_all(changes);
        Ok(Self {
            locks: Arc::clone(locks),
            name: name.to_owned(),
            directory,
            changes,
            replica: Replica::default(),
            returned: None,
        })
    }

    async fn next(&mut self) -> Result<Option<LockHolder>> {
        loop {
            self.locks.core.ensure_open()?;
            let mut next = tokio::select! {
                biased;
                () = self.locks.core.until_closed() => return Err(closed_error()),
                changes = self.changes.next() => changes,
            };
            // Applies all changes that are ready, so that a slow reader skips to the newest holder.
            while let Some(changes) = next {
                self.replica.apply(&self.locks.core, changes?);
                next = self.changes.next().now_or_never().flatten();
            }
            let holder = match self.locks.layout {
                LockLayout::Portworx => portworx_holder(&self.locks, &self.name).await?,
                _ => {
                    let queue = self.replica.queue(&self.directory);
                    let first = queue.holder(&self.directory);
                    // A candidate using the Go package may change its value while it is the leader.
                    let revision = first.map(|first| first.modified);
                    if self.returned.replace(revision) == Some(revision) {
                        continue;
                    }
                    return first.map(|first| self.directory.holder(first)).transpose();
                }
            };
            let revision = holder.as_ref().map(|holder| holder.token);
            if self.returned.replace(revision) != Some(revision) {
                return Ok(holder);
            }
        }
    }
}

/// Reads the queue and the Go library's key directly, because their two feeds may be at different revisions.
async fn portworx_holder(locks: &Locks, name: &str) -> Result<Option<LockHolder>> {
    let read = || locks.portworx_holder(name, locks.core.deadline(None));
    Backoff::retry(read, |error| is_safe_to_repeat(error) || *error == ErrorKind::Timeout).await
}
