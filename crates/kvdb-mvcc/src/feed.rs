//! Implements watches as cursors over the history.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream;
use kvdb_core::backend::{Change, Changes, Entry, Error, ErrorKind, Feed, Gate, Result, Revision, WatchSpec};

use crate::index::Found;
use crate::mvcc::{KeyChange, Meta, Version};
use crate::store::Store;
use crate::watchers::Subscriber;

/// About how many changes are read from the history at once. A revision is never split.
const CHANGES: usize = 256;

/// About how many bytes of values are read from the history at once.
const BYTES: usize = 1 << 20;

/// After this many revisions without a change in its range, a feed sends `Progress` before the next change.
const QUIET: u64 = 1000;

/// Registers a watch.
///
/// The feed is a cursor over the history, and buffers only one read's worth of changes, so a slow reader uses no extra
/// memory. If an undelivered change is compacted, the feed ends with `Compacted`. A feed uses no CPU time while its range
/// is unchanged.
///
/// # Errors
/// Returns `Compacted` or `FutureRevision` if `after` is not in the history, and `Closed` if the handle is closed. Also
/// fails if the store cannot be read.
pub fn watch<S: Store>(store: &Arc<S>, gate: &Gate, spec: &WatchSpec) -> Result<Feed> {
    watch_with_progress(store, gate, spec, None)
}

/// Like [`watch`], but sends `Progress` at the interval `progress`, if there is one, while only other keys change. Use
/// this if the reader may have to resume.
///
/// # Errors
/// Returns the same errors as [`watch`].
pub fn watch_with_progress<S: Store>(
    store: &Arc<S>,
    gate: &Gate,
    spec: &WatchSpec,
    progress: Option<Duration>,
) -> Result<Feed> {
    gate.check()?;
    let closed = gate.subscribe();
    let (revision, subscriber) = store.read(|index, _| {
        if let Some(after) = spec.after {
            index.mvcc.check_readable(after)?;
        }
        // Subscribe while the index is locked, so that no later change is missed.
        Ok::<_, Error>((index.mvcc.revision(), index.watchers.subscribe(spec.range.clone())))
    })??;
    let cursor = Cursor {
        store: Arc::clone(store),
        subscriber,
        closed,
        previous: spec.previous,
        progress,
        position: spec.after.unwrap_or(revision),
        behind: spec.after.is_some(),
        backlog: spec.after.is_some().then_some(revision),
        ready: VecDeque::new(),
    };
    // Boxed, because the stream's future reserves space for several copies of its state.
    let changes = stream::try_unfold(Box::new(cursor), |mut cursor| async { Ok(Some((cursor.next().await?, cursor))) });
    Ok(Feed { revision, changes: Box::pin(changes) })
}

struct Cursor<S> {
    store: Arc<S>,
    subscriber: Subscriber,
    closed: tokio::sync::watch::Receiver<bool>,
    previous: bool,
    progress: Option<Duration>,
    /// All changes at or below this revision were read.
    position: Revision,
    /// Whether the history may contain unread changes that the subscriber's mark does not cover. These are changes from
    /// before the subscription, and changes left over from the last read.
    behind: bool,
    /// Send `Progress` once the history up to this revision is delivered.
    backlog: Option<Revision>,
    /// Changes that were read and are not delivered yet.
    ready: VecDeque<Changes>,
}

impl<S: Store> Cursor<S> {
    /// Returns the feed's next item. This is cancel safe, because changes are stored in `ready` before any await.
    async fn next(&mut self) -> Result<Changes> {
        let (sent, mut is_due) = (self.position, false);
        loop {
            if *self.closed.borrow() {
                return Err(Gate::closed_error());
            }
            if let Some(changes) = self.ready.pop_front() {
                return Ok(changes);
            }
            self.read_history()?;
            if !self.ready.is_empty() {
                continue;
            }
            if self.behind {
                tokio::task::yield_now().await;
            } else if is_due && self.position > sent {
                return Ok(Changes::Progress(self.position));
            } else {
                // Boxed, so that a watch without a progress interval reserves no memory for a timer.
                let timer = OptionFuture::from(self.progress.map(|interval| Box::pin(tokio::time::sleep(interval))));
                tokio::select! {
                    biased;
                    Some(()) = timer => is_due = true,
                    () = poll_fn(|context| self.subscriber.poll_marked(context)) => {}
                    _ = self.closed.wait_for(|closed| *closed) => {}
                }
            }
        }
    }

    /// Reads the changes above the cursor, or the first part of them.
    fn read_history(&mut self) -> Result<()> {
        let (changes, from, reached, current, view) = self.store.read(|index, view| {
            let mvcc = &index.mvcc;
            let from = match self.subscriber.take() {
                _ if self.behind => self.position,
                Some(first) => self.position.max(Revision::new(first.get().saturating_sub(1))),
                None => mvcc.revision(),
            };
            if from < mvcc.compacted() {
                return Err(Error::new(
                    ErrorKind::Compacted { oldest: mvcc.compacted() },
                    "the reader was too slow for the history that is kept, or it was compacted: watch again",
                ));
            }
            let (changes, reached) = mvcc.changes_after(from, self.subscriber.range(), CHANGES, BYTES);
            Ok((changes, from, reached, mvcc.revision(), view.clone()))
        })??;
        if from.get() - self.position.get() > QUIET {
            self.ready.push_back(Changes::Progress(from));
        }
        self.position = reached;
        self.behind = reached < current;
        let mut batch: Vec<Change> = Vec::new();
        let mut revision = reached;
        for change in changes {
            if change.version.meta.modified != revision && !batch.is_empty() {
                self.ready.push_back(Changes::Batch { revision, changes: std::mem::take(&mut batch) });
            }
            revision = change.version.meta.modified;
            batch.push(self.load(&view, change)?);
        }
        if !batch.is_empty() {
            self.ready.push_back(Changes::Batch { revision, changes: batch });
        }
        if self.backlog.is_some_and(|backlog| reached >= backlog) {
            self.backlog = None;
            self.ready.push_back(Changes::Progress(reached));
        }
        Ok(())
    }

    fn load(&self, view: &S::View, change: KeyChange<S::Value>) -> Result<Change> {
        let KeyChange { key, version: Version { meta, state }, before } = change;
        let entry = |(meta, value): (Meta, S::Value)| -> Result<Entry> {
            let bytes = self.store.load(view, &meta, value)?;
            // No TTL: the lease may have ended long ago.
            Ok(Found { key: key.clone(), meta, value: (), ttl: None }.into_entry(bytes))
        };
        match state {
            Some(value) => {
                let previous = before.filter(|_| self.previous).map(entry).transpose()?;
                Ok(Change::Put { entry: entry((meta, value))?, previous })
            }
            None => {
                let previous = before.map(entry).transpose()?;
                Ok(Change::Delete { key: key.clone(), revision: meta.modified, expired: meta.expired, previous })
            }
        }
    }
}
