//! The store behind a handle.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::details;
use kvdb_core::backend::{Batch, Bytes, Error, ErrorKind, Gate, Limits, NativeReply, NativeTxn, Outcome, Result};
use kvdb_mvcc::{Clock, Index, Meta, Stage, Store, Watchers};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{ReadOnlyTable, ReadableTable as _};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

use crate::config::RedbConfig;
use crate::error::Failure;
use crate::format::{FORMAT, Stored, value_of};
use crate::history::HistoryLimits;
use crate::request::{Effect, Queue, Reply, Response, WriterRequest, size, txn_size};
use crate::row_cache::RowCache;

/// A snapshot of the log after a commit. Readers load values from it on their own thread without locking. That takes 0.5 to
/// 1 us, compared with 11 to 22 us through a blocking thread pool.
pub(crate) type LogView = Arc<ReadOnlyTable<(u64, u32), &'static [u8]>>;

/// The state shared between readers and the writer thread.
///
/// `published` is the only lock, and only the writer thread takes it for writing. It publishes a commit in a brief critical
/// section after the data is on disk. Readers never read the file while holding the lock.
#[derive(derive_more::Debug)]
#[debug("FileStore({facts:?}, {:?})", published.read().index.mvcc)]
pub(crate) struct FileStore {
    published: RwLock<Published>,
    rows: RowCache,
    pub(crate) watchers: Arc<Watchers>,
    clock: Arc<dyn Clock>,
    pub(crate) queue: Queue,
    pub(crate) limits: Limits,
    list_life: Duration,
    pub(crate) facts: Facts,
    ended: watch::Sender<bool>,
}

/// The index and the view of the log that belongs to it.
pub(crate) struct Published {
    pub(crate) index: Index<Stored>,
    pub(crate) phase: Phase,
    /// The limits that a backup records.
    pub(crate) history_limits: HistoryLimits,
}

impl Published {
    /// Fails once the store has ended.
    pub(crate) fn view(&self) -> Result<&LogView> {
        match &self.phase {
            Phase::Open(view) => Ok(view),
            Phase::Failed(failure) => Err(failure.error()),
            Phase::Closed => Err(Gate::closed_error()),
        }
    }
}

pub(crate) enum Phase {
    Open(LogView),
    Failed(Failure),
    Closed,
}

/// Details for `info`.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub(crate) path: Option<String>,
    pub(crate) store: u128,
    pub(crate) epoch: u128,
}

impl Facts {
    pub(crate) fn details(&self) -> Vec<(&'static str, String)> {
        let always = [
            (details::STORE, format!("{:032x}", self.store)),
            ("epoch", self.epoch.to_string()),
            ("format", FORMAT.to_string()),
        ];
        self.path.clone().map(|path| (details::PATH, path)).into_iter().chain(always).collect()
    }
}

impl FileStore {
    pub(crate) fn new(
        config: &RedbConfig,
        clock: Arc<dyn Clock>,
        queue: Queue,
        facts: Facts,
        first: Published,
    ) -> Self {
        Self {
            watchers: Arc::clone(&first.index.watchers),
            published: RwLock::new(first),
            rows: RowCache::new(config.cached_rows),
            clock,
            queue,
            limits: config.limits(),
            list_life: config.list_life,
            facts,
            ended: watch::Sender::new(false),
        }
    }

