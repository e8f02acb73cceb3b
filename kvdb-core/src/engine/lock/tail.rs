//! The tail of a queue: a waiter and the few before it. A waiter far back reads only these, so that its cost does not
//! depend on the length of the queue.
//!
//! A tail can prove that a waiter must wait, but never that it holds the lock. With `n` permits, a waiter cannot get
//! one while all `n` waiters directly ahead of it remain. It therefore watches those waiters, and rereads when one
//! leaves.

use super::queue::{Directory, Position, Queue};
use super::wait::Blockers;
use crate::{Entry, LockMode, Result, Revision, Scan};

/// Above this many permits, a waiter watches the whole queue instead of opening one watch per permit.
const MOST_WATCHES: usize = 8;

/// How much of its queue a waiter reads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tail {
    permits: usize,
}

impl Tail {
    /// Returns `None` if waiters in this mode must read the whole queue. A shared waiter's blocker can be anywhere in it.
    pub(super) fn of(mode: LockMode) -> Option<Self> {
        let permits = match mode {
            LockMode::Exclusive => 1,
            LockMode::Permits(permits) => usize::try_from(permits.get()).ok()?,
            _ => return None,
        };
        (permits <= MOST_WATCHES).then_some(Self { permits })
    }

    /// Counts the waiter, its blockers and one extra key. If the extra key is missing, the tail reaches the front of
    /// the queue.
    const fn keys(self) -> usize {
        self.permits + 2
    }

    /// Returns a scan for the tail that ends with the key created at revision `created`.
    pub(super) fn scan(self, created: Revision) -> Scan {
        Scan { newest: Some((self.keys(), created)), ..Scan::default() }
    }

    /// Returns whether `listed` may omit earlier keys. A store that ignores the `newest` hint returns all keys.
    fn is_partial(self, listed: &[Entry], waiter: &Entry) -> bool {
        listed.len() == self.keys() && listed.iter().all(|entry| entry.created <= waiter.created)
    }

    /// Returns the blockers, at least one of which must leave first, or `None` if the whole queue has to be read. Also returns the
    /// waiter before a single blocker.
    ///
    /// # Errors
    /// Same as [`Queue::position`].
    pub(super) fn blockers(
        self,
        tail: &Queue,
        directory: &Directory,
        waiter: &Entry,
        mode: LockMode,
    ) -> Result<Option<(Vec<Blockers>, Option<Blockers>)>> {
        if !tail.reservations.is_empty() || matches!(tail.position(directory, &waiter.key, mode)?, Position::Holder) {
            return Ok(None);
        }
        let earlier = tail.waiters.iter().rev().skip_while(|other| other.key != waiter.key).skip(1);
        let mut earlier = earlier.map(|other| Blockers::one(other.key.clone(), other.modified));
        let blockers = earlier.by_ref().take(self.permits).collect();
        Ok(Some((blockers, earlier.next().filter(|_| self.permits == 1))))
    }
}

/// What a waiter has read of its queue.
#[derive(Debug)]
pub(super) enum View {
    /// Includes every earlier waiter.
    Complete(Queue),
    /// Earlier waiters may be missing.
    Partial(Tail, Queue),
}

impl View {
    /// `tail` is the part that was requested.
    pub(super) fn new(
        tail: Option<Tail>,
        directory: &Directory,
        waiter: &Entry,
        (listed, revision): (Vec<Entry>, Revision),
    ) -> Self {
        let partial = tail.filter(|tail| tail.is_partial(&listed, waiter));
        let queue = Queue::new(directory, listed, revision);
        match partial {
            Some(tail) => Self::Partial(tail, queue),
            None => Self::Complete(queue),
        }
    }
}
