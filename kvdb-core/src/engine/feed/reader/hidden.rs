//! Keeps a watch from reporting a key as deleted if the store only hides it from a list.

use std::sync::Arc;

use futures_util::future::try_join_all;

use super::Reader;
use crate::backend::details;
use crate::engine::Core;
use crate::engine::deadline::Deadline;
use crate::{Entry, Key, Result, Revision};

/// How many keys are read together.
const READS: usize = 32;

impl Reader {
    /// Returns the present state, in order to compare it with the known keys.
    pub(super) async fn present_for_diff(&mut self, deadline: Deadline) -> Result<(Vec<Entry>, Revision)> {
        let core = Arc::clone(&self.watches.core);
        let (present, revision) = core.present(&self.range, deadline).await?;
        if let Some(known) = &self.known {
            Box::pin(check_absent(&core, known.keys(), &present)).await?;
        }
        Ok((present, revision))
    }
}

/// Fails if `present` lacks one of the `known` keys because the user may no longer read it.
pub(super) async fn check_absent(core: &Core, known: impl Iterator<Item = &Key>, present: &[Entry]) -> Result<()> {
    if !core.backend.details().iter().any(|(name, _)| *name == details::MAY_HIDE_KEYS) {
        return Ok(());
    }
    let is_missing = |key: &&Key| present.binary_search_by(|entry| entry.key.cmp(key)).is_err();
    let missing: Vec<Key> = known.filter(is_missing).cloned().collect();
    for keys in missing.chunks(READS) {
        if core.deadline(None).read(|| core.backend.get_together(keys)).await?.is_some() {
            continue;
        }
        let mut reads = Vec::new();
        for key in keys {
            reads.push(async move { core.fetch(key, &mut core.deadline(None)).await });
        }
        try_join_all(reads).await?;
    }
    Ok(())
}
