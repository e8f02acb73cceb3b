//! Leases. A lease's keys are ephemeral nodes, and leases with the same TTL share a session. `zookeeper-client` keeps
//! sessions alive automatically, so this module enforces the TTL: a background task, the *reaper*, deletes a lease's keys
//! once its deadline has passed.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::mem::ManuallyDrop;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvdb_core::{Batch, Error, ErrorKind, Guard, LeaseId, Op, Outcome, Result, Retry, Revision};
use kvdb_net::{Call, backoff, locked};
use tokio::sync::{Notify, OwnedRwLockReadGuard, OwnedSemaphorePermit, RwLock, RwLockReadGuard, Semaphore};
use tokio::time::{Instant, sleep_until, timeout_at};
use zookeeper::{Error as Cause, SessionState, Stat, StateWatcher};

use crate::backend::Shared;
use crate::budget::Client;
use crate::client::{Sessions, reconnected};
use crate::dns::Step;
use crate::ephemerals::{self, Ephemerals};
use crate::error::{explain, lease_gone, silent};
use crate::multi_read::{Found, NodeRead, read_nodes};

const KEYS_AT_ONCE: usize = 64;

/// The limit on lease sessions per handle. Including its other connections, a handle opens at most 32 per server.
const SESSIONS: usize = 28;

/// How many replaced writes are remembered for reads that are still in flight.
const REPLACED_WRITES: usize = 1024;

/// Enforces [`SESSIONS`]: each session holds one permit.
struct Permits(Arc<Semaphore>);

impl Default for Permits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(SESSIONS)))
    }
}

impl Permits {
    fn take(&self) -> Result<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            let message = format!(
                "the leases of this handle have {SESSIONS} connections, and the rest of ZooKeeper's `maxClientCnxns` is \
                 left to other programs; use fewer different TTLs or fewer leased keys"
            );
            Error::new(ErrorKind::Unavailable, message)
        })
    }
}

/// A session shared by leases with the same TTL, because servers accept only 60 connections per host by default.
struct Session {
    client: Client,
    id: i64,
    ephemerals: Ephemerals,
    _permit: OwnedSemaphorePermit,
}

/// A lease ends exactly once: at its deadline, on `revoke`, or when its session ends.
struct Lease {
    number: i64,
    ttl: Duration,
    session: Arc<Session>,
    deadline: Mutex<Instant>,
    ended: AtomicBool,
    /// Read-locked while something is written under the lease, and write-locked while its keys are deleted.
    writing: Arc<RwLock<()>>,
    /// The value nodes that may be attached to the lease. For each, counts the lease's writes that may still be in effect.
    keys: Mutex<HashMap<String, u64>>,
}

/// A handle's leases. `state` is never locked across an await, and is locked before any lease's locks. Each TTL has a slot,
/// which stays locked while its session is being opened so that concurrent grants share the session.
#[derive(Default)]
pub(crate) struct Leases {
    state: Mutex<State>,
    /// Wakes the reaper: a new lease may have an earlier deadline.
    changed: Notify,
    /// Read-locked while keys of an ended lease are being deleted.
    deleting: Arc<RwLock<()>>,
    slots: Mutex<HashMap<Duration, Slot>>,
    permits: Permits,
}

type Slot = Arc<tokio::sync::Mutex<Weak<Session>>>;

/// A znode records only its session, so the handle tracks which lease each write used.
///
/// A write is added to `unconfirmed` before it is sent. It moves to `attached` if it succeeds, and to `replaced` when the
/// key is overwritten or deleted. A rejected write is forgotten. If the reply is lost, the write stays `unconfirmed` until
/// its lease ends or its session writes the key again.
#[derive(Default)]
struct State {
    leases: HashMap<i64, Arc<Lease>>,
    /// The writes of each value node that may have been applied.
    unconfirmed: HashMap<String, Vec<Unconfirmed>>,
    /// The last write to each value node that is attached to one of this handle's leases.
    attached: HashMap<String, Attached>,
    /// The latest writes that are no longer in effect, oldest first.
    replaced: VecDeque<Attached>,
    /// A logical clock that advances when a write under a lease begins or returns.
    writes: u64,
}

