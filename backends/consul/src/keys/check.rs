//! Checks that keys are absent, using only read permission.
//!
//! Consul's `check-not-exists` needs write permission ([`kvsPreApply`][1]). However, a rejected transaction lists every
//! failed operation, all evaluated at one index, so the error from `check-index` can prove absence too.
//!
//! [1]: https://github.com/hashicorp/consul/blob/06d59c03b93ef362104ea5cd3477fc1c780f9ce0/agent/consul/kvs_endpoint.go

use futures_util::future::try_join_all;
use kvdb_core::{Fetched, Guard, Key, Read, Result};

use crate::connection::ApiRequest;
use crate::connection::api::KvOp;
use crate::keys::commit::encode;
use crate::keys::transaction::{KeyState, state_in_refusal};
use crate::protocol::key_path::name;
use crate::state::Cluster;

impl Cluster {
    /// Returns whether all guards hold at one index.
    pub(crate) async fn all_hold(&self, guards: &[Guard]) -> Result<bool> {
        let checks = guards.iter().map(|guard| {
            // No key has index 0, so a check for it always fails, and the error shows whether the key exists.
            let index = Some(if let Guard::Unchanged(_, revision) = guard { revision.get() } else { 0 });
            KvOp { index, ..KvOp::new("check-index", name(guard.key())) }
        });
        let request =
            ApiRequest::put("/v1/txn?consistent", encode(&self.client, &Vec::from_iter(checks))?).repeatable();
        let reply = self.client.send(&request).await?.txn()?;
        reply.check()?;
        Ok(guards.iter().enumerate().all(|(at, guard)| {
            let what = reply.errors.iter().find(|refusal| refusal.op_index == at).map(|refusal| refusal.what.as_str());
            match guard {
                Guard::Absent(_) => what.and_then(state_in_refusal) == Some(KeyState::Absent),
                Guard::Present(_) => what.is_some_and(|what| what.ends_with("!= 0")),
                Guard::Unchanged(..) => what.is_none(),
            }
        }))
    }

    /// Reads each key, then verifies that none has changed. Returns `None` if one has.
    pub(crate) async fn get_and_check(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        let read = Read::default();
        let found = try_join_all(keys.iter().map(|key| self.get(key, &read))).await?;
        let guard = |(key, found): (&Key, &Fetched)| match &found.entry {
            Some(entry) => Guard::Unchanged(key.clone(), entry.modified),
            None => Guard::Absent(key.clone()),
        };
        let guards: Vec<Guard> = keys.iter().zip(&found).map(guard).collect();
        let revision = found.iter().map(|found| found.revision).max().unwrap_or_default();
        let holds = self.all_hold(&guards).await?;
        Ok(holds.then(|| found.into_iter().map(|found| Fetched { revision, ..found }).collect()))
    }
}
