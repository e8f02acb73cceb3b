//! The newest index that a handle has received.

use std::sync::atomic::{AtomicU64, Ordering};

/// The newest index that a handle has received. A consistent read contains every write up to this index, but Consul's
/// reply only has the index of the last change below the prefix that was read. A read returns the higher of both, so
/// the revisions of a handle never go back.
#[derive(Debug, Default)]
pub(crate) struct LastIndex(AtomicU64);

impl LastIndex {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn saw(&self, index: u64) {
        self.0.fetch_max(index, Ordering::AcqRel);
    }

    /// Starts again: indexes go back when an operator restores the store.
    pub(crate) fn forget(&self) {
        self.0.store(0, Ordering::Release);
    }

    /// Notes the index of a write. `before` is the newest index when the write was sent.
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
