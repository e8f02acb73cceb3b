//! Detects deletions that do not raise a list's index.
//!
//! A list's index is the highest index among the keys and tombstones below its prefix ([`kvsListTxn`][1]). Recursively
//! deleting a parent leaves a tombstone above the prefix. If an older tombstone exists below the prefix, the index does
//! not rise, so no blocking query returns.
//!
//! [1]: https://github.com/hashicorp/consul/blob/00827ca55c5501eb59f175aff9954fa28854f5a2/agent/consul/state/kvs.go

use std::time::Duration;

use kvdb_core::{ErrorKind, Result, Retry};

use crate::state::Cluster;

/// How often a quiet directory is checked.
const PERIOD: Duration = Duration::from_secs(1);

impl Cluster {
    /// Polls while `has_keys` holds, and returns once a key below `prefix` has disappeared. Deleting a parent removes
    /// all keys, so it is enough to check one name.
    pub(crate) async fn until_emptied(&self, prefix: &str, has_keys: impl Fn() -> bool) {
        let mut witness = prefix.to_owned();
        loop {
            tokio::time::sleep(PERIOD).await;
            if !has_keys() {
                continue;
            }
            let names = self.read_prefix(&witness, "keys&separator=/", None).await;
            match names.and_then(|reply| reply.list::<String>()).map(|mut names| names.pop()) {
                Ok(Some(name)) => witness = name,
                Ok(None) => return,
                Err(error) if error.retry() == Retry::Safe => {}
                // Stop polling, because the agent logs each rejected request. The blocking query reports any error that
                // affects the watch.
                Err(_) => std::future::pending().await,
            }
        }
    }

    /// Returns the index of the last change to any key, which Consul reports when an absent key is read. Returns `None`
    /// if the token may not read such a key below `prefix`.
    pub(crate) async fn store_index(&self, prefix: &str) -> Result<Option<u64>> {
        let before = self.last_index.get();
        let absent = format!("{}_kvdb/none/{:016x}", self.client.paths.part(prefix), rand::random::<u64>());
        let index = match self.read_key(&absent, "consistent", None).await {
            Ok(Some(reply)) => reply.index,
            Err(error) if *error.kind() != ErrorKind::PermissionDenied => return Err(error),
            _ => return Ok(None),
        };
        if index < before {
            self.last_index.forget();
        }
        self.last_index.saw(index);
        Ok(Some(index))
    }
}
