//! Holds and releases a lock, and detects when it is lost.
//!
//! A lock starts in the state `Held` and leaves it exactly once. The state also says what a release still has to delete.
//!
//! | state | a release deletes | next state |
//! |---|---|---|
//! | `Held` | the lock's keys | `Released`, `Lost` or `Closed` |
//! | `Lost(Leftovers)` | what may be left of them | `Lost(Nothing)` |
//! | `Lost(Nothing)`, `Released`, `Closed` | nothing | none |

use std::collections::VecDeque;
use std::fmt;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Locks;
use super::events::Transition;
use super::line::Seat;
use crate::backend::sleep_outside;
use crate::engine::deadline::{Deadline, later_than};
use crate::engine::idle::can_be_idle;
use crate::engine::lease::{AFTER_LOSS, SessionUse};
use crate::types::{Attachment, LockPurpose};
use crate::{CallOptions, Capabilities, Error, ErrorKind, Fence, Key, KvPair, Kvdb, Operation, Result, Revision};

/// How long a lock is held before its key is watched. Many locks are held for only a few round trips, and a watch would
/// add two more: 16 tasks that each make one write under a lock then take 1.1 to 1.7 times as long on a server. A loss during this
/// period is reported up to 50 ms late, but the fence rejects writes immediately.
pub(super) const UNWATCHED: Duration = Duration::from_millis(50);

/// A guard that holds a distributed lock until the lock is released or lost, or the guard is dropped.
///
/// The guard dereferences to a [`KvPair`] whose key is the lock's name.
///
/// A process that was suspended may notice too late that it has lost the lock, so don't rely on timing for safety. If a
/// write must only happen while you hold the lock, protect it with [`LockGuard::fence`].
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let lock = kv.lock("export").id("worker-7").await?;
/// println!("{} holds {} with the token {}", lock.id(), lock.name(), lock.fencing_token());
/// let fence = lock.fence(); // may be sent to other tasks
/// let export = async { kv.put("export/last", "now").fenced_by(fence).await };
/// tokio::select! {
///     exported = export => drop(exported?),
///     lost = lock.lost() => return Err(lost), // the export was dropped
/// }
/// lock.release().await?;
/// assert!(!lock.is_held());
/// # Ok(()) }
/// ```
#[must_use = "the lock is released when its guard is dropped"]
pub struct LockGuard {
    held: Arc<Held>,
    id: String,
    /// The handle through which the lock was taken, with its wrappers.
    handle: OnceLock<Arc<dyn Kvdb>>,
}

/// The state that a guard shares with its loss detection task.
pub(super) struct Held {
    locks: Arc<Locks>,
    /// The lock's key and its revision. This is the waiter's key, or the Go library's key in the `portworx` layout.
    key: (Key, Revision),
    /// The waiter's key and its revision, if `key` is the Go library's key.
    queue_key: Option<(Key, Revision)>,
    session: SessionUse,
    pair: KvPair,
    hold: Option<Duration>,
    since: Instant,
    /// Whether the waiter inferred that it holds the lock from its blockers leaving, without rechecking its own key.
    is_deduced: bool,
    pub(super) purpose: LockPurpose,
    /// Through this, a release passes the lock to the next waiter of this handle.
    pub(super) seat: Mutex<Option<Seat>>,
    /// Whether a task is running [`Held::detect_loss`].
    is_watched: AtomicBool,
    state: watch::Sender<HoldState>,
    /// Values attached by wrappers. Cleared once the lock is no longer held.
    attached: Mutex<Vec<Attachment>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HoldState {
    Held,
    /// Released by its owner. The key is deleted, or will be in the background.
    Released,
    Lost(Debt),
    /// The handle was closed.
    Closed,
}

/// What a lock still has to delete from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Debt {
    /// The keys of a lock that was held until now.
    Keys,
    /// What a lost lock may have left: its reservation for the lock delay, or its key, because a store restarts TTLs after an outage.
    Leftovers,
    Nothing,
}

/// How a lock was lost.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    Lease,
    /// Someone has deleted the key, and no lock delay applies although the lock has one.
    Broken,
    KeyGone,
}

