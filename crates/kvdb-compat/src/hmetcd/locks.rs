use std::mem::DropGuard;
use std::time::Duration;

use futures_util::future::try_join_all;
use kvdb::prelude::*;
use kvdb::{ErrorKind, LockLayout, Operation};
use tokio::time::Instant;

use super::Kvi;
use super::kvi::Inner;

/// The state of a handle's lock.
#[derive(Debug, Default)]
pub(super) enum DistLock {
    #[default]
    Free,
    /// A call of this handle waits for it.
    Waiting,
    /// The lock in each of its layouts.
    Held(Vec<LockGuard>),
}

impl Kvi {
    /// Takes the lock. All programs with the same store, domain and lock name share it. Waits without a limit.
    ///
    /// Once the call has joined the lock's queue, it also waits through outages. To give up, use [`Kvi::dist_timed_lock`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # let kv = kvdb_compat::hmetcd::open("mem:lock", "").await?;
    /// kv.dist_lock().await?;
    /// kv.dist_unlock().await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns `LockHeld` if this handle already holds or is waiting for the lock, or the store's error if waiting
    /// fails. If [`Kvi::over`] takes the lock in two layouts, returns `LockLost` when it loses the first while waiting for
    /// the second, for example in an outage.
    ///
    /// # Cancel safety
    /// If the future is dropped, it leaves the queue.
    pub async fn dist_lock(&self) -> Result<()> {
        self.take(Duration::MAX).await
    }

    /// Takes the lock. Waits at most `tosec` seconds; 0 tries once. There is no limit to how long it can be held.
    /// If the store does not answer, the call can take longer, because its requests have the handle's `timeout`.
    ///
    /// # Errors
    /// Returns `LockTimeout` if the lock isn't acquired in time. Otherwise fails like [`Kvi::dist_lock`].
    ///
    /// # Cancel safety
    /// If the future is dropped, it leaves the queue.
    pub async fn dist_timed_lock(&self, tosec: u64) -> Result<()> {
        self.take(Duration::from_secs(tosec)).await
    }

    /// Releases the lock. It is Ok if this handle does not hold it.
    ///
    /// # Errors
    /// Fails if the store is unreachable. The lock is then released in the background once the store is back, or
    /// expires after its TTL.
    ///
    /// # Cancel safety
    /// After the first poll the lock is released, even if the future is dropped.
    pub async fn dist_unlock(&self) -> Result<()> {
        let held = self.inner.exchange(|state| matches!(state, DistLock::Held(_)), DistLock::Free);
        match held {
            Some(DistLock::Held(guards)) => try_join_all(guards.iter().map(LockGuard::release)).await.map(drop),
            _ => Ok(()),
        }
    }

    async fn take(&self, wait: Duration) -> Result<()> {
        let name = &self.inner.settings.lock_name;
        // A lock that was lost can be taken again.
        let free = |state: &DistLock| match state {
            DistLock::Free => true,
            DistLock::Waiting => false,
            DistLock::Held(guards) => !guards.iter().all(LockGuard::is_held),
        };
        if self.inner.exchange(free, DistLock::Waiting).is_none() {
            let message = "this handle holds the lock or waits for it already; unlock it first";
            return Err(Error::new(ErrorKind::LockHeld, message).with_operation(Operation::Lock).with_key(name));
        }
        // If this call stops waiting without the lock, the handle must be able to try again.
        let _waiting = DropGuard::new(&self.inner, |inner| {
            inner.exchange(|state| matches!(state, DistLock::Waiting), DistLock::Free);
        });
        let kv = &self.inner.kv;
        // The Go package uses etcd's `concurrency` lock. Released versions of `Kvi::over` take that lock regardless of
        // the handle's layout, while `open` uses the configured layout. To exclude both, we must take both locks.
        let needs_etcd = !self.inner.settings.has_lock_layout && kv.capabilities().contains(Capabilities::ETCD_LOCKS);
        let needs_own =
            !needs_etcd || kv.engine().chosen_lock_layout().is_some_and(|layout| layout != LockLayout::Etcd);
        let began = Instant::now();
        let mut guards = Vec::new();
        let mut left = wait;
        if needs_etcd {
            guards.push(kv.lock(name).wait(wait).layout(LockLayout::Etcd).await?);
            left = wait.saturating_sub(began.elapsed());
        }
        if needs_own {
            // The second wait can outlast an outage that ends the first lock. After a close, that wait returns `Closed`.
            let loss = async {
                let error = guards.first()?.lost().await;
                (!kv.engine().is_closed()).then_some(error)
            };
            let own = tokio::select! {
                biased;
                own = kv.lock(name).wait(left) => own?,
                Some(error) = loss => return Err(error),
            };
            if !guards.iter().all(LockGuard::is_held) {
                let message = "the lock was lost in one layout during the wait for the other; try again";
                return Err(Error::new(ErrorKind::LockLost, message).with_operation(Operation::Lock).with_key(name));
            }
            guards.push(own);
        }
        self.inner.exchange(|_| true, DistLock::Held(guards));
        Ok(())
    }
}

impl Inner {
    /// Changes the state to `next` if `from` returns true. Returns the state before.
    fn exchange(&self, from: impl FnOnce(&DistLock) -> bool, next: DistLock) -> Option<DistLock> {
        let mut state = self.lock.lock();
        from(&state).then(|| std::mem::replace(&mut *state, next))
    }
}
