//! Deletes directories and ranges.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use futures_util::{StreamExt, TryFutureExt as _};

use super::write::mismatched_reply;
use crate::engine::core::Core;
use crate::engine::deadline::Deadline;
use crate::{
    Batch, Capabilities, DeleteOptions, Deleted, Error, ErrorKind, Fence, Key, KeyRange, Op, OpResult, Outcome, Result,
    Retry, Revision, Scan, Target,
};

/// Without DELETE_RANGE, a large directory is deleted in concurrent *lanes*, whose batches share the server's disk syncs.
const MOST_LANES: usize = 8;
const KEYS_PER_LANE: usize = 1_000;

impl Core {
    /// Deletes all user-visible keys in a range (contract 3.9). This is atomic if the store has DELETE_RANGE and the
    /// reserved directories in the range don't outnumber the writes allowed per batch. Otherwise each page is atomic.
    ///
    /// A handle whose domain lies inside the range may acquire a lock after we list the reserved directories but before
    /// we delete. That lock is lost: its holder is notified, and its fence rejects writes.
    pub(crate) async fn delete_range(self: &Arc<Self>, target: Target<'_>, options: DeleteOptions) -> Result<Deleted> {
        if !options.when.is_none() {
            return Err(Error::invalid("conditions are for a single key; guard a directory by a fence"));
        }
        let range = self.target_range(target)?;
        if self.has(Capabilities::DELETE_RANGE) {
            self.delete_ranges(range, &options).await
        } else {
            self.delete_in_pages(range, &options).await
        }
    }

    async fn delete_ranges(self: &Arc<Self>, range: KeyRange, options: &DeleteOptions) -> Result<Deleted> {
        let mut ranges = vec![range.clone()];
        let scan = Scan { keys_only: true, ..Scan::default() };
        let mut pages = self.raw_pages(&range, &scan, self.deadline(options.timeout));
        while let Some(page) = pages.next().await.transpose()? {
            self.cut_out_hidden(&mut ranges, &page.names);
        }
        // Each operation deletes what lies between two reserved directories.
        let guards = Fence::each(options.fence.as_ref()).count();
        let limit = self.backend.limits().batch_ops.saturating_sub(guards).max(1);
        let mut total = Deleted::default();
        let mut ranges = ranges.into_iter().map(|range| Op::DeleteRange { range }).peekable();
        loop {
            let ops = ranges.by_ref().take(limit).collect();
            let page = self.delete_batch(ops, options, &mut self.deadline(options.timeout)).await?;
            total.removed += page.removed;
            total.revision = page.revision;
            if ranges.peek().is_none() {
                return Ok(total);
            }
        }
    }

    /// Splits the last of `ranges` to exclude hidden keys. `names` must be the next keys in that range, in order.
    pub(super) fn cut_out_hidden(&self, ranges: &mut Vec<KeyRange>, names: &[Key]) {
        for key in names.iter().filter(|key| self.domain.relative(key).is_none()) {
            // The last range doesn't contain the key if its directory has already been excluded.
            let Some(last) = ranges.pop_if(|last| last.contains(key.as_bytes())) else { continue };
            match self.domain.hiding_directory(key) {
                Some(reserved) => ranges.extend(last.without_prefix(reserved)),
                // The key is not inside a reserved directory, so exclude only the key itself.
                None => {
                    let sides = [last.beyond(key.clone(), true), last.beyond(key.clone(), false)];
                    ranges.extend(sides.into_iter().filter(|side| !side.is_empty()));
                }
            }
        }
    }