impl Held {
    pub(super) fn new(
        locks: Arc<Locks>,
        key: (Key, Revision),
        queue_key: Option<(Key, Revision)>,
        session: SessionUse,
        pair: KvPair,
        hold: Option<Duration>,
        is_deduced: bool,
    ) -> Self {
        Self {
            locks,
            key,
            queue_key,
            session,
            pair,
            hold,
            since: Instant::now(),
            is_deduced,
            purpose: LockPurpose::Lock,
            seat: Mutex::default(),
            is_watched: AtomicBool::new(false),
            state: watch::Sender::new(HoldState::Held),
            attached: Mutex::default(),
        }
    }

    fn written(&self) -> (&Key, Revision) {
        (&self.key.0, self.key.1)
    }

    fn token(&self) -> Revision {
        // Take the token from the queue, which is all we share with processes that don't use the Go library's key.
        self.queue_key.as_ref().map_or(self.key.1, |(_, written)| *written)
    }

    fn report(&self, transition: Transition) -> Option<Attachment> {
        self.locks.report(transition, self.purpose, &self.pair.key, self.token())
    }

    /// Passes an error to the fatal callback, in a task of its own.
    fn report_later(&self, error: Error) {
        let locks = Arc::clone(&self.locks);
        let error = locks.core.explain(Operation::Lock, &self.pair.key, error);
        self.locks.core.runtime.spawn(async move { locks.fatal(error).await });
    }

    /// Returns whether the lock has a reservation that nobody has begun to delete.
    fn has_reservation(&self) -> bool {
        self.session.has_delay && matches!(*self.state.borrow(), HoldState::Held | HoldState::Lost(Debt::Leftovers))
    }

    /// Called once the key is gone. Returns whether the lock has a reservation and its lease is still alive, which means that
    /// the key was deleted and no delay applies.
    async fn is_broken(&self) -> bool {
        if !self.has_reservation() {
            return false;
        }
        let renewed = Deadline::new(AFTER_LOSS).one(self.locks.core.backend.keep_alive(&self.session.lease)).await;
        if renewed.as_ref().is_err_and(|error| *error == ErrorKind::LeaseNotFound) {
            // Stop the stray key sweep, which would delete the reserved key if the store lost the write that ended the
            // lease.
            self.session.lose();
        }
        renewed.is_ok()
    }

    /// Starts the task that detects the loss, unless it runs already or the lock is no longer held.
    fn watch(self: &Arc<Self>) {
        if *self.state.borrow() == HoldState::Held && !self.is_watched.swap(true, Ordering::AcqRel) {
            self.locks.core.runtime.spawn(Arc::clone(self).detect_loss());
        }
    }

    /// Leaves the `Held` state and notifies subscribers. Returns false if the lock was no longer held.
    fn end(&self, state: HoldState) -> bool {
        let was_held = self.end_silently(state) == Debt::Keys;
        if was_held {
            self.notify();
        }
        was_held
    }

    /// Like [`Held::end`], but notifies nobody. [`Held::notify`] does that later. Only one release gets each debt.
    fn end_silently(&self, next: HoldState) -> Debt {
        let mut debt = Debt::Nothing;
        self.state.send_if_modified(|state| {
            match state {
                HoldState::Held => {
                    *state = next;
                    debt = Debt::Keys;
                }
                HoldState::Lost(left) if next == HoldState::Released => debt = std::mem::replace(left, Debt::Nothing),
                HoldState::Lost(_) | HoldState::Released | HoldState::Closed => {}
            }
            false
        });
        if debt == Debt::Keys {
            let has_expired = next == HoldState::Released && !self.session.is_alive() && !self.locks.core.is_closed();
            self.report(if matches!(next, HoldState::Lost(_)) || has_expired {
                Transition::Lost
            } else {
                Transition::Released
            });
        }
        // Release the session here, because the guard may live long after the lock has ended.
        self.session.release();
        // Drop the attachments outside the mutex, because their destructors run wrapper code.
        let attached = std::mem::take(&mut *self.attached.lock());
        drop(attached);
        debt
    }

