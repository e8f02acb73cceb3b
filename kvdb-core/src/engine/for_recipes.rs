//! The engine's interface for recipes, which supplements the methods of [`crate::Kvdb`].
//!
//! Recipes get the engine from `Handle::engine`. Calls on the engine bypass wrappers, so they are only for keep-alives,
//! cleanup and argument validation. User keys must be read and written through the handle.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures_core::stream::BoxStream;
use tokio::runtime;
use tokio::time::Instant;

use super::Engine;
use super::core::{check_put_size, key_inside};
pub use super::deadline::Deadline;
pub use super::domain::directory;
use super::domain::{Domain, RESERVED};
pub(crate) use super::domain::{check_key, relative_range};
pub use super::inbox::{DomainInbox, EmptyInbox};
pub use super::job_ids::{is_group_slot, is_hex, is_job_claim, is_job_id, microseconds, unix_microseconds};
pub use super::keys::{DirectoryPage, DirectoryScan, KeySpan, ScannedDirectory};
pub use super::lease::{BeforeWrite, HeldKey};
pub use super::lock::{ChangedLocks, ToTheEnd, is_lock_key};
use crate::backend::Recovery;
use crate::monitor::MonitorSlot;
use crate::random::Generator;
use crate::{
    Batch, Bytes, Capabilities, ErrorKind, Fence, Key, KeyRange, KvPair, LeaseId, Limits, LockHolder, LockLayout,
    LockOptions, Op, Operation, Result, Revision, Target, WatchSpec, key_text,
};

/// Checks the key and the size of a put in a domain, as the put itself does.
pub fn check_put(domain: &str, key: &str, value: &Bytes, limits: &Limits) -> Result<()> {
    check_put_size(&Domain::new(domain)?.key(key)?, value, limits)
}

impl Engine {
    /// Returns the runtime in which the store was opened. Recipes spawn their tasks on this runtime.
    #[must_use]
    pub fn runtime(&self) -> &runtime::Handle {
        &self.core.runtime
    }

