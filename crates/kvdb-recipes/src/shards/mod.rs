//! Distributes shards among the live replicas of a service, which are the set's *members* (contract 13.24 to 13.27).
//!
//! Each shard is the lock `<name>/<number>`, and every member holds the shared lock `<name>/members`. Their values are
//! JSON ([`roster::Record`]): `{"of":64,"member":"<random>","address":"10.0.0.7:80"}`. A member's locks share one lease,
//! so they expire together if it crashes.
//!
//! There is no leader. Each member follows these locks with one watch, and computes the same *plan* from them, which
//! assigns every shard to a member ([`roster`]). The member then acquires and releases its own shards ([`member`]), and
//! runs their work ([`work`]).
//!
//! If a member loses its locks, its work is cancelled, and it rejoins when the store is reachable again.

mod admission;
mod log;
mod member;
mod roster;
mod work;

use std::sync::Arc;
use std::time::Duration;

use futures_core::stream::BoxStream;
use kvdb_core::for_recipes::{ChangedLocks, Report, list_locks, process_id, with};
use kvdb_core::{Error, Handle, Kvdb as _, LockLayout, LockOptions, Result, Revision};
use parking_lot::Mutex;

use super::supervisor::{DEFAULT_DRAIN, Failure, OnFailure, Supervisor};
use log::ShardLog;
use roster::Roster;
use work::Replica;
pub use work::Shard;

/// The count is limited because each member keeps the owners of all shards in memory.
const MOST_SHARDS: u32 = 65_536;

/// Distributes a fixed number of partitions among the replicas of a service.
///
/// Every replica makes the same call and works on the shards that it owns:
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
///
/// Each shard is a lock, so it has one owner at a time. See [contract 13.24](kvdb_core::contract#13.24) for the exact
/// guarantees.
///
/// A member normally uses one lease and one watch, however many shards it holds. Each move reaches every member, and on
/// Consul, every member then rereads the whole set. If the store or the members are too overloaded to respond within
/// seconds, shards keep moving until the overload ends.
#[derive(Clone, derive_more::Debug)]
#[doc(alias = "partitions")]
#[debug("Shards {{ name: {name:?}, count: {count:?}, .. }}")]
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
    /// The owner's [id](Shards::id).
    pub id: String,
    /// The owner's [address](Shards::address), or an empty string if it didn't set one.
    pub address: String,
    /// The shard's fencing token, which increases with each new owner.
    pub token: Revision,
}

impl Shards {
    /// Creates a `Shards` for the set with the given name, without contacting the store.
    ///
    /// The shards are numbered from 0 to `count - 1`.
    ///
    /// On Redis, use fewer than 2,000 shards, because a member that starts alone acquires all of them, and a lease can
    /// hold only 2,000 keys.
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

