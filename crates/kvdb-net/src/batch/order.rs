//! Orders the calls on each key. Groups are sent concurrently, so a call could otherwise overtake an earlier one.
//!
//! Each key with pending calls has a FIFO read-write lock. A call may run while it holds that lock, which is its *turn*.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::Either;
use futures_util::poll;
use kvdb_core::backend::Gate;
use kvdb_core::{Key, Result};
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, OwnedSemaphorePermit, RwLock, Semaphore};
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::Call;
use crate::lane::{Overdue, closed};

/// How many writes can have a turn at once. Further writes wait, so that their timeout is safe to retry (contract 10.3).
const WRITES: usize = 512;

#[derive(Debug)]
pub(super) struct Order {
    /// The keys with pending calls. No call is polled or dropped while the mutex is held.
    keys: Mutex<HashMap<Key, OpenCalls>>,
    writes: Arc<Semaphore>,
    overdue: Overdue,
}

#[derive(Debug, Default)]
struct OpenCalls {
    count: usize,
    /// Tokio grants this lock in FIFO order.
    lock: Arc<RwLock<()>>,
}

/// Keeps a call counted in `OpenCalls::count` until dropped.
struct Position {
    order: Arc<Order>,
    key: Key,
}

/// Permission for a call to run. Several reads of a key can hold a turn at the same time.
pub(super) struct Turn {
    _guard: Either<OwnedRwLockReadGuard<()>, OwnedRwLockWriteGuard<()>>,
    _permit: Option<OwnedSemaphorePermit>,
    _position: Position,
}

impl Default for Order {
    fn default() -> Self {
        Self { keys: Mutex::default(), writes: Arc::new(Semaphore::new(WRITES)), overdue: Overdue::default() }
    }
}

impl Order {
    /// Runs `work` after the earlier calls on `key`. The first poll fixes the order.
    pub(super) async fn run<T: Send + 'static, F: Future<Output = Result<T>> + Send>(
        self: &Arc<Self>,
        key: &Key,
        call: Call,
        work: impl FnOnce(Turn) -> F + Send + 'static,
    ) -> Result<T> {
        // Without `unconstrained`, a task that has used up its coop budget would not join the lock's queue on the first poll.
        let turn = unconstrained(Arc::clone(self).turn(key.clone(), call));
        let deadline = Gate::queue_deadline();
        let mut running = Box::pin(Gate::with_queue_deadline(deadline, async move { work(turn.await?).await }));
        if let Poll::Ready(result) = poll!(&mut running) {
            return result;
        }
        // The rest runs in a task, so that a caller that stops polling does not block later calls on the key.
        AbortOnDropHandle::new(tokio::spawn(running)).await.unwrap_or_else(|_| Err(closed(call)))
    }

    async fn turn(self: Arc<Self>, key: Key, call: Call) -> Result<Turn> {
        let lock = {
            let mut keys = self.keys.lock();
            let open = keys.entry(key.clone()).or_default();
            open.count += 1;
            Arc::clone(&open.lock)
        };
        let position = Position { order: Arc::clone(&self), key };
        // A read needs no deadline, because its timeout is always safe to retry.
        if call == Call::Read {
            return Ok(Turn { _guard: Either::Left(lock.read_owned().await), _permit: None, _position: position });
        }
        let turn = async {
            let guard = Either::Right(lock.write_owned().await);
            Turn { _guard: guard, _permit: Arc::clone(&self.writes).acquire_owned().await.ok(), _position: position }
        };
        self.in_time(turn).await
    }

    /// Waits for a write's turn until the call's queue deadline.
    async fn in_time(&self, turn: impl Future<Output = Turn>) -> Result<Turn> {
        let Some(deadline) = Gate::queue_deadline() else { return Ok(turn.await) };
        self.overdue.check(deadline)?;
        let mut turn = pin!(turn);
        if let Poll::Ready(turn) = poll!(&mut turn) {
            return Ok(turn);
        }
        match timeout_at(deadline, turn).await {
            Ok(turn) if Instant::now() < deadline => Ok(turn),
            _ => Err(self.overdue.note()),
        }
    }
}

impl Drop for Position {
    fn drop(&mut self) {
        let mut keys = self.order.keys.lock();
        let Some(open) = keys.get_mut(&self.key) else { return };
        open.count -= 1;
        if open.count == 0 {
            keys.remove(&self.key);
        }
    }
}