/// A leased write whose reply has not arrived. A read on another connection may already see it.
struct Unconfirmed {
    lease: i64,
    session: i64,
    value: Bytes,
    /// If the write is applied, its zxid is above this one.
    after: i64,
    /// The value of [`State::writes`] when the write began. Identifies its commit.
    began: u64,
    /// [`State::writes`] when it failed with an unknown outcome.
    lost: Option<u64>,
}

/// A successful leased write. Replies on different connections can arrive in any order, so this records both the servers'
/// order (`revision`) and the reply order (`returned`).
struct Attached {
    lease: i64,
    session: i64,
    revision: Revision,
    /// [`State::writes`] after its reply.
    returned: u64,
}

impl State {
    fn lease_of(&self, value_node: &str) -> Option<i64> {
        self.attached.get(value_node).map(|write| write.lease)
    }

    /// Returns the lease of the write that a read shows. Returns `None` if the znode belongs to another handle, or if
    /// unconfirmed writes of several leases match it: a wrong lease could make a waiter believe that it holds a lock.
    fn name(&self, value_node: &str, value: &[u8], stat: &Stat) -> Option<i64> {
        let session = stat.ephemeral_owner;
        let attached = self.attached.get(value_node).filter(|write| write.session == session);
        let mut confirmed = attached.into_iter().chain(self.replaced.iter().rev());
        if let Some(write) =
            confirmed.find(|write| write.session == session && write.revision == stat.mzxid.cast_unsigned())
        {
            return Some(write.lease);
        }
        let unconfirmed = self.unconfirmed.get(value_node).into_iter().flatten();
        let mut matching =
            unconfirmed.filter(|write| write.session == session && write.after < stat.mzxid && write.value == value);
        match matching.next() {
            Some(first) => matching.all(|other| other.lease == first.lease).then_some(first.lease),
            // Another program may have set the value, which does not change the znode's owner.
            None => attached.map(|write| write.lease),
        }
    }

    fn remove_unconfirmed(&mut self, value_node: &str, is_obsolete: impl Fn(&Unconfirmed) -> bool) {
        let Some(writes) = self.unconfirmed.get_mut(value_node) else { return };
        writes.retain(|write| !is_obsolete(write));
        if writes.is_empty() {
            self.unconfirmed.remove(value_node);
        }
    }

    /// Notes that a later write has replaced this one.
    fn release(&mut self, value_node: &str, write: Attached) {
        if let Some(lease) = self.leases.get(&write.lease) {
            lease.release(value_node);
        }
        if self.replaced.len() == REPLACED_WRITES {
            self.replaced.pop_front();
        }
        self.replaced.push_back(write);
    }
}

/// A reference to a lease for the duration of a write.
pub(crate) struct Hold {
    lease: Arc<Lease>,
    dial_timeout: Duration,
}

impl Hold {
    /// Waits for the session's connection. While the returned guard is held, this handle does not end the lease.
    ///
    /// # Errors
    /// `LeaseNotFound` if the lease has ended; `Unavailable`, safe to repeat.
    pub(crate) async fn writing(&self) -> Result<OwnedRwLockReadGuard<()>> {
        let guard = Arc::clone(&self.lease.writing).read_owned().await;
        let client = &self.lease.session.client;
        reconnected(client, self.dial_timeout).await?;
        match self.lease.is_over() || client.state().is_terminated() {
            true => Err(lease_gone()),
            false => Ok(guard),
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.lease.session.client
    }

    pub(crate) fn session(&self) -> i64 {
        self.lease.session.id
    }

    /// Records that these keys may become attached to the lease. The caller must hold the guard while writing them.
    ///
    /// # Errors
    /// `TooLarge` if the session has no room for them.
    pub(crate) async fn reserve(&self, sessions: &Sessions, value_nodes: &[String]) -> Result<RwLockReadGuard<'_, ()>> {
        let reserved = self.lease.session.ephemerals.reserve(sessions, self.client(), value_nodes).await?;
        let mut keys = locked(&self.lease.keys);
        for value_node in value_nodes {
            *keys.entry(value_node.clone()).or_default() += 1;
        }
        Ok(reserved)
    }