    fn take_seat(&self) -> Option<Seat> {
        self.seat.lock().take()
    }

    fn notify(&self) {
        drop(self.take_seat());
        self.state.send_modify(|_| {});
    }

    async fn until_ended(&self) -> HoldState {
        let mut state = self.state.subscribe();
        let ended = state.wait_for(|state| *state != HoldState::Held).await;
        ended.map_or(HoldState::Released, |state| *state)
    }

    /// Detects the loss of the lock and reports it once: its key is gone, or its lease is lost. Also reports once if the
    /// lock is held for longer than `lock_hold`.
    pub(super) async fn detect_loss(self: Arc<Self>) {
        let core = &self.locks.core;
        let name = &self.pair.key;
        let mut too_long = self.hold.map(|hold| (hold, later_than(self.since, hold)));
        let key_gone = async {
            self.until_key_gone().await;
            if self.is_broken().await { Loss::Broken } else { Loss::KeyGone }
        };
        tokio::pin!(key_gone);
        let loss = loop {
            let timer = OptionFuture::from(too_long.map(|(_, at)| tokio::time::sleep_until(at)));
            tokio::select! {
                biased;
                _ = self.until_ended() => return,
                () = core.until_closed() => {
                    self.end(HoldState::Closed);
                    return;
                }
                () = self.session.until_lost() => break Loss::Lease,
                loss = &mut key_gone => break loss,
                Some(()) = timer => {
                    // Check the state, because a release notifies this task only after the store has replied.
                    if let Some((hold, _)) = too_long.take().filter(|_| *self.state.borrow() == HoldState::Held) {
                        let message = format!("held for longer than {hold:?}; it stays held");
                        tracing::warn!(event = "lock_held_too_long", lock = name, "a lock is {message}");
                        let error = Error::new(ErrorKind::LockHoldTimeout, message);
                        // The callback may block for long, and the loss must still be detected.
                        self.report_later(error);
                    }
                }
            }
        };
        let leaves_now = loss == Loss::Broken || (self.session.is_dedicated && !self.session.has_delay);
        let has_leftovers = !leaves_now && (loss == Loss::Lease || self.session.has_delay);
        if !core.is_closed() && self.end(HoldState::Lost(if has_leftovers { Debt::Leftovers } else { Debt::Nothing })) {
            if leaves_now {
                // Delete the remaining keys, which would block other waiters.
                self.locks.leave_later(self.written(), &self.session);
            }
            self.locks.fatal(core.explain(Operation::Lock, name, lost())).await;
        }
    }

    /// Resolves at the lease's local deadline if the handle's runtime may be idle and unable to run the detection task.
    async fn until_expired_unnoticed(&self) {
        while can_be_idle(&self.locks.core.runtime) && *self.state.borrow() == HoldState::Held {
            let left = self.session.valid_until().saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            sleep_outside(left).await;
        }
        std::future::pending().await
    }

    /// Resolves when a key of the lock was deleted or overwritten.
    async fn until_key_gone(&self) {
        // A `Shards` member uses one watch for all its shards.
        if self.purpose == LockPurpose::Shard {
            return std::future::pending().await;
        }
        let (key, written) = self.written();
        let has_history = self.locks.core.has(Capabilities::WATCH_RESUME);
        if self.is_deduced && has_history {
            let now = self.locks.core.fetch(key, &mut Deadline::new(self.locks.core.timeout)).await;
            if now.is_ok_and(|now| now.entry.is_none_or(|entry| entry.modified != written)) {
                return;
            }
        }
        // A watch misses nothing if it is opened late: it begins at a past revision, or with a read of the key.
        if has_history || !self.is_deduced {
            tokio::time::sleep_until(self.since + UNWATCHED).await;
        }
        let gone = self.locks.until_changed(key, written, written);
        match &self.queue_key {
            None => gone.await,
            Some((key, written)) => tokio::select! {
                biased;
                () = gone => {}
                () = self.locks.until_changed(key, *written, *written) => {}
            },
        }
    }
}

