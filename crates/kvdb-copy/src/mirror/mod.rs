//! Keeps a directory in one store equal to the same directory in another, across crashes and outages of either store.
//!
//! A *run* holds the lock and makes one or more *passes*. A pass either resumes from the saved position or starts with
//! a *comparison*, which reads all keys in both stores and writes the differences. It then follows the source's
//! changes.
//!
//! Besides the copies, the mirror keeps these keys in the target (`D` is the target's domain, and `P` the directory):
//!
//! * `D/_kvdb/mirror/P/_kvdb` holds the *position*, which identifies the source and records how much has been copied.
//!   It is written in the same commit as the changes that it covers, so a crash loses no change. If they need several
//!   commits, the last one has the position, and a crash repeats the writes of the earlier ones.
//! * The active mirror holds the lock `kvdb-mirror/P`. Every commit is conditional on the lock's fence and on the
//!   position's last write, so two mirrors never interleave their writes, and a mirror that lost the lock while
//!   suspended writes nothing.
//!
//! Unless the mirror may delete, each write is also conditional on its key being absent or a copy ([`ownership`]), and an
//! [`assessment`] precedes each comparison. [`loss`] recognizes a source that was restored. [`copy_leases`] makes the copies of leased
//! keys expire without the mirror.
//!
//! Timing: the lock's TTL is 5 s, or the nearest TTL that the target grants. After a crash, the next mirror waits that
//! long. A change reaches the target one commit after the source's watch delivers it. If there are no changes to copy,
//! the position is written at most every 10 s. If a store is unreachable, the mirror retries until it has made no
//! progress for a minute.

use std::time::Duration;

mod assessment;
mod batch;
mod copy;
mod copy_leases;
mod decision;
mod expiring;
mod follow;
mod leased;
mod loss;
mod names;
mod ownership;
mod position;
mod preview;
mod progress;
mod replay;
mod revisions;
mod route;
mod run;
mod tail;
mod target;
mod two_way;

use kvdb_core::{Handle, LeasedKeys, Result};
pub use preview::{MirrorAction, MirrorChange, MirrorPreview};
pub use progress::{MirrorProgress, MirrorReason, MirrorStage};
use route::Route;
use run::Run;

/// Copies a directory from one store (the source) to another (the target), and keeps the copy up to date.
///
/// A mirror is a replica, not a backup, so stop it before you restore its source. If the mirror can prove that the
/// source has lost data, it does not delete or overwrite anything unless you set [`Mirror::delete`], but some restores
/// look like ordinary deletions. Two-way mirroring is unsupported.
///
/// The mirror first compares all keys at a single source revision, and then follows the source's changes. It saves its
/// position in the target, so a later run resumes from there if the source still has that history (which requires
/// `REVISION_READS` and `WATCH_RESUME`). Otherwise, it compares all keys again and writes the differences.
///
/// A mirror resumes only if its source has the same endpoints or file, domain, directory and options that select keys, such
/// as a database or a namespace. Credentials aren't compared, so set `compare` if other credentials select other keys.
///
/// Unless you set [`Mirror::delete`], the mirror never deletes or overwrites another writer's key
/// ([contract 13.40](kvdb_core::contract#13.40)). It fails if the source has a different value for such a key, and otherwise
/// leaves the key alone.
///
/// Keys keep their names, relative to each store's domain. Keys in `_kvdb` are not mirrored. Each source transaction is
/// applied to the target in a single commit if it is small enough, and transactions in quick succession may be combined.
///
/// A mirror that follows the source gives the copy of a leased key a lease with about the same TTL, and renews that lease for as
/// long as it reaches the source. If the mirror stops, the copy expires. With [`Mirror::once`], the copy gets the time that the key has
/// left instead ([contract 9.11](kvdb_core::contract#9.11)).
///
/// If the target has `trim_slashes`, the copies get trimmed names, and the mirror keeps all source key names in memory.
/// If the target lists keys that its handle cannot address, the mirror logs a warning and skips them.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*;
/// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
/// use kvdb::recipes::Mirror;
///
/// let result = Mirror::new(&from, &to).prefix("config").once().run().await?;
/// println!("{} keys read, {} written", result.read, result.copied);
/// # Ok(()) }
/// ```
///
/// To recheck a target that others may have changed, and report progress:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*;
/// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
/// # use std::time::Duration;
/// # from.put("a", "1").await?;
/// let mirror = kvdb::recipes::Mirror::new(&from, &to)
///     .compare()
///     .counted()
///     .on_progress(|done| println!("{} of {} keys", done.read, done.total.unwrap_or_default()))
///     .id("host-7") // a mirror that waits for this one shows it
///     .ttl(Duration::from_secs(10))
///     .wait(Duration::from_secs(60));
/// let result = mirror.once().run().await?;
/// assert_eq!(result.total, Some(1));
/// # Ok(()) }
/// ```
#[must_use = "a mirror does nothing until it is run"]
#[derive(derive_more::Debug)]
#[debug("Mirror {{ from: {:?}, to: {:?}, prefix: {:?}, settings: {settings:?}, .. }}", route.from, route.to, route.prefix)]
pub struct Mirror {
    route: Route,
    settings: Settings,
    on_progress: Option<OnProgress>,
}

