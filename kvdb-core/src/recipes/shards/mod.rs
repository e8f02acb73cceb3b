//! Partitions that the living replicas share (contract 13.24 to 13.27).
//!
//! Keys: the lock `<name>/<number>` for each shard, and the shared lock `<name>/members`. The value of each is JSON:
//! `{"of":64,"member":"<random>","address":"10.0.0.7:80"}`, see [`roster::Record`]. All locks of a member have one lease, so a
//! crash ends them together.
//!
//! Timing: there is no leader. Each member follows these locks with one watch, and computes the same plan from them
//! ([`roster`]). It takes and releases its own shards ([`member`]), and runs their work ([`work`]).
//!
//! Loss: the work is dropped, and the member joins again when the store is back.

mod admission;
mod log;
mod member;
mod roster;
mod work;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_core::stream::BoxStream;

use super::once::process_id;
use super::supervisor::{DEFAULT_DRAIN, Failure, OnFailure, Supervisor};
use crate::engine::for_recipes::ChangedLocks;
use crate::monitor::Report;
use crate::types::Mutex;
use crate::{Error, Handle, Kvdb as _, LockLayout, LockOptions, Result, Revision};
use roster::Roster;
pub use work::Shard;

/// Each member has the owners of all shards in memory.
const MOST_SHARDS: u32 = 65_536;

/// Shares a fixed number of partitions among the replicas of a service. Every replica makes the same call.
///
/// Each shard is a lock, so it has one owner at a time. [Contract 13.24](crate::contract#13.24) has the promise.
///
/// ```
/// # #[tokio::main] async fn main() -> anyhow::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # let stop = async { while kv.count("offsets").await.unwrap() < 64 { tokio::task::yield_now().await } };
/// use kvdb::recipes::{Shard, Shards};
///
/// async fn consume(kv: Handle, shard: Shard) -> anyhow::Result<()> {
///     kv.put_value(&format!("offsets/{}", shard.number()), &42).fenced_by(&shard).await?;
///     shard.leaving().await; // an app works until then
///     Ok(()) // returning hands the shard over
/// }
///
/// Shards::new(&kv, "ingest", 64).run_until(stop, |shard| consume(kv.clone(), shard)).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[doc(alias = "partitions")]
pub struct Shards {
    kv: Handle,
    name: String,
    count: u32,
    id: String,
    address: String,
    ttl: Option<Duration>,
    drain: Duration,
    on_failure: OnFailure<u32>,
}

/// The member that holds a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShardOwner {
    /// Its [id](Shards::id).
    pub id: String,
    /// Its [address](Shards::address); empty if it gave none.
    pub address: String,
    /// The shard's fencing token, which rises with every owner.
    pub token: Revision,
}

impl Shards {
    /// Returns the set with this name, whose shards have the numbers from 0 to `count - 1`. Sends nothing.
    #[must_use]
    pub fn new(kv: &Handle, name: &str, count: u32) -> Self {
        Self {
            kv: kv.clone(),
            name: kv.info().stored_name(name).into_owned(),
            count,
            id: process_id(),
            address: String::new(),
            ttl: None,
            drain: DEFAULT_DRAIN,
            on_failure: OnFailure::default(),
        }
    }

