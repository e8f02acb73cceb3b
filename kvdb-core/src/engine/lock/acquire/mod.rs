//! Taking a lock: enter the queue, wait until the earlier waiters have left, and return a guard.
//!
//! An uncontended lock is one round trip on a store that writes a key and lists the queue in one transaction.

mod enter;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use self::enter::Place;
use self::turn::Listed;
use super::Locks;
use super::cancel::{Dropped, ToTheEnd};
use super::guard::{Held, LockGuard};
use super::line::{Line, Seat};
use super::queue::{Directory, Position, Queue, WaiterKeys, lease_lost};
use super::tail::Tail;
use crate::engine::core::closed_error;
use crate::engine::deadline::{Deadline, later, later_than, rounded};
use crate::engine::keys::pair;
use crate::engine::lease::SessionUse;
use crate::types::{Cancellation, LockPurpose, LockRole};
use crate::{
    Bytes, Capabilities, Entry, Error, ErrorKind, KvAction, LockLayout, LockMode, LockOptions, Result, Retry, Revision,
    Scan,
};

struct Waiter {
    entry: Entry,
    session: SessionUse,
    seat: Option<Seat>,
    /// Whether the reply to the waiter's write has arrived. If not, reads through its lease may still lack earlier waiters.
    is_confirmed: bool,
    /// While the waiter watches its blockers, the first waiter in its last read. Never locked across an await.
    first_seen: Mutex<Option<Entry>>,
}

/// How the waiter became the holder.
enum Acquired {
    /// The waiter is first, and a recent reply has shown that its key or its lease exists.
    Read,
    /// The blockers have left, but the waiter has not checked that its own key still exists.
    Deduced,
    /// The waiter was first, and has created the Go library's key.
    WithPortworxKey(Entry),
}

/// A validated lock call. It runs to completion, so dropping it leaves nothing behind in the store.
pub(crate) struct LockCall {
    locks: Arc<Locks>,
    name: String,
    directory: Directory,
    layout: LockLayout,
    id: String,
    ttl: Duration,
    /// The longest lock delay, if the lock has one.
    delay: Option<Duration>,
    hold: Option<Duration>,
    timeout: Duration,
    until: Instant,
    wait: Duration,
    /// How much longer this call may wait for a recovery delay without using up its `wait`.
    recovery_wait: Duration,
    mode: LockMode,
    purpose: LockPurpose,
    /// `None` if the waiter reads the whole queue.
    tail: Option<Tail>,
    record: Bytes,
    cancellation: Cancellation,
    role: LockRole,
    line: Arc<Line>,
}

impl Locks {
    pub(crate) async fn lock(self: &Arc<Self>, name: &str, options: LockOptions) -> Result<LockGuard> {
        let request = self.request(name, options)?;
        ToTheEnd::new(&self.core.runtime, |dropped| request.run(dropped)).await
    }

