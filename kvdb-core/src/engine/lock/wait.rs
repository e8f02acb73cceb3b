//! Watches a lock's queue until earlier waiters have left.
//!
//! If a watch breaks, we read the current state instead of resuming, because the store may have been restored in the
//! meantime. Once a restored store has passed the watch's revision again, a resumed watch would miss deletions without
//! reporting a gap.

use futures_util::StreamExt;

use super::Locks;
use crate::backend::Backoff;
use crate::{Capabilities, Change, Changes, Entry, Error, ErrorKind, Key, KeyRange, Result, Revision, WatchSpec};

/// The earlier waiters that must leave first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Blockers {
    /// The key of the only blocker, or the whole queue.
    range: KeyRange,
    /// The keys that still exist, with their revisions: a key with another revision belongs to another waiter.
    present: Vec<(Key, Revision)>,
    /// How many blockers may remain.
    allowed: usize,
    /// Whether a blocker has left and we missed its deletion.
    is_unclear: bool,
}

/// How a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cleared {
    /// The deletions were seen.
    Deleted,
    /// The only blocker held the lock in this handle, and has released it.
    HandedOver,
    /// A deletion was missed, or the waiter's own key is gone, so the queue must be read again.
    Unclear,
}

impl Blockers {
    pub(super) fn one(key: Key, written: Revision) -> Self {
        Self { range: KeyRange::single(key.clone()), present: vec![(key, written)], allowed: 0, is_unclear: false }
    }

    /// Waits for several waiters in a queue, until at most `allowed` of them remain.
    pub(super) fn several(directory: &str, present: Vec<(Key, Revision)>, allowed: usize) -> Self {
        Self { range: KeyRange::prefix(directory.as_bytes()), present, allowed, is_unclear: false }
    }

    /// Returns the key and its revision if there is only one blocker to watch.
    pub(super) fn only(&self) -> Option<&(Key, Revision)> {
        self.range.as_single().and(self.present.first())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.present.iter().map(|(key, _)| key)
    }

    fn cleared(&self) -> Option<Cleared> {
        let cleared = if self.is_unclear { Cleared::Unclear } else { Cleared::Deleted };
        (self.present.len() <= self.allowed).then_some(cleared)
    }

    /// Removes the blockers that have left.
    fn apply(&mut self, changes: &Changes) {
        match changes {
            Changes::Batch { changes, .. } => changes.iter().for_each(|change| match change {
                Change::Delete { key, .. } => self.present.retain(|(blocker, _)| blocker != key),
                Change::Put { entry, .. } => {
                    self.retain(|key, written| *key != entry.key || written == entry.modified);
                }
            }),
            Changes::Resync { present, .. } => {
                self.retain(|key, written| present.iter().any(|it| it.key == *key && it.modified == written));
            }
            Changes::Progress(_) => {}
        }
    }

    /// Removes blockers whose deletion was not seen.
    fn retain(&mut self, is_present: impl Fn(&Key, Revision) -> bool) {
        let before = self.present.len();
        self.present.retain(|(key, written)| is_present(key, *written));
        self.is_unclear |= self.present.len() < before;
    }
}

impl Locks {
    /// Resolves when a key was deleted or overwritten. It must have existed at the revision `after`.
    pub(super) async fn until_changed(&self, key: &Key, written: Revision, after: Revision) {
        self.until_cleared(Blockers::one(key.clone(), written), Some(after), None).await;
    }

    /// Like [`Locks::until_changed`], but also resolves if the watch breaks.
    pub(super) async fn until_changed_or_unknown(&self, key: &Key, written: Revision, after: Revision) {
        let _ = self.follow(&mut Blockers::one(key.clone(), written), Some(after), None).await;
    }

    /// Resolves when enough blockers have left, or the store has lost the key of `waiter`. All blockers must have existed
    /// at the revision `after`. Without one, the wait begins by reading them.
    pub(super) async fn until_cleared(
        &self,
        mut blockers: Blockers,
        mut after: Option<Revision>,
        waiter: Option<&Entry>,
    ) -> Cleared {
        let mut backoff = Backoff::new();
        loop {
            match self.follow(&mut blockers, after.take(), waiter).await {
                Ok(cleared) => return cleared,
                Err(error) if matches!(error.kind(), ErrorKind::Closed | ErrorKind::StoreGone) => {
                    return Cleared::Unclear;
                }
                // The queue cannot be read, so it is unknown whether the blockers have left. The wait continues.
                Err(error) => tracing::debug!(%error, "the queue of a lock cannot be read; trying again"),
            }
            backoff.pause().await;
        }
    }

