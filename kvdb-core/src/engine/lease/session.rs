//! Lease sessions: leases that are kept alive in the background, because locks are attached to them.
//!
//! All locks with the same TTL share a session. A lock in another program's layout gets a dedicated one. See
//! [`crate::engine::lock`].

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::Leases;
use super::held_keys::{HeldKey, HeldKeys};
use super::strays::LeaseKeys;
use crate::engine::core::closed_error;
use crate::engine::deadline::{Deadline, later, later_than};
use crate::engine::slot::{Slot, unattended};
use crate::{Error, ErrorKind, Key, LeaseId, Result};

/// After this many cancel keys, new locks get a new lease. Stores limit the keys per lease, and cancel keys last as
/// long as their lease, which a single long-lived holder can keep alive.
const MAX_CANCEL_KEYS: usize = 256;

/// A lease that is kept alive.
///
/// The lease counts as lost when the store reports it gone, or one TTL after the last successful keep-alive was *sent*,
/// because by then the store may have given the lock to another waiter.
pub(crate) struct LeaseSession {
    pub(crate) lease: LeaseId,
    /// How long a keep-alive protects the locks: the TTL, or the lock delay or recovery delay if that is shorter.
    ttl: Duration,
    /// Whether the lease has a lock delay, in which case its waiters write reservations.
    pub(crate) has_delay: bool,
    /// Whether the session belongs to a single lock.
    pub(crate) is_dedicated: bool,
    expires: Mutex<Instant>,
    lost: CancellationToken,
    /// Whether the lease was lost before its deadline, which means that it was revoked or the store has lost it.
    ended_early: AtomicBool,
    users: AtomicUsize,
    cancel_keys: AtomicUsize,
    keys: Arc<LeaseKeys>,
}

/// A handle's sessions, indexed by TTL and number. Number 0 is the shared session, 1 is the shared session with a lock
/// delay, and all others are dedicated or retired. A retired session keeps its locks but gets no new ones.
///
/// The map is never locked across an await. A slot stays locked during its grant, so that concurrent locks share one grant.
#[derive(Default)]
pub(super) struct Sessions(Mutex<BTreeMap<(Duration, u64), SessionSlot>>);

type SessionSlot = Arc<Slot<Option<Arc<LeaseSession>>>>;

/// One lock's reference to a session. A session ends once it has been unused for a whole TTL.
pub(crate) struct SessionUse {
    session: Arc<LeaseSession>,
    released: AtomicBool,
    /// The key of the lock's waiter on a shared session.
    key: Option<Key>,
    pub(crate) held_key: HeldKey,
}

impl SessionUse {
    /// Begins to use the session in a slot, if it is alive. The slot must be locked.
    fn of(session: Option<&Arc<LeaseSession>>) -> Option<Self> {
        let session = session.filter(|session| session.is_alive())?;
        session.users.fetch_add(1, Ordering::AcqRel);
        Some(Self::counted(Arc::clone(session)))
    }

    /// Wraps a session whose `users` count the caller has already incremented.
    fn counted(session: Arc<LeaseSession>) -> Self {
        Self { session, released: AtomicBool::new(false), key: None, held_key: HeldKey::default() }
    }

    /// Protects a waiter's key from being deleted as a stray, until the use ends. Call this before the key is written.
    pub(crate) fn with_key(mut self, key: &Key) -> Self {
        self.session.keys.attach(key.clone());
        self.key = Some(key.clone());
        self
    }

    /// Returns the earliest moment at which the lease can expire or another waiter can take the key's place.
    pub(crate) fn valid_until(&self) -> Instant {
        self.held_key.valid_until(self.session.valid_until())
    }

    /// Returns whether the lease or the waiter's key has run out for lack of a renewal.
    pub(crate) fn has_lapsed(&self) -> bool {
        self.session.has_lapsed() || self.held_key.has_lapsed()
    }

    /// Returns whether neither the lease nor the waiter's key is known to be lost.
    pub(crate) fn is_alive(&self) -> bool {
        self.session.is_alive() && !self.held_key.is_lost()
    }

    /// Resolves when the lease is lost, or the waiter's key is.
    pub(crate) async fn until_lost(&self) {
        tokio::select! {
            biased;
            () = self.session.until_lost() => {}
            () = self.held_key.until_lost() => {}
        }
    }

    /// Ends the use; a second call does nothing.
    pub(crate) fn release(&self) {
        if !self.released.swap(true, Ordering::AcqRel) {
            self.session.users.fetch_sub(1, Ordering::AcqRel);
            if let Some(key) = &self.key {
                self.session.keys.detach(key);
            }
        }
    }
}

impl Drop for SessionUse {
    fn drop(&mut self) {
        self.release();
    }
}

impl Deref for SessionUse {
    type Target = LeaseSession;

    fn deref(&self) -> &LeaseSession {
        &self.session
    }
}

