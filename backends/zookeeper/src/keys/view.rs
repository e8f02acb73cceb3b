//! Reads the view from which a commit is planned (see `plan.rs`).

use std::collections::BTreeSet;

use futures_util::future::try_join;
use kvdb_core::{Batch, Result};
use kvdb_net::Call;

use crate::connection::Client;
use crate::connection::wire::{Found, NodeRead};
use crate::error::{Cause, contention, explain};
use crate::keys::multi_read::{is_current, read_nodes};
use crate::keys::plan::{self, Unusable, View};
use crate::state::Ensemble;
use crate::znode::path;

/// How fresh a view of the keys is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fresh {
    /// The view only prepares a write. The write fails if the view was too old.
    MayLag,
    /// The view is read after one of this session's writes. Even a rejected write has brought the server up to date.
    Behind,
    /// The view decides the outcome, so it is read after a barrier write, like a strict read. A deposed leader cannot
    /// complete that write.
    Strict,
}

impl Ensemble {
    /// Reads a batch's generation nodes and then its keys. Also returns a zxid up to which the view includes every write.
    pub(crate) async fn view(
        &self,
        client: &Client,
        batch: &Batch,
        fresh: Fresh,
        unusable: &Unusable,
    ) -> Result<(View, i64)> {
        let keys = plan::keys(batch)?;
        let mut seen = self.sessions.seen();
        let layout = self.layout();
        let value_nodes = keys.iter().map(|key| layout.value(key.as_bytes())).collect::<Result<Vec<String>>>()?;
        let mut generations = BTreeSet::new();
        let mut parents = BTreeSet::new();
        let mut directories = BTreeSet::new();
        for (key, value_node) in keys.iter().zip(&value_nodes) {
            let generation = path::generation(key.as_bytes());
            let has_generation = !layout.is_plain(value_node) && !unusable.denied.contains(&generation);
            if !has_generation || unusable.distrusted.contains(&generation) {
                directories.extend(path::ancestors(value_node));
            } else if !batch.ops.is_empty() {
                parents.insert(path::parent(value_node));
            }
            if has_generation {
                generations.insert(generation);
            }
        }
        // These requests are sent before the keys are read.
        let above: Vec<_> = directories.into_iter().map(|path| (path, client.exists(path))).collect();
        let mut reads: Vec<NodeRead> = generations.iter().cloned().map(NodeRead::Stat).collect();
        reads.extend(parents.iter().map(|parent| NodeRead::Stat((*parent).to_owned())));
        reads.extend(value_nodes.iter().cloned().map(NodeRead::Data));
        let results = match keys.first().filter(|_| fresh == Fresh::Strict) {
            Some(key) => {
                // Both are sent in this order before either is awaited: one round trip.
                let (zxid, results) =
                    try_join(self.pass_barrier(client, key.as_bytes()), read_nodes(client, &reads)).await?;
                seen = zxid.unwrap_or(seen);
                results
            }
            None if fresh == Fresh::Strict => self.sessions.fresh(client, read_nodes(client, &reads)).await?,
            None => read_nodes(client, &reads).await?,
        };
        // This view can decide the outcome without a multi, so it must show one revision.
        if !results.at_once && fresh != Fresh::MayLag && !is_current(client, &reads, &results.found).await? {
            return Err(contention());
        }
        let mut found = results.found.into_iter();
        let mut view = View { unusable: unusable.clone(), ..View::default() };
        for (generation, node) in generations.into_iter().zip(found.by_ref()) {
            if matches!(node, Found::Failed(Cause::NoAuth)) {
                view.unusable.denied.insert(generation);
            } else {
                view.generations.insert(generation, node.data().map(|(_, stat)| stat));
            }
        }
        for (parent, node) in parents.into_iter().zip(found.by_ref()) {
            if !matches!(node, Found::Failed(Cause::NoAuth)) {
                view.parents.insert(parent.to_owned(), node.data().map(|(_, stat)| stat));
            }
        }
        for (path, stat) in above {
            let stat = stat.await;
            if stat != Err(Cause::NoAuth) {
                view.directories.insert(path.to_owned(), stat.map_err(|cause| explain(Call::Read, cause))?);
            }
        }
        for value_node in value_nodes {
            let node = found.next().and_then(Found::data);
            if let Some((value, stat)) = &node
                && stat.ephemeral_owner != 0
                && layout.is_plain(&value_node)
                && self.leases.name(&value_node, value, stat).is_none()
            {
                view.theirs.insert(value_node.clone());
            }
            view.keys.insert(value_node, node);
        }
        let newest = view.keys.values().flatten().map(|(_, stat)| stat.mzxid).max().unwrap_or(1);
        Ok((view, if fresh == Fresh::MayLag { newest } else { seen.max(newest) }))
    }
}
