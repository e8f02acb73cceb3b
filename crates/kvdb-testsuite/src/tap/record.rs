use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kvdb_core::{Batch, LeaseId, WatchSpec};

/// The calls that the engine has made.
#[derive(Debug, Default)]
pub struct Record {
    log: Arc<Mutex<Log>>,
    open_feeds: Arc<AtomicUsize>,
    reads: Arc<AtomicUsize>,
    pub(super) held: Held,
}

/// Counts the values of feeds that are still in use.
#[derive(Clone, Debug, Default)]
pub(super) struct Held(Arc<HeldNow>);

#[derive(Debug, Default)]
struct HeldNow {
    now: AtomicUsize,
    most: AtomicUsize,
}

/// A value that is counted until its last clone is dropped.
struct Counted(Bytes, Held);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.1.0.now.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Held {
    pub(super) fn count(&self, value: &Bytes) -> Bytes {
        let now = self.0.now.fetch_add(1, Ordering::SeqCst) + 1;
        self.0.most.fetch_max(now, Ordering::SeqCst);
        Bytes::from_owner(Counted(value.clone(), self.clone()))
    }
}

#[derive(Debug, Default)]
struct Log {
    grants: Vec<(LeaseId, Duration)>,
    kept: Vec<LeaseId>,
    revokes: Vec<LeaseId>,
    watches: Vec<WatchSpec>,
    commits: usize,
}

impl Record {
    /// Returns another reference to the same record.
    pub(super) fn share(&self) -> Self {
        Self {
            log: Arc::clone(&self.log),
            open_feeds: Arc::clone(&self.open_feeds),
            reads: Arc::clone(&self.reads),
            held: self.held.clone(),
        }
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn granted(&self, lease: &LeaseId, ttl: Duration) {
        self.log().grants.push((lease.clone(), ttl));
    }

    pub(super) fn kept(&self, lease: &LeaseId) {
        self.log().kept.push(lease.clone());
    }

    pub(super) fn revoked(&self, lease: &LeaseId) {
        self.log().revokes.push(lease.clone());
    }

    pub(super) fn watched(&self, spec: &WatchSpec) {
        self.log().watches.push(spec.clone());
    }

    pub(super) fn committed(&self, _batch: &Batch) {
        self.log().commits += 1;
    }

    pub(super) fn read(&self) {
        self.reads.fetch_add(1, Ordering::SeqCst);
    }

    /// How many reads and lists were requested.
    pub fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }

    /// Counts a feed as open until the result is dropped.
    pub(super) fn feed_opened(&self) -> OpenFeed {
        self.open_feeds.fetch_add(1, Ordering::SeqCst);
        OpenFeed(Arc::clone(&self.open_feeds))
    }

    /// Every granted lease with its TTL, in order.
    pub fn grants(&self) -> Vec<(LeaseId, Duration)> {
        self.log().grants.clone()
    }

    /// Every lease that was revoked, in order.
    pub fn revokes(&self) -> Vec<LeaseId> {
        self.log().revokes.clone()
    }

    /// How many keep-alives the store has processed.
    pub fn keep_alives(&self) -> usize {
        self.log().kept.len()
    }

    /// Every watch that was registered, in order.
    pub fn watches(&self) -> Vec<WatchSpec> {
        self.log().watches.clone()
    }

    /// How many batches the store has committed or refused.
    pub fn commits(&self) -> usize {
        self.log().commits
    }

    /// The most values of feeds that were in use at the same time.
    pub fn most_values_held(&self) -> usize {
        self.held.0.most.load(Ordering::SeqCst)
    }

    /// How many feeds are open now.
    pub fn open_feeds(&self) -> usize {
        self.open_feeds.load(Ordering::SeqCst)
    }
}

#[derive(Debug)]
pub(super) struct OpenFeed(Arc<AtomicUsize>);

impl Drop for OpenFeed {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