fn lost() -> Error {
    Error::new(
        ErrorKind::LockLost,
        "its lease expired, or its key is gone; stop the protected work and take the lock again",
    )
}

/// Newly acquired locks that are not watched yet, oldest first. A single task starts each lock's watch after
/// [`UNWATCHED`], so a lock that is released sooner needs no task. In memory, a task for each lock takes 1.4 times as long.
#[derive(Debug, Default)]
pub(super) struct Recent(Mutex<RecentLocks>);

#[derive(Debug, Default)]
struct RecentLocks {
    due: VecDeque<(Instant, Weak<Held>)>,
    has_task: bool,
}

impl Recent {
    /// Returns when the oldest lock needs its watch. On `None`, the calling task must exit.
    fn next_due(&self) -> Option<Instant> {
        let mut locks = self.0.lock();
        let next = locks.due.front().map(|(due, _)| *due);
        locks.has_task = next.is_some();
        next
    }

    fn take_due(&self, now: Instant) -> Vec<Weak<Held>> {
        let mut locks = self.0.lock();
        let due = locks.due.iter().take_while(|(due, _)| *due <= now).count();
        locks.due.drain(..due).map(|(_, held)| held).collect()
    }
}

async fn watch_due_locks(locks: Weak<Locks>) {
    loop {
        let Some(next) = locks.upgrade().and_then(|locks| locks.recent.next_due()) else { return };
        tokio::time::sleep_until(next).await;
        let Some(locks) = locks.upgrade() else { return };
        locks.recent.take_due(Instant::now()).iter().filter_map(Weak::upgrade).for_each(|held| held.watch());
    }
}

impl LockGuard {
    pub(super) fn new(held: Held, id: String) -> Self {
        let held = Arc::new(held);
        if let Some(gauge) = held.report(Transition::Acquired) {
            held.attached.lock().push(gauge);
        }
        let locks = &held.locks;
        if !held.is_deduced && held.hold.is_none_or(|hold| hold > UNWATCHED) {
            let mut recent = locks.recent.0.lock();
            recent.due.push_back((Instant::now() + UNWATCHED, Arc::downgrade(&held)));
            if !std::mem::replace(&mut recent.has_task, true) {
                locks.core.runtime.spawn(watch_due_locks(Arc::downgrade(locks)));
            }
        } else {
            held.watch();
        }
        Self { held, id, handle: OnceLock::new() }
    }

    /// Keeps a wrapper's attachment alive while the lock is held.
    pub(crate) fn keep(&self, attachment: Option<Attachment>) {
        let mut attached = self.held.attached.lock();
        // Check under the mutex. `end_silently` changes the state before it clears the list, so nothing can leak.
        if *self.held.state.borrow() == HoldState::Held {
            attached.extend(attachment);
        }
    }

