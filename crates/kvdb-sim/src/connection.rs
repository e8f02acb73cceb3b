//! One handle's backend, which applies a profile's limits and behaviour to the simulated store.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use kvdb_core::backend::{
    AdminReply, AdminRequest, Backend, Batch, BoxStream, Bytes, Capabilities, Change, Changes, Entry, Error, ErrorKind,
    Extras, Facts, Feed, Fetched, Gate, Key, KeyRange, LeaseId, LeaseInfo, Limits, LockDelay, NativeOp, NativeReply,
    NativeResult, NativeTxn, Op, OpResult, Outcome, Page, PortworxLocks, Read, Recovery, Result, Revision, Scan,
    WatchSpec, async_trait, check_batch, check_txn,
};

use crate::Profile;
use crate::epoch::Losses;
use crate::store::{Owner, Store};
use crate::timeline::{key_of, native_key_of};

/// The longest TTL of the index, about 136 years. etcd grants longer ones.
const LONGEST_TTL: Duration = Duration::from_secs(u32::MAX as u64);

/// How often a server with history reports the progress of a watch whose range does not change.
const PROGRESS: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) store: Arc<Store>,
    pub(crate) profile: Profile,
    pub(crate) owner: Owner,
    pub(crate) gate: Arc<Gate>,
    /// Whether the store has raised a requested TTL, which reveals its minimum TTL to the handle.
    pub(crate) knows_shortest_ttl: AtomicBool,
    /// The handle's recovery delay, or zero if the store has none.
    pub(crate) recovery_delay: Duration,
    /// The epoch of the store at the handle's last call.
    pub(crate) epoch: AtomicU64,
}

impl Connection {
    fn open(&self) -> Result<&Arc<Store>> {
        self.epoch.fetch_max(self.store.epoch(), Ordering::Relaxed);
        self.gate.check().map(|()| &self.store)
    }

    /// Refuses the lease of another handle, unless the store shares leases.
    fn check_owner(&self, lease: &LeaseId) -> Result<()> {
        if self.capabilities().contains(Capabilities::SHARED_LEASES)
            || self.store.owner_of(lease).as_ref() == Some(&self.owner)
        {
            return Ok(());
        }
        Err(Error::new(ErrorKind::LeaseNotFound, format!("lease {lease} was not granted to this handle")))
    }

    fn grant_for(&self, ttl: Duration, lock_delay: Duration) -> Result<(LeaseId, Duration)> {
        let Limits { ttl_min: min, ttl_max: max, ttl_granularity, .. } = self.limits();
        if ttl < min || max.is_some_and(|max| ttl > max) {
            return Err(Error::new(ErrorKind::TtlNotSupported { min, max }, format!("{ttl:?} is not granted")));
        }
        let is_partial = ttl_granularity == Duration::from_secs(1) && ttl.subsec_nanos() > 0;
        let ttl = if is_partial { Duration::from_secs(ttl.as_secs() + 1) } else { ttl };
        self.knows_shortest_ttl.fetch_or(ttl < self.profile.shortest_grant(), Ordering::Relaxed);
        let ttl = ttl.max(self.profile.shortest_grant());
        let life = ttl.min(LONGEST_TTL) * self.profile.ttls_per_lease();
        let (lease, granted) = self.open()?.grant(self.owner.clone(), life, lock_delay)?;
        Ok((lease, ttl.max(granted / self.profile.ttls_per_lease())))
    }

    fn note_refusal(&self, key: Option<&Key>) {
        if let Some(key) = key {
            let name = &self.owner.name;
            self.store
                .timeline
                .effect(format_args!("{name}: its write of `{key}` was refused by a fence or a condition"));
        }
    }
}

/// Removes the details that the store of a profile does not return.
fn conceal<'a>(profile: Profile, entries: impl IntoIterator<Item = &'a mut Entry>) {
    for entry in entries {
        entry.version.take_if(|_| !profile.capabilities().contains(Capabilities::KEY_VERSION));
        entry.ttl.take_if(|_| !matches!(profile, Profile::Memory | Profile::File));
    }
}

