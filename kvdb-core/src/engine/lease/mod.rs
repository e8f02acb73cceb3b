//! Manages leases for users, for writes with a TTL, and for lock sessions.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::core::{Core, closed_error};
use super::deadline::{Deadline, later};
use crate::{CallOptions, Capabilities, Error, ErrorKind, Key, Lease, LeaseId, LeaseInfo, Limits, Result, key_text};

mod cleanup;
mod held_keys;
mod replaced;
mod reservations;
mod session;
mod strays;
mod ttl;

use cleanup::Cleanup;
use held_keys::HeldKeys;
pub use held_keys::{BeforeWrite, HeldKey};
use replaced::TtlLeases;
use reservations::Reservations;
pub(crate) use session::{LeaseSession, SessionUse};
use session::{Sessions, renew, until_due};
pub(crate) use strays::delete_stray;

/// How long a call tries to delete a lost lock's key and reservation. The store is often unreachable after a loss.
pub(crate) const AFTER_LOSS: Duration = Duration::from_secs(1);

/// The leases of a handle.
pub(crate) struct Leases {
    pub(crate) core: Arc<Core>,
    pub(crate) cleanup: Cleanup,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) held_keys: Arc<HeldKeys>,
    sessions: Sessions,
    granted: Granted,
    ttl_leases: TtlLeases,
}

/// The leases that were granted to users and may not have expired yet. `close` revokes them. The lock is
/// never held across an await.
#[derive(Debug, Default)]
struct Granted(Mutex<HashMap<LeaseId, Lifetime>>);

#[derive(Clone, Copy, Debug)]
struct Lifetime {
    /// When the successful grant was sent.
    sent: Instant,
    /// When the lease has certainly expired.
    until: Instant,
}

impl Granted {
    /// Notes that a lease lives for at most this long from now on.
    fn note(&self, lease: LeaseId, ttl: Duration, sent: Instant) {
        let mut granted = self.0.lock();
        // Purge expired leases before the map grows, which bounds it to twice the number of live leases.
        if granted.len() == granted.capacity() {
            let now = Instant::now();
            granted.retain(|_, lifetime| lifetime.until > now);
        }
        // Double the TTL, because the store may expire a lease up to one TTL later than our clock suggests.
        granted.insert(lease, Lifetime { sent, until: later(ttl.saturating_mul(2)) });
    }

    fn sent(&self, lease: &LeaseId) -> Option<Instant> {
        self.0.lock().get(lease).map(|lifetime| lifetime.sent)
    }

    fn remove(&self, lease: &LeaseId) {
        self.0.lock().remove(lease);
    }

    fn drain(&self) -> Vec<LeaseId> {
        let mut leases: Vec<LeaseId> = self.0.lock().drain().map(|(lease, _)| lease).collect();
        leases.sort();
        leases
    }
}

