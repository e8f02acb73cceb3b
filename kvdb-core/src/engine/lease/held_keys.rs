//! Decides how long the holder of a lock or a job can trust its key, on stores that can lose writes (contract 8.18).
//!
//! Locks share leases and workers reuse them, so the store can lose a key while its older lease survives and
//! keep-alives still succeed. The backend starts a new *epoch* whenever it may have lost writes. In a new epoch, a
//! keep-alive only counts once the lease's keys have been reread.
//!
//! A holder that cannot reach the store learns of no epoch. So until its key is [durable](crate::backend::Recovery::durable_after),
//! it trusts each keep-alive for only one recovery delay. A key whose trust runs out is lost for good, even if its lease lives on.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::engine::deadline::{Deadline, later, later_than};
use crate::{Backend, Key, LeaseId, Read, Result, Revision};

/// The key of a lock's waiter, or the claim of a job. It is not checked on a store without a recovery delay.
#[derive(Debug, Default)]
pub struct HeldKey(Option<Arc<Checked>>);

/// The moment just before a key's write was sent.
#[derive(Clone, Copy, Debug)]
pub struct BeforeWrite {
    pub(crate) epoch: u64,
    at: Instant,
    /// The TTL of the key's lease.
    ttl: Duration,
}

#[derive(Debug)]
struct Checked {
    lease: LeaseId,
    key: Key,
    written: Revision,
    /// The last epoch in which the key was written or read.
    epoch: AtomicU64,
    /// `None` once the key can be trusted for as long as its lease. Never locked across an await.
    young: Mutex<Option<Young>>,
    lost: CancellationToken,
}

/// The limited trust in a key that a failover may still lose.
#[derive(Clone, Copy, Debug)]
struct Young {
    trusted_until: Instant,
    /// A keep-alive that is sent at this time or later lifts the limit.
    durable_at: Instant,
}

impl Checked {
    fn trusted_until(&self) -> Option<Instant> {
        self.young.lock().map(|young| young.trusted_until)
    }

    fn has_lapsed(&self) -> bool {
        self.trusted_until().is_some_and(|end| Instant::now() >= end)
    }

    /// Extends the trust by a keep-alive that was `sent` at this time and has succeeded.
    fn renew(&self, sent: Instant, delay: Duration) {
        let mut trust = self.young.lock();
        let Some(young) = trust.as_mut().filter(|young| Instant::now() < young.trusted_until) else { return };
        if sent >= young.durable_at {
            *trust = None;
        } else {
            young.trusted_until = young.trusted_until.max(later_than(sent, delay));
        }
    }
}

impl HeldKey {
    /// Returns the time until which the key can be trusted, if its lease is valid until `lease_end`.
    pub fn valid_until(&self, lease_end: Instant) -> Instant {
        self.0.as_ref().and_then(|checked| checked.trusted_until()).map_or(lease_end, |end| end.min(lease_end))
    }

    /// Returns whether the key is lost for lack of a renewal.
    pub fn has_lapsed(&self) -> bool {
        self.0.as_ref().is_some_and(|checked| checked.has_lapsed())
    }

    /// Returns whether the store has lost the key, or its trust has run out.
    pub fn is_lost(&self) -> bool {
        self.0.as_ref().is_some_and(|checked| checked.lost.is_cancelled() || checked.has_lapsed())
    }

    /// Resolves when the key is lost.
    pub async fn until_lost(&self) {
        let Some(checked) = &self.0 else { return std::future::pending().await };
        while let Some(end) = checked.trusted_until() {
            tokio::select! {
                biased;
                () = checked.lost.cancelled() => return,
                () = sleep_until(end) => {}
            }
            if checked.has_lapsed() {
                return;
            }
        }
        checked.lost.cancelled().await;
    }
}

/// Sends the keep-alives of a handle, and checks its held keys.
pub(crate) struct HeldKeys {
    backend: Arc<dyn Backend>,
    /// Never locked across an await.
    keys: Mutex<Vec<Weak<Checked>>>,
}

impl HeldKeys {
    pub(super) fn new(backend: Arc<dyn Backend>) -> Self {
        Self { backend, keys: Mutex::default() }
    }

    /// Returns how long a keep-alive of a lease with this TTL can be trusted.
    pub(crate) fn validity(&self, ttl: Duration) -> Duration {
        let ttl = ttl.saturating_sub(self.backend.extras().lease_lag.map_or_default(|store| store.lease_lag(ttl)));
        let recovery = self.backend.facts().recovery.filter(|recovery| recovery.durable_after.is_none());
        recovery.map_or(ttl, |recovery| ttl.min(recovery.delay))
    }

