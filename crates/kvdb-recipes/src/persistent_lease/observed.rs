//! The state of the key as this process knows it.

use std::time::Duration;

use kvdb_core::for_recipes::Step;
use kvdb_core::{Event, KvPair, Revision};
use tokio::time::Instant;

/// How long to wait for the watch to deliver our own write before reading the key again.
const SHOWN_WITHIN: Duration = Duration::from_secs(1);

/// The last known state of the key: from the watch, or from the result of our own calls.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) pair: Option<KvPair>,
    /// The revision of the last known change. Older events are ignored, because they are duplicates or have been
    /// superseded.
    at: Revision,
    /// Whether the watch has delivered its initial state, so that `pair` shows whether the key exists.
    pub(super) is_whole: bool,
    /// When to read the key again. This is set if one of our calls has returned the pair but the watch has not
    /// delivered it. Without `ORDERED_UPDATES`, a watch misses a put and its deletion if both happen between two events
    /// (contract 7.6).
    pub(super) reread_at: Option<Instant>,
}

impl Observed {
    /// Schedules another read after a failed one.
    pub(super) fn reread_later(&mut self) {
        self.reread_at = self.reread_at.map(|_| Instant::now() + SHOWN_WITHIN);
    }

    /// Applies an item of the watch.
    pub(super) fn take(&mut self, step: Step) {
        if let Step::Event(Event::Put(pair) | Event::Delete(pair)) = &step
            && pair.modified_index >= self.at
        {
            self.reread_at = None;
        }
        match step {
            Step::Begin => *self = Self::default(),
            Step::Event(Event::Put(pair)) if pair.modified_index > self.at => {
                self.at = pair.modified_index;
                self.pair = Some(pair);
            }
            // A deletion may have the same revision as our own put, if the store combines changes (contract 7.6).
            Step::Event(Event::Delete(pair)) if pair.modified_index >= self.at => {
                self.at = pair.modified_index;
                self.pair = None;
            }
            Step::Event(Event::Synced(_)) => self.is_whole = true,
            Step::Event(_) => {}
        }
    }

    /// Applies the result of our own call.
    pub(super) fn reply(&mut self, found: Option<KvPair>) {
        self.reread_at = found.as_ref().map(|_| Instant::now() + SHOWN_WITHIN);
        if let Some(pair) = &found {
            self.at = pair.modified_index;
        }
        self.pair = found;
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::for_recipes::with;

    use super::*;

    fn pair(revision: u64) -> KvPair {
        with!(KvPair::new("key", revision.to_string()), modified_index = revision.into())
    }

    #[test]
    fn the_state_is_unknown_before_the_current_state_was_delivered() {
        let mut observed = Observed::default();
        observed.take(Step::Event(Event::Put(pair(3))));
        assert!(!observed.is_whole);
        observed.take(Step::Event(Event::Synced(3.into())));
        assert!(observed.is_whole);
        observed.take(Step::Begin);
        assert!(!observed.is_whole && observed.pair.is_none());
    }

    #[test]
    fn older_events_do_not_undo_our_own_put() {
        let mut observed = Observed::default();
        observed.reply(Some(pair(7)));
        observed.take(Step::Event(Event::Put(pair(6))));
        observed.take(Step::Event(Event::Delete(pair(6))));
        assert_eq!(observed.pair, Some(pair(7)));
        observed.take(Step::Event(Event::Delete(pair(8))));
        assert_eq!(observed.pair, None);
    }

    #[test]
    fn a_pair_that_only_our_own_calls_returned_is_read_again() {
        let mut observed = Observed::default();
        observed.reply(Some(pair(7)));
        observed.take(Step::Event(Event::Put(pair(6))));
        assert!(observed.reread_at.is_some());
        observed.take(Step::Event(Event::Put(pair(7))));
        assert!(observed.reread_at.is_none() && observed.pair == Some(pair(7)));
        observed.reply(Some(pair(8)));
        observed.reply(None);
        assert!(observed.reread_at.is_none() && observed.pair.is_none());
    }
}
