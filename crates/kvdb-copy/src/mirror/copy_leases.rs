//! The leases under which a following mirror keeps the copies of leased keys (contract 9.11).
//!
//! A copy is attached to a lease of the target whose TTL is about that of its original. Copies with the same TTL share a
//! lease, so the cost of renewals doesn't grow with their number. The mirror deletes a copy when the source deletes the key, as it
//! does for any other key. It renews a lease only after it has reached the source, so a mirror that is stopped, frozen or
//! disconnected leaves its copies to expire within one TTL. While it works off a backlog, deletions reach it late, so it also
//! *sweeps*: it reads the originals, and deletes the copies of those that are gone.
//!
//! Nothing about these leases is stored. Each pass attaches all such copies to its own leases again.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvdb_core::backend::details;
use kvdb_core::for_recipes::{CONCURRENT_READS, End, KEY_OVERHEAD, Value, shortest_ttl, sleep, with};
use kvdb_core::{CallOptions, Capabilities, Error, ErrorKind, Kvdb as _, KvdbExt as _, LeaseId, Result};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::batch::Batch;
use super::route::Route;

/// The TTL that is assumed if the source doesn't report one. It is the shortest session of a ZooKeeper with default settings.
const UNKNOWN_TTL: Duration = Duration::from_secs(4);

/// A lease with a shorter TTL could expire between two renewals.
const SHORTEST_TTL: Duration = Duration::from_secs(1);

/// The longest pause between two renewals. After a stop, a copy with a long TTL has nearly all of it left.
const LONGEST_RENEWAL_PAUSE: Duration = Duration::from_mins(1);

/// The pause before another attempt to reach a store.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The shortest pause between two sweeps.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

/// The most leases of the source whose TTLs are remembered.
const REMEMBERED_TTLS: usize = 1_024;

/// A lease with this many bytes of absolute key names gets no more copies. ZooKeeper limits them for each session, and every store deletes a
/// lease's keys at once.
const NAME_BYTES_PER_LEASE: usize = 128 << 10;

/// Shared between the pass, which attaches copies, and the renewals. Both run in the mirror's task.
pub(super) struct CopyLeases {
    route: Route,
    attachments: Mutex<Attachments>,
    granted: Notify,
    backlog: Notify,
}

#[derive(Default)]
struct Attachments {
    leases: HashMap<LeaseId, CopyLease>,
    /// The lease of each copy, by its name in the target.
    copies: HashMap<String, LeaseId>,
    /// The bytes that the target adds to each name.
    name_overhead: usize,
    /// Leases of the source that existed a moment ago. Reading one can be costly, because etcd sends all of its keys.
    originals: HashMap<LeaseId, Original>,
}

struct Original {
    ttl: Duration,
    trusted_until: Instant,
}

struct CopyLease {
    ttl: Duration,
    renewal: Instant,
    name_bytes: usize,
}

impl Attachments {
    fn attach(&mut self, name: String, id: &LeaseId) {
        if let Some(lease) = self.leases.get_mut(id) {
            lease.name_bytes += name.len() + self.name_overhead;
            self.copies.insert(name, id.clone());
        }
    }

    fn detach(&mut self, name: &str) {
        if let Some(lease) = self.copies.remove(name).and_then(|lease| self.leases.get_mut(&lease)) {
            lease.name_bytes -= name.len() + self.name_overhead;
        }
    }
}

impl CopyLeases {
    pub(super) fn new(route: &Route) -> Self {
        let name_overhead = route.to.info().domain.len() + KEY_OVERHEAD;
        let attachments = Mutex::new(Attachments { name_overhead, ..Attachments::default() });
        Self { route: route.clone(), attachments, granted: Notify::new(), backlog: Notify::new() }
    }

    /// Notes that the mirror has more changes to write than it can keep up with.
    pub(super) fn note_backlog(&self) {
        self.backlog.notify_one();
    }

    /// Replaces the source's leases in `batch` with leases of the target.
    pub(super) async fn attach(&self, batch: &mut Batch) -> Result<()> {
        let originals: BTreeSet<LeaseId> = batch.changes().values().filter_map(lease_of).cloned().collect();
        if originals.is_empty() && self.attachments.lock().copies.is_empty() {
            return Ok(());
        }
        let reads: Vec<_> = originals.into_iter().map(|lease| self.original_ttl(lease)).collect();
        let ttls: HashMap<_, _> = stream::iter(reads).buffer_unordered(CONCURRENT_READS).try_collect().await?;
        self.delete_ended(batch, &ttls).await?;
        let info = self.route.to.info();
        for (key, value) in batch.changes_mut() {
            let name = info.stored_name(key).into_owned();
            self.attachments.lock().detach(&name);
            let Some((original, value)) = lease_of(value).and_then(|lease| ttls.get(lease)).zip(value.as_mut()) else {
                continue;
            };
            let lease = self.lease_with_room(self.copy_ttl(original.unwrap_or(UNKNOWN_TTL))).await?;
            self.attachments.lock().attach(name, &lease);
            value.end = End::With(lease);
        }
        Ok(())
    }

