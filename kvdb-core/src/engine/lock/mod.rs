//! Distributed locks. Each caller adds a *waiter* key to the lock's queue, and holds the lock once no earlier waiter
//! blocks it. Read the modules in this order:
//!
//! - [`queue`]: the records in the store, their order, and the position of a waiter. Pure functions.
//! - [`acquire`]: the steps of a call through the queue, and what happens if a reply is lost or the caller gives up.
//! - [`tail`]: the part of a long queue that a waiter reads.
//! - [`wait`]: waiting for earlier waiters to leave.
//! - [`line`](mod@line): what the calls of one handle share, such as a hand-over without a watch.
//! - [`requeue`]: queuing again after an outage.
//! - [`guard`]: a held lock. **The loss of a lock is detected in [`guard::Held::detect_loss`]**, which also waits for
//!   the loss of the lock's lease ([`crate::engine::lease`], `session.rs`).
//! - [`delay`]: the protection of a holder whose lease ends early.
//! - [`observe`]: following who holds a lock.
//! - [`tree`]: following all locks below a name with one watch. Both keep a [`replica`] of the queues.
//! - [`inspect`]: all locks of a domain, and breaking one.
//! - [`portworx`]: the additional key of the Go library portworx/kvdb.
//!
//! Locks in kvdb's layout share one lease session per TTL. A lock in another program's layout gets a dedicated session.
//! Ending that session deletes all the lock's keys and makes any in-flight write fail, so a release is a single call
//! and an unknown outcome needs no other cleanup. It also lets two such locks with the same name exclude each other
//! within a handle: on etcd, a shared lease would give both the same key.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::core::Core;
use super::deadline::Deadline;
use super::lease::{LeaseSession, Leases};
use crate::blocking_callback::run_blocking_callback;
use crate::{
    Batch, CallOptions, Error, FatalCallback, Guard, Key, LockHolder, LockLayout, Op, Outcome, Result, Revision,
};

mod acquire;
mod cancel;
mod delay;
mod events;
mod guard;
mod ids;
mod inspect;
mod line;
mod observe;
mod portworx;
mod queue;
mod replica;
pub(super) mod requeue;
mod tail;
mod tree;
mod wait;

pub(crate) use self::ids::waiter_keys;
pub use self::inspect::is_lock_key;
pub use cancel::ToTheEnd;
pub(super) use delay::reservation_of;
pub use guard::LockGuard;
use parking_lot::Mutex;
pub(crate) use portworx::HeldGoKeys;
use queue::{Directory, Queue};
pub use tree::ChangedLocks;

/// A handle's locks. No field's mutex is held across an await, and no two are held at once.
pub(crate) struct Locks {
    core: Arc<Core>,
    leases: Arc<Leases>,
    pub(crate) layout: LockLayout,
    pub(crate) ttl: Duration,
    pub(crate) settings: Mutex<LockSettings>,
    waiter_ids: ids::WaiterIds,
    recent: guard::Recent,
    lines: line::Lines,
    pub(crate) trace: OnceLock<Trace>,
}

/// See [`Engine::trace_locks`](super::Engine::trace_locks).
type Trace = Box<dyn Fn(&str, &str, Revision) + Send + Sync>;

/// Defaults that can be changed while the handle is in use.
pub(crate) struct LockSettings {
    pub(crate) on_fatal: Option<FatalCallback>,
    pub(crate) wait: Duration,
    pub(crate) hold: Option<Duration>,
    /// How long a call may wait for a recovery delay without using up its `wait`.
    pub(crate) recovery_wait: Duration,
}

impl Locks {
    pub(crate) fn new(leases: Arc<Leases>, layout: LockLayout, ttl: Duration, settings: LockSettings) -> Self {
        Self {
            core: Arc::clone(&leases.core),
            leases,
            layout,
            ttl,
            settings: Mutex::new(settings),
            waiter_ids: ids::WaiterIds::default(),
            recent: guard::Recent::default(),
            lines: line::Lines::default(),
            trace: OnceLock::new(),
        }
    }