    /// Undoes [`Hold::reserve`] after a rejected write.
    pub(crate) fn release(&self, value_nodes: &[String]) {
        value_nodes.iter().for_each(|value_node| self.lease.release(value_node));
    }
}

impl Lease {
    /// Decrements a value node's write count, and forgets the node at zero.
    fn release(&self, value_node: &str) {
        let mut keys = locked(&self.keys);
        match keys.get_mut(value_node) {
            Some(writes) if *writes > 1 => *writes -= 1,
            _ => drop(keys.remove(value_node)),
        }
    }

    fn is_over(&self) -> bool {
        self.ended.load(Ordering::Acquire) || *locked(&self.deadline) <= Instant::now()
    }
}

impl Leases {
    fn find(&self, lease: &LeaseId) -> Result<Arc<Lease>> {
        let found = lease.number().and_then(|number| locked(&self.state).leases.get(&number).cloned());
        found.filter(|lease| !lease.is_over()).ok_or_else(lease_gone)
    }

    /// # Errors
    /// `LeaseNotFound`.
    pub(crate) fn hold(&self, lease: &LeaseId, dial_timeout: Duration) -> Result<Hold> {
        self.find(lease).map(|lease| Hold { lease, dial_timeout })
    }

    /// Returns the lease of an ephemeral value node as it was read, if the lease belongs to this handle.
    pub(crate) fn name(&self, value_node: &str, value: &[u8], stat: &Stat) -> Option<i64> {
        locked(&self.state).name(value_node, value, stat)
    }

    /// Returns the logical time. A write that is sent now is applied after all writes that have returned by this time.
    pub(crate) fn writes(&self) -> u64 {
        locked(&self.state).writes
    }

    /// Notes the puts of a commit before it is sent. `after` is a zxid that the servers have already reached. Returns
    /// the logical time at which the commit began.
    pub(crate) fn begin(&self, hold: &Hold, puts: HashMap<String, Bytes>, after: i64) -> u64 {
        let mut state = locked(&self.state);
        state.writes += 1;
        let began = state.writes;
        for (value_node, value) in puts {
            let write =
                Unconfirmed { lease: hold.lease.number, session: hold.session(), value, after, began, lost: None };
            state.unconfirmed.entry(value_node).or_default().push(write);
        }
        began
    }

    /// Undoes [`Leases::begin`] after a rejected commit.
    pub(crate) fn reject(&self, value_nodes: &[String], began: u64) {
        let mut state = locked(&self.state);
        for value_node in value_nodes {
            state.remove_unconfirmed(value_node, |write| write.began == began);
        }
    }

    /// Notes that the outcome of a commit is unknown.
    pub(crate) fn lose(&self, began: u64) {
        let state = &mut *locked(&self.state);
        state.writes += 1;
        state.unconfirmed.retain(|_, writes| {
            // A lease that ends with its session leaves its lost writes behind. They must not pile up.
            writes.retain(|write| write.lost.is_none() || state.leases.contains_key(&write.lease));
            for write in writes.iter_mut().filter(|write| write.began == began) {
                write.lost = Some(state.writes);
            }
            !writes.is_empty()
        });
    }

    /// Notes a successful write under a lease. `began` is the result of [`Leases::begin`].
    pub(crate) fn attach(&self, value_node: &str, hold: &Hold, revision: Revision, began: u64) {
        let session = hold.session();
        let mut state = locked(&self.state);
        // A session's requests are applied in order, so this write also supersedes the session's earlier lost writes.
        state.remove_unconfirmed(value_node, |write| {
            write.began == began || (write.session == session && write.lost.is_some_and(|lost| lost < began))
        });
        state.writes += 1;
        let write = Attached { lease: hold.lease.number, session, revision, returned: state.writes };
        let replaced = match state.attached.get(value_node) {
            Some(other) if other.returned > began && other.revision > revision => Some(write),
            _ => state.attached.insert(value_node.to_owned(), write),
        };
        if let Some(write) = replaced {
            state.release(value_node, write);
        }
    }

