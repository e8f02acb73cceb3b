//! Tracks the reservations that a handle has written and not yet deleted. See `lock/delay.rs` for their purpose.
//!
//! Reservations have no lease, so when a handle revokes a lease, it must delete the corresponding reservations itself.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use parking_lot::Mutex;

use crate::{Backend, Batch, ErrorKind, Guard, Key, LeaseId, Op, Read, Result, Retry};

#[derive(Clone, Debug)]
struct Reservation {
    key: Key,
    lease: LeaseId,
    /// The key of the Go library, once the waiter may have created it.
    portworx_key: Option<Key>,
}

/// The reservations, indexed by waiter key. The mutex is never held across an await.
#[derive(Debug, Default)]
pub(crate) struct Reservations(Mutex<BTreeMap<Key, Reservation>>);

impl Reservations {
    fn of(&self, lease: &LeaseId) -> Vec<(Key, Reservation)> {
        let all = self.0.lock();
        let found = all.iter().filter(|(_, reservation)| reservation.lease == *lease);
        found.map(|(waiter, reservation)| (waiter.clone(), reservation.clone())).collect()
    }

    /// Notes a reservation before it is written.
    pub(crate) fn note(&self, waiter: Key, key: Key, lease: LeaseId) {
        self.0.lock().insert(waiter, Reservation { key, lease, portworx_key: None });
    }

    pub(crate) fn note_portworx_key(&self, waiter: &Key, key: Key) {
        if let Some(reservation) = self.0.lock().get_mut(waiter) {
            reservation.portworx_key = Some(key);
        }
    }

    pub(crate) fn contains(&self, waiter: &Key) -> bool {
        self.0.lock().contains_key(waiter)
    }

    pub(crate) fn forget(&self, waiter: &Key) {
        self.0.lock().remove(waiter);
    }

    pub(super) fn leases(&self) -> BTreeSet<LeaseId> {
        self.0.lock().values().map(|reservation| reservation.lease.clone()).collect()
    }

    /// Deletes a waiter and its reservation unconditionally, so its id must not be reused.
    pub(crate) async fn delete(&self, backend: &dyn Backend, waiter: &Key) -> Result<()> {
        let Some(reservation) = self.0.lock().get(waiter).cloned() else { return Ok(()) };
        self.delete_together(backend, &[(waiter.clone(), reservation)]).await
    }

    /// Deletes waiters and their reservations in one commit.
    async fn delete_together(&self, backend: &dyn Backend, reservations: &[(Key, Reservation)]) -> Result<()> {
        let keys = reservations.iter().flat_map(|(waiter, reservation)| [waiter, &reservation.key]);
        let ops = keys.map(|key| Op::Delete { key: key.clone(), previous: false }).collect();
        backend.commit(&Batch { guards: Vec::new(), ops }).await?;
        for (waiter, _) in reservations {
            self.forget(waiter);
        }
        Ok(())
    }

    /// Deletes the reservations of a lease that has ended.
    pub(super) async fn delete_all(&self, backend: &dyn Backend, lease: &LeaseId) -> Result<()> {
        let reservations = self.of(lease);
        let limits = backend.limits();
        let most_keys = limits.batch_ops.min(limits.batch_bytes / limits.key_bytes.max(1));
        // Each reservation has two keys.
        let batches = reservations.chunks((most_keys / 2).max(1));
        try_join_all(batches.map(|batch| self.delete_batch(backend, batch))).await.map(drop)
    }

    /// Deletes reservations in one commit, or one by one if the store rejects that. A server can have lower limits than its backend
    /// reports, and an encoded key can be longer than the key.
    async fn delete_batch(&self, backend: &dyn Backend, reservations: &[(Key, Reservation)]) -> Result<()> {
        match self.delete_together(backend, reservations).await {
            Err(error) if error.retry() == Retry::Never && reservations.len() > 1 => {
                try_join_all(reservations.iter().map(|(waiter, _)| self.delete(backend, waiter))).await.map(drop)
            }
            deleted => deleted,
        }
    }

    /// Revokes a lease without leaving any lock delayed. Succeeds even if the lease has already ended.
    pub(crate) async fn revoke(&self, backend: &dyn Backend, lease: &LeaseId) -> Result<()> {
        for (waiter, reservation) in self.of(lease) {
            // The next holder needs this same key, so delete it first. Revoking the lease would put it into the lock delay.
            let Some(key) = reservation.portworx_key else { continue };
            let found = backend.get(&key, &Read::default()).await?.entry;
            if let Some(ours) = found.filter(|entry| entry.lease.as_ref() == Some(lease)) {
                let guards = vec![Guard::Unchanged(key.clone(), ours.modified)];
                backend.commit(&Batch { guards, ops: vec![Op::Delete { key, previous: false }] }).await?;
            }
            self.delete(backend, &waiter).await?;
        }
        match backend.revoke(lease).await {
            Err(error) if *error.kind() != ErrorKind::LeaseNotFound => Err(error),
            // Once the lease has ended, no more of its reservations can be written.
            _ => self.delete_all(backend, lease).await,
        }
    }
}