/// Like [`conceal`]. A store without history returns a deleted key's old value only on request.
fn conceal_changes(profile: Profile, wants_previous: bool, mut step: Changes) -> Changes {
    if let Changes::Batch { changes, .. } = &mut step {
        for change in changes {
            match change {
                Change::Put { entry, previous } => conceal(profile, previous.iter_mut().chain([entry])),
                Change::Delete { previous, expired, .. } => {
                    if !wants_previous && !profile.capabilities().contains(Capabilities::WATCH_RESUME) {
                        previous.iter_mut().for_each(|entry| entry.value = Bytes::new());
                    }
                    conceal(profile, previous);
                    *expired &= matches!(profile, Profile::Memory | Profile::File | Profile::Postgres | Profile::Redis);
                }
            }
        }
    }
    step
}

/// Follows [`Scan::newest`] and [`Scan::oldest`], as the servers with NATIVE_TXN do. The queue of a lock fits into one page.
fn follow_hints(profile: Profile, scan: &Scan, page: &mut Page) {
    let is_followed = profile.capabilities().contains(Capabilities::SHARED | Capabilities::NATIVE_TXN);
    if is_followed && scan.oldest {
        page.entries = Vec::from_iter(page.entries.drain(..).min_by_key(|entry| entry.created));
    }
    let Some((keys, until)) = scan.newest.filter(|_| is_followed) else { return };
    page.entries.retain(|entry| entry.created <= until);
    page.entries.sort_by_key(|entry| std::cmp::Reverse(entry.created));
    page.entries.truncate(keys);
    page.entries.sort_by(|one, other| one.key.cmp(&other.key));
}

fn not_simulated(capability: Capabilities) -> Error {
    let kind = Error::unsupported(capability).kind().clone();
    Error::new(kind, format!("{capability} is not simulated; test this call on a real store"))
}

#[async_trait]
impl Backend for Connection {
    fn capabilities(&self) -> Capabilities {
        self.profile.capabilities()
    }

    fn limits(&self) -> Limits {
        let limits = self.profile.limits();
        let is_known = self.knows_shortest_ttl.load(Ordering::Relaxed);
        Limits { ttl_min: if is_known { self.profile.shortest_grant() } else { limits.ttl_min }, ..limits }
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        if read.at.is_some() && !self.capabilities().contains(Capabilities::REVISION_READS) {
            return Err(Error::unsupported(Capabilities::REVISION_READS));
        }
        let mut fetched = kvdb_mvcc::get(&**self.open()?, key, read)?;
        conceal(self.profile, &mut fetched.entry);
        Ok(fetched)
    }

