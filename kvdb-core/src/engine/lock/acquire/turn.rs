//! Waits in a lock's queue until no earlier waiter blocks the call.
//!
//! Nobody can overtake, so the earlier waiters only become fewer. A waiter watches its nearest blocker, and also the one before it. When
//! the farther one leaves, the waiter rereads the queue during the nearer one's turn. That one's deletion then grants the lock without
//! another request. Without this look-ahead, a turn among 10 handles takes 1.25 to 1.65 times as long if the server is 2 ms away.

use std::collections::HashSet;
use std::pin::{Pin, pin};
use std::sync::Arc;

use futures_util::future::{MaybeDone, maybe_done};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::Instant;

use super::{Acquired, LockCall, Waiter, ensure_queued};
use crate::backend::LockQueues;
use crate::engine::deadline::Deadline;
use crate::engine::lock::guard::UNWATCHED;
use crate::engine::lock::line::Neighbour;
use crate::engine::lock::queue::{Position, Queue};
use crate::engine::lock::tail::View;
use crate::engine::lock::wait::{Blockers, Cleared};
use crate::types::LockPurpose;
use crate::{Entry, Key, Result, Revision, Scan};

/// What the store has shown of the queue along with the waiter's write.
pub(super) enum Listed {
    Nothing,
    Names(Vec<Key>),
    View(View),
}

/// Why a waiter doesn't hold the lock yet.
struct Behind {
    /// The wait ends when one of these has cleared.
    blockers: Vec<Blockers>,
    /// The waiter before the only blocker.
    farther: Option<Blockers>,
    /// Whether the waiter holds the lock once the blockers have been deleted.
    then_holder: bool,
    /// The read that has shown this, and when it arrived.
    queue: Queue,
    read_at: Instant,
}

impl LockCall {
    /// Resolves when no earlier waiter blocks this one. `epoch` is the store's epoch before the waiter's key was written.
    pub(super) async fn until_first(&self, waiter: &Waiter, listed: Listed, epoch: u64) -> Result<Acquired> {
        let view = self.first_view(waiter, listed).await?;
        match self.assess(waiter, view).await? {
            // Boxed to keep this large future out of calls that don't have to wait.
            Some(behind) => Box::pin(self.wait_behind(waiter, behind, epoch)).await,
            None => Ok(Acquired::Read),
        }
    }

