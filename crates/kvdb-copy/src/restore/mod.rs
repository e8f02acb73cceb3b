//! Makes a domain equal to a dump (contract 13.41).
//!
//! [`scope`] decides which keys a restore may touch, [`compare`] finds those that differ from the dump, [`plan`] refuses or
//! saves them, and [`write`] changes them. Each write is conditional on the state that the plan has read, which is also the state in its safety copy.
//! A restore keeps no record in the store: after a crash, the next one finds fewer differences.

mod compare;
mod plan;
mod scope;
mod selection;
mod write;

use std::sync::Arc;

use kvdb_core::{Dump, Handle, LeasedKeys, Result};

pub use self::plan::RestorePlan;
pub use self::write::Restored;

/// Returns a domain to the state in a [`Dump`], by writing only the differences.
///
/// If a restore succeeds, every selected key equals the dump, except those that you have chosen to leave out
/// ([contract 13.41](kvdb_core::contract#13.41)). It changes only the directories that the dump records, and leaves locks alone. If a
/// key that has a lease now differs from the dump, the restore refuses unless you choose [`Restore::leased`],
/// [`Restore::live`] or [`Restore::overwrite_leased`].
///
/// If the changes don't fit into one transaction, the restore writes before it deletes, so watchers never see an emptied
/// domain. Only on a full store does it delete first. If it is interrupted, run it again.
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
#[derive(derive_more::Debug)]
#[debug("Restore {{ kv: {kv:?}, keys: {}, .. }}", dump.pairs.len())]
pub struct Restore {
    kv: Handle,
    /// Its pairs are sorted, and have the names under which the store keeps them.
    dump: Dump,
    from_domain: Option<String>,
    directories: Vec<String>,
    keys: Vec<String>,
    whole_store: bool,
    live: bool,
    leased: LeasedKeys,
    overwrites_leased: bool,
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
            keys: Vec::new(),
            whole_store: false,
            live: false,
            leased: LeasedKeys::default(),
            overwrites_leased: false,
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

    /// Restores only this key, or deletes it if the dump lacks it. You can call this several times, and together with
    /// [`Restore::directory`].
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.keys.push(key.into());
        self
    }

    /// Allows a restore into a server through a handle without a domain, which reaches the keys of every application.
    pub fn whole_store(mut self) -> Self {
        self.whole_store = true;
        self
    }

    /// Allows a restore while the domain has lock holders or workers, and leaves alone the keys that have a lease now.
    ///
    /// A key that another process changes during the restore then keeps that change. See [`Restored::changed_by_others`].
    pub fn live(mut self) -> Self {
        self.live = true;
        self
    }

    /// Sets what happens to the dump's keys that had a lease or a TTL. By default, each gets the time that it has left,
    /// and the restore refuses if the key cannot expire.
    ///
    /// [`LeasedKeys::Skip`] leaves alone every key that has a lease in the dump or in the store.
    pub fn leased(mut self, leased: LeasedKeys) -> Self {
        self.leased = leased;
        self
    }

    /// Also overwrites and deletes the keys that have a lease or a TTL now, although a running process may own them. It cannot be
    /// combined with [`Restore::live`] or [`LeasedKeys::Skip`].
    ///
    /// The restore [spares](RestorePlan::spared) the locks of etcd's clients, of portworx/kvdb and of Consul's sessions. It refuses
    /// to replace a key whose lifetime an undo could not bring back, such as an ephemeral znode.
    pub fn overwrite_leased(mut self) -> Self {
        self.overwrites_leased = true;
        self
    }

    /// Sets a callback that receives the number of keys that were just read or written. It must not block.
    pub fn on_progress(mut self, callback: impl Fn(u64) + Send + Sync + 'static) -> Self {
        self.on_progress = Arc::new(callback);
        self
    }

    /// Checks the dump, and compares it with the store. This changes nothing.
    ///
    /// The plan keeps the present state of the keys that differ in memory. [`RestorePlan::check`] tells whether it may run.
    ///
    /// # Errors
    /// Besides the [common errors](kvdb_core::Kvdb#errors), this method returns:
    ///
    /// - `InvalidArgument`: The dump is from another domain or doesn't cover your selection, the handle of a server
    ///   has no domain, or a key is invalid in the store or occurs twice.
    /// - `NotFound`: Neither the dump nor the store has a key that matches a [directory](Restore::directory) other than `""`, or
    ///   a [key](Restore::key).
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
