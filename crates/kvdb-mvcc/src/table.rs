//! A compact hash table from keys to slots.

use std::hash::{BuildHasher, RandomState};

/// Maps keys to slot numbers, using open addressing with linear probing. Each bucket ([`Place`]) takes 8 bytes, because
/// the keys themselves are stored in the slots.
///
/// A standard hash map would take five times the memory and one more cache miss per lookup. Cache misses dominate the
/// cost of a lookup.
#[derive(Debug, Default)]
pub(crate) struct Table {
    /// The buckets. Their number is zero or a power of two.
    places: Vec<Place>,
    used: usize,
    /// Random for each table, so that nobody can choose keys that collide.
    hasher: RandomState,
}

#[derive(Clone, Copy, Debug)]
struct Place {
    tag: u32,
    slot: u32,
}

const EMPTY: Place = Place { tag: 0, slot: u32::MAX };

impl Table {
    /// The number of slots in the table.
    pub(crate) fn len(&self) -> usize {
        self.used
    }

    /// The part of a key's hash that the table keeps.
    pub(crate) fn tag(&self, key: &[u8]) -> u32 {
        // Either half would do for this hasher.
        (self.hasher.hash_one(key) >> 32) as u32
    }

    /// Returns the slot that has this tag and satisfies `is_it`.
    pub(crate) fn find(&self, tag: u32, mut is_it: impl FnMut(usize) -> bool) -> Option<usize> {
        let tagged = self.run(self.home(tag)).filter(|place| place.tag == tag);
        tagged.map(|place| place.slot as usize).find(|slot| is_it(*slot))
    }

    /// Adds a slot that is not in the table.
    pub(crate) fn insert(&mut self, tag: u32, slot: usize) {
        // Allow a load factor of up to 4/5. A lookup then reads two or three adjacent buckets, and the table causes fewer
        // cache misses than one twice its size.
        if (self.used + 1) * 5 > self.places.len() * 4 {
            self.grow();
        }
        // Memory runs out long before a slot number overflows 32 bits.
        let Ok(slot) = u32::try_from(slot) else { return };
        self.used += 1;
        self.place(Place { tag, slot });
    }

    /// Removes a slot.
    pub(crate) fn remove(&mut self, tag: u32, slot: usize) {
        let home = self.home(tag);
        let Some(offset) = self.run(home).position(|place| place.slot as usize == slot) else { return };
        let mut hole = self.wrap(home + offset);
        self.used -= 1;
        // Shift later entries back into the hole, but never before their home bucket, so that no lookup stops early.
        let mut at = self.wrap(hole + 1);
        while let Some(place) = self.occupied(at) {
            if self.distance(self.home(place.tag), at) >= self.distance(hole, at) {
                self.set(hole, place);
                hole = at;
            }
            at = self.wrap(at + 1);
        }
        self.set(hole, EMPTY);
    }

    fn grow(&mut self) {
        let places = (self.places.len() * 2).max(16);
        let old = std::mem::replace(&mut self.places, vec![EMPTY; places]);
        for place in old.into_iter().filter(|place| place.slot != EMPTY.slot) {
            self.place(place);
        }
    }

    fn place(&mut self, place: Place) {
        let home = self.home(place.tag);
        self.set(self.wrap(home + self.run(home).count()), place);
    }

    /// Returns the occupied buckets from `start` up to the next empty one. The load factor ensures that there is one.
    fn run(&self, start: usize) -> impl Iterator<Item = Place> {
        (start..).map_while(|at| self.occupied(self.wrap(at)))
    }

    fn occupied(&self, at: usize) -> Option<Place> {
        self.places.get(at).copied().filter(|place| place.slot != EMPTY.slot)
    }

    fn set(&mut self, at: usize, place: Place) {
        if let Some(there) = self.places.get_mut(at) {
            *there = place;
        }
    }

    /// Returns a tag's home bucket, where a search starts. The tag's upper bits select it.
    fn home(&self, tag: u32) -> usize {
        ((u64::from(tag) * self.places.len() as u64) >> 32) as usize
    }

    /// Continues at the first bucket after the last one.
    fn wrap(&self, at: usize) -> usize {
        at & self.places.len().wrapping_sub(1)
    }

    fn distance(&self, from: usize, to: usize) -> usize {
        self.wrap(to.wrapping_sub(from))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Compares the table with a model. Uses few distinct tags, so that runs of occupied buckets grow long and wrap around.
    fn check(seed: u64, tags: u64) {
        let mut state = seed;
        let mut random = move || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            state >> 33
        };
        let mut table = Table::default();
        let mut model = BTreeMap::new();
        for _ in 0..20_000 {
            let slot = usize::try_from(random() % 500).unwrap();
            if let Some(tag) = model.remove(&slot) {
                table.remove(tag, slot);
            } else {
                let tag = u32::MAX - u32::try_from(random() % tags).unwrap() * 0x0100_0000;
                model.insert(slot, tag);
                table.insert(tag, slot);
            }
            let slot = usize::try_from(random() % 500).unwrap();
            let tag = model.get(&slot).copied();
            assert_eq!(table.find(tag.unwrap_or(u32::MAX), |it| it == slot), tag.map(|_| slot));
            assert_eq!(table.len(), model.len());
        }
        for (slot, tag) in model {
            assert_eq!(table.find(tag, |it| it == slot), Some(slot));
        }
    }

    #[test]
    fn a_table_finds_exactly_what_is_in_it() {
        for (seed, tags) in [(1, 1), (2, 3), (3, 40), (4, 256)] {
            check(seed, tags);
        }
    }

    #[test]
    fn tags_differ_from_table_to_table() {
        let (one, other) = (Table::default(), Table::default());
        assert!((0..100_u8).any(|key| one.tag(&[key]) != other.tag(&[key])));
    }
}
