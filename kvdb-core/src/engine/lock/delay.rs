//! The lock delay: a holder keeps its place in the queue for a while if its lease ends early.
//!
//! On a store with a [`LockDelay`](crate::backend::LockDelay), a waiter writes a *reservation* together with its
//! key. The reservation is stored at `<directory>/hold/<id>` and has no lease. The waiter deletes both keys when it leaves.
//! If its lease ends first, the reservation becomes an *orphan*, which keeps the waiter's position while the store delays the
//! waiter's key. After that, a later waiter deletes the orphan.
//!
//! The delay begins after the last successful keep-alive, so it ends after `valid_until`. No clocks are compared.

use std::time::Duration;

use super::queue::{Directory, Queue};
use super::{Locks, delete_if_ours};
use crate::engine::deadline::Deadline;
use crate::engine::lease::LeaseSession;
use crate::{Entry, Key, Op, Outcome, Result, Revision};

/// Has the same length as `void/`, so that a reservation's key is no longer than a cancel key.
pub(super) const RESERVATIONS: &str = "hold/";

/// How often a waiter behind an orphan polls for the end of the delay, which watches don't report.
const POLL: Duration = Duration::from_secs(1);

/// The key of a waiter's reservation.
pub(in crate::engine) fn reservation_of(waiter: &Key) -> Key {
    let waiter = waiter.as_bytes();
    let (directory, id) = waiter.split_at(waiter.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1));
    Key::new([directory, RESERVATIONS.as_bytes(), id].concat())
}

impl Locks {
    /// Handles the orphans ahead of `waiter`: deletes those whose delay is over, and inserts the rest into the queue.
    pub(super) async fn settle_orphans(
        &self,
        directory: &Directory,
        mut queue: Queue,
        waiter: &Entry,
        timeout: Duration,
    ) -> Result<Queue> {
        let backend = &self.core.backend;
        for orphan in queue.orphans_before(waiter) {
            let Some(key) = directory.waiter_of(&orphan.key) else { continue };
            let mut deadline = Deadline::new(timeout);
            if deadline.read(|| self.core.is_delayed(&key)).await? {
                queue.insert(orphan);
            } else if self.core.lock_delay().is_some() {
                let batch = delete_if_ours(&orphan.key, orphan.modified);
                deadline.harmless(|| backend.commit(&batch)).await?;
            }
        }
        Ok(queue)
    }

    /// Resolves when the delay of one of these waiters' keys is over. The wait continues during an outage.
    pub(super) async fn until_delay_ends(&self, waiters: Vec<Key>) {
        if waiters.is_empty() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(POLL).await;
            for key in &waiters {
                if matches!(self.core.deadline(None).one(self.core.is_delayed(key)).await, Ok(false)) {
                    return;
                }
            }
        }
    }

    /// Deletes the key and the reservation of a waiter with a shared session. Returns whether the key existed.
    pub(super) async fn leave_with_reservation(
        &self,
        (key, written): (&Key, Revision),
        session: &LeaseSession,
        deadline: &mut Deadline,
    ) -> Result<bool> {
        let (backend, reservations) = (&*self.core.backend, &self.leases.reservations);
        let mut batch = delete_if_ours(key, written);
        batch.ops.push(Op::Delete { key: reservation_of(key), previous: false });
        if matches!(deadline.harmless(|| backend.commit(&batch)).await?, Outcome::Conflict) {
            // The key may be delayed, so its id is not used again.
            return deadline.harmless(|| reservations.delete(backend, key)).await.map(|()| false);
        }
        reservations.forget(key);
        // If the session has ended, another deletion of these keys may still be in flight.
        if session.is_alive() {
            self.waiter_ids.give_back(key, written);
        }
        Ok(true)
    }
}
