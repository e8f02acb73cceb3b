//! The store at one revision, as a backend that refuses writes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_core::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::RwLock;

use crate::backend::{Annotations, Pin};
use crate::{
    Backend, Batch, Capabilities, Entry, Error, ErrorKind, Feed, Fetched, Key, KeyRange, LeaseId, Limits, Outcome,
    Page, Read, Result, Revision, Scan, WatchSpec,
};

/// The number of entries in a page.
const PAGE: usize = 256;

/// Sorts the ranges and removes those that lie inside another one. Directories overlap in no other way.
pub(super) fn without_overlaps(ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    let mut kept: Vec<KeyRange> = Vec::new();
    for range in ranges {
        if kept.iter().any(|outer| range.is_inside(outer)) {
            continue;
        }
        kept.retain(|inner| !inner.is_inside(&range));
        kept.push(range);
    }
    kept.sort_by(|a, b| start_of(a).cmp(start_of(b)));
    kept
}

/// Whether a key lies before a range.
fn is_before(key: &Key, range: &KeyRange) -> bool {
    match &range.start {
        Bound::Included(start) => key < start,
        Bound::Excluded(start) => key <= start,
        Bound::Unbounded => false,
    }
}

fn start_of(range: &KeyRange) -> &[u8] {
    match &range.start {
        Bound::Included(key) | Bound::Excluded(key) => key.as_bytes(),
        Bound::Unbounded => b"",
    }
}

/// The range from the first start to the last end.
pub(super) fn cover_of(ranges: &[KeyRange]) -> KeyRange {
    match (ranges.first(), ranges.last()) {
        (Some(first), Some(last)) => KeyRange { start: first.start.clone(), end: last.end.clone() },
        _ => KeyRange::all(),
    }
}

pub(super) fn within(ranges: &[KeyRange], key: &Key) -> bool {
    ranges.iter().any(|range| range.contains(key.as_bytes()))
}

/// A store that does not change, except by [`super::Snapshot::snap_put`].
#[derive(Clone, Debug)]
pub(super) struct Frozen {
    state: Arc<Contents>,
    /// The ranges in which a key that the snapshot lacks counts as absent. Elsewhere, the key is unknown.
    known: Arc<[KeyRange]>,
}

#[derive(Debug)]
struct Contents {
    revision: Revision,
    ranges: Vec<KeyRange>,
    base: Base,
    /// What `snap_put` has set.
    overlay: RwLock<BTreeMap<Key, Entry>>,
    capabilities: Capabilities,
    limits: Limits,
}

#[derive(Debug)]
pub(super) enum Base {
    /// The store, read at a pinned revision.
    Pinned { backend: Arc<dyn Backend>, pin: Pin },
    /// A copy, sorted by key. Only a list for a backup has the `unlisted` entries.
    Copied { entries: Vec<Entry>, unlisted: Vec<Entry>, annotations: Annotations },
}

impl Frozen {
    pub(super) fn new(backend: &dyn Backend, revision: Revision, ranges: Vec<KeyRange>, base: Base) -> Self {
        let (capabilities, limits) = (backend.capabilities(), backend.limits());
        let known = ranges.as_slice().into();
        Self {
            state: Arc::new(Contents { revision, ranges, base, overlay: RwLock::default(), capabilities, limits }),
            known,
        }
    }

    /// Reports every key outside the snapshot as absent, as portworx/kvdb does.
    pub(super) fn answer_for_all_keys(&mut self) {
        self.known = [KeyRange::all()].into();
    }

    /// Knows only what `source` knew, for a snapshot that was taken of another one.
    pub(super) fn narrow_to(&mut self, source: &Self) {
        let inner = |one: &Self, other: &Self| {
            let is_shared = |range: &&KeyRange| other.known.iter().any(|outer| range.is_inside(outer));
            one.known.iter().filter(is_shared).cloned().collect::<Vec<_>>()
        };
        self.known = [inner(self, source), inner(source, self)].concat().into();
    }

    /// Returns whether the snapshot has every key that the store had in the range.
    pub(super) fn covers(&self, range: &KeyRange) -> bool {
        [&*self.state.ranges, &*self.known].iter().all(|ranges| ranges.iter().any(|outer| range.is_inside(outer)))
    }

    /// Returns whether the snapshot knows nothing about any part of the range.
    fn misses(&self, range: &KeyRange) -> bool {
        let starts_before_end_of = |one: &KeyRange, other: &KeyRange| {
            !KeyRange { start: one.start.clone(), end: other.end.clone() }.is_empty()
        };
        let overlaps = |known: &KeyRange| starts_before_end_of(known, range) && starts_before_end_of(range, known);
        !range.is_empty() && !self.known.iter().any(overlaps) && select(&self.state.overlay.read(), range).is_empty()
    }

    pub(super) fn put(&self, entry: Entry) {
        self.state.overlay.write().insert(entry.key.clone(), entry);
    }

    /// All entries in a range as the store had them, hidden keys included.
    pub(super) async fn entries(&self, range: &KeyRange) -> Result<Vec<Entry>> {
        Ok(self.state.stored(range).await?.into_values().collect())
    }
}

impl Contents {
    /// All entries in a range, the overlay included.
    async fn collect(&self, range: &KeyRange, scan: &Scan) -> Result<BTreeMap<Key, Entry>> {
        let mut all = self.stored(range).await?;
        if let Some(wanted) = &scan.annotations
            && let Base::Copied { unlisted, annotations, .. } = &self.base
        {
            let inside = unlisted.iter().filter(|entry| range.contains(entry.key.as_bytes()));
            all.extend(inside.map(|entry| (entry.key.clone(), entry.clone())));
            for key in all.keys() {
                if let Some(annotation) = annotations.of(key) {
                    wanted.add(key.clone(), annotation);
                }
            }
        }
        all.extend(select(&self.overlay.read(), range));
        Ok(all)
    }

