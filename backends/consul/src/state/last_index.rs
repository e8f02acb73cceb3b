//! Keeps a handle's revisions monotonic.

use std::sync::atomic::{AtomicU64, Ordering};

/// The highest index that a handle has received. A consistent read reflects every write up to this index, but Consul's
/// reply carries only the index of the last change below the prefix that was read. Reads return the higher of the two,
/// so the handle's revisions never decrease.
#[derive(Debug, Default)]
pub(crate) struct LastIndex(AtomicU64);

impl LastIndex {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn saw(&self, index: u64) {
        self.0.fetch_max(index, Ordering::AcqRel);
    }

    /// Resets the index, which is needed because restoring the store moves indexes backwards.
    pub(crate) fn forget(&self) {
        self.0.store(0, Ordering::Release);
    }

    /// Records a write's index. `before` is the last index at the time the write was sent. If `index` is not above
    /// `before`, the store has been restored.
    pub(crate) fn wrote(&self, before: u64, index: u64) {
        if index <= before {
            self.forget();
        }
        self.saw(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_rises_until_a_write_shows_that_indexes_went_back() {
        let last = LastIndex::default();
        last.saw(7);
        last.saw(5);
        assert_eq!(last.get(), 7);
        // Sent before the 7 was seen.
        last.wrote(4, 6);
        assert_eq!(last.get(), 7);
        last.wrote(7, 3);
        assert_eq!(last.get(), 3);
    }
}