    /// Returns how long a keep-alive protects a new key, if it protects the key's lease for `validity`.
    pub(crate) fn first_validity(&self, validity: Duration) -> Duration {
        let delay = self.backend.facts().recovery.map(|recovery| recovery.delay).filter(|delay| !delay.is_zero());
        delay.map_or(validity, |delay| validity.min(delay))
    }

    /// Returns how long after a keep-alive the next one is due. There are at least three in each recovery delay, which keeps new
    /// keys trusted.
    pub(super) fn interval(&self, validity: Duration) -> Duration {
        self.first_validity(validity) / 3
    }

    /// Returns whether a lease has a key that is checked.
    pub(super) fn has_keys(&self, lease: &LeaseId) -> bool {
        self.keys.lock().iter().filter_map(Weak::upgrade).any(|key| key.lease == *lease)
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.backend.facts().recovery.map_or(0, |recovery| recovery.epoch)
    }

    /// Call this before a key is written, and pass the result to [`HeldKeys::add`].
    pub(crate) fn before_write(&self, ttl: Duration) -> BeforeWrite {
        BeforeWrite { epoch: self.epoch(), at: Instant::now(), ttl }
    }

    /// Tracks a newly written key until the result is dropped.
    ///
    /// If a new epoch has begun since the write, keep-alives may have succeeded without checking this key. In that case the
    /// key is read immediately, and counts as lost if the read fails.
    pub(crate) async fn add(
        &self,
        lease: &LeaseId,
        key: &Key,
        written: Revision,
        before: BeforeWrite,
        timeout: Duration,
    ) -> HeldKey {
        let Some(recovery) = self.backend.facts().recovery else { return HeldKey(None) };
        let mut checked = Checked {
            lease: lease.clone(),
            key: key.clone(),
            written,
            epoch: AtomicU64::new(before.epoch),
            young: Mutex::default(),
            lost: CancellationToken::new(),
        };
        let mut seen = before.at;
        if let Some(age) = recovery.durable_after.filter(|_| self.first_validity(before.ttl) < before.ttl) {
            // After a slow write, the trust could run out before the next keep-alive. A read proves as much as that write did.
            if seen.elapsed() > recovery.delay / 6 {
                seen = self.confirm(&checked, timeout).await.unwrap_or(seen);
            }
            let young = Young { trusted_until: later_than(seen, recovery.delay), durable_at: later(age) };
            checked.young = Mutex::new(Some(young));
        }
        let checked = Arc::new(checked);
        {
            let mut keys = self.keys.lock();
            if keys.len() == keys.capacity() {
                keys.retain(|key| key.strong_count() > 0);
            }
            keys.push(Arc::downgrade(&checked));
        }
        if checked.epoch.load(Ordering::Acquire) < self.epoch() && self.confirm(&checked, timeout).await.is_err() {
            checked.lost.cancel();
        }
        HeldKey(Some(checked))
    }

    /// Like [`Backend::keep_alive`]. On success, each of the lease's held keys is either present or marked as lost.
    pub(super) async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        let sent = Instant::now();
        let granted = self.backend.keep_alive(lease).await?;
        let Some(recovery) = self.backend.facts().recovery else { return Ok(granted) };
        let keys: Vec<_> =
            self.keys.lock().iter().filter_map(Weak::upgrade).filter(|key| key.lease == *lease).collect();
        let due = keys.iter().filter(|key| key.epoch.load(Ordering::Acquire) < recovery.epoch);
        try_join_all(due.map(|key| self.check(key, recovery.epoch))).await?;
        for key in &keys {
            key.renew(sent, recovery.delay);
        }
        Ok(granted)
    }

    /// Checks a key, with retries. Returns when the successful read was sent.
    async fn confirm(&self, checked: &Checked, timeout: Duration) -> Result<Instant> {
        let attempt = async || {
            let sent = Instant::now();
            self.check(checked, self.epoch()).await.map(|()| sent)
        };
        // Boxed, because it is large and seldom needed.
        Box::pin(Deadline::new(timeout).read(attempt)).await
    }

    async fn check(&self, checked: &Checked, epoch: u64) -> Result<()> {
        let found = self.backend.get(&checked.key, &Read::default()).await?.entry;
        // Compare revisions, because an earlier holder's key may have reappeared under the same name.
        if found.is_none_or(|entry| entry.modified != checked.written) {
            checked.lost.cancel();
        }
        checked.epoch.fetch_max(epoch, Ordering::AcqRel);
        Ok(())
    }
}