    async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        let mut fetched = Vec::new();
        // Reads never yield, so on a current-thread runtime no write can happen between them.
        for key in keys {
            fetched.push(self.get(key, &Read::default()).await?);
        }
        let is_one_revision = fetched.array_windows().all(|[one, next]| one.revision == next.revision);
        Ok(is_one_revision.then_some(fetched))
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let profile = self.profile;
        let hints = scan.clone();
        let concealed = move |mut page: Page| {
            follow_hints(profile, &hints, &mut page);
            conceal(profile, &mut page.entries);
            page
        };
        kvdb_mvcc::list(Arc::clone(&self.store), Arc::clone(&self.gate), range, scan).map_ok(concealed).boxed()
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        check_batch(batch, &self.limits())?;
        for op in &batch.ops {
            let Op::Put { key, lease: Some(lease), .. } = op else { continue };
            self.check_owner(lease)?;
            if self.store.is_delayed(key) {
                return Err(Error::new(ErrorKind::Unavailable, "the lock delay of the key has not ended yet"));
            }
        }
        let delay = if batch.is_claim() { self.recovery_delay } else { Duration::ZERO };
        let mut outcome = self.open()?.claim(delay, |stage| stage.commit(batch))?;
        if let Outcome::Committed { results, .. } = &mut outcome {
            for result in results {
                match result {
                    OpResult::Put { entry, previous } => conceal(self.profile, previous.iter_mut().chain([entry])),
                    OpResult::Deleted { previous, .. } => conceal(self.profile, previous),
                }
            }
        } else {
            self.note_refusal(key_of(&batch.ops));
        }
        Ok(outcome)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        let reports_progress = self.capabilities().contains(Capabilities::SHARED | Capabilities::WATCH_RESUME);
        let Feed { revision, mut changes } =
            kvdb_mvcc::watch_with_progress(self.open()?, &self.gate, spec, reports_progress.then_some(PROGRESS))?;
        // A store without history starts in the past only if the range has not changed since.
        if spec.after.is_some() && !self.capabilities().contains(Capabilities::WATCH_RESUME) {
            let Some(progress @ Ok(Changes::Progress(_))) = changes.next().await else {
                let message =
                    "the store keeps no history, and the range has changed since; watch from the present state";
                return Err(Error::new(ErrorKind::Compacted { oldest: revision }, message));
            };
            changes = stream::once(ready(progress)).chain(changes).boxed();
        }
        let (profile, previous) = (self.profile, spec.previous);
        Ok(Feed { revision, changes: changes.map_ok(move |step| conceal_changes(profile, previous, step)).boxed() })
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.grant_for(ttl, Duration::ZERO)
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.open().and(self.check_owner(lease))?;
        Ok(self.store.write(|stage| stage.keep_alive(lease))? / self.profile.ttls_per_lease())
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        self.open().and(self.check_owner(lease))?;
        self.store.write(|stage| stage.revoke(lease))
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        let info = kvdb_mvcc::lease_info(&**self.open()?, lease)?;
        let ttl = info.granted / self.profile.ttls_per_lease();
        // Consul knows only the TTL.
        Ok(if self.profile == Profile::Consul { LeaseInfo::new(ttl, ttl, Vec::new()) } else { info })
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        self.open()?.compact(Some(before))
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        check_txn(txn, &self.limits())?;
        let delay = if txn.is_claim() { self.recovery_delay } else { Duration::ZERO };
        let mut reply = self.open()?.claim(delay, |stage| stage.txn(txn))?;
        for (op, result) in txn.branch(reply.succeeded).iter().zip(&mut reply.results) {
            if let (NativeOp::List { scan, .. }, NativeResult::List(page)) = (op, result) {
                follow_hints(self.profile, scan, page);
            }
        }
        if !reply.succeeded {
            self.note_refusal(native_key_of(&txn.then));
        }
        Ok(reply)
    }

    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        let needs = request.needs();
        Err(if self.capabilities().contains(needs) { not_simulated(needs) } else { Error::unsupported(needs) })
    }

    fn facts(&self) -> Facts {
        let epoch = self.epoch.load(Ordering::Relaxed);
        let recovery = match self.profile {
            Profile::Postgres => Some(Recovery::durable_after(Losses::LONGEST_LAG, self.recovery_delay, epoch)),
            _ => Recovery::new(self.recovery_delay, epoch),
        };
        Facts { recovery, ..Facts::default() }
    }

    fn extras(&self) -> Extras<'_> {
        Extras {
            lock_delay: self.profile.lock_delay().map(|_| self as _),
            portworx_locks: matches!(self.profile, Profile::Etcd | Profile::Consul).then_some(self),
            ..Extras::default()
        }
    }

    async fn close(&self) -> Result<()> {
        self.gate.close();
        Ok(())
    }
}

#[async_trait]
impl LockDelay for Connection {
    fn longest_delay(&self) -> Duration {
        self.profile.lock_delay().unwrap_or_default()
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.grant_for(ttl, self.longest_delay().min(ttl))
    }

    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        Ok(self.open()?.is_delayed(key))
    }
}

impl PortworxLocks for Connection {
    /// Returns the real store's key. No Go program reads the value here, so it is the plain id in every profile.
    fn portworx_lock(&self, domain: &str, name: &str, id: &str) -> (Key, Bytes) {
        let domain = if domain.is_empty() { String::new() } else { format!("{domain}/") };
        let key = match self.profile {
            Profile::Etcd => format!("{domain}{domain}{name}"),
            _ => Vec::from_iter(domain.split('/').chain(name.split('/')).filter(|part| !part.is_empty())).join("/"),
        };
        (Key::from(key), Bytes::copy_from_slice(id.as_bytes()))
    }
}