impl LeaseSession {
    /// The earliest moment at which the lease can expire.
    pub(crate) fn valid_until(&self) -> Instant {
        *self.expires.lock()
    }

    pub(crate) fn is_alive(&self) -> bool {
        !self.lost.is_cancelled() && Instant::now() < self.valid_until()
    }

    /// Returns whether the lease has run out for lack of a renewal.
    pub(crate) fn has_lapsed(&self) -> bool {
        Instant::now() >= self.valid_until() && !self.ended_early.load(Ordering::Acquire)
    }

    /// Resolves when the lease is lost.
    pub(crate) async fn until_lost(&self) {
        self.lost.cancelled().await;
    }

    /// Protects a cancel key from being deleted as a stray, until the lease ends.
    pub(crate) fn keep_cancel_key(&self, key: Key) {
        self.cancel_keys.fetch_add(1, Ordering::Relaxed);
        self.keys.attach(key);
    }

    /// Marks the lease as lost, and ends its keep-alives.
    pub(crate) fn lose(&self) {
        self.ended_early.fetch_or(self.is_alive(), Ordering::AcqRel);
        self.lost.cancel();
    }

    /// Sends a keep-alive in each `interval` until the lease is lost or nobody has used it for a whole TTL.
    async fn keep_alive(self: Arc<Self>, interval: Duration, leases: Weak<Leases>, slot: SessionSlot) {
        let mut idle_since = None;
        loop {
            tokio::select! {
                biased;
                () = self.until_lost() => break,
                () = until_due(self.ttl, interval, self.valid_until()) => {}
            }
            let Some(leases) = leases.upgrade().filter(|leases| !leases.core.is_closed()) else { return };
            if self.users.load(Ordering::Acquire) > 0 {
                idle_since = None;
            } else if idle_since.get_or_insert_with(Instant::now).elapsed() >= self.ttl {
                let mut slot = slot.value.lock().await;
                if self.users.load(Ordering::Acquire) == 0 {
                    slot.take_if(|session| Arc::ptr_eq(session, &self));
                    self.lose();
                    leases.cleanup.revoke(self.lease.clone());
                    return;
                }
            }
            let held_keys = Arc::clone(&leases.held_keys);
            // The handle may be dropped during the keep-alive.
            drop(leases);
            match renew(&held_keys, &self.lease, self.ttl, self.valid_until()).await {
                Some(expires) => *self.expires.lock() = expires,
                None => {
                    self.lose();
                    break;
                }
            }
        }
        slot.value.lock().await.take_if(|session| Arc::ptr_eq(session, &self));
    }
}

/// Waits until the next keep-alive is due, one `interval` after the last was sent. After a slow reply, it may already be due.
pub(super) async fn until_due(ttl: Duration, interval: Duration, expires: Instant) {
    sleep(expires.saturating_duration_since(Instant::now()).saturating_sub(ttl.saturating_sub(interval))).await;
}

/// Sends keep-alives until one succeeds, and returns the new expiry time: one TTL after that keep-alive was sent.
/// Returns `None` if the lease is lost or `expires` has passed.
///
/// If a reply is late, the connection may be stalled, so another keep-alive is sent. Earlier requests are not
/// cancelled, because the store may just be slow.
pub(super) async fn renew(keys: &HeldKeys, lease: &LeaseId, ttl: Duration, expires: Instant) -> Option<Instant> {
    // Leave time for several attempts, even if the holder stops early (`LockGuard::valid_until`).
    let interval = keys.interval(ttl);
    let late = (interval / 2).max(Duration::from_secs(1)).min(interval);
    let mut attempts = FuturesUnordered::new();
    let mut next = Instant::now();
    loop {
        let now = Instant::now();
        if now >= expires {
            return None;
        }
        if now >= next {
            attempts
                .push(keys.keep_alive(lease).map(move |reply| reply.map(|granted| later_than(now, granted.min(ttl)))));
            next = later_than(now, late);
        }
        let reply = tokio::select! {
            biased;
            Some(reply) = attempts.next() => reply,
            () = sleep_until(next.min(expires)) => continue,
        };
        match reply.as_ref().map_err(Error::kind) {
            Ok(expires) => return Some(*expires),
            Err(ErrorKind::LeaseNotFound | ErrorKind::StoreGone | ErrorKind::Closed) => return None,
            // Retry at a fixed interval instead of backing off, to fit enough attempts in before the lease expires.
            Err(_) => next = next.min(later(keys.first_validity(ttl) / 20)),
        }
    }
}

