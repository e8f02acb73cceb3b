//! A key that exists as long as its owner runs (contract 13.7).
//!
//! Keys: the named one, attached to a lease of its own (default TTL 10 s).
//!
//! Timing: the lease is kept alive every third of its TTL. It counts as lost when the store reports it, or when one TTL has
//! passed since the last successful keep-alive was sent. A watch detects when the key is deleted or overwritten; it is then
//! restored within one round trip. If others keep changing it, the pauses between attempts grow up to half a second. A lost
//! lease is replaced as soon as the store grants a new one.
//!
//! After `close` has returned, the key is gone. After a drop it is deleted in the background. After a crash or a broken
//! connection it is gone within the TTL plus the slack of the store.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use crate::types::AbortOnDrop;
use crate::{Handle, IntoValue, KvPair, Kvdb, Operation, Result};

mod observed;
mod other_owner;
mod state;
mod task;

pub use state::{PersistentState, PersistentStates};

use state::{Status, closed};
use task::Owner;

/// What to do if the key has a value of another owner.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{OnConflict, PersistentLease, PersistentLeaseOptions};
///
/// let options = PersistentLeaseOptions::default().on_conflict(OnConflict::Claim);
/// let worker = PersistentLease::new(&kv, "workers/7", "10.0.0.7:80", options).await?;
/// match worker.ready().await {
///     Err(error) if error == ErrorKind::AlreadyExists => println!("another worker 7 is running"),
///     ready => println!("we are worker 7 since revision {}", ready?.modified_index),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum OnConflict {
    /// Overwrites any other value. Closing deletes the key, whatever its value is.
    #[default]
    Reassert,
    /// Keeps the other value. Writes ours when the key is gone.
    Yield,
    /// Keeps the other value and fails with `AlreadyExists`.
    Fail,
    /// Allows one owner at a time.
    ///
    /// At the start, it fails with `AlreadyExists` if the key has no lease, or if its owner is alive. If the owner crashed,
    /// it waits until that lease has ended. An owner is alive if it renews its lease. If the store does not return the
    /// remaining time of a lease (LEASE_INFO), this is decided after twice the TTL plus the slack of the store.
    ///
    /// Later, a value without a lease is overwritten, as with `Reassert`, and the key of another owner is kept, as with
    /// `Yield`.
    Claim,
    /// The same as `Claim`, but takes the key from any other owner at the start.
    TakeOver,
}

/// Options of a [`PersistentLease`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PersistentLeaseOptions {
    /// How long the key outlives a crash of its owner. Default: 10 s, as in code-server.
    pub ttl: Duration,
    /// What to do if the key has a value of another owner.
    pub on_conflict: OnConflict,
}

impl Default for PersistentLeaseOptions {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(10), on_conflict: OnConflict::default() }
    }
}

impl PersistentLeaseOptions {
    /// Sets how long the key outlives a crash of its owner.
    #[must_use]
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets what to do if the key has a value of another owner.
    #[must_use]
    pub const fn on_conflict(mut self, on_conflict: OnConflict) -> Self {
        self.on_conflict = on_conflict;
        self
    }
}

/// Keeps a key with a value at the store until it is closed or dropped. It restores the key if it is deleted or overwritten,
/// if its lease is lost, and after outages.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{PersistentLease, PersistentLeaseOptions};
///
/// let address = PersistentLease::new(&kv, "workers/7", "10.0.0.7", PersistentLeaseOptions::default()).await?;
/// address.ready().await?; // now others can see it
/// address.set_value("10.0.0.8")?;
/// address.close().await?;
/// assert_eq!(kv.get("workers/7").await?, None);
/// # Ok(()) }
/// ```
///
/// It has its own clone of the handle: closing the handle ends it, dropping other clones does not.
#[must_use = "the key is deleted when its persistent lease is dropped"]
pub struct PersistentLease {
    /// After an abort, the key is deleted and the leases are ended in the background.
    _task: AbortOnDrop,
    common: Arc<Common>,
}

/// The part of a persistent lease that its task shares.
struct Common {
    kv: Handle,
    key: String,
    options: PersistentLeaseOptions,
    wanted: watch::Sender<Wanted>,
    status: watch::Sender<Status>,
    closing: watch::Sender<bool>,
}

/// The latest value, and how many values were set before it.
#[derive(Clone)]
struct Wanted {
    value: Bytes,
    number: u64,
}

