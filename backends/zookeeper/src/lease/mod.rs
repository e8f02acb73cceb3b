//! Leases. A lease's keys are ephemeral nodes, and leases with the same TTL share a session. A session's pings
//! keep it alive, so this module enforces the TTL: a background task, the *reaper*, deletes a lease's keys
//! once its deadline has passed.

mod cleanup;
mod liveness;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, LeaseId, Result};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::cleanup::reap;
use self::cleanup::sweep;
use crate::connection::wire::Purpose;
use crate::error::{interrupted, lease_gone};
use crate::state::Ensemble;
use crate::state::leases::Lease;
use crate::state::leases::ephemerals::Ephemerals;
use crate::state::leases::session::TtlSession;

impl Ensemble {
    /// Grants a lease, reusing this TTL's session if possible. The TTL is measured from a time when the session was known
    /// to be alive.
    pub(crate) async fn grant(self: &Arc<Self>, ttl: Duration) -> Result<(LeaseId, Duration)> {
        let ttl = whole_milliseconds(ttl)?;
        let (min, max) = self.bounds().await?;
        if !(min..=max).contains(&ttl) {
            return Err(clamped((min, max)));
        }
        let slot = self.leases.slot(ttl);
        let (session, alive) = loop {
            let mut place = slot.lock().await;
            if let Some(session) = place.upgrade().filter(|session| !session.client.has_ended())
                && !session.ephemerals.is_crowded(&self.sessions, &session.client).await?
            {
                drop(place);
                let sent = Instant::now();
                match self.prove_alive(&session.client, sent + ttl).await {
                    Ok(()) => break (session, sent),
                    Err(error) if *error.kind() == ErrorKind::LeaseNotFound => continue,
                    Err(error) => return Err(error),
                }
            }
            let sent = Instant::now();
            let permit = self.leases.permits.take()?;
            let settings = &self.sessions.settings;
            let client = settings.dialer.lookups.unless_late(settings.connect(ttl, Purpose::Leases)).await?;
            settings.check_one_store().await?;
            if client.timeout() != ttl {
                drop(client);
                // The servers' bounds have changed.
                return Err(clamped(self.refresh_bounds().await?));
            }
            let session = Arc::new(TtlSession { client, ephemerals: Ephemerals::default(), _permit: permit });
            tokio::spawn(sweep(Arc::downgrade(self), Arc::downgrade(&session), session.client.states()));
            *place = Arc::downgrade(&session);
            break (session, sent);
        };
        // Positive, so that its text form is parsed back to the same number.
        let number = (rand::random::<u64>() >> 1).cast_signed();
        let lease = Lease {
            number,
            ttl,
            session,
            deadline: Mutex::new(alive + ttl),
            ended: AtomicBool::new(false),
            writing: tokio::sync::RwLock::default(),
            keys: Mutex::default(),
        };
        self.leases.table.lock().leases.insert(number, Arc::new(lease));
        self.leases.changed.notify_one();
        Ok((LeaseId::Number(number), ttl))
    }

    pub(crate) async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        let lease = self.leases.find(lease)?;
        let sent = Instant::now();
        let until = *lease.deadline.lock();
        let alive = self.prove_alive(lease.client(), until).await;
        if alive.as_ref().is_err_and(|error| *error.kind() == ErrorKind::LeaseNotFound) {
            // The reaper ends the lease.
            *lease.deadline.lock() = sent;
            self.leases.changed.notify_one();
        }
        alive?;
        let mut deadline = lease.deadline.lock();
        // The lease may have ended while this call waited.
        if lease.ended.load(Ordering::Acquire) || *deadline <= Instant::now() {
            return Err(lease_gone());
        }
        *deadline = (*deadline).max(sent + lease.ttl);
        Ok(lease.ttl)
    }

    /// Ends a lease. When this returns, its keys have been deleted, even if the lease had already expired.
    pub(crate) async fn revoke(self: &Arc<Self>, lease: &LeaseId) -> Result<()> {
        let found = self.leases.find(lease);
        let deleting = Arc::clone(&self.leases.deleting).read_owned().await;
        let Some(lease) = lease.number().and_then(|number| self.leases.take(number)) else {
            drop(deleting);
            self.leases.deleted().await;
            return Err(lease_gone());
        };
        // Spawn the deletion so that it completes even if the caller is cancelled.
        let ensemble = Arc::clone(self);
        let task = tokio::spawn(async move {
            ensemble.delete_keys(&lease).await;
            drop(deleting);
        });
        task.await.map_err(|source| interrupted("the task that deletes a lease's keys ended early", source))?;
        found.map(drop)
    }
}

fn clamped((min, max): (Duration, Duration)) -> Error {
    Error::new(ErrorKind::TtlNotSupported { min, max: Some(max) }, "the servers clamp a session's timeout")
}

fn whole_milliseconds(ttl: Duration) -> Result<Duration> {
    let milliseconds = ttl.as_nanos().div_ceil(1_000_000);
    let milliseconds = i32::try_from(milliseconds).map_err(|_| Error::invalid("the TTL is too long for a session"))?;
    Ok(Duration::from_millis(milliseconds.unsigned_abs().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_is_rounded_up_to_milliseconds() {
        for (nanos, milliseconds) in [(1, 1), (1_000_000, 1), (1_000_001, 2)] {
            assert_eq!(whole_milliseconds(Duration::from_nanos(nanos)).unwrap(), Duration::from_millis(milliseconds));
        }
        assert!(whole_milliseconds(Duration::MAX).is_err());
    }
}
