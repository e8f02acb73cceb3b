//! Watches. A watch runs its own blocking query if a connection is free, and otherwise waits on a shared query. Each read
//! returns a snapshot of the range, and its differences from the previous snapshot are delivered as one batch (contract 7.6).

mod names;
mod shared_query;
mod tombstones;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvdb_core::backend::{Backoff, Gate, Known};
use kvdb_core::{Change, Changes, Error, ErrorKind, Feed, Guard, Key, KeyRange, Result, Retry, Revision, WatchSpec};
use kvdb_net::{Call, Source, backoff, feed, future_revision};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::error::silent;
use crate::keys::read::Hold;
use crate::protocol::key_path::{common_prefix, name, plain_part};
use crate::state::sightings::{Inbox, RangeSnapshot};
use crate::state::{Cluster, Permit};
use crate::watch::names::{Listed, SMALL};

/// A watch rereads its range after one to two times this interval, even if nothing seems to have changed. The index
/// reveals neither a revoked permission nor a restore that was followed by more writes.
const REFRESH: Duration = Duration::from_mins(5);

/// Registers a watch. Reads the current state, and compares each later snapshot with the previous one.
///
/// # Errors
/// Returns `Compacted` if the range has changed since `spec.after`, because Consul keeps no history. A write to any key
/// counts as a change if the range is empty, because that write may have deleted its parent. The same applies unless the
/// handle has returned `spec.after` recently, because Consul may have collected a deletion's tombstone since.
///
/// Returns `FutureRevision` if the store has not reached `spec.after`.
pub(crate) async fn open(cluster: &Arc<Cluster>, spec: &WatchSpec) -> Result<Feed> {
    let closed = cluster.gate.subscribe();
    // Ask before the read, which may return the same revision.
    let is_recent = spec.after.is_some_and(|after| cluster.returned.is_recent(after.get(), spec.supplied_at));
    let present = present(cluster, &spec.range).await?;
    let mut position = present.revision;
    if let Some(after) = spec.after {
        let may_hide_deletion = present.empty_list || (present.listed && !is_recent);
        let unsure = may_hide_deletion && present.index <= after.get() || after > position;
        let newest = if unsure { cluster.store_index(common_prefix(&spec.range)).await? } else { None };
        let changed = Revision::new(newest.filter(|_| may_hide_deletion).unwrap_or(present.index));
        if changed > after {
            return Err(Error::new(
                ErrorKind::Compacted { oldest: changed },
                "Consul keeps no history, and the range may have changed since; watch from the present state",
            ));
        }
        if let Some(newest) = newest.map(Revision::new).filter(|newest| after > *newest) {
            return Err(future_revision(newest));
        }
        position = after;
    }
    let mut known = Known::new(spec.previous);
    present.entries.iter().for_each(|entry| known.put(entry));
    let follower = Follower {
        cluster: Arc::clone(cluster),
        range: spec.range.clone(),
        index: present.index.max(1),
        last: present.index.max(1),
        position,
        seen: Some(present.revision),
        empty: present.entries.is_empty(),
        listed: present.listed,
        bytes: present.bytes,
        spent: AtomicUsize::new(0),
        known,
        inbox: cluster.sightings.subscribe(&spec.range, position),
        closed,
        ready: Instant::now(),
        caught_up: spec.after.map(|_| position),
        backoff: backoff(),
    };
    Ok(Feed { revision: position, changes: feed(follower) })
}

/// Reads a range without blocking. Fails if the range looks empty only because the token may not read it.
async fn present(cluster: &Cluster, range: &KeyRange) -> Result<RangeSnapshot> {
    let read = || async {
        let snapshot = cluster.snapshot(range, "consistent", None).await?;
        if snapshot.entries.is_empty() {
            cluster.check_readable(range).await?;
        }
        Ok(snapshot)
    };
    cluster.client.with_one_token(read).await
}

struct Follower {
    cluster: Arc<Cluster>,
    range: KeyRange,
    /// The next query waits until the range's index is above this one. 0 returns the present state at once.
    index: u64,
    /// The index of the last reply.
    last: u64,
    /// All changes up to this revision have been delivered.
    position: Revision,
    /// The revision of the last read. `None` if that failed.
    seen: Option<Revision>,
    known: Known,
    inbox: Arc<Inbox>,
    empty: bool,
    /// Whether the last reply was a list, and not one key.
    listed: bool,
    /// The size of the last reply.
    bytes: usize,
    /// The bytes spent on lists that found no change to the key, minus the bytes of value queries. See `by_longer_names`.
    spent: AtomicUsize,
    closed: watch::Receiver<bool>,
    /// The earliest time of the next read.
    ready: Instant,
    /// The progress to deliver first.
    caught_up: Option<Revision>,
    backoff: Backoff,
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.cluster.sightings.unsubscribe(&self.range, &self.inbox);
    }
}

