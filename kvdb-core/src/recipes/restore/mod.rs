//! Makes a domain equal to a dump (contract 13.41).
//!
//! [`scope`] decides which keys a restore may touch, [`plan`] compares them with the dump, and [`write`] applies the
//! differences. Each write is conditional on the state that the plan has read, which is also the state in its safety copy.
//! A restore keeps no record in the store: after a crash, the next one finds fewer differences.

mod plan;
mod scope;
mod write;

use std::fmt;
use std::sync::Arc;

pub use self::plan::RestorePlan;
pub use self::write::Restored;
use super::{Dump, LeasedKeys};
use crate::{Handle, Result};

/// Returns a domain to the state in a [`Dump`], by writing only the differences.
///
/// A restore changes only the directories that the dump records. It leaves locks alone, and never deletes or overwrites a
/// key that has a lease now. If the changes don't fit into one transaction, it writes before it deletes, so watchers never
/// see an emptied domain. If it is interrupted, run it again.
///
/// ```
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{Dump, Restore};
///
/// kv.put("config/limit", "10").await?;
/// let backup = kv.serialize().await?;
/// kv.put("config/limit", "-1").await?;
///
/// let restore = Restore::new(&kv, Dump::parse(&backup)?);
/// let plan = restore.preview().await?;
/// for (action, key) in plan.changes() {
///     println!("{action:?} {key}");
/// }
/// let mut undo = Vec::new(); // in production, a file that you sync
/// plan.save(&mut undo)?;
/// plan.run().await?;
/// assert_eq!(kv.get("config/limit").await?.unwrap().text(), Some("10"));
/// # Ok(()) }
/// ```
#[must_use = "a restore does nothing until it is run"]
pub struct Restore {
    kv: Handle,
    /// Its pairs are sorted, and have the names under which the store keeps them.
    dump: Dump,
    from_domain: Option<String>,
    directories: Vec<String>,
    whole_store: bool,
    live: bool,
    leased: LeasedKeys,
    on_progress: Arc<dyn Fn(u64) + Send + Sync>,
}

impl Restore {
    /// Prepares to restore `dump` into the domain of `kv`, without contacting the store.
    pub fn new(kv: &Handle, mut dump: Dump) -> Self {
        scope::sort(kv, &mut dump.pairs);
        Self {
            kv: kv.clone(),
            dump,
            from_domain: None,
            directories: Vec::new(),
            whole_store: false,
            live: false,
            leased: LeasedKeys::default(),
            on_progress: Arc::new(drop),
        }
    }

    /// Accepts a dump that was taken from `domain` rather than from the handle's own.
    #[allow(clippy::wrong_self_convention, reason = "it names the dump's origin, and converts nothing")]
    pub fn from_domain(mut self, domain: impl Into<String>) -> Self {
        self.from_domain = Some(domain.into());
        self
    }

    /// Restores only this directory, which must lie within those of the dump. You can call this several times.
    ///
    /// A dump of version 1 doesn't record its directories, so a restore from it deletes nothing unless you name them. `""`
    /// names the whole domain.
    pub fn directory(mut self, directory: impl Into<String>) -> Self {
        self.directories.push(directory.into());
        self
    }

    /// Allows a restore into a server through a handle without a domain, which reaches the keys of every application.
    pub fn whole_store(mut self) -> Self {
        self.whole_store = true;
        self
    }

    /// Allows a restore while the domain has lock holders or workers.
    ///
    /// A key that another process changes during the restore then keeps that change. See [`Restored::changed_by_others`].
    pub fn live(mut self) -> Self {
        self.live = true;
        self
    }

    /// Sets what happens to the dump's keys that had a lease or a TTL. By default, each gets the time that it has left,
    /// and is [left out](RestorePlan::left_out) if it cannot expire.
    pub fn leased(mut self, leased: LeasedKeys) -> Self {
        self.leased = leased;
        self
    }

    /// Sets a callback that receives the number of keys that were just read or written. It must not block.
    pub fn on_progress(mut self, callback: impl Fn(u64) + Send + Sync + 'static) -> Self {
        self.on_progress = Arc::new(callback);
        self
    }

    /// Checks the dump, and compares it with the store. This changes nothing.
    ///
    /// The plan keeps the store's present keys in memory.
    ///
    /// # Errors
    /// Besides the [common errors](crate::Kvdb#errors), this method returns:
    ///
    /// - `InvalidArgument`: The dump is from another domain or lacks a directory that you named, the handle of a server
    ///   has no domain, or a key is invalid in the store or occurs twice.
    /// - `TooLarge`: A key or its value exceeds the store's limits.
    pub async fn preview(&self) -> Result<RestorePlan<'_>> {
        RestorePlan::read(self).await
    }

    /// Makes a plan and runs it, without saving what it replaces. See [`Restore::preview`] and [`RestorePlan::run`].
    ///
    /// # Errors
    /// Returns the errors of those two methods.
    ///
    /// # Cancel safety
    /// If you drop the future, some changes may have been written. Run the restore again to write the rest.
    pub async fn run(&self) -> Result<Restored> {
        self.preview().await?.run().await
    }
}

impl fmt::Debug for Restore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Restore").field("kv", &self.kv).field("keys", &self.dump.pairs.len()).finish_non_exhaustive()
    }
}
