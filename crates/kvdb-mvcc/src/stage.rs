//! Evaluates a group of write requests before any of them is published.
//!
//! Each write becomes a *row*, which is a new version of one key. Later requests see the staged rows through an *overlay*
//! on the unchanged index.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use kvdb_core::backend::{Batch, Bytes, Entry, Guard, Key, KeyRange, LeaseId, Op, OpResult, Outcome, Result, Revision};

use crate::index::{Found, Index};
use crate::leases::{LeaseNumber, checked_ttl, lease_number, not_found};
use crate::mvcc::{Meta, Payload};

/// One staged write: a version of a key.
#[derive(Clone, Debug)]
pub struct Row {
    /// The key.
    pub key: Key,
    /// Everything except the value.
    pub meta: Meta,
    /// The value; `None` is a deletion.
    pub value: Option<Bytes>,
    /// The slot of the key in the index, if it had one when the row was staged.
    pub(crate) slot: Option<usize>,
}

impl Row {
    /// Creates a row without a stage, for testing a file format.
    #[must_use]
    pub fn new(key: Key, meta: Meta, value: Option<Bytes>) -> Self {
        Self { key, meta, value, slot: None }
    }
}

/// A staged change of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseUpdate {
    /// A lease was granted or renewed.
    Set {
        /// Its number.
        id: LeaseNumber,
        /// The granted TTL.
        ttl: Duration,
        /// When the lease expires, on the monotonic clock.
        deadline: Duration,
    },
    /// The lease ended.
    Remove(LeaseNumber),
}

/// What a group of requests writes. Publish it with [`Index::apply`] once it is durable.
#[derive(Debug, Default)]
pub struct Staged {
    /// The rows, in revision order.
    pub rows: Vec<Row>,
    /// The changes of leases, in order.
    pub leases: Vec<LeaseUpdate>,
}

impl Staged {
    /// Whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.leases.is_empty()
    }
}

/// Loads the value of a version in the index, for requests that return or compare existing values.
pub type Load<'a, V> = &'a dyn Fn(&Found<V>) -> Result<Bytes>;

/// Evaluates requests against an index without changing it. Each request sees everything that was staged before it.
///
/// Each request that changes keys takes the next revision. A request that fails leaves nothing behind.
#[derive(derive_more::Debug)]
#[debug("Stage {{ rows: {rows:?}, leases: {leases:?}, .. }}")]
pub struct Stage<'a, V> {
    index: &'a Index<V>,
    now: Duration,
    load: Load<'a, V>,
    revision: Revision,
    rows: Vec<Row>,
    /// The position in `rows` of each key's latest visible row. Stays empty if the stage only commits one batch, as is
    /// usual for the in-memory store.
    overlay: BTreeMap<Key, usize>,
    /// How many rows are in `overlay`.
    overlaid: usize,
    /// The position after the last put. Later rows cannot attach a key to a lease.
    puts: usize,
    leases: Vec<LeaseUpdate>,
    /// The TTL and deadline of each lease in `leases`; `None` if it has ended.
    changed: BTreeMap<LeaseNumber, Option<(Duration, Duration)>>,
}

/// The state of a key before the current write.
#[derive(Clone, Copy, Debug)]
struct Prior {
    slot: Option<usize>,
    /// Its row, if it was staged.
    staged: Option<usize>,
    /// `None` if the key does not exist.
    meta: Option<Meta>,
}

impl<'a, V: Payload> Stage<'a, V> {
    /// A stage over the index in its current state. `now` is the monotonic time; it only matters for leases.
    #[must_use]
    pub fn new(index: &'a Index<V>, now: Duration, load: Load<'a, V>) -> Self {
        Self {
            index,
            now,
            load,
            revision: index.mvcc.revision(),
            rows: Vec::new(),
            overlay: BTreeMap::new(),
            overlaid: 0,
            puts: 0,
            leases: Vec::new(),
            changed: BTreeMap::new(),
        }
    }

    /// Returns the staged writes.
    #[must_use]
    pub fn finish(self) -> Staged {
        Staged { rows: self.rows, leases: self.leases }
    }

    /// Checks the guards of a batch and stages its writes.
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if a put's lease does not exist. Also fails if a value cannot be loaded. Nothing is staged
    /// after an error.
    pub fn commit(&mut self, batch: &Batch) -> Result<Outcome> {
        let start = self.begin_request();
        if !batch.guards.iter().all(|guard| self.holds(guard)) {
            return Ok(Outcome::Conflict);
        }
        let mut results = Vec::with_capacity(batch.ops.len());
        for op in &batch.ops {
            results.push(self.write(op, start).inspect_err(|_| self.roll_back(start))?);
        }
        Ok(Outcome::Committed { revision: self.end_request(start), results })
    }

