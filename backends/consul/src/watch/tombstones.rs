//! Deletions that the index of a list does not show.
//!
//! That index is the highest one of the keys and tombstones below the prefix ([`kvsListTxn`][1]). The recursive deletion
//! of a parent leaves its tombstone above the prefix. If there is an older one below it, the index does not rise, and no
//! blocking query ends.
//!
//! [1]: https://github.com/hashicorp/consul/blob/00827ca55c5501eb59f175aff9954fa28854f5a2/agent/consul/state/kvs.go

use std::time::Duration;

use kvdb_core::{ErrorKind, Result, Retry};

use crate::state::Shared;

/// How often a quiet directory is checked.
const PERIOD: Duration = Duration::from_secs(1);

impl Shared {
    /// Waits until a key below `prefix` is gone while `has_keys` holds. The deletion of a parent takes all keys, so it is
    /// enough to ask for the name of one.
    pub(crate) async fn until_emptied(&self, prefix: &str, has_keys: impl Fn() -> bool) {
        let mut witness = prefix.to_owned();
        loop {
            tokio::time::sleep(PERIOD).await;
            if !has_keys() {
                continue;
            }
            let names = self.read_prefix(&witness, "keys&separator=/", None).await;
            match names.and_then(|reply| crate::keys::read::found::<String>(&reply)).map(|mut names| names.pop()) {
                Ok(Some(name)) => witness = name,
                Ok(None) => return,
                Err(error) if error.retry() == Retry::Safe => {}
                // The agent logs each refusal. The blocking query reports those that concern the watch.
                Err(_) => std::future::pending().await,
            }
        }
    }

    /// Returns the index of the last change of any key, which the reply for an absent key has. Returns `None` if the token
    /// may read no such key below `prefix`.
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