    /// Records a deletion, or a write without a lease. A concurrent leased write may have been applied later, so its record
    /// is kept. When that lease ends, `delete_owned` reads the znode to check who owns it.
    pub(crate) fn detach(&self, value_nodes: impl Iterator<Item = String>, before: u64) {
        let mut state = locked(&self.state);
        for value_node in value_nodes {
            if state.attached.get(&value_node).is_some_and(|write| write.returned <= before)
                && let Some(write) = state.attached.remove(&value_node)
            {
                state.release(&value_node, write);
            }
        }
    }

    /// Returns the other leases on the same session that may own one of these value nodes.
    fn rivals(&self, lease: &Lease, value_nodes: &[String]) -> Vec<Arc<Lease>> {
        let is_rival = |other: &&Arc<Lease>| {
            let keys = locked(&other.keys);
            other.session.id == lease.session.id && value_nodes.iter().any(|value_node| keys.contains_key(value_node))
        };
        locked(&self.state).leases.values().filter(is_rival).cloned().collect()
    }

    /// Returns whether a value node is attached to a lease, or may be: a write reserves its keys before it is sent.
    fn is_in_use(&self, value_node: &str) -> bool {
        let state = locked(&self.state);
        state.lease_of(value_node).is_some()
            || state.leases.values().any(|lease| locked(&lease.keys).contains_key(value_node))
    }

    /// Returns whether a value node that was read for an ended lease belongs to no live lease.
    fn is_abandoned(&self, value_node: &str, value: &[u8], stat: &Stat) -> bool {
        let state = locked(&self.state);
        let owner = state.name(value_node, value, stat).and_then(|number| state.leases.get(&number));
        owner.is_none_or(|owner| !locked(&owner.keys).contains_key(value_node))
    }

    /// Forgets an ended lease's value nodes, without affecting other leases that have since taken them over.
    fn forget(&self, lease: &Lease, value_nodes: &[String]) {
        let mut state = locked(&self.state);
        for value_node in value_nodes {
            locked(&lease.keys).remove(value_node);
            state.remove_unconfirmed(value_node, |write| write.lease == lease.number);
            if state.lease_of(value_node) == Some(lease.number)
                && let Some(write) = state.attached.remove(value_node)
            {
                state.release(value_node, write);
            }
        }
    }

    /// Removes a lease, so that no call finds it any more. Returns `None` if it was removed before.
    fn take(&self, number: i64) -> Option<Arc<Lease>> {
        let lease = locked(&self.state).leases.remove(&number)?;
        lease.ended.store(true, Ordering::Release);
        Some(lease)
    }

    /// Waits until the keys of all ended leases are deleted.
    pub(crate) async fn deleted(&self) {
        drop(self.deleting.write().await);
    }

    /// Ends every lease by ending its session.
    pub(crate) fn close(&self) {
        let leases: Vec<i64> = locked(&self.state).leases.keys().copied().collect();
        leases.into_iter().for_each(|number| drop(self.take(number)));
    }

    fn slot(&self, ttl: Duration) -> Slot {
        let mut slots = locked(&self.slots);
        // Remove unused slots, which have no session and no call opening one.
        slots.retain(|_, slot| {
            Arc::strong_count(slot) > 1 || slot.try_lock().is_ok_and(|session| session.strong_count() > 0)
        });
        Arc::clone(slots.entry(ttl).or_default())
    }
}