    fn holds(&self, guard: &Guard) -> bool {
        let before = self.prior(guard.key()).meta;
        match guard {
            Guard::Absent(_) => before.is_none(),
            Guard::Present(_) => before.is_some(),
            Guard::Unchanged(_, revision) => before.is_some_and(|meta| meta.modified == *revision),
        }
    }

    /// Stages one write of the request whose rows begin at `start`.
    pub(crate) fn write(&mut self, op: &Op, start: usize) -> Result<OpResult> {
        match op {
            Op::Put { key, value, lease, previous } => {
                let lease = lease.as_ref().map(|lease| self.live_lease(lease)).transpose()?;
                let prior = self.prior(key);
                let previous = if *previous { self.entry_before(key, prior)? } else { None };
                let revision = self.revision.next();
                let meta = Meta {
                    modified: revision,
                    sub: self.next_sub(start),
                    created: prior.meta.map_or(revision, |meta| meta.created),
                    version: prior.meta.map_or(0, |meta| meta.version) + 1,
                    lease: lease.map(|(id, _)| id),
                    expired: false,
                };
                let entry = entry(key.clone(), meta, value.clone(), lease.map(|(_, ttl)| ttl));
                self.rows.push(Row { key: key.clone(), meta, value: Some(value.clone()), slot: prior.slot });
                self.puts = self.rows.len();
                Ok(OpResult::Put { entry, previous })
            }
            Op::Delete { key, previous } => {
                let prior = self.prior(key);
                let previous = if *previous { self.entry_before(key, prior)? } else { None };
                let removed = u64::from(self.delete(key.clone(), prior, start, false));
                Ok(OpResult::Deleted { removed, previous })
            }
            Op::DeleteRange { range } => {
                let mut removed = 0;
                for key in self.keys_of(range) {
                    let prior = self.prior(&key);
                    removed += u64::from(self.delete(key, prior, start, false));
                }
                Ok(OpResult::Deleted { removed, previous: None })
            }
        }
    }

    /// Stages a deletion. Returns whether the key existed.
    fn delete(&mut self, key: Key, prior: Prior, start: usize, expired: bool) -> bool {
        let Some(before) = prior.meta else { return false };
        let meta = Meta {
            modified: self.revision.next(),
            sub: self.next_sub(start),
            created: before.created,
            version: 0,
            lease: None,
            expired,
        };
        self.rows.push(Row { key, meta, value: None, slot: prior.slot });
        true
    }

    fn next_sub(&self, start: usize) -> u32 {
        u32::try_from(self.rows.len() - start).unwrap_or(u32::MAX)
    }

    /// Begins a request, which sees the writes of those before it. Returns where its rows begin.
    pub(crate) fn begin_request(&mut self) -> usize {
        self.overlay_rows();
        self.rows.len()
    }

    /// Ends a request, and returns the resulting revision. The revision advances only if the request wrote anything.
    pub(crate) fn end_request(&mut self, start: usize) -> Revision {
        if self.rows.len() > start {
            self.revision = self.revision.next();
        }
        self.revision
    }

    /// Removes the rows of a failed request.
    pub(crate) fn roll_back(&mut self, start: usize) {
        self.rows.truncate(start);
        if self.overlaid > start {
            self.overlay.clear();
            self.overlaid = 0;
            self.overlay_rows();
        }
    }

    /// Makes all staged rows visible to later operations.
    pub(crate) fn overlay_rows(&mut self) {
        for (place, row) in self.rows.iter().enumerate().skip(self.overlaid) {
            self.overlay.insert(row.key.clone(), place);
        }
        self.overlaid = self.rows.len();
    }

    fn prior(&self, key: &Key) -> Prior {
        if let Some(&place) = self.overlay.get(key)
            && let Some(row) = self.rows.get(place)
        {
            return Prior { slot: row.slot, staged: Some(place), meta: row.value.is_some().then_some(row.meta) };
        }
        match self.index.mvcc.head(key.as_bytes()) {
            Some((slot, version)) => {
                Prior { slot: Some(slot), staged: None, meta: version.state.is_some().then_some(version.meta) }
            }
            None => Prior { slot: None, staged: None, meta: None },
        }
    }

    /// Returns a key's entry, taking the overlay into account.
    pub(crate) fn entry(&self, key: &Key) -> Result<Option<Entry>> {
        self.entry_before(key, self.prior(key))
    }

    fn entry_before(&self, key: &Key, prior: Prior) -> Result<Option<Entry>> {
        let Some(meta) = prior.meta else { return Ok(None) };
        if let Some(row) = prior.staged.and_then(|place| self.rows.get(place)) {
            let ttl = meta.lease.and_then(|lease| self.lease(lease)).map(|(ttl, _)| ttl);
            return Ok(row.value.clone().map(|value| entry(key.clone(), meta, value, ttl)));
        }
        let Some(found) = self.index.get(key) else { return Ok(None) };
        let value = (self.load)(&found)?;
        Ok(Some(found.into_entry(value)))
    }

