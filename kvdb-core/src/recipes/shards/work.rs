//! The work of one shard: its start, its drain, and its end at a loss.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use tokio::sync::{Semaphore, watch};
use tokio::task::coop::{consume_budget, unconstrained};

use super::{Failure, Shards};
use crate::backend::{Backoff, sleep};
use crate::types::Mutex;
use crate::{Fence, LockGuard};

/// What a member wants of one of its locks. It only moves forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Order {
    Keep,
    Drain,
    Drop,
}

/// Resolves when at least this order is given, or the member has given up the lock.
pub(super) async fn until(orders: &watch::Receiver<Order>, order: Order) {
    let _ = orders.clone().wait_for(|given| *given >= order).await;
}

/// Polls a future in turns with the others that share `turn`.
///
/// All work of a member shares the [budget](tokio::task::coop) of one task. Without turns, work that is always ready would
/// use up each new budget, and some other shards would never run.
pub(super) async fn in_turns<T>(turn: &Semaphore, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        let permit = unconstrained(turn.acquire()).await;
        consume_budget().await;
        if let Poll::Ready(output) = futures_util::poll!(&mut future) {
            return output;
        }
        drop(permit);
        futures_util::pending!();
    }
}

/// One partition that this member owns. It can fence a write: `.fenced_by(&shard)`.
#[derive(Clone, Debug)]
pub struct Shard {
    number: u32,
    fence: Fence,
    /// Weak, so that a clone in another task does not keep the lock.
    lock: Weak<LockGuard>,
    orders: watch::Receiver<Order>,
}

impl Shard {
    pub(super) fn new(number: u32, lock: &Arc<LockGuard>, orders: watch::Receiver<Order>) -> Self {
        Self { number, fence: lock.fence(), lock: Arc::downgrade(lock), orders }
    }

    /// Returns its number, from 0.
    #[must_use]
    pub const fn number(&self) -> u32 {
        self.number
    }

    /// Returns the fence of its lock, which also has the fencing token.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.fence.clone()
    }

    /// Returns the earliest moment at which another member can get the shard without a drain, see
    /// [`LockGuard::valid_until`]. `None` once the shard is lost or released.
    #[must_use]
    pub fn valid_until(&self) -> Option<Instant> {
        self.lock.upgrade()?.valid_until().filter(|_| *self.orders.borrow() != Order::Drop)
    }

    /// Resolves when the shard must move, or the member stops. The work then has the [drain time](Shards::drain) to return,
    /// and its fence stays valid meanwhile. At a loss the work is dropped, and this resolves only for clones in other tasks.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn leaving(&self) {
        until(&self.orders, Order::Drain).await;
    }

    /// Returns whether the shard must move, is lost or is released. It also shows a loss while the future of `run` is not
    /// polled, which [`leaving`](Self::leaving) does not.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.valid_until().is_none() || *self.orders.borrow() != Order::Keep
    }

    /// Runs the work until it has drained or the shard is lost.
    pub(super) async fn work<W, E>(&self, set: &Shards, lock: &LockGuard, work: &Mutex<impl FnMut(Self) -> W>)
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        let mut restarting = pin!(self.restart_until_leaving(set, work));
        // After a pause of the process, the work can wake before the task that reports the loss.
        let checked = poll_fn(|context| match self.valid_until() {
            Some(_) => restarting.as_mut().poll(context),
            None => Poll::Ready(()),
        });
        tokio::select! {
            biased;
            _ = lock.lost() => {}
            () = until(&self.orders, Order::Drop) => {}
            () = checked => {}
            // Busy work has used up the task's budget by now.
            () = unconstrained(self.leaving().then(|()| sleep(set.drain))) => {
                self.report(set, format!("the work was dropped at the end of the drain time of {:?}", set.drain).into());
            }
        }
    }

    async fn restart_until_leaving<W, E>(&self, set: &Shards, work: &Mutex<impl FnMut(Self) -> W>)
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        let mut backoff = Backoff::between(Duration::from_secs(1), Duration::from_secs(30));
        while !self.is_leaving() {
            let attempt = async {
                let running = (work.lock())(self.clone());
                running.await.map_err(Into::into)
            };
            let failure = match AssertUnwindSafe(attempt).catch_unwind().await {
                Ok(Ok(())) if self.is_leaving() => return,
                Ok(Ok(())) => "the work returned before `leaving()`".into(),
                Ok(Err(failure)) => failure,
                Err(panic) => {
                    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
                    format!("the work panicked: {}", text.unwrap_or("no message")).into()
                }
            };
            self.report(set, failure);
            tokio::select! {
                biased;
                () = self.leaving() => {}
                () = backoff.pause() => {}
            }
        }
    }

    fn report(&self, set: &Shards, failure: Failure) {
        tracing::warn!(set = set.name, shard = self.number, error = &*failure, "the work of a shard has failed");
        (set.on_failure)(self.number, failure);
    }
}

/// Allows `kv.put(..).fenced_by(&shard)`.
impl From<&Shard> for Fence {
    fn from(shard: &Shard) -> Self {
        shard.fence()
    }
}