    /// Forgets the copies of all but these keys.
    pub(super) fn retain<'k>(&self, keys: impl Iterator<Item = &'k str>) {
        let info = self.route.to.info();
        let names: HashSet<_> = keys.map(|key| info.stored_name(key)).collect();
        let mut attachments = self.attachments.lock();
        let others: Vec<String> =
            attachments.copies.keys().filter(|name| !names.contains(name.as_str())).cloned().collect();
        for name in others {
            attachments.detach(&name);
        }
    }

    /// Forgets all leases, because one has ended. Returns the error that makes the mirror write their copies again.
    pub(super) fn expired(&self) -> Error {
        let mut attachments = self.attachments.lock();
        attachments.leases.clear();
        attachments.copies.clear();
        Error::new(ErrorKind::Contention, "the copies of leased keys have expired, so the mirror writes them again")
    }

    /// Renews the leases and sweeps their copies. Resolves only if a lease is lost, or with an unrecoverable error.
    pub(super) async fn maintain(&self) -> Error {
        tokio::select! {
            biased;
            error = self.renew() => error,
            never = self.sweep_during_backlogs() => never,
        }
    }

    /// Returns a leased key that keeps the target from accepting `batch`, because an ephemeral znode cannot have children.
    pub(super) async fn leased_parent(&self, batch: &Batch) -> Option<String> {
        let to = &self.route.to;
        for (key, value) in batch.changes().iter().filter(|_| to.info().has_detail(details::KEYS_FORM_TREE)) {
            let mut parents = key.match_indices('/').filter_map(|(slash, _)| key.get(..slash));
            if let Some(parent) = parents.find(|parent| self.attachments.lock().copies.contains_key(*parent)) {
                return Some(parent.to_owned());
            }
            if lease_of(value).is_some() && to.list(key).limit(1).names().await.is_ok_and(|below| !below.is_empty()) {
                return Some(key.clone());
            }
        }
        None
    }

    async fn sweep_during_backlogs(&self) -> ! {
        loop {
            self.backlog.notified().await;
            let began = Instant::now();
            if let Err(error) = self.sweep().await {
                tracing::debug!(%error, "the mirror could not check the originals of its leased copies");
            }
            // Leave most of the time to the backlog itself.
            sleep(SWEEP_PAUSE.max(4 * began.elapsed())).await;
        }
    }

    async fn sweep(&self) -> Result<()> {
        // A trimmed name does not reveal the name of its original.
        if self.route.target_trims() {
            return Ok(());
        }
        let mut keys: Vec<String> = self.attachments.lock().copies.keys().cloned().collect();
        // A source with `trim_slashes` lists keys that it cannot read by their names.
        let source = self.route.from.info();
        keys.retain(|key| source.stored_name(key) == *key);
        // The copies are read first. If the pass writes one again in the meantime, its deletion fails its condition.
        let copies = Vec::from_iter(self.route.to.get_many(keys).await?.into_iter().flatten());
        let originals = self.route.from.get_many(copies.iter().map(|copy| &copy.key)).await?;
        for (copy, _) in copies.iter().zip(originals).filter(|(_, original)| original.is_none()) {
            // Only this mirror's copies have its leases, so the deletion needs no fence.
            if copy.lease.as_ref().is_some_and(|lease| self.attachments.lock().leases.contains_key(lease)) {
                match self.route.to.delete(&copy.key).if_unchanged(copy).await {
                    Err(error) if !error.is_conflict() && !error.is_not_found() => return Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    async fn renew(&self) -> Error {
        loop {
            let next = self.attachments.lock().leases.values().map(|lease| lease.renewal).min();
            let pause = next.map_or(LONGEST_RENEWAL_PAUSE, |next| next.saturating_duration_since(Instant::now()));
            tokio::select! {
                biased;
                () = self.granted.notified() => continue,
                () = sleep(pause) => {}
            }
            match self.renew_due().await {
                Ok(()) => {}
                Err(error) if error == ErrorKind::LeaseNotFound => return self.expired(),
                Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
                Err(error) => return error,
            }
        }
    }

    async fn renew_due(&self) -> Result<()> {
        let began = Instant::now();
        let any_copy = {
            let mut attachments = self.attachments.lock();
            attachments.leases.retain(|_, lease| lease.name_bytes > 0 || lease.renewal > began);
            attachments.copies.keys().next().cloned()
        };
        let Some(key) = any_copy else { return Ok(()) };
        // Any reply proves that the source can be reached, even a refusal to read this name.
        if let Err(error) = self.route.from.get(&key).await
            && error.is_transient()
        {
            return Err(error);
        }
        let is_due = |(id, lease): (&LeaseId, &CopyLease)| (lease.renewal <= began).then(|| id.clone());
        let due: Vec<LeaseId> = self.attachments.lock().leases.iter().filter_map(is_due).collect();
        try_join_all(due.iter().map(|lease| self.route.to.keep_alive(lease))).await?;
        for id in due {
            if let Some(lease) = self.attachments.lock().leases.get_mut(&id) {
                lease.renewal = renewal_after(began, lease.ttl);
            }
        }
        Ok(())
    }

    /// Returns the TTL of a lease of the source, or `None` if that lease has ended.
    async fn original_ttl(&self, lease: LeaseId) -> Result<(LeaseId, Option<Duration>)> {
        let began = Instant::now();
        if let Some(known) = self.attachments.lock().originals.get(&lease).filter(|known| began < known.trusted_until) {
            return Ok((lease, Some(known.ttl)));
        }
        let options = with!(CallOptions::default(), asks_for_expiry = true);
        let assumed = UNKNOWN_TTL.max(self.route.from.limits().ttl_min);
        let ttl = match self.route.from.lease_info(&lease, options).await {
            Ok(info) if info.granted == Duration::MAX => Some(assumed),
            Ok(info) => Some(info.granted),
            Err(error) if error == ErrorKind::LeaseNotFound => None,
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_) | ErrorKind::PermissionDenied) => {
                Some(assumed)
            }
            Err(error) => return Err(error),
        };
        let originals = &mut self.attachments.lock().originals;
        if originals.len() >= REMEMBERED_TTLS {
            originals.clear();
        }
        originals.extend(ttl.map(|ttl| (lease.clone(), Original { ttl, trusted_until: renewal_after(began, ttl) })));
        Ok((lease, ttl))
    }

    /// Turns the puts of keys that have ended with their leases into deletions, so that catching up revives no key. A key that
    /// the source still has was overwritten instead, and its next change follows.
    async fn delete_ended(&self, batch: &mut Batch, ttls: &HashMap<LeaseId, Option<Duration>>) -> Result<()> {
        let has_ended = |value: &Option<Value>| lease_of(value).is_some_and(|lease| ttls.get(lease) == Some(&None));
        let ended: Vec<_> = batch.changes_mut().filter(|(_, value)| has_ended(value)).collect();
        let now = self.route.from.get_many(ended.iter().map(|(key, _)| key)).await?;
        for ((_, value), now) in ended.into_iter().zip(now) {
            value.take_if(|_| now.is_none());
        }
        Ok(())
    }

    /// Returns the TTL for the copies of keys with this TTL.
    fn copy_ttl(&self, original: Duration) -> Duration {
        let to = &self.route.to;
        let limits = to.limits();
        if !to.capabilities().contains(Capabilities::TTL) {
            // Such a store's leases end with the handle anyway, and each TTL costs a connection. The lock has this one.
            return limits.nearest_ttl(super::run::TTL);
        }
        // Keeping five significant bits loses under 7 %, and keeps the leases few even if every key has another TTL.
        let seconds = original.as_secs();
        let dropped_bits = seconds.bit_width().saturating_sub(5);
        let rounded = Duration::from_secs(seconds >> dropped_bits << dropped_bits);
        limits.nearest_ttl(rounded.max(SHORTEST_TTL).max(shortest_ttl(&limits)))
    }

    async fn lease_with_room(&self, ttl: Duration) -> Result<LeaseId> {
        let has_room = |lease: &CopyLease| lease.ttl == ttl && lease.name_bytes < NAME_BYTES_PER_LEASE;
        let found = self.attachments.lock().leases.iter().find_map(|(id, lease)| has_room(lease).then(|| id.clone()));
        if let Some(lease) = found {
            return Ok(lease);
        }
        let began = Instant::now();
        let lease = self.route.to.lease(ttl).await?.id;
        self.route.to.engine().leave_to_expire(&lease);
        let granted = CopyLease { ttl, renewal: renewal_after(began, ttl), name_bytes: 0 };
        self.attachments.lock().leases.insert(lease.clone(), granted);
        self.granted.notify_one();
        Ok(lease)
    }
}

fn lease_of(value: &Option<Value>) -> Option<&LeaseId> {
    match value {
        Some(Value { end: End::With(lease), .. }) => Some(lease),
        _ => None,
    }
}

fn renewal_after(last: Instant, ttl: Duration) -> Instant {
    last + (ttl / 3).min(LONGEST_RENEWAL_PAUSE)
}