    /// Runs a future in the context of the store's runtime, so that it can use timers on any thread.
    ///
    /// # Errors
    /// Returns the future's error if it fails. Returns `Closed` if the runtime has shut down, and `Timeout` if it is a
    /// current-thread runtime that is not being driven ([contract 10.12](crate::contract#10.12)).
    pub async fn within<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        self.core.within(future).await
    }

    #[doc(hidden)]
    pub fn random(&self) -> &Generator {
        &self.core.random
    }

    #[doc(hidden)]
    pub fn now(&self) -> SystemTime {
        self.core.now()
    }

    /// Returns the state that this handle's recipes share under `name`, and calls `create` unless one of them still has it.
    #[doc(hidden)]
    pub fn shared<T: Any + Send + Sync>(&self, name: String, create: impl FnOnce() -> Arc<T>) -> Arc<T> {
        let mut shared = self.core.shared.lock();
        if let Some(state) = shared.get(&name).and_then(Weak::upgrade).and_then(|state| state.downcast().ok()) {
            return state;
        }
        if shared.len() == shared.capacity() {
            shared.retain(|_, state| state.strong_count() > 0);
            let live = shared.len();
            shared.reserve(live);
        }
        let state = create();
        shared.insert(name, Arc::<T>::downgrade(&state));
        state
    }

    pub(crate) fn set_clock(&self, clock: impl Fn() -> SystemTime + Send + Sync + 'static) {
        let _ = self.core.clock.set(Box::new(clock));
    }

    #[doc(hidden)]
    pub fn monitor(&self) -> &Arc<MonitorSlot> {
        &self.core.monitor
    }

    /// Returns whether the store is in this process.
    #[doc(hidden)]
    pub fn is_embedded(&self) -> bool {
        self.core.backend.at_once().is_some()
    }

    pub(crate) fn trace_locks(&self, trace: impl Fn(&str, &str, Revision) + Send + Sync + 'static) {
        let _ = self.locks.trace.set(Box::new(trace));
    }

    /// Resolves once the handle's runtime has been idle for `timeout`, which defaults to the handle's timeout.
    #[doc(hidden)]
    pub async fn until_idle(&self, timeout: Option<Duration>) -> crate::Error {
        self.core.until_idle(timeout).await
    }

    /// Checks that the handle is open.
    ///
    /// # Errors
    /// Returns `Closed` if the handle has been closed. The error includes `operation` and `name`.
    pub fn ensure_open(&self, operation: Operation, name: &str) -> Result<()> {
        self.core.ensure_open().map_err(|error| self.core.explain(operation, name, error))
    }

    /// Returns whether the handle is closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.core.is_closed()
    }

    /// Resolves when the handle is closed.
    pub async fn until_closed(&self) {
        self.core.until_closed().await;
    }

    /// Keeps `close` from releasing any lock or job until the result is dropped.
    #[doc(hidden)]
    pub fn begin_work(&self) -> impl Send + Sync {
        self.core.begin_work()
    }

    /// Validates a put that uses a lease with the given TTL, without contacting the store.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key is invalid, and `TooLarge` or `TtlNotSupported` if the key, value or TTL is
    /// outside the store's limits. Returns `Unsupported` if the store has no leases, and `Closed` if the handle is
    /// closed.
    pub fn check_leased(&self, key: &str, value: &Bytes, ttl: Duration) -> Result<()> {
        let check = || {
            self.core.ensure_open()?;
            self.core.require(Capabilities::LEASES)?;
            self.leases.check_ttl(ttl)?;
            self.core.check_put(&self.core.domain.key(key)?, value)
        };
        check().map_err(|error| self.core.explain(Operation::Put, key, error))
    }

    /// Returns the `lock_layout` option, or `None` if it was set in neither the URI nor the options.
    #[must_use]
    pub const fn chosen_lock_layout(&self) -> Option<LockLayout> {
        self.chosen_lock_layout
    }

    /// Returns how long one keep-alive protects a lock with the given TTL. This is the TTL, capped at the store's
    /// maximum lock delay or recovery delay if it has one.
    #[must_use]
    pub fn lock_validity(&self, ttl: Duration) -> Duration {
        let ttl = self.lease_validity(ttl);
        self.core.lock_delay().filter(|delay| !delay.is_zero()).map_or(ttl, |delay| ttl.min(delay))
    }

    /// Returns how long a keep-alive protects a job with this TTL: the TTL, or Redis's recovery delay if that is shorter.
    #[must_use]
    pub fn lease_validity(&self, ttl: Duration) -> Duration {
        self.leases.held_keys.validity(ttl)
    }

    /// Returns how long a keep-alive protects a new lock or job, if it protects an older one for `validity`.
    #[must_use]
    pub fn first_validity(&self, validity: Duration) -> Duration {
        self.leases.held_keys.first_validity(validity)
    }

    /// Returns the store's recovery delay and its current epoch.
    #[doc(hidden)]
    pub fn recovery(&self) -> Option<Recovery> {
        self.core.backend.facts().recovery
    }

    /// Call this before a key is written, and pass the result to [`Engine::held_key`].
    #[doc(hidden)]
    pub fn before_write(&self, ttl: Duration) -> BeforeWrite {
        self.leases.held_keys.before_write(ttl)
    }

    /// Makes the lease's keep-alives recheck the fence's key whenever the store may have lost writes.
    #[doc(hidden)]
    pub async fn held_key(&self, lease: &LeaseId, fence: &Fence, before: BeforeWrite) -> HeldKey {
        self.leases.held_keys.add(lease, &fence.key, fence.written, before, self.core.timeout).await
    }

    /// Validates a lock's name and options without contacting the store.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the name is invalid or the layout doesn't allow the lock mode, and `TooLarge` or
    /// `TtlNotSupported` if the name, value or TTL is outside the store's limits. Returns `Unsupported` if the store
    /// doesn't support leases or the layout, and `Closed` if the handle is closed.
    pub fn check_lock(&self, name: &str, options: LockOptions) -> Result<()> {
        let checked = self.locks.request(name, options);
        checked.map(drop).map_err(|error| self.core.explain(Operation::Lock, name, error))
    }

    /// Validates a watch target without contacting the store.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key, prefix or range bound is invalid, `TooLarge` if it is too long, and
    /// `Closed` if the handle is closed.
    pub fn check_target(&self, target: Target<'_>) -> Result<()> {
        let checked = self.core.ensure_open().and_then(|()| self.core.target_range(target));
        checked.map(drop).map_err(|error| self.core.explain(Operation::Watch, target.name(), error))
    }

    /// Keeps a lease alive, and resolves when it is lost. `sent` is the time at which the lease was requested.
    ///
    /// The lease is lost when the store reports that it has ended, or one TTL after the last successful keep-alive was
    /// sent. If the store has a recovery delay that is shorter than the TTL, that delay applies instead.
    pub async fn keep_until_lost(&self, lease: &LeaseId, ttl: Duration, sent: Instant) {
        self.keep_reporting(lease, ttl, sent, |_| ()).await;
    }

    /// Returns when a new lease's TTL starts counting. This is later than `began` if the grant was retried.
    pub(crate) fn grant_sent(&self, lease: &LeaseId, began: Instant) -> Instant {
        self.leases.grant_sent(lease, began)
    }

    /// Like [`Engine::keep_until_lost`], but calls `on_renewal` whenever the lease's earliest expiry time changes.
    pub(crate) async fn keep_reporting(
        &self,
        lease: &LeaseId,
        ttl: Duration,
        sent: Instant,
        on_renewal: impl Fn(Instant),
    ) {
        self.leases.keep_until_lost(lease, ttl, sent, on_renewal).await;
    }

    pub(crate) async fn release_locks(&self) {
        self.leases.release_locks().await;
    }

    /// Lets a lease expire on its own: closing the handle will not revoke it.
    #[doc(hidden)]
    pub fn leave_to_expire(&self, lease: &LeaseId) {
        self.leases.leave_to_expire(lease);
    }

    /// Revokes a lease in the background, retrying for as long as the store is unreachable and the handle is open.
    pub fn revoke_later(&self, lease: LeaseId) {
        self.leases.cleanup.revoke(lease);
    }

    /// Returns a stream that yields a lock's current holder, and then the new holder whenever it changes.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the lock name is invalid, and `TooLarge` if it is too long.
    pub fn holders(&self, name: &str) -> Result<BoxStream<'static, Result<Option<LockHolder>>>> {
        self.locks.holders(name)
    }

    /// Returns the number of clients that are holding or waiting for a lock.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the lock name is invalid. See also the [common errors](crate::Kvdb#errors).
    pub async fn lock_queue(&self, name: &str, layout: LockLayout) -> Result<usize> {
        let queued = self.locks.queued(name, layout).await;
        queued.map_err(|error| self.core.explain(Operation::LockHolder, name, error))
    }

    #[doc(hidden)]
    pub fn lock_changes(&self) -> BoxStream<'static, Result<()>> {
        self.locks.changes()
    }

    /// Returns a fence that holds as long as the key has not changed since the write that returned `written`.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key is invalid.
    pub fn fence(&self, written: &KvPair) -> Result<Fence> {
        let key = self.core.domain.key(&written.key)?;
        Ok(Fence::new(key, written.modified_index, written.modified_index))
    }

    /// Returns the key under which a recipe can store a note about a directory, using [`Txn::note`](crate::Txn::note).
    /// Ordinary reads and writes cannot access this key.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the directory name is invalid, and `TooLarge` if the resulting key is too long.
    pub fn note_key(&self, recipe: &str, directory: &str) -> Result<Key> {
        let key = self.core.domain.note(recipe, directory)?;
        self.core.check_key_size(&key)?;
        Ok(key)
    }

    /// Reads a note or a fence's key, and returns its value and modification revision if it exists.
    ///
    /// # Errors
    /// Returns one of the [common errors](crate::Kvdb#errors) if the read fails.
    pub async fn peek(&self, key: &Key) -> Result<Option<(Bytes, Revision)>> {
        let result = async {
            self.core.ensure_open()?;
            let fetched = self.core.fetch(key, &mut self.core.deadline(None)).await?;
            Ok(fetched.entry.map(|entry| (entry.value, entry.modified)))
        };
        result.await.map_err(|error| self.core.explain(Operation::Get, &key.to_string(), error))
    }

    /// Reads all of a recipe's notes, keyed by directory.
    #[doc(hidden)]
    pub async fn notes(&self, recipe: &str) -> Result<BTreeMap<String, Bytes>> {
        let root = self.note_key(recipe, "")?;
        let prefix = root.as_bytes().strip_suffix(RESERVED.as_bytes()).unwrap_or(root.as_bytes());
        let (entries, _) = self.core.present(&KeyRange::prefix(prefix), self.core.deadline(None)).await?;
        let notes = entries.into_iter().filter_map(|entry| {
            let directory = entry.key.as_bytes().strip_prefix(prefix)?.strip_suffix(RESERVED.as_bytes())?;
            Some((key_text::from_bytes(directory).into_owned(), entry.value))
        });
        Ok(notes.collect())
    }

    /// Returns the revision of the whole store if it is provably below `limit`. It needs no permission outside `directory`.
    ///
    /// The revision that a read returns can depend on what the handle has already seen. This method therefore opens a
    /// feed at a higher revision, which the backend must validate against the whole store.
    #[doc(hidden)]
    pub async fn revision_below(&self, directory: &str, limit: Revision) -> Result<Option<Revision>> {
        let key = key_inside(&self.core.target_range(Target::Tree(directory))?);
        let seen = async || self.core.fetch(&key, &mut self.core.deadline(None)).await.map(|read| read.revision);
        let opened = async {
            let spec = WatchSpec::new(KeyRange::single(key.clone()), Some(seen().await?.max(limit).next()), false);
            self.core.deadline(None).read(|| self.core.backend.watch(&spec)).await.map(drop)
        };
        let Err(error) = self.within(opened).await else { return Ok(None) };
        match *error.kind() {
            // The second read rules out a cluster member that lags.
            ErrorKind::FutureRevision { current } => Ok((current < limit && seen().await? < limit).then_some(current)),
            ErrorKind::Compacted { .. } | ErrorKind::PermissionDenied | ErrorKind::Unsupported(_) => Ok(None),
            _ => Err(self.core.explain(Operation::Watch, directory, error)),
        }
    }

    /// See [`LostWrites::has_lost`](crate::backend::LostWrites::has_lost).
    #[doc(hidden)]
    pub async fn has_lost(&self, revision: Revision) -> Result<bool> {
        let Some(store) = self.core.backend.extras().lost_writes else { return Ok(false) };
        self.core.deadline(None).read(|| self.core.outages.call(store.has_lost(revision))).await
    }

    /// Deletes a note, if it exists.
    #[doc(hidden)]
    pub async fn delete_note(&self, key: Key) -> Result<()> {
        self.core.ensure_open()?;
        let batch = Batch { guards: Vec::new(), ops: vec![Op::Delete { key, previous: false }] };
        self.core.deadline(None).write(|| self.core.backend.commit(&batch)).await.map(drop)
    }

    /// Returns whether `directory` in this engine's domain can share keys with `directory` in `other`'s domain,
    /// assuming that both use the same store.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the directory name is invalid.
    pub fn overlaps(&self, other: &Self, directory: &str) -> Result<bool> {
        let (ours, theirs) = (self.core.domain.places(directory)?, other.core.domain.places(directory)?);
        let places = ours.first().zip(theirs.first()).map(|(ours, theirs)| (ours.as_bytes(), theirs.as_bytes()));
        Ok(places.is_some_and(|(ours, theirs)| ours.starts_with(theirs) || theirs.starts_with(ours)))
    }
}