impl Source for Follower {
    async fn next(&mut self) -> Result<Changes> {
        if let Some(revision) = self.caught_up.take() {
            return Ok(Changes::Progress(revision));
        }
        loop {
            let mut closed = self.closed.clone();
            let asked = Instant::now();
            let reply = tokio::select! {
                biased;
                () = closed.wait_for(|closed| *closed).map(drop) => return Err(Gate::closed_error()),
                read = self.inbox.next() => {
                    self.index = 0;
                    Box::pin(self.check_sighting(&read)).await?;
                    match self.changes_to(read) {
                        Some(changes) => return Ok(changes),
                        None => continue,
                    }
                }
                reply = self.ask_and_check() => reply,
                never = self.report_silence(), if self.seen.is_none() => never,
            };
            self.cluster.gate.note(Instant::now(), &reply);
            self.seen = reply.as_ref().ok().map(|(snapshot, _)| snapshot.revision);
            match reply {
                Ok((snapshot, held)) => {
                    self.backoff.reset();
                    self.listed = snapshot.listed;
                    self.bytes = snapshot.bytes;
                    self.ready = Instant::now() + self.cluster.time_for(snapshot.bytes);
                    // When an operator restores the store, Consul ends the query early with the old state (seen with
                    // 1.8.7). Read again without blocking, or the next query would wait for an index far in the future.
                    let woken = held && snapshot.index == self.index && asked.elapsed() < self.cluster.wait();
                    self.last = snapshot.index.max(1);
                    self.index = if woken { 0 } else { self.last };
                    if let Some(changes) = self.changes_to(snapshot) {
                        return Ok(changes);
                    }
                }
                // The known entries are kept, so that the next comparison finds every change.
                Err(error) if error.retry() == Retry::Safe => self.backoff.pause_until_closed(&mut self.closed).await,
                Err(error) => return Err(error),
            }
        }
    }
}

impl Follower {
    /// Reports an outage if the read after a failure is slow, because that read can take a minute to fail.
    async fn report_silence(&self) -> ! {
        const LATE: Duration = Duration::from_secs(1);
        let began = Instant::now().max(self.ready);
        tokio::time::sleep_until(began + LATE).await;
        self.cluster.gate.note::<()>(began, &Err(silent(Call::Read, LATE)));
        std::future::pending().await
    }

    /// Like [`Follower::ask`], but fails if a key is missing only because the token may no longer read it.
    async fn ask_and_check(&self) -> Result<(RangeSnapshot, bool)> {
        loop {
            let token = self.cluster.client.token();
            let (snapshot, held) = self.ask().await?;
            let missing = self.missing_from(&snapshot);
            Box::pin(self.cluster.check_deleted(&missing)).await?;
            // A new token may see keys that the list with the old one lacks.
            if missing.is_empty() || self.cluster.client.token() == token {
                return Ok((snapshot, held));
            }
        }
    }

    /// Fails if a sighting lacks a key only because the token may no longer read it.
    async fn check_sighting(&mut self, sighting: &RangeSnapshot) -> Result<()> {
        let missing = self.missing_from(sighting);
        loop {
            self.cluster.gate.check()?;
            match self.cluster.check_deleted(&missing).await {
                Err(error) if error.retry() == Retry::Safe => self.backoff.pause_until_closed(&mut self.closed).await,
                checked => return checked,
            }
        }
    }

    /// Returns the known keys that a list lacks. A token's rules don't single out kvdb's own keys, so locks skip the check.
    fn missing_from(&self, snapshot: &RangeSnapshot) -> Vec<Key> {
        if self.key().is_some() {
            return Vec::new();
        }
        let is_own = |key: &Key| key.as_bytes().split(|byte| *byte == b'/').any(|segment| segment == b"_kvdb");
        let is_listed = |key: &Key| snapshot.entries.binary_search_by(|entry| entry.key.cmp(key)).is_ok();
        self.known.keys().filter(|key| !is_listed(key) && !is_own(key)).cloned().collect()
    }

    /// Reads the range when it may have changed. Also returns whether that read was a blocking query.
    async fn ask(&self) -> Result<(RangeSnapshot, bool)> {
        tokio::time::sleep_until(self.ready).await;
        let (cluster, prefix) = (&self.cluster, common_prefix(&self.range));
        // After a failed read, skip this wait, because the store may have been restored during the outage.
        if let Some(seen) = self.seen {
            let token = cluster.client.token();
            let (snapshot, held) = self.after_change(seen).await?;
            let emptied = snapshot.entries.is_empty() && !self.empty;
            if emptied {
                cluster.check_readable(&self.range).await?;
            }
            // The index goes back when Consul removes a tombstone, a parent is deleted, or the store is restored.
            let went_back = snapshot.index < self.last || emptied && snapshot.index <= self.position.get();
            // If the token has changed, `check_readable` proves nothing about a list that was read with the old one.
            if !went_back && cluster.client.token() == token {
                return Ok((snapshot, held));
            }
        }
        // Refresh the last index, so that the next read's revision is not below that of any deletion.
        if cluster.store_index(prefix).await?.is_none() && self.seen.is_some() {
            cluster.last_index.forget();
        }
        Ok((present(cluster, &self.range).await?, false))
    }