    /// Validates a lock call without contacting the store.
    pub(crate) fn request(self: &Arc<Self>, name: &str, options: LockOptions) -> Result<LockCall> {
        self.core.ensure_open()?;
        self.core.require(Capabilities::LEASES)?;
        // The Go library has only exclusive locks, so a layout that nobody asked for must not exclude the other modes.
        let needs_own_layout = self.core.held_go_keys.is_some() && options.mode != LockMode::Exclusive;
        let layout = options.layout.unwrap_or(if needs_own_layout { LockLayout::Kvdb } else { self.layout });
        layout.check(self.core.backend.capabilities())?;
        if layout != LockLayout::Kvdb && options.mode != LockMode::Exclusive {
            return Err(Error::invalid(format!(
                "a lock in the layout `{layout}` has one holder; take this one in the layout `kvdb`"
            )));
        }
        let directory = self.directory(name, layout)?;
        let ttl = options.ttl.unwrap_or(self.ttl);
        self.leases.check_ttl(ttl)?;
        let settings = self.settings.lock();
        let wait = options.wait.unwrap_or(settings.wait);
        let hold = options.hold.or(settings.hold).filter(|hold| !hold.is_zero());
        let recovery_wait = settings.recovery_wait;
        drop(settings);
        let id = options.id.unwrap_or_else(|| self.core.random.holder_id());
        // Read the whole queue if the call doesn't wait, because its error names the holder, or if the store has
        // reservations, which can be anywhere in the queue.
        let reads_tail = !wait.is_zero() && self.core.lock_delay().is_none();
        let request = LockCall {
            locks: Arc::clone(self),
            name: name.to_owned(),
            record: directory.record(&id, options.mode, options.purpose, &options.value, self.core.now())?,
            directory,
            layout,
            id,
            ttl,
            delay: self
                .core
                .lock_delay()
                .filter(|delay| !delay.is_zero() && !options.skips_delay && layout != LockLayout::Etcd),
            hold,
            timeout: options.timeout.unwrap_or(self.core.timeout),
            until: later(wait),
            wait,
            recovery_wait,
            mode: options.mode,
            purpose: options.purpose,
            tail: Tail::of(options.mode).filter(|_| reads_tail && self.core.has(Capabilities::NATIVE_TXN)),
            cancellation: options.cancellation,
            role: match options.role {
                LockRole::Standby if layout != LockLayout::Kvdb || !reads_tail => LockRole::Runner,
                role => role,
            },
            line: self.lines.of(name),
        };
        let longest = WaiterKeys::new(request.directory.prefix(), &self.core.random.unique_id()).cancel;
        self.core.check_put(&longest, &request.record)?;
        Ok(request)
    }
}

impl LockCall {
    async fn run(mut self, mut dropped: Dropped) -> Result<LockGuard> {
        let held_keys = Arc::clone(&self.locks.leases.held_keys);
        let mut before = held_keys.before_write(self.ttl);
        let (mut waiter, listed) = loop {
            match self.enter().await {
                Ok(Place::InQueue { waiter, listed }) => break (*waiter, listed),
                Ok(Place::Beside(holder)) => return Err(self.stand_by(&holder, &mut dropped).await),
                Err(error) => self.wait_for_recovery(error, &mut dropped).await?,
            }
            before = held_keys.before_write(self.ttl);
        };
        let Waiter { entry, session, .. } = &mut waiter;
        session.held_key = held_keys.add(&session.lease, &entry.key, entry.modified, before, self.timeout).await;
        let outcome = tokio::select! {
            biased;
            error = self.until_given_up(&mut dropped) => Err(error),
            () = waiter.session.until_lost() => Err(lease_lost()),
            acquired = self.acquire(&waiter, listed, before.epoch) => acquired,
            () = tokio::time::sleep_until(self.until) => self.check_at_deadline(&waiter).await,
            // Boxed to keep this large future out of calls that don't have to wait.
            never = async { Box::pin(self.locks.report_long_wait(&self.name, &self.directory, self.purpose)).await },
                if matches!(self.purpose, LockPurpose::Lock | LockPurpose::Job) => match never {},
        };
        let outcome = outcome.map_err(|error| {
            let has_lapsed = error == ErrorKind::LockLost && waiter.session.has_lapsed();
            if has_lapsed || error.is_transient() { error.interrupting() } else { error }
        });
        match outcome {
            // If the caller is gone by now, the guard is dropped and releases the lock.
            Ok(acquired) => Ok(self.guard(waiter, acquired)),
            Err(error) => match self.leave(&waiter).await {
                // A caller that cancels needs to know whether the key is gone.
                Err(failed) if self.cancellation.is_cancelled() => Err(failed),
                _ => Err(error),
            },
        }
    }

    /// Waits for the holder to leave, without joining the queue. No lease bounds this wait, so it also ends if the
    /// watch breaks.
    async fn stand_by(&self, queue: &Queue, dropped: &mut Dropped) -> Error {
        let Some(holder) = queue.waiters.first() else { return self.taken(queue) };
        tokio::select! {
            biased;
            error = self.until_given_up(dropped) => error,
            // Boxed, so that other locks do not pay for its size.
            () = Box::pin(self.locks.until_changed_or_unknown(&holder.key, holder.modified, queue.revision)) => self.taken(queue),
        }
    }

