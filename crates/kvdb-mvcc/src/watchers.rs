//! Finds the watches that a write has to wake.
//!
//! Each watch has a *mark*, which holds the revision of its first unread change. A write sets the marks while the index
//! is locked, and wakes the marked watches after unlocking it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use kvdb_core::backend::{Key, KeyRange, Revision};

use crate::stage::Row;

/// A store's watches, indexed by key so that a write wakes only the watches that it affects.
///
/// [`Index::apply`](crate::Index::apply) marks them while the index is locked, and [`Watchers::wake`] wakes them afterwards.
#[derive(Default, derive_more::Debug)]
#[debug("Watchers {{ count: {count:?}, .. }}")]
pub struct Watchers {
    /// The number of subscribers, so that a store without any does not lock `subscribers`.
    count: AtomicUsize,
    subscribers: Mutex<Subscribers>,
    marked: Mutex<Vec<Arc<Mark>>>,
}

/// Subscribers by what they watch.
#[derive(Default)]
struct Subscribers {
    keys: HashMap<Key, Vec<Arc<Mark>>>,
    prefixes: HashMap<Key, Vec<Arc<Mark>>>,
    /// The number of entries in `prefixes`, by length. This lets a write do one lookup per length instead of testing
    /// every prefix.
    lengths: BTreeMap<usize, usize>,
    /// Ranges that are neither one key nor one prefix.
    others: Vec<Arc<Mark>>,
}

/// Signals to a watch that there are changes to read.
struct Mark {
    range: KeyRange,
    /// The revision of the watch's first unread change, or [`NONE`] or [`WAKE`] if there is none.
    first: AtomicU64,
    waker: AtomicWaker,
}

const NONE: u64 = 0;
/// No key has changed, but the state of the store has.
const WAKE: u64 = u64::MAX;

impl Mark {
    /// Sets the mark, and returns whether it was previously unset.
    fn set(&self, first: u64) -> bool {
        let empty = |at: u64| (at == NONE || (at == WAKE && first != WAKE)).then_some(first);
        self.first.try_update(Ordering::AcqRel, Ordering::Acquire, empty).is_ok_and(|before| before == NONE)
    }
}

impl Watchers {
    /// Marks the watches that these rows affect. Call it while the index is locked for writing, so that a reader of
    /// the index sees a change and its mark, or neither.
    pub(crate) fn mark(&self, rows: &[Row]) {
        if self.count.load(Ordering::Acquire) == 0 {
            return;
        }
        let subscribers = self.subscribers.lock();
        let mut marked = self.marked.lock();
        for row in rows {
            let concerned = subscribers.of(&row.key).filter(|mark| mark.set(row.meta.modified.get()));
            marked.extend(concerned.cloned());
        }
    }

    /// Wakes the watches that were marked. Call it after the index is unlocked.
    pub fn wake(&self) {
        if self.count.load(Ordering::Acquire) > 0 {
            let marked = std::mem::take(&mut *self.marked.lock());
            marked.iter().for_each(|mark| mark.waker.wake());
        }
    }

    /// Wakes every watch, because the store was closed or has failed.
    pub fn wake_all(&self) {
        let all: Vec<Arc<Mark>> = self.subscribers.lock().all().cloned().collect();
        for mark in all {
            mark.set(WAKE);
            mark.waker.wake();
        }
    }

    pub(crate) fn subscribe(self: &Arc<Self>, range: KeyRange) -> Subscriber {
        let mark = Arc::new(Mark { range, first: AtomicU64::new(NONE), waker: AtomicWaker::new() });
        self.subscribers.lock().add(&mark);
        self.count.fetch_add(1, Ordering::AcqRel);
        Subscriber { watchers: Arc::clone(self), mark }
    }
}

impl Subscribers {
    /// Returns the key or prefix under which a range is indexed, with `true` for a single key. Returns `None` if the
    /// range belongs in [`Subscribers::others`].
    fn place(range: &KeyRange) -> Option<(&Key, bool)> {
        range.as_single().map(|key| (key, true)).or_else(|| range.as_prefix().map(|prefix| (prefix, false)))
    }

