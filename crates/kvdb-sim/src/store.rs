//! The data of a simulation: the index of the memory store, on tokio's clock.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use kvdb_core::backend::{Bytes, Key, KeyRange, LeaseId, Recovery, Result, Revision};
use kvdb_core::internal::random::Generator;
use kvdb_mvcc::{Clock, Found, Index, LeaseNumber, LeaseUpdate, Meta, Stage};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::epoch::{Epoch, Losses};
use crate::timeline::Timeline;

/// The client that was granted a lease: its name, its link, and the handle on that link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) name: Arc<str>,
    pub(crate) link: usize,
    pub(crate) handle: usize,
}

/// A granted lease. The record outlives the lease, because losing writes can bring the lease back.
#[derive(Debug)]
struct Grant {
    owner: Owner,
    ttl: Duration,
    lock_delay: Duration,
    first_deadline: Duration,
    /// The store's revisions after the lease was granted and after it ended.
    granted: Revision,
    ended: Option<Revision>,
}

/// Why the store writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Request,
    /// A request that must not create a leased key during the recovery delay. Holds its handle's `recovery_delay`.
    Claim(Duration),
    Expiry,
}

#[derive(Debug, Default)]
struct Data {
    index: Index<Bytes>,
    grants: BTreeMap<LeaseNumber, Grant>,
    /// The end of the lock delay of each key whose lease had one.
    delayed: BTreeMap<Key, Duration>,
    /// No lease expires while the store is down.
    is_down: bool,
    /// `None` unless the store acts like Redis.
    epoch: Option<Epoch>,
    losses: Losses,
}

#[derive(Debug)]
pub(crate) struct Store {
    data: Mutex<Data>,
    /// How long the keys of an expired lease stay.
    lag: Duration,
    /// Wakes the task that ends leases.
    deadlines_changed: Arc<Notify>,
    pub(crate) timeline: Arc<Timeline>,
    /// For the ids of leases, the travel times and the handles.
    pub(crate) random: Generator,
}

impl Store {
    /// Makes an empty store, and starts the task that ends its leases.
    pub(crate) fn start(lag: Duration, random: Generator) -> Arc<Self> {
        let store = Arc::new(Self {
            data: Mutex::default(),
            lag,
            deadlines_changed: Arc::default(),
            timeline: Arc::new(Timeline::new()),
            random,
        });
        tokio::spawn(expire_leases(Arc::downgrade(&store), Arc::clone(&store.deadlines_changed)));
        store
    }