    /// Waits for queue space, enqueues the batch, and waits for its outcome. If the future is dropped before the batch is
    /// queued, nothing is written. If it is dropped later, the whole batch still runs.
    pub(crate) async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let room = self.room_for(batch.ops.iter().map(size).sum()).await?;
        let batch = batch.clone();
        self.stage(Effect::of_batch(&batch), Some(room), move |stage| stage.commit(&batch)).await
    }

    pub(crate) async fn txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        let room = self.room_for(txn_size(txn)).await?;
        let txn = txn.clone();
        self.stage(Effect::of_txn(&txn), Some(room), move |stage| stage.txn(&txn)).await
    }

    /// Grants, renews or revokes a lease. This never waits for queue space.
    pub(crate) async fn change_lease<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Stage<'_, Stored>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.stage(Effect::OF_LEASE, None, change).await
    }

    /// Has the writer thread run `call` on the stage of its next group, and waits until that group is on disk.
    async fn stage<T: Send + 'static>(
        &self,
        effect: Effect,
        room: Option<OwnedSemaphorePermit>,
        call: impl FnOnce(&mut Stage<'_, Stored>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let request =
            |reply| WriterRequest::Stage(effect, Box::new(|stage| Response::new(reply, stage.and_then(call), room)));
        self.ask(request).await
    }

    async fn room_for(&self, bytes: usize) -> Result<OwnedSemaphorePermit> {
        self.queue.room_for(bytes).await.ok_or_else(|| self.lost(Failure::error))
    }

    pub(crate) async fn ask<T>(&self, request: impl FnOnce(Reply<T>) -> WriterRequest) -> Result<T> {
        let (reply, result) = oneshot::channel();
        if !self.queue.send(request(reply)) {
            return Err(self.lost(Failure::error));
        }
        // If the thread ends while it has the request, the request may have reached the disk.
        result.await.map_err(|_| self.lost(Failure::ambiguous))?
    }

    /// Returns the error for a request that got no result because the writer thread has ended.
    fn lost(&self, if_failed: fn(&Failure) -> Error) -> Error {
        match &self.shared().phase {
            Phase::Failed(failure) => if_failed(failure),
            Phase::Closed => Gate::closed_error(),
            Phase::Open(_) => Error::new(ErrorKind::Internal, "the writer thread is gone: open the file again"),
        }
    }

    /// Returns a function that makes the writer thread check the clock and the file. It does not keep the store alive.
    pub(crate) fn waker(self: &Arc<Self>) -> impl Fn() + Send + Sync + use<> {
        let store = Arc::downgrade(self);
        move || {
            if let Some(store) = store.upgrade() {
                store.queue.send(WriterRequest::Wake);
            }
        }
    }

    pub(crate) fn shared(&self) -> RwLockReadGuard<'_, Published> {
        self.published.read()
    }

    pub(crate) fn exclusive(&self) -> RwLockWriteGuard<'_, Published> {
        self.published.write()
    }

    /// Marks the store as closed or failed. Later calls and open feeds return that reason. Only the first reason is kept.
    pub(crate) fn end(&self, phase: Phase) {
        let mut published = self.exclusive();
        let old = match published.phase {
            Phase::Open(_) => {
                let index = std::mem::take(&mut published.index);
                Some((std::mem::replace(&mut published.phase, phase), index))
            }
            Phase::Failed(_) | Phase::Closed => None,
        };
        drop(published);
        // Freeing a large index takes time, so do it outside the lock.
        drop(old);
        self.queue.close();
        self.watchers.wake_all();
        self.ended.send_replace(true);
    }

    #[cfg(unix)]
    pub(crate) fn failure(&self) -> Option<Failure> {
        match &self.shared().phase {
            Phase::Failed(failure) => Some(failure.clone()),
            Phase::Open(_) | Phase::Closed => None,
        }
    }

    /// Waits until the store is closed or has failed.
    #[cfg(unix)]
    pub(crate) async fn ended(&self) {
        drop(self.ended.subscribe().wait_for(|ended| *ended).await);
    }
}

impl Store for FileStore {
    type Value = Stored;
    type View = LogView;

    fn read<R>(&self, query: impl FnOnce(&Index<Stored>, &LogView) -> R) -> Result<R> {
        let published = self.shared();
        Ok(query(&published.index, published.view()?))
    }

    fn load(&self, view: &LogView, meta: &Meta, _: Stored) -> Result<Bytes> {
        let at = (meta.modified.get(), meta.sub);
        if let Some(value) = self.rows.get(at) {
            return Ok(value);
        }
        let value = read_value(view, meta).map_err(|failure| failure.error())?;
        self.rows.keep(at, &value);
        Ok(value)
    }

    fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    fn list_life(&self) -> Duration {
        self.list_life
    }
}

/// Reads the value of a version from the log.
pub(crate) fn read_value(view: &LogView, meta: &Meta) -> Result<Bytes, Failure> {
    let at = (meta.modified.get(), meta.sub);
    match view.get(at)? {
        Some(row) => value_of(at, row.value()),
        None => {
            Err(Failure::corrupt(format!("row {}.{} of the log is missing: restore the file from a copy", at.0, at.1)))
        }
    }
}
