//! Keeps a burst of writes in the client, so that a write that times out there is known to be unsent (contract 10.1).

use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt as _};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::decorator::Decorator;
use super::{Extras, Gate};
use crate::{Backend, Batch, NativeReply, NativeTxn, Outcome, Result, Retry};

#[derive(Debug)]
struct Paced {
    inner: Arc<dyn Backend>,
    /// The permits of writes that run in their callers' tasks. Nobody waits for one, because a caller may stop polling.
    inline: Semaphore,
    queue: Arc<Queue>,
}

/// The writes beyond the inline ones. Each runs in a task of its own.
#[derive(Debug)]
struct Queue {
    permits: Semaphore,
    /// When a write last ran out of time in the queue.
    overdue: Mutex<Option<Instant>>,
}

/// Applies [`Facts::writes_at_once`](super::Facts::writes_at_once).
pub(crate) fn paced(inner: Arc<dyn Backend>) -> Arc<dyn Backend> {
    let Some(writes) = inner.facts().writes_at_once else { return inner };
    let half = writes.div_ceil(2);
    let queue = Arc::new(Queue { permits: Semaphore::new(half), overdue: Mutex::default() });
    Arc::new(Paced { inner, inline: Semaphore::new(half), queue })
}

impl Paced {
    /// Refuses the retry of a write that has timed out in the queue, because no time would be left for its reply.
    fn check_time(&self) -> Result<()> {
        let overdue = *self.queue.overdue.lock();
        match overdue.is_some_and(|overdue| Gate::queue_deadline().is_some_and(|deadline| deadline <= overdue)) {
            true => Err(Gate::not_sent()),
            false => Ok(()),
        }
    }

    async fn in_turn<T: Send + 'static>(&self, write: BoxFuture<'static, Result<T>>) -> Result<T> {
        let queue = Arc::clone(&self.queue);
        let deadline = Gate::queue_deadline();
        let task = tokio::spawn(Gate::in_this_call(async move {
            let _permit = match deadline {
                Some(deadline) => timeout_at(deadline, queue.permits.acquire()).await,
                None => Ok(queue.permits.acquire().await),
            };
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                *queue.overdue.lock() = Some(Instant::now());
                return Err(Gate::not_sent());
            }
            write.await
        }));
        AbortOnDropHandle::new(task).await.unwrap_or_else(|_| Err(Gate::closed_error().with_retry(Retry::Ambiguous)))
    }
}

impl Decorator for Paced {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn extras(&self) -> Extras<'_> {
        self.inner.extras()
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        self.check_time()?;
        if let Ok(_permit) = self.inline.try_acquire() {
            return self.inner.commit(batch).await;
        }
        let store = Arc::clone(&self.inner);
        let batch = batch.clone();
        self.in_turn(async move { store.commit(&batch).await }.boxed()).await
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        self.check_time()?;
        if let Ok(_permit) = self.inline.try_acquire() {
            return self.inner.native_txn(txn).await;
        }
        let store = Arc::clone(&self.inner);
        let txn = txn.clone();
        self.in_turn(async move { store.native_txn(&txn).await }.boxed()).await
    }
}