    /// Returns the existing keys in a range, in order, taking the overlay into account.
    pub(crate) fn keys_of(&self, range: &KeyRange) -> Vec<Key> {
        self.first_keys_of(range, usize::MAX)
    }

    /// Like [`Stage::keys_of`], but returns only the first `count` keys.
    pub(crate) fn first_keys_of(&self, range: &KeyRange, count: usize) -> Vec<Key> {
        // Read extra keys, because staged writes may have deleted some.
        let needed = count.saturating_add(self.overlay.len());
        let mut keys = Vec::new();
        let mvcc = &self.index.mvcc;
        let _: ControlFlow<()> = mvcc.scan(range, mvcc.revision(), false, |key, _| {
            keys.push(key.clone());
            if keys.len() < needed { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if !self.overlay.is_empty() {
            keys.extend(self.overlay.keys().filter(|key| range.contains(key.as_bytes())).cloned());
            keys.sort_unstable();
            keys.dedup();
            keys.retain(|key| self.prior(key).meta.is_some());
        }
        keys.truncate(count);
        keys
    }
}

fn entry(key: Key, meta: Meta, value: Bytes, ttl: Option<Duration>) -> Entry {
    Found { key, meta, value: (), ttl }.into_entry(value)
}

/// Leases.
impl<V: Payload> Stage<'_, V> {
    /// Stages a new lease. Returns its id and the granted TTL.
    ///
    /// # Errors
    /// Returns `TtlNotSupported` if the TTL is out of range.
    pub fn grant(&mut self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        let ttl = checked_ttl(ttl)?;
        let id = loop {
            // Positive, so that every tool and language prints the same number.
            let number = kvdb_core::internal::random::within(1..=i64::MAX);
            if let Some(id) = LeaseNumber::new(number).filter(|id| self.lease(*id).is_none()) {
                break id;
            }
        };
        self.start_ttl(id, ttl);
        Ok((LeaseId::Number(id.get()), ttl))
    }

    /// Stages a lease's renewal, and returns its TTL.
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if the lease does not exist or is past its deadline, even if its keys still exist.
    pub fn keep_alive(&mut self, lease: &LeaseId) -> Result<Duration> {
        let (id, ttl) = self.live_lease(lease)?;
        self.start_ttl(id, ttl);
        Ok(ttl)
    }

    fn start_ttl(&mut self, id: LeaseNumber, ttl: Duration) {
        let deadline = self.now.saturating_add(ttl);
        self.leases.push(LeaseUpdate::Set { id, ttl, deadline });
        self.changed.insert(id, Some((ttl, deadline)));
    }

    /// Stages the end of a lease and the deletion of its keys, in one revision if it has any.
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if the lease does not exist.
    pub fn revoke(&mut self, lease: &LeaseId) -> Result<()> {
        let id = lease_number(lease)?;
        if self.lease(id).is_none() {
            return Err(not_found(lease));
        }
        self.end_lease(id, false);
        Ok(())
    }

    /// Stages the removal of every expired lease. Each lease that has keys takes one revision.
    pub fn expire(&mut self) {
        let expired: Vec<LeaseNumber> = self.index.leases.expired(self.now).collect();
        for id in expired {
            // An earlier request of this stage may have kept it alive or revoked it.
            if self.lease(id).is_some_and(|(_, deadline)| deadline <= self.now) {
                self.end_lease(id, true);
            }
        }
    }

    fn end_lease(&mut self, id: LeaseNumber, expired: bool) {
        let start = self.begin_request();
        // Scan only up to the last put, because a million leases may expire together and each adds deletion rows.
        let staged = self.rows.iter().take(self.puts).filter(|row| row.value.is_some() && row.meta.lease == Some(id));
        let mut keys: Vec<Key> = self.index.leases.keys(id).cloned().collect();
        keys.extend(staged.map(|row| row.key.clone()));
        keys.sort_unstable();
        keys.dedup();
        for key in keys {
            let prior = self.prior(&key);
            let is_attached = prior.meta.is_some_and(|meta| meta.lease == Some(id));
            if is_attached {
                self.delete(key, prior, start, expired);
            }
        }
        self.end_request(start);
        self.leases.push(LeaseUpdate::Remove(id));
        self.changed.insert(id, None);
    }

    /// The number and TTL of a lease that has not expired.
    fn live_lease(&self, lease: &LeaseId) -> Result<(LeaseNumber, Duration)> {
        let id = lease_number(lease)?;
        match self.lease(id) {
            Some((ttl, deadline)) if deadline > self.now => Ok((id, ttl)),
            _ => Err(not_found(lease)),
        }
    }

    /// The TTL and deadline of a lease after everything staged so far.
    fn lease(&self, id: LeaseNumber) -> Option<(Duration, Duration)> {
        self.changed.get(&id).copied().unwrap_or_else(|| self.index.leases.get(id))
    }
}