    async fn delete_in_pages(self: &Arc<Self>, range: KeyRange, options: &DeleteOptions) -> Result<Deleted> {
        let scan = Scan { keys_only: true, parents: true, ..Scan::default() };
        let mut pages = self.raw_pages(&range, &scan, self.deadline(options.timeout));
        let mut names: Vec<Key> = Vec::new();
        while let Some(page) = pages.next().await.transpose()? {
            names.extend(page.names.into_iter().filter(|key| self.domain.relative(key).is_some()));
        }
        if names.is_empty() {
            self.check_fence(options.fence.as_ref(), &mut self.deadline(options.timeout)).await?;
        }
        let lanes = if has_parents(&names) { 1 } else { (names.len() / KEYS_PER_LANE).clamp(1, MOST_LANES) };
        let parts = names.chunks(names.len().div_ceil(lanes).max(1));
        let has_failed = AtomicBool::new(false);
        let lane = |names| {
            self.delete_names(names, options, &has_failed).inspect_err(|_| has_failed.store(true, Ordering::Relaxed))
        };
        // Each lane finishes its batch, so that nothing is in flight after an error that is safe to retry.
        let mut parts = join_all(parts.map(lane)).await;
        parts.sort_by_key(|part| !part.as_ref().is_err_and(|error| error.retry() == Retry::Ambiguous));
        let parts = parts.into_iter().collect::<Result<Vec<_>>>()?;
        let removed = parts.iter().map(|part| part.removed).sum();
        Ok(Deleted {
            removed,
            revision: parts.iter().map(|part| part.revision).max().unwrap_or_default(),
            ..Deleted::default()
        })
    }

    /// Deletes sorted keys, one batch after another. A store may refuse to delete a key that has keys below it. Those sort after it, so
    /// the keys are deleted in reverse order.
    async fn delete_names(
        &self,
        mut names: &[Key],
        options: &DeleteOptions,
        has_failed: &AtomicBool,
    ) -> Result<Deleted> {
        let limits = self.backend.limits();
        let most = limits.batch_ops.saturating_sub(Fence::each(options.fence.as_ref()).count());
        let mut size = most;
        let mut total = Deleted::default();
        while !names.is_empty() && !has_failed.load(Ordering::Relaxed) {
            let mut ops = Vec::new();
            let mut bytes = 0;
            for key in names.iter().rev() {
                bytes += key.len();
                if !ops.is_empty() && (ops.len() >= size || bytes > limits.batch_bytes) {
                    break;
                }
                ops.push(Op::Delete { key: key.clone(), previous: false });
            }
            let count = ops.len();
            match self.delete_batch(ops, options, &mut self.deadline(options.timeout)).await {
                // A store may also limit the bytes of the values that one batch deletes.
                Err(error) if count > 1 && matches!(error.kind(), ErrorKind::TooLarge { .. }) => size = count / 2,
                page => {
                    let page = page?;
                    total.removed += page.removed;
                    total.revision = page.revision;
                    names = names.split_at(names.len() - count).0;
                    size = most.min(size + 1);
                }
            }
        }
        Ok(total)
    }

    async fn delete_batch(&self, ops: Vec<Op>, options: &DeleteOptions, deadline: &mut Deadline) -> Result<Deleted> {
        let batch = Batch { guards: Fence::guards(options.fence.as_ref()).collect(), ops };
        match deadline.write(|| self.backend.commit(&batch)).await? {
            Outcome::Committed { revision, results } => {
                self.saw(revision);
                sum(revision, &results)
            }
            Outcome::Conflict => {
                self.check_fence(options.fence.as_ref(), deadline).await?;
                Err(Error::new(ErrorKind::Contention, "the fence failed and holds again; try again"))
            }
        }
    }
}

/// Returns whether one of these sorted keys lies directly below another.
fn has_parents(names: &[Key]) -> bool {
    let parents = names.iter().filter_map(|key| key.as_bytes().rsplitn(2, |byte| *byte == b'/').nth(1));
    parents.into_iter().any(|parent| names.binary_search_by(|key| key.as_bytes().cmp(parent)).is_ok())
}

fn sum(revision: Revision, results: &[OpResult]) -> Result<Deleted> {
    let mut total = Deleted { revision, ..Deleted::default() };
    for result in results {
        match result {
            OpResult::Deleted { removed, .. } => total.removed += removed,
            OpResult::Put { .. } => return Err(mismatched_reply()),
        }
    }
    Ok(total)
}
