//! Blocking queries that return only key names. Consul sends the full result even if a query times out without a change, and a
//! proxy may terminate long queries. A watch on large values therefore waits with short name queries, which report the same index
//! ([`ListKeys`][1]).
//!
//! [1]: https://github.com/hashicorp/consul/blob/06d59c03b93ef362104ea5cd3477fc1c780f9ce0/agent/consul/kvs_endpoint.go

use std::sync::Arc;

use kvdb_core::{ErrorKind, Result};
use tokio::time::Instant;

use crate::keys::read::Hold;
use crate::protocol::key_path::encoded;
use crate::state::{Cluster, Permit};

/// The largest reply that is cheaper to fetch again than to avoid with an extra round trip. The probes during one
/// blocking query cost about as many bytes.
pub(super) const SMALL: usize = 2048;

/// A summary of a name list.
#[derive(Clone, Copy)]
pub(super) struct Listed {
    pub(super) index: u64,
    pub(super) empty: bool,
    pub(super) bytes: usize,
}

impl Cluster {
    /// Lists the names directly below a prefix.
    pub(super) async fn listed(&self, prefix: &str) -> Result<Listed> {
        self.list_up_to(prefix, "/", None).await
    }

    async fn list_up_to(&self, prefix: &str, separator: &str, hold: Option<&Hold>) -> Result<Listed> {
        let query = format!("keys&separator={}&consistent", encoded(separator));
        let reply = self.read_prefix(prefix, &query, hold).await?;
        self.last_index.saw(reply.index);
        Ok(Listed { index: reply.index.max(1), empty: reply.status == 404, bytes: reply.body.len() })
    }

    /// Sends one blocking query for a change after `index`. Returns `None` if it ends early without a change, as
    /// happens on a restore.
    pub(super) async fn held_list(
        self: &Arc<Self>,
        permit: &Permit,
        prefix: &str,
        separator: &str,
        index: u64,
    ) -> Result<Option<Listed>> {
        let prefix = prefix.to_owned();
        let separator = separator.to_owned();
        let hold = Hold { index, wait: self.wait() };
        let query = |cluster: Arc<Self>| async move { cluster.list_up_to(&prefix, &separator, Some(&hold)).await };
        let asked = Instant::now();
        let next = self.to_its_end(permit, query).await?;
        self.gate.note(Instant::now(), &Ok(()));
        Ok(Some(next).filter(|next| next.index != index || asked.elapsed() >= self.wait()))
    }

    /// Waits until the list of `prefix` differs from `last`. Returns `None` if the store may have been restored.
    ///
    /// In a large directory, even the name list is large. While the directory is idle, the query is therefore *folded*:
    /// it uses the prefix's last character as the separator. For example, listing `a/b` with the separator `/` returns
    /// a single name for all keys in `a/b/`. That list's index also rises when `a/bc` changes, so a query for the
    /// prefix itself must confirm the change.
    pub(super) async fn next_listed(
        self: &Arc<Self>,
        permit: &Permit,
        prefix: &str,
        last: Listed,
    ) -> Result<Option<Listed>> {
        let part = self.client.paths.part(prefix);
        let mut folded = part.char_indices().next_back().and_then(|(at, _)| part.split_at_checked(at));
        let mut folded_index = last.index;
        loop {
            let next = self.held_list(permit, prefix, "/", last.index).await?;
            let Some(same) = next.filter(|next| next.index == last.index && next.empty == last.empty) else {
                return Ok(next);
            };
            while let Some((start, separator)) = folded.filter(|_| same.bytes > SMALL) {
                match self.held_list(permit, start, separator, folded_index).await {
                    Ok(None) => return Ok(None),
                    Ok(Some(next)) if next.bytes >= same.bytes => folded = None,
                    Ok(Some(next)) if next.index == folded_index => {}
                    Ok(Some(next)) => {
                        folded_index = next.index;
                        break;
                    }
                    Err(error) => match error.kind() {
                        ErrorKind::Timeout | ErrorKind::NoQuorum => return Err(error),
                        ErrorKind::PermissionDenied => folded = None,
                        // A gateway may refuse only the shorter prefix.
                        _ => break,
                    },
                }
            }
        }
    }
}