    pub(crate) async fn lock_holder(&self, name: &str, options: CallOptions) -> Result<Option<LockHolder>> {
        let deadline = self.core.deadline(options.timeout);
        let directory = self.directory(name, self.layout)?;
        if self.layout == LockLayout::Portworx {
            return self.portworx_holder(name, deadline).await;
        }
        let queue = self.queue(&directory, deadline).await?;
        queue.holder(&directory).map(|first| directory.holder(first)).transpose()
    }

    /// Returns how many clients hold a lock or wait for it.
    pub(crate) async fn queued(&self, name: &str, layout: LockLayout) -> Result<usize> {
        self.core.ensure_open()?;
        let directory = self.directory(name, layout)?;
        Ok(self.queue(&directory, self.core.deadline(None)).await?.waiters.len())
    }

    /// The directory of a lock's waiters.
    fn directory(&self, name: &str, layout: LockLayout) -> Result<Directory> {
        let directory = match layout {
            LockLayout::Etcd => Directory::etcd(format!("{}/", self.core.domain.key(name)?)),
            _ => Directory::kvdb(self.core.domain.lock_directory(name)?),
        };
        self.core.check_key_size(&Key::copy_from(directory.prefix().as_bytes()))?;
        Ok(directory)
    }

    async fn queue(&self, directory: &Directory, deadline: Deadline) -> Result<Queue> {
        let (entries, revision) = self.core.present(&directory.range(), deadline).await?;
        Ok(Queue::new(directory, entries, revision))
    }

    /// Deletes a waiter's or holder's key, or revokes its dedicated lease. This is idempotent. Returns whether this call has
    /// deleted a key on a shared lease.
    async fn leave(
        &self,
        (key, written): (&Key, Revision),
        session: &LeaseSession,
        deadline: &mut Deadline,
    ) -> Result<bool> {
        if session.has_delay && !session.is_dedicated {
            return self.leave_with_reservation((key, written), session, deadline).await;
        }
        let backend = &self.core.backend;
        if !session.is_dedicated {
            if let Some(queues) = backend.extras().lock_queues {
                return deadline.harmless(|| self.core.outages.call(queues.dequeue(key))).await;
            }
            let batch = delete_if_ours(key, written);
            return Ok(deadline.harmless(|| backend.commit(&batch)).await? != Outcome::Conflict);
        }
        deadline.harmless(|| self.leases.reservations.revoke(&**backend, &session.lease)).await?;
        session.lose();
        Ok(false)
    }

    /// Like [`Locks::leave`], but runs in the background and retries for as long as the store is unreachable.
    fn leave_later(&self, (key, written): (&Key, Revision), session: &LeaseSession) {
        if session.is_dedicated {
            self.end_later(session);
        } else if session.has_delay {
            self.leases.cleanup.delete_reservation(key.clone());
        } else {
            self.leases.cleanup.commit(delete_if_ours(key, written));
        }
    }

    /// Ends a session in the background; its keep-alives stop now.
    fn end_later(&self, session: &LeaseSession) {
        self.leases.cleanup.revoke(session.lease.clone());
        session.lose();
    }

    /// Passes an error that no call can return to the fatal callback.
    async fn fatal(&self, error: Error) {
        let Some(callback) = self.settings.lock().on_fatal.clone() else { return };
        // The callback may end the process, as the Go library's does by default. If it panics, the caller still has work to do.
        let call = move || {
            if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| callback(&error))).is_err() {
                tracing::error!(%error, "the fatal callback panicked");
            }
        };
        run_blocking_callback(call).await;
    }
}

/// Returns a batch that deletes `key` only if its revision is still `written`.
fn delete_if_ours(key: &Key, written: Revision) -> Batch {
    Batch {
        guards: vec![Guard::Unchanged(key.clone(), written)],
        ops: vec![Op::Delete { key: key.clone(), previous: false }],
    }
}
