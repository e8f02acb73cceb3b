//! A cache of small values.

use std::sync::OnceLock;

use kvdb_core::backend::Bytes;
use parking_lot::Mutex;

/// Larger values are not cached, because copying them costs more than the file lookup that the cache saves.
const VALUE_BYTES: usize = 512;

/// Slots are allocated lazily, this many at a time.
const CHUNK: usize = 1024;

/// A direct-mapped cache of log values, keyed by revision and position within the revision.
///
/// Rows never change and their numbers are never reused, so entries cannot go stale. Each row maps to one slot, which holds
/// the most recently read row. Consecutive revisions map to different slots, so the newest ones do not evict each other. A
/// get that hits the cache takes a third as long as one that reads the file's pages.
pub(crate) struct RowCache {
    chunks: Box<[OnceLock<Chunk>]>,
}

type Chunk = Box<[Mutex<Option<Cached>>]>;

struct Cached {
    at: (u64, u32),
    value: Bytes,
}

impl RowCache {
    /// Creates a cache for about this many rows; 0 turns it off.
    pub(crate) fn new(rows: usize) -> Self {
        /// More rows than any machine has memory for. At this size, the empty chunk table alone takes at least 16 MiB.
        const MOST: usize = 1 << 30;
        let rows = rows.min(MOST);
        Self { chunks: (0..rows.div_ceil(CHUNK)).map(|_| OnceLock::new()).collect() }
    }

    pub(crate) fn get(&self, at: (u64, u32)) -> Option<Bytes> {
        let (chunk, place) = self.place(at)?;
        // Reading the file is faster than waiting for another reader to unlock the slot.
        let cached = self.chunks.get(chunk)?.get()?.get(place)?.try_lock()?;
        cached.as_ref().filter(|cached| cached.at == at).map(|cached| cached.value.clone())
    }

    /// Caches a value, which must not share memory with a larger buffer.
    pub(crate) fn keep(&self, at: (u64, u32), value: &Bytes) {
        if value.len() > VALUE_BYTES {
            return;
        }
        let Some((chunk, place)) = self.place(at) else { return };
        let Some(chunk) = self.chunks.get(chunk) else { return };
        let chunk = chunk.get_or_init(|| (0..CHUNK).map(|_| Mutex::new(None)).collect());
        if let Some(mut cached) = chunk.get(place).and_then(Mutex::try_lock) {
            *cached = Some(Cached { at, value: value.clone() });
        }
    }

    fn place(&self, (revision, sub): (u64, u32)) -> Option<(usize, usize)> {
        let places = (self.chunks.len() * CHUNK) as u64;
        let place = revision.wrapping_add(u64::from(sub)).checked_rem(places)?;
        let place = usize::try_from(place).ok()?;
        Some((place / CHUNK, place % CHUNK))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_found_until_another_takes_its_place() {
        let cache = RowCache::new(2000);
        let value = Bytes::from_static(b"v");
        for revision in 0..2048 {
            cache.keep((revision, 0), &value);
        }
        assert!((0..2048).all(|revision| cache.get((revision, 0)).is_some()));
        assert_eq!(cache.get((0, 1)), None, "another row of the same place or the next is not taken for it");
        assert_eq!(cache.get((2048, 0)), None);
        cache.keep((2048, 0), &value);
        assert_eq!((cache.get((0, 0)), cache.get((2048, 0))), (None, Some(value)));
    }

    #[test]
    fn great_values_are_not_kept_and_a_cache_may_have_no_room() {
        let (cache, none) = (RowCache::new(1), RowCache::new(0));
        cache.keep((1, 0), &Bytes::from(vec![0; VALUE_BYTES + 1]));
        none.keep((1, 0), &Bytes::new());
        assert_eq!((cache.get((1, 0)), none.get((1, 0))), (None, None));
    }
}