    /// Evaluates one request and publishes what it writes.
    pub(crate) fn write<R>(&self, request: impl FnOnce(&mut Stage<'_, Bytes>) -> Result<R>) -> Result<R> {
        self.write_at(self.now(), Cause::Request, request)
    }

    /// Like [`Store::write`], for a request that requires a key to be absent. `delay` is the handle's recovery delay.
    pub(crate) fn claim<R>(
        &self,
        delay: Duration,
        request: impl FnOnce(&mut Stage<'_, Bytes>) -> Result<R>,
    ) -> Result<R> {
        self.write_at(self.now(), if delay.is_zero() { Cause::Request } else { Cause::Claim(delay) }, request)
    }

    /// Begins the first epoch, unless a handle has connected before.
    pub(crate) fn record_delay(&self, recorded: Duration) {
        self.data.lock().epoch.get_or_insert(Epoch { number: 0, began: self.now(), recorded });
    }

    pub(crate) fn epoch(&self) -> u64 {
        let data = self.data.lock();
        data.epoch.map_or(data.losses.count, |epoch| epoch.number)
    }

    fn write_at<R>(
        &self,
        now: Duration,
        cause: Cause,
        request: impl FnOnce(&mut Stage<'_, Bytes>) -> Result<R>,
    ) -> Result<R> {
        let Data { index, grants, delayed, epoch, losses, .. } = &mut *self.data.lock();
        let mut stage = Stage::new(index, now, &|found: &Found<Bytes>| Ok(found.value.clone()));
        let result = request(&mut stage)?;
        let staged = stage.finish();
        let new_keys = || staged.rows.iter().filter(|row| row.meta.version == 1 && row.meta.lease.is_some());
        let ttl_of =
            |lease: Option<LeaseNumber>| lease.and_then(|lease| Some(grants.get(&lease)?.ttl)).unwrap_or_default();
        if let Cause::Claim(delay) = cause {
            let ends = new_keys().filter_map(|row| match epoch {
                Some(epoch) => Some(epoch.end_of_delay(delay)),
                None => losses.end_of_delay(ttl_of(row.meta.lease), delay),
            });
            if let Some(end) = ends.max().filter(|end| now < *end) {
                return Err(Recovery::refusal(end.saturating_sub(now)));
            }
        }
        let revision = staged.rows.last().map_or(index.mvcc.revision(), |row| row.meta.modified);
        for update in &staged.leases {
            let LeaseUpdate::Remove(lease) = update else { continue };
            let Some(grant) = grants.get_mut(lease) else { continue };
            grant.ended = Some(revision);
            if let Some(key) = index.leases.keys(*lease).next().filter(|_| cause == Cause::Expiry) {
                let key = key.to_string();
                let subject = key.split_once("_kvdb/lock/").and_then(|(_, lock)| lock.split_once("/_kvdb/"));
                let subject =
                    subject.map_or_else(|| format!("the key `{key}`"), |(lock, _)| format!("the lock `{lock}`"));
                self.timeline.effect(format_args!("{}: its lease for {subject} expired", grant.owner.name));
            }
            if !grant.lock_delay.is_zero() {
                delayed.extend(index.leases.keys(*lease).map(|key| (key.clone(), self.now() + grant.lock_delay)));
            }
        }
        index.apply(staged);
        index.watchers.wake();
        Ok(result)
    }

    pub(crate) fn grant(&self, owner: Owner, ttl: Duration, lock_delay: Duration) -> Result<(LeaseId, Duration)> {
        let (lease, ttl) = self.random.enter(|| self.write(|stage| stage.grant(ttl)))?;
        let mut data = self.data.lock();
        let first_deadline = self.now() + ttl;
        let grant = Grant { owner, ttl, lock_delay, first_deadline, granted: data.index.mvcc.revision(), ended: None };
        data.grants.extend(number_of(&lease).map(|number| (number, grant)));
        self.deadlines_changed.notify_one();
        Ok((lease, ttl))
    }

    pub(crate) fn owner_of(&self, lease: &LeaseId) -> Option<Owner> {
        self.data.lock().grants.get(&number_of(lease)?).map(|grant| grant.owner.clone())
    }

    /// Ends the leases that were granted over a link.
    pub(crate) fn end_leases(&self, link: usize) {
        let is_open = |(_, grant): &(&LeaseNumber, &Grant)| grant.owner.link == link && grant.ended.is_none();
        let leases: Vec<LeaseNumber> =
            self.data.lock().grants.iter().filter(is_open).map(|(lease, _)| *lease).collect();
        for lease in leases {
            // Revoking only fails if the lease has already ended.
            let _ = self.write(|stage| stage.revoke(&LeaseId::Number(lease.get())));
        }
    }

    pub(crate) fn is_delayed(&self, key: &Key) -> bool {
        self.data.lock().delayed.get(key).is_some_and(|end| self.now() < *end)
    }

    /// Drops the history before a revision, by default all of it.
    pub(crate) fn compact(&self, before: Option<Revision>) -> Result<()> {
        let mvcc = &mut self.data.lock().index.mvcc;
        let before = before.unwrap_or(mvcc.revision());
        mvcc.check_not_future(before)?;
        mvcc.compact(before, self.now());
        Ok(())
    }

    /// Stops or continues the expiry of leases.
    pub(crate) fn set_down(&self, is_down: bool) {
        let mut data = self.data.lock();
        if std::mem::replace(&mut data.is_down, is_down) && !is_down {
            self.restart_leases(&mut data);
        }
    }

    /// Resets each lease to its full TTL, as a new cluster leader does. Redis begins a new
    /// epoch instead, and keeps its leases until the delay ends. If it has lost writes, it has also lost all
    /// keep-alives.
    fn restart_leases(&self, data: &mut Data) {
        data.epoch = data.epoch.map(|last| Epoch { number: last.number + 1, began: self.now(), ..last });
        for (lease, grant) in data.grants.iter().filter(|(_, grant)| grant.ended.is_none()) {
            let stored = data.index.leases.get(*lease).map_or(grant.first_deadline, |(_, deadline)| deadline);
            let frozen = data.epoch.map(|epoch| stored.max(epoch.end_of_delay(Duration::ZERO)));
            data.index.leases.set(*lease, grant.ttl, frozen.unwrap_or(self.now() + grant.ttl));
        }
        self.deadlines_changed.notify_one();
    }

    /// Rolls back up to `count` revisions, as far as the history allows, along with lease grants and endings. The store
    /// then continues above all earlier revisions, with no history. Returns how many revisions were rolled back.
    pub(crate) fn lose_writes(&self, count: u64) -> u64 {
        let data = &mut *self.data.lock();
        let old = std::mem::take(&mut data.index).mvcc;
        let kept = Revision::new(old.revision().get().saturating_sub(count)).max(old.compacted());
        data.index = Index::restore(old.revision().next(), old.revision().next());
        let ControlFlow::<!>::Continue(()) = old.scan(&KeyRange::all(), kept, false, |key, version| {
            data.index.restore_row(key.clone(), version.meta, version.state.clone());
            ControlFlow::Continue(())
        });
        data.grants.retain(|_, grant| grant.granted <= kept);
        for grant in data.grants.values_mut() {
            grant.ended.take_if(|ended| *ended > kept);
        }
        data.losses.add(self.now());
        self.restart_leases(data);
        data.index.restored();
        old.revision().get() - kept.get()
    }

    /// Ends expired leases. Returns the time until the next lease is due.
    fn expire(&self) -> Option<Duration> {
        let next = || Some(self.data.lock()).filter(|data| !data.is_down)?.index.leases.next_deadline();
        if next()? + self.lag <= self.now() {
            // Staging an expiry cannot fail.
            let _ = self.write_at(self.now().saturating_sub(self.lag), Cause::Expiry, |stage| {
                stage.expire();
                Ok(())
            });
        }
        Some((next()? + self.lag).saturating_sub(self.now()))
    }
}

fn number_of(lease: &LeaseId) -> Option<LeaseNumber> {
    LeaseNumber::new(lease.number()?)
}

async fn expire_leases(store: Weak<Store>, deadlines_changed: Arc<Notify>) {
    while let Some(next) = store.upgrade().map(|store| store.expire()) {
        match next {
            Some(next) => drop(timeout(next, deadlines_changed.notified()).await),
            None => deadlines_changed.notified().await,
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.deadlines_changed.notify_one();
    }
}

impl Clock for Store {
    fn now(&self) -> Duration {
        self.timeline.began.elapsed()
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.now()
    }
}

impl kvdb_mvcc::Store for Store {
    type Value = Bytes;
    type View = ();

    fn read<R>(&self, look: impl FnOnce(&Index<Bytes>, &()) -> R) -> Result<R> {
        Ok(look(&self.data.lock().index, &()))
    }

    fn load(&self, (): &(), _: &Meta, value: Bytes) -> Result<Bytes> {
        Ok(value)
    }

    fn clock(&self) -> &dyn Clock {
        self
    }

    fn list_life(&self) -> Duration {
        Duration::from_mins(1)
    }
}