    async fn wait_behind(&self, waiter: &Waiter, mut behind: Behind, epoch: u64) -> Result<Acquired> {
        'blockers: loop {
            *waiter.first_seen.lock() = behind.queue.waiters.first().cloned();
            let blockers = behind.blockers.clone();
            let mut nearest = pin!(maybe_done(self.until_any_left(waiter, blockers.clone(), behind.queue.revision)));
            while let Some(farther) = behind.farther.take().filter(|_| self.looks_ahead(waiter, &blockers)) {
                let cleared = tokio::select! {
                    biased;
                    () = &mut nearest => break,
                    cleared = self.until_left(waiter, farther, behind.queue.revision) => cleared,
                };
                match beside(nearest.as_mut(), self.reassess(waiter, &behind.queue, cleared)).await {
                    Ok(None) => return Ok(Acquired::Read),
                    Ok(Some(next)) => behind = next,
                    // The read was only meant to save time.
                    Err(error) if error.is_transient() => {}
                    Err(error) => return Err(error),
                }
                if behind.blockers != blockers {
                    continue 'blockers;
                }
            }
            nearest.as_mut().await;
            let cleared = nearest.take_output().unwrap_or(Cleared::Unclear);
            *waiter.first_seen.lock() = None;
            self.locks.core.ensure_open()?;
            let is_alive = waiter.session.is_alive();
            match cleared {
                Cleared::HandedOver if is_alive && self.locks.leases.held_keys.epoch() == epoch => {
                    return Ok(Acquired::Read);
                }
                Cleared::Deleted if is_alive && behind.then_holder => {
                    return Ok(if behind.read_at.elapsed() < UNWATCHED { Acquired::Read } else { Acquired::Deduced });
                }
                _ => match self.reassess(waiter, &behind.queue, cleared).await? {
                    Some(next) => behind = next,
                    None => return Ok(Acquired::Read),
                },
            }
        }
    }

    /// Returns whether a second watch can speed up the hand-over. Recipes wait for too long to gain from it. On a store with reservations,
    /// the queue must be read anyway, because a blocker may leave its reservation behind.
    fn looks_ahead(&self, waiter: &Waiter, blockers: &[Blockers]) -> bool {
        self.purpose == LockPurpose::Lock
            && self.locks.core.lock_delay().is_none()
            && blockers.iter().all(|blockers| self.neighbour(waiter, blockers).is_none())
    }

    fn shortcuts(&self, waiter: &Waiter) -> Option<&dyn LockQueues> {
        self.locks.core.backend.extras().lock_queues.filter(|_| waiter.is_confirmed)
    }

    fn neighbour(&self, waiter: &Waiter, blockers: &Blockers) -> Option<Neighbour> {
        self.line.neighbour(&blockers.only()?.0, &waiter.session.lease)
    }

    async fn until_any_left(&self, waiter: &Waiter, blockers: Vec<Blockers>, after: Revision) -> Cleared {
        let keys = blockers.iter().flat_map(Blockers::keys);
        let delayed = keys.filter_map(|key| self.directory.waiter_of(key)).collect();
        let mut waits: FuturesUnordered<_> =
            blockers.into_iter().map(|one| self.until_left(waiter, one, after)).collect();
        tokio::select! {
            biased;
            Some(cleared) = waits.next() => cleared,
            () = self.locks.until_delay_ends(delayed) => Cleared::Unclear,
        }
    }

    async fn until_left(&self, waiter: &Waiter, blockers: Blockers, after: Revision) -> Cleared {
        let Some((neighbour, (_, written))) = self.neighbour(waiter, &blockers).zip(blockers.only()) else {
            return self.watch(waiter, &blockers, Some(after)).await;
        };
        let mut handed_over = pin!(neighbour.until_handed_over(*written).fuse());
        tokio::select! {
            biased;
            is_ours = &mut handed_over => if is_ours { return Cleared::HandedOver },
            () = self.line.until_stalled() => {}
        }
        // `after` may be too old to replay by now.
        tokio::select! {
            biased;
            true = handed_over => Cleared::HandedOver,
            cleared = self.watch(waiter, &blockers, None) => cleared,
        }
    }

    async fn watch(&self, waiter: &Waiter, blockers: &Blockers, after: Option<Revision>) -> Cleared {
        // Boxed, because it is large and a waiter behind a neighbour seldom needs it.
        let by_feed = |after| Box::pin(self.locks.until_cleared(blockers.clone(), after, Some(&waiter.entry)));
        let Some((queues, (key, written))) = self.shortcuts(waiter).zip(blockers.only()) else {
            return by_feed(after).await;
        };
        match queues.until_deleted(&waiter.session.lease, key, *written).await {
            Ok(true) => return Cleared::Deleted,
            Ok(false) => {}
            Err(_) => drop(by_feed(None).await),
        }
        Cleared::Unclear
    }

    async fn first_view(&self, waiter: &Waiter, listed: Listed) -> Result<View> {
        let named = match listed {
            Listed::View(view) => return Ok(view),
            Listed::Names(names) => self.named(waiter, names).await,
            Listed::Nothing => None,
        };
        match named {
            Some(queue) => Ok(View::Complete(queue)),
            // Boxed, because most stores have listed the queue already.
            None if self.tail.is_some() => Box::pin(self.view(&waiter.entry)).await,
            None => Box::pin(self.shared_view(&waiter.entry)).await,
        }
    }

    /// Returns the queue of these names, and reads those that this handle hasn't written.
    async fn named(&self, waiter: &Waiter, names: Vec<Key>) -> Option<Queue> {
        let mut entries = Vec::new();
        let mut unknown = Vec::new();
        for name in names {
            match self.line.entry(&name) {
                Some(entry) => entries.push(entry),
                None => unknown.push(name),
            }
        }
        if !unknown.is_empty() {
            let read = self.locks.core.outages.call(self.shortcuts(waiter)?.entries(&waiter.session.lease, &unknown));
            entries.extend(Deadline::new(self.timeout).one(read).await.ok()?);
        }
        Some(Queue::new(&self.directory, entries, waiter.entry.created))
    }

    async fn shared_view(&self, waiter: &Entry) -> Result<View> {
        let list = || {
            let core = Arc::clone(&self.locks.core);
            let range = self.directory.range();
            let deadline = Deadline::new(self.timeout);
            async move { core.present(&range, deadline).await }.boxed()
        };
        let (entries, revision) = self.line.listing(waiter, list).await?;
        Ok(View::Complete(Queue::new(&self.directory, entries, revision)))
    }

    /// Reads the queue, or its tail.
    async fn view(&self, waiter: &Entry) -> Result<View> {
        let scan = self.tail.map_or_else(Scan::default, |tail| tail.scan(waiter.created));
        let listed = self.locks.core.entries(&self.directory.range(), &scan, Deadline::new(self.timeout)).await?;
        Ok(View::new(self.tail, &self.directory, waiter, listed))
    }

    /// Returns what is left of a queue, if the store can tell that from the names alone.
    async fn remaining(&self, waiter: &Waiter, known: &Queue) -> Option<Queue> {
        let names = self.shortcuts(waiter)?.names(&waiter.session.lease, self.directory.prefix());
        let names = self.locks.core.outages.call(names);
        let names: HashSet<Key> = Deadline::new(self.timeout).one(names).await.ok()?.into_iter().collect();
        let entries = known.waiters.iter().filter(|other| names.contains(&other.key)).cloned().collect();
        Some(Queue::new(&self.directory, entries, known.revision))
    }

    /// Reads the queue again after a wait has ended.
    async fn reassess(&self, waiter: &Waiter, known: &Queue, cleared: Cleared) -> Result<Option<Behind>> {
        self.locks.core.ensure_open()?;
        // An unclear wait can mean that a name now belongs to a later waiter.
        let remaining = if cleared == Cleared::Unclear { None } else { self.remaining(waiter, known).await };
        let view = match remaining {
            Some(queue) => View::Complete(queue),
            None => self.view(&waiter.entry).await?,
        };
        self.assess(waiter, view).await
    }

    /// Returns `None` if the waiter holds the lock.
    async fn assess(&self, waiter: &Waiter, view: View) -> Result<Option<Behind>> {
        let entry = &waiter.entry;
        let (View::Complete(queue) | View::Partial(_, queue)) = &view;
        ensure_queued(queue, entry)?;
        self.check_for_election(queue, entry)?;
        let queue = match view {
            View::Complete(queue) => queue,
            View::Partial(tail, queue) => match tail.blockers(&queue, &self.directory, entry, self.mode)? {
                Some((blockers, farther)) => {
                    return Ok(Some(Behind { blockers, farther, then_holder: false, queue, read_at: Instant::now() }));
                }
                None => Box::pin(self.locks.queue(&self.directory, Deadline::new(self.timeout))).await?,
            },
        };
        let queue = self.locks.settle_orphans(&self.directory, queue, entry, self.timeout).await?;
        let Position::Behind { blockers, farther, then_holder } =
            queue.position(&self.directory, &entry.key, self.mode)?
        else {
            return Ok(None);
        };
        if self.wait.is_zero() {
            return Err(self.taken(&queue));
        }
        // A blocker may leave its reservation behind.
        let then_holder = then_holder && queue.reservations.is_empty();
        let farther = farther.map(|farther| *farther);
        Ok(Some(Behind { blockers: vec![blockers], farther, then_holder, queue, read_at: Instant::now() }))
    }
}

/// Runs `step`, and keeps polling `wait`, whose requests could otherwise block it.
async fn beside<T>(wait: Pin<&mut MaybeDone<impl Future>>, step: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        output = step => output,
        never = wait.then(|()| std::future::pending()) => never,
    }
}