    async fn after_change(&self, seen: Revision) -> Result<(RangeSnapshot, bool)> {
        let cluster = &self.cluster;
        let read = || async { Ok((cluster.snapshot(&self.range, "consistent", None).await?, false)) };
        if self.index > 0 {
            let refresh = REFRESH.mul_f64(rand::random_range(1.0..2.0));
            match Arc::clone(&cluster.own_queries).try_acquire_owned().map(Arc::new) {
                Ok(permit) => {
                    // Boxed, because this large future would otherwise increase the size of every watch.
                    if self.bytes > SMALL
                        && timeout(refresh, Box::pin(self.by_names(&permit))).await.unwrap_or(Ok(true))?
                    {
                        return read().await;
                    }
                    let range = self.range.clone();
                    let hold = Hold { index: self.index, wait: cluster.wait() };
                    let query = |cluster: Arc<Cluster>| async move {
                        cluster.snapshot(&range, "consistent", Some(&hold)).await
                    };
                    let emptied = cluster.until_emptied(common_prefix(&self.range), || true);
                    tokio::select! {
                        biased;
                        snapshot = cluster.to_its_end(&permit, query) => return Ok((snapshot?, true)),
                        () = emptied, if self.listed && !self.empty => {}
                    }
                }
                Err(_) => drop(timeout(refresh, self.by_shared_query(seen)).await),
            }
        }
        read().await
    }

    /// Waits for a change using queries that return only names. Returns `false` if the watch should query the value instead.
    async fn by_names(&self, permit: &Permit) -> Result<bool> {
        let cluster = &self.cluster;
        let prefix = self.key().map_or(common_prefix(&self.range).into(), name);
        let last = Listed { index: self.index, empty: false, bytes: 0 };
        let changed = async {
            match self.key() {
                Some(_) => self.by_longer_names(permit, &prefix).await,
                None => cluster.next_listed(permit, &prefix, last).await.map(|_| true),
            }
        };
        let emptied = async {
            cluster.until_emptied(&prefix, || true).await;
            while self.is_unchanged().await {
                cluster.until_emptied(&prefix, || true).await;
            }
        };
        tokio::select! {
            biased;
            changed = changed => changed,
            () = emptied => Ok(true),
        }
    }

    /// Like [`Follower::by_names`], for a single key. A list also includes other keys that start with `name`, which is
    /// wasteful if they are numerous or change often. Once the lists have cost as many bytes as the value, the watch
    /// sends a value query instead.
    async fn by_longer_names(&self, permit: &Permit, name: &str) -> Result<bool> {
        /// The approximate size of a list's headers plus the reply to a check.
        const CHECK: usize = 600;
        let mut index = self.index;
        while self.spent.load(Relaxed) < self.bytes {
            match self.cluster.held_list(permit, name, "/", index).await {
                Ok(Some(next)) if next.index == index || self.is_unchanged().await => {
                    self.spent.fetch_add(next.bytes + if next.index == index { 0 } else { CHECK }, Relaxed);
                    index = next.index;
                }
                Err(error) if *error.kind() == ErrorKind::PermissionDenied => self.spent.store(usize::MAX, Relaxed),
                next => return next.map(|_| true),
            }
        }
        self.spent.fetch_sub(self.bytes, Relaxed);
        Ok(false)
    }

    /// Waits for a change using a shared query. A wake-up can be spurious: it may come from a key with a longer name,
    /// or from polling.
    async fn by_shared_query(&self, seen: Revision) {
        let mut seen = seen.get();
        loop {
            self.cluster.until_changed(plain_part(common_prefix(&self.range)), seen, self.empty).await;
            seen = self.cluster.last_index.get();
            if self.bytes <= SMALL || !Box::pin(self.is_unchanged()).await {
                return;
            }
        }
    }

    /// Returns whether the range is provably unchanged since the last read, without fetching any values.
    async fn is_unchanged(&self) -> bool {
        let unchanged = match self.key() {
            Some(key) => self.cluster.all_hold(&[Guard::Unchanged(key.clone(), Revision::new(self.index))]).await,
            None => {
                let listed = self.cluster.listed(common_prefix(&self.range)).await;
                listed.map(|listed| listed.index == self.index && !listed.empty)
            }
        };
        unchanged.unwrap_or(false)
    }

    /// Returns the key if the range is read as a single key. `index` is then that key's modify index.
    fn key(&self) -> Option<&Key> {
        self.range.as_single().filter(|_| !self.listed)
    }

    /// Returns the differences from the previous snapshot.
    fn changes_to(&mut self, snapshot: RangeSnapshot) -> Option<Changes> {
        self.empty = snapshot.entries.is_empty();
        let revision = snapshot.revision;
        let changes = self.known.differences(&snapshot.entries, revision);
        if changes.is_empty() {
            return None;
        }
        let newer = |change: &Change| match change {
            Change::Put { entry, .. } => entry.modified > self.position,
            Change::Delete { .. } => true,
        };
        let ordered = revision > self.position && changes.iter().all(newer);
        self.position = revision;
        self.inbox.reached(revision);
        Some(match ordered {
            true => Changes::Batch { revision, changes },
            false => Changes::Resync { revision, present: snapshot.entries },
        })
    }
}
