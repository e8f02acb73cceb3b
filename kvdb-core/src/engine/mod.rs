//! The engine: the trait [`Kvdb`], and its one implementation over any [`Backend`].
//!
//! Each part owns its state and builds on the parts before it. The exceptions are `keys::scan` and `lease::strays`, which use
//! `lock` to recognize the keys of waiters and their reservations.
//!
//! 1. `core`: the backend, the domain, and whether the handle is open (`lifecycle`). `deadline` handles timeouts and retries,
//!    `retries` counts the retries, `slot` lets calls share a request, and `idle` detects a runtime that is not being
//!    driven. `domain` converts between users' keys and absolute keys.
//! 2. `keys`: reads and writes. **`keys::settle` handles lost replies; on Consul, the backend's `commit.rs` does so
//!    first.**
//! 3. `feed`: watches. **`feed::resume` continues a watch after a broken connection.**
//! 4. `lease`: leases, keep-alives, and clean-up in the background.
//! 5. `lock`: locks. **The loss of a lock is detected in two places: `lease::session` notices that its lease was lost, and
//!    `lock::guard` that its key is gone. `lock::guard` reports both.**
//!
//! Beside these, `admin` sends administrative requests, `ready` checks that the store can serve this client, and `job_ids`
//! generates the ids of a queue's jobs.
//!
//! `kvdb` defines the trait, and `verbs` implements it by delegating to these parts.
//!
//! A [`snapshot`] is a `Core` over a store that does not change. Recipes use the engine through [`for_recipes`].

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::options::Common;
use crate::outage::Outages;
use crate::types::{Compat, GoStore, present_runtime};
use crate::{Backend, Error, LockLayout, Operation, Options, Result};

mod admin;
mod core;
pub(crate) mod deadline;
mod domain;
mod feed;
pub(crate) mod for_recipes;
mod idle;
mod inbox;
mod job_ids;
mod keys;
mod kvdb;
mod lease;
mod lifecycle;
mod lock;
mod ready;
mod retries;
mod slot;
mod snapshot;
mod verbs;

pub use feed::{Watch, WatchOptions, WatchStart};
pub use keys::{ListPage, Listing, Pages};
pub use kvdb::Kvdb;
pub use lock::LockGuard;
pub(crate) use lock::requeue::Wrapped;
pub(crate) use ready::ready;
pub(crate) use retries::count_retries;
pub use snapshot::Snapshot;

use self::core::Core;
use domain::Domain;
use feed::Watches;
use lease::Leases;
use lock::{HeldGoKeys, LockSettings, Locks};
use parking_lot::MutexGuard;

/// Low-level access to an open store and domain, for recipes that need more than the methods of [`Kvdb`]. Returned by
/// [`Handle::engine`](crate::Handle::engine).
///
/// Calls on the engine bypass wrappers, so use them only for keep-alives, cleanup and argument validation. A recipe
/// should read and write application keys through the handle.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// use kvdb::prelude::*;
/// use kvdb::recipes::Note;
///
/// let kv = kvdb::connect("mem:").await?;
/// let key = kv.engine().note_key("my-recipe", "jobs")?;
/// let mut txn = kvdb::Txn::default();
/// txn.then = vec![txn::put("jobs/1", "done")];
/// txn.note = Some(Note { key: key.clone(), value: "up to 1".into() });
/// kv.txn_opts(txn, CallOptions::default()).await?.or_err()?;
/// assert_eq!(kv.engine().peek(&key).await?.unwrap().0, "up to 1");
/// assert_eq!(kv.list("").names().await?, ["jobs/1"]); // notes are not listed
/// # Ok(()) }
/// ```
pub struct Engine {
    core: Arc<Core>,
    watches: Arc<Watches>,
    leases: Arc<Leases>,
    pub(crate) locks: Arc<Locks>,
    chosen_lock_layout: Option<LockLayout>,
}

impl Engine {
    /// Creates an engine from a connected backend.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the options are invalid or there is no tokio runtime, `InvalidArgument` if the domain
    /// is invalid, and `Unsupported` if the store doesn't support the lock layout.
    pub(crate) fn open(
        name: &'static str,
        backend: Arc<dyn Backend>,
        outages: Arc<Outages>,
        domain_name: &str,
        options: &Options,
    ) -> Result<Self> {
        let invalid = |error: Error| error.with_operation(Operation::Connect).with_backend(name);
        let mut common: Common = options.common().map_err(invalid)?;
        let may_use_go_locks = options.get("lock_layout").is_none()
            && LockLayout::Portworx.check(backend.capabilities()).is_ok()
            && backend.details().iter().all(|(name, _)| *name != crate::backend::details::PORTWORX_LOCKS_BLOCK_KEYS);
        let implies_go_locks = may_use_go_locks && options.is_for_portworx && common.compat != Compat::Portworx;
        if implies_go_locks || (may_use_go_locks && common.compat == Compat::Portworx) {
            common.lock_layout = LockLayout::Portworx;
        }
        common.lock_layout.check(backend.capabilities()).map_err(invalid)?;
        let domain = Self::domain(name, domain_name, &common).map_err(invalid)?;
        let runtime = present_runtime().map_err(invalid)?;
        if let Some(store) = backend.extras().domains.filter(|_| !domain.name().is_empty()) {
            store.note_domain(domain.name());
        }
        let mut core = Core::new(name, backend, outages, domain, common.timeout, runtime);
        core.close_with_runtime();
        core.compat = common.compat;
        core.held_go_keys = implies_go_locks.then(HeldGoKeys::default);
        core.password_file = options.password_file().map(Into::into);
        let core = Arc::new(core);
        let leases = Arc::new(Leases::new(Arc::clone(&core)));
        let settings = LockSettings {
            on_fatal: options.fatal_callback(),
            wait: common.lock_wait,
            hold: common.lock_hold,
            recovery_wait: Duration::ZERO,
        };
        Ok(Self {
            watches: Arc::new(Watches::new(Arc::clone(&core))),
            locks: Arc::new(Locks::new(Arc::clone(&leases), common.lock_layout, common.lock_ttl, settings)),
            chosen_lock_layout: options.get("lock_layout").map(|_| common.lock_layout),
            leases,
            core,
        })
    }

    /// Runs the checks from [`Engine::open`] that need no backend. Call this before connecting, which can create a store.
    pub(crate) fn check_options(name: &'static str, domain_name: &str, options: &Options) -> Result<()> {
        let checked = options.common().and_then(|common| Self::domain(name, domain_name, &common));
        checked.map(drop).map_err(|error| error.with_operation(Operation::Connect).with_backend(name))
    }

    fn domain(backend: &str, name: &str, common: &Common) -> Result<Domain> {
        let name = if common.compat == Compat::Portworx { GoStore::of(backend).stored(name) } else { name.into() };
        if common.trim_slashes { Domain::trimmed(&name) } else { Domain::new(&name) }
    }

    pub(crate) fn lock_settings(&self) -> MutexGuard<'_, LockSettings> {
        self.locks.settings.lock()
    }

    pub(crate) fn lock_ttl(&self) -> Duration {
        self.locks.ttl
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Core { backend, domain, .. } = &*self.core;
        f.debug_struct("Engine").field("backend", backend).field("domain", &domain.name()).finish_non_exhaustive()
    }
}
