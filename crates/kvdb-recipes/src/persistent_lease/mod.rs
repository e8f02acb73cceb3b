//! A key that exists as long as its owner runs (contract 13.7).
//!
//! Keys: only the key that the user names, attached to its own lease (default TTL 10 s).
//!
//! Timing: the lease is kept alive every third of its TTL. It counts as lost when the store reports it, or when one TTL has
//! passed since the last successful keep-alive was sent. A watch detects when the key is deleted or overwritten, and
//! the key is restored within one round trip. If others keep changing it, the backoff grows to half a second. A lost
//! lease is replaced as soon as the store grants a new one.
//!
//! After `close` has returned, the key is gone. After a drop it is deleted in the background. After a crash or a broken
//! connection, it expires within the TTL plus the store's slack.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvdb_core::{Handle, IntoValue, KvPair, Kvdb, Operation, Result};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

mod observed;
mod other_owner;
mod state;
mod task;

pub use state::{PersistentState, PersistentStates};

use state::{Status, closed};
use task::Owner;

/// What a [`PersistentLease`] does when another owner has written its key.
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
    /// Overwrites any other value. Closing the persistent lease deletes the key, whatever its value is.
    #[default]
    Reassert,
    /// Keeps the other value, and writes your value once the key has been deleted or has expired.
    Yield,
    /// Keeps the other value and fails with `AlreadyExists`.
    Fail,
    /// Allows one owner at a time.
    ///
    /// At startup, the persistent lease fails with `AlreadyExists` if an existing key has no lease or its
    /// owner is still renewing the lease. If the owner has crashed, kvdb waits for the old lease to expire. On stores
    /// that do not report a lease's remaining time (`LEASE_INFO`), the owner counts as alive if its key still exists
    /// after twice the TTL plus the store's TTL slack.
    ///
    /// Once you have claimed the key, kvdb overwrites any value that has no lease, as with `Reassert`, but keeps a
    /// value that has another owner's lease, as with `Yield`.
    Claim,
    /// Like `Claim`, but takes the key from any existing owner at startup.
    TakeOver,
}

/// Options for a [`PersistentLease`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PersistentLeaseOptions {
    /// How long the key remains after its owner crashes. Defaults to 10 seconds, as in code-server.
    pub ttl: Duration,
    /// What to do if another owner has written the key.
    pub on_conflict: OnConflict,
}

impl Default for PersistentLeaseOptions {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(10), on_conflict: OnConflict::default() }
    }
}

impl PersistentLeaseOptions {
    /// Sets how long the key remains after its owner crashes.
    #[must_use]
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets what to do if another owner has written the key.
    #[must_use]
    pub const fn on_conflict(mut self, on_conflict: OnConflict) -> Self {
        self.on_conflict = on_conflict;
        self
    }
}

/// Keeps a key in the store while your process is running, for example to advertise a service's address.
///
/// Until you close or drop the persistent lease, it restores the key whenever the key is deleted or overwritten, when
/// the underlying lease is lost, and after an outage. To keep another owner's value instead, see [`OnConflict`].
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
/// A persistent lease holds its own clone of the handle, so it keeps running if you drop yours. Closing the handle
/// stops it.
#[must_use = "the key is deleted when its persistent lease is dropped"]
#[derive(derive_more::Debug)]
#[debug("PersistentLease {{ key: {:?}, options: {:?}, state: {:?}, .. }}", kept.key, kept.options, self.state())]
pub struct PersistentLease {
    /// Aborting the task revokes its leases in the background, which deletes the key.
    _task: AbortOnDropHandle<()>,
    kept: Arc<KeptKey>,
}

/// The state shared between a `PersistentLease` and its task.
struct KeptKey {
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
    /// Starts a background task that writes `value` to `key` and keeps the key alive.
    ///
    /// This function returns immediately. To wait for the write, call [`PersistentLease::ready`].
    ///
    /// # Errors
    /// Returns `InvalidArgument` or `TooLarge` if the store doesn't accept the key or value, and `TtlNotSupported` if
    /// it doesn't support the TTL. Returns `Unsupported` if the store lacks `LEASES`, and `Closed` if the handle has
    /// been closed.
    #[allow(clippy::unused_async, reason = "all calls that take something at the store are async")]
    pub async fn new(kv: &Handle, key: &str, value: impl IntoValue, options: PersistentLeaseOptions) -> Result<Self> {
        let value = value.into_value();
        kv.engine().check_leased(key, &value, options.ttl)?;
        let kept = Arc::new(KeptKey {
            kv: kv.clone(),
            key: key.to_owned(),
            options,
            wanted: watch::Sender::new(Wanted { value, number: 0 }),
            status: watch::Sender::new(Status::new()),
            closing: watch::Sender::new(false),
        });
        let task = kv.engine().runtime().spawn(Owner::new(Arc::clone(&kept)).run());
        Ok(Self { kept, _task: AbortOnDropHandle::new(task) })
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.kept.key
    }