    /// Resolves when the call was dropped or cancelled, or its handle was closed.
    async fn until_given_up(&self, dropped: &mut Dropped) -> Error {
        tokio::select! {
            biased;
            _ = dropped => Error::new(ErrorKind::Closed, "nobody waits for the lock any more"),
            () = self.cancellation.cancelled() => {
                Error::new(ErrorKind::LockTimeout { holder: None }, "the wait was cancelled")
            }
            () = self.locks.core.until_closed() => closed_error(),
        }
    }

    /// Waits out a recovery delay as if another process held the lock. Any other error is returned unchanged.
    async fn wait_for_recovery(&mut self, error: Error, dropped: &mut Dropped) -> Result<()> {
        let ErrorKind::Recovering { left } = *error.kind() else { return Err(error) };
        let is_excused = left <= self.recovery_wait;
        self.recovery_wait = self.recovery_wait.saturating_sub(left);
        if is_excused {
            self.until = later_than(self.until.max(Instant::now()), left);
        } else if Instant::now() >= self.until {
            let refused = Error::new(ErrorKind::LockTimeout { holder: None }, error.message().to_owned());
            return Err(if self.role == LockRole::Any { refused.with_retry(Retry::Safe) } else { error });
        }
        tracing::info!(event = "recovery_delay", lock = self.name, "{}", error.message());
        tokio::select! {
            biased;
            error = self.until_given_up(dropped) => Err(error),
            () = tokio::time::sleep_until(later(left).min(self.until)) => Ok(()),
        }
    }

    /// Resolves when the waiter holds the lock.
    async fn acquire(&self, waiter: &Waiter, listed: Listed, epoch: u64) -> Result<Acquired> {
        let acquired = self.until_first(waiter, listed, epoch).await?;
        if self.layout == LockLayout::Portworx {
            return self.create_portworx_key(waiter, !self.wait.is_zero()).await;
        }
        Ok(acquired)
    }

    /// Fails if the waiter must not queue behind a candidate, who would keep the lock for as long as its process runs.
    fn check_for_election(&self, queue: &Queue, waiter: &Entry) -> Result<()> {
        let mut earlier = queue.waiters.iter().take_while(|other| other.key != waiter.key);
        if self.role != LockRole::Any && earlier.any(|other| self.directory.has_purpose(other, LockPurpose::Election)) {
            return Err(Error::invalid(
                "an election has the same name, so its leader would block this job; rename the job",
            ));
        }
        Ok(())
    }

    async fn create_portworx_key(&self, waiter: &Waiter, wait: bool) -> Result<Acquired> {
        let lease = &waiter.session.lease;
        let (key, _) = self.locks.portworx_lock(&self.name, &self.id)?;
        self.locks.leases.reservations.note_portworx_key(&waiter.entry.key, key);
        match self.locks.create_portworx_key(&self.name, &self.id, lease, self.timeout, wait).await {
            Ok(entry) => Ok(Acquired::WithPortworxKey(entry)),
            Err(error) if *error.kind() == ErrorKind::LeaseNotFound => Err(lease_lost()),
            Err(error) => Err(error),
        }
    }

    /// Reads the holder when the wait times out. The error names the holder or explains why the store is unreachable.
    async fn check_at_deadline(&self, waiter: &Waiter) -> Result<Acquired> {
        let mut limit = self.timeout.min(Duration::from_secs(2));
        // A call that does not wait is limited only by its timeout. On some stores this is its first read of the queue.
        if self.wait.is_zero() {
            limit = limit.max(self.timeout.saturating_sub(self.until.elapsed()));
        }
        let unanswered = |error: Error| {
            if *error.kind() == ErrorKind::Timeout {
                return Error::new(ErrorKind::Unavailable, "the store did not return the holder of the lock")
                    .with_source(error);
            }
            error
        };
        if let Some(front) = self.front(waiter, limit).await.map_err(unanswered)? {
            self.check_for_election(&front, &waiter.entry)?;
            return Err(self.taken(&front));
        }
        let queue = self.locks.queue(&self.directory, Deadline::new(limit)).await.map_err(unanswered)?;
        ensure_queued(&queue, &waiter.entry)?;
        self.check_for_election(&queue, &waiter.entry)?;
        let queue = self.locks.settle_orphans(&self.directory, queue, &waiter.entry, limit).await?;
        match queue.position(&self.directory, &waiter.entry.key, self.mode)? {
            Position::Holder if self.layout == LockLayout::Portworx => self.create_portworx_key(waiter, false).await,
            Position::Holder => Ok(Acquired::Read),
            Position::Behind { .. } => Err(self.taken(&queue)),
        }
    }