    /// Returns the lock's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.held.pair.key
    }

    /// Returns the holder ID that you set when acquiring the lock, or a generated ID if you didn't set one.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the fencing token, a number that increases with each new holder of the lock.
    #[must_use]
    pub fn fencing_token(&self) -> Revision {
        self.held.token()
    }

    /// Returns a fence, which makes a write conditional on this guard still holding the lock.
    ///
    /// A fenced write fails with `LockLost` once the lock has been lost or has passed to another holder.
    #[must_use]
    pub fn fence(&self) -> Fence {
        let (key, written) = self.held.key.clone();
        Fence::new(key, written, self.fencing_token())
    }

    /// Returns whether the lock is still held, as far as this process knows.
    ///
    /// The result can be out of date, because it relies on a clock that stops while the machine is suspended.
    #[must_use]
    pub fn is_held(&self) -> bool {
        *self.held.state.borrow() == HoldState::Held
            && self.held.session.is_alive()
            && !self.held.locks.core.is_closed()
    }

    /// Returns the earliest time at which another process could acquire the lock, or `None` if it is no longer held.
    ///
    /// This deadline is one TTL after the last successful keep-alive was sent, measured by a clock that stops while the
    /// machine is suspended. It is at most 60 seconds away on Consul, and at most one `recovery_delay` away on Redis.
    /// On PostgreSQL, that limit applies during the first 30 seconds after you have requested the lock. kvdb sends at least
    /// three keep-alives per TTL, and each successful one extends the deadline.
    ///
    /// If the store stops responding, [`LockGuard::lost`] resolves only after the deadline has passed, so check this
    /// method instead if your work needs time to stop. [Contract 8.5](crate::contract#8.5) lists the failures in which
    /// only a fence protects your data.
    ///
    /// ```
    /// use std::time::{Duration, Instant};
    ///
    /// use kvdb_core::LockGuard;
    ///
    /// /// Whether another step, which takes five seconds at most, certainly ends before the lock can pass on.
    /// fn has_time(lock: &LockGuard) -> bool {
    ///     lock.valid_until().is_some_and(|end| Instant::now() + Duration::from_secs(5) < end)
    /// }
    /// ```
    #[must_use]
    pub fn valid_until(&self) -> Option<std::time::Instant> {
        // Read the deadline first, because a keep-alive marks a key as lost before it extends the deadline.
        let deadline = self.held.session.valid_until().into_std();
        self.is_held().then_some(deadline)
    }

    /// Returns the time until which Consul's lock delay prevents other processes from acquiring a lost lock.
    ///
    /// This is the final [`valid_until`](Self::valid_until) deadline. Keep the guard until your work has
    /// stopped, because releasing or dropping it ends the delay.
    ///
    /// Returns `None` if the lock is still held, has been released or has no lock delay, or if its key was deleted.
    #[must_use]
    pub fn reserved_until(&self) -> Option<std::time::Instant> {
        let Held { locks, key, queue_key, session, .. } = &*self.held;
        let (waiter, _) = queue_key.as_ref().unwrap_or(key);
        let is_lost = !self.is_held() && !locks.core.is_closed();
        (is_lost && self.held.has_reservation() && locks.leases.reservations.contains(waiter))
            .then(|| session.valid_until().into_std())
    }

    /// Waits until the lock is lost, and returns a `LockLost` error.
    ///
    /// The future resolves when the store reports the loss, when the [`valid_until`](Self::valid_until) deadline
    /// passes, or when the handle is closed. It never resolves if you release the lock first.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If you drop the future, a later call still reports the loss.
    pub async fn lost(&self) -> Error {
        let core = &self.held.locks.core;
        self.held.watch();
        let state = tokio::select! {
            biased;
            state = self.held.until_ended() => state,
            // The task that watches the lock has ended with its runtime.
            () = core.until_closed() => HoldState::Closed,
            () = self.held.until_expired_unnoticed() => return core.explain(Operation::Lock, self.name(), lost()),
        };
        let error = match state {
            HoldState::Lost(_) => lost(),
            HoldState::Closed => Error::new(ErrorKind::LockLost, "the handle was closed, which released it"),
            HoldState::Held | HoldState::Released => std::future::pending().await,
        };
        core.explain(Operation::Lock, self.name(), error)
    }

    /// Fails with `LockLost` unless the lock is held. Unlike [`LockGuard::lost`], it needs no other task to have run.
    #[doc(hidden)]
    pub fn ensure_held(&self) -> Result<()> {
        if self.is_held() { Ok(()) } else { Err(self.held.locks.core.explain(Operation::Lock, self.name(), lost())) }
    }

    /// Reports a loss that the owner has noticed first. A release then deletes the key, in case the store still has it.
    #[doc(hidden)]
    pub fn mark_lost(&self) {
        if !self.held.locks.core.is_closed() && self.held.end(HoldState::Lost(Debt::Leftovers)) {
            self.held.report_later(lost());
        }
    }

    /// Runs `work` until it ends or the lock is lost.
    #[doc(hidden)]
    pub async fn while_held<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        // Declared first, so that it outlives the work.
        let _working = self.held.locks.core.begin_work();
        let mut work = std::pin::pin!(work);
        // If the process was suspended, `work` can wake up before the task that reports the loss.
        let checked = std::future::poll_fn(|context| {
            self.ensure_held().inspect_err(|_| self.mark_lost())?;
            work.as_mut().poll(context).map(Ok)
        });
        tokio::select! {
            biased;
            lost = self.lost() => Err(lost),
            done = checked => done,
        }
    }

    /// Releases the lock. The call passes through the wrappers of the handle that acquired the lock.
    ///
    /// Releasing a lock that has already been released or lost succeeds, and never affects the next holder. If the lock
    /// was lost, this method spends up to one second deleting its key, in case the store still has it.
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the request fails, for example because the store is
    /// unreachable. The lock is then released in the background as soon as possible, or when its lease expires.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the lock is released even if you drop the future.
    #[doc(alias = "unlock")]
    pub async fn release(&self) -> Result<()> {
        match self.handle.get() {
            Some(handle) => handle.unlock_opts(self, CallOptions::default()).await,
            None => self.held.locks.unlock(self, CallOptions::default()).await,
        }
    }

    pub(crate) fn attach(self, handle: Arc<dyn Kvdb>) -> Self {
        // Only the outermost handle attaches, and only once.
        let _ = self.handle.set(handle);
        self
    }
}

