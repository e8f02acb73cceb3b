//! Reads individual keys, and implements the barrier for strict reads.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::{Consistency, Entry, Error, Fetched, Key, LeaseId, Read, Result, Revision};
use kvdb_net::{Call, Reader};

use crate::connection::Client;
use crate::connection::wire::{Found, NodeRead, Write};
use crate::error::{Cause, explain};
use crate::keys::multi_read::{last_change, read_at_once};
use crate::state::Ensemble;
use crate::znode::{Stat, path};

impl Reader for Ensemble {
    async fn get_one(self: &Arc<Self>, key: &Key, read: &Read) -> Result<Fetched> {
        self.gate.check()?;
        self.sessions.settings.authorized(|| self.get(key, read)).await
    }

    async fn get_each(self: &Arc<Self>, keys: &[Key]) -> Result<Vec<Option<Fetched>>> {
        self.gate.check()?;
        let refused = || Error::invalid("the server limits the reads of one request");
        Ok(self.get_together(keys).await?.ok_or_else(refused)?.into_iter().map(Some).collect())
    }
}

impl Ensemble {
    /// Returns a zxid such that a read starting now sees every write up to it.
    pub(crate) async fn begin_read(&self, client: &Client, consistency: Consistency, key: &[u8]) -> Result<i64> {
        let seen = self.sessions.seen();
        match consistency {
            // A stale read promises no revision.
            Consistency::Stale => Ok(1),
            Consistency::Strict => Ok(self.pass_barrier(client, key).await?.unwrap_or(seen)),
            _ => Ok(seen),
        }
    }

    pub(crate) async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        let value_node = self.layout().value(key.as_bytes())?;
        let client = self.sessions.client().await?;
        let shown = self.begin_read(&client, read.consistency, key.as_bytes()).await?;
        let send = || async {
            // Both are sent before either is awaited: one round trip.
            let caught_up = (read.consistency == Consistency::Linearizable).then(|| self.sessions.catch_up(&client));
            let data = client.get_data(&value_node);
            if let Some(caught_up) = caught_up {
                caught_up.await?;
            }
            data.await
        };
        match client.spend(client.request_bytes, send).await? {
            Ok((value, stat)) => {
                let stat = last_change(&value, stat);
                self.sessions.note(stat.mzxid);
                let revision = Revision::new(shown.max(stat.mzxid).cast_unsigned());
                Ok(Fetched { entry: Some(self.entry(key.clone(), &value_node, value, &stat)), revision })
            }
            Err(Cause::NoNode) => Ok(Fetched { entry: None, revision: Revision::new(shown.cast_unsigned()) }),
            Err(cause) => Err(explain(Call::Read, cause)),
        }
    }

    /// Returns several keys at one revision, or `None` if one request cannot hold them.
    pub(crate) async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        let value_nodes =
            keys.iter().map(|key| self.layout().value(key.as_bytes())).collect::<Result<Vec<String>>>()?;
        let client = self.sessions.client().await?;
        let reads = NodeRead::values(&value_nodes);
        let shown = self.sessions.seen();
        let Some(found) = self.sessions.fresh(&client, read_at_once(&client, &reads)).await? else { return Ok(None) };
        let nodes = found.into_iter().map(Found::data).collect::<Vec<_>>();
        // The read is atomic, so the newest zxid is a valid revision for all the keys.
        let newest = nodes.iter().flatten().map(|(_, stat)| stat.mzxid).fold(shown, i64::max);
        self.sessions.note(newest);
        let revision = Revision::new(newest.cast_unsigned());
        let fetched = keys.iter().zip(&value_nodes).zip(nodes).map(|((key, value_node), node)| {
            let entry = node.map(|(value, stat)| self.entry(key.clone(), value_node, value, &stat));
            Fetched { entry, revision }
        });
        Ok(Some(fetched.collect()))
    }

    pub(crate) fn entry(&self, key: Key, value_node: &str, value: Bytes, stat: &Stat) -> Entry {
        let owner = stat.ephemeral_owner;
        // For another handle's lease, only the session id is known.
        let lease = (owner != 0).then(|| LeaseId::Number(self.leases.name(value_node, &value, stat).unwrap_or(owner)));
        stat.entry(key, value, lease)
    }

    /// Writes to the barrier node, so that a subsequent read is at least as new as this write, even after a leader change.
    /// Returns the write's zxid, or `None` if the node is missing or the user may not write it. A rejected write also goes
    /// through the quorum and works as a barrier, so reads never need to create the node.
    ///
    /// The request is sent at the first poll.
    pub(crate) async fn pass_barrier(&self, client: &Client, key: &[u8]) -> Result<Option<i64>> {
        match client.write(Write::Set { path: &path::barrier(key), value: b"", version: None }).await {
            Ok(zxid) => {
                self.sessions.note(zxid);
                Ok(Some(zxid))
            }
            Err(Cause::NoNode | Cause::NoAuth) => Ok(None),
            // The barrier holds no data, so this write is safe to repeat.
            Err(cause) => Err(explain(Call::Read, cause)),
        }
    }
}