    /// Sets the name that other processes see for this member.
    ///
    /// The name doesn't have to be unique, and defaults to the host name and process id.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = id.into();
        self
    }

    /// Sets this process's address. Other processes read it from [`ShardOwner`] to route requests.
    #[must_use]
    pub fn address(mut self, address: impl Into<String>) -> Self {
        self.address = address.into();
        self
    }

    /// Sets how long this member's shards stay held after it crashes. Defaults to the `lock_ttl` option.
    #[must_use]
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets how long the work may keep running after [`Shard::leaving`] resolves. Defaults to 10 seconds.
    #[must_use]
    pub const fn drain(mut self, drain: Duration) -> Self {
        self.drain = drain;
        self
    }

    /// Registers a callback for failures in a shard's work.
    ///
    /// `report` is called with the shard's number whenever the work fails, panics, returns early or exceeds the drain
    /// time. The callback must not block. These failures are also logged as rate-limited warnings.
    ///
    /// If the work can fail because of a problem on one host, have the callback stop the member, so that its shards
    /// move to other members.
    #[must_use]
    pub fn on_failure(mut self, report: impl Fn(u32, Failure) + Send + Sync + 'static) -> Self {
        self.on_failure = OnFailure(Arc::new(report));
        self
    }

    /// Joins the set and runs `work` for each shard that this member owns, until `stop` resolves.
    ///
    /// The member keeps running through outages. When `stop` resolves, it drains and releases all its shards so that
    /// other members can take them over immediately. See [`Shards`] for an example.
    ///
    /// If a shard's work ends before [`Shard::leaving`] resolves, it is reported to [`on_failure`](Self::on_failure).
    /// The member keeps the shard and restarts the work after a delay that grows from 1 to 30 seconds. Jitter
    /// shortens each delay by up to half.
    ///
    /// The work for all shards runs inside this future, like the branches of a `select!`, so move any blocking work to
    /// another thread.
    ///
    /// If you close the handle during the drain, the work is cancelled immediately.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the set has a different number of shards. Returns an error at startup if the
    /// configuration is invalid. Once running, it fails only on unrecoverable errors (see
    /// [contract 13.31](kvdb_core::contract#13.31)).
    ///
    /// # Cancel safety
    /// Dropping the future cancels all work without giving it time to drain, and releases the shards in the background.
    pub async fn run_until<W, E>(&self, stop: impl Future, work: impl FnMut(Shard) -> W) -> Result<()>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        self.check()?;
        let supervisor = Supervisor::new(&self.kv, &self.name, self.drain);
        self.kv.engine().monitor().report(&self.name, Report::Joins(self.count));
        let log = ShardLog::new(&self.name);
        let replica = Replica { set: self, supervisor: &supervisor, work: Mutex::new(work), log };
        tokio::select! {
            biased;
            never = replica.log.keep_flushing() => never,
            ended = supervisor.run(stop, Box::pin(replica.run())) => ended,
        }
    }

    /// Returns the owner of each shard, indexed by shard number.
    ///
    /// An entry is `None` while the shard is moving between members, or if no member is running.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the shard count is not between 1 and 65,536, or differs from the count that the
    /// members use. Returns `TtlNotSupported` if the store cannot grant the configured TTL. See also the
    /// [common errors](kvdb_core::Kvdb#errors).
    pub async fn owners(&self) -> Result<Vec<Option<ShardOwner>>> {
        self.check()?;
        let mut roster = Roster::new(self);
        let request = list_locks(Some(self.name.clone()), true);
        let locks = super::lock_inspector::locks(&self.kv, request).await?;
        roster.apply(ChangedLocks { revision: Revision::ZERO, locks });
        roster.owners()
    }

    /// Watches for changes in shard ownership without joining the set.
    ///
    /// This uses a single watch, and doesn't contact the store until you first call [`ShardOwners::next`].
    #[must_use]
    pub fn watch_owners(&self) -> ShardOwners {
        ShardOwners { shards: self.clone(), changes: None, roster: Roster::new(self), returned: None }
    }

    fn check(&self) -> Result<()> {
        if !(1..=MOST_SHARDS).contains(&self.count) {
            let message = format!("a set has from 1 to {MOST_SHARDS} shards, not {}", self.count);
            return Err(Error::invalid(message).with_key(self.name.as_str()));
        }
        let options = with!(LockOptions::default(), ttl = self.ttl, layout = Some(LockLayout::Kvdb));
        self.kv.engine().check_lock(&self.name, options)
    }
}

/// A watch that reports a shard set's current owners and later changes, returned by [`Shards::watch_owners`].
#[derive(derive_more::Debug)]
#[debug("ShardOwners {{ shards: {shards:?}, .. }}")]
pub struct ShardOwners {
    shards: Shards,
    changes: Option<BoxStream<'static, Result<ChangedLocks>>>,
    roster: Roster,
    returned: Option<Vec<Option<ShardOwner>>>,
}

impl ShardOwners {
    /// Returns the current owners on the first call, and waits for them to change on later calls.
    ///
    /// If you read slowly, you get only the latest owners. During an outage, this method keeps waiting.
    ///
    /// # Errors
    /// Returns the same errors as [`Shards::owners`], except for those caused by an outage. After an error, the next
    /// call starts over with the current owners.
    ///
    /// # Cancel safety
    /// You can drop the future without losing an update.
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

/// Returns the shard that a key belongs to, from 0 to `count - 1`.
///
/// The result is the same on every machine and in every release.
///
/// ```
/// assert_eq!(kvdb::recipes::shard_of("tenant-7", 64), 21);
/// ```
///
/// The shard is computed as `(h XOR (h >> 32)) mod count`, where `h` is the 64-bit FNV-1a hash of the key's bytes. A
/// `count` of 0 is treated as 1.
#[must_use]
pub fn shard_of(key: impl AsRef<[u8]>, count: u32) -> u32 {
    u32::try_from(kvdb_core::for_recipes::stable_hash(key.as_ref()) % u64::from(count.max(1))).unwrap_or(0)
}
