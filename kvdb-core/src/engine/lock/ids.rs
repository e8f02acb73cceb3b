//! Allocates waiter ids. An id is reused once the store has confirmed that its waiter has left. If the store loses that
//! write, the next waiter with the id finds the old key, deletes it, and takes another id.
//!
//! A store with history keeps deleted keys in its index, and has to skip them when it lists a queue. With fresh ids, 5,000 turns of one
//! lock take 1.6 times as long on a local etcd, and 2.9 times as long in memory. A store with [`LockQueues`](crate::backend::LockQueues)
//! gets a new id each time.

use std::ops::Bound;

use parking_lot::Mutex;

use crate::random::Generator;
use crate::{Key, KeyRange, Revision};

/// The maximum number of free ids. If a handle has more waiters, they are spread over hundreds of locks with short queues.
const KEPT: usize = 256;

/// Returns the range of the waiters in a lock's directory. Their ids are hexadecimal, so they sort before its other keys.
pub(crate) fn waiter_keys(directory: &str) -> KeyRange {
    KeyRange { end: Bound::Excluded(Key::from(format!("{directory}g"))), ..KeyRange::prefix(directory.as_bytes()) }
}

#[derive(Debug)]
pub(super) struct WaiterId {
    pub(super) id: String,
    /// The revision of this id's previous waiter. A key created at or before it doesn't belong to the next waiter.
    pub(super) used: Revision,
}

/// Free ids: no waiter is using them, and no write for them is in flight.
#[derive(Debug, Default)]
pub(super) struct WaiterIds(Mutex<Vec<WaiterId>>);

impl WaiterIds {
    /// Returns an id that no other waiter uses: the one that was given back last, or a new one.
    pub(super) fn take(&self, random: &Generator) -> WaiterId {
        self.0.lock().pop().unwrap_or_else(|| WaiterId { id: random.unique_id(), used: Revision::ZERO })
    }

    /// Frees a waiter's id. The store must have confirmed both the creation and the deletion of its key.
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
