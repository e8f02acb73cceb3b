//! Passes reads on to the feeds of the same range.
//!
//! A watch starts with a read beside its feed. If that read has a key that is created and deleted between two reads of
//! the feed, the feed would find no difference, and the watch would keep the key.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use kvdb_core::{Entry, KeyRange, Revision};
use kvdb_net::locked;
use tokio::sync::Notify;

/// A range at one index.
#[derive(Default)]
pub(crate) struct RangeSnapshot {
    /// The index for the next blocking query: that of the last change below the prefix.
    pub(crate) index: u64,
    pub(crate) revision: Revision,
    /// In key order.
    pub(crate) entries: Vec<Entry>,
    /// The reply was a list without keys, so `index` may be older than their deletion.
    pub(crate) empty_list: bool,
    /// The reply was a list, and not one key.
    pub(crate) listed: bool,
    /// The size of the reply.
    pub(crate) bytes: usize,
}

/// The inboxes of a handle's feeds. This lock is taken before that of an inbox.
#[derive(Debug, Default)]
pub(crate) struct Sightings(Mutex<HashMap<KeyRange, Vec<Weak<Inbox>>>>);

#[derive(Default)]
pub(crate) struct Inbox {
    /// The position of the feed, and the newest read with a key that was created after it.
    state: Mutex<(Revision, Option<RangeSnapshot>)>,
    filled: Notify,
}

impl Sightings {
    pub(crate) fn subscribe(&self, range: &KeyRange, position: Revision) -> Arc<Inbox> {
        let inbox = Arc::new(Inbox::default());
        inbox.reached(position);
        locked(&self.0).entry(range.clone()).or_default().push(Arc::downgrade(&inbox));
        inbox
    }

    pub(crate) fn unsubscribe(&self, range: &KeyRange, inbox: &Arc<Inbox>) {
        let mut ranges = locked(&self.0);
        let Some(inboxes) = ranges.get_mut(range) else { return };
        inboxes.retain(|other| other.as_ptr() != Arc::as_ptr(inbox));
        if inboxes.is_empty() {
            ranges.remove(range);
        }
    }

    /// Notes a consistent read of a whole range.
    pub(crate) fn note(&self, range: &KeyRange, revision: Revision, entries: &[Entry]) {
        for inbox in locked(&self.0).get(range).into_iter().flatten().filter_map(Weak::upgrade) {
            let (position, read) = &mut *locked(&inbox.state);
            let newest = read.as_ref().is_none_or(|read| read.revision < revision);
            if newest && entries.iter().any(|entry| entry.created > *position) {
                *read = Some(RangeSnapshot { revision, entries: entries.to_vec(), ..RangeSnapshot::default() });
                inbox.filled.notify_one();
            }
        }
    }
}

impl Inbox {
    pub(crate) fn reached(&self, position: Revision) {
        locked(&self.state).0 = position;
    }

    /// Waits for a read after the position of the feed.
    pub(crate) async fn next(&self) -> RangeSnapshot {
        loop {
            self.filled.notified().await;
            let (position, read) = &mut *locked(&self.state);
            if let Some(read) = read.take().filter(|read| read.revision > *position) {
                return read;
            }
        }
    }
}
