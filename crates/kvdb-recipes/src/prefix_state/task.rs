//! The task behind a watch of a directory. It decodes the changes and applies whole transactions.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use futures_util::FutureExt;
use kvdb_core::backend::Gate;
use kvdb_core::for_recipes::{Follow, Keys, Step};
use kvdb_core::internal::panic_text;
use kvdb_core::{Capabilities, Error, ErrorKind, Event, Handle, KvPair, Kvdb, Result, Revision};

use super::Published;
use super::records::{Change, Record, Records};

/// Once this many changes are pending, they are applied even if more are ready. A transaction's changes are ready at
/// the same time, and are always applied together.
const MOST_PENDING: usize = 1024;

type Decode<K, V> = Box<dyn Fn(&KvPair) -> Record<K, V> + Send>;

/// The task's state. Dropping it ends the reader's stream, even if the task is dropped with its runtime.
pub(super) struct Publisher<K, V> {
    published: Arc<Published<K, V>>,
    decode: Decode<K, V>,
    /// Whether the store lacks `ORDERED_UPDATES`, and so sends its events in groups.
    is_grouped: bool,
    /// Collects the records while the watch delivers the current state. They then replace all old records.
    fresh: Option<Records<K, V>>,
    /// Changes that were received but not applied yet.
    changes: Vec<Change<K, V>>,
    reached: Revision,
    error: Option<Error>,
}

impl<K, V> Drop for Publisher<K, V> {
    fn drop(&mut self) {
        self.published.stage.lock().ended = Some(self.error.take().unwrap_or_else(Gate::closed_error));
        self.published.updates.send_modify(|count| *count += 1);
    }
}

impl<K: Ord + Clone, V: Clone> Publisher<K, V> {
    pub(super) fn new(kv: &Handle, published: Arc<Published<K, V>>, decode: Decode<K, V>) -> Self {
        let is_grouped = !kv.capabilities().contains(Capabilities::ORDERED_UPDATES);
        let fresh = Some(Records::default());
        Self { published, decode, is_grouped, fresh, changes: Vec::new(), reached: Revision::ZERO, error: None }
    }

    pub(super) async fn run(mut self, kv: Handle, keys: Keys) {
        let Err(error) = self.follow(&mut Follow::new(&kv, keys)).await;
        self.error = Some(error);
    }

    async fn follow(&mut self, follow: &mut Follow) -> Result<!> {
        loop {
            let step = match follow.next().now_or_never() {
                // Do not apply anything yet: a group of events ends with `Progress`, and the current state with `Synced`.
                None if self.is_grouped || self.fresh.is_some() => follow.next().await?,
                None => {
                    self.apply();
                    follow.next().await?
                }
                Some(step) => step?,
            };
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.take(step))) {
                let message = format!("`decode` panicked: {}", panic_text(&*panic));
                return Err(Error::new(ErrorKind::Internal, message));
            }
        }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Begin => {
                // The old records stay until the new state is complete.
                self.changes.clear();
                // If the store has been replaced, its revisions may be lower than before.
                self.reached = Revision::ZERO;
                self.fresh = Some(Records::default());
            }
            Step::Event(Event::Put(pair)) => {
                let record = Some((self.decode)(&pair));
                self.change(Change { key: pair.key, revision: pair.modified_index, record });
            }
            Step::Event(Event::Delete(pair) | Event::Expire(pair)) => {
                self.change(Change { key: pair.key, revision: pair.modified_index, record: None });
            }
            Step::Event(Event::Synced(revision)) => {
                if let Some(mut fresh) = self.fresh.take() {
                    fresh.reach(revision);
                    fresh.build();
                    let mut stage = self.published.stage.lock();
                    stage.resynced |= *self.published.updates.borrow() > 0;
                    stage.records = fresh;
                    self.published.updates.send_modify(|count| *count += 1);
                }
            }
            Step::Event(Event::Progress(revision) | Event::Resynced { revision, .. }) => {
                self.reached = self.reached.max(revision);
                self.apply();
            }
            Step::Event(_) => {}
        }
    }

    fn change(&mut self, change: Change<K, V>) {
        if let Some(fresh) = &mut self.fresh {
            fresh.replace(change);
            return;
        }
        let is_new_revision = self.changes.last().is_some_and(|last| last.revision != change.revision);
        if !self.is_grouped && is_new_revision && self.changes.len() >= MOST_PENDING {
            self.apply();
        }
        self.changes.push(change);
    }

    /// Applies the changes, so that the reader can see them.
    fn apply(&mut self) {
        if self.fresh.is_some() {
            return;
        }
        let mut stage = self.published.stage.lock();
        stage.records.reach(self.reached);
        if self.changes.is_empty() {
            return;
        }
        self.changes.drain(..).for_each(|change| stage.records.apply(change));
        self.published.updates.send_modify(|count| *count += 1);
    }
}
