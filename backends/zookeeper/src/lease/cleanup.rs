//! Deletes the keys of leases that have ended, and the stray keys that a restore brings back.

use std::sync::{Arc, Weak};

use kvdb_core::{Batch, ErrorKind, Guard, Op, Outcome, Result, Retry, Revision};
use kvdb_net::backoff;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::connection::wire::{NodeRead, SessionState};
use crate::keys::multi_read::{read_node, read_nodes};
use crate::state::Ensemble;
use crate::state::leases::session::TtlSession;
use crate::state::leases::{Lease, ephemerals};

const KEYS_AT_ONCE: usize = 64;

impl Ensemble {
    /// Deletes the keys that are still attached to a removed lease, up to 64 in one step. If the session ends first,
    /// the servers delete the rest.
    pub(super) async fn delete_keys(&self, lease: &Lease) {
        let _alone = lease.writing.write().await;
        let mut backoff = backoff();
        let mut at_once = KEYS_AT_ONCE;
        while !lease.client().has_ended() {
            let keys: Vec<String> = lease.keys.lock().keys().take(at_once).cloned().collect();
            if keys.is_empty() {
                return;
            }
            let done = match self.delete_owned(lease, &keys).await {
                Ok(done) => done,
                // If one of our writes was denied, another user's node may be at that path. It must not block deleting the
                // other keys.
                Err(error) if *error.kind() == ErrorKind::PermissionDenied => keys.len() == 1,
                Err(error) if matches!(error.kind(), ErrorKind::TooLarge { .. }) => false,
                Err(_) => {
                    backoff.pause().await;
                    continue;
                }
            };
            if done {
                self.leases.forget(lease, &keys);
                at_once = (at_once * 2).min(KEYS_AT_ONCE);
            } else {
                at_once = (keys.len() / 2).max(1);
            }
        }
        let keys: Vec<String> = lease.keys.lock().keys().cloned().collect();
        self.leases.forget(lease, &keys);
    }

    /// Deletes the value nodes that an ended lease owns. Returns false if they changed concurrently.
    async fn delete_owned(&self, lease: &Lease, value_nodes: &[String]) -> Result<bool> {
        let client = lease.client();
        let reads = NodeRead::values(value_nodes);
        let found = self.sessions.fresh(client, read_nodes(client, &reads)).await?.found;
        // A znode records only its session. Wait for in-flight writes by the session's other leases, so that we know which
        // lease wrote each znode.
        for rival in self.leases.rivals(lease, value_nodes) {
            drop(rival.writing.write().await);
        }
        let mut batch = Batch::default();
        for (value_node, node) in value_nodes.iter().zip(found) {
            if let Some((value, stat)) = node.data().filter(|(_, stat)| stat.ephemeral_owner == client.id())
                && self.leases.is_abandoned(value_node, &value, &stat)
                && let Some(key) = self.layout().key(value_node)
            {
                // Without the guard, a znode that replaced ours since the read would be deleted.
                batch.guards.push(Guard::Unchanged(key.clone(), Revision::new(stat.mzxid.cast_unsigned())));
                batch.ops.push(Op::Delete { key, previous: false });
            }
        }
        Ok(batch.ops.is_empty() || self.write(client, &batch, None).await?.outcome != Outcome::Conflict)
    }

    /// Deletes stray keys: keys that the session owns but that belong to none of its leases.
    async fn delete_strays(&self, session: &TtlSession) -> Result<()> {
        let client = &session.client;
        for value_node in ephemerals::list(&self.sessions, client).await? {
            // Check `is_in_use` again after the read. Any later write changes the revision and fails the guard.
            if !self.leases.is_in_use(&value_node)
                && let Some(key) = self.layout().key(&value_node)
                && let Some((_, stat)) = self.sessions.fresh(client, read_node(client, &value_node)).await?
                && stat.ephemeral_owner == client.id()
                && !self.leases.is_in_use(&value_node)
            {
                let guards = vec![Guard::Unchanged(key.clone(), Revision::new(stat.mzxid.cast_unsigned()))];
                let batch = Batch { guards, ops: vec![Op::Delete { key, previous: false }] };
                self.write(client, &batch, None).await?;
            }
        }
        Ok(())
    }
}

/// Deletes a session's stray keys after each reconnection, until the session ends.
///
/// A restore brings back keys that this handle has deleted and forgotten, and they live as long as the session does
/// (contract 8.17). A restore always breaks the connection, so this checks only after a reconnection and costs a healthy
/// session nothing.
pub(super) async fn sweep(
    ensemble: Weak<Ensemble>,
    session: Weak<TtlSession>,
    mut states: watch::Receiver<SessionState>,
) {
    while states.changed().await.is_ok() {
        let mut backoff = backoff();
        while *states.borrow_and_update() == SessionState::Connected {
            let Some((ensemble, session)) = ensemble.upgrade().zip(session.upgrade()) else { return };
            match ensemble.delete_strays(&session).await {
                Err(error) if error.retry() != Retry::Never => backoff.pause().await,
                _ => break,
            }
        }
    }
}

/// Ends leases at their deadlines until the handle is dropped.
pub(crate) async fn reap(ensemble: Weak<Ensemble>) {
    loop {
        let Some(alive) = ensemble.upgrade() else { return };
        let deleting = Arc::new(Arc::clone(&alive.leases.deleting).read_owned().await);
        let now = Instant::now();
        let mut due = Vec::new();
        let mut next = None;
        for lease in alive.leases.table.lock().leases.values() {
            let deadline = *lease.deadline.lock();
            if deadline <= now {
                due.push(lease.number);
            } else if next.is_none_or(|next| deadline < next) {
                next = Some(deadline);
            }
        }
        for lease in due.into_iter().filter_map(|number| alive.leases.take(number)) {
            let ensemble = Arc::clone(&alive);
            let deleting = Arc::clone(&deleting);
            tokio::spawn(async move {
                ensemble.delete_keys(&lease).await;
                drop(deleting);
            });
        }
        drop(deleting);
        let leases = Arc::clone(&alive.leases);
        drop(alive);
        let changed = leases.changed.notified();
        match next {
            Some(next) => drop(timeout_at(next, changed).await),
            None => changed.await,
        }
    }
}