impl PersistentLease {
    /// Starts to keep `key` at the store with `value`. This call does not wait for that; [`PersistentLease::ready`] does.
    ///
    /// # Errors
    /// `InvalidArgument` or `TooLarge` for a key or value that the store does not take; `TtlNotSupported`; `Unsupported`
    /// without LEASES; `Closed`.
    #[allow(clippy::unused_async, reason = "all calls that take something at the store are async")]
    pub async fn new(kv: &Handle, key: &str, value: impl IntoValue, options: PersistentLeaseOptions) -> Result<Self> {
        let value = value.into_value();
        kv.engine().check_leased(key, &value, options.ttl)?;
        let common = Arc::new(Common {
            kv: kv.clone(),
            key: key.to_owned(),
            options,
            wanted: watch::Sender::new(Wanted { value, number: 0 }),
            status: watch::Sender::new(Status::new()),
            closing: watch::Sender::new(false),
        });
        let task = kv.engine().runtime().spawn(Owner::new(Arc::clone(&common)).run()).abort_handle();
        Ok(Self { common, _task: AbortOnDrop(task) })
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.common.key
    }

    /// Waits until the store has the key with the value that was set last before this call. Returns the pair as it was
    /// written.
    ///
    /// # Errors
    /// Errors that waiting does not solve, such as `PermissionDenied`; the persistent lease retries nevertheless.
    /// `AlreadyExists` after it has failed; `Closed`.
    ///
    /// # Cancel safety
    /// If the future is dropped, nothing changes.
    pub async fn ready(&self) -> Result<KvPair> {
        if self.state() == PersistentState::Closed {
            return Err(self.common.explain(closed()));
        }
        let number = self.common.wanted.borrow().number;
        let mut status = self.common.status.subscribe();
        let reply = match status.wait_for(|status| status.ready(number).is_some()).await {
            Ok(status) => status.ready(number),
            Err(_) => None,
        };
        reply.unwrap_or_else(|| Err(closed())).map_err(|error| self.common.explain(error))
    }

    /// Sets the value. Never blocks, even if the store is unreachable. If it is called several times in a row, the last
    /// value wins, and others may never see the earlier ones.
    ///
    /// # Errors
    /// `TooLarge`; `AlreadyExists` once it has failed; `Closed`.
    pub fn set_value(&self, value: impl IntoValue) -> Result<()> {
        let common = &self.common;
        let value = value.into_value();
        common.kv.engine().check_leased(&common.key, &value, common.options.ttl)?;
        if *common.closing.borrow() {
            return Err(common.explain(closed()));
        }
        let status = common.status.borrow();
        if status.state.is_final() {
            let error = status.refused.as_ref().map_or_else(closed, crate::Error::duplicate);
            return Err(common.explain(error));
        }
        drop(status);
        common.wanted.send_modify(|wanted| *wanted = Wanted { value, number: wanted.number + 1 });
        Ok(())
    }

    /// Returns its state, as far as this process knows.
    #[must_use]
    pub fn state(&self) -> PersistentState {
        let state = self.common.status.borrow().state;
        // The task notices a moment later that the handle was closed.
        if !state.is_final() && self.common.kv.engine().is_closed() { PersistentState::Closed } else { state }
    }

    /// Waits until the state differs from `seen`, and returns it. If the key is lost during the wait, this returns `Lost` even
    /// if the key has been restored since.
    ///
    /// # Cancel safety
    /// A state that begins and ends between two calls is not reported.
    pub async fn changed(&self, seen: PersistentState) -> PersistentState {
        let mut status = self.common.status.subscribe();
        let losses = status.borrow().losses;
        let was_lost = |status: &Status| seen == PersistentState::Present && status.losses != losses;
        match status.wait_for(|status| status.state != seen || was_lost(status)).await {
            Ok(status) if status.state == seen => PersistentState::Lost,
            Ok(status) => status.state,
            Err(_) => PersistentState::Closed,
        }
    }

    /// Returns its states over time, starting with the current one.
    #[must_use]
    pub fn states(&self) -> PersistentStates {
        PersistentStates::new(self.common.status.subscribe())
    }

    /// Deletes the key. After this has returned, nothing writes it again. It is Ok to close it twice, or after the handle
    /// was closed. With [`OnConflict::Yield`], a value of another owner stays.
    ///
    /// # Errors
    /// If the store cannot be reached within the handle's timeout. The key is then deleted in the background when the store
    /// is back, or ends with its lease.
    ///
    /// # Cancel safety
    /// After the first poll the key is deleted, even if the future is dropped.
    pub async fn close(&self) -> Result<()> {
        self.common.closing.send_replace(true);
        let mut status = self.common.status.subscribe();
        let ended = status.wait_for(|status| status.state.is_final()).await;
        let left = ended.ok().and_then(|status| status.left.as_ref().map(crate::Error::duplicate));
        left.map_or(Ok(()), |error| Err(self.common.explain(error)))
    }
}

impl Common {
    fn explain(&self, error: crate::Error) -> crate::Error {
        error.with_operation(Operation::Put).with_key(self.key.as_str()).with_backend(self.kv.info().backend)
    }
}

impl fmt::Debug for PersistentLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PersistentLease")
            .field("key", &self.common.key)
            .field("options", &self.common.options)
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}