impl Shared {
    /// Grants a lease, reusing this TTL's session if possible. The TTL is measured from a time when the session was known
    /// to be alive.
    pub(crate) async fn grant(self: &Arc<Self>, ttl: Duration) -> Result<(LeaseId, Duration)> {
        let ttl = whole_milliseconds(ttl)?;
        let (min, max) = self.bounds().await?;
        if !(min..=max).contains(&ttl) {
            return Err(clamped((min, max)));
        }
        let slot = self.leases.slot(ttl);
        let (session, alive) = loop {
            let mut place = slot.lock().await;
            if let Some(session) = place.upgrade().filter(|session| !session.client.state().is_terminated())
                && !session.ephemerals.is_crowded(&self.sessions, &session.client).await?
            {
                drop(place);
                let sent = Instant::now();
                match prove_alive(&self.sessions, &session.client, sent + ttl).await {
                    Ok(()) => break (session, sent),
                    Err(error) if *error.kind() == ErrorKind::LeaseNotFound => continue,
                    Err(error) => return Err(error),
                }
            }
            let sent = Instant::now();
            let permit = self.leases.permits.take()?;
            let settings = &self.sessions.settings;
            let client = settings.explain_dns(Step::NewSession, settings.connect(ttl)).await?;
            if client.session_timeout() != ttl {
                drop(client);
                // The servers' bounds have changed.
                return Err(clamped(self.probe_bounds().await?));
            }
            let id = client.session_id().0;
            let session = Arc::new(Session { client, id, ephemerals: Ephemerals::default(), _permit: permit });
            tokio::spawn(sweep(Arc::downgrade(self), Arc::downgrade(&session), session.client.state_watcher()));
            *place = Arc::downgrade(&session);
            break (session, sent);
        };
        // Positive, so that its text form is parsed back to the same number.
        let number = (rand::random::<u64>() >> 1).cast_signed();
        let lease = Lease {
            number,
            ttl,
            session,
            deadline: Mutex::new(alive + ttl),
            ended: AtomicBool::new(false),
            writing: Arc::default(),
            keys: Mutex::default(),
        };
        locked(&self.leases.state).leases.insert(number, Arc::new(lease));
        self.leases.changed.notify_one();
        Ok((LeaseId::Number(number), ttl))
    }