    /// Returns the front of the queue, if the waiter is blocked and one key shows who is first.
    async fn front(&self, waiter: &Waiter, limit: Duration) -> Result<Option<Queue>> {
        let Some(seen) = waiter.first_seen.lock().clone() else { return Ok(None) };
        let core = &self.locks.core;
        let mut deadline = Deadline::new(limit);
        let entries = if self.tail.is_some() {
            core.entries(&self.directory.range(), &Scan { oldest: true, ..Scan::default() }, deadline).await?.0
        } else {
            let found = core.fetch(&seen.key, &mut deadline).await?.entry;
            Vec::from_iter(found.filter(|entry| entry.created == seen.created))
        };
        let front = Queue::new(&self.directory, entries, Revision::ZERO);
        Ok(front.waiters.first().is_some_and(|first| first.created < waiter.entry.created).then_some(front))
    }

    /// Leaves the queue: now, or in the background once the store can be reached.
    async fn leave(&self, waiter: &Waiter) -> Result<()> {
        if self.locks.core.is_closed() {
            return Ok(());
        }
        let mut deadline = Deadline::new(self.timeout.min(Duration::from_secs(2)));
        let written = (&waiter.entry.key, waiter.entry.modified);
        let left = self.locks.leave(written, &waiter.session, &mut deadline).await;
        if left.is_err() {
            self.locks.leave_later(written, &waiter.session);
        }
        left.map(drop)
    }

    fn guard(self, waiter: Waiter, acquired: Acquired) -> LockGuard {
        let is_deduced = matches!(acquired, Acquired::Deduced);
        let (entry, queue_key) = match acquired {
            Acquired::WithPortworxKey(entry) => (entry, Some((waiter.entry.key, waiter.entry.modified))),
            Acquired::Read | Acquired::Deduced => (waiter.entry, None),
        };
        let mut pair = pair(entry.clone(), self.name, KvAction::Create, entry.modified);
        pair.ttl = Some(self.ttl);
        let go_keys = self.locks.core.held_go_keys.as_ref().filter(|_| queue_key.is_some());
        let go_key = go_keys.map(|keys| keys.insert(entry.key.clone()));
        let key = (entry.key, entry.modified);
        let mut held = Held::new(self.locks, key, queue_key, waiter.session, pair, self.hold, is_deduced);
        held.purpose = self.purpose;
        // Only the release of a sole holder proves that its successor is next.
        held.seat = Mutex::new(waiter.seat.filter(|_| self.mode == LockMode::Exclusive));
        let guard = LockGuard::new(held, self.id);
        guard.keep(go_key);
        guard
    }

    fn taken(&self, queue: &Queue) -> Error {
        let (holder, who) = self.directory.describe(queue.waiters.first());
        let wait = self.wait;
        let waited =
            if wait.is_zero() { "not waited for".to_owned() } else { format!("not free within {:?}", rounded(wait)) };
        let is_orphan = queue.waiters.first().is_some_and(|first| self.directory.waiter_of(&first.key).is_some());
        let until = if is_orphan { " until the lock delay of its ended lease is over" } else { "" };
        Error::new(ErrorKind::LockTimeout { holder }, format!("{who} holds it{until}; {waited}"))
    }
}

/// Checks that a waiter is in the queue. After lost writes, its key can be missing or belong to an earlier waiter.
fn ensure_queued(queue: &Queue, waiter: &Entry) -> Result<()> {
    if queue.waiters.iter().any(|other| other.key == waiter.key && other.modified == waiter.modified) {
        return Ok(());
    }
    let message = "the lease expired while waiting, or the store has lost the waiter's key; take the lock again";
    Err(Error::new(ErrorKind::LockLost, message).with_retry(Retry::Safe))
}