    /// Follows the blockers with a single watch until it breaks. `after` is `None` if an earlier watch broke.
    async fn follow(
        &self,
        blockers: &mut Blockers,
        after: Option<Revision>,
        waiter: Option<&Entry>,
    ) -> Result<Cleared> {
        let core = &self.core;
        core.ensure_open()?;
        let has_history = core.has(Capabilities::WATCH_RESUME);
        let resumed = after.filter(|_| has_history && !(waiter.is_some() && core.backend.facts().replays_late));
        let spec = WatchSpec::new(blockers.range.clone(), resumed, false);
        // If the store rejects the watch permanently, the read below still shows whether the blockers have left.
        let feed = match core.deadline(None).one(core.open_feed(&spec)).await {
            Err(error) if error.is_transient() => return Err(error),
            feed => feed,
        };
        let begins_there = |after: &Revision| has_history && feed.as_ref().is_ok_and(|feed| feed.revision == *after);
        let covered = resumed.or(after.filter(begins_there));
        let mut known = covered.unwrap_or_default();
        if covered.is_none() {
            // Boxed: otherwise every waiter and holder would reserve memory for this large future.
            let (present, revision) = Box::pin(core.present(&blockers.range, core.deadline(None))).await?;
            blockers.apply(&Changes::Resync { revision, present });
            known = revision;
        }
        if let Some(cleared) = blockers.cleared() {
            return Ok(cleared);
        }
        if after.is_none() && self.is_gone(waiter).await? {
            return Ok(Cleared::Unclear);
        }
        let mut feed = feed?;
        while let Some(changes) = feed.changes.next().await.transpose()? {
            match &changes {
                // The watch was opened before the read, so it can repeat changes that the read included.
                Changes::Batch { revision, .. } if *revision <= known => continue,
                // The revision can decrease if the store was restored.
                Changes::Resync { revision, .. } => {
                    known = *revision;
                    if self.is_gone(waiter).await? {
                        return Ok(Cleared::Unclear);
                    }
                }
                Changes::Batch { .. } | Changes::Progress(_) => {}
            }
            blockers.apply(&changes);
            if let Some(cleared) = blockers.cleared() {
                return Ok(cleared);
            }
        }
        Err(Error::new(ErrorKind::Unavailable, "the store ended the watch"))
    }

    /// Returns whether the key of a waiter is missing, or belongs to another waiter.
    async fn is_gone(&self, waiter: Option<&Entry>) -> Result<bool> {
        let Some(waiter) = waiter else { return Ok(false) };
        let now = Box::pin(self.core.fetch(&waiter.key, &mut self.core.deadline(None))).await?;
        Ok(now.entry.is_none_or(|entry| entry.modified != waiter.modified))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(n: u64) -> Revision {
        Revision::new(n)
    }

    fn entry(key: &str, n: u64) -> Entry {
        let (key, value) = (Key::from(key), crate::Bytes::new());
        Entry { key, value, created: at(n), modified: at(n), version: None, lease: None, ttl: None }
    }

    fn put(key: &str, n: u64) -> Change {
        Change::Put { entry: entry(key, n), previous: None }
    }

    fn deleted(key: &str) -> Change {
        Change::Delete { key: Key::from(key), revision: at(9), expired: false, previous: None }
    }

    fn batch(changes: Vec<Change>) -> Changes {
        Changes::Batch { revision: at(9), changes }
    }

    fn three() -> Blockers {
        Blockers::several(
            "q/",
            vec![(Key::from("q/a"), at(1)), (Key::from("q/b"), at(2)), (Key::from("q/c"), at(3))],
            1,
        )
    }

    #[test]
    fn only_their_own_deletions_count() {
        let mut blockers = three();
        blockers.apply(&batch(vec![deleted("q/a"), put("q/a", 10), deleted("q/x"), put("q/b", 2)]));
        assert_eq!(blockers.cleared(), None);
        // A later waiter has reused the key.
        blockers.apply(&batch(vec![deleted("q/a")]));
        assert_eq!(blockers.cleared(), None);
        blockers.apply(&batch(vec![deleted("q/c")]));
        assert_eq!(blockers.cleared(), Some(Cleared::Deleted));
    }

    #[test]
    fn a_blocker_that_is_missing_has_left_unseen() {
        let mut blockers = three();
        blockers.apply(&Changes::Resync {
            revision: at(10),
            present: vec![entry("q/a", 10), entry("q/b", 2), entry("q/c", 3)],
        });
        assert_eq!(blockers.cleared(), None);
        blockers.apply(&batch(vec![put("q/b", 11)]));
        assert_eq!(blockers.cleared(), Some(Cleared::Unclear));
    }
}