    pub(crate) async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        let lease = self.leases.find(lease)?;
        let sent = Instant::now();
        let until = *locked(&lease.deadline);
        let alive = prove_alive(&self.sessions, &lease.session.client, until).await;
        if alive.as_ref().is_err_and(|error| *error.kind() == ErrorKind::LeaseNotFound) {
            // The servers have deleted its keys with its session.
            drop(self.leases.take(lease.number));
        }
        alive?;
        let mut deadline = locked(&lease.deadline);
        // The lease may have ended while this call waited.
        if lease.ended.load(Ordering::Acquire) || *deadline <= Instant::now() {
            return Err(lease_gone());
        }
        *deadline = (*deadline).max(sent + lease.ttl);
        Ok(lease.ttl)
    }

    /// Ends a lease. When this returns, its keys have been deleted, even if the lease had already expired.
    pub(crate) async fn revoke(self: &Arc<Self>, lease: &LeaseId) -> Result<()> {
        let found = self.leases.find(lease);
        let deleting = Arc::clone(&self.leases.deleting).read_owned().await;
        let Some(lease) = lease.number().and_then(|number| self.leases.take(number)) else {
            drop(deleting);
            self.leases.deleted().await;
            return Err(lease_gone());
        };
        // Spawn the deletion so that it completes even if the caller is cancelled.
        let shared = Arc::clone(self);
        let task = tokio::spawn(async move {
            shared.delete_keys(&lease).await;
            drop(deleting);
        });
        task.await.map_err(|source| {
            Error::new(ErrorKind::Internal, "the task that deletes a lease's keys ended early")
                .with_retry(Retry::Ambiguous)
                .with_source(source)
        })?;
        found.map(drop)
    }

    /// Deletes the keys that are still attached to a removed lease, up to 64 in one step. If the session ends first,
    /// the servers delete the rest.
    async fn delete_keys(&self, lease: &Lease) {
        let _alone = lease.writing.write().await;
        let (mut backoff, mut at_once) = (backoff(), KEYS_AT_ONCE);
        while !lease.session.client.state().is_terminated() {
            let keys: Vec<String> = locked(&lease.keys).keys().take(at_once).cloned().collect();
            if keys.is_empty() {
                return;
            }
            let done = match self.delete_owned(lease, &keys).await {
                Ok(done) => done,
                // If one of our writes was denied, another user's node may be at that path. It must not block deleting the
                // other keys.
                Err(error) if *error.kind() == ErrorKind::PermissionDenied => keys.len() == 1,
                Err(error) if matches!(error.kind(), ErrorKind::TooLarge { .. }) => false,
                Err(_) => {
                    backoff.pause().await;
                    continue;
                }
            };
            if done {
                self.leases.forget(lease, &keys);
                at_once = (at_once * 2).min(KEYS_AT_ONCE);
            } else {
                at_once = (keys.len() / 2).max(1);
            }
        }
    }

    /// Deletes the value nodes that an ended lease owns. Returns false if they changed concurrently.
    async fn delete_owned(&self, lease: &Lease, value_nodes: &[String]) -> Result<bool> {
        let (session, client) = (&lease.session, &lease.session.client);
        let reads: Vec<NodeRead> = value_nodes.iter().cloned().map(NodeRead::Data).collect();
        let found = self.sessions.fresh(client, read_nodes(client, &reads)).await?.found;
        // A znode records only its session. Wait for in-flight writes by the session's other leases, so that we know which
        // lease wrote each znode.
        for rival in self.leases.rivals(lease, value_nodes) {
            drop(rival.writing.write().await);
        }
        let mut batch = Batch::default();
        for (value_node, node) in value_nodes.iter().zip(found) {
            if let Some((value, stat)) = node.data().filter(|(_, stat)| stat.ephemeral_owner == session.id)
                && self.leases.is_abandoned(value_node, &value, &stat)
                && let Some(key) = self.layout().key(value_node)
            {
                // Without the guard, a znode that replaced ours since the read would be deleted.
                batch.guards.push(Guard::Unchanged(key.clone(), Revision::new(stat.mzxid.cast_unsigned())));
                batch.ops.push(Op::Delete { key, previous: false });
            }
        }
        Ok(batch.ops.is_empty() || self.write(client, &batch, None).await? != Outcome::Conflict)
    }

    /// Deletes stray keys: keys that the session owns but that belong to none of its leases.
    async fn delete_strays(&self, session: &Session) -> Result<()> {
        let client = &session.client;
        for value_node in ephemerals::list(&self.sessions, client).await? {
            let reads = [NodeRead::Data(value_node.clone())];
            // Check `is_in_use` again after the read. Any later write changes the revision and fails the guard.
            if !self.leases.is_in_use(&value_node)
                && let Some(key) = self.layout().key(&value_node)
                && let Some(Found::Data(_, stat)) =
                    self.sessions.fresh(client, read_nodes(client, &reads)).await?.found.pop()
                && stat.ephemeral_owner == session.id
                && !self.leases.is_in_use(&value_node)
            {
                let guards = vec![Guard::Unchanged(key.clone(), Revision::new(stat.mzxid.cast_unsigned()))];
                let batch = Batch { guards, ops: vec![Op::Delete { key, previous: false }] };
                self.write(client, &batch, None).await?;
            }
        }
        Ok(())
    }
}

/// Deletes a session's stray keys after each reconnection, until the session ends.
///
/// A restore brings back keys that this handle has deleted and forgotten, and they live as long as the session does
/// (contract 8.17). A restore always breaks the connection, so this checks only after a reconnection and costs a healthy
/// session nothing.
async fn sweep(shared: Weak<Shared>, session: Weak<Session>, mut states: StateWatcher) {
    while !leak_if_cancelled(states.changed()).await.is_terminated() {
        let mut backoff = backoff();
        while states.peek_state() == SessionState::SyncConnected {
            let Some((shared, session)) = shared.upgrade().zip(session.upgrade()) else { return };
            match shared.delete_strays(&session).await {
                Err(error) if error.retry() != Retry::Never => backoff.pause().await,
                _ => break,
            }
        }
    }
}

/// Awaits a future, and leaks it instead of dropping it while it is pending.
///
/// Dropping a pending `StateWatcher::changed` during a state change can corrupt memory. In asyncs-sync 0.4.0,
/// `Notify::remove` checks for a notification before it takes the lock, and does not check again. It then unlinks a
/// waiter that was already removed, and so writes into the stack of the notifying thread. This workaround can go once
/// the oldest zookeeper-client that we accept requires a version of asyncs-sync that checks under the lock.
///
/// [`sweep`] cannot poll the state instead, because it must see every reconnection. It is only cancelled when its
/// runtime shuts down, so a session leaks at most one small future. That future only borrows the watcher, and keeps
/// neither the session nor its connection alive.
async fn leak_if_cancelled<F: Future>(future: F) -> F::Output {
    let mut future = ManuallyDrop::new(Box::pin(future));
    let output = future.as_mut().await;
    drop(ManuallyDrop::into_inner(future));
    output
}

