//! Helpers for feeds, the streams of changes that a backend supplies to watches: batching by revision, and reconnect
//! backoff.

use std::collections::VecDeque;
use std::time::Duration;

use futures_core::stream::BoxStream;
use futures_util::stream;
use kvdb_core::backend::{Backoff, compacted};
use kvdb_core::{Change, Changes, Result, Revision};

/// What a feed reads its changes from.
pub trait Source: Send + 'static {
    /// Returns the next changes. An error ends the feed.
    fn next(&mut self) -> impl Future<Output = Result<Changes>> + Send;
}

/// Returns the changes of `source` as a stream, which ends after the first error.
pub fn feed(source: impl Source) -> BoxStream<'static, Result<Changes>> {
    Box::pin(stream::try_unfold(source, |mut source| async { Ok(Some((source.next().await?, source))) }))
}

/// Returns the backoff between a feed's attempts to reconnect.
#[must_use]
pub const fn backoff() -> Backoff {
    Backoff::between(Duration::from_millis(20), Duration::from_secs(2))
}

/// Groups changes into one batch per revision. Changes must be pushed in revision order.
///
/// A revision is complete when the next one begins, or when [`Batches::complete`] is called. A complete batch can be
/// delivered immediately, so a long history is never held in memory in full.
#[derive(Debug)]
pub struct Batches {
    ready: VecDeque<Changes>,
    /// The last revision, which may get more changes.
    open: Option<(Revision, Vec<Change>)>,
    /// Changes up to this revision are left out.
    start: Revision,
    /// All changes up to this revision are delivered or ready.
    reached: Revision,
    /// The revision of the last progress event.
    progress: Revision,
    /// The revision passed to `promise`, until a progress event has covered it.
    target: Option<Revision>,
}

impl Batches {
    /// Delivers the changes above `start`.
    #[must_use]
    pub const fn new(start: Revision) -> Self {
        Self { ready: VecDeque::new(), open: None, start, reached: start, progress: Revision::ZERO, target: None }
    }

    /// Promises to report progress once all changes up to `target` are delivered.
    pub const fn promise(&mut self, target: Revision) {
        self.target = Some(target);
    }

    /// Returns whether a promised progress event is still outstanding.
    #[must_use]
    pub const fn owes_progress(&self) -> bool {
        self.target.is_some()
    }

    /// Returns the next batch or progress that is ready.
    pub fn pop(&mut self) -> Option<Changes> {
        self.ready.pop_front()
    }

    /// Returns whether nothing is ready.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// Adds a change, which completes the revisions before its own.
    ///
    /// # Errors
    /// Fails if completing the previous revision fails; see [`Batches::complete`].
    pub fn push(&mut self, revision: Revision, change: Change) -> Result<()> {
        match &mut self.open {
            Some((open, changes)) if *open == revision => changes.push(change),
            _ => {
                self.complete()?;
                self.open = Some((revision, vec![change]));
            }
        }
        Ok(())
    }

    /// Notes that the last revision has no more changes.
    ///
    /// # Errors
    /// Returns `Compacted` if a progress event has already covered the revision, because other changes may be missing too.
    pub fn complete(&mut self) -> Result<()> {
        let Some((revision, changes)) = self.open.take() else { return Ok(()) };
        if revision <= self.progress {
            return Err(compacted(self.progress.next()));
        }
        if revision <= self.start {
            return Ok(());
        }
        self.reached = self.reached.max(revision);
        self.ready.push_back(Changes::Batch { revision, changes });
        if self.target.is_some_and(|target| revision >= target) {
            self.advance(revision);
        }
        Ok(())
    }

    /// Records that all changes up to `revision` have been pushed. Does nothing while the last revision is incomplete.
    pub fn advance(&mut self, revision: Revision) {
        if self.open.is_some() {
            return;
        }
        let promised = self.target.take_if(|target| revision >= *target).is_some();
        if promised || revision > self.reached {
            self.reached = self.reached.max(revision);
            self.progress = self.reached;
            self.ready.push_back(Changes::Progress(self.reached));
        }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::{ErrorKind, Key};

    use super::*;

    fn push(batches: &mut Batches, revisions: &[u64]) -> Result<()> {
        revisions.iter().try_for_each(|revision| {
            let revision = Revision::new(*revision);
            batches.push(revision, Change::Delete { key: Key::from("k"), revision, expired: false, previous: None })
        })
    }

    /// Returns each ready revision with its number of changes, which is 0 for a progress event.
    fn ready(batches: &mut Batches) -> Vec<(u64, usize)> {
        std::iter::from_fn(|| batches.pop())
            .map(|changes| match changes {
                Changes::Batch { revision, changes } => (revision.get(), changes.len()),
                Changes::Progress(revision) => (revision.get(), 0),
                Changes::Resync { .. } => panic!("never sent"),
            })
            .collect()
    }

    #[test]
    fn a_revision_waits_for_its_last_change_and_earlier_ones_do_not() {
        let mut batches = Batches::new(Revision::new(2));
        push(&mut batches, &[1, 2, 3, 4, 4]).unwrap();
        assert_eq!(ready(&mut batches), [(3, 1)], "what lies at or below the start is left out");
        batches.advance(Revision::new(9));
        push(&mut batches, &[4]).unwrap();
        assert_eq!(ready(&mut batches), []);
        batches.complete().unwrap();
        assert_eq!(ready(&mut batches), [(4, 3)]);
    }

    #[test]
    fn a_promised_progress_comes_behind_the_history() {
        let mut batches = Batches::new(Revision::new(1));
        batches.promise(Revision::new(5));
        push(&mut batches, &[3]).unwrap();
        batches.complete().unwrap();
        batches.advance(Revision::new(4));
        assert_eq!((ready(&mut batches), batches.owes_progress()), (vec![(3, 1), (4, 0)], true));
        push(&mut batches, &[6]).unwrap();
        batches.complete().unwrap();
        assert_eq!((ready(&mut batches), batches.owes_progress()), (vec![(6, 1), (6, 0)], false));
        batches.advance(Revision::new(6));
        assert_eq!(ready(&mut batches), [], "a progress that says nothing new is left out");
        batches.promise(Revision::new(6));
        batches.advance(Revision::new(6));
        assert_eq!(ready(&mut batches), [(6, 0)]);
    }

    #[test]
    fn a_change_below_the_last_progress_is_a_gap() {
        let mut batches = Batches::new(Revision::new(1));
        batches.advance(Revision::new(7));
        push(&mut batches, &[7]).unwrap();
        let error = batches.complete().unwrap_err();
        assert_eq!(*error.kind(), ErrorKind::Compacted { oldest: Revision::new(8) });
    }
}