    /// All entries in a range without the overlay.
    async fn stored(&self, range: &KeyRange) -> Result<BTreeMap<Key, Entry>> {
        match &self.base {
            Base::Copied { entries, .. } => {
                let from = entries.partition_point(|entry| is_before(&entry.key, range));
                let inside = entries.iter().skip(from).take_while(|entry| range.contains(entry.key.as_bytes()));
                Ok(inside.map(|entry| (entry.key.clone(), entry.clone())).collect())
            }
            Base::Pinned { backend, pin } => {
                let mut pages = backend.list(range, &pinned(&Scan::default(), pin));
                let mut all = BTreeMap::new();
                while let Some(page) = pages.next().await.transpose()? {
                    let inside = page.entries.into_iter().filter(|entry| within(&self.ranges, &entry.key));
                    all.extend(inside.map(|entry| (entry.key.clone(), entry)));
                }
                Ok(all)
            }
        }
    }
}

fn select(map: &BTreeMap<Key, Entry>, range: &KeyRange) -> BTreeMap<Key, Entry> {
    if range.is_empty() {
        return BTreeMap::new();
    }
    let bounds = (range.start.as_ref(), range.end.as_ref());
    map.range::<Key, _>(bounds).map(|(key, entry)| (key.clone(), entry.clone())).collect()
}

/// The same scan at the pinned revision.
fn pinned(scan: &Scan, pin: &Pin) -> Scan {
    Scan { read: Read { at: Some(pin.revision), ..Read::default() }, ..scan.clone() }
}

pub(super) fn outside() -> Error {
    Error::invalid("this lies outside the snapshot's prefixes; add its directory to them, or use the store itself")
}

pub(super) fn read_only() -> Error {
    Error::new(ErrorKind::ReadOnly, "a snapshot cannot be changed but by snap_put; write to the store itself")
}

#[async_trait]
impl Backend for Frozen {
    fn capabilities(&self) -> Capabilities {
        let reads = Capabilities::ORDERED_UPDATES | Capabilities::ATOMIC_LIST | Capabilities::LINEARIZABLE_READS;
        self.state.capabilities & (reads | Capabilities::KEY_VERSION)
    }

    fn limits(&self) -> Limits {
        self.state.limits.clone()
    }

    async fn get(&self, key: &Key, _read: &Read) -> Result<Fetched> {
        let state = &self.state;
        let overlaid = state.overlay.read().get(key).cloned();
        let entry = match &state.base {
            _ if overlaid.is_some() => overlaid,
            _ if !within(&state.ranges, key) => None,
            Base::Copied { entries, .. } => {
                let place = entries.binary_search_by(|entry| entry.key.cmp(key)).ok();
                place.and_then(|place| entries.get(place)).cloned()
            }
            Base::Pinned { backend, pin } => {
                let read = Read { at: Some(pin.revision), ..Read::default() };
                backend.get(key, &read).await?.entry
            }
        };
        if entry.is_none() && !within(&self.known, key) {
            return Err(outside());
        }
        Ok(Fetched { entry, revision: state.revision })
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        if self.misses(range) {
            return Box::pin(stream::iter([Err(outside())]));
        }
        if let Base::Pinned { backend, pin } = &self.state.base
            && self.state.ranges.iter().any(|outer| range.is_inside(outer))
            && self.state.overlay.read().is_empty()
        {
            return backend.list(range, &pinned(scan, pin));
        }
        let (state, range, scan) = (Arc::clone(&self.state), range.clone(), scan.clone());
        let pages = async move {
            let mut entries: Vec<Entry> = state.collect(&range, &scan).await?.into_values().collect();
            if scan.reverse {
                entries.reverse();
            }
            let count = entries.len() as u64;
            entries.truncate(scan.limit.unwrap_or(usize::MAX));
            Ok::<_, Error>(stream::iter(pages_of(&entries, count, state.revision, &scan)).map(Ok))
        };
        Box::pin(stream::once(pages).try_flatten())
    }

    /// Accepts only batches without writes. Their guards always hold, because a snapshot's entries cannot change.
    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        match batch.ops.is_empty() {
            true => Ok(Outcome::Committed { revision: self.state.revision, results: Vec::new() }),
            false => Err(read_only()),
        }
    }

    async fn watch(&self, _spec: &WatchSpec) -> Result<Feed> {
        Err(read_only())
    }

    async fn grant(&self, _ttl: Duration) -> Result<(LeaseId, Duration)> {
        Err(read_only())
    }

    async fn keep_alive(&self, _lease: &LeaseId) -> Result<Duration> {
        Err(read_only())
    }

    async fn revoke(&self, _lease: &LeaseId) -> Result<()> {
        Err(read_only())
    }
}

fn pages_of(entries: &[Entry], count: u64, revision: Revision, scan: &Scan) -> Vec<Page> {
    let count = (scan.total || scan.count_only).then_some(count);
    let blank = Page { count, revision, ..Page::default() };
    if entries.is_empty() || scan.count_only {
        return vec![blank];
    }
    entries
        .chunks(PAGE)
        .map(|chunk| match scan.keys_only {
            true => Page { names: chunk.iter().map(|entry| entry.key.clone()).collect(), ..blank.clone() },
            false => Page { entries: chunk.to_vec(), ..blank.clone() },
        })
        .collect()
}