    fn add(&mut self, mark: &Arc<Mark>) {
        let list = match Self::place(&mark.range) {
            Some((key, true)) => self.keys.entry(key.clone()).or_insert_with(|| Vec::with_capacity(1)),
            Some((prefix, false)) => self.prefixes.entry(prefix.clone()).or_insert_with(|| {
                *self.lengths.entry(prefix.len()).or_default() += 1;
                Vec::with_capacity(1)
            }),
            None => &mut self.others,
        };
        list.push(Arc::clone(mark));
    }

    fn remove(&mut self, mark: &Arc<Mark>) {
        let is_other = |other: &Arc<Mark>| !Arc::ptr_eq(other, mark);
        let Some((key, single)) = Self::place(&mark.range) else { return self.others.retain(is_other) };
        let map = if single { &mut self.keys } else { &mut self.prefixes };
        let Some(list) = map.get_mut(key) else { return };
        list.retain(is_other);
        if !list.is_empty() {
            return;
        }
        map.remove(key);
        if let Some(count) = self.lengths.get_mut(&key.len()).filter(|_| !single) {
            *count -= 1;
            if *count == 0 {
                self.lengths.remove(&key.len());
            }
        }
    }

    /// Returns the watches whose ranges contain `key`.
    fn of<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a Arc<Mark>> {
        let prefixes = self.lengths.keys().map_while(|length| key.as_bytes().get(..*length));
        let prefixes = prefixes.filter_map(|prefix| self.prefixes.get(prefix)).flatten();
        let others = self.others.iter().filter(|mark| mark.range.contains(key.as_bytes()));
        self.keys.get(key).into_iter().flatten().chain(prefixes).chain(others)
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Mark>> {
        self.keys.values().chain(self.prefixes.values()).flatten().chain(&self.others)
    }
}

/// A watch's registration. Dropping it unsubscribes the watch.
pub(crate) struct Subscriber {
    watchers: Arc<Watchers>,
    mark: Arc<Mark>,
}

impl Subscriber {
    pub(crate) fn range(&self) -> &KeyRange {
        &self.mark.range
    }

    /// Clears the mark, and returns the revision of the range's first change since the last call. Call it while the index
    /// is locked for reading.
    pub(crate) fn take(&self) -> Option<Revision> {
        match self.mark.first.swap(NONE, Ordering::AcqRel) {
            NONE | WAKE => None,
            first => Some(Revision::new(first)),
        }
    }

    /// Returns `Ready` once there is something to read.
    pub(crate) fn poll_marked(&self, context: &Context<'_>) -> Poll<()> {
        self.mark.waker.register(context.waker());
        if self.mark.first.load(Ordering::Acquire) == NONE { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.watchers.count.fetch_sub(1, Ordering::AcqRel);
        self.watchers.subscribers.lock().remove(&self.mark);
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use super::*;
    use crate::Meta;

    fn row(key: &str, revision: u64) -> Row {
        let modified = Revision::new(revision);
        let meta = Meta { modified, sub: 0, created: modified, version: 1, lease: None, expired: false };
        Row::new(Key::from(key), meta, None)
    }

    #[test]
    fn a_change_marks_the_watches_of_its_key_with_the_first_revision() {
        let watchers = Arc::new(Watchers::default());
        let between = KeyRange { start: Bound::Excluded("a".into()), end: Bound::Included("b".into()) };
        let watched = [
            KeyRange::single("a/b".into()),
            KeyRange::prefix(b"a/"),
            KeyRange::prefix(b"a/b/"),
            KeyRange::all(),
            between,
            KeyRange::single("z".into()),
        ];
        let subscribers: Vec<Subscriber> = watched.into_iter().map(|range| watchers.subscribe(range)).collect();
        let taken = || subscribers.iter().map(|one| one.take().map_or(0, Revision::get)).collect::<Vec<_>>();
        watchers.mark(&[row("a/b", 5), row("a/b", 6)]);
        assert_eq!(taken(), [5, 5, 0, 5, 5, 0]);
        assert_eq!(taken(), [0; 6], "taken once");
        watchers.mark(&[row("a/b/c", 7), row("z", 8)]);
        assert_eq!(taken(), [0, 7, 7, 7, 7, 8]);
        drop(subscribers);
        let left = watchers.subscribers.lock();
        assert!(left.keys.is_empty() && left.prefixes.is_empty() && left.lengths.is_empty() && left.others.is_empty());
    }
}
