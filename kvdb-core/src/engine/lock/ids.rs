//! The ids of a handle's waiters. An id is used again once the store has confirmed that its waiter has left. If the store
//! loses that write, the next waiter with the id finds the old key, deletes it, and takes another id.
//!
//! A store with history keeps deleted keys in its index, and passes them when it lists a queue. On etcd, taking a lock that
//! had been taken 1,500 times took 160 us longer with a new id each time than with the same id.

use std::ops::Bound;

use crate::random::Generator;
use crate::types::Mutex;
use crate::{Key, KeyRange, Revision};

/// How many ids are kept. More waiters at a time belong to hundreds of locks, each with a short queue.
const KEPT: usize = 256;

/// The ids of 0.1.4 and later begin with this. Those of earlier releases are random throughout.
const GENERATION: &str = "00000001";

/// Returns whether a process of 0.1.3 or earlier has written this key of a waiter.
pub(super) fn is_of_older_release(waiter: &Key) -> bool {
    waiter.as_bytes().rsplit(|byte| *byte == b'/').next().is_some_and(|id| !id.starts_with(GENERATION.as_bytes()))
}

/// Returns the range of the waiters in a lock's directory. Their ids are hexadecimal, so they sort before its other keys.
pub(crate) fn waiter_keys(directory: &str) -> KeyRange {
    KeyRange { end: Bound::Excluded(Key::from(format!("{directory}g"))), ..KeyRange::prefix(directory.as_bytes()) }
}

#[derive(Debug)]
pub(super) struct WaiterId {
    pub(super) id: String,
    /// The revision of the last waiter with this id. A key up to that revision is not the next waiter's own.
    pub(super) used: Revision,
}

/// Ids that no waiter of this handle uses, and with which no write is on its way to the store.
#[derive(Debug, Default)]
pub(super) struct WaiterIds(Mutex<Vec<WaiterId>>);

impl WaiterIds {
    /// Returns an id that no other waiter uses: the one that was given back last, or a new one.
    pub(super) fn take(&self, random: &Generator) -> WaiterId {
        let new = || format!("{GENERATION}{:024x}", random.within(0..=u128::MAX) >> 32);
        self.0.lock().pop().unwrap_or_else(|| WaiterId { id: new(), used: Revision::ZERO })
    }

    /// Makes the id of a waiter available. The store must have confirmed that it entered and that it left.
    pub(super) fn give_back(&self, waiter: &Key, used: Revision) {
        let id = waiter.as_bytes().rsplit(|byte| *byte == b'/').next().and_then(|id| std::str::from_utf8(id).ok());
        let mut free = self.0.lock();
        if let Some(id) = id.filter(|_| free.len() < KEPT) {
            free.push(WaiterId { id: id.to_owned(), used });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_used_by_one_waiter_at_a_time_and_again_by_a_later_one() {
        let ids = WaiterIds::default();
        let first = ids.take(&Generator::default()).id;
        let second = ids.take(&Generator::default()).id;
        assert_ne!(first, second);
        ids.give_back(&Key::from(format!("app/_kvdb/lock/a/_kvdb/{first}")), Revision::ZERO);
        assert_eq!(ids.take(&Generator::default()).id, first);
        assert_ne!(ids.take(&Generator::default()).id, first);
    }

    #[test]
    fn ids_are_kept_up_to_a_bound() {
        let ids = WaiterIds::default();
        for n in 0..KEPT + 10 {
            ids.give_back(&Key::from(format!("lock/{n}")), Revision::ZERO);
        }
        assert_eq!(ids.0.lock().len(), KEPT);
    }
}