    /// Waits until the store has the last value that you set before this call, and returns the written pair.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if the [`OnConflict`] policy has given up because of another owner, and `Closed` if the
    /// persistent lease or its handle has been closed.
    ///
    /// This method waits through outages, but returns errors that waiting cannot resolve, such as `PermissionDenied`.
    /// After such an error, the persistent lease still keeps retrying in the background.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect on the persistent lease.
    pub async fn ready(&self) -> Result<KvPair> {
        if self.state() == PersistentState::Closed {
            return Err(self.kept.explain(closed()));
        }
        let number = self.kept.wanted.borrow().number;
        let mut status = self.kept.status.subscribe();
        let reply = match status.wait_for(|status| status.ready(number).is_some()).await {
            Ok(status) => status.ready(number),
            Err(_) => None,
        };
        reply.unwrap_or_else(|| Err(closed())).map_err(|error| self.kept.explain(error))
    }

    /// Sets a new value, which is written in the background.
    ///
    /// This method never blocks, even if the store is unreachable. If you call it several times in a row, the last
    /// value wins, and other processes may never see the earlier ones.
    ///
    /// # Errors
    /// Returns `TooLarge` if the value exceeds the store's limit, `AlreadyExists` if the state is
    /// [`PersistentState::Failed`], and `Closed` if the persistent lease or its handle has been closed.
    pub fn set_value(&self, value: impl IntoValue) -> Result<()> {
        let kept = &self.kept;
        let value = value.into_value();
        kept.kv.engine().check_leased(&kept.key, &value, kept.options.ttl)?;
        if *kept.closing.borrow() {
            return Err(kept.explain(closed()));
        }
        let status = kept.status.borrow();
        if status.state.is_final() {
            let error = status.refused.as_ref().map_or_else(closed, kvdb_core::Error::duplicate);
            return Err(kept.explain(error));
        }
        drop(status);
        kept.wanted.send_modify(|wanted| *wanted = Wanted { value, number: wanted.number + 1 });
        Ok(())
    }

    /// Returns the current state, as far as this process knows.
    #[must_use]
    pub fn state(&self) -> PersistentState {
        let state = self.kept.status.borrow().state;
        // Check the handle directly, because the task takes a moment to notice a closed handle.
        if !state.is_final() && self.kept.kv.engine().is_closed() { PersistentState::Closed } else { state }
    }

    /// Waits until the state differs from `seen`, and returns the new state.
    ///
    /// If `seen` is `Present` and the key is lost during the wait, this method returns `Lost` even if the key has since
    /// been restored.
    ///
    /// # Cancel safety
    /// You can safely drop the future, but if a state begins and ends between two calls, it is not reported.
    pub async fn changed(&self, seen: PersistentState) -> PersistentState {
        let mut status = self.kept.status.subscribe();
        let losses = status.borrow().losses;
        let was_lost = |status: &Status| seen == PersistentState::Present && status.losses != losses;
        match status.wait_for(|status| status.state != seen || was_lost(status)).await {
            Ok(status) if status.state == seen => PersistentState::Lost,
            Ok(status) => status.state,
            Err(_) => PersistentState::Closed,
        }
    }

    /// Returns a stream that yields the current state and later changes.
    #[must_use]
    pub fn states(&self) -> PersistentStates {
        PersistentStates::new(self.kept.status.subscribe())
    }

    /// Stops the persistent lease and deletes its key.
    ///
    /// Once this method returns, the persistent lease never writes the key again. Closing it twice, or after the handle
    /// has been closed, is not an error. If another owner has written the key, the key is deleted only under
    /// [`OnConflict::Reassert`].
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if deleting the key or revoking its lease fails, for
    /// example because the store is unreachable for the handle's whole timeout. The key is then either deleted in the
    /// background when the store comes back, or expires with its lease. Later calls return the same error.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the key is deleted even if you drop the future.
    pub async fn close(&self) -> Result<()> {
        self.kept.closing.send_replace(true);
        let mut status = self.kept.status.subscribe();
        let ended = status.wait_for(|status| status.state.is_final()).await;
        let left = ended.ok().and_then(|status| status.left.as_ref().map(kvdb_core::Error::duplicate));
        left.map_or(Ok(()), |error| Err(self.kept.explain(error)))
    }
}

impl KeptKey {
    fn explain(&self, error: kvdb_core::Error) -> kvdb_core::Error {
        error.with_operation(Operation::Put).with_key(self.key.as_str()).with_backend(self.kv.info().backend)
    }
}
