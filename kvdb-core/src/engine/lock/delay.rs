//! The lock delay: a holder keeps its place in the queue for a while if its lease ends early.
//!
//! On a store with [`Backend::lock_delay`](crate::Backend::lock_delay), a waiter writes a *claim* together with its key:
//! `<directory>/hold/<id>`, without a lease. It deletes both when it leaves. If its lease ends first, the claim becomes an
//! *orphan*. That stands in for the waiter as long as the store delays the waiter's key; then a later waiter deletes it.
//!
//! The delay begins after the last successful keep-alive, so it ends after `valid_until`. No clocks are compared.

use std::time::Duration;

use super::queue::{Directory, Queue};
use super::{Locks, delete_if_ours};
use crate::engine::deadline::Deadline;
use crate::engine::lease::LeaseSession;
use crate::{Entry, Key, Op, Outcome, Result, Revision};

/// As long as `void/`, so that a claim is no longer than a cancel key.
pub(super) const CLAIMS: &str = "hold/";

/// How often a waiter behind an orphan asks for the end of the delay, which no watch reports.
const POLL: Duration = Duration::from_secs(1);

/// The key of a waiter's claim.
pub(in crate::engine) fn claim_of(waiter: &Key) -> Key {
    let waiter = waiter.as_bytes();
    let (directory, id) = waiter.split_at(waiter.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1));
    Key::new([directory, CLAIMS.as_bytes(), id].concat())
}

impl Locks {
    /// Deletes the orphans before a waiter whose delay is over, and puts the others in the places of their waiters.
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
            if deadline.read(|| backend.is_delayed(&key)).await? {
                queue.insert(orphan);
            } else if backend.lock_delay().is_some() {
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
                if matches!(self.core.deadline(None).one(self.core.backend.is_delayed(key)).await, Ok(false)) {
                    return;
                }
            }
        }
    }

    /// Deletes the key and the claim of a waiter with a shared session.
    pub(super) async fn leave_with_claim(
        &self,
        (key, written): (&Key, Revision),
        session: &LeaseSession,
        deadline: &mut Deadline,
    ) -> Result<()> {
        let (backend, claims) = (&*self.core.backend, &self.leases.claims);
        let mut batch = delete_if_ours(key, written);
        batch.ops.push(Op::Delete { key: claim_of(key), previous: false });
        if matches!(deadline.harmless(|| backend.commit(&batch)).await?, Outcome::Conflict) {
            // The key may be delayed, so its id is not used again.
            return deadline.harmless(|| claims.delete(backend, key)).await;
        }
        claims.forget(key);
        // After the end of the session, another deletion of these keys may be on its way.
        if session.is_alive() {
            self.waiter_ids.give_back(key, written);
        }
        Ok(())
    }
}