impl Sessions {
    fn slot(&self, ttl: Duration, number: u64) -> SessionSlot {
        let mut slots = self.0.lock();
        // Remove empty slots that nothing else references, because their TTLs are no longer in use.
        slots.retain(|_, slot| {
            Arc::strong_count(slot) > 1 || slot.value.try_lock().is_ok_and(|session| session.is_some())
        });
        let cancel_keys =
            |slot: &SessionSlot| Some(slot.value.try_lock().ok()?.as_ref()?.cancel_keys.load(Ordering::Relaxed));
        if slots.get(&(ttl, number)).and_then(cancel_keys) >= Some(MAX_CANCEL_KEYS)
            && let Some(unused) = (2..=u64::MAX).find(|unused| !slots.contains_key(&(ttl, *unused)))
            && let Some(retired) = slots.remove(&(ttl, number))
        {
            slots.insert((ttl, unused), retired);
        }
        Arc::clone(slots.entry((ttl, number)).or_default())
    }

    /// Marks the session of a lease as lost, because the user has revoked the lease.
    pub(super) async fn lose(&self, lease: &LeaseId) {
        let slots: Vec<SessionSlot> = self.0.lock().values().cloned().collect();
        for slot in slots {
            if let Some(session) = slot.value.lock().await.as_ref().filter(|session| session.lease == *lease) {
                session.lose();
            }
        }
    }

    /// Removes all sessions and returns their leases, when the handle shuts down.
    pub(super) fn drain(&self) -> Vec<LeaseId> {
        let slots = std::mem::take(&mut *self.0.lock());
        slots.into_values().filter_map(|slot| Some(slot.value.try_lock().ok()?.take()?.lease.clone())).collect()
    }
}

impl Leases {
    /// Returns the shared session for this TTL, granting a lease if necessary. `delay` is the maximum lock delay, if
    /// the lease needs one.
    pub(crate) async fn session(
        self: &Arc<Self>,
        ttl: Duration,
        delay: Option<Duration>,
        deadline: &mut Deadline,
    ) -> Result<SessionUse> {
        let slot = self.sessions.slot(ttl, u64::from(delay.is_some()));
        self.core.ensure_open()?;
        if let Some(session) = slot.value.try_lock().ok().and_then(|place| SessionUse::of(place.as_ref())) {
            return Ok(session);
        }
        let leases = Arc::clone(self);
        let mut deadline = deadline.copied();
        let granting = async move { leases.session_in(slot, false, ttl, delay, &mut deadline).await };
        unattended(&self.core.runtime, granting).await
    }

    pub(crate) async fn dedicated_session(
        self: &Arc<Self>,
        ttl: Duration,
        delay: Option<Duration>,
        deadline: &mut Deadline,
    ) -> Result<SessionUse> {
        self.session_in(self.sessions.slot(ttl, self.core.random.within(2..=u64::MAX)), true, ttl, delay, deadline)
            .await
    }

    async fn session_in(
        self: &Arc<Self>,
        slot: SessionSlot,
        is_dedicated: bool,
        ttl: Duration,
        delay: Option<Duration>,
        deadline: &mut Deadline,
    ) -> Result<SessionUse> {
        let mut place = slot.enter(deadline).await?;
        self.core.ensure_open()?;
        if let Some(session) = SessionUse::of(place.as_ref()) {
            return Ok(session);
        }
        let grant = || {
            let attempt = match self.core.backend.extras().lock_delay.filter(|_| delay.is_some()) {
                Some(store) => self.core.outages.call(store.grant_with_delay(ttl)).boxed(),
                None => self.core.backend.grant(ttl),
            };
            attempt.inspect(|result| slot.note(result))
        };
        let (lease, granted, sent) =
            self.grant_by(ttl, deadline, grant).await.map_err(|error| slot.explain(error, deadline))?;
        let granted = self.held_keys.validity(delay.map_or(granted, |longest| granted.min(longest)));
        let sent = self.renew_if_due(&lease, granted, sent, deadline).await;
        let keys = LeaseKeys::new(lease.clone(), Key::from(self.core.domain.all_locks()), delay.is_some());
        let sweep = Arc::clone(&keys).sweep(Arc::downgrade(&self.core), granted);
        let session = Arc::new(LeaseSession {
            lease,
            ttl: granted,
            has_delay: delay.is_some(),
            is_dedicated,
            expires: Mutex::new(later_than(sent, granted)),
            lost: CancellationToken::new(),
            ended_early: AtomicBool::new(false),
            users: AtomicUsize::new(1),
            cancel_keys: AtomicUsize::new(0),
            keys,
        });
        let keep_alive =
            Arc::clone(&session).keep_alive(self.held_keys.interval(granted), Arc::downgrade(self), Arc::clone(&slot));
        self.core.runtime.spawn(async {
            tokio::select! {
                biased;
                () = keep_alive => {}
                () = sweep.then(|()| std::future::pending()) => {}
            }
        });
        *place = Some(Arc::clone(&session));
        drop(place);
        let session = SessionUse::counted(session);
        if self.core.is_closed() {
            // `close` skips locked slots, so revoke the lease here.
            let _ = deadline.write(|| self.core.backend.revoke(&session.lease)).await;
            return Err(closed_error());
        }
        Ok(session)
    }
}