/// A mirror's options. Each is set by the [`Mirror`] method with the same name.
#[derive(Debug, Default)]
struct Settings {
    once: bool,
    compare: bool,
    delete: bool,
    leased: LeasedKeys,
    counted: bool,
    id: Option<String>,
    ttl: Option<Duration>,
    wait: Option<Duration>,
}

type OnProgress = Box<dyn FnMut(&MirrorProgress) + Send>;

impl Mirror {
    /// Creates a mirror that copies the whole domain of `from` to `to`.
    pub fn new(from: &Handle, to: &Handle) -> Self {
        Self { route: Route::new(from, to), settings: Settings::default(), on_progress: None }
    }

    /// Mirrors only the keys below this directory.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.route.prefix = prefix.into();
        self
    }

    /// Stops the mirror once the target has every key and value that the source had when the last pass began. By
    /// default, the mirror follows the source forever.
    ///
    /// If the target lacks the history since the last run, as Consul and ZooKeeper always do, the run reads both
    /// directories to check that no copy is missing.
    ///
    /// Every such run ends by copying all keys that have a lease or a TTL, each with the time that it has left.
    pub fn once(mut self) -> Self {
        self.settings.once = true;
        self
    }

    /// Compares all keys instead of resuming from the saved position.
    ///
    /// Use this to make the target equal to the source. Without [`Mirror::delete`], the run fails with `NotEmpty` if it
    /// would have to delete or overwrite another writer's key. It does delete the copies of keys that the source lacks, so
    /// check [`Mirror::preview`] first.
    pub fn compare(mut self) -> Self {
        self.settings.compare = true;
        self
    }

    /// Allows the mirror to delete and overwrite keys that others wrote to the target, or that the source has provably
    /// lost.
    ///
    /// Without this option, the mirror changes only its copies: the keys that it has written, or that a comparison has found
    /// equal to the source's. It fails with `NotEmpty` instead of overwriting any other key. The first run, and a run with
    /// [`Mirror::compare`], also fail if the target has such a key and the source doesn't. So does a run whose source is
    /// empty while the target has keys to lose. This guards against mirroring the wrong source.
    ///
    /// Another mirror counts as another writer, so don't let the directories of two mirrors overlap. The protection takes about
    /// twice as many requests on etcd and ZooKeeper, and two to four times as many on Consul.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::{prelude::*, recipes::Mirror};
    /// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
    /// from.put("a", "1").await?;
    /// to.put("precious", "1").await?;
    /// let refused = Mirror::new(&from, &to).once().run().await;
    /// assert!(refused.is_err_and(|error| error == ErrorKind::NotEmpty));
    /// Mirror::new(&from, &to).delete().once().run().await?;
    /// assert_eq!(to.get("precious").await?, None);
    /// # Ok(()) }
    /// ```
    pub fn delete(mut self) -> Self {
        self.settings.delete = true;
        self
    }

    /// Treats keys with a lease or a TTL as if the source did not have them. To delete the copies that an earlier run has
    /// written, also set [`Mirror::compare`]. The mirror then deletes no leased key of the target, even with
    /// [`Mirror::delete`].
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::{prelude::*, recipes::Mirror};
    /// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
    /// let result = Mirror::new(&from, &to).skip_leased().once().run().await?;
    /// println!("{} keys left out", result.leased);
    /// # Ok(()) }
    /// ```
    pub fn skip_leased(mut self) -> Self {
        self.settings.leased = LeasedKeys::Skip;
        self
    }

    /// Copies keys that have a lease or a TTL as permanent keys, which outlive their originals.
    pub fn make_permanent(mut self) -> Self {
        self.settings.leased = LeasedKeys::MakePermanent;
        self
    }

    /// Counts the source's keys before copying them, to fill in [`MirrorProgress::total`]. This costs an extra listing.
    pub fn counted(mut self) -> Self {
        self.settings.counted = true;
        self
    }

    /// Sets the id that other mirrors see while they are waiting for this one. Defaults to `host:pid` with a random suffix.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.settings.id = Some(id.into());
        self
    }

    /// Sets how long the mirror's lock outlives a crash. Defaults to 5 seconds, or the nearest TTL that the target
    /// grants.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.settings.ttl = Some(ttl);
        self
    }

    /// Sets how long to wait for another mirror to release the lock. Defaults to twice the TTL, plus the target's
    /// `ttl_slack` and twice its recovery delay. That is long enough if the other mirror has crashed, but not if it is
    /// still running.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.settings.wait = Some(wait);
        self
    }

    /// Sets a callback that receives the progress after every step. It must not block.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::{prelude::*, recipes::Mirror};
    /// # let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
    /// let mirror = Mirror::new(&from, &to).on_progress(|progress| println!("{} keys written", progress.copied));
    /// mirror.once().run().await?;
    /// # Ok(()) }
    /// ```
    pub fn on_progress(mut self, callback: impl FnMut(&MirrorProgress) + Send + 'static) -> Self {
        self.on_progress = Some(Box::new(callback));
        self
    }

    /// Runs the mirror until it fails permanently or either handle is closed. With [`Mirror::once`], it returns as soon
    /// as the target has caught up.
    ///
    /// # Errors
    /// The mirror retries transient errors, and returns one only after a minute without progress. Unless you set
    /// `once` or `delete`, it keeps retrying if it has yet to record that the source has lost data. It does not retry the
    /// other [common errors](kvdb_core::Kvdb#errors), such as `Closed`, or any of the following:
    ///
    /// - `InvalidArgument`: The source and the target overlap in the same store, a key is invalid in the target, or two
    ///   keys would have the same name there. With `once`, the copy of a leased key cannot expire; the permanent keys have
    ///   been copied by then.
    /// - `LockTimeout`: Another mirror still holds the lock after the time set by [`Mirror::wait`].
    /// - `NotEmpty`: The run would delete or overwrite protected keys (see [`Mirror::delete`]). If the target's
    ///   `trim_slashes` option has changed, all its keys are protected unless you set `compare` or `delete`.
    ///   The mirror also gives up once other writers have several thousand keys whose writes alternate with its own.
    ///   If another error keeps the mirror from recording that the source has lost data, the message includes it.
    /// - `TooLarge`: A key or its value exceeds the target's limits. The error names the key. A mirror that resumes
    ///   replays the rejected write, so correct the key in the source, and then run the mirror once with `compare`.
    ///
    /// # Cancel safety
    /// Dropping the future stops the mirror. Its saved position is kept, and its lock is released in the background.
    pub async fn run(self) -> Result<MirrorProgress> {
        Run::new(self).finish().await
    }
}