/// Ends leases at their deadlines until the handle is dropped.
pub(crate) async fn reap(shared: Weak<Shared>) {
    loop {
        let Some(alive) = shared.upgrade() else { return };
        let deleting = Arc::new(Arc::clone(&alive.leases.deleting).read_owned().await);
        let now = Instant::now();
        let (mut due, mut next) = (Vec::new(), None);
        for lease in locked(&alive.leases.state).leases.values() {
            let deadline = *locked(&lease.deadline);
            if deadline <= now {
                due.push(lease.number);
            } else if next.is_none_or(|next| deadline < next) {
                next = Some(deadline);
            }
        }
        for lease in due.into_iter().filter_map(|number| alive.leases.take(number)) {
            let (shared, deleting) = (Arc::clone(&alive), Arc::clone(&deleting));
            tokio::spawn(async move {
                shared.delete_keys(&lease).await;
                drop(deleting);
            });
        }
        drop(deleting);
        let leases = Arc::clone(&alive.leases);
        drop(alive);
        let changed = leases.changed.notified();
        match next {
            Some(next) => tokio::select! {
                () = changed => {}
                () = sleep_until(next) => {}
            },
            None => changed.await,
        }
    }
}

fn clamped((min, max): (Duration, Duration)) -> Error {
    Error::new(ErrorKind::TtlNotSupported { min, max: Some(max) }, "the servers clamp a session's timeout")
}

/// Proves with a round trip that the session is alive. A read or a `sync` is not enough: a server that has lost the quorum
/// still replies to them for a few seconds, while a new leader lets the session expire.
async fn prove_alive(sessions: &Sessions, client: &Client, until: Instant) -> Result<()> {
    let dial_timeout = sessions.settings.dial_timeout;
    let asking = async {
        reconnected(client, dial_timeout).await?;
        match sessions.catch_up(client).await {
            Ok(()) => Ok(()),
            Err(Cause::SessionExpired | Cause::ClientClosed | Cause::AuthFailed) => Err(lease_gone()),
            Err(cause) => Err(explain(Call::Read, cause)),
        }
    };
    timeout_at(until, asking).await.map_err(|_| silent(dial_timeout))?
}

fn whole_milliseconds(ttl: Duration) -> Result<Duration> {
    let milliseconds = ttl.as_nanos().div_ceil(1_000_000);
    let milliseconds = i32::try_from(milliseconds).map_err(|_| Error::invalid("the TTL is too long for a session"))?;
    Ok(Duration::from_millis(milliseconds.unsigned_abs().into()))
}

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leases").field("leases", &locked(&self.state).leases.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_pending_future_is_leaked_instead_of_dropped() {
        let (sender, receiver) = oneshot::channel::<()>();
        assert!(leak_if_cancelled(receiver).now_or_never().is_none());
        assert!(!sender.is_closed());
    }

    #[test]
    fn a_completed_future_is_not_leaked() {
        let owned = Arc::new(());
        let captured = Arc::clone(&owned);
        let future = std::future::poll_fn(move |_| std::task::Poll::Ready(Arc::strong_count(&captured)));
        assert_eq!(leak_if_cancelled(future).now_or_never(), Some(2));
        assert_eq!(Arc::strong_count(&owned), 1);
    }

    #[test]
    fn a_ttl_is_rounded_up_to_milliseconds() {
        for (nanos, milliseconds) in [(1, 1), (1_000_000, 1), (1_000_001, 2)] {
            assert_eq!(whole_milliseconds(Duration::from_nanos(nanos)).unwrap(), Duration::from_millis(milliseconds));
        }
        assert!(whole_milliseconds(Duration::MAX).is_err());
    }
}