    /// Sets the name that others see. It need not be unique. Default: the host and the process id.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = id.into();
        self
    }

    /// Sets the address that routers see in [`ShardOwner`].
    #[must_use]
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = address.into();
        self
    }

    /// Sets how long the shards outlive a crash of this member. Default: the option `lock_ttl`.
    #[must_use]
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets how long work may go on after [`Shard::leaving`]. Default: 10 s.
    #[must_use]
    pub const fn drain(mut self, drain: Duration) -> Self {
        self.drain = drain;
        self
    }

    /// Calls `report` with the shard's number whenever its work fails, panics, returns early or outlasts the drain time.
    /// These are also logged as warnings, at a limited rate. `report` must not block.
    #[must_use]
    pub fn on_failure(mut self, report: impl Fn(u32, Failure) + Send + Sync + 'static) -> Self {
        self.on_failure = OnFailure(Arc::new(report));
        self
    }

    /// Joins the set, and runs `work` for each shard that this member owns, until `stop` resolves. It then drains and releases
    /// all shards, so others take them immediately. It goes on through outages.
    ///
    /// Work that ends before [`Shard::leaving`] is reported to [`on_failure`](Self::on_failure). The member keeps the
    /// shard, and starts the work again after a pause that grows from 1 s to 30 s.
    ///
    /// All work runs inside of this future, like the branches of a `select!`. Move blocking work to another thread.
    ///
    /// [`Shards`] opens with an example.
    ///
    /// # Errors
    /// `InvalidArgument` if the set has another number of shards. A wrong configuration, at the start. Later only errors that
    /// cannot pass, see [contract 13.31](crate::contract#13.31). A handle that is closed during the drain drops the work immediately.
    ///
    /// # Cancel safety
    /// If the future is dropped, all work is dropped without a drain, and the shards are released in the background.
    pub async fn run_until<W, E>(&self, stop: impl Future, work: impl FnMut(Shard) -> W) -> Result<()>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        self.check()?;
        let supervisor = Supervisor::new(&self.kv, &self.name, self.drain);
        self.kv.engine().monitor().report(&self.name, Report::Joins(self.count));
        let work = work::Work { start: Mutex::new(work), log: log::ShardLog::new(&self.name) };
        tokio::select! {
            biased;
            never = work.log.keep_flushing() => match never {},
            ended = supervisor.run(stop, member::run(self, &supervisor, &work)) => ended,
        }
    }

    /// As [`run_until`](Self::run_until), but without a graceful shutdown: it ends only with an error, or when it is dropped.
    ///
    /// # Errors
    /// As [`run_until`](Self::run_until).
    pub async fn run<W, E>(&self, work: impl FnMut(Shard) -> W) -> Result<()>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        self.run_until(std::future::pending::<()>(), work).await
    }

    /// Returns the owner of each shard, by its number. A shard has none while it moves, or if no member runs.
    ///
    /// # Errors
    /// The errors of a list; `InvalidArgument` if the set has another number of shards.
    pub async fn owners(&self) -> Result<Vec<Option<ShardOwner>>> {
        self.check()?;
        let mut roster = Roster::new(self);
        roster.apply(self.kv.engine().locks_below(&self.name).await?);
        roster.owners()
    }

    /// Follows the owners with one watch, without joining the set. Sends nothing before the first [`ShardOwners::next`].
    #[must_use]
    pub fn watch_owners(&self) -> ShardOwners {
        ShardOwners { shards: self.clone(), changes: None, roster: Roster::new(self), returned: None }
    }

    fn check(&self) -> Result<()> {
        if !(1..=MOST_SHARDS).contains(&self.count) {
            let message = format!("a set has from 1 to {MOST_SHARDS} shards, not {}", self.count);
            return Err(Error::invalid(message).with_key(self.name.as_str()));
        }
        let options = LockOptions { ttl: self.ttl, layout: Some(LockLayout::Kvdb), ..LockOptions::default() };
        self.kv.engine().check_lock(&self.name, options)
    }
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").field("name", &self.name).field("count", &self.count).finish_non_exhaustive()
    }
}

/// The owners of a set of shards, now and after each change. Returned by [`Shards::watch_owners`].
pub struct ShardOwners {
    shards: Shards,
    changes: Option<BoxStream<'static, Result<ChangedLocks>>>,
    roster: Roster,
    returned: Option<Vec<Option<ShardOwner>>>,
}

impl ShardOwners {
    /// Returns the present owners, and in later calls the next that differ. A slow reader gets only the newest. It waits
    /// through outages.
    ///
    /// # Errors
    /// As [`Shards::run_until`]. A call after an error starts again with the present owners.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Vec<Option<ShardOwner>>> {
        self.shards.check()?;
        loop {
            let Shards { kv, name, .. } = &self.shards;
            let changes = self.changes.get_or_insert_with(|| kv.engine().follow_locks_below(name));
            match self.roster.follow(changes).await.and_then(|()| self.roster.owners()) {
                Ok(owners) if self.returned.as_ref() == Some(&owners) => {}
                Ok(owners) => return Ok(self.returned.insert(owners).clone()),
                Err(error) => {
                    *self = self.shards.watch_owners();
                    return Err(error);
                }
            }
        }
    }
}

impl fmt::Debug for ShardOwners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardOwners").field("shards", &self.shards).finish_non_exhaustive()
    }
}

/// Returns the shard of a key, from 0 to `count - 1`. The result is the same on every machine and in every release.
///
/// With `h` the 64-bit FNV-1a hash of the key's bytes, it is `(h XOR (h >> 32)) mod count`. A count of 0 is taken as 1.
///
/// ```
/// assert_eq!(kvdb::recipes::shard_of("tenant-7", 64), 21);
/// ```
#[must_use]
pub fn shard_of(key: impl AsRef<[u8]>, count: u32) -> u32 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = key.as_ref().iter().fold(0xcbf2_9ce4_8422_2325, step);
    // The low bits of FNV depend only on the low bits of each byte.
    u32::try_from((hash ^ (hash >> 32)) % u64::from(count.max(1))).unwrap_or(0)
}