impl Locks {
    pub(crate) async fn unlock(self: &Arc<Self>, guard: &LockGuard, options: CallOptions) -> Result<()> {
        let held = &guard.held;
        if !Arc::ptr_eq(self, &held.locks) {
            return Err(Error::new(
                ErrorKind::InvalidLock,
                "the lock was taken through another handle; release it there",
            ));
        }
        // Notify the loss detection task last, so that tearing down its watch doesn't delay the release.
        self.release(held, held.end_silently(HoldState::Released), options).await
    }

    /// Deletes the keys of a lock that has ended.
    async fn release(&self, held: &Held, debt: Debt, options: CallOptions) -> Result<()> {
        let mut release = Release { held, has_left: debt == Debt::Nothing || self.core.is_closed() };
        if !release.has_left && debt == Debt::Leftovers {
            release.has_left = self.leave(held.written(), &held.session, &mut Deadline::new(AFTER_LOSS)).await.is_ok();
        } else if !release.has_left {
            let seat = held.take_seat();
            let existed = self.leave(held.written(), &held.session, &mut self.core.deadline(options.timeout)).await?;
            release.has_left = true;
            if let Some(seat) = seat.filter(|_| existed) {
                seat.hand_over(held.key.1);
            }
            if !held.session.is_dedicated && !held.session.has_delay && self.core.backend.extras().lock_queues.is_none()
            {
                self.waiter_ids.give_back(&held.key.0, held.key.1);
            }
        }
        Ok(())
    }
}

/// A release that is finished in the background if its call fails or is dropped.
struct Release<'a> {
    held: &'a Held,
    has_left: bool,
}

impl Drop for Release<'_> {
    fn drop(&mut self) {
        if !self.has_left {
            self.held.locks.leave_later(self.held.written(), &self.held.session);
        }
        self.held.notify();
    }
}

/// Allows `kv.put(..).fenced_by(&lock)`.
impl From<&LockGuard> for Fence {
    fn from(lock: &LockGuard) -> Self {
        lock.fence()
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let has_successor = self.held.seat.lock().as_ref().is_some_and(Seat::has_successor);
        let debt = self.held.end_silently(HoldState::Released);
        if has_successor {
            // The cleanup reports no reply, which the successor is waiting for.
            let held = Arc::clone(&self.held);
            let release = async move { held.locks.release(&held, debt, CallOptions::default()).await };
            self.held.locks.core.runtime.spawn(release);
            return;
        }
        if debt == Debt::Keys {
            self.held.notify();
        }
        if debt != Debt::Nothing && !self.held.locks.core.is_closed() {
            self.held.locks.leave_later(self.held.written(), &self.held.session);
        }
    }
}

impl Deref for LockGuard {
    type Target = KvPair;

    fn deref(&self) -> &KvPair {
        &self.held.pair
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("name", &self.name())
            .field("id", &self.id)
            .field("token", &self.held.key.1)
            .field("state", &*self.held.state.borrow())
            .finish_non_exhaustive()
    }
}
