//! Wakes the watches of a handle, after a notification or a [poll](crate::watch::poll).
//!
//! If there is a watch, a writer notifies all clients after its commit. A notification that is lost delays a watch by
//! up to 5 s.
//!
//! A notification contains a hash of each written key and of each of its parent directories, so a watch reads the log only if
//! something in its range may have changed. The keys themselves are not sent, because anyone who can connect to the database
//! can listen.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use kvdb_core::KeyRange;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::call::{Bounds, bigint, bounds};

/// The most hashes in a notification. PostgreSQL limits its text to less than 8,000 bytes.
const HASHES: usize = 800;

/// The watches of a handle.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    watches: Mutex<HashMap<u64, Watched>>,
    next: AtomicU64,
    /// A watch was registered.
    registered: Notify,
    progress: watch::Sender<()>,
}

#[derive(Debug)]
struct Watched {
    interest: Interest,
    bounds: Bounds,
    /// The watch has no unread changes up to this revision. `None` while it needs to read, so that polls skip a stalled
    /// reader.
    read: Option<i64>,
    notify: Arc<Notify>,
}

/// The part of the log that covers all watches.
#[derive(Debug)]
pub(crate) struct Span {
    pub(crate) after: i64,
    pub(crate) bounds: Bounds,
    pub(crate) watches: i64,
}

/// The keys of a span that have changed up to the revision `newest`, each with its last revision.
pub(crate) struct Changed {
    pub(crate) keys: BTreeMap<Vec<u8>, i64>,
    pub(crate) newest: i64,
}

impl Changed {
    /// Returns whether a watch on `bounds` at revision `read` can skip to `newest`. After a restore, `read` can be ahead of `newest`.
    fn spares(&self, bounds: &Bounds, read: i64) -> bool {
        let later = self.keys.range::<Vec<u8>, _>(&bounds.first..);
        read <= self.newest && later.take_while(|(key, _)| **key < bounds.until).all(|(_, changed)| *changed <= read)
    }
}

/// The changes that wake a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Interest {
    /// Changes of one key, or in one directory, with this hash.
    Hash(u32),
    All,
}

impl Interest {
    fn of(range: &KeyRange) -> Self {
        let directory = range.as_prefix().filter(|prefix| prefix.as_bytes().ends_with(b"/"));
        match range.as_single().or(directory) {
            Some(key) => Self::Hash(hashes(key.as_bytes()).last().unwrap_or_default()),
            None => Self::All,
        }
    }
}

/// Returns the FNV-1a hash of each parent directory of `key`, and then of `key` itself.
fn hashes(key: &[u8]) -> impl Iterator<Item = u32> {
    let mut hash = 0x811c_9dc5_u32;
    key.iter().enumerate().filter_map(move |(index, byte)| {
        hash = (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        (*byte == b'/' || index + 1 == key.len()).then_some(hash)
    })
}

/// The changes that a notification reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notification {
    hashes: BTreeSet<u32>,
    /// Whether there are changes that the hashes do not cover.
    all: bool,
}

impl Notification {
    pub(crate) fn all() -> Self {
        Self { all: true, ..Self::default() }
    }

    pub(crate) fn key(&mut self, key: &[u8]) {
        self.hashes.extend(hashes(key));
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.all |= other.all;
        self.hashes.extend(other.hashes);
    }

    /// The text of the notification. It is empty if there are no changes.
    pub(crate) fn payload(&self) -> String {
        if self.all || self.hashes.len() > HASHES {
            return "*".to_owned();
        }
        self.hashes.iter().map(|hash| format!("{hash:08x} ")).collect()
    }
}

impl Signal {
    /// Registers a watch on `range` until the returned `Waker` is dropped.
    pub(crate) fn register(self: &Arc<Self>, range: &KeyRange) -> Waker {
        self.add(Interest::of(range), range)
    }

    /// Like [`Signal::register`], but for notifications that have this hash and stand for no key.
    pub(crate) fn register_hash(self: &Arc<Self>, hash: u32) -> Waker {
        self.add(Interest::Hash(hash), &KeyRange::all())
    }

    fn add(self: &Arc<Self>, interest: Interest, range: &KeyRange) -> Waker {
        let id = self.next.fetch_add(1, Relaxed);
        let notify = Arc::new(Notify::new());
        let watch = Watched { interest, bounds: bounds(range), read: None, notify: Arc::clone(&notify) };
        self.watches.lock().insert(id, watch);
        self.registered.notify_one();
        Waker { id, notify, signal: Arc::clone(self) }
    }

