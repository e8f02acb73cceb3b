//! Ownership of the lock or job under which work runs. The recipe holds an [`Ownership`], through which it sends each
//! [`Order`]. The work holds a [`Tenure`], through which it observes those orders and whether it is still the owner.

use std::sync::{Arc, Weak};
use std::time::Instant;

use futures_core::future::BoxFuture;
use futures_util::FutureExt as _;
use kvdb_core::{Fence, LockGuard};
use tokio::sync::watch;

use super::Failure;

/// A recipe's instruction to running work. It only advances, from `Keep` towards `Drop`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Order {
    Keep,
    Drain,
    Drop,
}

impl Order {
    pub(crate) fn give(self, to: &watch::Sender<Self>) {
        to.send_if_modified(|given| std::mem::replace(given, self.max(*given)) < self);
    }
}

/// Resolves when `order` or a later order has been given, or the ownership has ended.
pub(crate) async fn until(orders: &watch::Receiver<Order>, order: Order) {
    let _ = orders.clone().wait_for(|given| *given >= order).await;
}

/// A lock or a job.
pub(crate) trait Owned: Send + Sync + 'static {
    fn fence(&self) -> Fence;
    fn valid_until(&self) -> Option<Instant>;
    fn lost(&self) -> BoxFuture<'_, ()>;
    /// Reports the loss, unless that was done before.
    fn mark_lost(&self);
}

impl Owned for LockGuard {
    fn fence(&self) -> Fence {
        self.fence()
    }

    fn valid_until(&self) -> Option<Instant> {
        self.valid_until()
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        self.lost().map(drop).boxed()
    }

    fn mark_lost(&self) {
        self.mark_lost();
    }
}

/// The recipe's handle to a lock or a job.
pub(crate) struct Ownership<T> {
    pub(crate) owned: Arc<T>,
    pub(crate) order: watch::Sender<Order>,
}

impl<T: Owned> Ownership<T> {
    pub(crate) fn new(owned: T) -> Self {
        Self { owned: Arc::new(owned), order: watch::Sender::new(Order::Keep) }
    }

    pub(crate) fn tenure(&self) -> Tenure {
        Tenure { fence: self.owned.fence(), owned: Arc::<T>::downgrade(&self.owned), orders: self.order.subscribe() }
    }

    pub(super) fn drain(&self) {
        Order::Drain.give(&self.order);
    }

    pub(super) async fn lost(&self) {
        let orders = self.order.subscribe();
        tokio::select! {
            biased;
            () = self.owned.lost() => {}
            () = until(&orders, Order::Drop) => {}
        }
    }
}

impl Ownership<LockGuard> {
    /// Releases the lock. If the store does not reply, the release continues in the background.
    pub(crate) async fn release(self) {
        Order::Drop.give(&self.order);
        let _ = self.owned.release().await;
    }
}

/// The work's view of an [`Ownership`].
#[derive(Clone, Debug)]
pub(crate) struct Tenure {
    pub(crate) fence: Fence,
    /// Weak, so that a clone in another task does not keep the lock or the job alive.
    owned: Weak<dyn Owned>,
    orders: watch::Receiver<Order>,
}

impl Tenure {
    pub(crate) fn valid_until(&self) -> Option<Instant> {
        self.owned.upgrade()?.valid_until().filter(|_| *self.orders.borrow() != Order::Drop)
    }

    pub(crate) async fn leaving(&self) {
        until(&self.orders, Order::Drain).await;
    }

    pub(crate) async fn lost(&self) {
        until(&self.orders, Order::Drop).await;
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.valid_until().is_none() || *self.orders.borrow() != Order::Keep
    }

    /// Checks that long-running work did not return early. Fails unless the work has been asked to stop or ownership is lost.
    pub(crate) fn ensure_leaving(&self) -> Result<(), Failure> {
        if self.is_leaving() { Ok(()) } else { Err("the work returned before `leaving()`".into()) }
    }
}

/// Implements the methods that every work closure's argument has. The type must have a `tenure` field.
macro_rules! has_tenure {
    ($type:ty) => {
        impl $type {
            /// Returns a fence that protects your writes and carries the fencing token.
            #[must_use]
            pub fn fence(&self) -> kvdb_core::Fence {
                self.tenure.fence.clone()
            }

            /// Returns the earliest time at which another process could take over without waiting for a drain.
            ///
            /// Returns `None` once ownership has been lost or released. See
            /// [`LockGuard::valid_until`](kvdb_core::LockGuard::valid_until) for details.
            #[must_use]
            pub fn valid_until(&self) -> Option<std::time::Instant> {
                self.tenure.valid_until()
            }

            /// Resolves when a graceful shutdown begins, or when a shard must move to another member.
            ///
            /// Your work then has the drain time to return, during which its fence stays valid. If ownership is lost
            /// instead, the work is cancelled, so this future resolves only for clones that you passed to other tasks.
            ///
            /// # Cancel safety
            /// You can drop the future and call `leaving` again without missing the signal.
            pub async fn leaving(&self) {
                self.tenure.leaving().await;
            }

            /// Resolves when ownership has been lost or released.
            ///
            /// Your work is cancelled at that moment, so use this in a task or thread that the work has started.
            pub async fn lost(&self) {
                self.tenure.lost().await;
            }

            /// Returns whether ownership has been lost or released.
            #[must_use]
            pub fn is_lost(&self) -> bool {
                self.tenure.valid_until().is_none()
            }

            /// Returns whether your work should stop.
            ///
            /// Unlike [`leaving`](Self::leaving), this method detects lost ownership even while the recipe's future is
            /// not being polled.
            #[must_use]
            pub fn is_leaving(&self) -> bool {
                self.tenure.is_leaving()
            }
        }

        /// Allows `.fenced_by(&..)`.
        impl From<&$type> for kvdb_core::Fence {
            fn from(holder: &$type) -> Self {
                holder.fence()
            }
        }
    };
}
pub(crate) use has_tenure;
