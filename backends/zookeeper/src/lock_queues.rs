//! The short path of a lock: one round trip to join its queue, and one to leave it.
//!
//! A waiter reads and watches through its lease's session. ZooKeeper runs a session's requests in order, so the waiter's own write
//! is the barrier for these reads.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kvdb_core::backend::{Enqueued, LockQueues};
use kvdb_core::{Batch, Entry, Key, LeaseId, Outcome, Result, Revision};
use kvdb_net::Call;
use tokio::time::timeout;

use crate::connection::wire::{EventKind, NodeRead, Write};
use crate::connection::{Client, read_reply};
use crate::error::{Cause, explain};
use crate::keys::multi_read::read_in_parts;
use crate::state::Ensemble;
use crate::znode::path;

/// How often a waiter checks its blocker, because the servers withhold events from a user who may no longer read it.
const CHECK: Duration = Duration::from_secs(5);

/// Returns the keys among the children of the directory whose keys begin with `prefix`.
fn keys(prefix: &str, children: &[String]) -> Vec<Key> {
    children.iter().filter_map(|name| path::key_of_child(prefix, name)).collect()
}

async fn until_deleted(client: &Client, value_node: &str, written: Revision) -> Result<bool, Cause> {
    let (mut watcher, read) = client.watch_once(value_node);
    let mut stat = match read.await {
        Err(Cause::NoNode) => None,
        read => Some(read?),
    };
    while let Some(now) = stat {
        if written != now.mzxid.cast_unsigned() {
            return Ok(false);
        }
        if let Ok(event) = timeout(CHECK, watcher.next()).await {
            return Ok(event.ok_or(Cause::ConnectionLoss)?.kind == EventKind::Deleted);
        }
        stat = client.exists(value_node).await?;
    }
    Ok(true)
}

/// The queues of a handle's locks.
#[derive(derive_more::Debug)]
#[debug("WaiterQueues")]
pub(crate) struct WaiterQueues(pub(crate) Arc<Ensemble>);

#[async_trait]
impl LockQueues for WaiterQueues {
    async fn enqueue(&self, batch: &Batch, prefix: &str) -> Result<Enqueued> {
        let ensemble = &self.0;
        ensemble.admit(batch)?;
        let directory = ensemble.layout().directory(prefix.as_bytes())?;
        let written = ensemble.sessions.settings.authorized(|| ensemble.commit(batch, Some(&directory))).await?;
        let children = written.children.filter(|_| written.outcome != Outcome::Conflict);
        Ok(Enqueued { outcome: written.outcome, names: children.map(|children| keys(prefix, &children)) })
    }

    async fn names(&self, lease: &LeaseId, prefix: &str) -> Result<Vec<Key>> {
        let ensemble = self.0.open()?;
        let directory = ensemble.layout().directory(prefix.as_bytes())?;
        let children = read_reply(ensemble.leases.find(lease)?.client().get_children(&directory)).await?;
        Ok(keys(prefix, &children))
    }

    async fn entries(&self, lease: &LeaseId, keys: &[Key]) -> Result<Vec<Entry>> {
        let ensemble = self.0.open()?;
        let value_nodes = keys.iter().map(|key| ensemble.layout().value(key.as_bytes())).collect::<Result<Vec<_>>>()?;
        let reads = NodeRead::values(&value_nodes);
        let found = read_in_parts(ensemble.leases.find(lease)?.client(), &reads).await?;
        let entries = keys.iter().zip(&value_nodes).zip(found).filter_map(|((key, value_node), found)| {
            found.data().map(|(value, stat)| ensemble.entry(key.clone(), value_node, value, &stat))
        });
        Ok(entries.collect())
    }

    async fn until_deleted(&self, lease: &LeaseId, key: &Key, written: Revision) -> Result<bool> {
        let ensemble = self.0.open()?;
        let lease = ensemble.leases.find(lease)?;
        read_reply(until_deleted(lease.client(), &ensemble.layout().value(key.as_bytes())?, written)).await
    }

    /// The key is never created again, so no generation node has to record its deletion.
    async fn dequeue(&self, key: &Key) -> Result<bool> {
        let ensemble = self.0.open()?;
        let value_node = ensemble.layout().value(key.as_bytes())?;
        let delete = || async {
            let client = ensemble.sessions.client().await?;
            let before = ensemble.leases.writes();
            let existed = match client.write(Write::Delete { path: &value_node, version: None }).await {
                Ok(zxid) => {
                    ensemble.sessions.note(zxid);
                    true
                }
                Err(Cause::NoNode) => false,
                Err(cause) => return Err(explain(Call::Write, cause)),
            };
            ensemble.leases.detach([value_node.clone()].into_iter(), before);
            Ok(existed)
        };
        ensemble.sessions.settings.authorized(delete).await
    }
}