impl Leases {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        let reservations = Arc::default();
        let cleanup = Cleanup::start(&core.runtime, Arc::clone(&core.backend), Arc::clone(&reservations));
        Self {
            held_keys: Arc::new(HeldKeys::new(Arc::clone(&core.backend))),
            core,
            cleanup,
            reservations,
            sessions: Sessions::default(),
            granted: Granted::default(),
            ttl_leases: TtlLeases::default(),
        }
    }

    pub(crate) async fn lease_grant(&self, ttl: Duration, options: CallOptions) -> Result<Lease> {
        self.core.require(Capabilities::LEASES)?;
        self.check_ttl(ttl)?;
        let mut deadline = self.core.deadline(options.timeout);
        let (id, granted, sent) = self.grant(ttl, &mut deadline).await?;
        let sent = self.renew_if_due(&id, self.held_keys.validity(granted), sent, &mut deadline).await;
        self.granted.note(id.clone(), granted, sent);
        if self.core.is_closed() {
            // `close` may have run before the lease was recorded.
            self.cleanup.revoke(id);
            return Err(closed_error());
        }
        Ok(Lease::new(id, granted))
    }

    pub(crate) async fn lease_keep_alive(&self, lease: &LeaseId, options: CallOptions) -> Result<Duration> {
        self.core.require(Capabilities::LEASES)?;
        // A second keep-alive is harmless, so one with an unknown outcome is retried like a read.
        let ttl = self.core.deadline(options.timeout).read(|| self.core.backend.keep_alive(lease)).await?;
        if let Some(sent) = self.granted.sent(lease) {
            self.granted.note(lease.clone(), ttl, sent);
        }
        Ok(ttl)
    }

    pub(crate) async fn lease_revoke(&self, lease: &LeaseId, options: CallOptions) -> Result<()> {
        self.core.require(Capabilities::LEASES)?;
        let mut deadline = self.core.deadline(options.timeout);
        deadline.write(|| self.core.backend.revoke(lease)).await?;
        self.granted.remove(lease);
        // A session that is being granted at this moment has another lease, so a timeout here loses nothing.
        if deadline.one(self.sessions.lose(lease).map(Ok)).await.is_ok() {
            // Any reservation that we fail to delete stops blocking when its lock delay ends.
            let _ = deadline.harmless(|| self.reservations.delete_all(&*self.core.backend, lease)).await;
        }
        Ok(())
    }

    pub(crate) async fn lease_info(&self, lease: &LeaseId, options: CallOptions) -> Result<LeaseInfo> {
        if options.asks_for_expiry {
            return self.core.lease_expiry(lease, options).await;
        }
        self.core.require(Capabilities::LEASE_INFO)?;
        let mut info = self.core.deadline(options.timeout).read(|| self.core.backend.lease_info(lease)).await?;
        let visible = |key: &String| {
            let key = Key::new(key_text::to_bytes(key).ok()?.into_owned());
            self.core.domain.relative(&key).map(Cow::into_owned)
        };
        info.keys = info.keys.iter().filter_map(visible).collect();
        Ok(info)
    }

    /// Grants a lease with the requested TTL, allowing for rounding. If the store grants a different TTL, the lease is
    /// revoked (contract 6.2). Also returns when the successful attempt was sent, which is the earliest start of the
    /// TTL.
    async fn grant(&self, ttl: Duration, deadline: &mut Deadline) -> Result<(LeaseId, Duration, Instant)> {
        self.grant_by(ttl, deadline, || self.core.backend.grant(ttl)).await
    }

    async fn grant_by<F: Future<Output = Result<(LeaseId, Duration)>>>(
        &self,
        ttl: Duration,
        deadline: &mut Deadline,
        grant: impl Fn() -> F,
    ) -> Result<(LeaseId, Duration, Instant)> {
        let mut sent = Instant::now();
        let attempt = || {
            sent = Instant::now();
            grant()
        };
        // Retrying is safe: if a reply is lost, its lease is never used and expires.
        let (lease, granted) = deadline.harmless(attempt).await?;
        let limits = self.core.backend.limits();
        if granted < ttl || granted >= ttl.saturating_add(limits.ttl_granularity.max(Duration::from_nanos(1))) {
            self.cleanup.revoke(lease);
            return Err(out_of_bounds(ttl, &limits));
        }
        Ok((lease, granted, sent))
    }

    /// Renews a new lease if its first keep-alive is already due, and returns the time from which its `validity` counts.
    ///
    /// A grant's time includes opening the connection, so a holder could otherwise begin with a lease that is about to lapse. The
    /// renewal leaves half of the remaining time to the rest of the call, which proceeds even if the renewal fails.
    async fn renew_if_due(
        &self,
        lease: &LeaseId,
        validity: Duration,
        sent: Instant,
        deadline: &mut Deadline,
    ) -> Instant {
        if sent.elapsed() <= validity / 3 {
            return sent;
        }
        let until = later(validity.min(deadline.left() / 2));
        // Boxed, because it is large and seldom needed.
        let expires = Box::pin(renew(&self.held_keys, lease, validity, until)).await;
        expires.and_then(|expires| expires.checked_sub(validity)).map_or(sent, |renewed| renewed.max(sent))
    }

    pub(crate) fn check_ttl(&self, ttl: Duration) -> Result<()> {
        let limits = self.core.backend.limits();
        let outside = ttl < limits.ttl_min || limits.ttl_max.is_some_and(|max| ttl > max);
        if ttl.is_zero() || (limits.ttl_known && outside) {
            return Err(out_of_bounds(ttl, &limits));
        }
        Ok(())
    }

    /// Keeps a user's lease alive. `sent` is when the lease was requested. Resolves when the store reports the lease
    /// lost, or one TTL after the last successful keep-alive was sent. Calls `on_renewal` each time that deadline is
    /// set.
    pub(crate) async fn keep_until_lost(
        &self,
        lease: &LeaseId,
        ttl: Duration,
        sent: Instant,
        on_renewal: impl Fn(Instant),
    ) {
        let sent = self.grant_sent(lease, sent);
        let validity = self.held_keys.validity(ttl);
        let mut expires = super::deadline::later_than(sent, validity);
        loop {
            on_renewal(expires);
            // Most leases of users have no held keys, and need only the usual three keep-alives in each TTL.
            let interval = self.held_keys.interval(validity);
            let mut pause = interval;
            until_due(validity, pause, expires).await;
            while pause < validity / 3 && !self.held_keys.has_keys(lease) {
                pause = (pause + interval).min(validity / 3);
                until_due(validity, pause, expires).await;
            }
            let Some(next) = renew(&self.held_keys, lease, validity, expires).await else { return };
            expires = next;
            self.granted.note(lease.clone(), ttl, sent);
        }
    }

    /// Returns when the successful grant was sent. This is later than `began` if an outage caused retries.
    pub(crate) fn grant_sent(&self, lease: &LeaseId, began: Instant) -> Instant {
        self.granted.sent(lease).map_or(began, |last| last.max(began))
    }

    pub(crate) fn leave_to_expire(&self, lease: &LeaseId) {
        self.granted.remove(lease);
    }

    /// Ends the leases of all locks, and waits for the clean-up. The leases of users stay.
    pub(crate) async fn release_locks(&self) {
        self.sessions.drain().into_iter().for_each(|lease| self.cleanup.revoke(lease));
        self.cleanup.done().await;
    }

    /// Forgets all leases of the handle, and returns them.
    pub(crate) fn take_all(&self) -> Vec<LeaseId> {
        [self.sessions.drain(), self.granted.drain()].concat()
    }

    /// Revokes leases, all at the same time. Those that cannot be revoked in time expire.
    pub(crate) async fn revoke_all(&self, leases: Vec<LeaseId>) -> Result<()> {
        let revoke = async |lease: LeaseId, limit: Option<Duration>| {
            self.core.deadline(limit).write(|| self.reservations.revoke(&*self.core.backend, &lease)).await
        };
        let mut lost = self.reservations.leases();
        lost.retain(|lease| !leases.contains(lease));
        let lost = join_all(lost.into_iter().map(|lease| revoke(lease, Some(AFTER_LOSS))));
        let (revoked, _) = tokio::join!(join_all(leases.into_iter().map(|lease| revoke(lease, None))), lost);
        revoked.into_iter().collect()
    }
}

impl Core {
    /// Returns the times of a lease, without its keys. Without LEASE_INFO, a backend may report the TTL as remaining.
    pub(crate) async fn lease_expiry(&self, lease: &LeaseId, options: CallOptions) -> Result<LeaseInfo> {
        let info = self.deadline(options.timeout).read(|| self.backend.lease_info(lease)).await?;
        Ok(LeaseInfo { keys: Vec::new(), ..info })
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        for lease in self.sessions.drain() {
            self.cleanup.revoke(lease);
        }
    }
}

fn out_of_bounds(ttl: Duration, limits: &Limits) -> Error {
    let (min, max) = (limits.ttl_min, limits.ttl_max);
    let bounds = match max {
        Some(max) => format!("from {min:?} to {max:?}"),
        None => format!("from {min:?}"),
    };
    // `Duration` shows zero as `0ns`.
    let ttl = if ttl.is_zero() { "0s".to_owned() } else { format!("{ttl:?}") };
    Error::new(ErrorKind::TtlNotSupported { min, max }, format!("{ttl} is not granted; the store takes TTLs {bounds}"))
}