    /// Returns what a poll must read. `None` if no watch waits for changes.
    pub(crate) fn span(&self) -> Option<Span> {
        let watches = self.watches.lock();
        let waiting = || watches.values().filter(|watch| watch.read.is_some());
        let after = waiting().filter_map(|watch| watch.read).min()?;
        let first = waiting().map(|watch| &watch.bounds.first).min()?.clone();
        let until = waiting().map(|watch| &watch.bounds.until).max()?.clone();
        Some(Span { after, bounds: Bounds { first, until }, watches: bigint(waiting().count()) })
    }

    /// Applies the result of a poll. `None` wakes all watches that it covers.
    pub(crate) fn polled(&self, span: &Span, changed: Option<&Changed>) {
        for watch in self.watches.lock().values_mut() {
            let is_covered = span.bounds.first <= watch.bounds.first && watch.bounds.until <= span.bounds.until;
            let Some(read) = watch.read.filter(|read| is_covered && span.after <= *read) else { continue };
            watch.read = changed.filter(|changed| changed.spares(&watch.bounds, read)).map(|changed| changed.newest);
            if watch.read.is_none() {
                watch.notify.notify_one();
            }
        }
    }

    /// Asks each idle watch to report the revision that polls have advanced it to.
    pub(crate) fn ask_for_progress(&self) {
        self.progress.send_replace(());
    }

    pub(crate) fn progress_requests(&self) -> watch::Receiver<()> {
        self.progress.subscribe()
    }

    /// Wakes the watches that a notification may affect.
    pub(crate) fn notified(&self, payload: &str) {
        let hashes: Option<BTreeSet<u32>> =
            payload.split_ascii_whitespace().map(|hash| u32::from_str_radix(hash, 16).ok()).collect();
        for Watched { interest, notify, .. } in self.watches.lock().values() {
            match (interest, &hashes) {
                (Interest::Hash(hash), Some(hashes)) if !hashes.contains(hash) => {}
                _ => notify.notify_one(),
            }
        }
    }

    pub(crate) fn wake_all(&self) {
        self.notified("*");
    }

    /// Waits until a watch has been registered since the previous call.
    pub(crate) async fn registered(&self) {
        self.registered.notified().await;
    }

    pub(crate) fn has_watches(&self) -> bool {
        !self.watches.lock().is_empty()
    }
}

/// Wakes one watch.
#[derive(Debug)]
pub(crate) struct Waker {
    id: u64,
    notify: Arc<Notify>,
    signal: Arc<Signal>,
}

impl Waker {
    /// Waits until something in the range may have changed since the previous call.
    pub(crate) async fn woken(&self) {
        self.notify.notified().await;
    }

    /// Records that the watch has read up to `revision`. Returns the watch's position, which polls may have advanced further.
    pub(crate) fn note_read(&self, revision: i64) -> i64 {
        let mut watches = self.signal.watches.lock();
        let Some(watch) = watches.get_mut(&self.id) else { return revision };
        *watch.read.insert(watch.read.map_or(revision, |read| read.max(revision)))
    }
}

impl Drop for Waker {
    fn drop(&mut self) {
        self.signal.watches.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use kvdb_core::Key;

    use super::*;

    fn wakes(range: KeyRange, written: &[&str]) -> bool {
        let signal = Arc::new(Signal::default());
        let waker = signal.register(&range);
        let mut notification = Notification::default();
        written.iter().for_each(|key| notification.key(key.as_bytes()));
        signal.notified(&notification.payload());
        waker.woken().now_or_never().is_some()
    }

    #[test]
    fn a_watch_is_woken_for_its_keys() {
        for (range, written, expected) in [
            (KeyRange::single("a/b".into()), "a/b", true),
            (KeyRange::single("a/b".into()), "a/bc", false),
            (KeyRange::single("a/b".into()), "a/b/c", false),
            (KeyRange::prefix(b"a/"), "a/b/c", true),
            (KeyRange::prefix(b"a/b/"), "a/b/c", true),
            (KeyRange::prefix(b"a/b/"), "a/c/c", false),
            // A prefix that is not a directory has no hash.
            (KeyRange::prefix(b"a/b"), "x", true),
            (KeyRange::all(), "x", true),
        ] {
            assert_eq!(wakes(range.clone(), &[written]), expected, "{range:?} {written}");
        }
        let many: Vec<String> = (0..1_000).map(|number| format!("k{number}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert!(wakes(KeyRange::single(Key::from("other")), &many), "too many keys wake everybody");
    }
}
